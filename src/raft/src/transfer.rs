//! Leadership transfer to a member chosen by the operator (dissertation, section 3.10).
//!
//! - The leader brings the target's log up to date, and rejects proposals in the meantime so that the target
//!   can catch up.
//! - The leader then sends TimeoutNow. The target campaigns immediately, without PreVote, and flags its
//!   RequestVote messages so that nodes apply the usual voting rules even though they are hearing from a
//!   leader. A lost, delayed or duplicated message therefore costs at most one election.
//! - A target that has lost its state machine ([`Raft::lacks_state`]) ignores TimeoutNow. It could win the
//!   election, but could not apply entries or serve requests.
//! - The leader keeps its role until it sees a higher term. After an election timeout it aborts the transfer
//!   and accepts proposals again.

use super::effect::{Effect, Refusal, RequestId, Timer};
use super::message::Body;
use super::raft::{Raft, Role};
use eraft_base::mutants::mutate;
use eraft_base::types::NodeId;

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Transfer {
    /// The request that started the transfer.
    pub id: RequestId,
    /// The transfer target.
    pub to: NodeId,
}

impl Raft {
    /// Starts transferring leadership to `to`, or rejects the request.
    pub(super) fn transfer(&mut self, id: RequestId, to: NodeId, out: &mut Vec<Effect>) {
        let is_voter = self.membership().is_voter(to);
        let refusal = match &mut self.role {
            Role::Leader(leader) => match leader.transfer {
                Some(under_way) => Refusal::Transferring(under_way.to),
                None if !is_voter => Refusal::NotVoter,
                None if to == self.config.id => {
                    return out.push(Effect::TransferEnded { id, given_up: false });
                }
                None => {
                    leader.transfer = Some(Transfer { id, to });
                    // Restart the timer, so that the target has a full election timeout to take over.
                    out.push(Effect::Arm(Timer::Election));
                    self.send_append(to, false, out);
                    return self.transfer_if_ready(to, out);
                }
            },
            _ => Refusal::NotLeader(self.leader),
        };
        out.push(Effect::Refused { id, reason: refusal });
    }

    /// Sends TimeoutNow to `member` if it is the transfer target and has caught up. This runs after every
    /// reply from the member, so a lost TimeoutNow is resent.
    pub(super) fn transfer_if_ready(&mut self, member: NodeId, out: &mut Vec<Effect>) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &self.role else { return };
        if leader.transfer.is_none_or(|transfer| transfer.to != member) {
            return;
        }
        let holds_all = leader.progress.get(&member).is_some_and(|progress| progress.matched == last);
        if mutate!(self.config.mutants, holds_all, ElectionTransferToLagging => true) {
            self.send(member, Body::TimeoutNow, out);
        }
    }

    /// Aborts the leadership transfer in progress, if any.
    pub(super) fn give_up_transfer(&mut self, out: &mut Vec<Effect>) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(transfer) = leader.transfer.take()
        {
            out.push(Effect::TransferEnded { id: transfer.id, given_up: true });
        }
    }

    /// Handles TimeoutNow from the leader `from` by starting an election immediately.
    pub(super) fn timeout_now(&mut self, from: NodeId, out: &mut Vec<Effect>) {
        let mutants = self.config.mutants;
        let could_lead = mutate!(mutants, self.may_lead() && !self.lacks_state(),
            ElectionTransferToStateless => self.may_lead());
        let follows = self.follow(from, out);
        if could_lead && mutate!(mutants, follows, ElectionStaleTimeoutNow => !self.is_leader()) {
            self.leader = None;
            self.campaign(true, out);
        }
    }
}
