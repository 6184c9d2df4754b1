//! Finds the programs and files that a test names on the real machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::contents::Contents;
use super::launch::{HealthCheck, Launch};
use super::lines::LAST_OUTPUT;
use super::{lookup, templates};
use crate::description::commands::{Command, Stage};
use crate::description::programs::containers::Restart;
use crate::description::programs::{Hosts, Invalid, Place, ProgramTest};

/// A command's name has at most this many characters of its line.
const NAME_CHARS_MAX: usize = 80;

/// The words with which programs say that a file is missing.
const ABSENCES: [&str; 5] = ["no such file", "not found", "not exist", "cannot find", "could not find"];
/// What Python, Node.js, Ruby and Perl print before the name of a missing module, and the extension that the name lacks.
const MODULE_ERRORS: [(&str, &str); 4] = [
    ("No module named ", ".py"),
    ("Cannot find module ", ".js"),
    ("cannot load such file -- ", ".rb"),
    ("Can't locate ", ""),
];

/// The words of an error message. Paths in `/data` become relative.
fn words_of(output: &str) -> impl Iterator<Item = &str> {
    let words = output.split(|it| lookup::is_separator(it) || ":,[]".contains(it));
    words.map(|word| word.trim_end_matches('.').trim_start_matches("/data/")).filter(|word| !word.is_empty())
}

fn name_of(line: &str) -> String {
    let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
    line.char_indices().nth(NAME_CHARS_MAX).map_or(line.clone(), |(end, _)| format!("{}…", &line[..end]))
}

/// What the hosts of one table have.
pub(super) struct Table {
    /// Their role, unless they are the clients.
    pub role: Option<String>,
    /// The real paths that only they see.
    pub mounts: Vec<PathBuf>,
    pub contents: Arc<Contents>,
    pub main: Option<Arc<Launch>>,
    pub labels: BTreeMap<String, String>,
}

pub(super) struct Installation {
    pub test: ProgramTest,
    /// Where relative paths begin.
    pub directory: PathBuf,
    pub tables: Vec<Table>,
    /// The real paths that all hosts see: the system, the test's mounts, and the programs that any table names.
    pub mounts: Vec<PathBuf>,
    /// The directories of those programs.
    pub directories: BTreeSet<String>,
    /// The commands of all tables, in the order of the test's settings.
    pub commands: Vec<Launch>,
    /// The real files from which the test was read: its own, and then the copied ones.
    pub inputs: Vec<PathBuf>,
}

impl Installation {
    /// Also returns the commands, for the test's settings. `path` is the file of the test.
    pub fn new(path: &Path, test: &ProgramTest) -> Result<(Self, Vec<Command>), Invalid> {
        let directory = path.parent().unwrap_or(Path::new("")).join(&test.directory);
        super::container::open_images(test, &directory)?;
        let mounts =
            [lookup::system_mounts(), lookup::mounts(&test.mounts, &Place::TOP, &directory)?].concat();
        let (tables, directories, commands, mut described) = Default::default();
        let mut all = Self {
            test: test.clone(),
            directory,
            tables,
            mounts,
            directories,
            commands,
            inputs: vec![path.into()],
        };
        test.tables().try_for_each(|(place, hosts)| all.add_table(hosts, &place, &mut described))?;
        Ok((all, described))
    }

    fn add_table(
        &mut self,
        hosts: &Hosts,
        place: &Place,
        described: &mut Vec<Command>,
    ) -> Result<(), Invalid> {
        let contents = Arc::new(Contents::new(hosts, place, &self.directory)?);
        self.inputs.extend_from_slice(&contents.inputs);
        let describe = |stage, line: &str| Command {
            role: hosts.name().to_owned(),
            stage,
            name: name_of(line),
            template: None,
        };
        let mut commands = Vec::new();
        // A client's image may have a health check, but only hosts run commands.
        let healthcheck = contents
            .container
            .iter()
            .filter(|_| hosts.name.is_some())
            .map(|it| (&it.healthcheck, Some(HealthCheck { timeout: it.health_timeout })));
        let hooks = hosts.post_start.iter().map(|it| (&it.0, None));
        for (words, health_check) in hooks.chain(healthcheck).filter(|(words, _)| !words.is_empty()) {
            let line = if let [_, flag, line] = &words[..]
                && flag == "-c"
            {
                line.clone()
            } else {
                words.join(" ")
            };
            let mut launch = Launch::in_image(words, Restart::Never, contents.clone());
            launch.health_check = health_check;
            commands.push((describe(Stage::Ready, &line), launch));
        }
        for (stage, line) in
            hosts.commands().flat_map(|(stage, lines)| lines.0.iter().map(move |line| (stage, line)))
        {
            let launch = Launch::of_line(line, contents.clone(), &self.directory);
            commands
                .push((describe(stage, line), launch.map_err(|why| place.then(stage.word()).invalid(why))?));
        }
        if hosts.name.is_some() && self.test.crash_points.is_none() || hosts.template.is_some() {
            commands.extend(templates::commands(hosts, &contents, place)?);
        }
        let has_commands = commands.iter().any(|(it, _)| it.stage != Stage::Ready);
        for (command, launch) in commands {
            self.provide(&launch);
            self.commands.push(launch);
            described.push(command);
        }
        let in_image = contents.container.as_ref().map(|it| match &it.main[..] {
            [] if has_commands => None,
            [] => Some(Err(place.invalid("the image names no program to run; add `command`"))),
            words => Some(Ok(Launch::in_image(words, hosts.restart, contents.clone()))),
        });
        let on_machine = || {
            hosts.command.as_ref().map(|words| {
            Launch::of_words(&words.0, hosts, contents.clone(), &self.directory).ok_or_else(|| {
                let fix = "install it and add it to PATH, or give its path relative to this file; a script without \
                           the executable bit needs its interpreter, as in `python3 client.py`";
                place.then("command").invalid(format!("cannot find the program `{}`; {fix}", words.0[0]))
            })
        })
        };
        let main = in_image
            .unwrap_or_else(on_machine)
            .transpose()?
            .inspect(|launch| self.provide(launch))
            .map(Arc::new);
        let mounts = lookup::mounts(&hosts.mounts, place, &self.directory)?;
        self.tables.push(Table {
            role: hosts.name.clone(),
            mounts,
            contents,
            main,
            labels: hosts.labels.clone(),
        });
        Ok(())
    }

    pub fn has_images(&self) -> bool {
        self.tables.iter().any(|table| table.contents.container.is_some())
    }

    /// If a failure's message says that a file is missing, and the real machine has that file, says how the hosts can get it.
    pub fn hint_at_missing_file(&self, message: &str, is_crash_test: bool) -> Option<String> {
        let output = message.split_once(LAST_OUTPUT).filter(|_| !self.has_images())?.1;
        let module = self.missing_module(output).map(|real| (real, false));
        let (real, needs_mount) = module.or_else(|| self.missing_file(output))?;
        let place = match (is_crash_test, needs_mount) {
            (true, true) => "with `--mount`",
            (true, false) => "with `--copy`",
            (false, true) => "under `mounts`",
            (false, false) => "under `copy`",
        };
        Some(format!("; if it needs the real {}, name that or its directory {place}", real.display()))
    }

    /// Also returns whether the output names the file by an absolute path.
    fn missing_file(&self, output: &str) -> Option<(PathBuf, bool)> {
        ABSENCES.iter().find(|text| output.to_lowercase().contains(*text))?;
        words_of(output).find_map(|word| {
            let (path, real) = (Path::new(word), self.directory.join(word));
            let is_provided = |table: &Table| {
                table.contents.read(word).is_some()
                    || table.mounts.iter().chain(&self.mounts).any(|it| path.starts_with(it))
            };
            let is_missing = if path.is_absolute() { lookup::can_mount(path) } else { real.is_file() };
            (is_missing && !self.tables.iter().any(is_provided)).then_some((real, path.is_absolute()))
        })
    }

    /// Finds a module that an interpreter misses, in the test's directory or beside a copied file.
    fn missing_module(&self, output: &str) -> Option<PathBuf> {
        let (rest, extension) = MODULE_ERRORS
            .iter()
            .find_map(|(text, extension)| Some((output.split_once(text)?.1, extension)))?;
        let name = words_of(rest).next()?.trim_start_matches("./");
        let directories = self.inputs[1..].iter().filter_map(|it| it.parent()).chain([&*self.directory]);
        directories
            .flat_map(|it| [it.join(format!("{name}{extension}")), it.join(name)])
            .find(|real| real.exists() && !self.inputs[1..].iter().any(|it| it.starts_with(real)))
            .filter(|_| Path::new(name).is_relative())
    }

    fn provide(&mut self, launch: &Launch) {
        self.mounts.extend_from_slice(&launch.needs.mounts);
        self.directories.extend(launch.needs.directories.iter().cloned());
    }
}
