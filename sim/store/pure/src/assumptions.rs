//! What the oracles and the faults assume about the protocol. If you change the protocol's quorums, or make it depend on clocks,
//! say so here; docs/test/CHANGING_THE_PROTOCOL.md has two examples.
//!
//! This file shares no code with the protocol, so a wrong quorum in `eraft-raft` is a violation. An assumption proves nothing: if
//! the quorums below need not intersect, the oracles of elections, logs and histories still report the damage.

use std::collections::BTreeSet;

use eraft_base::types::NodeId;
use eraft_raft::{Membership, Raft};

/// The number of votes, out of `voters`, that a candidate needs. `_knob` is the scenario's `protocol.knob`.
fn election_quorum(voters: usize, _knob: u32) -> usize {
    voters / 2 + 1
}

/// The number of voters, out of `voters`, that must have persisted an entry before it is committed.
fn commit_quorum(voters: usize, _knob: u32) -> usize {
    voters / 2 + 1
}

/// The fraction by which the rate of a node's clock may differ from true time, if safety depends on clocks.
///
/// With a bound, `clock.skew` stays within it and `clock.jump` moves no clock. The Raft scheduler, whose timers fire at any step,
/// then leaves `raft.read_index` to the simulated clusters.
pub const CLOCK_DRIFT_MAX: Option<f64> = None;

/// What a quorum decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// A candidate wins a pre-vote or an election.
    Election,
    /// An entry is committed, or a leader stays in office.
    Commit,
}

/// The quorums of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quorums {
    knob: u32,
}

impl Quorums {
    /// The quorums under this value of `protocol.knob`.
    pub fn with_knob(knob: u32) -> Self {
        Self { knob }
    }

    /// The quorums of the run that `raft` is part of.
    pub fn of(raft: &Raft) -> Self {
        Self::with_knob(raft.config().mutants.knob())
    }

    /// The number of `voters` that `decision` needs.
    pub fn size(self, decision: Decision, voters: usize) -> usize {
        match decision {
            Decision::Election => election_quorum(voters, self.knob),
            Decision::Commit => commit_quorum(voters, self.knob),
        }
    }

    /// Whether the voters that `agree` suffice for `decision`. A joint membership needs a quorum of both of its sets.
    pub fn suffice(
        self,
        decision: Decision,
        membership: &Membership,
        agree: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_quorum = |voters: &BTreeSet<NodeId>| {
            let agreeing = voters.iter().filter(|voter| agree(**voter)).count();
            agreeing > 0 && agreeing >= self.size(decision, voters.len())
        };
        is_quorum(&membership.voters) && (membership.outgoing.is_empty() || is_quorum(&membership.outgoing))
    }

    /// Whether the voters that are `healthy` can elect a leader and commit entries.
    pub fn allow_progress(self, membership: &Membership, healthy: impl Fn(NodeId) -> bool) -> bool {
        [Decision::Election, Decision::Commit]
            .into_iter()
            .all(|decision| self.suffice(decision, membership, &healthy))
    }

    /// Whether a group survives if the voters that are `lost` lose their data: the others can make progress, and one of them has each
    /// committed entry.
    pub fn tolerate_loss(self, membership: &Membership, lost: impl Fn(NodeId) -> bool) -> bool {
        self.allow_progress(membership, |node| !lost(node))
            && !self.suffice(Decision::Commit, membership, lost)
    }

    /// Like [`Self::tolerate_loss`], if any `fewest` or more of `nodes` may become the voters.
    pub fn tolerate_loss_among(self, nodes: &[NodeId], fewest: usize, lost: impl Fn(NodeId) -> bool) -> bool {
        // A group has at most nine nodes. Each bit of a subset's number stands for one of them.
        let subset = |number: u32| {
            (0..).zip(nodes).filter(move |(bit, _)| number >> bit & 1 == 1).map(|(_, node)| *node)
        };
        let mut numbers = (0..1 << nodes.len()).filter(|number: &u32| number.count_ones() as usize >= fewest);
        numbers.all(|number| self.tolerate_loss(&Membership::of(subset(number)), &lost))
    }
}

/// The rate of a clock that faults would make run at `speed`.
pub fn clock_speed(speed: f64) -> f64 {
    CLOCK_DRIFT_MAX.map_or(speed, |drift| speed.clamp(1.0 - drift, 1.0 + drift))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majorities_tolerate_the_loss_of_a_minority() {
        let most_lost = |voters| {
            let group = Membership::of((1..=voters).map(NodeId));
            (0..voters).rfind(|lost| Quorums::default().tolerate_loss(&group, |node| node.0 <= *lost))
        };
        assert_eq!([1, 2, 3, 4, 5].map(most_lost), [0, 0, 1, 1, 2].map(Some));
    }

    #[test]
    fn loss_among_nodes_must_be_tolerated_by_the_smallest_group() {
        let nodes = [1, 2, 3, 4, 5].map(NodeId);
        let tolerate =
            |fewest, lost| Quorums::default().tolerate_loss_among(&nodes, fewest, |node| node.0 <= lost);
        assert!(tolerate(5, 2) && tolerate(3, 1));
        assert!(!tolerate(3, 2) && !tolerate(2, 1));
    }

    #[test]
    fn joint_quorum_needs_both_sets_and_no_learner_counts() {
        let of = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let joint = Membership {
            voters: of(&[1, 2, 3]),
            outgoing: of(&[3, 4, 5]),
            learners: of(&[6]),
            ..Membership::default()
        };
        let suffice =
            |ids| Quorums::default().suffice(Decision::Commit, &joint, |node| of(ids).contains(&node));
        assert!(suffice(&[1, 3, 4]));
        assert!(!suffice(&[1, 2, 3, 6]) && !suffice(&[3, 4, 5, 6]));
    }
}
