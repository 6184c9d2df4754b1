//! Notices the points at which a crash test can cut the power.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use crate::plan::MS;
use eraft_testbed_os::kernel::{self, DiskChange, Event, Host, Origin};

/// A crash test has one host.
pub(super) const HOST: Host = 0;

/// An event that makes a crash point.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cause {
    Changed(DiskChange),
    Synced,
    DiskError,
    Output,
    /// The command has exited.
    End,
    BackgroundEnd,
}

impl Cause {
    /// Whether it is a system call that a disk error can fail.
    pub fn is_operation(self) -> bool {
        match self {
            Self::Changed(change) => !matches!(change, DiskChange::Store | DiskChange::SyncBegins),
            other => other == Self::Synced,
        }
    }

    /// Whether it is a system call that a full disk can fail.
    pub fn needs_space(self) -> bool {
        self.is_operation() && !matches!(self, Self::Changed(DiskChange::Remove | DiskChange::Attributes))
    }
}

/// A full disk has space again this long after its first error, or after this many errors.
pub(super) const FULL: u64 = 300_000 * MS;

pub(super) const FULL_ERRORS: u32 = 256;

/// What has happened since the last crash point.
#[derive(Default)]
pub(super) struct Point {
    pub causes: Vec<Cause>,
    /// The length of the last write.
    pub written: usize,
    /// The system call that has just ended.
    pub call: Option<String>,
}

impl Point {
    pub fn has(&self, cause: Cause) -> bool {
        self.causes.contains(&cause)
    }

    /// Whether no later crash can lose more of the changes so far, or the command promises that none can.
    pub fn is_peak(&self) -> bool {
        [Cause::Changed(DiskChange::SyncBegins), Cause::End, Cause::BackgroundEnd]
            .into_iter()
            .any(|cause| self.has(cause))
    }

    pub fn changes_files(&self) -> bool {
        self.causes.iter().any(|cause| ![Cause::Output, Cause::End, Cause::BackgroundEnd].contains(cause))
    }

    pub fn describe(&self) -> &str {
        match &self.call {
            _ if self.causes.is_empty() => "the setup has ended",
            _ if self.has(Cause::End) => "the command has exited",
            _ if self.has(Cause::BackgroundEnd) => "a background process has exited",
            _ if self.has(Cause::Changed(DiskChange::SyncBegins)) => "a sync has begun",
            Some(call) if self.causes != [Cause::Changed(DiskChange::Store)] => call,
            _ => "a program has changed a mapped file",
        }
    }
}

/// The errors of a full disk so far, and the time at which it has space again.
#[derive(Default)]
pub(super) struct Shortage {
    pub errors: u32,
    pub until: Option<u64>,
}

/// Collects the kernel's events while the command runs.
#[derive(Default)]
pub(super) struct Watch {
    pub label: u32,
    pub next: Point,
    pub output: Vec<u8>,
    pub status: Option<ExitStatus>,
}

impl Watch {
    pub fn is_at_point(&self) -> bool {
        !self.next.causes.is_empty()
    }

    /// Returns whether the event is a crash point.
    pub fn trace(&mut self, event: &Event<'_>) -> bool {
        let cause = match *event {
            Event::Changed(HOST, change) => Cause::Changed(change),
            Event::Synced(HOST, _) => Cause::Synced,
            Event::DiskError(HOST, _) => Cause::DiskError,
            Event::Output(HOST, stream, bytes) if stream as u32 == self.label => {
                self.output.extend(bytes.iter().take(OUTPUT_BYTES_MAX - self.output.len()));
                Cause::Output
            }
            Event::Ended(HOST, _) if self.status.is_some() => Cause::BackgroundEnd,
            Event::Ended(HOST, ref exit) if exit.origin == Origin::Started => {
                self.status = Some(exit.status);
                Cause::End
            }
            Event::Written(HOST, bytes) => {
                self.next.written = bytes.len();
                return false;
            }
            Event::Stopped(HOST, ref call) if self.is_at_point() => {
                self.next.call = Some(format!("{} has called {}", call.thread, call.text));
                return false;
            }
            _ => return false,
        };
        self.next.causes.push(cause);
        true
    }

    /// Differs between two points at which the files for the check differ.
    pub fn progress(&self) -> u64 {
        2 * self.output.len() as u64 + u64::from(self.status.is_some())
    }

    /// Some programs color their output on any terminal, and the check's pattern would then never match. The libraries for this
    /// also remove other control bytes, which a check of binary output needs.
    pub fn remove_colors(&mut self) {
        const ESCAPE: u8 = 0x1b;
        let mut pieces = self.output.split(|byte| *byte == ESCAPE);
        let mut plain = pieces.next().unwrap_or_default().to_vec();
        for piece in pieces {
            let parameters =
                piece.iter().skip(1).take_while(|it| it.is_ascii_digit() || **it == b';').count();
            match (piece.first(), piece.get(1 + parameters)) {
                // `grep` also erases the rest of the line.
                (Some(b'['), Some(b'm' | b'K')) => plain.extend(&piece[2 + parameters..]),
                _ => plain.extend([ESCAPE].iter().chain(piece)),
            }
        }
        self.output = plain;
    }

    pub fn install_files(&self) {
        kernel::add_file(OUTPUT_FILE.as_ref(), Some(&self.output), 0o444);
        if let Some(status) = self.status {
            let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
            kernel::add_file(STATUS_FILE.as_ref(), Some(format!("{code}\n").as_bytes()), 0o444);
        }
    }
}

pub(super) const OUTPUT_FILE: &str = "/run/crash/output";

pub(super) const STATUS_FILE: &str = "/run/crash/status";

pub(super) const OUTPUT_BYTES_MAX: usize = 256 << 20;
