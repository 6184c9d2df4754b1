//! Decides whether the group accepts writes that grow its state. It rejects them once the state has reached the quota,
//! and while disks that it needs for a quorum are low on space. Deletes, session commands and membership changes are
//! still accepted.
//!
//! The leader makes this decision before proposing a request, outside the log, so it never causes replicas to apply an
//! entry differently.

use bytesize::ByteSize;

use super::super::condition::Full;
use super::super::options::ms;
use super::Driver;
use eraft_base::mutants::planted;
use eraft_base::types::NodeId;
use eraft_machine::StateMachine;
use eraft_raft::quorum::is_quorum;

/// Part of the error for a write to a full group. The simulator and the torture tool recognize the error by this text.
const DELETES_ONLY: &str = "takes only deletes";

/// A group that has reached its quota takes writes again once one part in this many of the quota is free.
const QUOTA_PARTS: u64 = 20;

/// Whether a state of `bytes` has reached `quota`, or has not left it yet.
fn is_reached(bytes: u64, quota: u64, was_reached: bool) -> bool {
    quota != 0 && bytes >= if was_reached { quota - quota / QUOTA_PARTS } else { quota }
}

impl<M: StateMachine> Driver<M> {
    /// Re-evaluates the decision, if this replica is the leader.
    pub(super) fn look_at_room(&mut self) {
        if !self.raft.is_leader() {
            return;
        }
        let before = self.condition.full();
        let mut after = self.why_full(before.as_ref());
        planted!(self.raft.config().mutants, RoomStaysShort => after = after.or_else(|| before.clone()));
        match (&before, &after) {
            (None, Some(full)) => {
                tracing::warn!(target: "eraft::node", node = %self.identity.id, "{}", full.why);
            }
            (Some(_), None) => {
                tracing::info!(target: "eraft::node", node = %self.identity.id, "the group accepts all writes again");
            }
            _ => {}
        }
        if before != after {
            self.condition.set_full(after);
        }
    }

    /// The disks come first: a full one also stops shards that move here, and the quota does not.
    fn why_full(&self, before: Option<&Full>) -> Option<Full> {
        self.why_disks_are_full().or_else(|| {
            let (bytes, quota) = (self.state.now().content.bytes, self.options.quota_bytes);
            let is_full = is_reached(bytes, quota, before.is_some_and(|full| !full.is_disk));
            is_full.then(|| Full {
                why: format!(
                    "the group {DELETES_ONLY}: its keys and values have reached the --quota of {}",
                    ByteSize(quota)
                ),
                is_disk: false,
            })
        })
    }

    fn why_disks_are_full(&self) -> Option<Full> {
        let membership = self.raft.membership();
        let voters = membership.voters.union(&membership.outgoing);
        let short = voters.filter_map(|node| Some(format!("{node} has {}", self.no_room_at(*node)?)));
        let short: Vec<String> = short.collect();
        if short.is_empty()
            || is_quorum(membership, |node| self.no_room_at(node).is_none() && self.counts(node))
        {
            return None;
        }
        let why = format!("the group {DELETES_ONLY}: {}", short.join(", "));
        Some(Full { why, is_disk: true })
    }

    /// The reason why a member's disk is low on space, if it is.
    fn no_room_at(&self, node: NodeId) -> Option<String> {
        let told = match self.conditions.get(&node) {
            _ if node == self.identity.id => self.condition.told()?.no_room,
            Some((store, condition)) if self.raft.knows(node, *store) => condition.no_room.clone(),
            _ => return None,
        };
        Some(told).filter(|why| !why.is_empty())
    }

    /// Whether a member answers. Those that a new leader has not heard yet count, too.
    fn counts(&self, node: NodeId) -> bool {
        let leads = self.surroundings.clock.now().since(self.leads_since);
        self.answers(node) || leads <= ms(2 * self.options.election_timeout_ms.1)
    }

    /// Why the group takes only what frees room, if this replica leads.
    pub(super) fn full(&self) -> Option<Full> {
        self.condition.full().filter(|_| self.raft.is_leader())
    }

    /// What an operator should know of this replica.
    pub(super) fn notice(&self) -> String {
        let full = self.full();
        let no_room =
            self.no_room_at(self.identity.id).filter(|_| full.as_ref().is_none_or(|full| !full.is_disk));
        let no_room = no_room.map(|why| {
            format!(
                "this node has {why}; free up space or enlarge the disk, because the node exits when its disk \
                 is full"
            )
        });
        let members = Some(self.membership_state.notice(self.surroundings.clock.now()));
        let concern = self.raft.is_leader().then(|| self.condition.concern());
        let full = full.map(|full| full.why);
        let notices = [members, self.outdated(), full, no_room, self.found(), self.damage(), concern];
        let notices: Vec<String> =
            notices.into_iter().flatten().filter(|notice| !notice.is_empty()).collect();
        notices.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::is_reached;

    #[test]
    fn a_quota_is_left_a_little_below_where_it_was_reached() {
        assert!(!is_reached(99, 100, false) && is_reached(100, 100, false));
        assert!(is_reached(95, 100, true) && !is_reached(94, 100, true));
        assert!(!is_reached(u64::MAX, 0, false), "0 is no quota");
    }

    #[test]
    fn deletes_only_error_text_is_stable() {
        assert_eq!(super::DELETES_ONLY, "takes only deletes");
    }
}
