//! Shrinks the cluster by reducing the number of nodes per group, groups, controllers and shards.

use std::collections::BTreeSet;

use eraft_base::types::GroupId;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scenario::{Cluster, Command, CommandKind, Target};
use eraft_sim_plan::schedule::Plan;

use super::Shrinker;
use crate::runner::RunError;

/// The sizes of a cluster. At least one group, controller or shard is left: without any it is another kind of cluster.
const SIZES: [fn(&mut Cluster) -> &mut u64; 4] = [
    |cluster| &mut cluster.groups,
    |cluster| &mut cluster.nodes,
    |cluster| &mut cluster.ctrlers,
    |cluster| &mut cluster.shards,
];
/// Smaller sizes of one kind that are tried, from 1 on.
const TRIED_MAX: usize = 8;

impl Shrinker<'_, '_> {
    /// Tries smaller clusters. A fault or command that names a missing part keeps the other parts that it names, or is
    /// removed.
    pub(super) fn cluster(&mut self) -> Result<(), RunError> {
        // The steps of a script name their nodes, so its cluster stays.
        if !self.best.plan.steps.is_empty() {
            return Ok(());
        }
        for size in SIZES {
            self.each(|plan, _| {
                let of_size = |smaller: u64| {
                    let mut plan = plan.clone();
                    *size(&mut plan.configuration.cluster) = smaller;
                    forget_what_is_gone(&mut plan);
                    plan
                };
                let now = *size(&mut plan.configuration.cluster.clone());
                (1..now).take(TRIED_MAX).map(of_size).collect()
            })?;
        }
        Ok(())
    }
}

fn forget_what_is_gone(plan: &mut Plan) {
    let cluster = plan.configuration.cluster.clone();
    let groups = places::of(&cluster);
    let is_node = |node: &u64| groups.iter().any(|(_, nodes)| nodes.iter().any(|known| known.0 == *node));
    let is_place = |place: &Place| groups.iter().any(|(known, _)| known == place);
    plan.faults.retain_mut(|fault| match &mut fault.target {
        Target::Nodes(named) => {
            named.retain(is_node);
            !named.is_empty()
        }
        Target::Of(_, place) => is_place(place),
        _ => true,
    });
    // In a cluster without groups, operators name groups that need not exist.
    let is_group = |group: &GroupId| cluster.groups == 0 || is_place(&Place::Group(*group));
    let some = |groups: &mut BTreeSet<GroupId>| {
        groups.retain(is_group);
        !groups.is_empty()
    };
    let means_something = |command: &mut Command| match &mut command.kind {
        CommandKind::Join(groups) | CommandKind::Leave(groups) => some(groups),
        CommandKind::Move(shard, group) => *shard < cluster.shards && is_group(group),
        CommandKind::Unpin(shard) => *shard < cluster.shards,
        CommandKind::Rollback(_) | CommandKind::Query(_) => true,
    };
    let lists = plan.commands.iter_mut().chain(&mut plan.liveness_commands);
    lists.for_each(|list| list.retain_mut(means_something));
}
