//! Detects log regression: a follower has lost acknowledged entries because an operator restored an older copy of its
//! data directory.
//!
//! A leader never resends entries that a member has acknowledged, so such a member would reject every AppendEntries for
//! the rest of that leader's term. A single rejection may be a delayed old message, so only persistent rejections
//! count.
//!
//! The member itself notices the regression at the leader's first heartbeat. Until it has the entries again, it supports no candidate
//! that lacks them, including itself, because its vote would no longer protect them. That finding is durable, because
//! the leader, which alone could repeat it, may be down after the member's next start.

use std::collections::BTreeMap;

use super::context::Context;
use crate::replica::stores::findings;
use eraft_base::types::{Index, NodeId};
use eraft_env::timers::Moment;
use eraft_raft::{Body, Input, Message, Raft, Role};
use eraft_storage::StorageError;

/// The minimum duration of the rejections, in maximum election timeouts.
const REJECTED_FOR_TIMEOUTS: u64 = 4;

/// The minimum number of rejections.
const REJECTIONS_MIN: u32 = 10;

/// A series of rejections during which the follower's match index has not changed.
struct Rejections {
    matched: Index,
    since: Moment,
    count: u32,
}

/// Counts, for each follower, its rejections of entries that it has already acknowledged to this leader.
pub(super) struct LogRegression {
    rejections: BTreeMap<NodeId, Rejections>,
    /// The highest committed entry that this node is known to have lost.
    lost: Option<Index>,
    /// The value of `lost` that is on disk.
    stored: Option<Index>,
}

impl LogRegression {
    pub fn new(stored: Option<Index>) -> Self {
        Self { rejections: BTreeMap::new(), lost: stored, stored }
    }

    /// Starts afresh. A node that lacks entries leads only without votes, as after a forced recovery, which gives those entries up.
    pub fn became_leader(&mut self) {
        self.rejections.clear();
        self.lost = None;
    }

    /// Durably records that this node has lost entries, or has them again.
    pub async fn store(&mut self, raft: &Raft, context: &Context) -> Result<(), StorageError> {
        self.lost.take_if(|lost| raft.commit().min(raft.durable()) >= *lost);
        if self.lost != self.stored {
            findings::write_lost(&*context.volume, self.lost).await?;
            self.stored = self.lost;
        }
        Ok(())
    }

    /// Tells operators why this node withholds its vote.
    pub fn notice(&self, raft: &Raft) -> Option<String> {
        let lost = self.lost.filter(|lost| raft.log().last().index < *lost)?;
        Some(format!(
            "this node has lost entries up to {lost} that it had acknowledged, and votes only for members that have them. It \
             catches up from such a member. If none is left, force a recovery with `eraft data recover`"
        ))
    }

    /// Inspects a message from a follower. If it confirms a regression, returns the input that makes the core resend
    /// the lost entries.
    pub fn check(
        &mut self,
        from: NodeId,
        message: &Message,
        raft: &Raft,
        context: &Context,
    ) -> Option<Input> {
        self.check_own_log(message, raft, context);
        let (Body::AppendRejected { previous, .. }, Role::Leader(leader)) = (&message.body, raft.role())
        else {
            return None;
        };
        let matched = leader.progress.get(&from)?.matched;
        if *previous > matched {
            return None;
        }
        let now = context.now();
        let new_series = || Rejections { matched, since: now, count: 0 };
        let rejections = self.rejections.entry(from).or_insert_with(new_series);
        if rejections.matched != matched {
            *rejections = new_series();
        }
        rejections.count += 1;
        if rejections.count < REJECTIONS_MIN
            || now.since(rejections.since) < context.election_timeouts(REJECTED_FOR_TIMEOUTS)
        {
            return None;
        }
        self.rejections.remove(&from);
        tracing::warn!(
            target: "eraft::node", node = %context.id, member = %from, acknowledged = matched.0,
            "log regression: the member lost acknowledged entries, probably because an older copy of its data \
             directory was restored, and the leader is resending them"
        );
        Some(Input::Forgot { node: from })
    }

    /// Whether `message` asks for votes for a log that lacks entries which this node has lost. Those entries are committed, so
    /// dropping the message stops no candidate that could rightly win.
    pub fn endangers_lost_entries(&self, message: &Message) -> bool {
        matches!(message.body, Body::PreVote { last } | Body::Vote { last, .. } if Some(last.index) < self.lost)
    }

    /// Notes a heartbeat whose commit index is beyond the log. A leader sends only indexes that this node has acknowledged.
    fn check_own_log(&mut self, message: &Message, raft: &Raft, context: &Context) {
        if let Body::Heartbeat { commit, .. } = message.body
            && message.term >= raft.hard().term
            && commit > raft.log().last().index.max(self.lost.unwrap_or_default())
        {
            self.lost = Some(commit);
            tracing::warn!(
                target: "eraft::node", node = %context.id, index = commit.0,
                "log regression: this node lacks entries that it has acknowledged, and votes only for members that have them"
            );
        }
    }
}
