//! Counts the restarts of a program against the limit of its policy, as in `on-failure:3`.
//!
//! Docker's pauses decide how long an outage a limit can bridge, so such a program gets them in place of the testbed's shorter ones.

use std::num::NonZeroU64;
use std::ops::Range;

use super::periods::{PAUSE_MAX, START_TIME};
use crate::plan::MS;

/// Docker doubles this pause for each further restart.
const FIRST_PAUSE: u64 = 100 * MS;

/// The restarts since a program was last started from outside, which is the only event that resets Docker's count. Times are in
/// nanoseconds.
pub(super) struct RestartLimit {
    limit: Option<NonZeroU64>,
    count: u64,
    /// From the last exit that has counted to the time at which Docker would start the program again.
    pause: Range<u64>,
}

impl RestartLimit {
    pub fn new(limit: Option<NonZeroU64>) -> Self {
        Self { limit, count: 0, pause: 0..0 }
    }

    /// Counts the restart of a program that has exited at `now`. Returns false if none is left.
    pub fn allows_restart(&mut self, started_at: u64, now: u64) -> bool {
        let Some(limit) = self.limit else { return true };
        // The pause was cut short, and Docker would not have made this attempt.
        if now < self.pause.end {
            return true;
        }
        let doubled = 2 * (self.pause.end - self.pause.start);
        let length =
            if now - started_at < START_TIME { doubled.clamp(FIRST_PAUSE, PAUSE_MAX) } else { FIRST_PAUSE };
        self.pause = now..now + length;
        self.count += 1;
        self.count <= limit.get()
    }

    /// Whether the program must wait further. No pause outlasts the `fault_phase`, so that no check meets one.
    pub fn is_pausing(&self, now: u64, fault_phase: &Range<u64>) -> bool {
        now < self.pause.end && (fault_phase.is_empty() || now < fault_phase.end)
    }

    /// Ends a message about an exit that the policy no longer covers. It is empty for any other exit.
    pub fn remark(&self) -> String {
        let exceeded = self.limit.filter(|limit| self.count > limit.get());
        exceeded.map_or_else(String::new, |limit| {
            format!("; it has reached its limit of restarts, which is {limit}")
        })
    }

    /// Notes that an operator starts the program.
    pub fn reset(&mut self) {
        *self = Self::new(self.limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the limit 3 allows a restart after each of the attempts, which are given in milliseconds.
    fn allowed<const N: usize>(attempts: [Range<u64>; N]) -> [bool; N] {
        let mut limit = RestartLimit::new(NonZeroU64::new(3));
        attempts.map(|it| limit.allows_restart(it.start * MS, it.end * MS))
    }

    #[test]
    fn restart_limit_is_not_reset_by_long_runs() {
        let attempts = [0..20_000, 21_000..40_000, 41_000..60_000, 61_000..80_000];
        assert_eq!(allowed(attempts), [true, true, true, false]);
    }

    #[test]
    fn restart_limit_ignores_attempts_within_dockers_pause() {
        let attempts = [0..1, 101..102, 302..303, 400..401, 600..601, 703..704];
        assert_eq!(allowed(attempts), [true, true, true, true, true, false]);
    }
}
