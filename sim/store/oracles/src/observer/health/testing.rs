//! Fixtures for the tests of the availability and resource oracles.

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{
    Base, Body, Config, Effect, Entry, HardState, Input, Log, Membership, Message, Payload, Position, Raft,
    Timer,
};
use eraft_sim_plan::scenario::Scenario;
use eraft_sim_plan::schedule::Plan;

/// Returns a plan of the scenario in `text`.
pub(super) fn plan(text: &str) -> Plan {
    Plan::new(&Scenario::parse("test.toml", text).unwrap(), 0)
}

/// Returns an entry of term 1 with a command of `bytes` bytes.
pub(super) fn entry(index: u64, bytes: usize) -> Entry {
    Entry { index: Index(index), term: Term(1), payload: Payload::Command(vec![0; bytes].into()) }
}

/// Returns the empty log of a group of three.
pub(super) fn empty_log() -> Log {
    Log::new(Base { position: Position::default(), membership: Membership::of([1, 2, 3].map(NodeId)) })
}

pub(super) fn message(from: u64, term: u64, body: Body) -> Input {
    Input::Message { from: NodeId(from), message: Message { term: Term(term), body } }
}

/// A Raft core whose writes complete immediately.
pub(super) struct Node {
    pub raft: Raft,
}

impl Node {
    /// Returns n1 as the leader of term 1, whose first entry n2 has acknowledged.
    pub(super) fn leader() -> Self {
        let raft =
            Raft::new(Config::new(NodeId(1)), HardState::default(), empty_log(), Index(0), &mut Vec::new());
        let mut node = Self { raft };
        node.step(Input::Timeout(Timer::Election));
        node.step(message(2, 1, Body::PreVoteReply { granted: true }));
        node.step(message(2, 1, Body::VoteReply { granted: true }));
        node.step(message(2, 1, Body::AppendAccepted { matched: Index(1) }));
        assert!(node.raft.is_leader() && node.raft.commit() == Index(1));
        node
    }

    pub(super) fn step(&mut self, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.raft.step(input, &mut effects);
        for effect in &effects {
            if let Effect::Persist(persist) = effect {
                self.raft.step(Input::Persisted(persist.id), &mut Vec::new());
            }
        }
        effects
    }
}
