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

/// Generates [`Point`] with its names and descriptions from one list. `scripts/no-mutants` extracts the names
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
}

#[cfg(madsim)]
pub use simulated::{Buggify, Switchboard};

#[cfg(not(madsim))]
pub use real::Buggify;

#[cfg(not(madsim))]
mod real {
    use super::Point;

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
    }
}

#[cfg(madsim)]
mod simulated {
    use std::sync::Arc;

    use super::Point;
    use crate::link::Party;

    /// Decides when points fire. The simulator implements this trait.
    pub trait Switchboard: Send + Sync + 'static {
        /// Whether `point` fires at `party` on this call.
        fn forces(&self, party: Party, point: Point) -> bool;
    }

    /// The handle through which one node or client checks its points. The default never forces a point.
    #[derive(Clone, Default)]
    pub struct Buggify(Option<(Arc<dyn Switchboard>, Party)>);

    impl Buggify {
        /// Creates the handle for `party`.
        pub fn new(switchboard: Arc<dyn Switchboard>, party: Party) -> Self {
            Self(Some((switchboard, party)))
        }

        /// Whether to force the behavior of `point` on this call.
        pub fn forces(&self, point: Point) -> bool {
            self.0.as_ref().is_some_and(|(switchboard, party)| switchboard.forces(*party, point))
        }

        /// Whether to take the optimized path of `point` on this call. Production always takes it.
        pub fn usually(&self, point: Point) -> bool {
            self.forces(point)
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
    }
}

// Aliases for the names that these points had in earlier releases.
#[doc(hidden)]
#[allow(non_upper_case_globals, reason = "they replace enum variants")]
impl Point {
    pub const LostPart: Self = Self::LostChunk;
    pub const RepeatedArrival: Self = Self::RepeatedConfirm;
}
