//! The handle to a program, for the thread in this process that has started it.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::entry;
use super::processes::is_forked;

/// A program that a thread in this process has started on its host.
#[derive(Clone, Copy, Debug)]
pub struct Child {
    number: usize,
    id: usize,
}

impl Child {
    /// Starts a process that runs the `child_main` of [`Kernel::boot`](super::Kernel::boot) in `/data`, or as root in
    /// the `/` of an image. It gets copies of three standard
    /// streams, and of two descriptors that `execve` closes. A `label` other than 0 identifies the process and its descendants, and must
    /// be unique.
    pub fn spawn(streams: &[RawFd; 3], others: &[RawFd; 2], label: u32) -> io::Result<Self> {
        entry::with(|state| {
            let number = state.spawn(&[&streams[..], others].concat(), label)?;
            Ok(Self { number, id: state.process(number).id })
        })
    }

    /// In a new process, takes the two other descriptors of [`Self::spawn`]. Only the first call gets them.
    pub fn inherited() -> Option<[OwnedFd; 2]> {
        static IS_TAKEN: AtomicBool = AtomicBool::new(false);
        // SAFETY: The process has been started with these descriptors, and nothing else owns them.
        (is_forked() && !IS_TAKEN.swap(true, Relaxed))
            .then(|| [3, 4].map(|it| unsafe { OwnedFd::from_raw_fd(it) }))
    }

    /// In a new process that is user 0, takes another user's IDs.
    pub fn become_user(user: u32, group: u32, groups: &[u32]) -> io::Result<()> {
        // SAFETY: The pointer has the given length.
        let is_done = unsafe {
            libc::setgroups(groups.len(), groups.as_ptr()) == 0
                && libc::setgid(group) == 0
                && libc::setuid(user) == 0
        };
        if is_done { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Sends a signal, unless it would end the process, which may not have installed its handler yet. Returns whether it was sent.
    pub fn signal_if_handled(self, signal: i32) -> bool {
        entry::with(|state| state.signal_if_handled(self.number, signal))
    }

    /// Blocks until the process has exited.
    pub fn wait(self) -> io::Result<ExitStatus> {
        let mut status = 0;
        // SAFETY: The pointer refers to a local variable.
        let result = unsafe { libc::waitpid(self.id as i32, &raw mut status, 0) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(ExitStatus::from_raw(status)) }
    }
}
