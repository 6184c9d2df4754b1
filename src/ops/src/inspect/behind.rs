//! Diagnoses a joined group that has not adopted the controllers' latest config.
//!
//! Every group is behind for a moment after each change. The finding is critical only if the group also reports that it cannot
//! continue, and some of its shards are served nowhere.

use super::finding::Finding;
use super::finding::Severity::{Critical, Warning};
use super::groups::RaftGroup;
use crate::text::shard_list;
use eraft_base::types::{GroupId, ShardId};
use eraft_machine::ctrler::Config;
use eraft_proto::admin::Status;

/// Returns the finding for group `id`, whose `leader` is behind `config`. The group lacks the `unserved` shards, and no other serves them.
pub(super) fn finding(
    config: &Config,
    (id, group): (GroupId, &RaftGroup<'_>),
    leader: &Status,
    unserved: &[ShardId],
) -> Finding {
    let behind = format!("group {id} is at config {}, but the latest is {}", leader.config, config.num);
    let shards = shard_list(unserved.iter().copied());
    let reach_controllers = format!(
        "check that its leader can reach the controllers; if all of them have moved, restart its nodes with --ctrlers {}",
        group.ctrlers
    );
    let had_reached = group.nodes.iter().find_map(|node| node.group_had_reached);
    let finding = match (had_reached, leader.migration_notice()) {
        (Some(reached), _) => {
            let (severity, what) = match unserved {
                [] => (Warning, format!("group {id} runs without its latest data")),
                _ => (Critical, format!("group {id} runs without its data, and does not serve {shards}")),
            };
            let why = format!(
                "the controllers record that the group had reached config {reached}, but its nodes are at config {}: they were \
                 started on empty disks, on the wrong directories or on an old copy",
                leader.config
            );
            let remedy = "stop the group's nodes, check that their disks are mounted, and start them on their most recent data \
                          directories. The command below permanently gives up the missing keys. Use it on all of the group's nodes \
                          only if those directories are lost, and then restore the keys from a backup; see \
                          docs/operate/RECOVERY.md#the-disks-of-a-whole-group-are-gone";
            group.with_data_lost(Finding::new(severity, "lost", what, why, remedy))
        }
        (None, Some(notice)) if !unserved.is_empty() => {
            let what = format!("{behind}, and no group serves {shards}");
            let remedy = format!(
                "{reach_controllers}; see docs/operate/TROUBLESHOOTING.md#a-group-does-not-follow-the-controllers"
            );
            Finding::new(Critical, "config", what, notice, remedy)
        }
        (None, _) => {
            let why = "the group does not know yet which shards to serve or hand over";
            Finding::new(Warning, "config", behind, why, reach_controllers)
        }
    };
    finding.if_lasting(format!("{id} {}", leader.config))
}
