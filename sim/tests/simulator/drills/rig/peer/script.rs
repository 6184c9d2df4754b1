//! The behavior of a scripted peer, and its observations.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{Index, Term};
use eraft_proto::admin::{self, transfer_reply};
use eraft_proto::raft as pb;
use eraft_proto::raft::batch::Content;
use eraft_raft::{Body, Entry, Message, Payload, Position};
use tokio::sync::Notify;
use tonic::Code;

use super::Outgoing;

/// Common ways to respond to Raft messages. The fields of [`Script`] allow others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conduct {
    Silent,
    /// Grants every vote and accepts every entry, also after a gap.
    Follower,
    /// Grants every vote, but has an empty log and never completes a snapshot.
    Lagging,
}

/// How a peer responds to the calls of the operator's tools.
#[derive(Clone, Debug)]
pub enum Behavior {
    Fail(Code),
    Hang,
    /// Responds to a transfer with this outcome, and to other calls with an empty message.
    Respond(Option<transfer_reply::Outcome>),
}

impl Default for Behavior {
    fn default() -> Self {
        Self::Fail(Code::Unavailable)
    }
}

/// Computes the response to a discovery request.
pub type Discovery = Box<dyn Fn(&pb::Newcomer) -> Result<Content, Code> + Send>;

/// One batch of messages from the node.
#[derive(Clone, Debug)]
pub struct Received {
    pub at: Duration,
    pub bodies: Vec<Body>,
    pub timing: Option<pb::Timing>,
}

/// By default, a peer is a healthy follower with an empty log that grants every vote and answers no other call.
#[derive(Default)]
pub struct Script {
    // Raft messages.
    pub ignores_entries: bool,
    pub ignores_heartbeats: bool,
    pub ignores_elections: bool,
    /// Whether it rejects all entries, as if its log were empty.
    pub rejects_entries: bool,
    /// Whether it asks for a snapshot in every heartbeat reply.
    pub lacks_state: bool,
    /// The last index of its log.
    pub last: u64,
    /// The condition that it adds to every batch.
    pub condition: pb::Condition,

    // Streams over gRPC.
    /// The first message of its streams.
    pub hello: pb::Hello,
    /// If set, the peer closes the node's streams with this error.
    pub rejection: Option<String>,

    // Streams of a peer that is attached to the network.
    pub refuses_connections: bool,
    /// Whether snapshot streams come from the node. Otherwise they go to it.
    pub receives_snapshots: bool,

    // Other calls.
    /// `None` makes the peer unavailable for discovery.
    pub discovery: Option<Discovery>,
    /// If this is `None`, status requests follow `behavior` too.
    pub status: Option<admin::Status>,
    /// If set, each status request waits for a notification.
    pub status_gate: Option<Arc<Notify>>,
    pub behavior: Behavior,

    // Observations.
    pub received: Vec<Received>,
    /// The highest term so far.
    pub term: Term,
    /// The commands that the peer has accepted, by log index.
    pub commands: BTreeMap<Index, Bytes>,
    /// The condition in the node's last batch.
    pub node_condition: pb::Condition,
    /// The hello of each stream for Raft messages.
    pub hellos: Vec<pb::Hello>,
    pub snapshot_hellos: Vec<pb::Hello>,
    pub discovery_requests: u64,
    /// The error with which the node closed the last stream that the peer has opened.
    pub closed_with: Option<String>,
    /// The times at which the node began to open a stream for Raft messages, if the peer is attached.
    pub dials: Vec<Duration>,
    /// The snapshot streams that the node has opened, if the peer is attached.
    pub snapshots: VecDeque<Outgoing>,
}

impl Script {
    /// Makes the peer ignore all Raft messages, or answer them again.
    pub fn set_silent(&mut self, is_silent: bool) {
        self.ignores_entries = is_silent;
        self.ignores_heartbeats = is_silent;
        self.ignores_elections = is_silent;
    }

    pub(super) fn set_conduct(&mut self, conduct: Conduct) {
        self.set_silent(conduct == Conduct::Silent);
        self.rejects_entries = conduct == Conduct::Lagging;
        if conduct == Conduct::Follower {
            self.last = u64::MAX;
        }
    }

    pub(super) fn reply(&mut self, request: &Message) -> Option<Message> {
        // The term of a pre-vote has not begun yet.
        if !matches!(request.body, Body::PreVote { .. }) {
            self.term = self.term.max(request.term);
        }
        let body = match &request.body {
            Body::PreVote { .. } if !self.ignores_elections => Body::PreVoteReply { granted: true },
            Body::Vote { .. } if !self.ignores_elections => Body::VoteReply { granted: true },
            Body::Heartbeat { round, .. } if !self.ignores_heartbeats => {
                Body::HeartbeatReply { round: *round, lacks_state: self.lacks_state }
            }
            Body::Append { previous, entries, .. } if !self.ignores_entries => {
                self.append(previous.index, entries)
            }
            _ => return None,
        };
        Some(Message { term: request.term, body })
    }

    fn append(&mut self, previous: Index, entries: &[Entry]) -> Body {
        if self.rejects_entries {
            return rejection_of(previous, 0);
        }
        if previous.0 > self.last {
            return rejection_of(previous, self.last);
        }
        for entry in entries {
            if let Payload::Command(command) = &entry.payload {
                self.commands.insert(entry.index, command.clone());
            }
        }
        let matched = previous.0 + entries.len() as u64;
        self.last = self.last.max(matched);
        Body::AppendAccepted { matched: Index(matched) }
    }
}

/// The response to the entries after `previous`, from a follower whose log ends at the index `last`.
pub fn rejection_of(previous: Index, last: u64) -> Body {
    Body::AppendRejected { previous, conflict: Position { index: Index(last + 1), term: Term(0) } }
}
