//! The core's inputs and effects, which form its entire contract with the I/O shell that drives it.
//!
//! Effects carry their data and name the write they depend on. A `Send` with `after: Some(id)` must be held
//! until write `id` is durable; all other effects may be executed immediately. Writes are issued and
//! completed in ID order, and the shell reports their completion with [`Input::Persisted`].

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use super::membership::{MemberRecord, Membership};
use super::message::{Entry, Message};
use eraft_base::types::{Index, NodeId, Position, Term};
pub(crate) use eraft_base::types::{RequestId, WriteId};

/// The timers that the core uses. The shell chooses their durations. Re-arming or disarming a timer cancels
/// its previous deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Timer {
    /// The election timeout. A follower or candidate has not heard from a leader in time; a leader checks
    /// that a quorum has responded since the previous check (CheckQuorum).
    Election,
    /// The leader's heartbeat interval.
    Heartbeat,
}

/// The current term and vote, which must survive a crash along with the log (Raft, figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The candidate that this node voted for in that term.
    pub vote: Option<NodeId>,
}

impl HardState {
    /// The initial hard state of node `id` when it joins with an empty disk, after a member in `term` has
    /// confirmed its membership. The node's previous disk may have voted in `term` or earlier. The node
    /// therefore records a vote for itself in `term`, and can only grant votes from the next term on.
    pub fn of_newcomer(id: NodeId, term: Term) -> Self {
        Self { term, vote: (term > Term(0)).then_some(id) }
    }
}

impl fmt::Display for HardState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.vote {
            Some(candidate) => write!(f, "term {} and a vote for {candidate}", self.term),
            None => write!(f, "term {} and no vote", self.term),
        }
    }
}

/// The log's compaction point: the position just before the first retained entry, and the membership there.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Base {
    /// The last compacted entry; zero for a log that starts at index 1.
    pub position: Position,
    /// The membership as of that entry.
    pub membership: Membership,
}

/// One atomic, durable write to the log store. Its parts are applied in field order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Persist {
    /// The id with which [`Input::Persisted`] reports this write.
    pub id: WriteId,
    /// The term and vote, included in every write.
    pub hard: HardState,
    /// The new compaction point. Entries up to and including it are deleted.
    pub base: Option<Base>,
    /// Entries at and after this index are deleted.
    pub truncate: Option<Index>,
    /// Entries to append after the remaining ones.
    pub append: Vec<Entry>,
}

/// An event that the shell reports to the core.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// A timer fired.
    Timeout(Timer),
    /// A message arrived from a peer.
    Message {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A batch of client commands, appended or rejected as a whole.
    Propose(Vec<(RequestId, Bytes)>),
    /// Requests the read index for a linearizable read (ReadIndex).
    Read(RequestId),
    /// Requests a leadership transfer.
    Transfer {
        /// The request.
        id: RequestId,
        /// The transfer target.
        to: NodeId,
    },
    /// Requests a membership change. Changes to the voters go through joint consensus; `outgoing` must be
    /// empty in the request.
    Change {
        /// The request.
        id: RequestId,
        /// The target membership. If the group keeps member records, it must include one for every member.
        to: Membership,
    },
    /// A peer has reported that this node was removed from the group.
    Removed,
    /// All writes up to this one are durable.
    Persisted(WriteId),
    /// The state machine is durable up to `through`, and the shell allows the log to be compacted up to that
    /// index.
    Compact {
        /// The last entry to discard. Capped at the last entry passed to `Apply`.
        through: Index,
    },
    /// A peer that claims to be the leader of `term` offers a snapshot at `position`.
    SnapshotOffered {
        /// The sender.
        from: NodeId,
        /// The sender's term.
        term: Term,
        /// The last entry included in the snapshot.
        position: Position,
    },
    /// An accepted snapshot has been fully received, verified and durably staged next to the current state.
    SnapshotReceived {
        /// The sender.
        from: NodeId,
        /// The sender's term when it offered the snapshot.
        term: Term,
        /// The last entry included in the snapshot, and the membership at that entry.
        base: Base,
    },
    /// A snapshot transfer requested by [`Effect::SendSnapshot`] has finished.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// The index of the snapshot that the receiver installed; `None` if it was rejected or interrupted.
        installed: Option<Index>,
    },
    /// Requests that the store IDs and addresses of all members be recorded in the log. Ignored unless this
    /// node is the leader and no membership change is in progress.
    Identify {
        /// A record for every member.
        records: BTreeMap<NodeId, MemberRecord>,
        /// The member, if any, that has returned with a new, empty data directory.
        replaced: Option<NodeId>,
    },
    /// A follower has lost entries that it acknowledged to this leader, because its disk was restored from an
    /// older copy.
    Forgot {
        /// The follower.
        node: NodeId,
    },
}

/// The reason a proposal, read, leadership transfer or membership change was rejected. A rejected request was
/// definitely not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Refusal {
    /// This node is not the leader. Contains the leader's ID, if known.
    NotLeader(Option<NodeId>),
    /// Too many requests are already pending.
    Overloaded,
    /// Leadership is being transferred to the given member.
    Transferring(NodeId),
    /// The transfer target is not a voter, or the requested membership has no voters.
    NotVoter,
    /// A membership change is in progress, or a newly elected leader cannot yet rule one out.
    Changing,
}

/// An instruction to the shell. The effects of one step are executed in order, except for a `Send` that has to wait for
/// its `after`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Write to the log store.
    Persist(Persist),
    /// Send to a peer.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
        /// Hold the message until this write is durable.
        after: Option<WriteId>,
    },
    /// Apply these entries. They are committed, locally durable, and directly follow the previous batch.
    Apply(Vec<Entry>),
    /// Proposal `id` was appended at `position`. Its outcome is known when that index is applied: the
    /// proposal took effect if the applied entry has the same term, and otherwise never will.
    Proposed {
        /// The proposal.
        id: RequestId,
        /// The index and term of its entry.
        position: Position,
    },
    /// The read may be served from the state at `index` or later.
    ReadReady {
        /// The read.
        id: RequestId,
        /// The read index, which must be applied before the read is served.
        index: Index,
    },
    /// The membership change has started. It is complete once a membership without `outgoing` is committed.
    Changing {
        /// The request.
        id: RequestId,
    },
    /// A leadership transfer has finished.
    TransferEnded {
        /// The request.
        id: RequestId,
        /// True if the transfer timed out and this node is still the leader. False if the target is already
        /// the leader, or if this node has stepped down and an election will decide its successor.
        given_up: bool,
    },
    /// The request was rejected.
    Refused {
        /// The request.
        id: RequestId,
        /// The reason.
        reason: Refusal,
    },
    /// Start (or restart) a timer.
    Arm(Timer),
    /// Stop a timer.
    Disarm(Timer),
    /// Stream a snapshot to a follower that needs compacted entries (InstallSnapshot).
    SendSnapshot {
        /// The follower.
        to: NodeId,
        /// The leader's term, to be included in the offer.
        term: Term,
    },
    /// Receive the offered snapshot and stage it next to the current state.
    AcceptSnapshot {
        /// The sender.
        from: NodeId,
        /// The last entry included in the snapshot.
        position: Position,
    },
    /// Reject the snapshot.
    RefuseSnapshot {
        /// The sender.
        from: NodeId,
        /// The last entry included in the snapshot.
        position: Position,
    },
    /// Durably replace the current state with the received snapshot before executing the next effect.
    InstallSnapshot {
        /// The last entry included in the snapshot, and the membership at that entry.
        base: Base,
    },
    /// Report that a leader has sent an entry that differs from a committed one, which no correct leader does. The core keeps its own entry.
    Contradicted {
        /// The sender.
        leader: NodeId,
        /// The first index at which the entries differ.
        index: Index,
    },
}
