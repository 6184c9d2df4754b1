//! Detects uneven load between groups and suggests a shard to move.

use std::collections::BTreeMap;

use super::finding::Finding;
use super::finding::Severity::Advice;
use super::groups::{RaftGroup, placement};
use crate::status::{ClusterStatus, Node};
use eraft_base::types::{GroupId, ShardId};

/// Below this many client requests per minute, the load is not worth balancing.
const REQUESTS_MIN: u64 = 6_000;
/// The minimum ratio between the load of the busiest and the least busy group.
const TIMES_MIN: u64 = 2;
/// A move is suggested only if it lowers the peak load by at least this fraction.
const PART_MIN: f64 = 0.1;

/// Returns the client requests for each shard in the last minute, summed over all nodes.
pub fn requests(found: &ClusterStatus) -> BTreeMap<ShardId, u64> {
    let mut all = BTreeMap::new();
    for shard in found.nodes.iter().filter_map(Node::status).flat_map(|status| &status.shards) {
        *all.entry(ShardId(shard.shard)).or_default() += shard.requests;
    }
    all
}

pub(super) fn check(found: &ClusterStatus, groups: &[RaftGroup<'_>]) -> Option<Finding> {
    let (config, requests) = (found.config.as_ref()?, requests(found));
    let mut of_groups: BTreeMap<GroupId, Vec<(ShardId, u64)>> =
        config.groups.keys().map(|group| (*group, Vec::new())).collect();
    for (shard, placed) in config.placements() {
        if let Some(shards) = placed.owner.and_then(|owner| of_groups.get_mut(&owner)) {
            shards.push((shard, requests.get(&shard).copied().unwrap_or_default()));
        }
    }
    let load = |shards: &[(ShardId, u64)]| shards.iter().map(|(_, requests)| requests).sum::<u64>();
    let (busiest, shards) = of_groups.iter().max_by_key(|(_, shards)| load(shards))?;
    let (idlest, others) = of_groups.iter().min_by_key(|(_, shards)| load(shards))?;
    let (most, least) = (load(shards), load(others));
    if requests.values().sum::<u64>() < REQUESTS_MIN || most < TIMES_MIN * least {
        return None;
    }
    // The load of the busier of the two groups after the move.
    let after = |moved: u64| (most - moved).max(least + moved);
    let (shard, moved) = shards.iter().copied().min_by_key(|(_, requests)| after(*requests))?;
    if (most.saturating_sub(after(moved)) as f64) < PART_MIN * most as f64 {
        return None;
    }
    let ctrlers = groups.iter().find(|group| group.id == Some(*busiest)).map(|group| &group.ctrlers[..])?;
    let what = format!(
        "group {busiest} serves {} requests per second, but group {idlest} only {}",
        most / 60,
        least / 60
    );
    let why = format!(
        "shards are balanced by count, not by load; shard {shard} receives {} requests per second",
        moved / 60
    );
    let remedy = format!("if the imbalance persists, run `eraft rebalance`, or move shard {shard}");
    let command = placement(&["move", &shard.to_string(), &idlest.to_string()], ctrlers);
    Some(Finding::new(Advice, "hot", what, why, remedy).command(command))
}
