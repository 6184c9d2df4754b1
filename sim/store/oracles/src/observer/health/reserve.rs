//! Checks resource.reserve, which gives `disk.low` its consequence: the reserve of a disk lasts only for the writes in flight.
//!
//! A leader cannot act on news that it has not received. The reserve therefore begins to shrink at the first heartbeat at which
//! the leader must know that no quorum has space.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId, Term};
use eraft_machine::kv::USER_PREFIX;
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_raft::quorum::is_quorum;
use eraft_raft::{Body, Input, Message, Raft, Timer};
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::oracles::shards::DataKey;
use eraft_sim_pure::oracles::{RESOURCE_RESERVE, Violation};
use eraft_sim_pure::statement;

use crate::observer::monitor::{Counts, Monitor, Notice, Run, count};

/// What a leader has heard since a disk of its group became low.
#[derive(Debug)]
struct Leadership {
    term: Term,
    /// For each low disk, the end of the log at the first step after it became low. A follower that acknowledges a later entry has
    /// sent its condition with that message.
    low_at: BTreeMap<NodeId, Index>,
    known_low: Vec<NodeId>,
    /// The end of the log when the group had to stop growing, and the later entries that have stored keys.
    full_at: Option<Index>,
    grown: u64,
}

/// The disks of all nodes.
#[derive(Debug)]
pub(super) struct Reserves {
    /// The entries that may have been admitted, but not yet proposed.
    in_flight_max: u64,
    /// Whether an older condition of a follower can arrive after a newer one.
    is_reordered: bool,
    low: Vec<NodeId>,
    leaders: BTreeMap<NodeId, Leadership>,
    judged: u64,
}

impl Reserves {
    /// Returns `None` if the plan has writes that a full group must accept: commits, the commands of an application, and those that
    /// scripts and API clients propose directly at a replica.
    pub(super) fn new(plan: &Plan) -> Option<Self> {
        use ActionKind as K;
        let (cluster, workload, network) =
            (&plan.configuration.cluster, &plan.configuration.workload, &plan.configuration.network);
        let has = |kinds: &[K]| plan.faults.iter().any(|fault| kinds.contains(&fault.kind()));
        let reorders = [K::NetReorder, K::NetReorderOne, K::NetDuplicate, K::NetDuplicateOne, K::NetStale];
        let shards = if cluster.groups > 0 { cluster.shards } else { 0 };
        // Each operation may have an abandoned attempt in flight, and each shard two chunks.
        let in_flight_max = 2 * (workload.clients * workload.pipeline + shards);
        let is_reordered = has(&reorders) || network.reorder > 0.0 || network.duplicate > 0.0;
        let reserves =
            Self { in_flight_max, is_reordered, low: Vec::new(), leaders: BTreeMap::new(), judged: 0 };
        (plan.steps.is_empty() && !has(&[K::ClientTransactions, K::ClientApplication, K::ClientApi]))
            .then_some(reserves)
    }

    /// Records whether the process of `node` has been told that its disk is low.
    pub(super) fn set_low(&mut self, node: NodeId, is_low: bool) {
        let was_low = self.low.contains(&node);
        if is_low && !was_low {
            self.low.push(node);
        } else if was_low && !is_low {
            self.low.retain(|low| *low != node);
            self.leaders.retain(|leader, _| Place::of(*leader) != Place::of(node));
        }
    }

    fn led(&mut self, node: NodeId, input: &Input, raft: &Raft) {
        let (term, last) = (raft.hard().term, raft.log().last().index);
        let new =
            || Leadership { term, low_at: BTreeMap::new(), known_low: Vec::new(), full_at: None, grown: 0 };
        let leader = self.leaders.entry(node).or_insert_with(new);
        // Another quorum or another directory of a member may have space.
        if leader.term != term || matches!(input, Input::Change { .. } | Input::Identify { .. }) {
            *leader = new();
        }
        for low in &self.low {
            leader.low_at.entry(*low).or_insert(last);
        }
        match input {
            Input::Message { from, message: Message { body: Body::AppendAccepted { matched }, .. } } => {
                let has_told = leader.low_at.get(from).is_some_and(|low_at| matched > low_at);
                if has_told && !self.is_reordered && !leader.known_low.contains(from) {
                    leader.known_low.push(*from);
                }
            }
            Input::Timeout(Timer::Heartbeat) => {
                let has_space = |voter| {
                    !leader.known_low.contains(&voter) && (voter != node || !self.low.contains(&node))
                };
                if is_quorum(raft.membership(), has_space) {
                    (leader.full_at, leader.grown) = (None, 0);
                } else {
                    self.judged += 1;
                    leader.full_at.get_or_insert(last);
                }
            }
            _ => {}
        }
    }

    fn applied(&mut self, node: NodeId, index: Index, batch: &Batch) -> Result<(), Violation> {
        let is_late = |leader: &&mut Leadership| leader.full_at.is_some_and(|full_at| index > full_at);
        let Some(leader) = self.leaders.get_mut(&node).filter(is_late) else { return Ok(()) };
        let is_user = |key: &[u8]| DataKey::of(key).map_or(key, |data| data.key).starts_with(USER_PREFIX);
        leader.grown += u64::from(batch.writes.iter().any(|(key, value)| value.is_some() && is_user(key)));
        if leader.grown <= self.in_flight_max {
            return Ok(());
        }
        let message = statement!(
            "the disks of {low} are full: the leader {node} has stored keys with {actual} more entries after it knew that \
             they were at their reserve, which lasts for {expected}",
            low = self.low.iter().filter(|low| Place::of(**low) == Place::of(node)).collect::<Vec<_>>(),
            node,
            actual = leader.grown,
            expected = self.in_flight_max
        );
        Err(Violation::new(RESOURCE_RESERVE, message))
    }
}

impl Monitor for Reserves {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            _ if self.low.is_empty() => {}
            Event::Stepped { input: Some(input), raft, .. } if raft.is_leader() => {
                self.led(node, input, raft)
            }
            Event::Stepped { .. } | Event::Opened { .. } => drop(self.leaders.remove(&node)),
            Event::Stopped { .. } => self.set_low(node, false),
            Event::Applied { entry, batch, .. } => return self.applied(node, entry.index, batch),
            _ => {}
        }
        Ok(())
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::Down(node) = notice {
            self.set_low(node, false);
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(RESOURCE_RESERVE, self.judged)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Node, message, plan};
    use super::*;

    /// Returns whether a leader with a low disk may store three keys, after a low follower has acknowledged entry `matched`.
    fn may_grow(matched: u64) -> bool {
        let (mut reserves, raft) =
            (Reserves::new(&plan("[workload]\nclients = 1")).unwrap(), Node::leader().raft);
        [1, 2].into_iter().for_each(|node| reserves.set_low(NodeId(node), true));
        let acknowledgement = message(2, 1, Body::AppendAccepted { matched: Index(matched) });
        for input in [acknowledgement, Input::Timeout(Timer::Heartbeat)] {
            reserves.led(NodeId(1), &input, &raft);
        }
        let put = Batch { writes: vec![([USER_PREFIX, b"key"].concat(), Some(Vec::new()))] };
        assert!(
            (2..4).all(|index| reserves.applied(NodeId(1), Index(index), &put).is_ok()),
            "they were in flight"
        );
        reserves.applied(NodeId(1), Index(4), &put).is_ok()
    }

    #[test]
    fn reserve_runs_out_only_once_the_leader_has_heard_of_the_low_majority() {
        assert_eq!([1, 2].map(may_grow), [true, false]);
    }
}
