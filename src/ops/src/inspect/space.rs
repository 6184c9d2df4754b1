//! Checks that snapshots and migrating shards fit on the disks that would receive them.

use std::collections::{BTreeMap, BTreeSet};

use bytesize::ByteSize;

use super::finding::Finding;
use super::finding::Severity::{Critical, Warning};
use super::groups::{RaftGroup, listed, placement};
use crate::space::{Forecast, sharing_disk};
use crate::status::{Node, usable_bytes};
use crate::text::shard_list;
use eraft_base::types::{GroupId, ShardId};
use eraft_machine::ctrler::Config;
use eraft_proto::admin::Status;

/// Reports each disk on which snapshots would not fit beside the states that they replace.
///
/// After its machine was down, every node on a disk may need a snapshot at the same time. Members of one group count once, because
/// a majority of them always has the data. The alert `EraftSnapshotWouldNotFit` applies the same rule.
pub(super) fn snapshots(nodes: &[Node]) -> Vec<Finding> {
    let snapshot_bytes = |node: &Node| node.status().map_or(0, Status::snapshot_bytes);
    let finding = |node: &Node| {
        let members: Vec<&Node> = sharing_disk(node, nodes).filter(|node| snapshot_bytes(node) > 0).collect();
        if !std::ptr::eq(*members.first()?, node) {
            return None; // the first member on the disk reports for all
        }
        let mut by_group: BTreeMap<Option<GroupId>, u64> = BTreeMap::new();
        for member in &members {
            let largest = by_group.entry(member.group).or_default();
            *largest = snapshot_bytes(member).max(*largest);
        }
        let needed: u64 = by_group.values().sum();
        let status = node.status()?;
        let usable = usable_bytes(status, status.process.as_ref().filter(|disk| disk.disk_size_bytes > 0)?);
        (needed > usable).then(|| {
            let names = listed(members.iter().map(|member| member.name()));
            let what = format!("the disk of {names} at {} has too little space for a snapshot", node.host());
            let why = format!(
                "{} {}, but only {} is free above --disk-reserve; a member that falls behind, for example during a reboot, must then \
                 delete its state before it receives the snapshot, or wait for space",
                if by_group.len() == 1 { "a snapshot needs" } else { "a snapshot for each of these groups needs" },
                ByteSize(needed),
                ByteSize(usable)
            );
            let remedy = match members.iter().any(|member| member.group.is_some()) {
                true => "enlarge the disk, free up space outside the data directories, or join a group on other disks",
                false => "enlarge the disk, or free up space outside the data directories",
            };
            Finding::new(Warning, "snapshot_space", what, why, remedy)
        })
    };
    nodes.iter().filter_map(finding).collect()
}

/// Returns a finding for each group whose incoming shards do not fit, or have filled it.
pub(super) fn moves(config: &Config, nodes: &[Node], groups: &[RaftGroup<'_>]) -> BTreeMap<GroupId, Finding> {
    let forecast = Forecast::new(config, nodes);
    let finding = |group: &RaftGroup<'_>| {
        let (id, leader) = group.id.zip(group.leader())?;
        let is_full = !leader.full.is_empty();
        let (what, why, fix, shards) = match forecast.shortages.iter().find(|shortage| shortage.group == id) {
            Some(shortage) => (shortage.what(), shortage.why(), shortage.fix(), shortage.shards.clone()),
            None if is_full => {
                let shards = latest_arrivals(config, id);
                if shards.is_empty() || !can_return(&shards, config, nodes) {
                    return None; // only the group's notice applies
                }
                let what =
                    format!("group {id} is full after it was given {}", shard_list(shards.iter().copied()));
                (
                    what,
                    leader.full.clone(),
                    "give the group more space, delete keys or join another group",
                    shards,
                )
            }
            None => return None,
        };
        let remedy = format!("{fix}; or {}", undo(&shards, config, groups));
        let command = placement(&["rollback", &config_before(&shards, config).to_string()], &group.ctrlers);
        let severity = if is_full { Critical } else { Warning };
        Some((id, Finding::new(severity, "move_space", what, why, remedy).command(command)))
    };
    groups.iter().filter_map(finding).collect()
}

/// Returns the shards that the cluster's latest move has given to group `id`.
fn latest_arrivals(config: &Config, id: GroupId) -> Vec<ShardId> {
    let latest = config.shards.iter().map(|placement| placement.epoch).max();
    let arrivals = config.placements().filter(|(_, placement)| {
        placement.owner == Some(id) && Some(placement.epoch) == latest && placement.source.is_some()
    });
    arrivals.map(|(shard, _)| shard).collect()
}

/// Whether the previous owners of `shards` respond, and could store them again.
fn can_return(shards: &[ShardId], config: &Config, nodes: &[Node]) -> bool {
    let mut undone = config.clone();
    for (shard, placement) in (0..).map(ShardId).zip(&mut undone.shards) {
        if shards.contains(&shard) {
            placement.owner = placement.source.map(|source| source.group);
        }
    }
    let responds = |source: &GroupId| nodes.iter().any(|node| node.group == Some(*source) && node.online());
    sources(shards, config).iter().all(responds) && Forecast::new(&undone, nodes).shortages.is_empty()
}

fn sources(shards: &[ShardId], config: &Config) -> BTreeSet<GroupId> {
    shards.iter().filter_map(|shard| Some(config.placement(*shard)?.source?.group)).collect()
}

/// Returns the number of the last config in which the current owner had none of `shards`.
fn config_before(shards: &[ShardId], config: &Config) -> u64 {
    let first =
        shards.iter().filter_map(|shard| config.placement(*shard)).map(|placement| placement.epoch).min();
    first.unwrap_or(config.num).0.saturating_sub(1)
}

/// Describes the rollback that returns `shards` to their previous owners.
fn undo(shards: &[ShardId], config: &Config, groups: &[RaftGroup<'_>]) -> String {
    let mut text = "undo the move with `eraft rollback`".to_owned();
    if config_before(shards, config) + 1 < config.num.0 {
        text += ", which also undoes all later changes";
    }
    let sources = sources(shards, config);
    let is_down =
        |group: &&RaftGroup<'_>| group.id.is_some_and(|id| sources.contains(&id)) && group.leader().is_none();
    let down = listed(groups.iter().filter(is_down).map(RaftGroup::name));
    if !down.is_empty() {
        text += &format!(", after you have started {down}");
    }
    text
}
