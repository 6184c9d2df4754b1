//! Requests that come while leadership is on its way to another member.
//!
//! A client that is refused before the next leader is known has to look for it, and pauses longer after each attempt. So
//! its answer waits here for the few milliseconds that a transfer takes. It names the next leader, to which the client
//! goes at once.

use super::{Answer, Decision, Denial, Driver, TransferError};
use crate::machine::StateMachine;
use crate::raft::{Refusal, Role, Timer};
use crate::types::NodeId;

/// The most answers that wait. Further ones are given at once.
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
    /// Refuses a request, at once or when the next leader is known.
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

    /// Notes whether leadership is on its way. Gives the answers that waited, once it has arrived or stays here.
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
