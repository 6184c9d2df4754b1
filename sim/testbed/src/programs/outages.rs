//! What programs may do while faults last: give up during a long outage, and be restarted with growing pauses.

use std::process::ExitStatus;
use std::time::Duration;

use eraft_testbed_os::kernel;

use super::periods::START_TIME;
use super::run::Run;
use crate::hosts::is_error;
use crate::lock::lock;

/// The shortest pause before a restart. A longer one is checked at this interval.
pub(super) const RESTART_DELAY: Duration = Duration::from_millis(200);

impl Run {
    /// Whether `status` is an error that a long outage may have caused. A main program's work has `began` now.
    pub(super) fn fails_during_outage(&self, began: u64, status: ExitStatus) -> bool {
        is_error(status) && lock(&self.inbox).periods.meets_outage(began, kernel::now())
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
