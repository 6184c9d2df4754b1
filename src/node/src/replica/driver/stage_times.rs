//! Records when entries were committed and when they became durable locally, to break a proposal's latency into stages.
//!
//! Timestamps are recorded per advance of the log rather than per proposal, so many proposals share one.

use std::collections::VecDeque;

use eraft_base::types::Index;
use eraft_env::timers::Moment;
use eraft_env::trace::Stages;

/// The values that an increasing log index has had, each with the time at which it was reached, oldest first.
#[derive(Default)]
struct IndexHistory(VecDeque<(Index, Moment)>);

impl IndexHistory {
    fn is_behind(&self, index: Index) -> bool {
        self.0.back().is_none_or(|(last, _)| index > *last)
    }

    fn record(&mut self, index: Index, now: Moment) {
        if self.is_behind(index) {
            self.0.push_back((index, now));
        }
    }

    /// Returns the time at which `index` was reached. Discards older records, because entries are applied in order.
    fn reached_at(&mut self, index: Index) -> Option<Moment> {
        while self.0.front().is_some_and(|(reached, _)| *reached < index) {
            self.0.pop_front();
        }
        self.0.front().map(|(_, at)| *at)
    }
}

/// The history of a leader's commit index and durable index while proposals are pending.
#[derive(Default)]
pub(super) struct StageTimes {
    committed: IndexHistory,
    durable: IndexHistory,
}

impl StageTimes {
    /// Records the current indexes. Reads the clock only if one of them has advanced.
    pub fn record(&mut self, commit: Index, durable: Index, now: impl FnOnce() -> Moment) {
        if self.committed.is_behind(commit) || self.durable.is_behind(durable) {
            let now = now();
            self.committed.record(commit, now);
            self.durable.record(durable, now);
        }
    }

    /// Returns the stages of the proposal whose entry at `index` has just been applied.
    pub fn stages(&mut self, index: Index, admitted_at: Moment, now: Moment) -> Stages {
        Stages {
            taken: Some(admitted_at),
            committed: self.committed.reached_at(index),
            durable: self.durable.reached_at(index),
            applied: Some(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn proposals_share_the_time_at_which_the_log_had_come_as_far_as_them() {
        let at = |ms| Moment(Duration::from_millis(ms));
        let mut times = StageTimes::default();
        for (commit, durable, ms) in [(4, 4, 1), (4, 7, 2), (6, 7, 3), (7, 7, 4)] {
            times.record(Index(commit), Index(durable), || at(ms));
        }
        times.record(Index(7), Index(7), || panic!("the clock is not read if nothing has changed"));
        for (index, committed, durable) in [(5, 3, 2), (6, 3, 2), (7, 4, 2)] {
            let stages = times.stages(Index(index), at(0), at(9));
            let expected = [0, committed, durable, 9].map(|ms| Some(at(ms)));
            assert_eq!([stages.taken, stages.committed, stages.durable, stages.applied], expected, "{index}");
        }
    }
}
