//! The states and transitions of the Raft group model.

use eraft_base::types::{NodeId, Term};
use eraft_raft::{Body, Message, Raft};

use super::bounds::Bounds;
use super::judge::Ghost;
use super::shared::Shared;
use crate::core::node::Node;

/// How a step ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The node keeps running.
    Lives,
    /// The node loses power after this many of its pending writes have completed, and restarts.
    Dies(usize),
}

/// An in-flight message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Packet {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) message: Message,
}

impl Packet {
    /// Whether this is the vote of `from` for `candidate` in `term`.
    pub(super) fn is_vote(&self, from: NodeId, candidate: NodeId, term: Term) -> bool {
        (self.from, self.to) == (from, candidate)
            && self.message == Message { term, body: Body::VoteReply { granted: true } }
    }

    pub(super) fn is_of_pre_vote(&self) -> bool {
        matches!(self.message.body, Body::PreVote { .. } | Body::PreVoteReply { .. })
    }
}

/// A state of the group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) nodes: Vec<Shared<Node>>,
    /// The messages, each once, in the order of their ranks.
    pub(super) network: Vec<Shared<Packet>>,
    pub(super) spent: Bounds,
    /// How many nodes have acted.
    pub(super) acted: usize,
    pub(super) ghost: Shared<Ghost>,
}

/// A transition: an event at one node, optionally followed by a crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub(super) node: NodeId,
    pub(super) event: Event,
    pub(super) fate: Fate,
}

/// An event at a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message arrives.
    Deliver(Shared<Packet>),
    /// Its next write completes.
    Persist,
    /// The node's election timer fires. In a coarse model, the given peers reply to its PreVote request in
    /// the same step.
    Election(Answering),
    /// The node gets evidence, true or false, that its leader is down.
    Suspect,
    /// Its heartbeat timer fires.
    Heartbeat,
    /// A client proposes.
    Propose,
    /// A client reads.
    Read,
    /// An operator requests a leadership transfer to this node.
    Transfer(NodeId),
    /// An operator requests the membership change.
    Change,
    /// No event; the step consists only of its `Fate`.
    Nothing,
}

/// The peers whose pre-votes reach a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answering {
    /// No peer answers within this step; answers may still arrive in steps of their own.
    Nobody,
    /// One peer replies.
    One(NodeId),
    /// All peers reply. During a membership change, one reply may not be enough.
    All,
}

impl State {
    /// The nodes that run.
    pub(super) fn cores(&self) -> impl Iterator<Item = &Raft> {
        self.nodes.iter().filter_map(|node| node.raft.as_ref())
    }

    pub(super) fn leaders(&self) -> impl Iterator<Item = &Raft> {
        self.cores().filter(|raft| raft.is_leader())
    }

    /// The violation in this state, if there is one.
    pub fn broken(&self) -> Option<(&'static str, &str)> {
        self.ghost.broken()
    }

    pub(super) fn send(&mut self, packet: Packet) {
        let packet = Shared::new(packet);
        if let Err(at) = self.network.binary_search_by_key(&packet.rank(), Shared::rank) {
            self.network.insert(at, packet);
        }
    }
}
