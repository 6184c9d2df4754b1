//! Finds and starts one program of a table.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use eraft_testbed_core::files::shell_word;
use eraft_testbed_os::kernel::{self, Child, Host};
use toml::Spanned;

use super::contents::{self, Contents, SDK_ENVIRONMENT, check_placeholders};
use super::manifest::{Hosts, Invalid, Signal, Words};
use super::search;
use crate::output::is_sdk_banner;
use crate::service::processes::{self, Start};
use crate::service::shared::Shared;
use crate::service::{Error, External, Node};
use crate::system::lock;

/// The words that only a shell understands.
const SHELL_OPERATORS: [&str; 9] = ["|", "||", "&", "&&", ";", "<", ">", ">>", "2>&1"];
const ENVIRONMENT: [(&str, &str); 3] = [("HOME", "/data"), ("LANG", "C.UTF-8"), ("PYTHONUNBUFFERED", "1")];
const RESTART_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Launch {
    executable: PathBuf,
    arguments: Vec<String>,
    /// The directories that precede the system's in its `PATH`.
    directories: Vec<String>,
    contents: Arc<Contents>,
    restarts: bool,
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
    /// The main program of a table. Relative paths begin in `directory`. Adds the mounts of the program to `external`.
    pub fn new(
        (hosts, command): (&Hosts, &Spanned<Words>),
        contents: Arc<Contents>,
        directory: &Path,
        external: &mut External,
    ) -> Result<Self, Invalid> {
        let arguments = split(command)?;
        let name =
            arguments.first().ok_or_else(|| Invalid::at(command, "the command is empty; name a program"))?;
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
            Invalid::at(command, format!("cannot find the program `{name}`; {fix}"))
        })?;
        let helpers = search::helpers(&executable, &arguments[1..]);
        let real =
            helpers.iter().chain(installed(name).is_none_or(|it| it != executable).then_some(&executable));
        external.mounts.extend(real.flat_map(|it| search::installation(it)));
        let parent = |it: &PathBuf| it.parent().unwrap_or(directory).display().to_string();
        external.directories.extend(helpers.iter().chain([&executable]).map(parent));
        let directories = vec![parent(&executable)];
        Ok(Self { executable, arguments, directories, contents, restarts: hosts.restart })
    }

    /// A command line for the shell. Its first word may be a path relative to `directory`, like that of a main program.
    pub fn of_line(line: &str, contents: Arc<Contents>, directory: &Path, external: &mut External) -> Self {
        let (mut line, mut programs) = (line.trim().to_owned(), Vec::new());
        let first = line.split(search::is_separator).next().unwrap_or_default().to_owned();
        if let Some(path) = search::executable(&first, directory)
            .filter(|_| first.contains('/') && contents.read(&first).is_none())
        {
            line.replace_range(..first.len(), &shell_word(&path.to_string_lossy()));
            programs = [search::named(&search::interpreter(&search::head(&path))), vec![path]].concat();
        }
        let scripts = line.split(search::is_separator).filter_map(|word| contents.read(word));
        programs.extend(
            scripts
                .flat_map(|script| search::named(&search::interpreter(script)))
                .chain(search::named(&line)),
        );
        Self::with(
            "/bin/sh".into(),
            vec!["sh".to_owned(), "-ec".to_owned(), line],
            &programs,
            contents,
            external,
        )
    }

    /// An executable among the `contents`.
    pub fn of_file(path: &Path, contents: Arc<Contents>, external: &mut External) -> Self {
        let name = path.to_string_lossy().into_owned();
        let programs = search::named(&search::interpreter(contents.read(&name).unwrap_or_default()));
        Self::with(path.to_owned(), vec![name], &programs, contents, external)
    }

    /// Lets a command find the real `programs` under their names.
    fn with(
        executable: PathBuf,
        arguments: Vec<String>,
        programs: &[PathBuf],
        contents: Arc<Contents>,
        external: &mut External,
    ) -> Self {
        external.mounts.extend(programs.iter().flat_map(|program| search::installation(program)));
        let is_needed =
            |directory: &PathBuf| programs.iter().any(|program| program.parent() == Some(directory));
        let directories: Vec<_> =
            search::directories().filter(is_needed).map(|it| it.display().to_string()).collect();
        external.directories.extend(directories.iter().cloned());
        Self { executable, arguments, directories, contents, restarts: false }
    }

    /// Starts the program on the calling host, with these standard streams and a [label](Child::spawn).
    pub fn start(&self, shared: &Shared, streams: [RawFd; 3], label: u32) -> Result<Child, Error> {
        let host = kernel::current_host().ok_or("no host is running")?;
        let fill = contents::filler(shared, host);
        self.contents.install(shared, host);
        // The programs of all hosts are at the end of the `PATH`.
        let mut path = [self.directories.as_slice(), &[search::SYSTEM_PATH.to_owned()]].concat().join(":");
        for directory in shared.external.iter().flat_map(|it| &it.directories) {
            if path.split(':').all(|it| it != directory) {
                path += &format!(":{directory}");
            }
        }
        let sdk = SDK_ENVIRONMENT.into_iter().filter(|_| shared.plan.tests_applications);
        let defaults =
            ENVIRONMENT.into_iter().chain([("PATH", &*path)]).chain(sdk).map(|(a, b)| (a.into(), b.into()));
        let environment =
            defaults.chain(self.contents.environment.iter().map(|(a, b)| (a.clone(), fill(b)))).collect();
        let mut arguments: Vec<String> = self.arguments.iter().map(fill).collect();
        // Programs such as Python find their installation through this path, and the working directory is another one.
        if arguments[0].contains('/') {
            arguments[0] = self.executable.display().to_string();
        }
        let start = Start::Executable(self.executable.clone(), arguments, environment);
        let (child, [errors, _]) = processes::spawn(&start, streams, label)?;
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
        let child = self.start(shared, [input.as_raw_fd(), output.as_raw_fd(), 2], 0)?;
        let (sender, receiver) = mpsc::channel::<String>();
        std::thread::spawn(move || {
            receiver.iter().try_for_each(|line| writer.write_all((line + "\n").as_bytes()))
        });
        let lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
        let lines = lines.map(|line| String::from_utf8_lossy(&line).trim().to_owned());
        Ok((child, sender, lines.filter(|line| !line.is_empty() && !is_sdk_banner(line))))
    }

    /// The main function of a node.
    pub async fn run_node(self: Arc<Self>, node: Node) -> Result<(), Error> {
        loop {
            let child = self.start(&node.shared, [0, 1, 2], 0)?;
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
            .filter(|line| !line.is_empty() && !is_sdk_banner(line));
        let line = line.map_or_else(String::new, |line| format!("; its last output was: {line}"));
        format!("{} {}{line}", self.arguments[0], processes::describe(status))
    }
}
