//! Finds the programs and files that a test names on the real machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::contents::Contents;
use super::launch::{HealthCheck, Launch, Needs};
use super::{lookup, templates};
use crate::description::commands::{Command, Stage};
use crate::description::programs::containers::Restart;
use crate::description::programs::{Hosts, Invalid, Place, ProgramTest};

/// A command's name has at most this many characters of its line.
const NAME_CHARS_MAX: usize = 80;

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
    mounts: Vec<PathBuf>,
    /// The directories of those programs.
    directories: BTreeSet<String>,
    /// The directories of the user's `PATH`, in order.
    user_path: Vec<String>,
    /// For the programs of that `PATH` which the test mounts.
    mounted_programs: Needs,
    /// All hosts see these paths too.
    pub php_settings: BTreeSet<PathBuf>,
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
        let named = lookup::mounts(&test.mounts, &Place::TOP, &directory)?;
        let is_program =
            |path: &&PathBuf| path.is_file() && lookup::directories().any(|it| path.parent() == Some(&it));
        let interpreters =
            named.iter().filter(|it| it.join("pyvenv.cfg").exists()).map(|it| it.join("bin/python"));
        let mounted_programs =
            Needs::of(&Vec::from_iter(named.iter().filter(is_program).cloned().chain(interpreters)));
        let mounts = [lookup::system_mounts(), named].concat();
        let (tables, directories, commands, mut described) = Default::default();
        let mut all = Self {
            test: test.clone(),
            directory,
            tables,
            mounts,
            directories,
            user_path: lookup::directories().map(|it| it.display().to_string()).collect(),
            mounted_programs,
            php_settings: lookup::php_settings("/etc".as_ref()),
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
        let mut contents = Contents::new(hosts, place, &self.directory)?;
        if self.test.crash_points.is_some() {
            contents.link_mounts(&self.test.mounts);
            contents.keeps_time_order = true;
        }
        let contents = Arc::new(contents);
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
        for (command, mut launch) in commands {
            launch.wants_terminal = self.test.crash_points.is_some()
                && self.test.crash_terminal != Some(false)
                && command.stage.is_workload()
                && launch
                    .arguments
                    .last()
                    .is_some_and(|line| super::scripts::suits_terminal(line, &contents));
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

    /// A hash of the test's own files: its copies, its images, and the scripts that it runs by a relative path. Compiled programs
    /// are left out, because each machine of a campaign may build its own.
    pub fn digest(&self) -> u64 {
        let mut digest = 0;
        let mut add = |bytes: &[u8]| digest = xxh3_64_with_seed(bytes, digest);
        for Table { contents, .. } in &self.tables {
            for copy in &contents.copies {
                add(copy.path.as_os_str().as_encoded_bytes());
                add(copy.bytes.as_deref().unwrap_or_default());
            }
            contents.container.iter().for_each(|it| add(&it.digest.to_le_bytes()));
        }
        for (_, hosts) in self.test.tables() {
            let lines = hosts.commands().flat_map(|(_, lines)| &lines.0);
            let words =
                lines.chain(hosts.command.iter().flat_map(|it| &it.0)).flat_map(|line| super::words(line));
            let relative = words.filter(|word| word.contains('/') && Path::new(word).is_relative());
            let programs = relative
                .filter_map(|word| super::scripts::read_real(&lookup::executable(word, &self.directory)?));
            programs.filter(|bytes| !bytes.contains(&0)).for_each(|script| add(&script));
        }
        digest
    }

    pub fn has_images(&self) -> bool {
        self.tables.iter().any(|table| table.contents.container.is_some())
    }

    /// The time that a command may take. Unless the test sets it, each health check gets as long as in Docker.
    pub fn command_timeout(&self) -> Duration {
        let is_default = self.test.command_timeout.is_none() || self.test.derives_timeout;
        let containers = self.tables.iter().flat_map(|table| &table.contents.container);
        let checked = containers.filter(|it| is_default && !it.healthcheck.is_empty());
        checked.map(|it| it.start_time).fold(self.test.command_timeout(), Duration::max)
    }

    pub fn launches(&self) -> impl Iterator<Item = &Launch> {
        self.commands.iter().chain(self.tables.iter().filter_map(|table| table.main.as_deref()))
    }

    /// The real paths that all hosts see.
    pub fn all_mounts(&self) -> impl Iterator<Item = &PathBuf> {
        let further = self.launches().map(|it| &it.script_needs).chain([&self.mounted_programs]);
        self.mounts.iter().chain(further.flat_map(|needs| &needs.mounts))
    }

    /// The `PATH` of a program without an image. The programs of all hosts are at its end.
    pub fn search_path(&self, launch: &Launch) -> String {
        let mut first = launch.directories.clone();
        let needs = [&launch.script_needs, &self.mounted_programs];
        let is_needed = |it: &&String| {
            launch.directories.contains(it) || needs.iter().any(|needs| needs.directories.contains(*it))
        };
        first.retain(|it| !self.user_path.contains(it));
        first.insert(0, lookup::PATH_PROBE.to_owned());
        first.extend(self.user_path.iter().filter(is_needed).cloned());
        first.push(lookup::SYSTEM_PATH.to_owned());
        let mut path = first.join(":");
        for directory in &self.directories {
            if path.split(':').all(|it| it != directory) {
                path += &format!(":{directory}");
            }
        }
        path
    }

    fn provide(&mut self, launch: &Launch) {
        self.mounts.extend_from_slice(&launch.needs.mounts);
        self.directories.extend(launch.needs.directories.iter().cloned());
    }
}
