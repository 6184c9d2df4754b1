//! A leader's failure detector: records when it last heard from each member.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::Context;
use eraft_base::types::{NodeId, StoreId};
use eraft_env::timers::Moment;
use eraft_raft::{Membership, Raft};

/// A member is reachable if a message from it arrived within this many maximum election timeouts.
const REACHABLE_WITHIN_TIMEOUTS: u64 = 2;

/// The members' activity since this node last became the leader.
#[derive(Default)]
pub(super) struct Liveness {
    leader_since: Moment,
    /// The time of each member's last message from its recorded data directory.
    last_heard: BTreeMap<NodeId, Moment>,
    /// The time of each member's last message from a data directory that the group has retired.
    last_heard_retired: BTreeMap<NodeId, Moment>,
}

impl Liveness {
    pub fn new(leader_since: Moment) -> Self {
        Self { leader_since, ..Self::default() }
    }

    /// Records a message from `node`, which is running on the data directory `store`.
    pub fn record(&mut self, node: NodeId, store: StoreId, raft: &Raft, context: &Context) {
        let now = context.now();
        if raft.knows(node, store) {
            self.last_heard.insert(node, now);
        } else if self.last_heard_retired.insert(node, now).is_none() {
            tracing::warn!(target: "eraft::node", node = %context.id, "{}", retired_notice(node));
        }
    }

    /// Whether `node` is this node or has sent a message recently.
    pub fn is_reachable(&self, node: NodeId, context: &Context) -> bool {
        node == context.id || self.last_heard.get(&node).is_some_and(|heard| is_recent(*heard, context))
    }

    /// Like [`Self::is_reachable`], but true for all members while the leader is too new to have heard from them.
    pub fn may_be_reachable(&self, node: NodeId, context: &Context) -> bool {
        let is_new_leader = is_recent(self.leader_since, context);
        self.is_reachable(node, context) || is_new_leader
    }

    /// The time since the last message from the recorded data directory of `node`, or else since the election.
    pub fn silence(&self, node: NodeId, now: Moment) -> Duration {
        now.since(self.last_heard.get(&node).copied().unwrap_or(self.leader_since))
    }

    /// Tells operators which members are running on a retired data directory.
    pub fn notice(&self, membership: &Membership, context: &Context) -> Option<String> {
        let members = membership.members();
        let notices: Vec<String> = self
            .last_heard_retired
            .iter()
            .filter(|(node, heard)| members.contains(node) && is_recent(**heard, context))
            .map(|(node, _)| retired_notice(*node))
            .collect();
        (!notices.is_empty()).then(|| notices.join("; "))
    }
}

fn is_recent(moment: Moment, context: &Context) -> bool {
    context.now().since(moment) <= context.election_timeouts(REACHABLE_WITHIN_TIMEOUTS)
}

fn retired_notice(node: NodeId) -> String {
    format!(
        "{node} is running on a data directory that the group has retired, and counts as unavailable; stop \
         it, move that directory aside, and restart it"
    )
}
