//! Puts the files of a host on its disk, and starts its program.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use eraft_testbed_os::kernel::{self, Child, Host};
use toml::Spanned;

use super::manifest::{Hosts, Invalid, Signal, Words};
use super::search;
use crate::service::processes::{self, Start};
use crate::service::shared::Shared;
use crate::service::{Error, External, Node};
use crate::system::lock;

const PLACEHOLDERS: [&str; 3] = ["{{host}}", "{{number}}", "{{address}}"];
/// The words that only a shell understands.
const SHELL_OPERATORS: [&str; 9] = ["|", "||", "&", "&&", ";", "<", ">", ">>", "2>&1"];
const ENVIRONMENT: [(&str, &str); 3] = [("HOME", "/data"), ("LANG", "C.UTF-8"), ("PYTHONUNBUFFERED", "1")];
/// The limit for the files that are copied to one host.
const COPIED_BYTES_MAX: u64 = 256 << 20;
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The program of some hosts.
pub(super) struct Launch {
    executable: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    /// The files with placeholders.
    files: Vec<(PathBuf, String)>,
    /// The files that are copied as they are, and the directories, each with its permissions.
    copies: Vec<(PathBuf, Option<Vec<u8>>, u32)>,
    restarts: bool,
    /// The hosts that have their files.
    prepared: Mutex<BTreeSet<Host>>,
}

/// Rejects a misspelled placeholder. Other uses of double braces are left alone.
fn check_placeholders<T>(text: &str, place: &Spanned<T>) -> Result<String, Invalid> {
    let names = text.split("{{").skip(1).filter_map(|rest| Some(rest.split_once("}}")?.0));
    let words = names.filter(|name| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphabetic()));
    match words.map(|name| format!("{{{{{name}}}}}")).find(|it| !PLACEHOLDERS.contains(&it.as_str())) {
        Some(unknown) => Err(Invalid::at(
            place,
            format!("{unknown} is not a placeholder; use {}", PLACEHOLDERS.join(", ")),
        )),
        None => Ok(text.to_owned()),
    }
}

fn split(command: &Spanned<Words>) -> Result<Vec<String>, Invalid> {
    let words = match command.get_ref() {
        Words::List(words) => words.clone(),
        Words::Line(line) => {
            let words = shlex::split(line)
                .ok_or_else(|| Invalid::at(command, "the command has an open quote; close it"))?;
            if let Some(operator) = words.iter().find(|word| SHELL_OPERATORS.contains(&word.as_str())) {
                return Err(Invalid::at(
                    command,
                    format!("`{operator}` needs a shell; write sh -c '…', or a list of words"),
                ));
            }
            words
        }
    };
    words.iter().map(|word| check_placeholders(word, command)).collect()
}

impl Launch {
    /// `directory` is that of the TOML file. Adds the mounts and the inputs of the program to `external`.
    pub fn new(hosts: &Hosts, directory: &Path, external: &mut External) -> Result<Self, Invalid> {
        let arguments = split(&hosts.command)?;
        let name = arguments
            .first()
            .ok_or_else(|| Invalid::at(&hosts.command, "the command is empty; name a program"))?;
        let installed = |name: &str| {
            hosts
                .files
                .keys()
                .map(|path| Path::new("/data").join(path))
                .find(|it| *it == Path::new("/data").join(name))
        };
        let executable = search::executable(name, directory).or_else(|| installed(name)).ok_or_else(|| {
            let fix = "install it and add it to PATH, or give its path relative to this file; a script without \
                       the executable bit needs its interpreter, as in `python3 client.py`";
            Invalid::at(&hosts.command, format!("cannot find the program `{name}`; {fix}"))
        })?;
        let helpers = search::helpers(&executable, &arguments[1..]);
        let real =
            helpers.iter().chain(installed(name).is_none_or(|it| it != executable).then_some(&executable));
        external.mounts.extend(real.flat_map(|it| search::installation(it)));
        let parent = |it: &PathBuf| it.parent().unwrap_or(directory).display().to_string();
        external.directories.extend(helpers.iter().chain([&executable]).map(parent));
        let path = format!("{}:{}", parent(&executable), search::SYSTEM_PATH);
        let mut launch = Self {
            executable,
            arguments,
            environment: ENVIRONMENT
                .into_iter()
                .chain([("PATH", &*path)])
                .map(|(a, b)| (a.into(), b.into()))
                .collect(),
            files: Vec::new(),
            copies: Vec::new(),
            restarts: hosts.restart,
            prepared: Mutex::default(),
        };
        for (name, value) in &hosts.env {
            launch.environment.push((name.clone(), check_placeholders(value.get_ref(), value)?));
        }
        for (path, text) in &hosts.files {
            if path.file_name().is_none() || path.components().any(|it| it == Component::ParentDir) {
                return Err(Invalid::at(text, format!("{}: name a file, without `..`", path.display())));
            }
            launch.files.push((Path::new("/data").join(path), check_placeholders(text.get_ref(), text)?));
        }
        let mut budget = COPIED_BYTES_MAX;
        for name in &hosts.copy {
            let source = directory.join(name.get_ref());
            let target = source.file_name().map(|name| Path::new("/data").join(name));
            let target = target
                .ok_or_else(|| Invalid::at(name, "end the path with the name of a file or directory"))?;
            launch.copy(&source, target, &mut budget, external).map_err(|error| {
                Invalid::at(
                    name,
                    format!("cannot copy {}: {error}; paths are relative to this file", source.display()),
                )
            })?;
        }
        Ok(launch)
    }

    fn copy(
        &mut self,
        source: &Path,
        target: PathBuf,
        budget: &mut u64,
        external: &mut External,
    ) -> io::Result<()> {
        let status = source.metadata()?;
        let too_large = || io::Error::other("the copies exceed 256 MiB, so name large files under `mounts`");
        *budget = budget.checked_sub(status.len().max(4_096)).ok_or_else(too_large)?;
        self.copies.push((
            target.clone(),
            status.is_file().then(|| std::fs::read(source)).transpose()?,
            status.mode() & 0o7777,
        ));
        if status.is_file() {
            external.inputs.push(source.to_owned());
            return Ok(());
        }
        let names =
            source.read_dir()?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<BTreeSet<_>>>()?;
        names.iter().try_for_each(|name| self.copy(&source.join(name), target.join(name), budget, external))
    }

    /// Starts the program on the calling host, with these descriptors as its standard input and output.
    fn start(&self, shared: &Shared, streams: [RawFd; 2]) -> Result<Child, Error> {
        let host = kernel::current_host().ok_or("no host is running")?;
        let name = shared.lane(host);
        // The name of a role ends with a letter, and its only host has no number.
        let number =
            name.rsplit(|it: char| !it.is_ascii_digit()).next().filter(|it| !it.is_empty()).unwrap_or("1");
        let values = [name.clone(), number.to_owned(), kernel::address(host).to_string()];
        let fill = |text: &String| {
            PLACEHOLDERS.iter().zip(&values).fold(text.clone(), |text, (from, to)| text.replace(from, to))
        };
        if lock(&self.prepared).insert(host) {
            self.copies.iter().for_each(|(path, bytes, permissions)| {
                kernel::add_file(path, bytes.as_deref(), *permissions)
            });
            for (path, text) in &self.files {
                kernel::add_file(
                    path,
                    Some(fill(text).as_bytes()),
                    if text.starts_with("#!") { 0o755 } else { 0o644 },
                );
            }
        }
        let mut environment: Vec<_> =
            self.environment.iter().map(|(name, value)| (name.clone(), fill(value))).collect();
        // The default `PATH` follows the other defaults. The programs of all hosts are at its end.
        let path = &mut environment[ENVIRONMENT.len()].1;
        for directory in shared.external.iter().flat_map(|it| &it.directories) {
            if path.split(':').all(|it| it != directory) {
                *path += &format!(":{directory}");
            }
        }
        let mut arguments: Vec<String> = self.arguments.iter().map(fill).collect();
        // Programs such as Python find their installation through this path, and the working directory is another one.
        if arguments[0].contains('/') {
            arguments[0] = self.executable.display().to_string();
        }
        let start = Start::Executable(self.executable.clone(), arguments, environment);
        let (child, [errors, _]) = processes::spawn(&start, streams)?;
        match processes::receive::<String>(&errors) {
            Some(error) => Err(format!("cannot execute {}: {error}", self.executable.display()).into()),
            None => Ok(child),
        }
    }

    /// Starts a program that exchanges lines. Returns it with the sender of its input, which never blocks, and its output.
    pub fn start_piped(
        &self,
        shared: &Shared,
    ) -> Result<(Child, mpsc::Sender<String>, impl Iterator<Item = String> + use<>), Error> {
        let ((input, mut writer), (reader, output)) = (io::pipe()?, io::pipe()?);
        let child = self.start(shared, [input.as_raw_fd(), output.as_raw_fd()])?;
        let (sender, receiver) = mpsc::channel::<String>();
        std::thread::spawn(move || {
            receiver.iter().try_for_each(|line| writer.write_all((line + "\n").as_bytes()))
        });
        let lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
        let lines = lines.map(|line| String::from_utf8_lossy(&line).trim().to_owned());
        Ok((child, sender, lines.filter(|line| !line.is_empty())))
    }

    /// The main function of a node.
    pub async fn run_node(self: Arc<Self>, node: Node) -> Result<(), Error> {
        loop {
            let child = self.start(&node.shared, [0, 1])?;
            let listener = node.clone();
            let signals = tokio::task::spawn_local(async move {
                loop {
                    let (name, _) = listener.next_action().await;
                    Signal::ALL
                        .into_iter()
                        .filter(|it| it.name() == name)
                        .for_each(|it| child.signal_if_handled(it as i32));
                }
            });
            let status = tokio::task::spawn_blocking(move || child.wait()).await??;
            signals.abort();
            let is_terminating = node.shared.is_terminating(node.identity.host);
            if !is_terminating && !self.restarts && !status.success() {
                return Err(self.describe_exit(&node.shared, status).into());
            }
            // A program that has succeeded may have left a daemon, or have been a step of the setup.
            let text = format!("has run {}, which {}", self.arguments[0], processes::describe(status));
            node.shared.observe(|observer| observer.note(node.id(), "note", &text));
            if is_terminating || !self.restarts {
                return Ok(());
            }
            self.count_failure(&node.shared, node.identity.host, status);
            tokio::time::sleep(RESTART_DELAY).await;
        }
    }

    fn count_failure(&self, shared: &Shared, host: Host, status: ExitStatus) {
        let (mut all, text) =
            (lock(&shared.failed_starts), format!("{} {}", self.arguments[0], processes::describe(status)));
        let (mut times, _) = all.remove(&host).unwrap_or_default();
        times.push(kernel::now());
        all.extend((!status.success()).then_some((host, (times, text))));
    }

    /// Describes the unexpected end of the calling host's program.
    pub fn describe_exit(&self, shared: &Shared, status: ExitStatus) -> String {
        let line = kernel::current_host()
            .and_then(|host| lock(&shared.lines).remove(&host))
            .map(|lines| lines.last)
            .filter(|line| !line.is_empty());
        let line = line.map_or_else(String::new, |line| format!("; its last output was: {line}"));
        format!("{} {}{line}", self.arguments[0], processes::describe(status))
    }
}
