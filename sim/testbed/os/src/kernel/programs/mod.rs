//! Programs: real processes whose system calls the simulated kernel answers through ptrace.
//!
//! A seccomp filter stops a thread of a program at each call that does not manage anonymous memory. The scheduler treats such
//! a *traced* thread like any other. When it chooses one, the driver resumes the real thread and executes its calls until one
//! blocks, so only one thread ever runs. Linux still creates threads and processes, loads executables, maps files, and builds
//! the frames of signal handlers, each at the moment that the simulated kernel chooses. No other call reaches it.

mod calls;
mod delivery;
mod execution;
mod lifecycle;
mod mounts;
mod stack;
mod supervisor;
mod template;
mod tracee;
mod vdso;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use delivery::Signal;
pub(super) use supervisor::Traced;
pub(crate) use template::{forked_call, is_forked};

use super::descriptors::Table;
use super::process::Process;
use super::signals::Actions;
use super::state::State;
use super::{Host, entry};

/// What the kernel needs to run programs.
#[allow(missing_debug_implementations, reason = "it contains a closure")]
pub struct ProgramSetup<'a> {
    /// The real files and directories that each host sees under the same absolute paths, read-only.
    pub mounts: Vec<PathBuf>,
    /// The function that each [`Child`] runs, in a copy of this process as it is at boot. The child exits when it returns.
    pub main: &'a dyn Fn(),
}

/// One real process.
#[derive(Clone)]
pub(super) struct Program {
    pub id: usize,
    pub process: Process,
    pub table: Table,
    host: Host,
    /// The real process ID.
    real: i32,
    /// The program that has started it, unless a thread in this process has.
    parent: Option<usize>,
    group: usize,
    session: usize,
    /// The threads that have not ended, beginning with the first one.
    threads: Vec<usize>,
    /// The status for `wait4`, once it has ended.
    status: Option<i32>,
    is_reaped: bool,
    /// Whether its parent waits in `vfork`.
    suspends_parent: bool,
    executable: Vec<u8>,
    auxiliary_vector: Vec<u8>,
    actions: Actions,
    /// The signals that all threads block.
    pending: Vec<Signal>,
    /// The next expiration of `ITIMER_REAL` in the simulation's time, and its interval.
    timer: Option<(u64, u64)>,
    /// For each real descriptor of this process that it has mapped, its own real descriptor of that file.
    mapped: BTreeMap<usize, usize>,
}

#[derive(Default)]
pub(super) struct Programs {
    pub all: Vec<Program>,
    /// The real files that have been opened. They stay open, so their descriptors are never reused.
    pub sources: BTreeMap<PathBuf, File>,
    mounts: Vec<PathBuf>,
    template: Option<template::Template>,
}

impl Programs {
    pub fn enable(&mut self, setup: ProgramSetup<'_>) -> io::Result<()> {
        (self.template, self.mounts) = (Some(template::Template::start(setup.main)?), setup.mounts);
        Ok(())
    }

    pub fn is_enabled(&self) -> bool {
        self.template.is_some()
    }

    fn template(&mut self) -> &mut template::Template {
        self.template.as_mut().expect("programs are enabled")
    }
}

impl State {
    /// The position of the calling program.
    fn program_number(&self) -> usize {
        self.scheduler.program.expect("a traced thread is running")
    }

    fn program(&mut self) -> &mut Program {
        let number = self.program_number();
        &mut self.programs.all[number]
    }

    /// The positions of a host's programs that have not been reaped.
    fn programs_of(&self, host: Host, is_wanted: impl Fn(&Program) -> bool) -> Vec<usize> {
        let all = self.programs.all.iter().enumerate();
        all.filter(|(_, it)| it.host == host && !it.is_reaped && is_wanted(it))
            .map(|(number, _)| number)
            .collect()
    }

    /// The path of the calling program.
    pub fn executable(&self) -> Option<&[u8]> {
        Some(&self.programs.all[self.scheduler.program?].executable)
    }

    /// The real process ID of the calling program.
    pub fn real_process(&self) -> Option<i32> {
        Some(self.programs.all[self.scheduler.program?].real)
    }
}

/// A program that a thread in this process has started on its host.
#[derive(Clone, Copy, Debug)]
pub struct Child {
    number: usize,
    id: usize,
}

impl Child {
    /// Starts a process that runs [`ProgramSetup::main`] in `/data`. It gets copies of three standard streams, and of two
    /// descriptors that `execve` closes.
    pub fn spawn(streams: &[RawFd; 3], others: &[RawFd; 2]) -> io::Result<Self> {
        entry::with(|state| {
            let number = state.spawn(&[&streams[..], others].concat())?;
            Ok(Self { number, id: state.programs.all[number].id })
        })
    }

    /// In a new process, takes the two other descriptors of [`Self::spawn`]. Only the first call gets them.
    pub fn inherited() -> Option<[OwnedFd; 2]> {
        static IS_TAKEN: AtomicBool = AtomicBool::new(false);
        // SAFETY: The process has been started with these descriptors, and nothing else owns them.
        (is_forked() && !IS_TAKEN.swap(true, Relaxed))
            .then(|| [3, 4].map(|it| unsafe { OwnedFd::from_raw_fd(it) }))
    }

    /// Sends a signal, unless it would end the process, which may not have installed its handler yet.
    pub fn signal_if_handled(self, signal: i32) {
        entry::with(|state| state.signal_if_handled(self.number, Signal::from_kernel(signal)));
    }

    /// Blocks until the process has exited.
    pub fn wait(self) -> io::Result<ExitStatus> {
        let mut status = 0;
        // SAFETY: The pointer refers to a local variable.
        let result = unsafe { libc::waitpid(self.id as i32, &raw mut status, 0) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(ExitStatus::from_raw(status)) }
    }
}
