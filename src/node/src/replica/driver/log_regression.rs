//! Detects log regression: a follower has lost acknowledged entries because an operator restored an older copy of its
//! data directory.
//!
//! A leader never resends entries that a member has acknowledged, so such a member would reject every AppendEntries for
//! the rest of that leader's term. A single rejection may be a delayed old message, so only persistent rejections
//! count.

use std::collections::BTreeMap;

use super::super::options::ms;
use super::Driver;
use eraft_base::types::{Index, NodeId};
use eraft_env::timers::Moment;
use eraft_machine::StateMachine;
use eraft_raft::{Body, Input, Role};

/// A member counts as having lost entries once it has refused them for this many of the longest election timeouts …
const REFUSED_FOR_TIMEOUTS: u64 = 4;

/// … in at least this many messages.
const REFUSALS_MIN: u32 = 10;

/// For each member, its refusals of entries that it had acknowledged: the last such entry, the time of the first refusal, and
/// their number.
#[derive(Default)]
pub(super) struct LogRegression(BTreeMap<NodeId, (Index, Moment, u32)>);

impl<M: StateMachine> Driver<M> {
    /// Looks whether `body`, a message of the member `from`, refuses entries that the member has acknowledged to this leader,
    /// and goes back to where its log ends if it does not stop doing so.
    pub(super) fn look_whether_it_forgot(&mut self, from: NodeId, body: &Body) {
        let (Body::AppendRejected { previous, .. }, Role::Leader(leader)) = (body, self.raft.role()) else {
            return;
        };
        let matched = leader.progress.get(&from).map(|progress| progress.matched);
        let Some(matched) = matched.filter(|matched| previous <= matched) else { return };
        let now = self.surroundings.clock.now();
        let (acknowledged, since, refusals) = self.log_regression.0.entry(from).or_insert((matched, now, 0));
        if *acknowledged != matched {
            (*acknowledged, *since, *refusals) = (matched, now, 0);
        }
        *refusals += 1;
        if *refusals < REFUSALS_MIN
            || now.since(*since) < ms(REFUSED_FOR_TIMEOUTS * self.options.election_timeout_ms.1)
        {
            return;
        }
        self.log_regression.0.remove(&from);
        tracing::warn!(
            target: "eraft::node", node = %self.identity.id, member = %from, acknowledged = matched.0,
            "log regression: the member lost acknowledged entries, probably because an older copy of its data \
             directory was restored, and the leader is resending them. Until it has caught up, a failure of \
             other members can lose committed writes. Move the restored directory aside and start the member \
             with an empty one instead"
        );
        self.step(Input::Forgot { node: from });
    }
}
