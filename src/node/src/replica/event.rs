//! The events that other tasks send to the driver, and the channels for its replies.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::machine::{AnyAnswer, AnyQuery, AnyReply};
use super::members::{Change, ChangeError};
use super::options::Tuning;
use super::outcome::{Decision, Denial, TransferError};
use super::space::{Remedy, Shortage};
use super::stores::state::StateCopy;
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::timers::Moment;
use eraft_env::trace::Stages;
use eraft_machine::StateDigest;
use eraft_machine::view::{View, ViewError};
use eraft_proto::admin::Status;
use eraft_proto::raft::{Condition, Identities};
use eraft_raft::{Base, Message, Position};
use eraft_storage::{StorageError, Store};

type Inspect = Box<dyn FnOnce(&dyn View) + Send>;

/// An event in the driver's inbox.
pub(super) enum Event {
    /// A peer opened its stream to this node.
    PeerOpened {
        from: NodeId,
    },
    /// A part of a large batch has arrived, and the peer's last event was at least a heartbeat interval ago.
    BatchArriving {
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
        recorded: StateDigest,
        read: Result<StateDigest, ViewError>,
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
        reply: Answer<AnyReply>,
    },
    Query {
        query: AnyQuery,
        stale: bool,
        deadline: Moment,
        reply: Answer<AnyAnswer>,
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
    /// Ends the incoming snapshot stream, like `SnapshotReceived`. The reply is the remedy that the driver has chosen.
    SnapshotTooLarge {
        shortage: Box<Shortage>,
        obsolete_stores: Vec<String>,
        reply: oneshot::Sender<Remedy>,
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

impl Event {
    /// Rejects the event with `reason`, on a node that is not an active member of a group. The sender may try another
    /// node. Status requests are still answered.
    pub(super) fn reject(self, reason: &str, status: impl FnOnce() -> Status) {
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
            | Event::SnapshotTooLarge { .. }
            | Event::Inspect(_)
            | Event::Unreadable(_)
            | Event::PeerOpened { .. }
            | Event::BatchArriving { .. }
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
pub(super) struct Answer<T>(Box<dyn Recipient<T>>);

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
pub(super) struct SnapshotOrder {
    /// The name of the store to write.
    pub name: String,
    /// The store that the snapshot will replace.
    pub current: StateStore,
    /// Resolves once a leader of a later term offers its own snapshot. The receiver then aborts this stream after a
    /// shorter idle timeout.
    pub superseded: oneshot::Receiver<()>,
}

/// The store that holds a replica's state.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StateStore {
    pub number: u64,
    /// The size of its keys and values.
    pub content_bytes: u64,
    /// The size of the committed entries that it has yet to store. The node cannot refuse them, so their space is not free.
    pub unflushed_bytes: u64,
}

/// A complete, verified and durable snapshot beside the current state.
pub(in crate::replica) struct Staged {
    /// The sender's term in its offer.
    pub term: Term,
    /// The last entry that the snapshot covers, and the membership at that entry.
    pub base: Base,
    /// The name of the store that holds it.
    pub name: String,
    /// The store.
    pub store: Arc<dyn Store>,
}

/// The reason why a snapshot was not delivered.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::replica) enum SendError {
    /// The receiver or the way to it failed.
    #[error("{0}")]
    Stream(String),
    /// This node's state cannot be read.
    #[error("cannot read the state: {0}")]
    Unreadable(ViewError),
}
