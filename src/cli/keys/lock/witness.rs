//! The witness: a process that tells whether a signal was sent to the whole process group of `eraft lock`, as Ctrl-C is.
//!
//! In a terminal, the command is in that group, and many programs take a second SIGINT as the order to abort. A signal does not say
//! whom else it has reached. The witness is in the group too and blocks all signals, so they stay pending until it is asked.

use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Stdio};
use std::time::Duration;

use super::guard::this_program;

const NAME: &str = "lock-witness";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Witness {
    process: Child,
    socket: UnixStream,
}

impl Witness {
    pub(super) fn start() -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let mut command = this_program(NAME)?;
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs)).stderr(Stdio::null());
        // SAFETY: the set is initialized before it is used, and both calls are async-signal-safe.
        unsafe {
            command.pre_exec(|| {
                let mut all: libc::sigset_t = std::mem::zeroed();
                libc::sigfillset(&raw mut all);
                libc::sigprocmask(libc::SIG_BLOCK, &raw const all, std::ptr::null_mut());
                Ok(())
            });
        }
        Ok(Self { process: command.spawn()?, socket })
    }

    /// Whether the process group has received `signal` since the last question about it. Do not ask again after an error.
    pub(super) fn has_received(&mut self, signal: i32) -> io::Result<bool> {
        let mut answer = [0];
        self.socket.write_all(&[signal as u8])?;
        self.socket.read_exact(&mut answer).map(|()| answer == [1])
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Runs the witness until `eraft lock` ends, if this process is one. Call this before any thread starts.
pub(super) fn run() -> Option<u8> {
    std::env::args_os().next().filter(|name| name == NAME)?;
    let (mut question, mut output) = ([0], io::stdout());
    while io::stdin().read_exact(&mut question).is_ok() {
        let answer = [take_pending(question[0].into()).into()];
        if output.write_all(&answer).and_then(|()| output.flush()).is_err() {
            break;
        }
    }
    Some(0)
}

fn take_pending(mut signal: i32) -> bool {
    // SAFETY: the set is initialized before it is used. sigwait does not block, because the signal is pending.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigpending(&raw mut set);
        if libc::sigismember(&raw const set, signal) != 1 {
            return false;
        }
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, signal);
        libc::sigwait(&raw const set, &raw mut signal) == 0
    }
}
