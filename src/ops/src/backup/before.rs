//! Data that `save` already has locally, from earlier backups or from an interrupted save.
//!
//! The command sends a hash for each key range, and the node returns only the ranges that differ. The hash is the one
//! used to compare replicas, so a changed range is mistaken for an unchanged one with a probability of 2^-64.

use bytes::Bytes;

use super::chain::Chain;
use super::rest::Rest;
use crate::error::Error;
use eraft_base::limits::Limit;
use eraft_machine::StateDigest;
use eraft_proto::backup::{Pair, Range};

/// The maximum number of ranges in a request.
const RANGES_MAX: usize = 32 << 10;
/// The maximum total size of the ranges in a request, well below the message limit of a node.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// The encoded size of a range, excluding its key.
const RANGE_BYTES: usize = 40;
/// The initial amount of data per range. It doubles whenever there are too many ranges.
const SIZE_MIN: u64 = 64 << 10;

/// The key-value pairs of a shard, in key order.
pub(super) type Pairs = Box<dyn Iterator<Item = Result<Pair, Error>> + Send>;

/// The local data that a save compares the cluster against.
pub(super) enum Before<'a> {
    /// There is no local data.
    Nothing,
    /// The chain that the new incremental backup extends.
    Base(&'a Chain),
    /// The partial file of an interrupted save. It is not a backup, so its unchanged data is copied into the new file.
    Rest(&'a Rest),
}

impl Before<'_> {
    /// Returns the local pairs of `shard`.
    pub(super) fn pairs(&self, shard: u64) -> Option<Pairs> {
        match self {
            Self::Nothing => None,
            Self::Base(chain) => Some(Box::new(chain.state(shard))),
            Self::Rest(rest) => Some(Box::new(rest.pairs(shard))),
        }
    }

    pub(super) fn is_base(&self) -> bool {
        matches!(self, Self::Base(_))
    }

    /// Splits the first `shards` shards into key ranges and hashes each range.
    pub(super) fn ranges(&self, shards: u64) -> Result<Vec<Range>, Error> {
        let mut ranges = Ranges::default();
        for shard in 0..shards {
            for pair in self.pairs(shard).into_iter().flatten() {
                ranges.add(shard, &pair?);
            }
        }
        Ok(ranges.finish())
    }
}

/// Builds ranges of similar size, merging neighbours to stay within the request limits.
struct Ranges {
    closed: Vec<Range>,
    closed_bytes: usize,
    /// The shard, digest and last key of the range being built.
    open: Option<(u64, StateDigest, Bytes)>,
    size: u64,
    /// Set once a range has been dropped. All later ranges must be dropped too, because each range starts where the
    /// previous one ends.
    is_full: bool,
}

impl Default for Ranges {
    fn default() -> Self {
        Self {
            closed: Vec::new(),
            closed_bytes: 0,
            open: None,
            size: Limit::BackupBytes.of(SIZE_MIN),
            is_full: false,
        }
    }
}

impl Ranges {
    fn add(&mut self, shard: u64, pair: &Pair) {
        let goes_on = |(open, sum, _): &(u64, StateDigest, Bytes)| *open == shard && sum.bytes < self.size;
        if !self.open.as_ref().is_some_and(goes_on) {
            self.close();
        }
        let sum = self.open.take().map_or_else(StateDigest::default, |(_, sum, _)| sum);
        self.open = Some((shard, sum.with_saved(pair), pair.key.clone()));
    }

    fn close(&mut self) {
        let Some((shard, StateDigest { hash, keys, bytes }, last)) = self.open.take() else { return };
        if self.is_full {
            return;
        }
        // Copy the key, because a reference would keep its entire frame in memory.
        let up_to = Bytes::copy_from_slice(&last);
        self.closed_bytes += up_to.len() + RANGE_BYTES;
        self.closed.push(Range { shard, up_to, hash, keys, bytes });
        if self.closed.len() > RANGES_MAX || self.closed_bytes > REQUEST_BYTES_MAX {
            self.join();
        }
    }

    /// Merges adjacent ranges in pairs.
    fn join(&mut self) {
        self.size = self.size.saturating_mul(2);
        let mut joined: Vec<Range> = Vec::with_capacity(self.closed.len());
        for (place, range) in std::mem::take(&mut self.closed).into_iter().enumerate() {
            match joined.last_mut().filter(|last| place % 2 == 1 && last.shard == range.shard) {
                Some(last) => {
                    last.hash = last.hash.wrapping_add(range.hash);
                    last.keys += range.keys;
                    last.bytes += range.bytes;
                    last.up_to = range.up_to;
                }
                None => joined.push(range),
            }
        }
        // The limits can still be exceeded if there are very many shards. The last shards are then transferred in full.
        self.closed_bytes = 0;
        let count = joined.len();
        joined.truncate(RANGES_MAX);
        joined.retain(|range| {
            self.closed_bytes += range.up_to.len() + RANGE_BYTES;
            self.closed_bytes <= REQUEST_BYTES_MAX
        });
        self.is_full = joined.len() < count;
        self.closed = joined;
    }

    fn finish(mut self) -> Vec<Range> {
        self.close();
        self.closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(key: String, value: &[u8]) -> Pair {
        Pair { key: key.into(), value: Some(Bytes::copy_from_slice(value)), deadline_ms: 0 }
    }

    fn ranges(pairs: u64, key_bytes: usize) -> Vec<Range> {
        let mut ranges = Ranges::default();
        let value = vec![b'v'; 1 << 10];
        for number in 0..pairs {
            ranges.add(number * 2 / pairs, &pair(format!("{number:0key_bytes$}"), &value));
        }
        ranges.finish()
    }

    #[test]
    fn ranges_cover_everything_once_and_a_request_stays_small() {
        for (pairs, key_bytes) in [(1, 8), (1_000, 8), (20_000, 8), (5_000, 10_000)] {
            let ranges = ranges(pairs, key_bytes);
            let bytes: usize = ranges.iter().map(|range| range.up_to.len() + RANGE_BYTES).sum();
            assert!(ranges.len() <= RANGES_MAX && bytes <= REQUEST_BYTES_MAX, "{pairs}: {bytes}");
            assert_eq!(ranges.iter().map(|range| range.keys).sum::<u64>(), pairs);
            assert!(ranges.is_sorted_by_key(|range| (range.shard, range.up_to.clone())));
            assert_eq!(ranges.last().expect("one").up_to, format!("{:0key_bytes$}", pairs - 1));
        }
    }

    #[test]
    fn ranges_of_too_many_shards_leave_no_gap() {
        for (shards, key_bytes) in [(10_000, 500), (40_000, 5)] {
            let mut ranges = Ranges::default();
            for shard in 0..shards {
                ranges.add(shard, &pair(format!("{shard:0key_bytes$}"), b"value"));
            }
            let known: Vec<u64> = ranges.finish().iter().map(|range| range.shard).collect();
            assert!(known.len() > 1_000 && known.len() <= RANGES_MAX, "{}", known.len());
            assert!(known.iter().copied().eq(0..known.len() as u64));
        }
    }
}
