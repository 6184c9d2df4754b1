//! Holds back a change of the voters until a majority of the new voters has stored a new entry.
//!
//! The failure detector still counts a member that has just failed. A change that needs this member could never commit, and it would
//! block all later entries.

use super::context::Context;
use super::liveness::Liveness;
use crate::replica::event::ChangeReply;
use crate::replica::members::{Change, ChangeError, Plan, plan};
use eraft_base::types::{Index, NodeId, Term};
use eraft_env::timers::Moment;
use eraft_raft::{Flow, Raft, RequestId, Role};

/// The command of the new entry. No state machine can decode it, so it changes no state.
pub(super) const COMMAND: &[u8] = b"\0eraft: quorum check";

/// A member that responds gets this many election timeouts to catch up and to store the entry.
const STORED_WITHIN_TIMEOUTS: u64 = 10;

/// A change that waits for its entry.
pub(super) struct QuorumCheck {
    pub change: Change,
    pub reply: ChangeReply,
    /// The proposal of the entry.
    pub id: RequestId,
    pub term: Term,
    pub index: Index,
    pub since: Moment,
}

impl QuorumCheck {
    /// Returns `None` while the members that still respond could complete the majority.
    pub fn result(
        &self,
        raft: &Raft,
        liveness: &Liveness,
        context: &Context,
    ) -> Option<Result<Plan, ChangeError>> {
        let leader = match raft.role() {
            Role::Leader(leader) if raft.hard().term == self.term => leader,
            _ => return Some(Err(ChangeError::NotLeader(raft.leader()))),
        };
        let has_entry = |node| {
            node == context.id || leader.progress.get(&node).is_some_and(|it| it.matched >= self.index)
        };
        if let Ok(plan) = plan_on(raft, &self.change, has_entry) {
            return Some(Ok(plan));
        }
        let now = context.now();
        let has_time = now.since(self.since) < context.election_timeouts(STORED_WITHIN_TIMEOUTS);
        let may_follow = |node| has_time && liveness.silence(node, now) < context.election_timeouts(1);
        plan_on(raft, &self.change, |node| has_entry(node) || may_follow(node)).err().map(Err)
    }
}

/// Plans `change` on the leader `raft`, counting only the members that are `available`.
pub(super) fn plan_on(
    raft: &Raft,
    change: &Change,
    available: impl Fn(NodeId) -> bool,
) -> Result<Plan, ChangeError> {
    plan(raft.membership(), change, available, |node| needs_snapshot(node, raft))
        .map_err(ChangeError::Refused)
}

/// Whether `node` cannot acknowledge entries until it has received a snapshot.
fn needs_snapshot(node: NodeId, raft: &Raft) -> bool {
    let Role::Leader(leader) = raft.role() else { return false };
    leader.progress.get(&node).is_some_and(|progress| progress.flow == Flow::Snapshot)
}
