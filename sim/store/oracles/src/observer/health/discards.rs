//! Checks the part of resource.space that protects data: a member deletes its outdated state for a snapshot only if a majority has a
//! newer one.
//!
//! The member can know that only of peers that have been running at some time since it accepted the offer.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId};
use eraft_node::observe::Event;
use eraft_raft::quorum::is_quorum;
use eraft_raft::{Effect, Membership};
use eraft_sim_pure::oracles::{RESOURCE_SPACE, Violation};
use eraft_sim_pure::statement;

use crate::observer::monitor::{Counts, Monitor, Notice, Run, count};

/// The last offer of a snapshot that a node has accepted.
#[derive(Debug)]
struct Offer {
    /// The members according to the receiver and to the sender. They differ only while a change is in progress.
    memberships: Vec<Membership>,
    /// The newest durable state that each node has had while it was running since.
    witnessed: BTreeMap<NodeId, Index>,
}

#[derive(Debug, Default)]
pub(super) struct Discards {
    /// The last entry in the durable state of each running node.
    durable: BTreeMap<NodeId, Index>,
    /// The members according to the leader that has last sent each node a snapshot.
    sent: BTreeMap<NodeId, Membership>,
    offers: BTreeMap<NodeId, Offer>,
    judged: u64,
}

impl Discards {
    fn executed(&mut self, node: NodeId, effect: &Effect, membership: &Membership) {
        match effect {
            Effect::SendSnapshot { to, .. } => drop(self.sent.insert(*to, membership.clone())),
            Effect::AcceptSnapshot { .. } => {
                let memberships = [membership].into_iter().chain(self.sent.get(&node)).cloned().collect();
                self.offers.insert(node, Offer { memberships, witnessed: self.durable.clone() });
            }
            _ => {}
        }
    }

    /// Checks that `node` may delete its state, which ends at entry `applied`.
    fn discarded(&mut self, node: NodeId, applied: Index) -> Result<(), Violation> {
        self.judged += 1;
        let is_justified = self.offers.get(&node).is_some_and(|offer| {
            let has_newer =
                |voter| voter != node && offer.witnessed.get(&voter).is_some_and(|index| *index > applied);
            offer.memberships.iter().any(|membership| is_quorum(membership, has_newer))
        });
        if is_justified {
            return Ok(());
        }
        let message = statement!(
            "{node} deletes its state up to entry {applied} to make space for a snapshot, although no majority with a newer \
             state has been running since the offer",
            node,
            applied
        );
        Err(Violation::of_kind(RESOURCE_SPACE, "a state is deleted without a majority", message))
    }
}

impl Monitor for Discards {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Opened { applied, .. }
            | Event::Flushed { applied }
            | Event::SnapshotInstalled { applied, .. } => {
                self.durable.insert(node, applied.index);
                for offer in self.offers.values_mut() {
                    let newest = offer.witnessed.entry(node).or_default();
                    *newest = applied.index.max(*newest);
                }
            }
            Event::Stopped { .. } => drop(self.durable.remove(&node)),
            Event::Stepped { effects, raft, .. } => {
                effects.iter().for_each(|effect| self.executed(node, effect, raft.membership()));
            }
            _ => {}
        }
        Ok(())
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        match notice {
            Notice::Down(node) => drop(self.durable.remove(&node)),
            Notice::StateDiscarded(node, applied) => self.discarded(node, applied)?,
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(RESOURCE_SPACE, self.judged)
    }
}
