//! One node's process.
//!
//! Invariant: only a child that was not waited for is signalled, so its id cannot belong to another process.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

/// A process that ends with this one, even if this one is killed.
#[derive(Debug)]
pub struct Process {
    child: Child,
    is_paused: bool,
}

/// The program without the `ERAFT_…` variables of the environment, which would change what nodes and commands do. It ends
/// with this process, even if this one is killed.
pub fn eraft(program: &Path) -> Command {
    signalled(program, Signal::KILL)
}

/// As [`eraft()`], for a program that gets `signal` when this process ends.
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
    /// Starts `command`, which [`eraft()`] has made; what it says is added to `log`.
    pub fn start(mut command: Command, log: &Path) -> io::Result<Self> {
        let file: File = OpenOptions::new().create(true).append(true).open(log)?;
        command.stdout(file.try_clone()?).stderr(file);
        // A terminal's Ctrl-C goes to this process alone, which then stops its children.
        command.process_group(0);
        Ok(Self { child: command.spawn()?, is_paused: false })
    }

    /// Its id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// How it has ended, if it has.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Whether it stands still.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    fn signal(&mut self, signal: Signal) -> bool {
        let pid = i32::try_from(self.id()).ok().and_then(Pid::from_raw);
        self.ended().is_none() && pid.is_some_and(|pid| kill_process(pid, signal).is_ok())
    }

    /// Lets it stand still.
    pub fn pause(&mut self) -> bool {
        self.is_paused = self.signal(Signal::STOP) || self.is_paused;
        self.is_paused
    }

    /// Lets it go on.
    pub fn resume(&mut self) {
        if std::mem::take(&mut self.is_paused) {
            self.signal(Signal::CONT);
        }
    }

    /// Asks the process to stop gracefully; [`Process::ended`] tells when it has.
    pub fn terminate(&mut self) -> bool {
        self.resume();
        self.signal(Signal::TERM)
    }

    /// Kills it and waits for its end.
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
