//! Ablation: measures the value of each simulation feature by repeating the mutation tests without it.

use eraft_sim_plan::scenario::{Scenario, Setting};
use serde::{Deserialize, Serialize};

/// An ingredient that the simulation can be run without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ingredient {
    /// A configuration and a subset of faults drawn per run. Without it every run has the default group, network and
    /// disks, and all faults; a sharded cluster stays sharded, with the fewest controllers, groups and shards.
    Swarm,
    /// Faults of disks.
    StorageFaults,
    /// Buggify points, which force rare behaviour in the product's code.
    Buggify,
}

impl Ingredient {
    /// Every ingredient.
    pub const ALL: [Ingredient; 3] = [Ingredient::Swarm, Ingredient::StorageFaults, Ingredient::Buggify];

    /// Its word in tables and options.
    pub fn word(self) -> &'static str {
        match self {
            Ingredient::Swarm => "swarm",
            Ingredient::StorageFaults => "storage_faults",
            Ingredient::Buggify => "buggify",
        }
    }

    /// Removes the ingredient from `scenario`.
    pub fn leave_out(self, scenario: &mut Scenario) {
        match self {
            Ingredient::Swarm => {
                let defaults = Scenario::parse("defaults", "").expect("an empty scenario is well-formed");
                let drawn = std::mem::replace(&mut scenario.cluster, defaults.cluster);
                let cluster = &mut scenario.cluster;
                cluster.ctrlers = Setting::Fixed(drawn.ctrlers.low());
                cluster.groups = Setting::Fixed(drawn.groups.low());
                cluster.joined = Setting::Fixed(drawn.joined.low());
                cluster.shards = Setting::Fixed(drawn.shards.low());
                scenario.network = defaults.network;
                scenario.disk = defaults.disk;
                scenario.workload = defaults.workload;
                if let Some(random) = &mut scenario.random_faults {
                    random.subset = false;
                }
            }
            Ingredient::StorageFaults => {
                if let Some(random) = &mut scenario.random_faults {
                    random.kinds.retain(|fault| !fault.profile.kind.id().starts_with("disk."));
                }
            }
            Ingredient::Buggify => scenario.buggify = None,
        }
    }
}
