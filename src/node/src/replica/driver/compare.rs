//! Consistency checks, which compare the replicas' states periodically and on demand.
//!
//! The leader proposes a marker entry. Each replica that applies it hashes its whole state as of that entry in the
//! background, and piggybacks the hash on its messages. The leader announces the hash that a majority of the voters
//! has. A replica with a different hash discards and rebuilds its state (`rebuild.rs`). Without such a majority, no
//! state is discarded and operators are notified.

use std::collections::BTreeMap;

use super::super::options::ms;
use super::super::sum::{MARK, sum_of};
use super::{Driver, Event, ReplicaError};
use eraft_base::mutants::planted;
use eraft_base::types::{Index, NodeId};
use eraft_env::spawn;
use eraft_env::timers::Moment;
use eraft_machine::view::ViewError;
use eraft_machine::{Content, StateMachine};
use eraft_proto::admin::Compared;
use eraft_proto::raft as pb;
use eraft_raft::quorum::is_quorum;
use eraft_raft::{Input, Membership};

/// What a replica knows of the last comparison.
#[derive(Default)]
pub(super) struct Comparison {
    /// When this replica last applied a mark, or began to wait for one.
    marked_at: Option<Moment>,
    /// The sum of the state here.
    own: Option<pb::Sum>,
    /// The state here differed at this entry and was given up.
    given_up: Index,
    /// The state here differs and has to be rebuilt.
    pub differs: bool,
    /// What is wrong with the states, as this replica has found out as the leader.
    finding: String,
}

/// Whether two states are whole and the same.
fn same(one: &pb::Sum, other: &pb::Sum) -> bool {
    let content = |sum: &pb::Sum| (sum.hash, sum.keys, sum.bytes);
    !one.damaged && !other.damaged && content(one) == content(other)
}

/// Returns the sum that a majority of the voters has.
fn agreed<'a>(membership: &Membership, sums: &'a BTreeMap<NodeId, pb::Sum>) -> Option<&'a pb::Sum> {
    sums.values()
        .find(|sum| is_quorum(membership, |node| sums.get(&node).is_some_and(|other| same(sum, other))))
}

/// Says what is wrong with states if no majority of the voters has the same one.
fn undecided(at: u64, sums: &BTreeMap<NodeId, pb::Sum>) -> String {
    let damaged = names(sums.iter().filter(|(_, sum)| sum.damaged).map(|(node, _)| node));
    let what = match (damaged.as_str(), sums.len()) {
        ("", _) => format!("the state hashes of {} differ", names(sums.keys())),
        (damaged, 1) => format!("the state of {damaged} is corrupt"),
        (damaged, _) => {
            format!(
                "the state hashes of {} differ, and the state of {damaged} is corrupt",
                names(sums.keys())
            )
        }
    };
    format!(
        "consistency check at entry {at}: {what}; no replica is repaired unless a majority agrees, so start \
         the members that are down and compare again"
    )
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    nodes.map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl<M: StateMachine> Driver<M> {
    /// Proposes a mark if this replica leads and the last one is long ago.
    pub(super) fn compare_if_due(&mut self) {
        let every = ms(self.options.compare_every_ms);
        if every.is_zero() || !self.raft.is_leader() {
            return;
        }
        let now = self.surroundings.clock.now();
        if now.since(*self.comparison.marked_at.get_or_insert(now)) >= every {
            self.comparison.marked_at = Some(now);
            let id = self.request_id();
            self.step(Input::Propose(vec![(id, MARK.into())]));
        }
    }

    /// Begins to sum up the state as of the mark at `index`, which has just been applied.
    pub(super) fn sum_up(&mut self, index: Index) -> Result<(), ReplicaError> {
        self.comparison.marked_at = Some(self.surroundings.clock.now());
        let is_busy = self.comparison.own.as_ref().is_some_and(|sum| sum.under_way);
        // A state that is rebuilt from the log comes by the same mark again.
        if is_busy || index <= self.comparison.given_up {
            return Ok(());
        }
        self.tell_sum(pb::Sum { index: index.0, under_way: true, ..pb::Sum::default() });
        let mut copy = self.state.copy()?;
        planted!(self.raft.config().mutants, CompareAnotherEntry => copy.forget_overlay(self.state.durable().content));
        let (clock, events) = (self.surroundings.clock.clone(), self.events.clone());
        spawn(async move {
            let read = sum_of(&copy, &clock).await;
            let recorded = copy.recorded;
            drop(copy); // it keeps the store open
            if let Some(events) = events.upgrade() {
                let _ = events.send(Event::SummedUp { index, recorded, read }).await;
            }
        });
        Ok(())
    }

    /// Takes the sum of the state as of `index`.
    pub(super) fn summed_up(&mut self, index: Index, recorded: Content, read: Result<Content, ViewError>) {
        if index <= self.comparison.given_up || self.comparison.own.is_none_or(|own| own.index != index.0) {
            return; // of a state that was replaced since
        }
        let damage = match &read {
            Ok(read) if *read == recorded => None,
            Ok(_) => Some("its contents do not match its stored checksum".to_owned()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(damage) = &damage {
            tracing::warn!(target: "eraft::node", node = %self.identity.id, "this node's state is corrupt: {damage}");
        }
        let Content { hash, keys, bytes } = read.unwrap_or_default();
        let (index, damaged) = (index.0, damage.is_some());
        self.tell_sum(pb::Sum { index, hash, keys, bytes, damaged, under_way: false });
        self.heed_majority();
    }

    /// Forgets the sum of a state that is no longer here.
    pub(super) fn forget_sum(&mut self) {
        self.condition.tell(|told| told.sum = None);
        self.comparison.own = None;
    }

    fn tell_sum(&mut self, sum: pb::Sum) {
        self.condition.tell(|told| told.sum = Some(sum));
        self.comparison.own = Some(sum);
    }

    /// Gives the state here up if the leader says that a majority has another one.
    pub(super) fn heed_majority(&mut self) {
        let told = self.raft.leader().and_then(|leader| Some((leader, self.conditions.get(&leader)?)));
        if let Some((leader, (store, condition))) = told
            && self.raft.knows(leader, *store)
            && let Some(agreed) = &condition.agreed
            && let Some(own) = &self.comparison.own
        {
            self.comparison.differs |= self.must_give_up(own, agreed);
        }
    }

    fn must_give_up(&self, own: &pb::Sum, agreed: &pb::Sum) -> bool {
        let is_new = Index(own.index) > self.comparison.given_up;
        is_new && !own.under_way && own.index == agreed.index && !same(own, agreed)
    }

    /// Looks, if this replica leads, whether a majority has the same state, and which members differ from it.
    pub(super) fn judge_sums(&mut self) {
        let Some(own) = self.comparison.own.filter(|own| self.raft.is_leader() && !own.under_way) else {
            return;
        };
        let of_peers = self.conditions.iter().filter(|(node, (store, _))| self.raft.knows(**node, *store));
        let of_peers = of_peers.filter_map(|(node, (_, condition))| Some((*node, condition.sum?)));
        let mut sums: BTreeMap<NodeId, pb::Sum> =
            of_peers.filter(|(_, sum)| sum.index == own.index && !sum.under_way).collect();
        sums.insert(self.identity.id, own);
        let membership = self.raft.membership();
        let at = own.index;
        // The agreed sum is withdrawn once its majority is gone, as when a member loses its state: the others need theirs then.
        let mut agreed = agreed(membership, &sums).copied();
        planted!(self.raft.config().mutants, CompareLeaderIsRight => agreed = Some(own));
        self.condition.tell(|told| told.agreed = agreed);
        let finding = if let Some(agreed) = agreed {
            let odd = names(sums.iter().filter(|(_, sum)| !same(sum, &agreed)).map(|(node, _)| node));
            self.comparison.differs |= self.must_give_up(&own, &agreed);
            match odd.as_str() {
                "" => String::new(),
                odd => format!(
                    "consistency check at entry {at}: the state of {odd} differed from the majority's and is \
                     being replaced with a snapshot"
                ),
            }
        } else if membership.members().iter().any(|node| !sums.contains_key(node) && self.answers(*node)) {
            return; // it is not known yet
        } else if sums.values().all(|sum| same(sum, &own)) {
            String::new()
        } else {
            undecided(at, &sums)
        };
        if self.comparison.finding != finding {
            if !finding.is_empty() {
                tracing::error!(target: "eraft::node", node = %self.identity.id, "{finding}");
            }
            self.comparison.finding = finding;
        }
    }

    /// Notes that the state is being given up, because it differs from the majority's.
    pub(super) fn give_up_state(&mut self) {
        self.comparison.differs = false;
        if let Some(own) = &mut self.comparison.own {
            (own.under_way, own.damaged) = (false, true); // so the leader does not wait for this sum
        }
        self.comparison.given_up = Index(self.comparison.own.map_or(0, |own| own.index));
        let found = self.found().unwrap_or_default();
        tracing::error!(target: "eraft::node", node = %self.identity.id, "{found}");
    }

    /// What the comparisons have found, for the operator. A node that gave its state up says so until it is started
    /// again.
    pub(super) fn found(&self) -> Option<String> {
        let Comparison { given_up, finding, .. } = &self.comparison;
        let own = (*given_up != Index(0)).then(|| {
            format!(
                "consistency check at entry {given_up}: this node's state differed from the majority's and \
                 was replaced; check the disk and memory of this machine"
            )
        });
        let of_group = Some(finding.clone()).filter(|finding| !finding.is_empty() && self.raft.is_leader());
        let found: Vec<String> = own.into_iter().chain(of_group).collect();
        (!found.is_empty()).then(|| found.join("; "))
    }

    /// The last sum of the state here, for the status.
    pub(super) fn compared(&self) -> Option<Compared> {
        // The state that was given up may have been replaced before the status was asked for.
        let replaced = Some(self.comparison.given_up).filter(|index| *index != Index(0));
        let replaced = replaced.map(|index| pb::Sum { index: index.0, damaged: true, ..pb::Sum::default() });
        let pb::Sum { index, hash, keys, bytes, damaged, under_way } = self.comparison.own.or(replaced)?;
        let given_up = self.comparison.given_up.0 == index;
        let of_peers = self.conditions.values().filter_map(|(_, condition)| condition.sum);
        let awaited =
            self.raft.is_leader() && of_peers.into_iter().any(|sum| sum.index == index && sum.under_way);
        Some(Compared { index, hash, keys, bytes, damaged, under_way, given_up, awaited })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sums(hashes: &[u64]) -> BTreeMap<NodeId, pb::Sum> {
        let sum = |hash| pb::Sum { index: 7, hash, damaged: hash == 0, ..pb::Sum::default() };
        (1..).map(NodeId).zip(hashes.iter().map(|hash| sum(*hash))).collect()
    }

    #[test]
    fn a_majority_of_the_voters_has_to_agree_and_damaged_states_count_for_nothing() {
        let membership = Membership::of([1, 2, 3].map(NodeId));
        let agreed = |hashes: &[u64]| agreed(&membership, &sums(hashes)).map(|sum| sum.hash);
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
}
