//! The guard: a process between `eraft lock` and its command, which lives until all processes of the command have ended.
//!
//! The guard is a subreaper, so even daemons stay its descendants. It stops them if `eraft lock` is killed, and `eraft lock` stops
//! them if the guard is killed. Systems other than Linux have no subreapers, so only the command and its process group count there.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _, parent_id};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use libc::pid_t;

use crate::cli::common::failure::Code;
use crate::cli::common::output::note;
use crate::cli::common::values::shown;

/// The guard is this program under another name, so that `pkill eraft` leaves it to clean up.
const NAME: &str = "lock-guard";
/// Makes the guard stop all processes.
pub(super) const STOP: i32 = libc::SIGUSR1;
/// The time between two checks whether the stopped processes have ended.
const POLL: Duration = Duration::from_millis(5);

/// Returns the command that runs this program under another `name`.
pub(super) fn this_program(name: &str) -> io::Result<Command> {
    // An upgrade may have replaced the file while this process was waiting.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
    let mut command = Command::new(program);
    command.arg0(name);
    Ok(command)
}

/// Returns the command that runs `words` under a guard. `grace` is the time between SIGTERM and SIGKILL.
pub(super) fn command(words: &[OsString], grace: Duration, has_terminal: bool) -> io::Result<Command> {
    adopt_orphans();
    // A new process group would cut the command off from the terminal.
    // SAFETY: the call only reads the state of the process.
    let group = if has_terminal { unsafe { libc::getpgrp() } } else { 0 };
    let mut command = this_program(NAME)?;
    command.args([std::process::id().to_string(), group.to_string(), grace.as_millis().to_string()]);
    // The guard has its own process group, so that it survives a signal to that of `eraft lock`.
    command.args(words).process_group(0);
    Ok(command)
}

/// Runs the guard and returns its exit code, if this process is one. Call this before any thread starts.
pub(super) fn run() -> Option<u8> {
    let mut arguments = std::env::args_os();
    arguments.next().filter(|name| name == NAME)?;
    let mut number = || arguments.next()?.to_str()?.parse::<u64>().ok();
    let (parent, group, grace) = (number()?, number()? as pid_t, Duration::from_millis(number()?));
    let mut command = Command::new(arguments.next()?);
    command.args(arguments).process_group(group);

    adopt_orphans();
    // SAFETY: the sets are initialized before they are used. Between fork and exec only sigprocmask is called, which is
    // async-signal-safe.
    let signals = unsafe {
        let (mut all, mut inherited): (libc::sigset_t, libc::sigset_t) = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::sigprocmask(libc::SIG_BLOCK, &raw const all, &raw mut inherited);
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        #[cfg(target_os = "linux")]
        libc::prctl(libc::PR_SET_PDEATHSIG, STOP as libc::c_ulong);
        command.pre_exec(move || {
            libc::sigprocmask(libc::SIG_SETMASK, &raw const inherited, std::ptr::null_mut());
            #[cfg(target_os = "linux")]
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM as libc::c_ulong);
            Ok(())
        });
        all
    };
    if u64::from(parent_id()) != parent {
        return Some(Code::Unknown as u8);
    }
    let mut job = match command.spawn() {
        Ok(child) => Job { command: child.id() as pid_t, status: None },
        Err(error) => {
            note(&format!(
                "eraft: lock: cannot run {}: {error}",
                shown(command.get_program().as_encoded_bytes())
            ));
            // These are the exit codes of a shell.
            return Some(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 });
        }
    };
    while job.is_running() {
        let mut signal = 0;
        // SAFETY: both pointers are valid.
        unsafe { libc::sigwait(&raw const signals, &raw mut signal) };
        match signal {
            STOP => job.stop(grace),
            libc::SIGTERM | libc::SIGINT | libc::SIGHUP => job.signal(signal),
            _ => {}
        }
    }
    Some(exit_code(job.status) as u8)
}

/// Returns the exit code that a shell would report.
pub(super) fn exit_code(status: Option<ExitStatus>) -> i32 {
    let code = status.and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal)));
    code.unwrap_or(Code::Internal as i32)
}

fn adopt_orphans() {
    // SAFETY: the call only sets a flag of this process.
    #[cfg(target_os = "linux")]
    unsafe {
        libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1 as libc::c_ulong)
    };
}

/// All descendants of this process.
#[derive(Default)]
pub(super) struct Job {
    /// The ID of the command's process; 0 if it is unknown.
    command: pid_t,
    /// The command's exit status, once it has exited.
    status: Option<ExitStatus>,
}

impl Job {
    /// Reaps the processes that have ended, and returns whether any are left.
    fn is_running(&mut self) -> bool {
        loop {
            let mut status = 0;
            // SAFETY: the pointer is valid.
            match unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) } {
                -1 => return false,
                0 => return true,
                id if id == self.command => _ = self.status.get_or_insert(ExitStatus::from_raw(status)),
                _ => {}
            }
        }
    }

    fn signal(&self, signal: i32) {
        // SAFETY: kill has no preconditions.
        let send = |id: pid_t| unsafe { libc::kill(id, signal) } == 0;
        let descendants = descendants(std::process::id() as pid_t);
        if descendants.is_empty() && self.command != 0 && self.status.is_none() && !send(-self.command) {
            send(self.command);
        }
        descendants.into_iter().for_each(|id| _ = send(id));
    }

    /// Sends SIGTERM, and SIGKILL to whatever is left after `grace`. Blocks until all processes have ended.
    pub(super) fn stop(&mut self, grace: Duration) {
        let begun = Instant::now();
        self.signal(libc::SIGTERM);
        while self.is_running() {
            std::thread::sleep(POLL);
            if begun.elapsed() >= grace {
                self.signal(libc::SIGKILL);
            }
        }
    }
}

/// Sends `signal` to the processes under `guard` that are not in this process's group.
pub(super) fn signal_other_groups(guard: pid_t, signal: i32) {
    for id in descendants(guard) {
        // SAFETY: these calls have no preconditions.
        unsafe {
            if libc::getpgid(id) != libc::getpgrp() {
                libc::kill(id, signal);
            }
        }
    }
}

/// Lists the descendants of `root`, each after its parent.
fn descendants(root: pid_t) -> Vec<pid_t> {
    let read = |entry: std::fs::DirEntry| -> Option<(pid_t, pid_t)> {
        let id = entry.file_name().to_str()?.parse().ok()?;
        // The line is "ID (NAME) STATE PARENT ...", and the name may contain any bytes.
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        Some((id, String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?))
    };
    let mut children: BTreeMap<pid_t, Vec<pid_t>> = BTreeMap::new();
    for (id, parent) in std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read) {
        children.entry(parent).or_default().push(id);
    }
    let (mut found, mut next) = (vec![root], 0);
    while let Some(parent) = found.get(next) {
        found.extend(children.remove(parent).unwrap_or_default());
        next += 1;
    }
    found.split_off(1)
}
