//! A child process with a log file.
//!
//! Invariant: signals are sent only to a child that has not been reaped, so its PID cannot have been reused.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};

use rustix::process::{Pid, Signal, kill_process};

use crate::dies_with_us;

/// A child process that is killed when it is dropped, or when the thread that has started it ends.
#[derive(Debug)]
pub struct Process {
    child: Child,
    is_paused: bool,
}

impl Process {
    /// Spawns `command`, and appends its output to `log`.
    pub fn start(mut command: Command, log: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(log)?;
        command.stdout(file.try_clone()?).stderr(file);
        // A terminal's Ctrl-C then goes to this process alone. Only on Linux would the children still end with it.
        if cfg!(target_os = "linux") {
            command.process_group(0);
        }
        Ok(Self { child: dies_with_us(&mut command).spawn()?, is_paused: false })
    }

    /// The text in `log` so far.
    pub fn output(log: &Path) -> String {
        String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits until the process has exited.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait()
    }

    /// Whether the process is paused.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Sends `signal`. Returns false if the process has exited.
    pub fn signal(&mut self, signal: Signal) -> bool {
        self.ended().is_none() && kill_process(Pid::from_child(&self.child), signal).is_ok()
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
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
