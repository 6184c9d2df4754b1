//! Raft messages and log entries.

use bytes::Bytes;

use super::membership::Membership;
use eraft_base::types::{Index, Position, Term};

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Entry {
    /// The entry's index. Indexes are contiguous and start at 1.
    pub index: Index,
    /// The term of the leader that wrote it.
    pub term: Term,
    /// The content.
    pub payload: Payload,
}

impl Entry {
    /// The entry's index and term.
    pub fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }

    /// The entry's approximate size in memory, on the wire and on disk: its payload plus a fixed overhead.
    pub fn bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES
            + match &self.payload {
                Payload::Noop => 0,
                Payload::Command(command) => command.len(),
                Payload::Membership(membership) => 8 * membership.len(),
            }
    }
}

/// The fixed overhead added to each entry's payload size.
pub const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Payload {
    /// The no-op entry that a new leader appends so that it can commit entries of earlier terms (section 8).
    Noop,
    /// A command of the state machine.
    Command(Bytes),
    /// A new membership, which takes effect as soon as it is appended (dissertation, section 4.1).
    Membership(Membership),
}

/// An upper bound on terms and indexes. No real group reaches it, so a peer that sends such a number is
/// faulty. The message is rejected because the core increments the numbers it receives and could overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

/// A message with the sender's term. A PreVote request and a granted PreVote reply carry the proposed term
/// instead.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Message {
    /// The sender's term.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Body {
    /// PreVote: asks whether the receiver would vote for the sender in the message's term. Does not change
    /// the receiver's state (dissertation, section 9.6).
    PreVote {
        /// The position of the sender's last entry.
        last: Position,
    },
    /// The reply to a PreVote request.
    PreVoteReply {
        /// Whether the sender would vote for the receiver.
        granted: bool,
    },
    /// RequestVote (section 5.2).
    Vote {
        /// The position of the candidate's last entry.
        last: Position,
        /// True if the election results from a leadership transfer. The receiver may then grant its vote even
        /// though it is hearing from a leader.
        transfer: bool,
    },
    /// The reply to RequestVote. Sent only after the vote is durable.
    VoteReply {
        /// Whether the sender votes for the receiver.
        granted: bool,
    },
    /// AppendEntries (section 5.3). A message without entries is a probe.
    Append {
        /// The position just before the entries (`prevLogIndex` and `prevLogTerm`).
        previous: Position,
        /// Consecutive entries.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// AppendEntries succeeded: the sender's log matches the leader's and is durable up to `matched`.
    AppendAccepted {
        /// The last index that is known to match.
        matched: Index,
    },
    /// AppendEntries failed: the sender's log does not contain `previous`.
    AppendRejected {
        /// The `prevLogIndex` of the rejected request, used to detect stale replies.
        previous: Index,
        /// The conflict hint: the follower's term at `previous` and its first index of that term. If the
        /// follower's log is too short, term 0 and the index after its last entry (end of section 5.3).
        conflict: Position,
    },
    /// Tells the followers that the leader is alive.
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: Index,
        /// The leader's latest ReadIndex round.
        round: u64,
    },
    /// The reply to a heartbeat. Confirms the receiver's leadership unless it carries a higher term.
    HeartbeatReply {
        /// The round of the heartbeat, or 0 if the heartbeat was from an earlier term.
        round: u64,
        /// True if the sender has lost its state and needs a snapshot, even if its log is complete.
        lacks_state: bool,
    },
    /// Tells the target of a leadership transfer to start an election immediately (dissertation, section
    /// 3.10). There is no reply; the leader learns of success from a message with a higher term.
    TimeoutNow,
}

impl Body {
    /// Whether the message counts towards a quorum. If so, it must come from the store ID recorded for its
    /// sender.
    pub fn is_counted(&self) -> bool {
        !self.is_request() && *self != Body::TimeoutNow
    }

    /// Whether the message expects a reply.
    pub fn is_request(&self) -> bool {
        matches!(
            self,
            Body::PreVote { .. } | Body::Vote { .. } | Body::Append { .. } | Body::Heartbeat { .. }
        )
    }
}
