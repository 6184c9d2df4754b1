//! Quorums overlap during membership changes (dissertation, section 4.3). A leader proposes a new membership only after
//! the previous one is committed, and every quorum of the old membership intersects every quorum of the new one.

use std::collections::BTreeSet;

use eraft_base::types::NodeId;
use eraft_raft::{Membership, Payload, Raft};

use super::facts::appended;
use super::{ADJACENT_MAJORITIES, Invariant, Kind, Step, Violation};
use crate::assumptions::{Decision, Quorums};
use crate::diagnosis::Statement;
use crate::statement;

/// Looks at the log of each leader that names new members.
#[derive(Default)]
pub struct AdjacentMajorities {
    judged: u64,
}

/// Whether every election quorum of each membership shares a node with every commit quorum of the other. A joint membership
/// decides only with quorums of both its sets.
fn share(quorums: Quorums, one: &Membership, other: &Membership) -> bool {
    let sets = [&one.voters, &one.outgoing, &other.voters, &other.outgoing];
    let all: BTreeSet<NodeId> = sets.into_iter().flatten().copied().collect();
    // A set of nodes is a number with a bit for each of its nodes.
    let bits = |set: &BTreeSet<NodeId>| {
        all.iter().fold(0_u32, |bits, node| (bits << 1) | u32::from(set.contains(node)))
    };
    let sets_of = |membership: &Membership| {
        let sets = [&membership.voters, &membership.outgoing];
        sets.into_iter().filter(|set| !set.is_empty()).map(bits).collect::<Vec<u32>>()
    };
    let decides = |decision, nodes: u32, sets: &[u32]| {
        sets.iter().all(|set| {
            (nodes & set).count_ones() as usize >= quorums.size(decision, set.count_ones() as usize)
        })
    };
    let (one, other) = (sets_of(one), sets_of(other));
    // A quorum stays one if nodes are added. So it is enough to divide all nodes into two parts, in every way.
    let are_disjoint = |electing: &[u32], committing: &[u32]| {
        (0..1_u32 << all.len()).any(|part| {
            decides(Decision::Election, part, electing) && decides(Decision::Commit, !part, committing)
        })
    };
    !are_disjoint(&one, &other) && !are_disjoint(&other, &one)
}

/// Compares the newest members in the log of the leader `raft` with those that may still decide beside them. Returns
/// what is wrong, in words that do not vary from run to run, and a sentence about it.
pub fn judge(raft: &Raft) -> Result<(), (&'static str, String)> {
    diagnose(raft).map_err(|(what, statement)| (what, statement.to_string()))
}

/// [`judge`], with the nodes that the sentence mentions.
pub(crate) fn diagnose(raft: &Raft) -> Result<(), (&'static str, Statement)> {
    let memberships: Vec<&Membership> = raft.log().memberships_from(raft.commit()).collect();
    let quorums = Quorums::of(raft);
    // Assumed quorums that need not intersect even without a change are no fault of the change. Other oracles show their damage.
    let is_sound = |membership: &Membership| share(quorums, membership, membership);
    match memberships[..] {
        [committed, newest]
            if !share(quorums, committed, newest) && is_sound(committed) && is_sound(newest) =>
        {
            let message = statement!(
                "leader {node} changes the voters from {committed} to {newest} in one step, although majorities of the two need not intersect",
                node = raft.id(),
                committed = voters(committed),
                newest = voters(newest)
            );
            Err(("two majorities that could decide without each other", message))
        }
        [_, .., under_way, newest] => {
            let message = statement!(
                "leader {node} changes the voters to {newest} before the previous change, to {pending}, is committed",
                node = raft.id(),
                newest = voters(newest),
                pending = voters(under_way)
            );
            Err(("members changed before the change before was committed", message))
        }
        _ => Ok(()),
    }
}

/// The voters: `[n1 and n2]`, or `[n1 and n2] jointly with [n3]`.
pub(super) fn voters(membership: &Membership) -> Statement {
    let Membership { voters, outgoing, .. } = membership;
    match outgoing.is_empty() {
        true => statement!("[{voters}]", voters),
        false => statement!("[{outgoing}] jointly with [{voters}]", outgoing, voters),
    }
}

impl Invariant for AdjacentMajorities {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let Kind::Stepped { effects, raft, .. } = step.kind else { return Ok(()) };
        let names_members = || appended(effects).any(|entry| matches!(entry.payload, Payload::Membership(_)));
        if !step.me.now.leads || !names_members() {
            return Ok(());
        }
        self.judged += 1;
        diagnose(raft).map_err(|(what, message)| step.violation(ADJACENT_MAJORITIES, what, message))
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_voter_may_come_or_go_at_once_and_more_have_to_agree_with_the_old_ones() {
        let of = |ids: &[u64]| Membership::of(ids.iter().copied().map(NodeId));
        let share = |one: &Membership, other: &Membership| share(Quorums::default(), one, other);
        let three = of(&[1, 2, 3]);
        assert!(share(&three, &three) && share(&three, &of(&[1, 2, 3, 4])) && share(&three, &of(&[1, 2])));
        for other in [of(&[1, 2, 4]), of(&[1]), of(&[1, 2, 3, 4, 5]), of(&[4, 5, 6])] {
            assert!(!share(&three, &other) && !share(&other, &three), "{other:?}");
            let joint = three.towards(other.clone());
            assert!(share(&three, &joint) && share(&joint, &other), "{joint:?}");
        }
    }
}
