//! The rules that let a program or a command fail without failing the run, apart from long outages.
//! A use of one is a warning, unless the failure is the expected effect of a signal, of a slow start or of a crash test.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use eraft_testbed_os::kernel::Host;

use super::processes;
use super::shared::Shared;
use super::warnings::is_crash;
use crate::recording::observer::Observer;
use crate::warnings::Id;

const SIGTERM: i32 = 15;

/// Whether `SIGTERM` has ended a program, or the child whose status a shell passes on.
pub(crate) fn is_terminated(status: ExitStatus) -> bool {
    status.signal() == Some(SIGTERM) || status.code() == Some(128 + SIGTERM)
}

#[derive(Clone, Copy, PartialEq)]
#[cfg_attr(not(feature = "programs"), allow(dead_code, reason = "most rules apply only to programs"))]
pub(crate) enum Excuse {
    /// The host has got an injected disk error since it started.
    DiskError,
    /// The host has got `SIGTERM`.
    Shutdown,
    /// The table of a main program has `restart = true`, or the program has started while a service that it depends on was down.
    Restart,
    /// A program or a workload reports that `process.kill` has killed its child, as a shell does.
    ChildKilled,
    /// The command of a crash test fails after a disk error. The test's check decides the verdict.
    Checked,
    /// A `ready` command is repeated until it succeeds.
    NotReady,
    /// A workload outlasts `command_timeout` in a run that ends with a template's `eventually_` command.
    Eventually,
}

impl Excuse {
    fn reason(self) -> &'static str {
        match self {
            Self::DiskError | Self::Checked => "after an injected disk error",
            Self::Shutdown => "during its shutdown",
            Self::Restart | Self::ChildKilled => "and was restarted",
            Self::NotReady => "and was repeated",
            Self::Eventually => "and was killed for the `eventually_` command",
        }
    }
}

impl Shared {
    /// The excuse that a fault gives to the programs of a host.
    pub fn excuse_of(&self, host: Host) -> Option<Excuse> {
        let disk_error = self.has_disk_error(host).then_some(Excuse::DiskError);
        self.is_terminating(host).then_some(Excuse::Shutdown).or(disk_error)
    }

    /// Reports that `who` has ended with `status`, which `excuse` permits. A crash has a warning of its own.
    pub fn excuse_exit(
        &self,
        observer: &mut Observer,
        host: Host,
        who: &str,
        status: ExitStatus,
        excuse: Excuse,
    ) {
        let text = format!("{who} {}", processes::describe(status));
        let obeys_sigterm = is_terminated(status);
        match excuse {
            // `check_exit` has warned of a crash during a shutdown.
            _ if status.success() || (self.is_terminating(host) && (obeys_sigterm || is_crash(status))) => {}
            _ if is_crash(status) => {
                self.warn(observer, host, Id::ExcusedCrash, &format!("{text} {}", excuse.reason()))
            }
            Excuse::NotReady | Excuse::ChildKilled | Excuse::Checked => {}
            _ => self.excuse(observer, host, &text, excuse),
        }
    }

    /// Reports a failure that `excuse` permits.
    pub fn excuse(&self, observer: &mut Observer, host: Host, failure: &str, excuse: Excuse) {
        let id = match excuse {
            Excuse::Restart => Id::Restarted,
            Excuse::Eventually => Id::LateWorkload,
            _ => Id::ExcusedExit,
        };
        self.warn(observer, host, id, &format!("excused: {failure} {}", excuse.reason()));
    }
}
