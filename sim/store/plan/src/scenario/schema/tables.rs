//! The tables of a scenario file, as types from which the schema is derived. Their doc comments are the descriptions
//! that editors show.
#![allow(dead_code, reason = "these types only describe the file format and are never constructed")]

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

use super::transforms::{add_properties, described, for_taplo, keys_by_tag, optional_keys};
use super::values::{
    DefaultFalse, FaultId, FaultPattern, OneOrMany, OracleId, ParameterSchema, PointPattern, StepName,
    TargetName,
};
use crate::scenario::fault::DIRECTION;
use crate::scenario::parameters::{AT_MS, DURATION_MS, MEAN_INTERVAL_MS, Parameter, WITHIN_MS};
use crate::scenario::step::{KEYS, WORDS, key_schemas};
use crate::scenario::{
    ActionKind, ClusterSettings, DiskSettings, Heal, NetworkSettings, Number, OperatorsSettings,
    PhasesSettings, Setting, Trigger, WorkloadSettings, buggify,
};

/// Generates the content of `sim/scenario.schema.json`.
pub(super) fn generate() -> Value {
    let settings = SchemaSettings::draft07().with_transform(RecursiveTransform(for_taplo));
    settings.into_generator().into_root_schema_for::<ScenarioFile>().into()
}

/// Returns a transform that replaces a schema with that of `parameter`.
fn of<T: Number + Into<Value>>(parameter: Parameter<T>) -> impl FnMut(&mut Schema) {
    move |schema| *schema = parameter.property(&mut SchemaGenerator::default()).1
}

fn without_default(schema: &mut Schema) {
    schema.remove("default");
}

/// A scenario of eraft-sim: the cluster, workload, faults and checks of a run. Every key has a default.
#[derive(JsonSchema)]
#[schemars(title = "eraft scenario", deny_unknown_fields, transform = optional_keys)]
struct ScenarioFile {
    /// The scenario's name. Defaults to the file name.
    name: String,
    /// A one-line description.
    about: String,
    /// The cluster's groups and limits.
    cluster: Cluster,
    /// The client workload.
    workload: Workload,
    /// Controller clients that add and remove groups and move shards.
    operators: OperatorsSettings,
    /// The network without faults.
    network: Network,
    /// The disks without faults.
    #[schemars(transform = allow_fractions)]
    disk: DiskSettings,
    /// How long the phases of a run last.
    phases: Phases,
    /// Faults at fixed times or after triggers.
    faults: Vec<TimedFault>,
    /// Faults at random times, with a different schedule for each seed.
    random_faults: RandomFaults,
    /// Rare but legal behaviour that the simulator forces inside of the product.
    buggify: Buggify,
    steps: Steps,
    /// The oracles to check.
    checks: Checks,
    /// Switches for the parts of the protocol that basic Raft lacks. All are on by default, as in production.
    protocol: Protocol,
    /// Settings of single nodes, as in `n1.disk.latency_ms = 20`. A node can have `cluster.election_timeout_ms`, `cluster.election_timeout_max_ms`, `cluster.heartbeat_ms`, `disk.latency_ms`, `disk.jitter_ms` and `network.latency_ms`.
    #[schemars(schema_with = "any_table")]
    node: (),
    /// The experiment that `cargo sim sweep` runs. Other commands ignore this table.
    sweep: Sweep,
}

/// Lets the latency and the jitter be fractions.
fn allow_fractions(schema: &mut Schema) {
    for key in ["latency_ms", "jitter_ms"] {
        let types = schema.pointer_mut(&format!("/properties/{key}/type")).and_then(Value::as_array_mut);
        types
            .expect("a setting has several types")
            .iter_mut()
            .filter(|it| *it == "integer")
            .for_each(|it| *it = "number".into());
    }
}

/// A table whose keys the user names.
fn any_table(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object" })
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct Cluster {
    #[schemars(flatten)]
    settings: ClusterSettings,
    /// The longest election timeout. Defaults to twice `election_timeout_ms`.
    #[schemars(schema_with = "whole_number")]
    election_timeout_max_ms: u64,
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct Workload {
    #[schemars(flatten)]
    settings: WorkloadSettings,
    /// Makes the clients open-loop: together they start this many operations a second on average, without waiting for earlier ones. `think_ms` and `pipeline` then apply only after the faults, and `operations` defaults to enough for `safety_ms`.
    #[schemars(schema_with = "number")]
    arrivals_per_second: f64,
}

fn number(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "number", "minimum": 0 })
}

fn whole_number(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "integer", "minimum": 0 })
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys, transform = allow_fractions)]
struct Network {
    #[schemars(flatten)]
    settings: NetworkSettings,
    /// The nodes and clients of each region, as in `east = ["n1", "c1"]`.
    #[schemars(schema_with = "any_table")]
    regions: (),
    /// The minimum one-way latency in milliseconds between two regions, nodes or clients, as in `east.west = 35`.
    #[schemars(schema_with = "any_table")]
    links: (),
    /// The milliseconds until the peers of a killed process see their connections reset. By default, nodes see it immediately, and clients after a random 1 to 50.
    #[schemars(schema_with = "number")]
    reset_ms: f64,
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct Protocol {
    /// A node asks whether it could win before it starts an election.
    pre_vote: bool,
    /// A leader steps down if it has not heard from a majority for an election timeout.
    check_quorum: bool,
    /// A node that hears from a leader votes for no other candidate.
    leader_stickiness: bool,
    /// A shard is served while it is copied. Otherwise it is frozen for its whole migration.
    live_migration: bool,
    /// A number that your own change to the protocol can read, so that a sweep compares its values. eraft itself ignores it.
    #[schemars(schema_with = "whole_number")]
    knob: u64,
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct Sweep {
    /// The number of seeds for each variant, unless `--seeds` is given.
    #[schemars(schema_with = "whole_number")]
    seeds: u64,
    /// The columns that the terminal compares, unless `--metric` is given.
    metrics: Vec<String>,
    /// The variants of the scenario to compare.
    variants: Vec<Variant>,
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct Variant {
    /// Its label in tables and plots. Defaults to its settings.
    name: String,
    /// The settings that it overrides, as in `set.cluster.nodes = 5`.
    #[schemars(schema_with = "any_table")]
    set: (),
    /// Published values to show beside ours, as in `published.leaderless_ms = { mean = 475 }`. The statistics are `median`, `mean`, `p90`, `p99`, `p999` and `max`.
    #[schemars(schema_with = "any_table")]
    published: (),
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct Phases {
    #[schemars(flatten)]
    settings: PhasesSettings,
    /// Which nodes of a group become healthy after the faults; defaults to all if the scenario has `steps`.
    heal: Heal,
    /// The earliest start of a sweep's measurements. They also wait until each group has had a leader, and a client an acknowledgement.
    #[schemars(schema_with = "whole_number")]
    measure_from_ms: u64,
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct Buggify {
    /// The buggify points to enable; `driver.*` selects a group. Defaults to all but `limits.*`.
    points: OneOrMany<PointPattern>,
    #[schemars(transform = of(buggify::SHARE))]
    share: Setting<f64>,
    #[schemars(transform = of(buggify::chance()))]
    chance: Setting<f64>,
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct Checks {
    /// Check only these oracles. Defaults to all that apply to the cluster.
    oracles: OneOrMany<OracleId>,
    /// Also check these oracles, which are off by default.
    also: OneOrMany<OracleId>,
    /// Skip these oracles.
    skip: OneOrMany<OracleId>,
}

/// A fault at a fixed time or after a trigger.
#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = keys_by_action)]
struct TimedFault {
    /// The fault.
    action: FaultId,
    #[schemars(transform = of(AT_MS), transform = without_default)]
    at_ms: Setting<u64>,
    after: After,
    within_ms: WithinMs,
    target: Targets,
    #[schemars(flatten, schema_with = "parameters_of_all_faults")]
    parameters: (),
}

fn keys_by_action(schema: &mut Schema) {
    let kinds = ActionKind::ALL.iter().map(|kind| (kind.id(), kind.parameters().to_vec()));
    keys_by_tag(schema, "action", kinds, &ActionKind::all_parameters());
}

/// Returns the key and the schema of each parameter of `kind`.
fn parameters(kind: ActionKind, generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
    let mut properties = kind.own_schemas(generator);
    properties
        .extend(kind.has_duration().then(|| (DURATION_MS.key, generator.subschema_for::<DurationMs>())));
    properties.extend(kind.has_direction().then(|| DIRECTION.property(generator)));
    properties
}

/// Returns a table with the parameters of all faults. A key that faults define differently accepts each definition.
fn parameters_of_all_faults(generator: &mut SchemaGenerator) -> Schema {
    let mut by_key: BTreeMap<&str, Vec<Schema>> = BTreeMap::new();
    for (key, schema) in ActionKind::ALL.into_iter().flat_map(|kind| parameters(kind, generator)) {
        let schemas = by_key.entry(key).or_default();
        if !schemas.contains(&schema) {
            schemas.push(schema);
        }
    }
    let merged = by_key.into_iter().map(|(key, schemas)| match schemas.as_slice() {
        [only] => (key, only.clone()),
        _ => (key, json_schema!({ "description": schemas[0].get("description"), "anyOf": schemas })),
    });
    let mut table = json_schema!({});
    add_properties(&mut table, merged);
    table
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct RandomFaults {
    /// Faults that may happen; `net.*` selects a group. Defaults to `*`.
    kinds: OneOrMany<FaultPattern>,
    /// Each run has a random half of the kinds (swarm testing).
    subset: DefaultFalse,
    #[schemars(transform = of(MEAN_INTERVAL_MS))]
    mean_interval_ms: Setting<u64>,
    #[schemars(transform = of(DURATION_MS))]
    duration_ms: Setting<u64>,
    #[schemars(flatten, schema_with = "table_per_fault")]
    faults: (),
}

#[derive(JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = optional_keys)]
struct RandomFault {
    mean_interval_ms: MeanIntervalMs,
    after: AfterOrTime,
    within_ms: WithinMs,
    target: Targets,
}

/// Returns a table with one subtable for each fault.
fn table_per_fault(generator: &mut SchemaGenerator) -> Schema {
    let subtables = ActionKind::ALL.map(|kind| {
        let mut subtable = described(kind.about(), generator.subschema_for::<RandomFault>());
        add_properties(&mut subtable, parameters(kind, generator));
        (kind.id(), subtable)
    });
    let mut table = json_schema!({});
    add_properties(&mut table, subtables);
    table
}

/// A step is one table for all kinds of steps. `step.rs` declares its keys.
struct Step;

impl JsonSchema for Step {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "step".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut table =
            json_schema!({ "description": "A step.", "type": "object", "additionalProperties": false });
        let name = described("The action or assertion.", generator.subschema_for::<StepName>());
        add_properties(&mut table, key_schemas(generator).into_iter().chain([("do", name)]));
        keys_by_tag(&mut table, "do", WORDS.iter().map(|word| (word.word, word.keys())), KEYS);
        table
    }
}

// The schema defines the remaining types once and refers to them.

/// Actions and assertions, executed in order.
#[derive(JsonSchema)]
#[schemars(rename = "steps")]
pub(in crate::scenario) struct Steps(Vec<Step>);

/// The target, resolved when the fault fires: a role, a role of a group (leader of g101), nodes (n1+n3), clients (c2) or operators (o1).
#[derive(JsonSchema)]
#[schemars(rename = "target")]
struct Targets(OneOrMany<TargetName>);

/// The trigger: fire the next time this event occurs on a node.
#[derive(JsonSchema)]
#[schemars(rename = "after")]
struct After(OneOrMany<Trigger>);

/// The trigger: fire the next time this event occurs on a node.
#[derive(JsonSchema)]
#[schemars(rename = "after_or_time")]
struct AfterOrTime(OneOrMany<TimeOrTrigger>);

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum TimeOrTrigger {
    Time(NoTrigger),
    Trigger(Trigger),
}

#[derive(JsonSchema)]
#[schemars(inline, rename_all = "snake_case")]
enum NoTrigger {
    /// No trigger; the fault fires at its scheduled time.
    Time,
}

#[derive(JsonSchema)]
#[schemars(rename = "within_ms", transform = of(WITHIN_MS))]
struct WithinMs;

#[derive(JsonSchema)]
#[schemars(rename = "duration_ms", transform = of(DURATION_MS), transform = without_default)]
struct DurationMs;

#[derive(JsonSchema)]
#[schemars(rename = "mean_interval_ms", transform = of(MEAN_INTERVAL_MS), transform = without_default)]
struct MeanIntervalMs;
