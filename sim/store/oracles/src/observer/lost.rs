//! Adapts the invariants to a shard group that has lost all of its disks.

use std::collections::BTreeSet;

use eraft_base::types::{GroupId, ShardId};

use super::Watcher;
use super::group::Group;
use crate::scenario::oracles::{GATEWAY_ERROR_CODE, TXN_SERIALIZABLE, WATCH_EVENTS};
use crate::scenario::places::Place;

impl Watcher {
    /// Like [`Self::shards_are_lost`], for a group without shards.
    #[doc(hidden)]
    pub fn group_is_lost(&self, group: GroupId) {
        self.shards_are_lost(group, &BTreeSet::new());
    }

    /// Notes that `group` starts again without its `shards`. The Raft invariants check it as a new group. The invariants of
    /// migration, gateways, serializability and events assume that no shard is lost, so they end here.
    #[doc(hidden)]
    pub fn shards_are_lost(&self, group: GroupId, shards: &BTreeSet<ShardId>) {
        let state = &mut *self.lock();
        state.checks.retain(|oracle| {
            !oracle.starts_with("shard.") && oracle != TXN_SERIALIZABLE && oracle != WATCH_EVENTS
        });
        state.checks.retain(|oracle| !oracle.starts_with("gateway.") || oracle == GATEWAY_ERROR_CODE);
        let checks: Vec<&str> = state.checks.iter().map(String::as_str).collect();
        state.groups.insert(Place::Group(group), Group::new(&checks));
        state.shards.forget(group);
        if let Some(applied) = &mut state.transactions {
            applied.forget(Place::Group(group), |shard| shards.contains(&ShardId(shard)));
        }
    }
}
