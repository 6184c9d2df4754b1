//! Finds and starts one program of a table.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use eraft_testbed_core::files::shell_word;
use eraft_testbed_os::kernel::{self, Child, Host};

use super::contents::{Contents, SDK_ENVIRONMENT};
use super::lookup;
use super::run::Run;
use super::users::User;
use crate::description::programs::containers::Restart;
use crate::description::programs::{Hosts, Signal};
use crate::description::values::Words;
use crate::hosts::{Error, Excuse, Node, processes};
use crate::lock::lock;
use crate::recording::output::is_sdk_banner;

const ENVIRONMENT: [(&str, &str); 2] = [("HOME", "/data"), ("LANG", "C.UTF-8")];
const UNBUFFERED: (&str, &str) = ("PYTHONUNBUFFERED", "1");
const SHELL: &str = "/bin/sh";
const WORKERS_VARIABLES: [&str; 4] =
    ["GOMAXPROCS", "OMP_NUM_THREADS", "RAYON_NUM_THREADS", "TOKIO_WORKER_THREADS"];
const RESTART_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Launch {
    executable: PathBuf,
    arguments: Vec<String>,
    /// The directories that precede the system's in its `PATH`.
    directories: Vec<String>,
    pub needs: Needs,
    contents: Arc<Contents>,
    restart: Restart,
    /// The time after which one attempt of a health check is killed.
    pub timeout: Option<Duration>,
}

/// What the hosts must have of the real machine to run a program.
#[derive(Default)]
pub(super) struct Needs {
    pub mounts: Vec<PathBuf>,
    /// The directories of the programs that it names.
    pub directories: BTreeSet<String>,
}

/// The first message to a new process: the path of an executable, its arguments from the first on, and its environment. With an
/// image, the path may be a name in the `PATH`, and the message also has the working directory and the user.
type Execution = (PathBuf, Vec<String>, Vec<(String, String)>, Option<(PathBuf, User)>);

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
    let mut head = Vec::new();
    std::fs::File::open(file).ok()?.take(4_096).read_to_end(&mut head).ok()?;
    let text = String::from_utf8_lossy(&head).into_owned();
    let name = match text.strip_prefix("#!") {
        Some(line) => line.split([' ', '\t', '\n']).find(|it| !it.is_empty())?,
        // The path of an ELF interpreter follows the program headers.
        None => text.split('\0').find(|it| it.starts_with('/') && it.contains("/ld"))?,
    };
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
        let (arguments, directories) = (arguments.to_vec(), vec![parent(&executable)]);
        Some(Self {
            executable,
            arguments,
            directories,
            needs,
            contents,
            restart: hosts.restart,
            timeout: None,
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
        let mounts = programs.iter().flat_map(|program| lookup::installation(program)).collect();
        let is_needed =
            |directory: &PathBuf| programs.iter().any(|program| program.parent() == Some(directory));
        let directories: Vec<_> =
            lookup::directories().filter(is_needed).map(|it| it.display().to_string()).collect();
        let needs = Needs { mounts, directories: directories.iter().cloned().collect() };
        Self { executable, arguments, directories, needs, contents, restart: Restart::Never, timeout: None }
    }

    /// The variables that the table's own `env` may replace.
    fn environment(&self, run: &Run, host: Host) -> Vec<(String, String)> {
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let count =
            Some(run.shared.workers.load(Ordering::Relaxed)).filter(|it| *it > 0).map(|it| it.to_string());
        let workers = count.iter().flat_map(|count| WORKERS_VARIABLES.map(|name| (name, count.as_str())));
        let sdk = SDK_ENVIRONMENT.into_iter().filter(|_| run.shared.plan.tests_applications).map(owned);
        let common = workers.chain([UNBUFFERED]).map(owned);
        if let Some(container) = &self.contents.container {
            let name =
                run.hosts(host).and_then(|it| it.hostname.clone()).unwrap_or_else(|| run.shared.lane(host));
            let own = container.environment.iter().cloned().chain([("HOSTNAME".to_owned(), name)]);
            return common.chain(own).collect();
        }
        // The programs of all hosts are at the end of the `PATH`.
        let mut path = [self.directories.as_slice(), &[lookup::SYSTEM_PATH.to_owned()]].concat().join(":");
        for directory in &run.installation.directories {
            if path.split(':').all(|it| it != directory) {
                path += &format!(":{directory}");
            }
        }
        common.chain(ENVIRONMENT.into_iter().chain([("PATH", &*path)]).map(owned)).chain(sdk).collect()
    }

    /// Starts the program on the calling host, with these standard streams and a [label](Child::spawn).
    pub fn start(&self, run: &Run, streams: [RawFd; 3], label: u32) -> Result<Child, Error> {
        let host = kernel::current_host().ok_or("no host is running")?;
        let fill = self.contents.filler(&run.shared, host);
        if lock(&run.installed).insert(host) {
            self.contents.install(&run.shared, host);
        }
        let mut environment = self.environment(run, host);
        environment.extend(self.contents.environment.iter().map(|(a, b)| (a.clone(), fill(b))));
        // A service may name its own file for the SDKs, whose assertions would then be lost.
        let sdk = SDK_ENVIRONMENT.iter().filter(|_| self.contents.container.is_some());
        environment.extend(sdk.map(|(name, value)| (name.to_string(), value.to_string())));
        let mut arguments: Vec<String> = self.arguments.iter().map(fill).collect();
        // Programs such as Python find their installation through this path, and the working directory is another one.
        if arguments[0].contains('/') {
            arguments[0] = self.executable.display().to_string();
        }
        let identity = self.contents.container.as_ref().map(|it| (it.directory.clone(), it.user.clone()));
        let start: Execution = (self.executable.clone(), arguments, environment, identity);
        let (child, [errors, _]) = processes::spawn(&start, streams, label)?;
        match processes::receive::<String>(&errors) {
            Some(error) => Err(format!("cannot execute {}: {error}", self.executable.display()).into()),
            None => Ok(child),
        }
    }

    /// Runs a command to its end on the calling host. Its output is the stream with the number of its label.
    pub fn run_command(&self, run: &Run, label: u32) -> Result<ExitStatus, Error> {
        let output = kernel::open_output(label as i32)?;
        Ok(self.start(run, [0, output.as_raw_fd(), output.as_raw_fd()], label)?.wait()?)
    }

    /// Starts a program that exchanges lines. Returns it with the sender of its input, which never blocks, and its output.
    pub fn start_piped(
        &self,
        run: &Run,
    ) -> Result<(Child, mpsc::Sender<String>, impl Iterator<Item = String> + use<>), Error> {
        let ((input, mut writer), (reader, output)) = (io::pipe()?, io::pipe()?);
        let child = self.start(run, [input.as_raw_fd(), output.as_raw_fd(), 2], 0)?;
        let (sender, receiver) = mpsc::channel::<String>();
        std::thread::spawn(move || {
            receiver.iter().try_for_each(|line| writer.write_all((line + "\n").as_bytes()))
        });
        let lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
        let lines = lines.map(|line| String::from_utf8_lossy(&line).trim().to_owned());
        Ok((child, sender, lines.filter(|line| !line.is_empty() && !is_sdk_banner(line))))
    }

    /// The main function of a node.
    pub async fn run_node(self: Arc<Self>, node: Node, run: Arc<Run>) -> Result<(), Error> {
        // Nothing is ever written to this pipe, so a shell waits for its input.
        let input =
            run.hosts(node.identity.host).is_some_and(|it| it.stdin_open).then(io::pipe).transpose()?;
        let input_descriptor = input.as_ref().map_or(0, |(reader, _)| reader.as_raw_fd());
        loop {
            let child = self.start(&run, [input_descriptor, 1, 2], 0)?;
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
            let has_policy =
                self.restart == Restart::Always || (self.restart == Restart::OnFailure && !status.success());
            let restarts = has_policy || run.passes_on_kill(node.identity.host, status);
            if !is_terminating && !restarts && !status.success() {
                return Err(self.describe_exit(&run, status).into());
            }
            // A program that has succeeded may have left a daemon, or have been a step of the setup.
            let text = format!("has run {}, which {}", self.arguments[0], processes::describe(status));
            node.shared.observe(|observer| observer.note(node.id(), "note", &text));
            let excuse = if has_policy { Excuse::Restart } else { Excuse::ChildKilled };
            self.excuse(
                &run,
                node.identity.host,
                status,
                Some(if is_terminating { Excuse::Shutdown } else { excuse }),
            );
            if status.success() && !is_terminating && (!restarts || run.is_one_shot(node.identity.host)) {
                run.note_completion(node.identity.host);
            }
            if is_terminating || !restarts {
                return Ok(());
            }
            self.count_failure(&run, node.identity.host, status);
            tokio::time::sleep(RESTART_DELAY).await;
        }
    }

    fn count_failure(&self, run: &Run, host: Host, status: ExitStatus) {
        let (mut all, text) =
            (lock(&run.failed_starts), format!("{} {}", self.arguments[0], processes::describe(status)));
        let (mut times, _) = all.remove(&host).unwrap_or_default();
        times.push(kernel::now());
        all.extend((!status.success()).then_some((host, (times, text))));
    }

    /// Describes the unexpected end of the calling host's program, and reports it if a fault excuses it.
    pub fn describe_exit(&self, run: &Run, status: ExitStatus) -> String {
        let host = kernel::current_host().unwrap_or_default();
        self.excuse(run, host, status, run.shared.excuse_of(host));
        let lines = lock(&run.lines).remove(&host).unwrap_or_default();
        format!(
            "{} {}{}",
            self.arguments[0],
            processes::describe(status),
            lines.quote(run.shared.plan.follows_conventions)
        )
    }

    fn excuse(&self, run: &Run, host: Host, status: ExitStatus, excuse: Option<Excuse>) {
        if let Some(excuse) = excuse {
            run.shared.observe(|observer| {
                run.shared.excuse_exit(observer, host, &self.arguments[0], status, excuse)
            });
        }
    }
}
