//! Finds and starts one program of a table.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use super::contents::Contents;
use super::users::User;
use super::{lookup, scripts};
use crate::description::programs::Hosts;
use crate::description::programs::containers::Restart;
use crate::description::values::Words;
use crate::hosts::processes;
use eraft_testbed_core::files::shell_word;
use eraft_testbed_os::kernel::{Child, interpreter_of};

const SHELL: &str = "/bin/sh";

pub(super) struct Launch {
    pub executable: PathBuf,
    pub arguments: Vec<String>,
    /// The directories that precede the system's in its `PATH`.
    pub directories: Vec<String>,
    pub needs: Needs,
    /// What its scripts need besides.
    pub script_needs: Needs,
    /// Whether it is the command of a crash test, and works as usual on a terminal. A check compares the files with what the
    /// command has printed, so each line must appear when a user would see it.
    pub wants_terminal: bool,
    pub contents: Arc<Contents>,
    pub restart: Restart,
    pub health_check: Option<HealthCheck>,
}

/// The settings of a command that is a container's health check.
#[derive(Clone, Copy)]
pub(super) struct HealthCheck {
    /// The time after which one attempt is killed.
    pub timeout: Duration,
}

/// What the hosts must have of the real machine to run a program.
#[derive(Default)]
pub(super) struct Needs {
    pub mounts: Vec<PathBuf>,
    /// The directories of the programs that it names.
    pub directories: BTreeSet<String>,
}

impl Needs {
    /// Lets the hosts find the real `programs` under their names.
    pub fn of(programs: &[PathBuf]) -> Self {
        let mounts = programs.iter().flat_map(|program| lookup::installation(program)).collect();
        let is_needed =
            |directory: &PathBuf| programs.iter().any(|program| program.parent() == Some(directory));
        Self {
            mounts,
            directories: lookup::directories().filter(is_needed).map(|it| it.display().to_string()).collect(),
        }
    }

    /// Like [`Self::of`], without the mounts that every host has anyway.
    fn of_scripts(line: &str, contents: &Contents) -> Self {
        let mut needs = Self::of(&scripts::programs(line, contents));
        needs.mounts.retain(|mount| !lookup::is_of_system(mount) || mount.is_symlink());
        needs
    }
}

/// The first message to a new process: the path of an executable, its arguments from the first on, and its environment. With an
/// image, the path may be a name in the `PATH`, and the message also has the working directory and the user.
pub(super) type Execution = (PathBuf, Vec<String>, Vec<(String, String)>, Option<(PathBuf, User)>);

/// The main function of a new process. It replies only if the program cannot be executed.
pub(super) fn child_main() {
    let Some(((path, arguments, environment, identity), [errors, _actions])) =
        processes::spawned::<Execution>()
    else {
        return;
    };
    let search = environment.iter().rfind(|it| it.0 == "PATH").map(|it| it.1.clone()).unwrap_or_default();
    let (has_image, mut command) = (identity.is_some(), Command::new(&path));
    command.arg0(&arguments[0]).args(&arguments[1..]).env_clear().envs(environment);
    let entered = identity.map_or(Ok(()), |(directory, user)| {
        std::env::set_current_dir(directory)
            .and_then(|()| Child::become_user(user.id, user.group, &user.groups))
    });
    let error = entered.map_or_else(|error| error, |()| command.exec());
    let cause = if has_image && error.kind() == io::ErrorKind::NotFound {
        missing_interpreter(&path, &search)
    } else {
        None
    };
    let _ = processes::send(&errors, &cause.unwrap_or_else(|| error.to_string()));
}

/// Explains why a program of an image is not found although it exists. `search` is its `PATH`.
fn missing_interpreter(path: &Path, search: &str) -> Option<String> {
    let directories = if path.to_string_lossy().contains('/') { "" } else { search };
    let file = directories.split(':').map(|it| Path::new(it).join(path)).find(|it| it.is_file())?;
    let name = interpreter_of(&std::fs::read(file).ok()?)?;
    let name = &*String::from_utf8_lossy(&name);
    let fix = if name.ends_with('\r') {
        "convert the script's CRLF line ends"
    } else {
        "add it, or use another base image"
    };
    (!Path::new(name).exists()).then(|| format!("the image lacks its interpreter {name:?}; {fix}"))
}

impl Launch {
    /// A program of an image. The list of its words must not be empty.
    pub fn in_image(words: &[String], restart: Restart, contents: Arc<Contents>) -> Self {
        Self { restart, ..Self::with(words[0].clone().into(), words.to_vec(), &[], contents) }
    }

    /// The main program of a table, unless it cannot be found. Relative paths begin in `directory`.
    pub fn of_words(
        arguments: &[String],
        hosts: &Hosts,
        contents: Arc<Contents>,
        directory: &Path,
    ) -> Option<Self> {
        let (name, rest) = arguments.split_first()?;
        let in_data = Path::new("/data").join(name);
        let installed =
            hosts.files.keys().map(|path| Path::new("/data").join(path)).find(|it| *it == in_data);
        let executable = lookup::executable(name, directory).or_else(|| installed.clone())?;
        let helpers = lookup::helpers(&executable, rest);
        let real = helpers.iter().chain((installed.as_ref() != Some(&executable)).then_some(&executable));
        let parent = |it: &PathBuf| it.parent().unwrap_or(directory).display().to_string();
        let needs = Needs {
            mounts: real.flat_map(|it| lookup::installation(it)).collect(),
            directories: helpers.iter().chain([&executable]).map(parent).collect(),
        };
        let script_needs =
            Needs::of_scripts(&format!("{} {}", executable.display(), rest.join(" ")), &contents);
        let (arguments, directories) = (arguments.to_vec(), vec![parent(&executable)]);
        Some(Self {
            executable,
            arguments,
            directories,
            needs,
            script_needs,
            wants_terminal: false,
            contents,
            restart: hosts.restart,
            health_check: None,
        })
    }

    /// A command line for the shell. Its first word may be a path relative to `directory`, like that of a main program, and so
    /// may any word that begins with `../`.
    pub fn of_line(line: &str, contents: Arc<Contents>, directory: &Path) -> Result<Self, String> {
        if let Some(container) = &contents.container {
            let words = match container.find(SHELL.as_ref()) {
                Some(_) => [SHELL, "-ec", line].map(str::to_owned).to_vec(),
                None => Words::parse(line).ok().map(|it| it.0).filter(|it| !it.is_empty() && !line.trim().contains('\n')).ok_or(
                    "the image has no /bin/sh, so give one program with its arguments, or run this on another host",
                )?,
            };
            return Ok(Self::in_image(&words, Restart::Never, contents));
        }
        let mut programs = Vec::new();
        let resolve = |(number, piece): (usize, &str)| {
            let word = piece.trim_end_matches(lookup::is_separator);
            let may_be_real = (number == 0 && word.contains('/')) || word.starts_with("../");
            let path = may_be_real.then(|| lookup::executable(word, directory)).flatten();
            let Some(path) = path.filter(|_| contents.read(word).is_none()) else { return piece.to_owned() };
            let piece = format!("{}{}", shell_word(&path.to_string_lossy()), &piece[word.len()..]);
            programs
                .extend(lookup::named(&lookup::interpreter(&lookup::head(&path))).into_iter().chain([path]));
            piece
        };
        let line: String =
            line.trim().split_inclusive(lookup::is_separator).enumerate().map(resolve).collect();
        let scripts = line.split(lookup::is_separator).filter_map(|word| contents.read(word));
        programs.extend(
            scripts
                .flat_map(|script| lookup::named(&lookup::interpreter(script)))
                .chain(lookup::named(&line)),
        );
        Ok(Self::with(SHELL.into(), vec!["sh".to_owned(), "-ec".to_owned(), line], &programs, contents))
    }

    /// An executable among the `contents`.
    pub fn of_file(path: &Path, contents: Arc<Contents>) -> Self {
        let name = path.to_string_lossy().into_owned();
        let script = contents.read(&name).filter(|_| contents.container.is_none());
        let programs = lookup::named(&lookup::interpreter(script.unwrap_or_default()));
        Self::with(path.to_owned(), vec![name], &programs, contents)
    }

    /// Lets a command find the real `programs` under their names.
    fn with(
        executable: PathBuf,
        arguments: Vec<String>,
        programs: &[PathBuf],
        contents: Arc<Contents>,
    ) -> Self {
        let needs = Needs::of(programs);
        let directories = lookup::directories()
            .map(|it| it.display().to_string())
            .filter(|it| needs.directories.contains(it))
            .collect();
        let line = arguments.last().filter(|_| contents.container.is_none());
        let script_needs = line.map(|line| Needs::of_scripts(line, &contents)).unwrap_or_default();
        Self {
            executable,
            arguments,
            directories,
            needs,
            script_needs,
            wants_terminal: false,
            contents,
            restart: Restart::Never,
            health_check: None,
        }
    }
}
