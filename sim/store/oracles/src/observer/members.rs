//! Follows the members of each group, for the faults and operators that change them.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{NodeId, Term};
use eraft_node::observe::Event;
use eraft_raft::{Input, Membership};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::oracles::Violation;

use super::Watcher;
use super::monitor::{Monitor, Notice, Run};

#[derive(Default)]
pub(super) struct Members {
    /// In a run that changes members: those of each group, according to the leader of its latest term.
    latest: Option<BTreeMap<Place, (Term, Membership)>>,
    /// The voters after each completed change, oldest first.
    committed_voters: BTreeMap<Place, Vec<BTreeSet<NodeId>>>,
    /// The members for which a leader has proposed a new data directory.
    replaced: BTreeSet<NodeId>,
}

impl Members {
    pub fn new(has_spares: bool) -> Self {
        Self { latest: has_spares.then(BTreeMap::new), ..Self::default() }
    }
}

impl Monitor for Members {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Stepped { input, effects, raft } = event else { return Ok(()) };
        if let Some(groups) = self.latest.as_mut().filter(|_| raft.is_leader()) {
            let own_term = raft.hard().term;
            let (term, members) = groups.entry(Place::of(node)).or_default();
            if own_term > *term || own_term == *term && members != raft.membership() {
                *term = own_term;
                members.clone_from(raft.membership());
            }
            let committed = raft.log().membership_at(raft.commit());
            let voters = self.committed_voters.entry(Place::of(node)).or_default();
            if own_term == *term && committed.outgoing.is_empty() && voters.last() != Some(&committed.voters)
            {
                voters.push(committed.voters.clone());
            }
        }
        if let Some(Input::Identify { replaced, .. }) = input.filter(|_| !effects.is_empty()) {
            self.replaced.extend(*replaced);
        }
        Ok(())
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::Recovered(survivor) = notice {
            let alone = (Term(0), Membership::of([survivor]));
            self.latest.get_or_insert_default().insert(Place::of(survivor), alone);
        }
        Ok(())
    }
}

impl Watcher {
    /// The voters of the group at `place`; `None` stands for the voters with which it began.
    pub fn voters(&self, place: Place) -> Option<Vec<NodeId>> {
        let state = self.lock();
        let (_, members) = state.monitor::<Members>().latest.as_ref()?.get(&place)?;
        Some(members.voters.union(&members.outgoing).copied().collect())
    }

    /// The voters of `place` after the last completed change, if its members can change.
    pub fn committed_voters(&self, place: Place) -> BTreeSet<NodeId> {
        self.voters_so_far(place).pop().unwrap_or_default()
    }

    /// The voters of `place` after each completed change.
    pub fn voters_so_far(&self, place: Place) -> Vec<BTreeSet<NodeId>> {
        self.lock().monitor::<Members>().committed_voters.get(&place).cloned().unwrap_or_default()
    }

    /// Whether a leader has proposed a new data directory for `node`.
    pub fn was_replaced(&self, node: NodeId) -> bool {
        self.lock().monitor::<Members>().replaced.contains(&node)
    }
}
