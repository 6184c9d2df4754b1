//! Adapts the invariants to a shard group that has lost all of its disks.

use eraft_base::types::GroupId;

use super::Watcher;
use super::group::Group;
use crate::scenario::places::Place;

impl Watcher {
    /// Notes that `group` starts again with empty logs. The Raft invariants check it as a new group. The invariants of
    /// migration assume that no shard is lost, so they end here.
    #[doc(hidden)]
    pub fn group_is_lost(&self, group: GroupId) {
        let state = &mut *self.lock();
        state.checks.retain(|oracle| !oracle.starts_with("shard."));
        let checks: Vec<&str> = state.checks.iter().map(String::as_str).collect();
        state.groups.insert(Place::Group(group), Group::new(&checks));
        state.shards.forget(group);
        if let Some(applied) = &mut state.transactions {
            applied.forget(Place::Group(group));
        }
    }
}
