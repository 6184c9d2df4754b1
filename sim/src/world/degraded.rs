//! The phase in which disks and links stay slow after all other faults have ended.

use std::time::Duration;

use eraft_sim_oracles::observer::wording;
use eraft_sim_pure::oracles::AVAILABILITY_PROGRESS;
use eraft_sim_pure::statement;
use eraft_sim_workloads::OldClient;

use crate::world::Simulation;

impl Simulation {
    /// Connects the old client, if the run has a degradation and checks availability.progress.
    pub(super) async fn prepare_degraded_phase(&self) -> Option<OldClient> {
        let is_planned = self.world.plan.faults.iter().any(|fault| fault.kind().is_degradation());
        if !is_planned || !self.world.watcher.checks(AVAILABILITY_PROGRESS) {
            return None;
        }
        Some(self.clients.start_old_client().await)
    }

    /// Starts every node, and checks that the cluster makes progress although the degradations stay.
    pub(super) async fn run_degraded_phase(&self, old_client: OldClient) {
        let world = &self.world;
        world.watcher.note("world", "phase", "degraded");
        self.end_transient_faults();
        for node in world.node_ids() {
            world.start(node);
        }
        let degradation = self.degradation();
        if !degradation.allows_progress() {
            return;
        }
        let changes = world.plan.faults.iter().filter(|fault| fault.kind().is_placement_change()).count();
        let bound = degradation.migration_bound(u32::try_from(changes).unwrap_or(u32::MAX));
        let steward = world.spawn(self.operators.clone().keep_joined());
        self.clients.check_progress(old_client, degradation, self.migrations(bound)).await;
        steward.abort();
    }

    async fn migrations(&self, bound: Duration) -> Result<(), eraft_sim_pure::diagnosis::Statement> {
        if !self.world.is_sharded() {
            return Ok(());
        }
        self.checks().settled(bound).await.map_err(|why| {
            statement!(
                "shard migration has not finished within {time}: {why}",
                time = wording::ms(bound),
                why
            )
        })
    }
}
