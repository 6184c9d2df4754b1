//! The rules for data that arrives in bulk on a disk that may be too small: snapshots and migrating shards. This module is pure.

use bytesize::ByteSize;

use eraft_base::types::{Index, NodeId};

/// A larger reserve than this does not widen the [`margin`]. It is there to give operators time, and not to absorb writes in flight.
const MARGIN_RESERVE_MAX: u64 = 256 << 20;

/// Hysteresis: a disk stops being low on space once its free space exceeds the reserve by the reserve divided by this.
const RESERVE_PARTS: u64 = 4;

/// The free space at which a disk stops being low on space.
pub(super) fn recovery_level(reserve: u64) -> u64 {
    reserve.saturating_add(reserve / RESERVE_PARTS)
}

/// Whether a disk is low on bytes or inodes, of which it has `free`.
pub(crate) fn is_low(free: u64, reserve: u64, was_low: bool) -> bool {
    free < if was_low { recovery_level(reserve) } else { reserve }
}

/// The space that a bulk transfer leaves to other writes. A migration stops this far above the reserve, so that the group stays
/// writable. A snapshot may use the reserve down to this much, because the group may need the member in order to delete keys.
pub fn margin(reserve: u64) -> u64 {
    reserve.min(MARGIN_RESERVE_MAX) / 2
}

/// The most that a log with this size limit takes on disk. The log store frees large values only by whole files of 16 MiB.
pub fn log_footprint(log_bytes_max: u64) -> u64 {
    log_bytes_max.saturating_add(32 << 20)
}

/// The ratio between the space that keys and values take on a disk and their size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Density {
    disk_bytes: u64,
    content_bytes: u64,
}

impl Density {
    /// Data that is stored as it is.
    pub const UNCOMPRESSED: Self = Self { disk_bytes: 1, content_bytes: 1 };

    /// The density of a store. An excess is garbage or fixed overhead, which says nothing about further data, so it is ignored.
    pub fn measured(disk_bytes: u64, content_bytes: u64) -> Self {
        let is_compressed = 0 < disk_bytes && disk_bytes < content_bytes;
        if is_compressed { Self { disk_bytes, content_bytes } } else { Self::UNCOMPRESSED }
    }

    /// The disk space for keys and values of this size.
    pub fn of(self, content_bytes: u64) -> u64 {
        let scaled = u128::from(content_bytes) * u128::from(self.disk_bytes);
        u64::try_from(scaled / u128::from(self.content_bytes.max(1))).unwrap_or(u64::MAX)
    }
}

/// The most that a table adds to a pair: its lengths, its sequence number and its part of the bloom filter.
const PAIR_OVERHEAD_BYTES: u64 = 13;

/// The least disk space for `pairs` of `bytes` in total, if a state of `content_bytes` takes `disk_bytes`.
///
/// Pairs of a few bytes take much more than their size, which a [`Density`] ignores. Any excess beyond the tables' overhead is garbage.
pub(super) fn with_overhead(pairs: u64, bytes: u64, disk_bytes: u64, content_bytes: u64) -> u64 {
    if disk_bytes <= content_bytes {
        return 0;
    }
    Density { disk_bytes, content_bytes }
        .of(bytes)
        .min(bytes.saturating_add(pairs.saturating_mul(PAIR_OVERHEAD_BYTES)))
}

/// The voter of a group that has the least disk space for migrating shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SpareSpace {
    /// The space above its reserve and its [`margin`].
    pub bytes: u64,
    pub node: NodeId,
}

/// A snapshot that does not fit on this node's disk. All sizes but the first are disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Shortage {
    /// The size of the snapshot's keys and values.
    pub content_bytes: u64,
    pub snapshot_bytes: u64,
    /// The space that has to remain free beside the snapshot.
    pub margin_bytes: u64,
    pub free_bytes: u64,
    /// The stores of earlier states, such as a corrupt one.
    pub obsolete_bytes: u64,
    /// The intact stores that repairs have replaced. Only the operator deletes them.
    pub replaced_bytes: u64,
    pub state_bytes: u64,
    /// Whether the state has another history than the group, and so may be the only copy of some writes.
    pub is_state_different: bool,
    /// The last entry that the snapshot covers.
    pub index: Index,
    /// The entry up to which a majority of the voters has confirmed a durable state; 0 if they were not asked.
    pub majority_applied: Index,
}

/// The way out of a [`Shortage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Space has been freed in the meantime.
    Retry,
    DeleteObsoleteStores,
    DiscardState,
    /// The snapshot would fit in place of the state, but too few members have confirmed a newer one.
    AwaitMajority,
    /// The snapshot would fit in place of data that may have writes which the group has lost.
    AwaitOperator,
    /// The snapshot would not fit in place of the state either.
    AwaitSpace,
}

impl Shortage {
    /// The density that the snapshot has shown, which also applies to the next offer.
    pub fn density(&self) -> Density {
        Density { disk_bytes: self.snapshot_bytes, content_bytes: self.content_bytes }
    }

    fn needed_bytes(&self) -> u64 {
        self.snapshot_bytes.saturating_add(self.margin_bytes)
    }

    /// Whether the snapshot fits if, and only if, the state is deleted.
    pub fn is_due_to_state(&self) -> bool {
        let missing = self.needed_bytes().saturating_sub(self.free_bytes.saturating_add(self.obsolete_bytes));
        0 < missing && missing <= self.state_bytes
    }

    /// The remedy for a replica that can reach the state of entry `commit` from its own disk.
    ///
    /// A member gives up its state only for a strictly newer one, so the members with the newest states keep theirs even if all
    /// others decide at the same time. Those members are a majority.
    pub fn remedy(&self, commit: Index) -> Remedy {
        if self.needed_bytes() <= self.free_bytes {
            Remedy::Retry
        } else if self.needed_bytes() <= self.free_bytes.saturating_add(self.obsolete_bytes) {
            Remedy::DeleteObsoleteStores
        } else if !self.is_due_to_state() {
            let freeable =
                self.obsolete_bytes.saturating_add(self.replaced_bytes).saturating_add(self.state_bytes);
            let could_fit = self.needed_bytes() <= self.free_bytes.saturating_add(freeable);
            if could_fit { Remedy::AwaitOperator } else { Remedy::AwaitSpace }
        } else if self.is_state_different {
            Remedy::AwaitOperator
        } else if self.majority_applied > commit {
            Remedy::DiscardState
        } else {
            Remedy::AwaitMajority
        }
    }

    /// Tells operators what the node does about the shortage, or what it waits for.
    pub fn notice(&self, remedy: Remedy) -> String {
        let consequence = match remedy {
            Remedy::Retry => "it tries again",
            Remedy::DeleteObsoleteStores => {
                "it deletes its earlier state stores, unless a backup or a consistency check still reads them"
            }
            Remedy::DiscardState => "it deletes its outdated state, because a majority has a newer one",
            Remedy::AwaitMajority => {
                "it keeps its outdated state until a majority of the voters confirms a newer one, so start the members \
                 that are down, or enlarge the disk"
            }
            Remedy::AwaitOperator if self.is_state_different => {
                "it keeps its state, which differs from its leader's and may have writes that the group has lost. Enlarge the \
                 disk, or stop the node, move its data directory to another disk, and start it on an empty one"
            }
            Remedy::AwaitOperator => {
                "it keeps the states that repairs have replaced, which may have writes that the group has lost. Enlarge the \
                 disk, or save those states with `eraft data dump --store` and delete them"
            }
            Remedy::AwaitSpace => {
                "the snapshot would not fit in place of its own state either, so it cannot catch up until the disk is \
                 enlarged or keys are deleted"
            }
        };
        let needed = ByteSize(self.needed_bytes());
        let free = ByteSize(self.free_bytes);
        format!("this node needs {needed} of disk space for a snapshot, and has {free} free; {consequence}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_overhead_counts_the_tables_of_tiny_pairs_but_no_garbage() {
        assert_eq!(with_overhead(200, 2_000, 1_800, 1_000), 3_600, "pairs of ten bytes");
        assert_eq!(with_overhead(2, 2_000, 1_800, 1_000), 2_026, "large values and garbage");
        assert_eq!(with_overhead(200, 2_000, 500, 1_000), 0, "the sample shows the compression");
    }

    #[test]
    fn low_disk_needs_a_little_more_than_the_reserve_to_recover() {
        assert!(is_low(99, 100, false) && !is_low(100, 100, false));
        assert!(is_low(124, 100, true) && !is_low(125, 100, true));
    }

    #[test]
    fn density_follows_compression_and_ignores_garbage() {
        let disk_bytes = |disk, content| Density::measured(disk, content).of(1_000);
        assert_eq!(
            [disk_bytes(10, 40), disk_bytes(90, 40), disk_bytes(9, 0), disk_bytes(0, 9)],
            [250, 1_000, 1_000, 1_000]
        );
    }

    #[test]
    fn shortage_discards_the_state_only_if_that_helps_and_a_majority_has_a_newer_one() {
        let remedy = |free_bytes, obsolete_bytes, state_bytes, majority_applied| {
            let majority_applied = Index(majority_applied);
            let needed = Shortage { snapshot_bytes: 90, margin_bytes: 10, ..Shortage::default() };
            Shortage { free_bytes, obsolete_bytes, state_bytes, majority_applied, ..needed }.remedy(Index(7))
        };
        assert_eq!(remedy(100, 50, 50, 8), Remedy::Retry);
        assert_eq!(remedy(50, 50, 50, 8), Remedy::DeleteObsoleteStores);
        assert_eq!(remedy(40, 10, 50, 8), Remedy::DiscardState);
        assert_eq!(remedy(40, 10, 50, 7), Remedy::AwaitMajority);
        assert_eq!(remedy(40, 10, 49, 8), Remedy::AwaitSpace);
    }

    #[test]
    fn shortage_waits_for_the_operator_only_if_data_of_another_history_is_in_the_way() {
        let remedy = |free_bytes, replaced_bytes, is_state_different| {
            let needed = Shortage {
                snapshot_bytes: 100,
                state_bytes: 30,
                majority_applied: Index(8),
                ..Shortage::default()
            };
            Shortage { free_bytes, replaced_bytes, is_state_different, ..needed }.remedy(Index(7))
        };
        assert_eq!(remedy(100, 50, true), Remedy::Retry);
        assert_eq!(remedy(70, 50, false), Remedy::DiscardState);
        assert_eq!(remedy(70, 0, true), Remedy::AwaitOperator);
        assert_eq!(remedy(20, 50, false), Remedy::AwaitOperator);
        assert_eq!(remedy(19, 50, false), Remedy::AwaitSpace);
    }
}
