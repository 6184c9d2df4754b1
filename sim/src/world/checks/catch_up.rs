//! Checks that no member stays behind after the faults.

use std::time::Duration;

use eraft_base::types::{Index, NodeId};
use eraft_sim_cluster::world::World;
use eraft_sim_pure::oracles::SIM_LIVENESS;
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::{Checks, Healed, follows_its_group};

const LOOK_EVERY: Duration = Duration::from_millis(10);

impl Checks<'_> {
    pub(super) async fn check_caught_up(&self, groups: &[Healed]) {
        for Healed { nodes, applied } in groups {
            caught_up(self.world, nodes, *applied).await;
        }
    }
}

/// Waits until each healthy voter that follows a leader has applied entry `index`. Clients need only a majority, so they do not
/// notice a member that stays behind.
async fn caught_up(world: &World, healthy: &[NodeId], index: Index) {
    let within_ms = world.plan.configuration.phases.settle_ms;
    let deadline = world.time.elapsed() + Duration::from_millis(within_ms);
    loop {
        let mut views = world.watcher.views();
        views.retain(|node, _| healthy.contains(node) && follows_its_group(world, *node));
        let Some((node, view)) =
            views.into_iter().find(|(_, view)| view.leader.is_some() && view.applied < index)
        else {
            return;
        };
        if world.time.elapsed() > deadline {
            let message = statement!(
                "{node} follows its leader {leader}, but has applied only {actual} of {expected} entries \
                 {within_ms} ms after the faults had stopped",
                node,
                leader = view.leader,
                actual = view.applied,
                expected = index
            );
            return world.fail(SIM_LIVENESS, message);
        }
        sleep(LOOK_EVERY).await;
    }
}
