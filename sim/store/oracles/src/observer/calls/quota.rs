//! Tracks when a leader may and when it must reject writes because of the quota, for api.refusal.
//!
//! A leader compares the size of its clients' pairs with the quota at least once per heartbeat. Once the state has reached the quota, the leader
//! rejects writes until 5% of the quota is free.

use std::collections::BTreeMap;

use eraft_base::types::{NodeId, Term};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::exemptions::Exemption;

use super::Moment;

/// The quota state of all nodes.
pub struct Quota {
    bytes: u64,
    nodes: BTreeMap<NodeId, Node>,
    /// The last moment at which a node stopped being allowed to reject writes.
    allowed_until: Moment,
    /// The number of groups that are low on disk space.
    low_on_space: i64,
}

#[derive(Default)]
struct Node {
    bytes: u64,
    term: Option<Term>,
    /// Whether the state has reached the quota, and no heartbeat has followed with enough free space.
    may_be_full: bool,
    /// The heartbeat since which the leader has been full.
    full_since: Option<Moment>,
}

impl Node {
    fn may_reject(&self) -> bool {
        self.term.is_some() && self.may_be_full
    }
}

impl Quota {
    /// Creates the state for a quota of `bytes`; 0 means no quota.
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            bytes: if bytes == 0 { u64::MAX } else { bytes },
            nodes: BTreeMap::new(),
            allowed_until: 0,
            low_on_space: 0,
        }
    }

    pub(super) fn set_low_on_space(&mut self, is_low: bool, now: Moment) {
        self.low_on_space += if is_low { 1 } else { -1 };
        self.allowed_until = now;
    }

    /// Records the size of the state of `node`.
    pub(super) fn resized(&mut self, node: NodeId, bytes: u64) {
        let node = self.nodes.entry(node).or_default();
        node.bytes = bytes;
        node.may_be_full |= bytes >= self.bytes;
        node.full_since = node.full_since.filter(|_| bytes >= self.bytes - self.bytes / 20);
    }

    /// Records a step of `node`, after which it leads in `term`, or does not lead.
    pub(super) fn stepped(&mut self, node: NodeId, term: Option<Term>, is_heartbeat: bool, now: Moment) {
        let node = self.nodes.entry(node).or_default();
        if node.may_reject() {
            self.allowed_until = now;
        }
        if std::mem::replace(&mut node.term, term) != term {
            node.full_since = None;
        }
        if is_heartbeat && term.is_some() {
            node.may_be_full &= node.bytes >= self.bytes - self.bytes / 20;
            node.full_since = node.full_since.or((node.bytes >= self.bytes).then_some(now));
        }
    }

    /// Whether some leader was allowed to reject a write since `begun`.
    pub fn may_reject_since(&self, begun: Moment) -> bool {
        Exemption::FullGroup.applies(self.low_on_space > 0)
            || self.allowed_until >= begun
            || self.nodes.values().any(Node::may_reject)
    }

    /// Returns the leader of `term` at `place` if it has had to reject writes ever since `begun`.
    pub(super) fn full_leader(&self, place: Place, term: Term, begun: Moment) -> Option<NodeId> {
        let is_full =
            |node: &Node| node.term == Some(term) && node.full_since.is_some_and(|since| since < begun);
        self.nodes.iter().find(|(id, node)| Place::of(**id) == place && is_full(node)).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_applies_from_a_heartbeat_until_enough_is_free() {
        let (mut quota, node) = (Quota::new(100), Place::Alone.node(1));
        let mut heartbeat = |bytes, now| {
            quota.resized(node, bytes);
            quota.stepped(node, Some(Term(1)), true, now);
            (quota.may_reject_since(now + 1), quota.full_leader(Place::Alone, Term(1), now + 1).is_some())
        };
        assert_eq!(heartbeat(99, 10), (false, false));
        assert_eq!(heartbeat(100, 20), (true, true));
        assert_eq!(heartbeat(95, 30), (true, true));
        assert_eq!(heartbeat(94, 40), (false, false));
        assert_eq!(heartbeat(99, 50), (false, false));
        assert!(quota.may_reject_since(35), "a call that began while the group was full");
    }
}
