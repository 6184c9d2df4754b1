//! Records when entries were committed and when they became durable locally, to break a proposal's latency into stages.
//!
//! Timestamps are recorded per advance of the log rather than per proposal, so many proposals share one.

use std::collections::VecDeque;

use eraft_base::types::Index;
use eraft_env::timers::Moment;
use eraft_env::trace::Stages;

/// The indexes that the log has reached, each with the time at which it did, the earliest first.
#[derive(Default)]
struct Marks(VecDeque<(Index, Moment)>);

impl Marks {
    /// Whether `index` is further than the last one.
    fn lack(&self, index: Index) -> bool {
        self.0.back().is_none_or(|(last, _)| index > *last)
    }

    fn add(&mut self, index: Index, now: Moment) {
        if self.lack(index) {
            self.0.push_back((index, now));
        }
    }

    /// The time at which the log had come as far as `index`. Forgets earlier ones: entries are applied in their order.
    fn reached(&mut self, index: Index) -> Option<Moment> {
        while self.0.front().is_some_and(|(to, _)| *to < index) {
            self.0.pop_front();
        }
        self.0.front().map(|(_, at)| *at)
    }
}

/// The marks of a leader whose proposals wait; see the module.
#[derive(Default)]
pub(super) struct Timed {
    committed: Marks,
    durable: Marks,
}

impl Timed {
    /// The log is committed up to `commit`, and on this node's disk up to `durable`. To be called while proposals wait.
    pub fn advanced(&mut self, commit: Index, durable: Index, now: impl FnOnce() -> Moment) {
        if self.committed.lack(commit) || self.durable.lack(durable) {
            let now = now();
            self.committed.add(commit, now);
            self.durable.add(durable, now);
        }
    }

    /// The stages of a proposal that was `taken` at that time. Its entry at `index` is applied now.
    pub fn applied(&mut self, index: Index, taken: Moment, now: Moment) -> Stages {
        Stages {
            taken: Some(taken),
            committed: self.committed.reached(index),
            durable: self.durable.reached(index),
            applied: Some(now),
        }
    }

    /// This node does not lead any more, and nothing of its proposals is known.
    pub fn deposed(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn proposals_share_the_time_at_which_the_log_had_come_as_far_as_them() {
        let at = |ms| Moment(Duration::from_millis(ms));
        let mut timed = Timed::default();
        for (commit, durable, ms) in [(4, 4, 1), (4, 7, 2), (6, 7, 3), (7, 7, 4)] {
            timed.advanced(Index(commit), Index(durable), || at(ms));
        }
        timed.advanced(Index(7), Index(7), || panic!("the clock is not read if nothing has changed"));
        for (index, committed, durable) in [(5, 3, 2), (6, 3, 2), (7, 4, 2)] {
            let stages = timed.applied(Index(index), at(0), at(9));
            let expected = [0, committed, durable, 9].map(|ms| Some(at(ms)));
            assert_eq!([stages.taken, stages.committed, stages.durable, stages.applied], expected, "{index}");
        }
    }
}
