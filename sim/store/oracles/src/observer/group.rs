//! The observed state of one Raft group.

use super::kv::{ExactlyOnce, Replicas};
use crate::coverage::Map;
use crate::invariants::Suite;

/// The oracles of a group, and what they remember.
pub(super) struct Group {
    pub suite: Suite,
    pub replicas: Replicas,
    pub exactly_once: ExactlyOnce,
    /// The states that its nodes have reached. A state is relative to its group, so each group has a map.
    pub map: Map,
    /// The group has been recovered from one member, so `suite` no longer applies.
    pub is_recovered: bool,
}

impl Group {
    pub fn new(checks: &[&str]) -> Self {
        Self {
            suite: eraft_sim_pure::core::suite_of(checks),
            replicas: Replicas::default(),
            exactly_once: ExactlyOnce::default(),
            map: Map::default(),
            is_recovered: false,
        }
    }

    pub fn judged(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let own =
            [("kv.replicas_equal", self.replicas.judged), ("kv.exactly_once", self.exactly_once.judged)];
        self.suite.judged().chain(own)
    }
}
