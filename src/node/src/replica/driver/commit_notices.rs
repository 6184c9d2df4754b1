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

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use eraft_base::types::Term;
    use eraft_raft::{Base, Config, Effect, HardState, Input, Log, Membership, Timer};

    #[test]
    fn commit_notice_goes_once_to_each_member_that_has_the_entry() {
        let base = Base { position: Default::default(), membership: Membership::of([1, 2, 3].map(NodeId)) };
        let (config, log) = (Config::new(NodeId(1)), Log::new(base));
        let mut raft = Raft::new(config, HardState::default(), log, Index(0), &mut Vec::new());
        let from =
            |node, body| Input::Message { from: NodeId(node), message: Message { term: Term(1), body } };
        let step = |raft: &mut Raft, input| {
            let mut effects = Vec::new();
            raft.step(input, &mut effects);
            while let Some(effect) = effects.pop() {
                if let Effect::Persist(persist) = effect {
                    raft.step(Input::Persisted(persist.id), &mut effects);
                }
            }
        };
        step(&mut raft, Input::Timeout(Timer::Election));
        step(&mut raft, from(2, Body::PreVoteReply { granted: true }));
        step(&mut raft, from(2, Body::VoteReply { granted: true }));
        let mut notices = CommitNotices::new(Arc::default());
        for member in [2, 3] {
            step(&mut raft, from(member, Body::AppendAccepted { matched: Index(1) }));
            assert_eq!(notices.due(&raft).is_empty(), !notices.is_enabled());
            notices.condition.announces_commits.store(true, Ordering::Relaxed);
            let notice = Message { term: Term(1), body: Body::Heartbeat { commit: Index(1), round: 0 } };
            assert_eq!(notices.due(&raft), [(NodeId(member), notice.clone())]);
            notices.record(NodeId(member), &notice);
        }
        assert_eq!(notices.due(&raft), []);
    }
}
