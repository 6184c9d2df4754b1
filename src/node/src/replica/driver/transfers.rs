//! Tracks leadership transfers, and holds the rejections of requests that arrive during one.
//!
//! A client that is rejected before the next leader is known has to search for it, with increasing backoff. The
//! rejection is therefore delayed for the few milliseconds that a transfer takes, so that it can redirect the client to
//! the new leader.

use std::collections::BTreeMap;

use crate::replica::event::{Answer, TransferReply};
use crate::replica::outcome::{Decision, Denial, TransferError};
use eraft_base::limits::Limit;
use eraft_base::types::NodeId;
use eraft_raft::{Raft, Refusal, RequestId, Role};

/// The maximum number of held replies. Further replies are sent immediately.
const HELD_REPLIES_MAX: usize = 4096;

/// Sends one reply, which redirects the client to the given leader.
type HeldReply = Box<dyn FnOnce(Option<NodeId>) + Send>;

/// The leadership transfers of a replica, and the replies that wait for the next leader.
#[derive(Default)]
pub(super) struct Transfers {
    /// The transfer requests that the core is executing.
    pending: BTreeMap<RequestId, TransferReply>,
    /// The transfer requests that the core has finished, and whose replies must name the next leader.
    awaiting_leader: Vec<TransferReply>,
    /// True from the start of a transfer until the next leader is known or an election timeout has passed.
    is_holding: bool,
    held: Vec<HeldReply>,
}

impl Transfers {
    pub fn register(&mut self, id: RequestId, reply: TransferReply) {
        self.pending.insert(id, reply);
    }

    /// Answers a transfer request that the core has rejected. Does nothing if `id` is not a transfer.
    pub fn transfer_rejected(&mut self, id: RequestId, reason: Refusal) {
        if let Some(reply) = self.pending.remove(&id) {
            let _ = reply.send(Err(reason.into()));
        }
    }

    /// Records that the core has finished a transfer. If it `timed_out`, this node is still the leader.
    pub fn transfer_ended(&mut self, id: RequestId, timed_out: bool) {
        match self.pending.remove(&id) {
            Some(reply) if timed_out => drop(reply.send(Err(TransferError::GivenUp))),
            reply => self.awaiting_leader.extend(reply),
        }
    }

    /// Rejects a proposal or read, either immediately or once the next leader is known.
    pub fn reject<T: 'static>(&mut self, reply: Answer<T>, reason: Refusal) {
        let denial = Denial::from(reason);
        if !matches!(denial, Denial::NotLeader(None) | Denial::Transferring(_)) {
            return reply.send(Decision::Refused(denial));
        }
        self.send_or_hold(None, move |leader| {
            reply.send(Decision::Refused(if leader.is_some() { Denial::NotLeader(leader) } else { denial }));
        });
    }

    /// Reports that the outcome of a proposal is unknown, either immediately or once the next leader is known.
    pub fn report_unknown<T: 'static>(&mut self, reply: Answer<T>, leader: Option<NodeId>) {
        self.send_or_hold(leader, |leader| reply.send(Decision::Unknown(leader)));
    }

    fn send_or_hold(&mut self, leader: Option<NodeId>, send: impl FnOnce(Option<NodeId>) + Send + 'static) {
        if leader.is_none() && self.is_holding && self.held.len() < Limit::HeldRequests.of(HELD_REPLIES_MAX) {
            self.held.push(Box::new(send));
        } else {
            send(leader);
        }
    }

    /// Follows the core's view of the leader: starts holding replies when a transfer begins, and sends them once it has
    /// completed or failed.
    pub fn update(&mut self, raft: &Raft) {
        let is_transferring = matches!(raft.role(), Role::Leader(leader) if leader.transfer.is_some());
        self.follow_leader(raft.id(), raft.leader(), is_transferring);
    }

    fn follow_leader(&mut self, own_id: NodeId, leader: Option<NodeId>, is_transferring: bool) {
        self.is_holding |= is_transferring;
        let Some(leader) = leader else { return };
        for reply in self.awaiting_leader.drain(..) {
            let _ = reply.send(Ok(leader));
        }
        if !is_transferring {
            self.release_held((leader != own_id).then_some(leader));
        }
    }

    /// Stops waiting for the next leader, because none has appeared within an election timeout.
    pub fn election_timed_out(&mut self) {
        self.release_held(None);
        for reply in self.awaiting_leader.drain(..) {
            let _ = reply.send(Err(TransferError::NotLeader(None)));
        }
    }

    /// Fails every transfer and sends the held replies, because the core is being replaced.
    pub fn abort(&mut self) {
        for reply in std::mem::take(&mut self.pending).into_values().chain(self.awaiting_leader.drain(..)) {
            let _ = reply.send(Err(TransferError::NotLeader(None)));
        }
        self.release_held(None);
    }

    fn release_held(&mut self, leader: Option<NodeId>) {
        self.is_holding = false;
        for send in std::mem::take(&mut self.held) {
            send(leader);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    const OWN: NodeId = NodeId(1);
    const TARGET: NodeId = NodeId(2);

    fn transferring() -> Transfers {
        let mut transfers = Transfers::default();
        transfers.follow_leader(OWN, Some(OWN), true);
        transfers
    }

    fn reject(transfers: &mut Transfers, reason: Refusal) -> oneshot::Receiver<Decision<()>> {
        let (reply, outcome) = oneshot::channel();
        transfers.reject(reply.into(), reason);
        outcome
    }

    #[test]
    fn transfers_hold_only_rejections_that_need_the_next_leader() {
        let mut transfers = transferring();
        let mut held = reject(&mut transfers, Refusal::Transferring(TARGET));
        let mut overloaded = reject(&mut transfers, Refusal::Overloaded);
        assert_eq!(overloaded.try_recv(), Ok(Decision::Refused(Denial::Overloaded)));
        transfers.follow_leader(OWN, None, false);
        assert!(held.try_recv().is_err(), "the next leader is not known yet");
        transfers.follow_leader(OWN, Some(TARGET), false);
        assert_eq!(held.try_recv(), Ok(Decision::Refused(Denial::NotLeader(Some(TARGET)))));
    }

    #[test]
    fn transfers_hold_a_bounded_number_of_replies() {
        let mut transfers = transferring();
        for _ in 0..HELD_REPLIES_MAX {
            assert!(reject(&mut transfers, Refusal::NotLeader(None)).try_recv().is_err());
        }
        let mut excess = reject(&mut transfers, Refusal::NotLeader(None));
        assert_eq!(excess.try_recv(), Ok(Decision::Refused(Denial::NotLeader(None))));
    }
}
