//! The schedule of a run, generated from a scenario and a seed before the run and stored in every artifact.
//!
//! A run is a function of its [`Plan`] and its seed. Every random choice is counter-based and belongs to one fault,
//! operation or option, so adding or removing one leaves the other choices unchanged. Shrinking relies on this.

mod calm;
mod compatible;
mod faults;
mod leak;
mod memory;
mod operations;
mod operators;
mod thresholds;

pub use crate::scenario::fault::Placed;
pub use leak::Leak;
pub use memory::Memory;
pub use operations::{Operation, OperationKind};

use std::collections::BTreeMap;

use eraft_env::link::Party;
use eraft_env::random::Draws;
use eraft_sim_pure::oracles;
use serde::{Deserialize, Serialize};

use crate::scenario::{
    Action, ActionKind, Cluster, Command, Direction, Disk, Heal, Network, Operators, Phases, Scenario, Step,
    Target, Trigger, Workload, places,
};

/// The longest time until the peers of a killed process see their connections reset.
pub const DEATH_NOTICE_MS_MAX: u64 = 50;
/// The highest rate of lost messages after the fault phase. Liveness has no bound under heavy loss, and the project's campaigns check the
/// bounds at up to this rate.
pub const LASTING_LOSS_MAX: f64 = 0.02;

/// The sampled settings of one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Configuration {
    /// The nodes, and the settings of the product.
    pub cluster: Cluster,
    /// The clients.
    pub workload: Workload,
    /// The operators.
    #[serde(default)]
    pub operators: Operators,
    /// The network without faults.
    pub network: Network,
    /// The disks without faults.
    pub disk: Disk,
    /// How long each phase lasts.
    pub phases: Phases,
    /// Which nodes are healthy again after the faults.
    pub heal: Heal,
    /// The points of the product's code that are forced, each with its probability, and the lowered limits, each with its value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub buggify: BTreeMap<String, f64>,
    /// The oracles that check the run.
    pub checks: Vec<String>,
}

impl Configuration {
    /// The clients of the run, then its operators.
    pub fn clients(&self) -> Vec<Party> {
        let operators = (1..=self.operators.operators).map(|number| places::OPERATORS + number);
        (1..=self.workload.clients).chain(operators).map(Party::Client).collect()
    }

    /// The names of all nodes of the run, and those of its clients and operators.
    pub fn names(&self) -> (Vec<String>, Vec<String>) {
        let nodes = places::of(&self.cluster).into_iter().flat_map(|(_, nodes)| nodes).map(places::name);
        (nodes.collect(), self.clients().into_iter().map(places::party_name).collect())
    }

    /// Refuses values that no scenario may have, such as a million nodes.
    pub fn check(&self) -> Result<(), String> {
        // Shrinking leaves out the reads at the end, which a scenario always has.
        let workload = Workload { keys: self.workload.keys.max(1), ..self.workload.clone() };
        self.cluster.check()?;
        workload.check()?;
        self.operators.check()?;
        self.network.check()?;
        self.disk.check()?;
        self.phases.check()
    }
}

/// A fault of a plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FaultEvent {
    /// Its name, `net.loss#3`: what it draws when it fires depends on this, so it is kept when others are removed.
    pub id: String,
    /// When the fault fires or starts waiting for its trigger, in milliseconds from the start.
    pub at_ms: u64,
    /// The trigger that it waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Trigger>,
    /// How long after the trigger it fires.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub delay_after_ms: u64,
    /// What it does.
    #[serde(flatten)]
    pub action: Action,
    /// What it hits.
    pub target: Target,
    /// Which of the target's links it affects, if it affects links.
    #[serde(default, skip_serializing_if = "Direction::is_both")]
    pub direction: Direction,
    /// How long the fault lasts. With `None`, it does not end automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
}

/// For fields that a file leaves out if they are 0.
pub fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl FaultEvent {
    /// Its kind.
    pub fn kind(&self) -> ActionKind {
        self.action.kind()
    }
}

/// Everything that a run does, except the random choices made while it runs (latencies, roles), which depend on the
/// seed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The sampled settings.
    pub configuration: Configuration,
    /// The kinds of faults that exist in this run.
    pub kinds: Vec<String>,
    /// The faults, by time.
    pub faults: Vec<FaultEvent>,
    /// What each client does while faults happen.
    pub operations: Vec<Vec<Operation>>,
    /// What each client does after that.
    pub liveness_operations: Vec<Vec<Operation>>,
    /// What each operator does while faults happen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commands: Vec<Vec<Command>>,
    /// What each operator does after that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub liveness_commands: Vec<Vec<Command>>,
    /// The steps of the script.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Step>,
}

/// The operations are most of a plan. Its other parts have fractions, and are hashed as JSON.
impl std::hash::Hash for Plan {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        let Self {
            configuration,
            kinds,
            faults,
            operations,
            liveness_operations,
            commands,
            liveness_commands,
            steps,
        } = self;
        let others = serde_json::to_vec(&(configuration, kinds, faults, commands, liveness_commands, steps));
        (operations, liveness_operations, others.unwrap_or_default()).hash(hasher);
    }
}

impl Plan {
    /// The plan of `seed`.
    pub fn new(scenario: &Scenario, seed: u64) -> Self {
        let swarm = Draws::new(seed, "swarm");
        let mut configuration = Configuration {
            cluster: scenario.cluster.draw(&swarm),
            workload: scenario.workload.draw(&swarm),
            operators: scenario.operators.draw(&swarm),
            network: scenario.network.draw(&swarm),
            disk: scenario.disk.draw(&swarm),
            phases: scenario.phases.draw(&swarm),
            heal: scenario.heal,
            buggify: scenario.buggify.as_ref().map(|buggify| buggify.draw(&swarm)).unwrap_or_default(),
            checks: scenario.checks.clone(),
        };
        let schedule = Draws::new(seed, "schedule");
        let is_calm = calm::is_drawn(scenario, &swarm);
        if is_calm {
            calm::apply(scenario, &mut configuration);
        }
        let kinds = faults::kinds(scenario, &swarm, if is_calm { calm::KINDS_SHARE } else { 0.5 });
        let faults = faults::generate(scenario, &kinds, configuration.phases.safety_ms, &swarm, &schedule);
        let operations = Draws::new(seed, "workload");
        let workload = &configuration.workload;
        let commands = |count, phase| operators::generate(&configuration, count, phase, seed);
        let operators = &configuration.operators;
        let mut plan = Self {
            kinds: kinds.iter().map(|kind| kind.id().to_owned()).collect(),
            faults,
            operations: operations::generate(workload, workload.operations, "safety", &operations),
            liveness_operations: operations::generate(
                workload,
                workload.liveness_operations,
                "liveness",
                &operations,
            ),
            commands: commands(operators.commands, "safety"),
            liveness_commands: commands(operators.liveness_commands, "liveness"),
            steps: scenario.steps.clone(),
            configuration,
        };
        plan.make_compatible(swarm.draw("heal all", 0, 0).chance(0.5));
        plan
    }

    /// Whether it has an action of this kind.
    pub fn has(&self, kind: ActionKind) -> bool {
        self.faults.iter().any(|fault| fault.kind() == kind)
    }

    pub fn checks(&self, oracle: &str) -> bool {
        self.configuration.checks.iter().any(|id| id == oracle)
    }

    /// The oracles of [`Plan::must_judge`] that were never exercised; `judged` has their counts.
    pub fn silent(&self, judged: &BTreeMap<String, u64>) -> impl Iterator<Item = &str> {
        self.must_judge().into_iter().filter(|oracle| judged.get(*oracle).copied().unwrap_or(0) == 0)
    }

    /// The oracles that must be exercised: all of the run's oracles except those that may be idle or, with a script, only
    /// the script's oracle and the client oracles if there are clients.
    pub fn must_judge(&self) -> Vec<&str> {
        let checks = self.configuration.checks.iter().map(String::as_str);
        if self.steps.is_empty() {
            return checks
                .filter(|id| oracles::Oracle::named(id).is_none_or(|oracle| !oracle.may_be_idle))
                .collect();
        }
        let has_clients = self.configuration.workload.clients > 0 || self.steps.iter().any(Step::has_client);
        let of_clients: &[&str] = match self.configuration.cluster.groups {
            0 => &["kv.linearizable"],
            _ => &["kv.linearizable", "kv.exactly_once"],
        };
        checks.filter(|id| *id == oracles::SCRIPT || (has_clients && of_clients.contains(id))).collect()
    }
}

#[cfg(test)]
mod tests;
