//! Checks the part of resource.space that keeps a leader from filling its disk: once it has used half of its reserve, it hands over.
//!
//! Only heartbeats count at which the leader has had a successor without interruption: a voter with ample space that responds and has
//! all committed entries. The check therefore needs no excuse for faults of nodes or links.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{NodeId, Term};
use eraft_node::observe::Event;
use eraft_raft::{Body, Effect, Flow, Input, Message, Raft, Role, Timer};
use eraft_sim_pure::oracles::{RESOURCE_SPACE, Violation};
use eraft_sim_pure::statement;

use crate::observer::monitor::{Counts, Monitor, Run, count};

/// The heartbeats within which a leader measures its disk and hears of its followers' disks.
const HEARTBEATS_MAX: u64 = 4;

/// The free space on the disks of a run.
#[derive(Debug, Default)]
pub struct DiskLevels {
    /// The nodes that have used half of their reserve.
    pub exhausted: BTreeSet<NodeId>,
    /// The nodes that may report a lack of space.
    pub tight: BTreeSet<NodeId>,
    /// The heartbeats in the longest election timeout, for which a leader pauses after a failed transfer.
    pub pause: u64,
}

/// One term of a leader.
#[derive(Debug, Default)]
struct Leadership {
    term: Term,
    heartbeats: u64,
    /// The number of heartbeats at each follower's last response.
    heard_at: BTreeMap<NodeId, u64>,
    /// The consecutive heartbeats at which the leader should have handed over.
    overdue: u64,
    has_tried: bool,
}

#[derive(Debug, Default)]
pub(super) struct FullLeaders {
    pub levels: DiskLevels,
    leaders: BTreeMap<NodeId, Leadership>,
    /// The senders and receivers of snapshots. A sender may wait long for the confirmation, and chooses no such successor until then.
    snapshots: BTreeSet<(NodeId, NodeId)>,
    judged: u64,
}

impl FullLeaders {
    fn stepped(&mut self, node: NodeId, input: &Input, raft: &Raft) -> Result<(), Violation> {
        let Role::Leader(role) = raft.role() else { return Ok(()) };
        let term = raft.hard().term;
        let leader = self.leaders.entry(node).or_default();
        if leader.term != term {
            *leader = Leadership { term, ..Leadership::default() };
        }
        leader.has_tried |= role.transfer.is_some();
        if !self.levels.exhausted.contains(&node) {
            leader.overdue = 0;
            return Ok(());
        }
        if let Input::Message { from, message: Message { body: Body::HeartbeatReply { .. }, .. } } = input {
            leader.heard_at.insert(*from, leader.heartbeats);
        }
        let is_successor = |voter: &&NodeId| {
            let is_current = role
                .progress
                .get(*voter)
                .is_some_and(|progress| progress.flow != Flow::Snapshot && progress.matched >= raft.commit());
            is_current
                && leader.heard_at.get(*voter).is_some_and(|at| leader.heartbeats <= at + 1)
                && !self.levels.tight.contains(*voter)
                && !self.snapshots.contains(&(node, **voter))
        };
        let successor =
            raft.membership().voters.iter().find(is_successor).filter(|_| role.transfer.is_none());
        let is_heartbeat = u64::from(matches!(input, Input::Timeout(Timer::Heartbeat)));
        leader.heartbeats += is_heartbeat;
        self.judged += is_heartbeat;
        leader.overdue = if successor.is_some() { leader.overdue + is_heartbeat } else { 0 };
        let allowed = HEARTBEATS_MAX + if leader.has_tried { self.levels.pause } else { 0 };
        let Some(successor) = successor.filter(|_| leader.overdue > allowed) else { return Ok(()) };
        let message = statement!(
            "{node} has used half of its disk reserve, and keeps leading for {actual} heartbeats although {successor} has space and \
             could take over; {expected} are allowed",
            node,
            actual = leader.overdue,
            successor = *successor,
            expected = allowed
        );
        Err(Violation::of_kind(RESOURCE_SPACE, "a leader fills its disk", message))
    }
}

impl Monitor for FullLeaders {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Stepped { input: Some(input), effects, raft } = event else { return Ok(()) };
        for effect in *effects {
            if let Effect::SendSnapshot { to, .. } = effect {
                self.snapshots.insert((node, *to));
            }
        }
        self.stepped(node, input, raft)
    }

    fn counts(&self) -> Counts {
        count(RESOURCE_SPACE, self.judged)
    }
}
