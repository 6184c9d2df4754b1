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
mod export;
pub mod fault;
mod faults;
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
mod variation;
mod who;

pub use buggify::Buggify;
pub use buggify::OF_PARKING;
pub use buggify::catalogue as buggify_catalogue;
pub use call::Call;
pub use export::Exported;
pub use fault::MessageKind;
pub use fault::{
    Action, ActionKind, Catalogue, Direction, Impact, Profile, RotStore, Shape, Stores, Trigger,
};
pub use faults::{RandomFault, RandomFaults, TimedFault};
#[cfg_attr(
    not(madsim),
    allow(unused_imports, reason = "used only by the commands of the simulation build")
)]
pub use hint::suggestion;
pub use model::{Fractions, Model};
pub use names::Names;
pub use nodes::NodeSettings;
pub use operator::{Command, CommandKind, Operators, OperatorsSettings};
pub use overrides::Override;
pub use reader::ScenarioError;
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

use eraft_sim_pure::oracles;
use eraft_sim_pure::scope::Scope;

use hint::nearest_or_all;
use reader::{Document, Section};
use setting::section;

section! {
    /// The cluster's groups and limits.
    Cluster, ClusterSettings, "cluster" {
        /// Members of the group, or of each of the groups that serve shards.
        nodes: u64 = 3, 1 => 9;
        /// Number of controllers. With 0, the cluster is a single standalone group.
        ctrlers: u64 = 0, 0 => 9;
        /// Number of groups that serve shards. With 0, only the controllers run.
        groups: u64 = 0, 0 => 8;
        /// Number of groups that have joined when the clients start, capped at the number of groups.
        joined: u64 = 8, 0 => 8;
        /// Shards of the store.
        shards: u64 = 10, 1 => 4_096;
        /// The shortest election timeout. A follower waits for its leader between this and `election_timeout_max_ms`.
        election_timeout_ms: u64 = 300, 10 => 60_000;
        /// The time between a leader's heartbeats.
        heartbeat_ms: u64 = 50, 5 => 10_000;
        /// Reconnect to a peer that has been silent for this long.
        peer_silence_ms: u64 = 1_000, 50 => 60_000;
        /// The log in memory is compacted once it holds this many bytes.
        log_bytes_max: u64 = 64 << 20, 256 => 1 << 32;
        /// The size of one snapshot chunk.
        snapshot_chunk_bytes: u64 = 64 << 10, 64 => 2 << 20;
        /// Maximum entries per AppendEntries request.
        append_entries_max: u64 = 1_024, 1 => 100_000;
        /// Maximum bytes per AppendEntries request.
        append_bytes_max: u64 = 1 << 20, 64 => 4 << 20;
        /// Maximum in-flight AppendEntries requests per follower.
        appends_in_flight_max: u64 = 64, 1 => 10_000;
        /// Proposals are refused above this many uncommitted bytes.
        uncommitted_bytes_max: u64 = 64 << 20, 1_024 => 1 << 32;
        /// Proposals are refused above this many uncommitted entries.
        uncommitted_entries_max: u64 = 128 << 10, 1 => 1 << 32;
        /// Applied state is flushed at least this often.
        apply_flush_ms: u64 = 100, 1 => 60_000;
        /// Applied state is flushed once it holds this many bytes.
        apply_overlay_bytes_max: u64 = 8 << 20, 64 => 1 << 32;
        /// Maximum client sessions per group.
        sessions_max: u64 = 10_000, 1 => 1_000_000;
        /// A session is evicted only if it was idle for at least this long.
        session_idle_ms: u64 = 3_600_000, 1 => 86_400_000;
        /// A session is evicted only if it was also idle for this many committed entries.
        session_idle_entries: u64 = 10_000, 1 => 1_000_000;
        /// Spare nodes per group, which are not members until `ops.members` adds them.
        spares: u64 = 0, 0 => 6;
        /// The state size in bytes at which the group rejects all writes except deletes. 0 means no limit.
        quota_bytes: u64 = 0, 0 => 1 << 40;
    }
}

section! {
    /// The client workload.
    Workload, WorkloadSettings, "workload" {
        /// Number of clients.
        clients: u64 = 3, 0 => 64;
        /// Maximum operations per client during the fault phase.
        operations: u64 = 500, 0 => 100_000;
        /// Operations of each client after the faults.
        liveness_operations: u64 = 10, 1 => 10_000;
        /// Number of keys.
        keys: u64 = 10, 1 => 100_000;
        /// Private keys per client. With 0, all clients share all keys.
        own_keys: u64 = 0, 0 => 1_000;
        /// The exponent of the keys' popularity; 0 is uniform.
        skew: f64 = 0.0, 0.0 => 4.0;
        /// The size of written values.
        value_bytes: u64 = 16, 1 => 1 << 20;
        /// The mean pause before an operation. Unless this is 0, each pause takes at least 1 ms.
        think_ms: u64 = 20, 0 => 60_000;
        /// Concurrent operations per client.
        pipeline: u64 = 1, 1 => 64;
        /// The deadline of an operation.
        deadline_ms: u64 = 3_000, 10 => 600_000;
        /// Number of node addresses that a client is given. It learns the others from redirects.
        addresses: u64 = 9, 1 => 9;
        /// Weight of reads.
        get: u64 = 40, 0 => 1_000;
        /// Weight of writes.
        put: u64 = 30, 0 => 1_000;
        /// Weight of appends.
        append: u64 = 15, 0 => 1_000;
        /// Weight of deletes.
        delete: u64 = 5, 0 => 1_000;
        /// Weight of compare-and-sets.
        cas: u64 = 10, 0 => 1_000;
    }
}

section! {
    /// The network without faults.
    Network, NetworkSettings, "network" {
        /// The minimum one-way latency of a message. A single value may be a fraction, such as 0.2.
        latency_ms: u64 = 1, 0 => 10_000;
        /// The scale of the random latency that is added to each message: half of this on average, and at most ten times this.
        jitter_ms: u64 = 4, 0 => 10_000;
        /// The fraction of the messages of nodes and clients that is lost; after the fault phase, at most 0.02. Handshakes and snapshots are exempt.
        loss: f64 = 0.0, 0.0 => 0.9;
        /// The fraction of peer messages that is duplicated, throughout the run.
        duplicate: f64 = 0.0, 0.0 => 0.9;
        /// The fraction of the messages of nodes and clients that is held back, so that later ones can overtake it.
        reorder: f64 = 0.0, 0.0 => 0.9;
        /// How much a stream buffers before its sender blocks.
        buffer_bytes: u64 = 1 << 20, 1_024 => 1 << 30;
    }
}

section! {
    /// The disks without faults.
    Disk, DiskSettings, "disk" {
        /// The minimum latency of a synced write; 0 means 0.05. A single value may be a fraction. Each MB takes 5 ms more.
        latency_ms: u64 = 1, 0 => 10_000;
        /// The scale of the random latency that is added to each write: half of this on average, and at most ten times this.
        jitter_ms: u64 = 2, 0 => 10_000;
    }
}

section! {
    /// How long the phases last.
    Phases, PhasesSettings, "phases" {
        /// The duration of the fault phase, in which the workload runs under faults.
        safety_ms: u64 = 10_000, 0 => 36_000_000;
        /// The duration of the workload after the faults have stopped.
        liveness_ms: u64 = 3_000, 0 => 36_000_000;
        /// A leader must be elected within this many election timeouts after the faults have stopped.
        leader_timeouts: u64 = 20, 1 => 1_000;
        /// Every shard must be served by its owner within this time after the faults have stopped.
        settle_ms: u64 = 30_000, 100 => 3_600_000;
        /// New operations must be acknowledged within this time after the faults have stopped.
        acknowledge_ms: u64 = 30_000, 100 => 3_600_000;
    }
}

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

/// Which nodes work again after the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum Heal {
    /// A random majority; the others stay down, partitioned or slow permanently.
    Majority,
    /// All nodes.
    All,
}

/// A parsed scenario.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    /// Its name.
    pub name: String,
    /// A one-line description.
    pub about: String,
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
}

const ROOT_KEYS: &[&str] = &[
    "name",
    "about",
    "cluster",
    "workload",
    "operators",
    "network",
    "disk",
    "phases",
    "faults",
    "random_faults",
    "buggify",
    "steps",
    "checks",
    "protocol",
    "node",
    "sweep",
];

/// The keys of `[sweep]`, which only the command `sweep` reads.
const SWEEP_KEYS: &[&str] = &["seeds", "metrics", "variants"];

/// The tables that consist of settings, with their keys.
const TABLES: &[(&str, &[&str])] = &[
    ("cluster", ClusterSettings::KEYS),
    ("workload", WorkloadSettings::KEYS),
    ("operators", OperatorsSettings::KEYS),
    ("network", NetworkSettings::KEYS),
    ("disk", DiskSettings::KEYS),
    ("phases", PhasesSettings::KEYS),
    ("phases", &["heal"]),
    ("cluster", model::CLUSTER_KEYS),
    ("workload", model::WORKLOAD_KEYS),
    ("network", model::NETWORK_KEYS),
    ("phases", model::PHASES_KEYS),
    ("protocol", model::PROTOCOL_KEYS),
    ("sweep", SWEEP_KEYS),
    ("buggify", buggify::KEYS),
    ("checks", &["oracles", "also", "skip"]),
];

impl Scenario {
    /// Reads a scenario; `file` is named in errors, and names a scenario that has no name.
    pub fn parse(file: &str, text: &str) -> Result<Self, ScenarioError> {
        let source = Document { file, text };
        let table = source.parse()?;
        let root = Section::root(source, &table, ROOT_KEYS)?;
        let cluster_section =
            root.section("cluster", &[ClusterSettings::KEYS, model::CLUSTER_KEYS].concat())?;
        let cluster = ClusterSettings::read(&cluster_section)?;
        if cluster.heartbeat_ms.high() * 2 > cluster.election_timeout_ms.low() {
            let message = format!(
                "{} ms is more than half of the shortest election_timeout_ms ({} ms): followers would call \
                 elections under a healthy leader",
                cluster.heartbeat_ms.high(),
                cluster.election_timeout_ms.low()
            );
            return Err(cluster_section.error("heartbeat_ms", message));
        }
        let smallest = cluster.smallest();
        check_places(&cluster_section, &cluster)?;
        let steps = steps::read(&root, &smallest)?;
        for (key, number) in
            [("nodes", &cluster.nodes), ("ctrlers", &cluster.ctrlers), ("groups", &cluster.groups)]
        {
            if !steps.is_empty() && number.low() != number.high() {
                let message = format!("a scenario with steps has a fixed number of {key}");
                return Err(cluster_section.error(key, message));
            }
        }
        let workload_section =
            root.section("workload", &[WorkloadSettings::KEYS, model::WORKLOAD_KEYS].concat())?;
        let mut workload = WorkloadSettings::read(&workload_section)?;
        if cluster.ctrlers.high() > 0 && cluster.groups.high() == 0 {
            if root.has("workload") {
                let message = "controllers store no keys: set `groups`, or use only [operators]";
                return Err(workload_section.error("clients", message));
            }
            workload.clients = Setting::Fixed(0);
        }
        let weights = [&workload.get, &workload.put, &workload.append, &workload.delete, &workload.cas];
        if weights.iter().all(|weight| weight.low() == 0) {
            let message =
                "the weights of get, put, append, delete and cas can all be 0; at least one must be positive";
            return Err(workload_section.error("get", message));
        }
        if workload.clients.high() * workload.own_keys.high() > workload.keys.low() {
            let message = format!(
                "{} clients with {} keys each need more than {} keys",
                workload.clients.high(),
                workload.own_keys.high(),
                workload.keys.low()
            );
            return Err(workload_section.error("own_keys", message));
        }
        let phases_section =
            root.section("phases", &[PhasesSettings::KEYS, &["heal"], model::PHASES_KEYS].concat())?;
        let heal = [("majority", Heal::Majority), ("all", Heal::All)];
        let phases = PhasesSettings::read(&phases_section)?;
        let operators = operator::read(&root, &smallest)?;
        // In a scenario without random faults every fault has to be delivered, so every run needs the clients that are
        // hit.
        let sure = |number: &Setting<u64>| {
            if root.has("random_faults") { number.high() } else { number.low() }
        };
        let known = faults::Known {
            cluster: &smallest,
            spares_max: cluster.spares.high(),
            clients: sure(&workload.clients),
            operators: sure(&operators.operators),
        };
        let faults = faults::read_timed(&root, &known, &phases)?;
        let random_faults = faults::read_random(&root, &known)?;
        let random = random_faults.iter().flat_map(|random| &random.kinds).map(|fault| fault.profile.kind);
        let kinds: Vec<ActionKind> = faults.iter().map(|fault| fault.profile.kind).chain(random).collect();
        let model = Model::read(&root, Some((&cluster.largest(), workload.clients.high())))?;
        if let Some(max) =
            model.election_timeout_max_ms.filter(|max| *max < cluster.election_timeout_ms.high())
        {
            let message =
                format!("{max} ms is below election_timeout_ms ({} ms)", cluster.election_timeout_ms.high());
            return Err(cluster_section.error("election_timeout_max_ms", message));
        }
        nodes::check_timers(&root, &model, &cluster)?;
        if let Some(rate) = model.arrivals_per_second.filter(|_| !workload_section.has("operations")) {
            workload.operations =
                Setting::Fixed(operations_for(rate, &workload, &phases, &workload_section)?);
        }
        if steps.is_empty()
            && root.open("phases")?.has("measure_from_ms")
            && model.measure_from.as_millis() >= phases.safety_ms.low().into()
        {
            let message = format!(
                "is too late: measurements end with the fault phase, at {} ms (`phases.safety_ms`)",
                phases.safety_ms.low()
            );
            return Err(phases_section.error("measure_from_ms", message));
        }
        root.section("sweep", SWEEP_KEYS)?.sections("variants", &["name", "set", "published"])?;
        let check_section = root.section("checks", &["oracles", "also", "skip"])?;
        let mut checks = read_checks(&check_section, &smallest, !steps.is_empty(), &kinds)?;
        for key in ["oracles", "also"] {
            let named = check_section.texts(key)?.unwrap_or_default();
            if let Some(oracle) = named.iter().find(|oracle| !model.permits(oracle)) {
                let message = format!(
                    "`{oracle}` does not hold with this [protocol], [node], arrivals_per_second or election_timeout_max_ms; remove the oracle or the setting"
                );
                return Err(check_section.error(key, message));
            }
        }
        checks.retain(|oracle| model.permits(oracle));

        Ok(Self {
            name: root.text("name")?.map_or_else(|| stem(file), str::to_owned),
            about: root.text("about")?.unwrap_or_default().to_owned(),
            workload,
            operators,
            network: NetworkSettings::read(
                &root.section("network", &[NetworkSettings::KEYS, model::NETWORK_KEYS].concat())?,
            )?,
            disk: DiskSettings::read(&root.section("disk", DiskSettings::KEYS)?)?,
            heal: phases_section.word("heal", &heal)?.unwrap_or(if steps.is_empty() {
                Heal::Majority
            } else {
                Heal::All
            }),
            faults,
            random_faults,
            buggify: Buggify::read(&root, &smallest)?,
            checks,
            steps,
            cluster,
            phases,
            model,
            scope: Scope::ALL,
        })
    }

    /// Whether the scenario has no random faults. Then every fault has to be delivered.
    pub fn is_scripted(&self) -> bool {
        self.random_faults.is_none()
    }
}

/// Whether the scenario in `text` has no random faults. The text may be older than the present rules for scenarios.
pub fn is_scripted(file: &str, text: &str) -> Result<bool, ScenarioError> {
    Ok(!Document { file, text }.parse()?.get_ref().contains_key("random_faults"))
}

/// The operations that last an open-loop client through the fault phase, if all clients together start `rate` in a second.
fn operations_for(
    rate: f64,
    workload: &WorkloadSettings,
    phases: &PhasesSettings,
    section: &Section<'_>,
) -> Result<u64, ScenarioError> {
    const OPERATIONS_MAX: u64 = 100_000;
    let mean = rate / workload.clients.low().max(1) as f64 * phases.safety_ms.high() as f64 / 1e3;
    // The number of arrivals has a Poisson distribution, whose variance is its mean.
    let ample = (mean + 6.0 * mean.sqrt()) as u64 + 10;
    if ample > OPERATIONS_MAX {
        let message = format!(
            "each client would need {ample} operations, but can have {OPERATIONS_MAX}; add clients, or lower the rate or phases.safety_ms"
        );
        return Err(section.error("arrivals_per_second", message));
    }
    Ok(ample)
}

/// Machines of one group at most.
const NODES_MAX: u64 = 9;

/// Groups need controllers, and either every run has controllers or none has.
fn check_places(section: &Section<'_>, cluster: &ClusterSettings) -> Result<(), ScenarioError> {
    for (key, number) in [("ctrlers", &cluster.ctrlers), ("groups", &cluster.groups)] {
        if number.low() == 0 && number.high() > 0 {
            return Err(section.error(key, "the range starts at 0; it must be always 0 or always positive"));
        }
    }
    if cluster.groups.high() > 0 && cluster.ctrlers.high() == 0 {
        return Err(section.error("groups", "groups that serve shards need `ctrlers`"));
    }
    if cluster.spares.high() > 0 && cluster.ctrlers.high() > 0 && cluster.groups.high() == 0 {
        return Err(
            section.error("spares", "controllers do not change their members, and there is no other group")
        );
    }
    if cluster.spares.high() > 0 && cluster.nodes.high() + cluster.spares.high() > NODES_MAX {
        let message = format!("`nodes` plus `spares` exceeds {NODES_MAX} machines");
        return Err(section.error("spares", message));
    }
    Ok(())
}

fn read_checks(
    section: &Section<'_>,
    cluster: &Cluster,
    has_steps: bool,
    faults: &[ActionKind],
) -> Result<Vec<String>, ScenarioError> {
    let named = |key: &str| -> Result<Option<Vec<&str>>, ScenarioError> {
        let names = section.texts(key)?;
        let known: Vec<&str> = oracles::ids().collect();
        if let Some(name) = names.iter().flatten().find(|name| !known.contains(name)) {
            let hint = nearest_or_all(name, &known);
            return Err(section.error(key, format!("unknown oracle `{name}`{hint}")));
        }
        Ok(names)
    };
    let mut wanted = named("oracles")?.unwrap_or_else(|| checks::usual(cluster, has_steps, faults));
    for name in named("also")?.unwrap_or_default() {
        if !wanted.contains(&name) {
            wanted.push(name);
        }
    }
    let skipped = named("skip")?.unwrap_or_default();
    Ok(wanted.into_iter().filter(|name| !skipped.contains(name)).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests;

/// The name of a scenario's file without its folder and its ending.
pub fn stem(file: &str) -> String {
    let path = std::path::Path::new(file);
    path.file_stem().map_or_else(|| file.to_owned(), |stem| stem.to_string_lossy().into_owned())
}
