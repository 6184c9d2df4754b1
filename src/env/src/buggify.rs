//! Buggify points: places in production code where the simulator can force rare but legal behavior, so that
//! tests exercise it often.
//!
//! Code calls `buggify.forces(Point::…)` where a busy, slow or unlucky node could behave the same way
//! naturally: a full queue, a short batch, an early timer. The forced behavior must be legal, so any failure
//! that it causes is a bug in the code that handles it. The pure modules have no buggify points, because they
//! make no random decisions.
//!
//! In production builds, [`Buggify`] is zero-sized, `forces` is the constant `false`, and the names of the
//! points are compiled out. In the simulator, the plan of each run enables a subset of the points, and an
//! enabled point fires at random.
//!
//! A few points guard an optimization and call `usually` instead. Production always takes the optimized path,
//! and the simulator tests both paths.
//!
//! The points named `park.*` lie between two steps of an activity, and are marked with `park!`. The simulator holds the
//! activity there until another event has happened, as a busy runtime could.

/// Generates [`Point`] with its names and descriptions from one list. `scripts/test/no-mutants` extracts the names
/// from that list, so each name must be on the same line as its variant.
macro_rules! points {
    ($($point:ident = $name:literal, $about:literal;)+) => {
        /// A place in the code where the simulator can force rare behavior.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Point {
            $(#[doc = $about] $point,)+
        }

        #[cfg(any(madsim, feature = "mutants"))]
        impl Point {
            /// All points.
            pub const ALL: &[Point] = &[$(Point::$point),+];

            /// The point's stable name.
            pub fn id(self) -> &'static str {
                match self {
                    $(Point::$point => $name,)+
                }
            }

            /// A description of the forced behavior.
            pub fn about(self) -> &'static str {
                match self {
                    $(Point::$point => $about,)+
                }
            }
        }
    };
}

points! {
    ShortBatch = "driver.short_batch",
        "The driver ends a batch after a single event or read, and then services its disk and timers.";
    GatheredProposals = "driver.gathered_proposals",
        "Proposals are held until the current log write completes and are then batched, as they always are \
         in production.";
    AnswerFromLoop = "driver.answer_from_loop",
        "The driver loop replies to a command or read directly instead of through a separate task, as it \
         usually does in production.";
    FullInbox = "driver.full_inbox", "A request is rejected as if the driver's inbox were full.";
    FullStream = "driver.full_stream",
        "A read is delayed as if its client had not yet consumed earlier replies.";
    EarlyElection = "driver.early_election", "The election timer fires after only one heartbeat interval.";
    ShortWrite = "log.short_write", "Only the first pending log write is issued, instead of the whole batch.";
    EagerCompaction = "log.eager_compaction",
        "The log is compacted up to the durable state, so a lagging member needs a snapshot.";
    EagerFlush = "state.eager_flush", "The applied state is flushed immediately.";
    SlowFlush = "state.slow_flush", "A scheduled flush of the applied state is postponed.";
    SlowApply = "state.slow_apply", "Committed entries are applied one iteration of the driver loop later.";
    ShortSlice = "state.short_slice", "The time slice for applying entries ends after one entry.";
    LargeEntry = "state.large_entry",
        "An entry is applied to a copy of the state while the driver handles other events, as a large one is.";
    FullPeerQueue = "transport.full_queue", "A message is dropped as if the queue to its peer were full.";
    ShortAppend = "transport.short_append", "An AppendEntries message is truncated to its first entry.";
    ReopenedStream = "transport.reopened_stream", "A healthy stream to a peer is closed and reopened.";
    TinyChunk = "snapshot.tiny_chunk", "A snapshot chunk contains only one key-value pair.";
    AbandonedSnapshot = "snapshot.abandoned", "The sender aborts a snapshot transfer partway through.";
    ShortPull = "shards.short_pull", "A group pulls a shard in chunks of one key-value pair.";
    LostChunk = "shards.lost_part", "A pulled chunk of a shard is dropped and has to be pulled again.";
    FullPulls = "shards.full_pulls", "A group runs only one migration task per source group at a time.";
    RepeatedConfirm = "shards.repeated_arrival",
        "The new owner of a shard confirms its arrival to the old owner twice.";
    LateConfig = "shards.late_config", "A group delays polling for the next config.";
    OldMember = "shards.old_member",
        "A group stops serving outgoing shards as soon as it adopts a config, as it does when a member runs \
         an older version.";
    OldProtocol = "shards.old_protocol",
        "A shard is frozen for the whole of its copy, as it is when a member does not support live migration.";
    RepeatedChunk = "shards.repeated_chunk",
        "The first chunk of a live copy is proposed again after each later one, as if it had been delayed.";
    StaleRoute = "router.stale_config",
        "A client keeps routing with its cached config although the config is out of date.";
    ForgottenGroup = "router.forgotten_group",
        "A client discards its connections to a shard's group and opens new ones.";
    HastyClient = "client.hasty",
        "A client times out early and retries, although the reply may still arrive.";
    ForgetfulClient = "client.forgetful", "A client ignores its cached leader and tries another node first.";
    ShortCompaction = "log.short_compaction",
        "The log is compacted in several steps, as a long log would be.";
    BootstrapWithoutId = "founding.without_id",
        "A group is bootstrapped without an ID, as in older versions, and has to agree on one through its \
         log.";
    EarlyDeadline = "client.early_deadline", "The deadline of a write passes right after a failed attempt.";
    Metrics = "node.metrics", "A process measures durations and tracks its readiness, as it does in production.";
    ParkLogWritten = "park.log_written", "A log write is durable, and the driver has not learned that.";
    ParkStateFlushed = "park.state_flushed", "A flush of the state is durable, and the driver has not learned that.";
    ParkLargeEntry = "park.large_entry", "A large entry is applied to a copy of the state, and the driver has not taken the result.";
    ParkStateHashed = "park.state_hashed", "A consistency check has its checksum, and has not reported it.";
    ParkLeaderProbed = "park.leader_probed",
        "A follower has probed its leader's address, and has not acted on the result.";
    ParkSnapshotSelected = "park.snapshot_selected", "A leader has selected a snapshot, and has not offered it.";
    ParkSnapshotChunkSent = "park.snapshot_chunk_sent",
        "A leader has sent a chunk of a snapshot, and not the next one.";
    ParkSnapshotSent = "park.snapshot_sent",
        "A snapshot stream has ended, and the sender's driver has not learned that.";
    ParkSnapshotAccepted = "park.snapshot_accepted",
        "A follower has accepted a snapshot, and has not requested its data.";
    ParkSnapshotStaged = "park.snapshot_staged", "A follower has stored a whole snapshot, and has not installed it.";
    ParkCommandAdmitted = "park.command_admitted",
        "A node has built the log entry of a command, and has not proposed it.";
    ParkReadConfirmed = "park.read_confirmed",
        "A lookup or a poll has confirmed the leadership, and has not read the state.";
    ParkShardRead = "park.shard_read",
        "A lookup, a poll or a lock request has read the state, and has not used the result.";
    ParkQueryRepeated = "park.query_repeated",
        "A query that waits for a result has been woken, and has not looked again.";
    ParkShardsInspected = "park.shards_inspected",
        "A leader has read the locks and deadlines of its shards, and has not acted on them.";
    ParkTickStamped = "park.tick_stamped", "A leader has read its clock for an expiry, and has not proposed the entry.";
    ParkConfigFetched = "park.config_fetched", "A group has received its next config, and has not proposed it.";
    ParkHandoverVerified = "park.handover_verified",
        "The controllers have confirmed both groups of a move, and the new owner has not continued.";
    ParkChunkPulled = "park.chunk_pulled", "A chunk of a shard has arrived, and the new owner has not used it.";
    ParkMigrationStepApplied = "park.migration_step_applied",
        "A step of a migration is applied, and the next one has not begun.";
    ParkArrivalConfirmed = "park.arrival_confirmed",
        "The old owner has confirmed a handover, and the new owner has not recorded that.";
    ParkSessionOpened = "park.session_opened", "The servers have opened a session, and the client does not use it yet.";
    ParkWriteNumbered = "park.write_numbered", "A write has its sequence number, and has not been sent.";
    ParkAttemptFailed = "park.attempt_failed", "An attempt has failed, and the client has not made the next one.";
    ParkRequestRouted = "park.request_routed", "A client has looked up its config, and has not sent the request.";
    ParkPartsPrepared = "park.parts_prepared",
        "Some shards have voted on a transaction, and the coordinator has not continued.";
    ParkTransactionDecided = "park.transaction_decided",
        "The primary has decided a transaction, and the other shards have not been told.";
    ParkTransactionResolved = "park.transaction_resolved",
        "All shards have resolved a transaction, and the primary has not been told.";
    ParkLeaseEnded = "park.lease_ended", "A lease has ended, and its keys in other shards have not been released.";
    ParkKeysReleased = "park.keys_released",
        "The keys of an ended lease are released, and the lease has not been removed.";
    ParkLockGranted = "park.lock_granted", "A client has received a lock's token, and has not returned the lock.";
    ParkWatchSubscribed = "park.watch_subscribed",
        "A watch has subscribed to its key's changes, and has not read the key.";
    ParkWatchRead = "park.watch_read", "A watch has read its key, and has not returned the value.";
    ParkPageRead = "park.page_read", "A scan has read a page of one shard, and has not merged it.";
    ParkBackupOpened = "park.backup_opened", "A node has taken the snapshot for a backup, and has not sent it.";
    ParkBackupGroupCopied = "park.backup_group_copied",
        "A backup has copied the shards of one group, and has not asked the next one.";
    ParkBackupBarrierSet = "park.backup_barrier_set",
        "A backup has set its prepare barrier, and has not opened the snapshots.";
}

/// Lets the simulator hold the current task at a point: `park!(buggify, ParkWatchRead)`. Production builds get no suspension
/// point, so their futures do not grow.
#[macro_export]
#[cfg(madsim)]
macro_rules! park {
    ($buggify:expr, $point:ident) => {
        if let Some(parked) = $buggify.park($crate::buggify::Point::$point) {
            parked.await;
        }
    };
}

#[macro_export]
#[cfg(not(madsim))]
macro_rules! park {
    ($buggify:expr, $point:ident) => {
        let _: (&$crate::buggify::Buggify, _) = (&$buggify, $crate::buggify::Point::$point);
    };
}

#[cfg(madsim)]
pub use simulated::{Buggify, Switchboard};

#[cfg(not(madsim))]
pub use real::Buggify;

#[cfg(not(madsim))]
mod real {
    use eraft_proto::kv::Request;

    use super::Point;
    use crate::BoxFuture;
    use crate::claims::{Claim, Receipt};

    /// The production implementation, which never forces a point.
    // Not `Copy`, because callers must also compile with the simulator's implementation, which cannot be.
    #[derive(Clone, Debug, Default)]
    pub struct Buggify;

    impl Buggify {
        /// Whether to force the behavior of a point. Always `false` in production.
        #[inline]
        pub const fn forces(&self, _: Point) -> bool {
            false
        }

        /// Whether to take the optimized path of a point. Always `true` in production.
        #[inline]
        pub const fn usually(&self, _: Point) -> bool {
            true
        }

        #[inline]
        pub const fn is_previous_release(&self) -> bool {
            false
        }

        #[inline]
        pub fn park_after<T>(&self, future: BoxFuture<T>, _: Point) -> BoxFuture<T> {
            future
        }

        #[inline]
        pub const fn claim(&self, _: Claim<'_>) {}

        #[inline]
        pub const fn receipt(&self, _: &Request) -> Receipt {
            Receipt()
        }
    }
}

#[cfg(madsim)]
mod simulated {
    use std::sync::Arc;

    use eraft_proto::kv::Request;

    use super::Point;
    use crate::BoxFuture;
    use crate::claims::{Claim, Receipt};
    use crate::link::Party;

    /// Decides when points fire. The simulator implements this trait.
    pub trait Switchboard: Send + Sync + 'static {
        /// Whether `point` fires at `party` on this call.
        fn forces(&self, party: Party, point: Point) -> bool;

        /// Returns the wait of a task that `party` has to park at `point`, if any.
        fn park(&self, _party: Party, _point: Point) -> Option<BoxFuture<()>> {
            None
        }

        /// Checks a claim of `party`.
        fn claim(&self, _party: Party, _claim: Claim<'_>) {}

        /// Checks a request that has arrived at `party`, and returns the check of its reply.
        fn receipt(&self, _party: Party, _request: &Request) -> Receipt {
            Receipt::default()
        }
    }

    /// The handle through which one node or client checks its points. The default never forces a point.
    #[derive(Clone, Default)]
    pub struct Buggify {
        points: Option<(Arc<dyn Switchboard>, Party)>,
        is_previous_release: bool,
    }

    impl Buggify {
        /// Creates the handle for `party`.
        pub fn new(switchboard: Arc<dyn Switchboard>, party: Party) -> Self {
            Self { points: Some((switchboard, party)), is_previous_release: false }
        }

        /// Makes a node run at the log version of the previous release, or of this one.
        pub fn of_release(self, is_previous_release: bool) -> Self {
            Self { is_previous_release, ..self }
        }

        /// Whether this node stands in for one of the previous release.
        pub fn is_previous_release(&self) -> bool {
            self.is_previous_release
        }

        /// Whether to force the behavior of `point` on this call.
        pub fn forces(&self, point: Point) -> bool {
            self.points.as_ref().is_some_and(|(switchboard, party)| switchboard.forces(*party, point))
        }

        /// Whether to take the optimized path of `point` on this call. Production always takes it.
        pub fn usually(&self, point: Point) -> bool {
            self.forces(point)
        }

        /// See `park!`.
        pub fn park(&self, point: Point) -> Option<BoxFuture<()>> {
            self.points.as_ref().and_then(|(switchboard, party)| switchboard.park(*party, point))
        }

        /// Returns a future that may be parked at `point` once `future` has ended.
        pub fn park_after<T: Send + 'static>(&self, future: BoxFuture<T>, point: Point) -> BoxFuture<T> {
            let buggify = self.clone();
            Box::pin(async move {
                let output = future.await;
                if let Some(parked) = buggify.park(point) {
                    parked.await;
                }
                output
            })
        }

        /// Has the simulator check `claim`.
        pub fn claim(&self, claim: Claim<'_>) {
            if let Some((switchboard, party)) = &self.points {
                switchboard.claim(*party, claim);
            }
        }

        /// Tells the simulator that `request` has arrived at this node.
        pub fn receipt(&self, request: &Request) -> Receipt {
            self.points
                .as_ref()
                .map(|(switchboard, party)| switchboard.receipt(*party, request))
                .unwrap_or_default()
        }
    }

    impl std::fmt::Debug for Buggify {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Buggify")
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn in_real_builds_it_takes_no_space_and_is_a_constant() {
        const NEVER: bool = Buggify.forces(Point::FullInbox);
        assert_eq!((std::mem::size_of::<Buggify>(), NEVER), (0, false));
        assert_eq!(std::mem::size_of::<crate::claims::Receipt>(), 0);
    }
}
