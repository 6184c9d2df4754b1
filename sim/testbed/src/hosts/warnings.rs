//! The crashes and exits that no oracle of a test looks at.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use eraft_testbed_os::kernel::{Exit, Host, Origin};

use super::shared::Shared;
use super::{Excuse, processes};
use crate::recording::observer::Observer;
use crate::warnings::Id;

/// `SIGILL`, `SIGTRAP`, `SIGABRT`, `SIGBUS`, `SIGFPE` and `SIGSEGV`. Other signals come from outside a program.
const CRASHES: [i32; 6] = [4, 5, 6, 7, 8, 11];

const SIGABRT: i32 = 6;

pub(crate) fn is_crash(status: ExitStatus) -> bool {
    status.signal().is_some_and(|signal| CRASHES.contains(&signal))
}

/// Whether `status` is a failure that is no crash.
#[cfg(feature = "programs")]
pub(crate) fn is_error(status: ExitStatus) -> bool {
    !status.success() && !is_crash(status)
}

impl Shared {
    pub fn warn(&self, observer: &mut Observer, host: Host, id: Id, text: &str) {
        observer.warn_of(self.node(host), id.with(format!("{}: {text}", self.lane(host))));
    }

    /// Whether `status` is a crash. Some programs abort on purpose after a failed write or sync, which is an exit like any other.
    pub fn has_crashed(&self, host: Host, status: ExitStatus) -> bool {
        is_crash(status) && !(status.signal() == Some(SIGABRT) && self.has_disk_error(host))
    }

    /// Reports an end that would otherwise go unnoticed.
    pub fn check_exit(
        &self,
        observer: &mut Observer,
        host: Host,
        Exit { name, started_as, status, origin }: &Exit,
    ) {
        let name = started_as.as_ref().unwrap_or(name);
        let (has_crashed, how) = (self.has_crashed(host, *status), processes::describe(*status));
        let has_error = is_crash(*status) || status.code().is_some_and(|code| code != 0);
        let (id, text) = match (origin, self.excuse_of(host)) {
            (_, Some(Excuse::Shutdown)) if has_crashed => {
                (Id::ShutdownCrash, format!("{name} {how} during its shutdown"))
            }
            (Origin::Daemon, _) if has_crashed => (Id::ChildCrash, format!("the daemon {name} {how}")),
            (Origin::Daemon, Some(excuse)) if has_error => {
                return self.excuse_exit(observer, host, &format!("the daemon {name}"), *status, excuse);
            }
            (Origin::Daemon, _) if has_error => (Id::DaemonExit, format!("the daemon {name} {how}")),
            (Origin::Child, _) if has_crashed => (Id::ChildCrash, format!("the child process {name} {how}")),
            _ => return,
        };
        self.warn(observer, host, id, &text);
    }
}
