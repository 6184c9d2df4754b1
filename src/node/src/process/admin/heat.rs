//! Per-shard request counts, in total and over the last minute.
//!
//! A shard gets a counter when its first request is served. An unsharded store accepts any shard number in a request,
//! so numbers outside the valid range are ignored to keep memory bounded.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use eraft_base::types::ShardId;
use eraft_machine::ctrler::SHARDS_MAX;

/// The length of the sliding window.
const OF_LATE: Duration = Duration::from_secs(60);

/// Per-shard request counters. All times are measured from process start.
#[derive(Default)]
pub(super) struct Heat(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    /// The index of the current window, in multiples of [`OF_LATE`] since process start.
    window: u64,
    shards: BTreeMap<ShardId, Shard>,
}

#[derive(Clone, Copy, Default)]
struct Shard {
    all: u64,
    /// The counts of the current and the previous window.
    now: u64,
    before: u64,
}

impl Counts {
    /// Advances to the window that contains `time`.
    fn at(&mut self, time: Duration) {
        let window = time.as_secs() / OF_LATE.as_secs();
        if window == self.window {
            return;
        }
        let is_next = window == self.window + 1;
        self.window = window;
        for shard in self.shards.values_mut() {
            shard.before = if is_next { shard.now } else { 0 };
            shard.now = 0;
        }
    }
}

impl Heat {
    /// Counts a request for `shard` at `time`.
    pub(super) fn count(&self, shard: ShardId, time: Duration) {
        if shard.0 >= SHARDS_MAX as u64 {
            return;
        }
        let mut counts = self.0.lock();
        counts.at(time);
        let shard = counts.shards.entry(shard).or_default();
        shard.all += 1;
        shard.now += 1;
    }

    /// Returns the total number of requests for each shard.
    pub(super) fn in_all(&self) -> BTreeMap<ShardId, u64> {
        let counts = self.0.lock();
        counts.shards.iter().map(|(shard, counts)| (*shard, counts.all)).collect()
    }

    /// Estimates the requests for each shard in the last minute, assuming an even rate during the previous window.
    pub(super) fn of_late(&self, time: Duration) -> BTreeMap<ShardId, u64> {
        let mut counts = self.0.lock();
        counts.at(time);
        let passed = (time.as_secs_f64() / OF_LATE.as_secs_f64()).fract();
        let of_late = |shard: &Shard| shard.now + (shard.before as f64 * (1.0 - passed)).round() as u64;
        counts.shards.iter().map(|(shard, counts)| (*shard, of_late(counts))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_of_late_for_a_minute_and_count_for_ever() {
        let (heat, shard) = (Heat::default(), ShardId(3));
        let of_late = |seconds| heat.of_late(Duration::from_secs(seconds)).get(&shard).copied();
        assert_eq!(of_late(0), None);
        for request in 0..100 {
            heat.count(shard, Duration::from_millis(request * 100));
        }
        heat.count(ShardId(4), Duration::from_secs(10));
        assert_eq!([10, 59, 60, 90, 120].map(of_late), [100, 100, 100, 50, 0].map(Some));
        heat.count(shard, Duration::from_secs(130));
        assert_eq!([130, 1000].map(of_late), [1, 0].map(Some));
        assert_eq!(heat.in_all(), [(shard, 101), (ShardId(4), 1)].into());
    }

    #[test]
    fn numbers_that_no_shard_can_have_take_no_memory() {
        let heat = Heat::default();
        let last = SHARDS_MAX as u64 - 1;
        for shard in [last, last + 1, u64::MAX] {
            heat.count(ShardId(shard), Duration::ZERO);
        }
        assert_eq!(heat.in_all(), [(ShardId(last), 1)].into());
    }
}
