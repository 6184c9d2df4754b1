//! Consistency checks, which compare the replicas' states periodically and on demand.
//!
//! The leader proposes a marker entry. Each replica that applies it computes a checksum of its whole state as of that
//! entry in the background, and piggybacks the checksum on its messages. The leader announces the checksum that a
//! majority of the voters has. A replica with a different checksum discards and rebuilds its state (`rebuild.rs`).
//! Without such a majority, no state is discarded and operators are notified. A replica that lacks the file descriptors or
//! the memory to read its state takes no part in that check.
//!
//! A state that fails its own checksum is corrupt whatever the others report, so it serves no requests, and a leader hands over.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::Context;
use super::inbox::Inbox;
use super::liveness::Liveness;
use super::peers::PeerConditions;
use crate::replica::condition::Condition;
use crate::replica::event::Event;
use crate::replica::options::ms;
use crate::replica::stores::state::State;
use crate::replica::stores::sum::sum_of;
use eraft_base::mutants::mutate;
use eraft_base::types::{Index, NodeId};
use eraft_env::Env;
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_machine::StateDigest;
use eraft_machine::view::ViewError;
use eraft_proto::admin::Compared;
use eraft_proto::raft::Sum as Checksum;
use eraft_raft::quorum::is_quorum;
use eraft_raft::{Membership, Raft};
use eraft_storage::{StorageError, is_resource_error};

/// A replica's part in the most recent consistency check.
pub(super) struct ConsistencyCheck {
    /// Carries this replica's checksum, and a leader's announcement, to the peers.
    condition: Arc<Condition>,
    /// The time at which this replica last proposed or applied a marker, or began to wait for the first one.
    last_marker_at: Option<Moment>,
    /// Whether a check is due as soon as this replica leads. After an upgrade, a replica may match its own checksum although it
    /// has evaluated a condition on a key that had returned.
    is_requested: bool,
    /// The highest index of a difference for which a check has been requested.
    requested_for: Index,
    own: Option<Checksum>,
    /// The result of the previous check, which remains the latest if the running one is abandoned.
    previous: Option<Checksum>,
    /// Whether the local state differs from the majority's and has yet to be discarded.
    has_diverged: bool,
    /// Whether the local state has failed its own checksum, and has not been replaced since.
    is_corrupt: bool,
    /// The index of the check after which the local state was last discarded, or 0.
    discarded_at: Index,
    /// The problem that this replica found as the leader. Empty if there is none.
    finding: String,
}

impl ConsistencyCheck {
    pub fn new(condition: Arc<Condition>, is_requested: bool) -> Self {
        Self {
            condition,
            last_marker_at: None,
            is_requested,
            requested_for: Index(0),
            own: None,
            previous: None,
            has_diverged: false,
            is_corrupt: false,
            discarded_at: Index(0),
            finding: String::new(),
        }
    }

    /// Makes a check due because of a difference at `index`, unless one has been requested or has begun since.
    pub fn request_after(&mut self, index: Index) {
        if index > self.requested_for && self.own.is_none_or(|own| own.index < index.0) {
            self.requested_for = index;
            self.is_requested = true;
        }
    }

    /// Returns true if this replica is the leader and must propose a marker now, and then restarts the interval.
    pub fn poll_due(&mut self, is_leader: bool, context: &Context) -> bool {
        let interval = ms(context.options.compare_every_ms);
        if interval.is_zero() || !is_leader {
            return false;
        }
        let now = context.now();
        let is_due = std::mem::take(&mut self.is_requested)
            || now.since(*self.last_marker_at.get_or_insert(now)) >= interval;
        if is_due {
            self.last_marker_at = Some(now);
        }
        is_due
    }

    /// Starts computing the checksum of `state`, which has just applied the marker at `index`. The background task ends
    /// with [`Event::SummedUp`].
    pub fn marker_applied(
        &mut self,
        index: Index,
        state: &State,
        inbox: &Inbox,
        context: &Context,
    ) -> Result<(), StorageError> {
        self.last_marker_at = Some(context.now());
        // A state that is rebuilt from the log applies the same marker again.
        if self.own.is_some_and(|own| own.under_way) || index <= self.discarded_at {
            return Ok(());
        }
        self.begin(index);
        let copy =
            mutate!(context.mutants, state.copy(), CompareAnotherEntry => mutated::copy_flushed(state))?;
        let Env { clock, buggify, .. } = context.surroundings.clone();
        inbox.spawn(async move {
            let read = sum_of(&copy, &clock).await;
            let recorded = copy.recorded;
            drop(copy); // The copy keeps the store open.
            park!(buggify, ParkStateHashed);
            Event::SummedUp { index, recorded, read }
        });
        Ok(())
    }

    fn begin(&mut self, index: Index) {
        self.previous = self.own;
        self.publish(Some(Checksum { index: index.0, under_way: true, ..Checksum::default() }));
    }

    /// Publishes the checksum as of `index`. `recorded` is the state's own record of its content, and `read` is the
    /// result of reading it. Returns false if there is no new checksum, because of a shortage or because the state has been replaced since.
    pub fn checksum_computed(
        &mut self,
        index: Index,
        recorded: StateDigest,
        read: Result<StateDigest, ViewError>,
        context: &Context,
    ) -> bool {
        if index <= self.discarded_at || self.own.is_none_or(|own| own.index != index.0) {
            return false;
        }
        let shortage = mutate!(context.mutants, read.as_ref().err().filter(is_resource_error),
            CompareShortageIsCorruption => None);
        if let Some(error) = shortage {
            tracing::warn!(
                target: "eraft::node",
                node = %context.id,
                "consistency check at entry {index} skipped on this node: {error}; remove the cause and run `eraft compare`"
            );
            self.publish(self.previous);
            return false;
        }
        let corruption = match &read {
            Ok(read) if *read == recorded => None,
            Ok(_) => Some("its contents do not match its stored checksum".to_owned()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(corruption) = &corruption {
            tracing::warn!(target: "eraft::node", node = %context.id, "this node's state is corrupt: {corruption}");
        }
        let StateDigest { hash, keys, bytes } = read.unwrap_or_default();
        let (index, damaged) = (index.0, corruption.is_some());
        self.is_corrupt = damaged;
        self.publish(Some(Checksum { index, hash, keys, bytes, damaged, under_way: false }));
        true
    }

    fn publish(&mut self, checksum: Option<Checksum>) {
        self.condition.tell(|own| own.sum = checksum);
        self.own = checksum;
    }

    /// Compares the local checksum with the one that the leader has announced, if any.
    pub fn compare_with_announced(&mut self, raft: &Raft, peers: &PeerConditions) {
        if let Some(majority) = raft.leader().and_then(|leader| peers.verified(leader, raft)?.agreed) {
            self.compare_with(&majority);
        }
    }

    fn compare_with(&mut self, majority: &Checksum) {
        self.has_diverged |= self.own.is_some_and(|own| {
            let is_new = Index(own.index) > self.discarded_at;
            is_new && !own.under_way && own.index == majority.index && !is_match(&own, majority)
        });
    }

    /// On a leader, announces the majority's checksum and reports the members that differ from it.
    pub fn evaluate(&mut self, raft: &Raft, peers: &PeerConditions, liveness: &Liveness, context: &Context) {
        let Some(own) = self.own.filter(|own| raft.is_leader() && !own.under_way) else { return };
        let reported = peers.all_verified(raft).filter_map(|(node, condition)| Some((node, condition.sum?)));
        let mut checksums: BTreeMap<NodeId, Checksum> =
            reported.filter(|(_, sum)| sum.index == own.index && !sum.under_way).collect();
        checksums.insert(context.id, own);
        let (membership, at) = (raft.membership(), own.index);
        // The announcement is withdrawn if its majority disappears, for example because a member has lost its state.
        // The remaining replicas must then keep theirs.
        let majority = mutate!(context.mutants, majority_checksum(membership, &checksums).copied(),
            CompareLeaderIsRight => Some(own));
        self.condition.tell(|own| own.agreed = majority);
        let is_awaited =
            |node: &NodeId| !checksums.contains_key(node) && liveness.is_reachable(*node, context);
        let finding = if let Some(majority) = majority {
            self.compare_with(&majority);
            let diverged = checksums.iter().filter(|(_, sum)| !is_match(sum, &majority));
            match names(diverged.map(|(node, _)| node)).as_str() {
                "" => String::new(),
                diverged => format!(
                    "consistency check at entry {at}: the state of {diverged} differed from the majority's and is \
                     being replaced with a snapshot"
                ),
            }
        } else if membership.members().iter().any(is_awaited) {
            return;
        } else if checksums.values().all(|sum| is_match(sum, &own)) {
            String::new()
        } else {
            no_majority_finding(at, &checksums)
        };
        if self.finding != finding {
            if !finding.is_empty() {
                tracing::error!(target: "eraft::node", node = %context.id, "{finding}");
            }
            self.finding = finding;
        }
    }

    /// Whether the local state differs from the majority's and must be replaced.
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Whether the local state matches its own record of its content. If it has diverged, its entries were then the cause.
    pub fn is_intact(&self) -> bool {
        self.own.is_some_and(|own| !own.damaged)
    }

    /// Whether the local state has failed its own checksum, and has not been replaced since.
    pub fn is_corrupt(&self) -> bool {
        self.is_corrupt
    }

    /// Tells operators why this replica serves no requests.
    pub fn corruption_notice(&self) -> Option<String> {
        self.is_corrupt.then(|| {
            "this node's state has failed its checksum, so the node serves no requests. Unless a majority repairs it, restart the \
             node: it then verifies the state, and fetches an intact one if its group has other members"
                .to_owned()
        })
    }

    /// Records that the local state is being replaced, by a snapshot or a rebuild.
    pub fn state_replaced(&mut self, is_leader: bool, context: &Context) {
        self.is_corrupt = false;
        if !std::mem::take(&mut self.has_diverged) {
            return self.publish(None);
        }
        if let Some(own) = &mut self.own {
            (own.under_way, own.damaged) = (false, true); // No further result will come for this state.
        }
        self.discarded_at = Index(self.own.map_or(0, |own| own.index));
        let notice = self.notice(is_leader).unwrap_or_default();
        tracing::error!(target: "eraft::node", node = %context.id, "{notice}");
    }

    /// Tells operators what the checks have found. A node that has discarded its state reports that until it restarts.
    pub fn notice(&self, is_leader: bool) -> Option<String> {
        let Self { discarded_at, finding, .. } = self;
        let own = (*discarded_at != Index(0)).then(|| {
            format!(
                "consistency check at entry {discarded_at}: this node's state differed from the majority's and \
                 was replaced; unless the group was restored from disk snapshots, check the disk and memory of this machine"
            )
        });
        let of_group = (is_leader && !finding.is_empty()).then(|| finding.clone());
        let notices: Vec<String> = own.into_iter().chain(of_group).collect();
        (!notices.is_empty()).then(|| notices.join("; "))
    }

    /// The most recent local checksum, for the status.
    pub fn status(&self, is_leader: bool, peers: &PeerConditions) -> Option<Compared> {
        // A snapshot may have replaced the discarded state, and cleared its checksum, before the status is requested.
        let discarded = Some(self.discarded_at).filter(|index| *index != Index(0));
        let discarded =
            discarded.map(|index| Checksum { index: index.0, damaged: true, ..Checksum::default() });
        let Checksum { index, hash, keys, bytes, damaged, under_way } = self.own.or(discarded)?;
        let given_up = self.discarded_at.0 == index;
        let mut reported = peers.all_reported().filter_map(|condition| condition.sum);
        let awaited = is_leader && reported.any(|sum| sum.index == index && sum.under_way);
        Some(Compared { index, hash, keys, bytes, damaged, under_way, given_up, awaited })
    }
}

/// Whether two states are intact and equal.
fn is_match(one: &Checksum, other: &Checksum) -> bool {
    let content = |sum: &Checksum| (sum.hash, sum.keys, sum.bytes);
    !one.damaged && !other.damaged && content(one) == content(other)
}

/// Returns the checksum that a majority of the voters has.
fn majority_checksum<'a>(
    membership: &Membership,
    checksums: &'a BTreeMap<NodeId, Checksum>,
) -> Option<&'a Checksum> {
    checksums.values().find(|sum| {
        is_quorum(membership, |node| checksums.get(&node).is_some_and(|other| is_match(sum, other)))
    })
}

/// Describes a check at index `at` in which no majority of the voters has the same state.
fn no_majority_finding(at: u64, checksums: &BTreeMap<NodeId, Checksum>) -> String {
    let corrupt = names(checksums.iter().filter(|(_, sum)| sum.damaged).map(|(node, _)| node));
    let all = names(checksums.keys());
    let problem = match (corrupt.as_str(), checksums.len()) {
        ("", _) => format!("the state hashes of {all} differ"),
        (corrupt, 1) => format!("the state of {corrupt} is corrupt"),
        (corrupt, _) => format!("the state hashes of {all} differ, and the state of {corrupt} is corrupt"),
    };
    format!(
        "consistency check at entry {at}: {problem}; no replica is repaired unless a majority agrees, so start \
         the members that are down and compare again"
    )
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    nodes.map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(feature = "mutants")]
mod mutated {
    use super::{State, StorageError};
    use crate::replica::stores::state::StateCopy;

    /// `compare.another_entry`: copies only the flushed state, which is as of an earlier entry than the marker.
    pub fn copy_flushed(state: &State) -> Result<StateCopy, StorageError> {
        let mut copy = state.copy()?;
        copy.forget_overlay(state.durable().content);
        Ok(copy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sums(hashes: &[u64]) -> BTreeMap<NodeId, Checksum> {
        let sum = |hash| Checksum { index: 7, hash, damaged: hash == 0, ..Checksum::default() };
        (1..).map(NodeId).zip(hashes.iter().map(|hash| sum(*hash))).collect()
    }

    #[test]
    fn a_majority_of_the_voters_has_to_agree_and_damaged_states_count_for_nothing() {
        let membership = Membership::of([1, 2, 3].map(NodeId));
        let agreed = |hashes: &[u64]| majority_checksum(&membership, &sums(hashes)).map(|sum| sum.hash);
        assert_eq!(agreed(&[5, 5, 5]), Some(5));
        assert_eq!(agreed(&[9, 5, 5]), Some(5));
        assert_eq!(agreed(&[5, 5]), Some(5), "one that is down is not needed");
        assert_eq!(agreed(&[5, 9]), None);
        assert_eq!(agreed(&[5]), None);
        assert_eq!(agreed(&[0, 0, 0]), None, "two damaged states prove nothing");
        assert_eq!(agreed(&[5, 0, 0]), None);
        // The fourth is a learner.
        assert_eq!(agreed(&[5, 6, 7, 5]), None);
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn consistency_check_is_due_once_when_an_upgraded_replica_leads() {
        let mut context = super::super::testing::context();
        context.options.compare_every_ms = 3_600_000;
        for is_upgraded in [false, true] {
            let mut check = ConsistencyCheck::new(Arc::default(), is_upgraded);
            let due = [false, true, true].map(|is_leader| check.poll_due(is_leader, &context));
            assert_eq!(due, [false, is_upgraded, false]);
        }
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn consistency_check_discards_a_diverged_state_once_per_marker() {
        let mut check = ConsistencyCheck::new(Arc::default(), false);
        let checksum = |index, hash| Checksum { index, hash, ..Checksum::default() };
        check.publish(Some(checksum(7, 1)));
        check.compare_with(&checksum(7, 1));
        check.compare_with(&checksum(6, 2));
        assert!(!check.has_diverged(), "only checksums of the same marker are compared");
        check.compare_with(&checksum(7, 2));
        assert!(check.has_diverged());
        check.state_replaced(false, &super::super::testing::context());
        check.compare_with(&checksum(7, 2));
        assert!(!check.has_diverged(), "the leader keeps announcing the same checksum");
    }

    /// Returns a check whose read of the state has failed with `error`, after the leader has announced the majority's checksum.
    #[cfg(not(madsim))]
    fn after_failed_read(error: &str, context: &Context) -> ConsistencyCheck {
        let mut check = ConsistencyCheck::new(Arc::default(), false);
        let content = StateDigest::default();
        check.begin(Index(3));
        check.checksum_computed(Index(3), content, Ok(content), context);
        check.begin(Index(7));
        check.checksum_computed(Index(7), content, Err(ViewError(error.to_owned())), context);
        check.compare_with(&Checksum { index: 7, ..Checksum::default() });
        check
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn consistency_check_reports_corruption_but_not_a_shortage() {
        let context = super::super::testing::context();
        for (error, is_corrupt) in [
            ("IO error: 000005.ldb: Too many open files", false),
            ("reading 000001.values: Cannot allocate memory (os error 12)", false),
            ("IO error: 000005.ldb: Input/output error", true),
            ("Corruption: block checksum mismatch", true),
        ] {
            let check = after_failed_read(error, &context);
            let told = check.condition.told().and_then(|condition| condition.sum).unwrap();
            assert_eq!(check.has_diverged(), is_corrupt, "{error}");
            assert_eq!((told.damaged, told.under_way), (is_corrupt, false), "{error}");
            assert_eq!(told.index, if is_corrupt { 7 } else { 3 }, "{error}");
        }
    }

    #[cfg(all(feature = "mutants", not(madsim)))]
    #[tokio::test]
    async fn mutant_discards_a_state_after_a_shortage() {
        use eraft_base::mutants::{MutantId, Mutants};

        let mutants = Mutants::with(MutantId::CompareShortageIsCorruption);
        let context = Context { mutants, ..super::super::testing::context() };
        assert!(after_failed_read("Too many open files", &context).has_diverged());
    }
}
