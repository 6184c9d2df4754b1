//! Tells followers of each commit without waiting for the next heartbeat, for services whose followers answer clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::replica::condition::Condition;
use eraft_base::types::{Index, NodeId};
use eraft_raft::{Body, Message, Raft};

pub(super) struct CommitNotices {
    condition: Arc<Condition>,
    /// The commit index that each member has been sent. Regular heartbeats make up for lost messages.
    told: BTreeMap<NodeId, Index>,
}

impl CommitNotices {
    pub fn new(condition: Arc<Condition>) -> Self {
        Self { condition, told: BTreeMap::new() }
    }

    fn is_enabled(&self) -> bool {
        self.condition.announces_commits.load(Ordering::Relaxed)
    }

    /// Records the commit index that `to` learns from `message`.
    pub fn record(&mut self, to: NodeId, message: &Message) {
        let commit = match &message.body {
            _ if !self.is_enabled() => return,
            Body::Heartbeat { commit, .. } => *commit,
            Body::Append { previous, entries, commit } => {
                Index(previous.index.0 + entries.len() as u64).min(*commit)
            }
            _ => return,
        };
        let told = self.told.entry(to).or_default();
        *told = commit.max(*told);
    }

    /// Returns the messages for members that have not been sent the commit index.
    pub fn due(&self, raft: &Raft) -> Vec<(NodeId, Message)> {
        match self.is_enabled() {
            true => raft.commit_notices(|to| self.told.get(&to).copied().unwrap_or_default()),
            false => Vec::new(),
        }
    }
}
