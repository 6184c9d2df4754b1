//! The periods of a run in which programs may give up, and in which their restarts back off.

use crate::description::config::Config;
use crate::plan::{MS, Plan};

/// The time after which Docker considers a start successful.
pub(super) const START_TIME: u64 = 10_000 * MS;
/// The longest pause between two attempts, as in Docker.
pub(super) const PAUSE_MAX: u64 = 60_000 * MS;

/// The times are in nanoseconds. All are zero until the plan begins, and in crash tests.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Periods {
    /// From this time on, the run has had faults for longer than the test has asked for.
    outage_from: Option<u64>,
    calm_from: u64,
    calm_length: u64,
}

impl Periods {
    pub fn new(config: &Config, plan: &Plan, origin: u64) -> Self {
        let Some(settings) = config.kind.programs().filter(|it| it.crash_points.is_none()) else {
            return Self::default();
        };
        let is_unasked = plan.outage().is_some() && !settings.must_outlast_outages;
        let usual_end_ms =
            plan.waiting_outage().map_or(config.longest_phase_ms(), |it| plan.faults[it].at_ms);
        Self {
            outage_from: is_unasked.then(|| origin + usual_end_ms * MS),
            calm_from: origin + plan.fault_phase_ms * MS,
            calm_length: config.calm_phase().as_nanos() as u64,
        }
    }

    /// Notes that the outage waits for the workloads. Until it begins, it explains nothing.
    pub fn await_outage(&mut self) {
        self.outage_from = None;
    }

    /// Delays the calm phase, because TCP or the programs have backed off.
    pub fn postpone(&mut self, delay: u64) {
        self.calm_from += if self.calm_from > 0 { delay } else { 0 };
    }

    /// Whether the programs may not have recovered from the faults at a time.
    pub fn precedes_recovery(&self, time: u64) -> bool {
        time < self.calm_from + self.calm_length
    }

    /// Whether work that has begun at `began` and has failed at `now` has met more than the ordinary faults.
    pub fn meets_outage(&self, began: u64, now: u64) -> bool {
        self.outage_from.is_some_and(|from| now > from) && self.precedes_recovery(began)
    }

    /// The time until which a program waits that has exited at `exited_at`, and has been failing since `since`.
    ///
    /// The pauses grow by half each time, up to Docker's limit. They end with the faults, so no check meets a pending one.
    pub fn pause_end(&self, since: u64, exited_at: u64) -> u64 {
        self.calm_from.min(exited_at + PAUSE_MAX.min(exited_at.saturating_sub(since) / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000 * MS;
    const PERIODS: Periods =
        Periods { outage_from: Some(5 * SECOND), calm_from: 700 * SECOND, calm_length: SECOND };

    #[test]
    #[ignore = "slower"]
    fn outage_is_met_between_the_usual_fault_phase_and_the_checks() {
        let meets = |(began, now)| PERIODS.meets_outage(began * SECOND, now * SECOND);
        assert_eq!([(1, 4), (1, 6), (699, 730), (702, 703)].map(meets), [false, true, true, false]);
        assert!(!Periods { outage_from: None, ..PERIODS }.meets_outage(SECOND, 6 * SECOND));
    }

    #[test]
    #[ignore = "slower"]
    fn pauses_grow_to_a_minute_and_end_before_the_calm_phase() {
        let ends = [0, 10, 300, 690, 710].map(|exited_at| PERIODS.pause_end(0, exited_at * SECOND) / SECOND);
        assert_eq!(ends, [0, 15, 360, 700, 700]);
    }
}
