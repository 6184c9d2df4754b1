//! The release that each node runs. In a run with `ops.upgrade`, the first members start at the previous log version.

use eraft_base::types::NodeId;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::scenario::{Action, ActionKind};

use super::World;
use super::outsiders::Outsider;

/// The share of the held upgrades in which only one member of each group gets the flag.
const ONE_HOLDER_SHARE: f64 = 0.5;

impl World {
    /// Whether the next process of `id` runs the previous release.
    pub fn has_previous_release(&self, id: NodeId) -> bool {
        self.plans(ActionKind::OpsUpgrade)
            && !self.upgraded.lock().contains(&id)
            && self.first_members(Place::of(id)).contains(&id)
    }

    /// Selects the release of the next process of `id`.
    pub fn install(&self, id: NodeId, is_previous_release: bool) {
        let mut upgraded = self.upgraded.lock();
        _ = if is_previous_release { upgraded.remove(&id) } else { upgraded.insert(id) };
    }

    /// Whether the run's upgrade is held.
    pub fn holds_upgrade(&self) -> bool {
        let first = self.plan.faults.iter().find(|fault| fault.kind() == ActionKind::OpsUpgrade);
        first.is_some_and(|fault| fault.action == Action::OpsUpgrade { hold: true })
    }

    /// Whether `id` starts with `--hold-upgrade`. One such member is enough, unless its group can continue without it.
    pub(super) fn has_hold_flag(&self, id: NodeId) -> bool {
        let has_one_holder = self.plan.configuration.cluster.spares == 0
            && !self.plans(ActionKind::OpsRecover)
            && self.draws.draw("one holder", 0, 0).chance(ONE_HOLDER_SHARE);
        self.holds_upgrade()
            && !self.has_previous_release(id)
            && self.outsider(id) != Some(Outsider::Foreign)
            && (!has_one_holder || id == Place::of(id).node(1))
    }
}
