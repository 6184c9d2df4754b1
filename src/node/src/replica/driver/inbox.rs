//! The driver's inbox, the events in it, and the replies to them.

use std::future::Future;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::super::members::{Change, ChangeError};
use super::super::options::Tuning;
use super::super::snapshots::{SendError, Staged};
use super::super::state::StateCopy;
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::spawn;
use eraft_env::timers::Moment;
use eraft_env::trace::Stages;
use eraft_machine::view::{View, ViewError};
use eraft_machine::{Content, StateMachine};
use eraft_proto::admin::Status;
use eraft_proto::raft::{Condition, Identities};
use eraft_raft::{Message, Position, Refusal, RequestId};
use eraft_storage::StorageError;

/// The driver's event queue.
pub(super) struct Inbox<M: StateMachine> {
    receiver: mpsc::Receiver<Event<M>>,
    /// Weak, so that background tasks do not keep the replica running.
    sender: mpsc::WeakSender<Event<M>>,
}

impl<M: StateMachine> Inbox<M> {
    pub fn new(receiver: mpsc::Receiver<Event<M>>, sender: mpsc::WeakSender<Event<M>>) -> Self {
        Self { receiver, sender }
    }

    /// Waits for the next event. Returns `None` once every handle of the replica is dropped. Cancel safe.
    pub async fn recv(&mut self) -> Option<Event<M>> {
        self.receiver.recv().await
    }

    pub fn try_recv(&mut self) -> Option<Event<M>> {
        self.receiver.try_recv().ok()
    }

    /// Runs `task` in the background, and delivers its result to this inbox unless the replica has stopped.
    pub fn spawn(&self, task: impl Future<Output = Event<M>> + Send + 'static) -> JoinHandle<()> {
        let sender = self.sender.clone();
        spawn(async move {
            let event = task.await;
            if let Some(sender) = sender.upgrade() {
                let _ = sender.send(event).await;
            }
        })
    }

    pub fn into_receiver(self) -> mpsc::Receiver<Event<M>> {
        self.receiver
    }
}

/// Allocates the IDs by which the core refers to requests. All kinds of requests share one ascending sequence.
#[derive(Default)]
pub(super) struct RequestIds(u64);

impl RequestIds {
    pub fn allocate(&mut self) -> RequestId {
        self.0 += 1;
        RequestId(self.0)
    }

    /// The number of IDs allocated so far.
    pub fn issued(&self) -> u64 {
        self.0
    }
}

/// The outcome of a proposal or a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision<T> {
    /// The proposal took effect, or the query was answered, at this log index.
    Done(T, Index),
    /// The request was definitely not executed.
    Refused(Denial),
    /// The request may have been executed, or may still be. Names the leader if one is known.
    Unknown(Option<NodeId>),
}

/// The reason why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// This node is not the leader. Names the leader if one is known.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    /// Too many requests are queued.
    #[error("the node is overloaded: too many requests are queued")]
    Overloaded,
    /// Leadership is being transferred to the given node.
    #[error("leadership is being transferred to {0}")]
    Transferring(NodeId),
    /// The deadline passed before the driver admitted the request.
    #[error("the request deadline was exceeded")]
    Deadline,
    /// The node has stopped or is rebuilding its state.
    #[error("this node is unavailable: it has stopped or is rebuilding its state")]
    Unhealthy,
}

impl From<Refusal> for Denial {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotLeader(leader) => Denial::NotLeader(leader),
            Refusal::Transferring(to) => Denial::Transferring(to),
            // The last two refusals occur only for transfers and membership changes, which have their own errors.
            Refusal::Overloaded | Refusal::NotVoter | Refusal::Changing => Denial::Overloaded,
        }
    }
}

/// The reason why a leadership transfer failed. Except after `Stopped`, the transfer is no longer in progress.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader. Names the leader if one is known.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    /// A transfer to the given member is already in progress.
    #[error("a leadership transfer to {0} is already in progress")]
    UnderWay(NodeId),
    /// The target is not a voter.
    #[error("the target is not a voting member of the group")]
    NotVoter,
    /// Too many requests are queued.
    #[error("the node is overloaded: too many requests are queued")]
    Overloaded,
    /// The target did not take over within an election timeout, and this node is still the leader.
    #[error("the target did not take over within an election timeout; the leader is unchanged")]
    GivenUp,
    /// This node stopped before the transfer ended.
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

type Inspect = Box<dyn FnOnce(&dyn View) + Send>;

/// An event in the driver's inbox.
pub(in crate::replica) enum Event<M: StateMachine> {
    /// A peer opened its stream to this node.
    PeerOpened {
        from: NodeId,
    },
    /// A stream on which a peer has acted as the leader has ended. All of its messages precede this event.
    LeaderStreamClosed {
        from: NodeId,
    },
    /// The probe of the leader of `term` has ended.
    LeaderProbed {
        leader: NodeId,
        term: Term,
        is_refused: bool,
    },
    /// A peer knows identities that this node does not.
    Identities(Identities),
    /// Wakes the driver, because this node has learned of a later epoch.
    Fenced,
    /// The checksum of the state as of `index` has been computed for a consistency check.
    SummedUp {
        index: Index,
        recorded: Content,
        read: Result<Content, ViewError>,
    },
    Messages {
        from: NodeId,
        /// The data directory of the sender.
        store: StoreId,
        /// The condition that the sender reports.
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
    /// Runs a short function on the applied state.
    Inspect(Inspect),
    /// A copy of the applied state could not be read.
    Unreadable(ViewError),
    Transfer {
        to: NodeId,
        reply: TransferReply,
    },
    Change {
        change: Change,
        reply: ChangeReply,
    },
    SnapshotOffered {
        from: NodeId,
        term: Term,
        position: Position,
        decision: OfferReply,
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
    /// Rejects the event with `reason`, on a node that is not an active member of a group. The sender may try another
    /// node. Status requests are still answered.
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
            | Event::Inspect(_)
            | Event::Unreadable(_)
            | Event::PeerOpened { .. }
            | Event::LeaderStreamClosed { .. }
            | Event::LeaderProbed { .. }
            | Event::Identities(_)
            | Event::Fenced
            | Event::Messages { .. }
            | Event::SummedUp { .. }
            | Event::SnapshotSent { .. } => {}
        }
    }
}

/// The error that stopped a replica.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReplicaError {
    /// A disk operation failed or found corruption. Nothing further is acknowledged.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The state could not be read. Nothing further is acknowledged.
    #[error("cannot read the state: {0}")]
    View(#[from] ViewError),
    /// The data on disk is inconsistent.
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

/// The reply channel of a proposal or query.
pub(in crate::replica) struct Answer<T>(Box<dyn Recipient<T>>);

impl<T> Answer<T> {
    pub fn then(take: impl FnOnce(Decision<T>, Stages) + Send + 'static) -> Self {
        Self::to(take)
    }

    pub fn to(recipient: impl Recipient<T> + 'static) -> Self {
        Self(Box::new(recipient))
    }

    /// See [`Recipient::has_room`].
    pub fn has_room(&self) -> bool {
        self.0.has_room()
    }

    /// Delivers the outcome.
    pub fn send(self, decision: Decision<T>) {
        self.send_after(Stages::default(), decision);
    }

    /// Like [`Self::send`], with the timestamps of the request's stages.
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

/// Receives the result of a membership change: the ID of the node that it adds, if any.
pub(super) type ChangeReply = oneshot::Sender<Result<Option<NodeId>, ChangeError>>;

/// Receives the result of a leadership transfer: the new leader.
pub(super) type TransferReply = oneshot::Sender<Result<NodeId, TransferError>>;

/// Receives the decision on an offered snapshot: where to write it, or why it is rejected.
pub(super) type OfferReply = oneshot::Sender<Result<SnapshotOrder, String>>;

/// The driver's instructions for receiving an accepted snapshot.
pub(in crate::replica) struct SnapshotOrder {
    /// The name of the store to write.
    pub name: String,
    /// Resolves once a leader of a later term offers its own snapshot. The receiver then aborts this stream after a
    /// shorter idle timeout.
    pub superseded: oneshot::Receiver<()>,
}
