//! The messages between peers, and the entries that they replicate.

use std::fmt;

use bytes::Bytes;

use super::membership::Membership;
use crate::types::{Index, Term};

/// A place in the log together with the term of the entry there; two logs that share a position share everything
/// before it (the log matching property, Raft section 5.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Position {
    /// The index of the entry.
    pub index: Index,
    /// The term in which a leader wrote it.
    pub term: Term,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of term {}", self.index, self.term)
    }
}

impl Position {
    /// Whether a log that ends here holds everything that one ending at `other` may have committed: the later
    /// term wins, then the longer log (section 5.4.1).
    pub fn is_up_to_date_with(self, other: Position) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Entry {
    /// Its place, counted from 1 without holes.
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

    /// What the entry costs in memory, on the wire and on disk, roughly: its payload and a fixed overhead.
    pub fn bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES
            + match &self.payload {
                Payload::Noop => 0,
                Payload::Command(command) => command.len(),
                Payload::Membership(membership) => 8 * membership.len(),
            }
    }
}

/// Counted for each entry besides its payload.
pub const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Payload {
    /// The entry with which a leader opens its term, so that it can commit what it inherited (section 8).
    Noop,
    /// A command of the state machine.
    Command(Bytes),
    /// The group's members from here on; in force as soon as it is in the log (dissertation, section 4.1).
    Membership(Membership),
}

/// No group reaches a term or an index of this size, so a peer that names one is broken. Such numbers are refused: the
/// core counts on from what it is told, and would overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

/// A message with the sender's term. In a pre-vote and in its granted reply it is the term asked for.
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
    /// Asks whether the receiver would vote for the sender in this term. Changes nothing at the receiver (dissertation,
    /// section 9.6).
    PreVote {
        /// The end of the sender's log.
        last: Position,
    },
    /// The answer to a pre-vote.
    PreVoteReply {
        /// Whether the sender would vote for the receiver.
        granted: bool,
    },
    /// Asks the receiver for its vote (section 5.2).
    Vote {
        /// The end of the candidate's log.
        last: Position,
        /// True if the leader of the term before has asked the candidate to take over. Then having a leader is no
        /// reason to refuse.
        transfer: bool,
    },
    /// The answer to a request for a vote. A vote is durable at its sender before this message leaves.
    VoteReply {
        /// Whether the sender votes for the receiver.
        granted: bool,
    },
    /// Entries that follow `previous` (section 5.3). An append without entries is a probe.
    Append {
        /// The position just before the entries.
        previous: Position,
        /// Consecutive entries.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The sender's log is the leader's up to `matched`, and durable up to there.
    AppendAccepted {
        /// The last index that is known to match.
        matched: Index,
    },
    /// The sender does not hold `previous`.
    AppendRejected {
        /// The index of the rejected append's previous position, to recognise a stale reply.
        previous: Index,
        /// The term at `previous` in the log of the follower that refuses, and the first index that it holds of that
        /// term; term 0 and the index after its last entry if its log is too short (end of section 5.3).
        conflict: Position,
    },
    /// Tells the followers that the leader is alive.
    Heartbeat {
        /// The commit index, at most what the receiver is known to match.
        commit: Index,
        /// The leader's latest round of reads.
        round: u64,
    },
    /// The sender has got heartbeat `round`. It takes the receiver for its leader, unless it answers in a later term.
    HeartbeatReply {
        /// The round of the heartbeat.
        round: u64,
        /// True if the sender has lost its state and needs a snapshot, even if its log is complete.
        lacks_state: bool,
    },
    /// The leader asks the receiver to take over: to ask for votes at once (dissertation, section 3.10). The leader
    /// sees that it has worked when a message of a later term comes.
    TimeoutNow,
}

impl Body {
    /// Whether the message counts towards a majority. Then it has to come from the data directory that the group has
    /// recorded for its sender.
    pub fn is_counted(&self) -> bool {
        !self.is_request() && *self != Body::TimeoutNow
    }

    /// Whether the receiver answers the message.
    pub fn is_request(&self) -> bool {
        matches!(
            self,
            Body::PreVote { .. } | Body::Vote { .. } | Body::Append { .. } | Body::Heartbeat { .. }
        )
    }
}
