//! Incorrect versions of Raft's rules, for the mutants that do not fit on one line of `mutate!`.

use super::bootstrap::Place;
use super::effect::{Effect, HardState, Timer};
use super::log::Log;
use super::membership::Membership;
use super::message::Body;
use super::quorum;
use super::raft::{Leader, Raft, Role};
use eraft_base::types::{Index, NodeId, Term};

/// Adopts the higher `term` but keeps the current role.
pub(super) fn adopt_term_only(raft: &mut Raft, term: Term, out: &mut Vec<Effect>) {
    raft.hard = HardState { term, vote: None };
    raft.persist(None, None, Vec::new(), out);
}

/// Grants a vote without persisting it.
pub(super) fn grant_without_write(raft: &Raft, to: NodeId, out: &mut Vec<Effect>) {
    out.push(Effect::Arm(Timer::Election));
    raft.send(to, Body::VoteReply { granted: true }, out);
}

/// Attributes the vote of a learner to the first voter that has not replied.
pub(super) fn learner_as_voter(raft: &Raft, from: NodeId) -> NodeId {
    match &raft.role {
        Role::Candidate { votes, .. } if !raft.membership().is_voter(from) => {
            raft.membership().voters.iter().copied().find(|voter| !votes.contains_key(voter)).unwrap_or(from)
        }
        _ => from,
    }
}

/// Treats the index that a follower rejected as acknowledged.
pub(super) fn count_as_matched(raft: &mut Raft, from: NodeId, rejected: Index, out: &mut Vec<Effect>) {
    let Role::Leader(leader) = &mut raft.role else { return };
    let Some(progress) = leader.progress.get_mut(&from) else { return };
    progress.accepted(rejected);
    raft.maybe_commit(out);
}

/// Computes the commit index with a quorum that is one voter short of a majority.
pub(super) fn committed_by_minority(members: &Membership, matched: impl Fn(NodeId) -> Index) -> Index {
    quorum::kth_highest(members, matched, |voters| quorum::majority(voters) - 1)
}

/// Computes the commit index as the upper median, which only half of an even number of voters have reached.
pub(super) fn upper_median(members: &Membership, matched: impl Fn(NodeId) -> Index) -> Index {
    let size = |voters: usize| quorum::majority(voters) - usize::from(voters.is_multiple_of(2));
    quorum::kth_highest(members, matched, size)
}

/// Computes the commit index as if the learners were voters.
pub(super) fn committed_with_learners(members: &Membership, matched: impl Fn(NodeId) -> Index) -> Index {
    let mut members = members.clone();
    members.voters.append(&mut members.learners);
    quorum::committed(&members, matched)
}

/// Computes the commit index from a single majority of the old and new voters combined.
pub(super) fn committed_by_union(members: &Membership, matched: impl Fn(NodeId) -> Index) -> Index {
    let mut members = members.clone();
    members.voters.append(&mut members.outgoing);
    quorum::committed(&members, matched)
}

/// Whether the leader has committed an entry of its term and has heard from a quorum since its last quorum
/// check.
pub(super) fn has_lease(leader: &Leader, own_id: NodeId, log: &Log, commit: Index) -> bool {
    let heard = |node| node == own_id || leader.progress.get(&node).is_some_and(|peer| peer.active);
    commit >= leader.opened_at && quorum::is_quorum(log.membership(), heard)
}

/// The ReadIndex round of a heartbeat.
pub(super) fn round_of(body: &Body) -> u64 {
    if let Body::Heartbeat { round, .. } = body { *round } else { 0 }
}

/// Admits a node with a replaced disk to its old group, with no record of its earlier votes.
pub(super) fn rejoin_with_empty_disk(membership: Membership) -> Place {
    Place { membership, hard: HardState::default() }
}
