//! A scenario: a TOML file that defines a run's cluster, workload, faults and checks.
//!
//! ```toml
//! name = "leader cut off"
//! [cluster]
//! nodes = 3                        # a number, a range [low, high], or { choices = [3, 5] }
//! [[faults]]
//! at_ms = 2000
//! action = "net.partition"
//! target = "leader"
//! duration_ms = 3000
//! ```
//!
//! Everything has a default. A range or a list of choices is drawn per run (in `[random_faults]`, per fault).

mod buggify;
mod call;
mod checks;
mod compose;
mod consistency;
mod error;
mod export;
pub mod fault;
mod faults;
mod file;
mod hint;
mod model;
mod names;
mod nodes;
mod operator;
mod overrides;
pub(crate) mod parameters;
pub mod places;
mod reader;
mod schema;
mod setting;
mod step;
mod steps;
mod target;
mod text;
mod values;
mod variation;
mod who;

pub use buggify::Buggify;
pub use buggify::OF_PARKING;
pub use buggify::catalogue as buggify_catalogue;
pub use call::Call;
pub use compose::Composed;
pub use error::ScenarioError;
pub use export::Exported;
pub use fault::MessageKind;
pub use fault::{
    Action, ActionKind, Catalogue, Direction, Impact, Profile, RotStore, Shape, Stores, Trigger,
};
pub use faults::{RandomFault, RandomFaults, TimedFault};
pub use file::{
    Cluster, ClusterSettings, Disk, DiskSettings, Heal, Network, NetworkSettings, Operators,
    OperatorsSettings, Phases, PhasesSettings, SweepTable, VariantTable, Workload, WorkloadSettings,
};
#[cfg_attr(
    not(madsim),
    allow(unused_imports, reason = "used only by the commands of the simulation build")
)]
pub use hint::suggestion;
pub use model::{Fractions, Model};
pub use names::Names;
pub use nodes::NodeSettings;
pub use operator::{Command, CommandKind};
pub use overrides::Override;
pub use schema::schema;
pub use setting::{Number, Setting};
pub use step::{Loss, Spread, Step};
pub use steps::check_repeats;
pub use target::{Present, Target};
pub use text::{advice_for_history, read as read_text};
#[cfg_attr(
    not(madsim),
    allow(unused_imports, reason = "used only by the commands of the simulation build")
)]
pub use text::{elsewhere, with_ending};
pub use variation::Variable;
pub use who::Who;

use eraft_sim_pure::scope::Scope;
use serde::de::DeserializeOwned;

use error::Invalid;
use file::File;
use reader::{Others, Section};

impl ClusterSettings {
    /// The largest cluster that a seed can generate.
    fn largest(&self) -> Cluster {
        Cluster {
            nodes: self.nodes.high(),
            ctrlers: self.ctrlers.high(),
            groups: self.groups.high(),
            spares: self.spares.high(),
            ..Cluster::default()
        }
    }

    /// The smallest cluster that a seed can generate. Every node that the scenario names must exist in it.
    fn smallest(&self) -> Cluster {
        Cluster {
            nodes: self.nodes.low(),
            ctrlers: self.ctrlers.low(),
            groups: self.groups.low(),
            shards: self.shards.low(),
            spares: self.spares.low(),
            ..Cluster::default()
        }
    }
}

/// A parsed scenario.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    /// Its name.
    pub name: String,
    /// A one-line description.
    pub about: String,
    /// Whether each seed runs the scenario that [`Composed`] makes from this one.
    pub is_composed: bool,
    /// The group.
    pub cluster: ClusterSettings,
    /// The clients.
    pub workload: WorkloadSettings,
    /// The operators, which change the placement of shards.
    pub operators: OperatorsSettings,
    /// The network without faults.
    pub network: NetworkSettings,
    /// The disks without faults.
    pub disk: DiskSettings,
    /// The durations of the phases.
    pub phases: PhasesSettings,
    /// Which nodes are healthy again.
    pub heal: Heal,
    /// Faults at fixed times or after triggers.
    pub faults: Vec<TimedFault>,
    /// Faults at random times.
    pub random_faults: Option<RandomFaults>,
    /// The buggify points that runs may force.
    pub buggify: Option<Buggify>,
    /// The script's actions and assertions. The safety phase lasts until they finish.
    pub steps: Vec<Step>,
    /// The oracles that check a run.
    pub checks: Vec<String>,
    /// The settings that are the same in all runs, and are not part of a plan.
    pub model: Model,
    /// The oracles that `--no-premises` and `--skip` leave. `checks` has no others.
    pub scope: Scope,
    /// The experiment of `cargo sim sweep`.
    pub sweep: SweepTable,
}

impl Scenario {
    /// Reads a scenario; `file` is named in errors, and names a scenario that has no name.
    pub fn parse(file: &str, text: &str) -> Result<Self, ScenarioError> {
        let scenario = reader::with_root(file, text, |root| Self::read(root, stem(file)))?;
        if scenario.is_composed {
            Composed::attempt(&scenario, file, text, 0).map_err(
                |ScenarioError { key, message, .. }| {
                    let message =
                        format!("no composed run fits the other settings; for example, {key}: {message}");
                    Invalid::at(&["compose"], message).locate(file, text)
                },
            )?;
        }
        Ok(scenario)
    }

    fn read(root: &Section<'_>, default_name: String) -> Result<Self, Invalid> {
        let (file, steps) = read_settings(root)?;
        let smallest = file.cluster.smallest();
        let known = faults::Known::of(&file, &smallest);
        let faults = faults::read_timed(root, &known, &file.phases)?;
        let random_faults = faults::read_random(root, &known)?;
        let random = random_faults.iter().flat_map(|random| &random.kinds).map(|fault| fault.profile.kind);
        let kinds: Vec<ActionKind> = faults.iter().map(|fault| fault.profile.kind).chain(random).collect();
        let model = Model::new(&file, Some((&file.cluster.largest(), file.workload.clients.high())))?;
        nodes::check_timers(&model, &file.cluster)?;
        let usual = checks::usual(&smallest, !steps.is_empty(), &kinds);
        Ok(Self {
            name: file.name.unwrap_or(default_name),
            about: file.about,
            is_composed: file.compose,
            heal: file.phases.heal.unwrap_or(if steps.is_empty() { Heal::Majority } else { Heal::All }),
            buggify: file.buggify.map(|table| Buggify::new(table, &smallest)).transpose()?,
            checks: checks::select(file.checks, usual, &model)?,
            cluster: file.cluster,
            workload: file.workload,
            operators: file.operators,
            network: file.network,
            disk: file.disk,
            phases: file.phases,
            faults,
            random_faults,
            steps,
            model,
            scope: Scope::ALL,
            sweep: file.sweep,
        })
    }

    /// Whether the scenario has no random faults. Then every fault has to be delivered.
    pub fn is_scripted(&self) -> bool {
        self.random_faults.is_none()
    }
}

/// Reads all but the faults.
fn read_settings(root: &Section<'_>) -> Result<(File, Vec<Step>), Invalid> {
    nodes::check_is_table(root)?;
    let mut file: File = root.read(Others::Keys(&[]))?;
    if let Some(key) =
        ["faults", "random_faults", "steps"].into_iter().find(|key| file.compose && root.has(key))
    {
        return Err(root.error(key, "a composed scenario draws its own actions; remove this or `compose`"));
    }
    consistency::check_cluster(&file.cluster)?;
    let steps = steps::read(root, &file.cluster.smallest())?;
    consistency::complete(&mut file, root, !steps.is_empty())?;
    Ok((file, steps))
}

impl VariantTable {
    /// Reads the published values, whose metrics only a sweep knows. This is the variant at `index` in the `text` of `file`.
    pub fn published<T: DeserializeOwned>(
        &self,
        index: usize,
        file: &str,
        text: &str,
    ) -> Result<T, ScenarioError> {
        let read = Section::root(&self.published.clone().into()).read(Others::Anything);
        read.map_err(|invalid| {
            invalid.within("published").within(index).within("variants").within("sweep").locate(file, text)
        })
    }
}

/// Whether the scenario in `text` has no random faults. The text may be older than the present rules for scenarios.
pub fn is_scripted(file: &str, text: &str) -> Result<bool, ScenarioError> {
    reader::with_root(file, text, |root| Ok(!root.has("random_faults")))
}

/// The name of a scenario's file without its folder and its ending.
pub fn stem(file: &str) -> String {
    let path = std::path::Path::new(file);
    path.file_stem().map_or_else(|| file.to_owned(), |stem| stem.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests;
