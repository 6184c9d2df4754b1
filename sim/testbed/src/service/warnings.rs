//! The signs of trouble that no oracle of a test looks at. They are warnings, unless the test makes them failures.

use std::os::unix::process::ExitStatusExt;

use eraft_testbed_os::kernel::{Exit, Host, Origin};

use super::processes;
use super::shared::Shared;
use crate::observer::Observer;
use crate::outcome::Remark;
use crate::system::lock;

/// `SIGILL`, `SIGTRAP`, `SIGABRT`, `SIGBUS`, `SIGFPE` and `SIGSEGV`. Other signals come from outside a program.
const CRASHES: [i32; 6] = [4, 5, 6, 7, 8, 11];
/// A restart loop has at least this many failures in a row.
const LOOP_FAILURES: usize = 3;

impl Shared {
    /// `class` names the kind of warning, for shrinking.
    pub fn warn(&self, observer: &mut Observer, host: Host, class: &str, text: &str) {
        let text = format!("{}: {text}", self.lane(host));
        if self.external.as_ref().is_some_and(|it| it.fails_on_warnings) {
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

    /// At the end of a run, warns of each program that has kept failing since the time `healed`.
    pub fn check_restart_loops(&self, observer: &mut Observer, healed: u64) {
        for (host, (times, text)) in
            lock(&self.failed_starts).iter().filter(|(_, it)| it.0.len() >= LOOP_FAILURES)
        {
            // A program that has outlived all of its earlier attempts has recovered.
            let (last, longest) =
                (times[times.len() - 1], times.windows(2).map(|it| it[1] - it[0]).max().unwrap_or(0));
            if last >= healed && observer.now - last <= 2 * longest {
                self.warn(observer, *host, "restart loop", &format!("restart loop: {text}"));
            }
        }
    }
}
