//! The signs of trouble that no oracle of a test looks at. They are warnings, unless the test makes them failures.

use std::os::unix::process::ExitStatusExt;

use eraft_testbed_os::kernel::{Exit, Host, Origin};

use super::processes;
use super::shared::Shared;
use crate::recording::observer::Observer;
use crate::recording::outcome::Remark;

/// `SIGILL`, `SIGTRAP`, `SIGABRT`, `SIGBUS`, `SIGFPE` and `SIGSEGV`. Other signals come from outside a program.
const CRASHES: [i32; 6] = [4, 5, 6, 7, 8, 11];

impl Shared {
    /// `class` names the kind of warning, for shrinking.
    pub fn warn(&self, observer: &mut Observer, host: Host, class: &str, text: &str) {
        let text = format!("{}: {text}", self.lane(host));
        if self.fails_on_warnings {
            observer.violate(self.node(host), "warning", class, text);
        } else {
            observer.remark(Remark::Warning, text);
        }
    }

    /// Warns of an end that would otherwise go unnoticed.
    pub fn check_exit(&self, observer: &mut Observer, host: Host, Exit { name, status, origin }: &Exit) {
        let (has_crashed, how) =
            (status.signal().is_some_and(|it| CRASHES.contains(&it)), processes::describe(*status));
        let has_failed = has_crashed || (status.code().is_some_and(|code| code != 0) && !self.may_exit(host));
        let (class, text) = match origin {
            _ if has_crashed && self.is_terminating(host) => {
                ("shutdown", format!("{name} {how} during its shutdown"))
            }
            Origin::Daemon if has_failed => ("daemon", format!("the daemon {name} {how}")),
            Origin::Child if has_crashed => ("child", format!("the child process {name} {how}")),
            _ => return,
        };
        self.warn(observer, host, class, &text);
    }
}
