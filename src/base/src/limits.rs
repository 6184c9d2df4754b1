//! The page, batch, step, ring and time limits that a simulation can lower, like the knobs of FoundationDB.
//!
//! Their production values exceed the size of any simulated run, so the code for a second page or a full ring would never
//! execute. Each use of such a constant therefore goes through [`Limit::of`], which is the identity without the `mutants` feature.
//!
//! Some limits decide what an entry writes, so all replicas must agree on them at all times. A simulation has its own thread, and
//! lowers the limits of that thread before any node starts. To the code under test they remain constants.

// Unlike its counterpart in `std`, this module has no clock.
use core::time::Duration;

macro_rules! limits {
    ($($limit:ident = $name:literal, from $lowest:literal, $about:literal;)+) => {
        /// A limit that affects only how work is divided or when it is given up, and not which requests are valid.
        #[derive(Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Limit {
            $(#[doc = $about] $limit,)+
        }

        #[cfg(feature = "mutants")]
        impl Limit {
            /// All limits.
            pub const ALL: &[Limit] = &[$(Limit::$limit),+];

            /// The limit's stable name.
            pub fn id(self) -> &'static str {
                match self {
                    $(Limit::$limit => $name,)+
                }
            }

            /// The lowest value with which the product must work.
            pub fn lowest(self) -> u16 {
                match self {
                    $(Limit::$limit => $lowest,)+
                }
            }

            /// A description of the limited quantity.
            pub fn about(self) -> &'static str {
                match self {
                    $(Limit::$limit => $about,)+
                }
            }
        }
    };
}

limits! {
    StoragePage = "limits.storage_page", from 1, "The pairs in one page of a pass over a log, a state or a table.";
    ReadCache = "limits.read_cache", from 1, "The keys in a replica's read cache, which other simulated runs bypass.";
    InboxBatch = "limits.inbox_batch", from 1, "The events that the driver handles in one iteration.";
    HeldRequests = "limits.held_requests", from 1, "The requests that a node holds during a change of leader.";
    LogCompaction = "limits.log_compaction", from 1, "The entries that one step of a log compaction deletes.";
    FrameMessages = "limits.frame_messages", from 1, "The Raft messages in one frame.";
    FrameBytes = "limits.frame_bytes", from 128, "The bytes at which a request or a reply is split into frames.";
    StreamQueue = "limits.stream_queue", from 1, "The frames or requests that wait for a stream.";
    SnapshotChunk = "limits.snapshot_chunk", from 2, "The pairs in one chunk of a snapshot.";
    SnapshotProgress = "limits.snapshot_progress", from 64, "The bytes of a snapshot between two progress records.";
    SnapshotStretch = "limits.snapshot_stretch", from 64, "The bytes of a snapshot after which its sender may pause for the clients.";
    PeerQueue = "limits.peer_queue", from 4, "The messages that wait for the stream to a peer.";
    GatewayRequests = "limits.gateway_requests", from 2, "The concurrent requests of a node's gateway.";
    MigrationTasks = "limits.migration_tasks", from 1, "The concurrent migrations from one group.";
    MigrationDuty = "limits.migration_duty", from 20, "The percentage of its time in which a live migration works.";
    PullRate = "limits.pull_rate", from 10_000, "The bytes that a group pulls in a second.";
    SnapshotSilence = "limits.snapshot_silence_ms", from 500, "The time without progress after which a snapshot stream is aborted.";
    SessionSweep = "limits.session_sweep", from 1, "The sessions that one OpenSession examines for eviction.";
    ExpiredRecords = "limits.expired_records", from 1, "The idempotency records that one entry deletes.";
    ConfigHistory = "limits.config_history", from 1, "The past configs that the controllers retain for operators.";
    ConfigCompaction = "limits.config_compaction", from 1, "The configs that one entry discards.";
    ConfigsPerReport = "limits.configs_per_report", from 1, "The configs after which a lagging group reports its progress.";
    ShardChunk = "limits.shard_chunk", from 2, "The pairs in one chunk of a migration.";
    ShardDeletion = "limits.shard_deletion", from 1, "The pairs of a shard or its journal that one entry deletes.";
    Cutover = "limits.cutover", from 2, "The changes that may remain when a migrating shard is frozen.";
    SpareJournal = "limits.spare_journal", from 1, "The entries by which a migration's journal may exceed its shard.";
    PreparedTransactions = "limits.prepared_transactions", from 2, "The transactions that are prepared at a shard.";
    StepItems = "limits.step_items", from 2, "The renewals, or the finished transactions, that share one entry.";
    LockHandovers = "limits.lock_handovers", from 2, "The handovers of a lock between two open turns.";
    WatchedPrefixes = "limits.watched_prefixes", from 1, "The prefixes in a shard's shared event history.";
    EventPage = "limits.event_page", from 1, "The events that one reply has, or that one entry deletes.";
    ChangeRing = "limits.change_ring", from 1, "The changed keys that a node remembers for its watchers.";
    ScanPage = "limits.scan_page", from 1, "The pairs that a streaming scan requests at a time.";
    MergedPages = "limits.merged_pages", from 2, "The pages of different shards that a scan merges at a time.";
    ConcurrentCalls = "limits.concurrent_calls", from 1, "The concurrent requests of a scan, a watch, a backup or a restore.";
    SessionWrites = "limits.session_writes", from 1, "The writes in flight at which a client opens another session.";
    LanePolls = "limits.lane_polls", from 1, "The long polls that share a connection.";
    SnapshotHold = "limits.snapshot_hold_ms", from 100, "The time for which an interrupted snapshot can be resumed.";
    CompareInterval = "limits.compare_interval_ms", from 50, "The time between two consistency checks, which are otherwise off.";
    LockPatience = "limits.lock_patience_ms", from 400, "The time without a heartbeat after which a transaction is aborted.";
    BackupHold = "limits.backup_hold_ms", from 40, "The time for which a backup can hold up transactions.";
    AuditDelay = "limits.audit_delay_ms", from 50, "The time before a leader checks that the leases of its keys still exist.";
    WatchProgress = "limits.watch_progress_ms", from 20, "The time between two items of a prefix watch that only advance its cursor.";
    BackupChunk = "limits.backup_chunk", from 1, "The pairs in one chunk of a backup, or in one batch of a restore.";
    BackupBytes = "limits.backup_bytes", from 16, "The bytes in one frame of a backup file, or in one range of an incremental backup.";
}

impl Limit {
    /// Returns `production`, or the lower value of the current simulation.
    #[inline(always)]
    pub fn of<T: From<u16> + Ord>(self, production: T) -> T {
        match self.lowered() {
            Some(lowered) => production.min(lowered.into()),
            None => production,
        }
    }

    /// Like [`Self::of`], for a limit in milliseconds.
    #[inline(always)]
    pub fn of_time(self, production: Duration) -> Duration {
        self.lowered().map_or(production, |ms| production.min(Duration::from_millis(ms.into())))
    }

    /// Returns the value that the current simulation has chosen, if any.
    #[inline(always)]
    pub fn lowered(self) -> Option<u16> {
        #[cfg(feature = "mutants")]
        return simulated::VALUES.with(|values| values[self as usize].get());
        #[cfg(not(feature = "mutants"))]
        None
    }
}

#[cfg(feature = "mutants")]
pub use simulated::Lowered;

#[cfg(feature = "mutants")]
mod simulated {
    use std::cell::Cell;

    use super::Limit;

    const COUNT: usize = Limit::ALL.len();

    thread_local! {
        pub(super) static VALUES: [Cell<Option<u16>>; COUNT] = const { [const { Cell::new(None) }; COUNT] };
    }

    impl Limit {
        /// Returns the limit with this name.
        pub fn named(id: &str) -> Option<Self> {
            Self::ALL.iter().copied().find(|limit| limit.id() == id)
        }
    }

    /// Keeps the limits of the current thread lowered until it is dropped.
    #[must_use]
    pub struct Lowered(());

    impl Lowered {
        /// Lowers each limit for which `value_of` has a value, but not below [`Limit::lowest`].
        pub fn new(value_of: impl Fn(Limit) -> Option<u16>) -> Self {
            for limit in Limit::ALL {
                let value = value_of(*limit).map(|value| value.max(limit.lowest()));
                VALUES.with(|values| values[*limit as usize].set(value));
            }
            Self(())
        }
    }

    impl Drop for Lowered {
        fn drop(&mut self) {
            VALUES.with(|values| values.iter().for_each(|value| value.set(None)));
        }
    }
}

#[cfg(test)]
#[cfg(feature = "mutants")]
mod tests {
    use super::*;

    #[test]
    fn lowered_limit_applies_only_to_its_thread_and_lifetime() {
        let chunk = || Limit::ShardChunk.of(100_u64);
        let lowered = Lowered::new(|limit| (limit == Limit::ShardChunk).then_some(0));
        assert_eq!(chunk(), u64::from(Limit::ShardChunk.lowest()));
        assert_eq!(Limit::ShardChunk.of(1_u64), 1, "a limit is never raised");
        assert_eq!(Limit::ScanPage.of(100_u64), 100);
        assert_eq!(std::thread::spawn(chunk).join().unwrap(), 100);
        drop(lowered);
        assert_eq!(chunk(), 100);
    }
}
