//! Random membership changes: adding, promoting, removing and replacing members, sometimes two in one change.
//! Any other event may interrupt a change.

use std::collections::BTreeSet;

use eraft_base::types::NodeId;
use eraft_raft::{Input, MemberRecord, Membership};

use super::dice::Dice;
use super::world::RaftWorld;
use crate::oracles::Violation;

/// What an operator wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wish {
    /// A node gets the log and no vote.
    Add,
    /// A learner gets a vote.
    Promote,
    /// A member leaves.
    Remove,
    /// A member leaves, and another node has a vote in its place, in one change.
    Replace,
    /// One or two nodes get any place: voter, learner, or no member.
    Shuffle,
}

/// The members that an operator wants `members` to become. There are nodes with the ids from 1 to `nodes`.
fn wanted(members: &Membership, nodes: usize, dice: &mut Dice) -> Membership {
    let mut to = Membership { outgoing: BTreeSet::new(), ..members.clone() };
    let all = || (1..=nodes as u64).map(NodeId);
    let known = to.members();
    let outside: Vec<NodeId> = all().filter(|node| !known.contains(node)).collect();
    let without_vote: Vec<NodeId> = all().filter(|node| !to.voters.contains(node)).collect();
    let learners: Vec<NodeId> = to.learners.iter().copied().collect();
    let members: Vec<NodeId> = known.into_iter().collect();
    let voters: Vec<NodeId> = to.voters.iter().copied().collect();
    let may_replace = !without_vote.is_empty() && !voters.is_empty();
    let wishes = [
        (Wish::Add, !outside.is_empty()),
        (Wish::Promote, !learners.is_empty()),
        (Wish::Remove, members.len() > 1),
        // Wished for twice as often: old and new majorities may then have no common node.
        (Wish::Replace, may_replace),
        (Wish::Replace, may_replace),
        (Wish::Shuffle, true),
    ];
    let possible: Vec<Wish> =
        wishes.into_iter().filter(|(_, is_possible)| *is_possible).map(|(wish, _)| wish).collect();
    let leave = |to: &mut Membership, node| {
        to.voters.remove(&node);
        to.learners.remove(&node);
    };
    match dice.pick(&possible) {
        Wish::Add => drop(to.learners.insert(dice.pick(&outside))),
        Wish::Promote => {
            let node = dice.pick(&learners);
            leave(&mut to, node);
            to.voters.insert(node);
        }
        Wish::Remove => leave(&mut to, dice.pick(&members)),
        Wish::Replace => {
            let (old, new) = (dice.pick(&voters), dice.pick(&without_vote));
            leave(&mut to, old);
            leave(&mut to, new);
            to.voters.insert(new);
        }
        Wish::Shuffle => {
            for _ in 0..1 + dice.below(2) {
                let node = NodeId(1 + dice.below(nodes) as u64);
                leave(&mut to, node);
                match dice.below(4) {
                    0 => drop(to.learners.insert(node)),
                    1 => {}
                    _ => drop(to.voters.insert(node)),
                }
            }
        }
    }
    to
}

impl RaftWorld {
    /// Requests one or two membership changes. The second request arrives while the first change is in
    /// progress, or goes to a different leader.
    pub(super) fn change_members(&mut self) -> Result<(), Violation> {
        for _ in 0..1 + self.dice.below(2) {
            let Some(leader) = self.a_leader() else { return Ok(()) };
            self.change(leader)?;
        }
        Ok(())
    }

    fn change(&mut self, leader: usize) -> Result<(), Violation> {
        let Some(raft) = &self.nodes[leader].raft else { return Ok(()) };
        let to = wanted(raft.membership(), self.nodes.len(), &mut self.dice);
        self.request_change(leader, to)
    }

    /// Asks `leader` to change the membership to the voters and learners of `to`.
    pub(super) fn request_change(&mut self, leader: usize, mut to: Membership) -> Result<(), Violation> {
        let members = to.members();
        to.records.retain(|node, _| members.contains(node));
        for node in members {
            let store = self.nodes[node.0 as usize - 1].store;
            to.records.entry(node).or_insert_with(|| MemberRecord { store, address: String::new() });
        }
        let id = self.request();
        self.step(leader, Input::Change { id, to }, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_add_promote_remove_and_replace() {
        let set = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let members = Membership { learners: set(&[4]), ..Membership::of(set(&[1, 2, 3])) };
        let mut dice = Dice::new(1);
        let wished: Vec<_> =
            (0..1000).map(|_| wanted(&members, 5, &mut dice)).map(|to| (to.voters, to.learners)).collect();
        for (voters, learners, wish) in [
            (set(&[1, 2, 3]), set(&[4, 5]), Wish::Add),
            (set(&[1, 2, 3, 4]), set(&[]), Wish::Promote),
            (set(&[1, 3]), set(&[4]), Wish::Remove),
            (set(&[1, 2, 3]), set(&[]), Wish::Remove),
            (set(&[1, 2, 4]), set(&[]), Wish::Replace),
            (set(&[2, 3, 5]), set(&[4]), Wish::Replace),
        ] {
            assert!(wished.contains(&(voters, learners)), "{wish:?}");
        }
    }
}
