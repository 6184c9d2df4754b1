//! Runs the faults that affect one particular message.

use eraft_base::types::NodeId;
use eraft_sim_plan::scenario::fault::Decision;
use eraft_sim_plan::scenario::places;
use eraft_sim_plan::schedule::FaultEvent;

use crate::world::Simulation;

impl Simulation {
    /// Waits until the network has applied `decision`, and records the fault at that time. The end of the fault phase
    /// drops this future, which cancels the decision.
    pub(super) async fn decide(&self, fault: &FaultEvent, decision: Decision, there: Option<NodeId>) {
        let hit = self.resolve(&fault.target, there, &mut self.world.draws.draw(&fault.id, 0, 0));
        let parties: Vec<String> = hit.iter().copied().map(places::party_name).collect();
        if self.world.net.decide(decision, hit, fault.direction).await.is_err() {
            return;
        }
        self.world.record_hit(fault, parties);
        self.world.count(fault.kind(), true);
    }
}
