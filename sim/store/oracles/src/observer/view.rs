//! The state of a node as the scenario sees it.

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::Raft;

/// What is known of a running node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// Whether its process runs and has opened its disk.
    pub is_up: bool,
    /// Its term.
    pub term: Term,
    /// Whether it leads.
    pub is_leader: bool,
    /// The leader that it follows.
    pub leader: Option<NodeId>,
    /// The last entry it has applied.
    pub applied: Index,
    /// The last entry of its log.
    pub last: Index,
    /// The entry after which its log begins.
    pub base: Index,
    /// Bytes of the entries of its log.
    pub log_bytes: usize,
}

impl NodeView {
    /// Updates the state after a step.
    pub(super) fn see(&mut self, raft: &Raft) {
        self.term = raft.hard().term;
        self.is_leader = raft.is_leader();
        self.leader = raft.leader();
        let log = raft.log();
        (self.last, self.base, self.log_bytes) = (log.last().index, log.base().index, log.bytes());
    }
}
