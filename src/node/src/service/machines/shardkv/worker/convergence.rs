//! Makes a live copy catch up with the writers of its shard.
//!
//! A copy converges if it takes changes out of the journal at least twice as fast as they are added. While it does not,
//! the *pressure* rises by one level per window. The first level ends the pacing, and each further level halves the rate
//! of writes that the source admits. Levels that admit writes faster than half the measured rate of the copy are skipped.
//! The journal counts a key once per round, so a copy would otherwise need a whole round for each of them.

use std::time::Duration;

use super::moves::bytes_of;
use eraft_env::timers::Moment;
use eraft_proto::shardkv as pb;
use eraft_proto::shardkv::CopyPhase;

/// The shortest time after which the pressure rises again.
const WINDOW: Duration = Duration::from_millis(250);

/// The interval between two writes at the first level that throttles them.
const FIRST_INTERVAL_US: u32 = 250;

/// The highest level that is reached by skipping others, at which the source admits one write in 16 ms. A copy that
/// seems to need more may only have been interrupted.
const LEVEL_SKIPPED_MAX: u32 = 8;

/// At this level the source admits one write in eight seconds.
const LEVEL_MAX: u32 = 17;

/// The pressure of one attempt to copy a shard.
#[derive(Debug)]
pub(super) struct Convergence {
    level: u32,
    /// The bytes that the bulk copy may still take. Once they are used up, it is chasing keys that are being added.
    bulk_bytes_left: u64,
    /// The start of the measurement, and the journal's latest entry at that time.
    since: (Moment, u64),
    /// The keys that were copied since then.
    copied: u64,
}

impl Convergence {
    /// Starts with the first chunk of an attempt. The first overflow of the journal may be due to an outage of this
    /// group, but repeated ones are due to the writers.
    pub fn new(first: &pb::LiveChunk, now: Moment) -> Self {
        let overflows = first.next.as_ref().map_or(0, |next| next.overflows);
        let level = overflows.saturating_sub(1).saturating_mul(2);
        Self {
            level: u32::try_from(level).unwrap_or(LEVEL_MAX).min(LEVEL_MAX),
            bulk_bytes_left: first.source.unwrap_or_default().bytes.saturating_mul(2),
            since: (now, first.sequence),
            copied: 0,
        }
    }

    /// Accounts for a chunk that has arrived at `now`.
    pub fn observe(&mut self, chunk: &pb::Chunk, live: &pb::LiveChunk, now: Moment) {
        let is_bulk = live.next.as_ref().is_some_and(|next| next.phase() == CopyPhase::Bulk);
        self.bulk_bytes_left = self.bulk_bytes_left.saturating_sub(bytes_of(chunk) as u64);
        self.copied += (chunk.pairs.len() + live.deleted.len()) as u64;
        let (since, sequence) = self.since;
        let is_on_schedule = is_bulk && self.bulk_bytes_left > 0;
        let is_behind =
            now.since(since) >= WINDOW && live.sequence.saturating_sub(sequence) > self.copied / 2;
        if is_behind && !is_on_schedule {
            self.level = LEVEL_MAX.min(self.level + 1);
            let needed_us = 2 * now.since(since).as_micros() / u128::from(self.copied.max(1));
            // The first window includes pauses, so it does not measure the rate of the copy.
            while (2..LEVEL_SKIPPED_MAX).contains(&self.level)
                && u128::from(self.write_interval_us()) < needed_us
            {
                self.level += 1;
            }
        }
        if is_behind || is_on_schedule {
            (self.since, self.copied) = ((now, live.sequence), 0);
        }
    }

    /// Whether the copy may pause for the sake of other shards.
    pub fn may_pause(&self) -> bool {
        self.level == 0
    }

    /// The least time between two writes to the shard, in microseconds; 0 if writes are not throttled.
    pub fn write_interval_us(&self) -> u32 {
        self.level.checked_sub(2).map_or(0, |doublings| FIRST_INTERVAL_US << doublings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Copies 100 pairs of 10 bytes per window from a shard of 2,000 bytes, while `changes` are added per window.
    /// Returns the level after each window.
    fn levels(phase: CopyPhase, overflows: u64, changes: u64) -> Vec<u32> {
        let next = Some(pb::CopyCursor { phase: phase.into(), overflows, ..Default::default() });
        let source = Some(pb::Content { bytes: 2_000, ..Default::default() });
        let mut live = pb::LiveChunk { next, source, ..Default::default() };
        let pair = pb::Pair { key: "key".into(), value: "a value".into() };
        let chunk = pb::Chunk { pairs: vec![pair; 100], ..Default::default() };
        let mut convergence = Convergence::new(&live, Moment::default());
        let level = |window| {
            live.sequence += changes;
            convergence.observe(&chunk, &live, Moment(WINDOW * window));
            convergence.level
        };
        (1..=5).map(level).collect()
    }

    /// Regression: a live copy needed a whole round for each level of its write throttle, so it took minutes
    /// to catch up with writers of large values.
    #[test]
    fn pressure_rises_only_while_changes_outpace_the_copy() {
        assert_eq!(levels(CopyPhase::Changes, 0, 50), [0; 5]);
        // The copy takes 2.5 ms per key, and level 7 is the first that admits less than one write in 5 ms.
        assert_eq!(levels(CopyPhase::Changes, 0, 51), [1, 7, 8, 9, 10]);
    }

    #[test]
    fn bulk_copy_is_under_pressure_only_after_twice_the_shard_or_repeated_overflows() {
        assert_eq!(levels(CopyPhase::Bulk, 1, 1_000), [0, 0, 0, 1, 7]);
        assert_eq!(levels(CopyPhase::Bulk, 3, 0), [4; 5]);
    }
}
