//! What programs may do while faults last: give up during a long outage, and be restarted with growing pauses.

use std::process::ExitStatus;
use std::time::Duration;

use eraft_testbed_os::kernel;

use super::restart_loops::{PAUSE_MAX, START_TIME};
use super::run::Run;
use crate::description::config::Config;
use crate::hosts::is_crash;
use crate::lock::lock;
use crate::plan::{MS, Plan};
use crate::warnings::Id;

/// The shortest pause before a restart. A longer one is checked at this interval.
pub(super) const RESTART_DELAY: Duration = Duration::from_millis(200);
/// A command that has run for this long has waited for something.
const WAIT_MIN: u64 = 1_000 * MS;

/// The times of a run that these rules depend on, in nanoseconds. All are zero until the plan begins, and in older plans.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Periods {
    /// From this time on, the run has had faults for longer than the test has asked for.
    outage_from: Option<u64>,
    outage_end: u64,
    calm_from: u64,
    calm_length: u64,
}

impl Periods {
    pub fn new(config: &Config, plan: &Plan, origin: u64) -> Self {
        let Some(settings) = config.kind.programs().filter(|_| plan.refines_restarts) else {
            return Self::default();
        };
        let is_unasked = plan.outage().is_some() && !settings.must_outlast_outages;
        Self {
            outage_from: is_unasked.then(|| origin + config.longest_phase_ms() * MS),
            outage_end: plan.outage().map_or(0, |it| origin + (it.at_ms + it.duration_ms) * MS),
            calm_from: origin + plan.fault_phase_ms * MS,
            calm_length: config.calm_phase().as_nanos() as u64,
        }
    }

    /// Delays the calm phase, because TCP or the programs have backed off.
    pub fn postpone(&mut self, delay: u64) {
        self.calm_from += if self.calm_from > 0 { delay } else { 0 };
    }

    /// Whether work that has begun at `began` and has failed at `now` may have given up on an outage.
    fn excuse(&self, began: u64, now: u64) -> bool {
        self.outage_from.is_some_and(|from| now > from) && began < self.calm_from + self.calm_length
    }

    /// The warning about a command that is excused. Only one that has waited for the outage's end has clearly given up. Any other
    /// may have seen a wrong result.
    pub fn warning_about(&self, began: u64, now: u64) -> Id {
        if now <= self.outage_end && now - began >= WAIT_MIN { Id::GaveUp } else { Id::OutageError }
    }

    /// The time until which a program waits that has exited at `exited_at`, and has been failing since `since`.
    ///
    /// The pauses grow by half each time, up to Docker's limit. They end with the faults, so no check meets a pending one.
    fn pause_end(&self, since: u64, exited_at: u64) -> u64 {
        self.calm_from.min(exited_at + PAUSE_MAX.min(exited_at.saturating_sub(since) / 2))
    }
}

impl Run {
    /// Whether `status` may only mean that work has given up on a long outage. A main program's work has `began` now.
    pub(super) fn may_have_given_up(&self, began: u64, status: ExitStatus) -> bool {
        let has_failed = !status.success() && !is_crash(status);
        has_failed && lock(&self.inbox).periods.excuse(began, kernel::now())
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

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000 * MS;
    const PERIODS: Periods = Periods {
        outage_from: Some(5 * SECOND),
        outage_end: 350 * SECOND,
        calm_from: 700 * SECOND,
        calm_length: SECOND,
    };

    #[test]
    fn giving_up_is_excused_between_the_usual_fault_phase_and_the_checks() {
        let excuses = |(began, now)| PERIODS.excuse(began * SECOND, now * SECOND);
        assert_eq!([(1, 4), (1, 6), (699, 730), (702, 703)].map(excuses), [false, true, true, false]);
        assert!(!Periods { outage_from: None, ..PERIODS }.excuse(SECOND, 6 * SECOND));
    }

    #[test]
    fn only_a_command_that_has_waited_in_the_outage_is_a_note() {
        let ids = [(10, 40), (10, 10), (340, 351)]
            .map(|(began, now)| PERIODS.warning_about(began * SECOND, now * SECOND));
        assert_eq!(ids, [Id::GaveUp, Id::OutageError, Id::OutageError]);
    }

    #[test]
    fn pauses_grow_to_a_minute_and_end_before_the_calm_phase() {
        let ends = [0, 10, 300, 690, 710].map(|exited_at| PERIODS.pause_end(0, exited_at * SECOND) / SECOND);
        assert_eq!(ends, [0, 15, 360, 700, 700]);
    }
}
