//! The rules that let a program or a command fail without failing the run, apart from long outages.
//! A use of one is a note, unless the failure is the expected effect of a signal, of a slow start or of a crash test.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use eraft_testbed_os::kernel::Host;

use super::processes;
use super::shared::Shared;
use crate::recording::observer::Observer;
use crate::warnings::{Excuse, Id};

const SIGTERM: i32 = 15;

/// Whether `SIGTERM` has ended a program, or the child whose status a shell passes on.
pub(crate) fn is_terminated(status: ExitStatus) -> bool {
    status.signal() == Some(SIGTERM) || status.code() == Some(128 + SIGTERM)
}

/// Ends the sentence about an exit that `excuse` permits.
fn reason(excuse: Excuse) -> &'static str {
    match excuse {
        Excuse::DiskError => "after an injected disk error",
        Excuse::Shutdown => "during its shutdown",
        _ => "and was restarted",
    }
}

impl Shared {
    /// The excuse that a fault gives to the programs of a host.
    pub fn excuse_of(&self, host: Host) -> Option<Excuse> {
        let disk_error = self.has_disk_error(host).then_some(Excuse::DiskError);
        self.is_terminating(host).then_some(Excuse::Shutdown).or(disk_error)
    }

    /// Reports that `who` has ended with `status`, which `excuse` permits. No excuse covers a crash.
    pub fn excuse_exit(
        &self,
        observer: &mut Observer,
        host: Host,
        who: &str,
        status: ExitStatus,
        excuse: Excuse,
    ) {
        let text = format!("{who} {}", processes::describe(status));
        let has_crashed = self.has_crashed(host, status);
        match excuse {
            // `check_exit` has reported a crash during a shutdown.
            _ if status.success()
                || (self.is_terminating(host) && (is_terminated(status) || has_crashed)) => {}
            _ if has_crashed => self.warn(observer, host, Id::ExcusedCrash, &text),
            Excuse::NotReady | Excuse::ChildKilled => observer.excuse(excuse),
            _ => self.excuse(observer, host, &text, excuse),
        }
    }

    /// Reports a failure that `excuse` permits.
    pub fn excuse(&self, observer: &mut Observer, host: Host, failure: &str, excuse: Excuse) {
        let id = if excuse == Excuse::Restart { Id::Restarted } else { Id::ExcusedExit };
        self.warn_of_excuse(observer, host, id, excuse, &format!("excused: {failure} {}", reason(excuse)));
    }

    /// Counts a use of `excuse`, unless the test denies its warning, which fails the run.
    pub fn warn_of_excuse(&self, observer: &mut Observer, host: Host, id: Id, excuse: Excuse, text: &str) {
        self.warn(observer, host, id, text);
        observer.excuse(excuse);
    }
}
