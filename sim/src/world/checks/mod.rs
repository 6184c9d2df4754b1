//! The oracles that inspect the cluster's disks and resources at the end of a run.

mod catch_up;
mod disk_usage;
mod idle;
mod serializable;
mod settle;
mod stored;

use eraft_base::types::{Index, NodeId};
use eraft_sim_cluster::world::World;
use eraft_sim_oracles::observer::applies_to;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::oracles::{KV_REPLICAS_EQUAL, RESOURCE_DISK, RESOURCE_IDLE, SHARD_NO_LEAK, SIM_LIVENESS};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

/// A group after the faults.
pub(super) struct Healed {
    /// The nodes that work again.
    pub(super) nodes: Vec<NodeId>,
    /// The last entry that their leader had applied by then.
    pub(super) applied: Index,
}

/// Counts what it has compared with [`World::judged`], and reports a violation with [`World::fail`].
type Inspection = for<'a> fn(&'a Checks<'a>, &'a [Healed]) -> BoxFuture<'a, ()>;

/// The inspections of the cluster after its clients have finished, in order, each with its oracle.
pub(super) const INSPECTIONS: &[(&str, Inspection)] = &[
    (SHARD_NO_LEAK, |checks, groups| checks.check_no_leak(all_nodes(groups)).boxed()),
    (SIM_LIVENESS, |checks, groups| checks.check_caught_up(groups).boxed()),
    (RESOURCE_IDLE, |checks, groups| async { checks.check_idle(&all_nodes(groups)).await }.boxed()),
];

/// The inspections of the disks. They come last, so that they also see what the idle client's last call has stored.
pub(super) const DISK_INSPECTIONS: &[(&str, Inspection)] = &[
    (KV_REPLICAS_EQUAL, |checks, _| async { checks.check_stored_states() }.boxed()),
    (RESOURCE_DISK, |checks, _| async { checks.check_disk_usage() }.boxed()),
];

fn all_nodes(groups: &[Healed]) -> Vec<NodeId> {
    groups.iter().flat_map(|group| &group.nodes).copied().collect()
}

/// Whether `node` must keep up with its group. A node that has left it keeps its old data, and so does a disk that was
/// retired while it was not mounted.
fn follows_its_group(world: &World, node: NodeId) -> bool {
    let is_voter = world.watcher.voters(Place::of(node)).is_none_or(|voters| voters.contains(&node));
    is_voter && !world.may_have_retired_disk(node)
}

/// Runs these oracles.
pub(super) struct Checks<'a> {
    pub(super) world: &'a World,
}

impl Checks<'_> {
    /// Runs those of `inspections` whose oracles apply to the run.
    pub(super) async fn inspect(&self, inspections: &[(&str, Inspection)], groups: &[Healed]) {
        let plan = &self.world.plan;
        for (oracle, inspection) in inspections {
            if plan.checks(oracle) && applies_to(plan, oracle) {
                inspection(self, groups).await;
            }
        }
    }
}
