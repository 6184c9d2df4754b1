//! The events in a driver's inbox, and the replies to them.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::super::members::{Change, ChangeError};
use super::super::options::Tuning;
use super::super::snapshots::{SendError, Staged};
use super::super::state::StateCopy;
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::timers::Moment;
use eraft_env::trace::Stages;
use eraft_machine::view::ViewError;
use eraft_machine::{Content, StateMachine};
use eraft_proto::admin::Status;
use eraft_proto::raft::{Condition, Identities};
use eraft_raft::{Message, Position, Refusal};
use eraft_storage::StorageError;

/// The outcome of a proposal or a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision<T> {
    /// It took effect, or was read, at this index.
    Done(T, Index),
    /// It was certainly not executed.
    Refused(Denial),
    /// It may have been executed, or may still be. Names the leader if one is known.
    Unknown(Option<NodeId>),
}

/// The reason why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// This node does not lead. Names the leader if one is known.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    /// Too much is waiting.
    #[error("the node is overloaded: too many requests are queued")]
    Overloaded,
    /// Leadership is being transferred to the given node.
    #[error("leadership is being transferred to {0}")]
    Transferring(NodeId),
    /// The deadline passed before the driver took the request.
    #[error("the request deadline was exceeded")]
    Deadline,
    /// The node has stopped acknowledging.
    #[error("this node is unavailable: it has stopped or is rebuilding its state")]
    Unhealthy,
}

impl From<Refusal> for Denial {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotLeader(leader) => Denial::NotLeader(leader),
            Refusal::Transferring(to) => Denial::Transferring(to),
            // Only transfers and changes of members get the last two refusals, and those are answered elsewhere.
            Refusal::Overloaded | Refusal::NotVoter | Refusal::Changing => Denial::Overloaded,
        }
    }
}

/// The reason why a leadership transfer failed. Except after `Stopped`, the transfer is no longer in progress.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node does not lead. Names the leader if one is known.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    /// A transfer to the given member is already in progress.
    #[error("a leadership transfer to {0} is already in progress")]
    UnderWay(NodeId),
    /// The member has no vote.
    #[error("the target is not a voting member of the group")]
    NotVoter,
    /// Too much is waiting.
    #[error("the node is overloaded: too many requests are queued")]
    Overloaded,
    /// The member did not take over within an election timeout, and this node leads on.
    #[error("the target did not take over within an election timeout; the leader is unchanged")]
    GivenUp,
    /// This node stopped while it waited.
    #[error("the node stopped")]
    Stopped,
}

impl From<Refusal> for TransferError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotLeader(leader) => TransferError::NotLeader(leader),
            Refusal::Overloaded | Refusal::Changing => TransferError::Overloaded,
            Refusal::Transferring(to) => TransferError::UnderWay(to),
            Refusal::NotVoter => TransferError::NotVoter,
        }
    }
}

/// An event in the driver's inbox.
pub(in crate::replica) enum Event<M: StateMachine> {
    /// A peer opened its stream to this node.
    PeerOpened {
        from: NodeId,
    },
    /// A peer knows identities that this node does not.
    Identities(Identities),
    /// Wakes the driver, because this node has learned of a later epoch.
    Fenced,
    /// The state as of `index` was read, to be compared.
    SummedUp {
        index: Index,
        recorded: Content,
        read: Result<Content, ViewError>,
    },
    Messages {
        from: NodeId,
        /// The data directory of the sender.
        store: StoreId,
        /// What the sender says of itself.
        condition: Condition,
        messages: Vec<Message>,
    },
    Propose {
        command: Bytes,
        deadline: Moment,
        reply: Answer<M::Reply>,
    },
    Query {
        query: M::Query,
        stale: bool,
        deadline: Moment,
        reply: Answer<M::Answer>,
    },
    Status {
        reply: oneshot::Sender<Status>,
    },
    Tuning {
        tuning: Tuning,
        reply: oneshot::Sender<Result<(), String>>,
    },
    /// Asks for a copy of the applied state.
    CopyState {
        reply: oneshot::Sender<Result<StateCopy, StorageError>>,
    },
    /// A copy of the applied state could not be read.
    Unreadable(ViewError),
    Transfer {
        to: NodeId,
        reply: Transferred,
    },
    Change {
        change: Change,
        reply: Changed,
    },
    SnapshotOffered {
        from: NodeId,
        term: Term,
        position: Position,
        decision: Offer,
    },
    SnapshotReceived {
        from: NodeId,
        staged: Result<Staged, String>,
        installed: oneshot::Sender<Result<(), String>>,
    },
    /// A stream that carried this node's state at `index` has ended. `Ok(true)` means that the receiver has installed
    /// it.
    SnapshotSent {
        to: NodeId,
        index: Index,
        result: Result<bool, SendError>,
    },
}

impl<M: StateMachine> Event<M> {
    /// Rejects the event on a node that takes no part in a group, for `reason`. The sender may try another node. Only a
    /// request for the `status` is answered.
    pub(in crate::replica) fn reject(self, reason: &str, status: impl FnOnce() -> Status) {
        match self {
            Event::Propose { reply, .. } => reply.send(Decision::Refused(Denial::NotLeader(None))),
            Event::Query { reply, .. } => reply.send(Decision::Refused(Denial::NotLeader(None))),
            Event::Transfer { reply, .. } => drop(reply.send(Err(TransferError::NotLeader(None)))),
            Event::Change { reply, .. } => drop(reply.send(Err(ChangeError::NotLeader(None)))),
            Event::Status { reply } => drop(reply.send(status())),
            Event::Tuning { reply, .. } => drop(reply.send(Err(reason.to_owned()))),
            Event::SnapshotOffered { decision, .. } => drop(decision.send(Err(reason.to_owned()))),
            Event::SnapshotReceived { installed, .. } => drop(installed.send(Err(reason.to_owned()))),
            Event::CopyState { .. }
            | Event::Unreadable(_)
            | Event::PeerOpened { .. }
            | Event::Identities(_)
            | Event::Fenced
            | Event::Messages { .. }
            | Event::SummedUp { .. }
            | Event::SnapshotSent { .. } => {}
        }
    }
}

/// The reason why a replica ended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The disk refused or is damaged; nothing is acknowledged any more.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The state could not be read; nothing is acknowledged any more.
    #[error("cannot read the state: {0}")]
    View(#[from] ViewError),
    /// The data on disk contradicts itself.
    #[error("{0}")]
    Inconsistent(String),
}

/// Receives the outcome of a proposal or query, with the stages that it passed through. It is called from the driver's
/// loop, so it must not block. It is dropped if the replica stops.
pub(crate) trait Recipient<T>: Send {
    /// Whether the recipient has buffer space for the result of a read. If not, the read waits until it does.
    fn has_room(&self) -> bool {
        true
    }

    fn take(self: Box<Self>, decision: Decision<T>, stages: Stages);
}

impl<T, F: FnOnce(Decision<T>, Stages) + Send> Recipient<T> for F {
    fn take(self: Box<Self>, decision: Decision<T>, stages: Stages) {
        (*self)(decision, stages);
    }
}

/// Where the outcome of a proposal or a query goes.
pub(in crate::replica) struct Answer<T>(Box<dyn Recipient<T>>);

impl<T> Answer<T> {
    pub fn then(take: impl FnOnce(Decision<T>, Stages) + Send + 'static) -> Self {
        Self::to(take)
    }

    pub fn to(recipient: impl Recipient<T> + 'static) -> Self {
        Self(Box::new(recipient))
    }

    /// Whether there is room for what is read.
    pub fn has_room(&self) -> bool {
        self.0.has_room()
    }

    /// Gives the outcome.
    pub fn send(self, decision: Decision<T>) {
        self.send_after(Stages::default(), decision);
    }

    /// As [`Self::send`], for a request that has passed these stages.
    pub fn send_after(self, stages: Stages, decision: Decision<T>) {
        self.0.take(decision, stages);
    }
}

#[cfg(test)]
impl<T: Send + 'static> From<oneshot::Sender<Decision<T>>> for Answer<T> {
    fn from(channel: oneshot::Sender<Decision<T>>) -> Self {
        Self::then(|decision, _| drop(channel.send(decision)))
    }
}

/// Gets the result of a change of members: the id of the node to be added, if there is one.
pub(super) type Changed = oneshot::Sender<Result<Option<NodeId>, ChangeError>>;

pub(super) type Transferred = oneshot::Sender<Result<NodeId, TransferError>>;

/// A read with its question.
pub(super) struct Read<M: StateMachine> {
    pub query: M::Query,
    pub reply: Answer<M::Answer>,
    pub stages: Stages,
}

/// Gets the driver's decision about an offered snapshot: where to write it, or why it is not wanted.
pub(super) type Offer = oneshot::Sender<Result<SnapshotOrder, String>>;

/// The driver's order to receive a snapshot.
pub(in crate::replica) struct SnapshotOrder {
    /// The name of the store to write.
    pub name: String,
    /// Resolves once a later leader offers its own snapshot. Then the receiver gives this one up after a shorter
    /// silence.
    pub superseded: oneshot::Receiver<()>,
}
