//! What programs may do while faults last: give up during a long outage, and be restarted with growing pauses.

use std::process::ExitStatus;
use std::time::Duration;

use eraft_testbed_os::kernel::{self, Host};

use super::periods::{START_TIME, WAIT_MIN};
use super::run::Run;
use crate::hosts::{Excuse, is_crash};
use crate::lock::lock;
use crate::warnings::Id;

/// The shortest pause before a restart. A longer one is checked at this interval.
pub(super) const RESTART_DELAY: Duration = Duration::from_millis(200);

impl Run {
    /// Whether `status` may only mean that work has given up on a long outage. A main program's work has `began` now.
    pub(super) fn may_have_given_up(&self, began: u64, status: ExitStatus) -> bool {
        let has_failed = !status.success() && !is_crash(status);
        has_failed && lock(&self.inbox).periods.excuse(began, kernel::now())
    }

    /// Whether a command that `began` at some time and has just failed can have run out of patience.
    ///
    /// A command that fails immediately would fail in a short fault too, so it has probably seen a wrong result. That does not hold
    /// once a program has exited, as a proxy may in a long outage, and refuses connections until its restart.
    pub(super) fn may_have_waited(&self, began: u64) -> bool {
        let has_lost_program = self.shared.observe(|observer| {
            [Excuse::StaysDown, Excuse::Restart].iter().any(|it| observer.outcome.excuses.contains_key(it))
        });
        kernel::now() - began >= WAIT_MIN || has_lost_program
    }

    /// Reports that a command has given up. `failure` says how it has ended, and `tail` quotes its output.
    pub(super) fn warn_of_command_giving_up(&self, host: Host, began: u64, failure: &str, tail: &str) {
        let id = lock(&self.inbox).periods.warning_about(began, kernel::now());
        let when = if id == Id::GaveUp { "during" } else { "during or soon after" };
        let text = format!("{failure} {when} a long outage{tail}");
        self.shared.observe(|observer| self.shared.warn_of_excuse(observer, host, id, Excuse::GaveUp, &text));
    }
}

/// The pauses between the starts of one program.
#[derive(Default)]
pub(super) struct Backoff {
    /// The first and the last of its consecutive failures.
    failures: Option<(u64, u64)>,
}

impl Backoff {
    /// Notes that the program has just exited. As in Docker, a start that has lasted for a while resets the pauses.
    pub fn note_exit(&mut self, started_at: u64, has_failed: bool) {
        let now = kernel::now();
        let first = self.failures.filter(|_| now - started_at < START_TIME).map_or(now, |(first, _)| first);
        self.failures = has_failed.then_some((first, now));
    }

    /// Whether the program must wait further. The end of any fault resets the pauses, because it may have removed the cause.
    pub fn is_pending(&self, run: &Run) -> bool {
        let (Some((first, last)), periods) = (self.failures, lock(&run.inbox).periods) else { return false };
        let is_pending = |since| kernel::now() < periods.pause_end(since, last);
        let healed_us =
            || run.shared.observe(|it| it.outcome.hits.values().filter_map(|hit| hit.ended).max());
        is_pending(first) && healed_us().is_none_or(|us| is_pending(us * 1_000))
    }
}
