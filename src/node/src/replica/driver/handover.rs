//! Handles requests that arrive during a leadership transfer.
//!
//! A client that is rejected before the next leader is known has to search for it, with increasing backoff. The
//! rejection is therefore delayed for the few milliseconds that a transfer takes, so that it can redirect the client to
//! the new leader.

use super::{Answer, Decision, Denial, Driver, TransferError};
use eraft_base::types::NodeId;
use eraft_machine::StateMachine;
use eraft_raft::{Refusal, Role, Timer};

/// The maximum number of delayed rejections. Further ones are sent immediately.
const WAITING_MAX: usize = 4096;

/// Sends one answer, which names this leader if it is known.
type Tell = Box<dyn FnOnce(Option<NodeId>) + Send>;

/// The answers that wait; see the module.
#[derive(Default)]
pub(super) struct Handover {
    /// True from the beginning of a transfer until the next leader is known, or an election timeout has passed without one.
    is_under_way: bool,
    waiting: Vec<Tell>,
}

impl Handover {
    /// Has `tell` called with `leader`, or with the next one if that is about to be known.
    pub fn tell(&mut self, leader: Option<NodeId>, tell: impl FnOnce(Option<NodeId>) + Send + 'static) {
        if leader.is_none() && self.is_under_way && self.waiting.len() < WAITING_MAX {
            self.waiting.push(Box::new(tell));
        } else {
            tell(leader);
        }
    }

    /// Gives the answers that wait. `leader` is the next leader, if one is known.
    pub fn end(&mut self, leader: Option<NodeId>) {
        self.is_under_way = false;
        for tell in std::mem::take(&mut self.waiting) {
            tell(leader);
        }
    }
}

impl<M: StateMachine> Driver<M> {
    /// Rejects a request, either immediately or once the next leader is known.
    pub(super) fn refuse<T: Send + 'static>(&mut self, reply: Answer<T>, reason: Refusal) {
        let denial = Denial::from(reason);
        let seeks_leader = matches!(denial, Denial::NotLeader(None) | Denial::Transferring(_));
        let tell = move |leader: Option<NodeId>| {
            let denial = if leader.is_some() { Denial::NotLeader(leader) } else { denial };
            reply.send(Decision::Refused(denial));
        };
        if seeks_leader { self.handover.tell(None, tell) } else { tell(None) }
    }

    /// Answers a proposal that this node took and cannot follow any more.
    pub(super) fn lose(&mut self, reply: Answer<M::Reply>) {
        self.handover.tell(self.raft.leader(), |leader| reply.send(Decision::Unknown(leader)));
    }

    /// Tracks whether a leadership transfer is in progress, and sends the delayed rejections once it has completed or
    /// failed.
    pub(super) fn follow_handover(&mut self) {
        if matches!(self.raft.role(), Role::Leader(leader) if leader.transfer.is_some()) {
            self.handover.is_under_way = true;
        } else if let Some(leader) = self.raft.leader() {
            self.handover.end(Some(leader).filter(|leader| *leader != self.identity.id));
        }
    }

    /// Gives the answers that wait if `timer` shows that no member has taken over.
    pub(super) fn end_late_handover(&mut self, timer: Timer) {
        if timer == Timer::Election && !self.raft.is_leader() {
            self.handover.end(None);
            for reply in self.transferred.drain(..) {
                let _ = reply.send(Err(TransferError::NotLeader(None)));
            }
        }
    }
}
