//! The signs of trouble that no oracle of a test looks at. They are warnings, unless the test makes them failures.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use eraft_testbed_os::kernel::{Exit, Host, Origin};

use super::shared::Shared;
use super::{Excuse, processes};
use crate::recording::observer::Observer;
use crate::warnings::Id;

/// `SIGILL`, `SIGTRAP`, `SIGABRT`, `SIGBUS`, `SIGFPE` and `SIGSEGV`. Other signals come from outside a program.
const CRASHES: [i32; 6] = [4, 5, 6, 7, 8, 11];

pub(crate) fn is_crash(status: ExitStatus) -> bool {
    status.signal().is_some_and(|signal| CRASHES.contains(&signal))
}

impl Shared {
    pub fn warn(&self, observer: &mut Observer, host: Host, id: Id, text: &str) {
        observer.warn_of(self.node(host), id.with(format!("{}: {text}", self.lane(host))));
    }

    /// Warns of an end that would otherwise go unnoticed.
    pub fn check_exit(
        &self,
        observer: &mut Observer,
        host: Host,
        Exit { name, started_as, status, origin }: &Exit,
    ) {
        let name = started_as.as_ref().unwrap_or(name);
        let (has_crashed, how) = (is_crash(*status), processes::describe(*status));
        let has_error = status.code().is_some_and(|code| code != 0);
        let (id, excuse, text) = match (origin, self.excuse_of(host)) {
            (_, Some(Excuse::Shutdown)) if has_crashed => {
                (Id::ShutdownCrash, Excuse::Shutdown, format!("{name} {how} during its shutdown"))
            }
            (Origin::Daemon, Some(excuse)) if has_error => {
                return self.excuse_exit(observer, host, &format!("the daemon {name}"), *status, excuse);
            }
            (Origin::Daemon, _) if has_crashed || has_error => {
                (Id::DaemonExit, Excuse::DaemonExit, format!("the daemon {name} {how}"))
            }
            (Origin::Child, _) if has_crashed => {
                (Id::ChildCrash, Excuse::ChildCrash, format!("the child process {name} {how}"))
            }
            _ => return,
        };
        self.warn_of_excuse(observer, host, id, excuse, &text);
    }
}
