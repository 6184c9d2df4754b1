//! The child process of one node.
//!
//! Invariant: signals are sent only to a child that has not been reaped, so its PID cannot have been reused.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

/// The exit code of a node whose disk has failed or is corrupt, and of `eraft compare` for replicas that differ.
pub(crate) const UNHEALTHY: i32 = 5;

/// A child process that is killed when this process exits, even if this process is killed.
#[derive(Debug)]
pub struct Process {
    child: Child,
    is_paused: bool,
}

/// Builds a command for `program` that is killed when this process exits for any reason. `ERAFT_…`
/// environment variables are removed, because they would change the behavior of nodes and commands.
pub fn eraft(program: &Path) -> Command {
    signalled(program, Signal::KILL)
}

/// The result of a command.
pub(crate) struct Said {
    pub code: Option<i32>,
    pub out: String,
    pub error: String,
}

/// Runs one of eraft's own commands. The command is killed if the future is dropped.
pub(crate) async fn run(program: &Path, arguments: &[String]) -> Result<Said, String> {
    let mut command = tokio::process::Command::from(eraft(program));
    let output =
        command.args(arguments).kill_on_drop(true).output().await.map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    Ok(Said { code: output.status.code(), out: text(&output.stdout), error: text(&output.stderr) })
}

/// Like [`eraft()`], but the program receives `signal` when this process exits.
pub fn signalled(program: &Path, signal: Signal) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ERAFT_") {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null());
    // SAFETY: between fork and exec only prctl is called, which is async-signal-safe.
    unsafe {
        command.pre_exec(move || Ok(set_parent_process_death_signal(Some(signal))?));
    }
    command
}

impl Process {
    /// Spawns a `command` built by [`eraft()`], appending its output to `log`.
    pub fn start(mut command: Command, log: &Path) -> io::Result<Self> {
        let file: File = OpenOptions::new().create(true).append(true).open(log)?;
        command.stdout(file.try_clone()?).stderr(file);
        // A terminal's Ctrl-C goes to this process alone, which then stops its children.
        command.process_group(0);
        Ok(Self { child: command.spawn()?, is_paused: false })
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Whether the process is paused.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    fn signal(&mut self, signal: Signal) -> bool {
        let pid = i32::try_from(self.id()).ok().and_then(Pid::from_raw);
        self.ended().is_none() && pid.is_some_and(|pid| kill_process(pid, signal).is_ok())
    }

    /// Pauses the process with SIGSTOP.
    pub fn pause(&mut self) -> bool {
        self.is_paused = self.signal(Signal::STOP) || self.is_paused;
        self.is_paused
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&mut self) {
        if std::mem::take(&mut self.is_paused) {
            self.signal(Signal::CONT);
        }
    }

    /// Requests a graceful shutdown with SIGTERM. Poll [`Process::ended`] to see when it has finished.
    pub fn terminate(&mut self) -> bool {
        self.resume();
        self.signal(Signal::TERM)
    }

    /// Kills the process and waits for it to exit.
    pub fn kill(&mut self) {
        // An error means that it has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
