//! The parts of the schema that follow from the catalogues of faults, steps, oracles and buggify points.
#![allow(dead_code, reason = "these types only describe values and are never constructed")]

use std::borrow::Cow;
use std::collections::BTreeMap;

use eraft_sim_pure::oracles;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use super::generator;
use super::transforms::{add_properties, described, keys_by_tag, of, without_default};
pub use super::values::OneOrManyOf;
use super::values::ParameterSchema;
use crate::scenario::fault::DIRECTION;
use crate::scenario::file::KindTable;
use crate::scenario::parameters::{DURATION_MS, MEAN_INTERVAL_MS, WITHIN_MS};
use crate::scenario::step::{KEYS, WORDS, key_schemas};
use crate::scenario::{ActionKind, Step, Target, Trigger, buggify};

/// Matches a pattern of IDs, such as `net.*`.
pub const PATTERN: &str = r"\*$";

/// Declares types whose schemas are computed, mostly from one of the simulator's tables of names.
macro_rules! computed {
    ($( $name:ident => $schema:expr; )*) => { $(
        pub struct $name;

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                $schema
            }
        }
    )* };
}

computed! {
    FaultId => names(fault_ids());
    FaultPattern => or_matching(PATTERN, names(fault_groups().into_iter().chain(fault_ids())));
    OracleId => names(oracles::of_clusters().map(|oracle| (oracle.id.into(), oracle.about)));
    PointPattern => or_matching(PATTERN, names(buggify::catalogue().map(|(id, about)| (id.into(), about))));
    StepName => names(WORDS.iter().map(|word| (word.word.into(), word.about.trim())));
    // The parser checks all targets other than plain roles.
    TargetName => or_matching("", json_schema!({ "type": "string", "enum": Target::ROLES.map(|(role, _)| role) }));
    AnyTable => json_schema!({ "type": "object" });
    Texts => json_schema!({ "type": ["string", "array"], "items": { "type": "string" } });
    CountOrTexts => json_schema!({ "type": ["integer", "string", "array"], "items": { "type": "string" } });
}

/// Returns the schema that `schemars` derives for an enum with these values and descriptions.
fn names(names: impl Iterator<Item = (String, &'static str)>) -> Schema {
    let variants: Value = names.map(|(name, about)| json!({ "const": name, "description": about })).collect();
    json_schema!({ "oneOf": variants })
}

/// Extends `names` to all strings that match `pattern`. Editors offer only `names` as completions.
fn or_matching(pattern: &str, names: Schema) -> Schema {
    json_schema!({ "anyOf": [names, { "type": "string", "pattern": pattern }] })
}

fn fault_ids() -> impl Iterator<Item = (String, &'static str)> {
    ActionKind::ALL.into_iter().map(|kind| (kind.id().into(), kind.about()))
}

/// Returns `*` and one pattern for each prefix of the fault IDs.
fn fault_groups() -> Vec<(String, &'static str)> {
    let mut groups = vec![("*".to_owned(), "All faults that the cluster can have.")];
    for (prefix, _) in ActionKind::ALL.iter().filter_map(|kind| kind.id().split_once('.')) {
        let group = (format!("{prefix}.*"), "");
        if !groups.contains(&group) {
            groups.push(group);
        }
    }
    groups
}

/// Returns the key and the schema of each parameter of `kind`.
fn parameters(kind: ActionKind, generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
    let mut properties = kind.own_schemas(generator);
    properties
        .extend(kind.has_duration().then(|| (DURATION_MS.key, generator.subschema_for::<DurationMs>())));
    properties.extend(kind.has_direction().then(|| DIRECTION.property(generator)));
    properties
}

/// Adds the parameters of all faults to `[[faults]]`, and lets `action` decide which of them it may have. A key
/// that faults define differently accepts each definition.
pub fn parameters_by_action(table: &mut Schema) {
    let generator = &mut generator();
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
    add_properties(table, merged);
    let kinds = ActionKind::ALL.iter().map(|kind| (kind.id(), kind.parameters().to_vec()));
    keys_by_tag(table, "action", kinds, &ActionKind::all_parameters());
}

/// Adds one subtable for each fault to `[random_faults]`.
pub fn table_per_fault(table: &mut Schema) {
    let generator = &mut generator();
    let subtables = ActionKind::ALL.map(|kind| {
        let mut subtable = described(kind.about(), generator.subschema_for::<KindTable>());
        add_properties(&mut subtable, parameters(kind, generator));
        (kind.id(), subtable)
    });
    add_properties(table, subtables);
}

/// One table describes all kinds of steps. `step.rs` declares its keys.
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
pub struct Steps(Vec<Step>);

/// The target, resolved when the fault fires: a role, a role of a group (leader of g101), nodes (n1+n3), clients (c2) or operators (o1).
#[derive(JsonSchema)]
#[schemars(rename = "target")]
pub struct Targets(OneOrManyOf<TargetName>);

/// The trigger: fire the next time this event occurs on a node.
#[derive(JsonSchema)]
#[schemars(rename = "after_or_time")]
pub struct AfterOrTime(OneOrManyOf<TimeOrTrigger>);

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
pub struct WithinMs;

#[derive(JsonSchema)]
#[schemars(rename = "duration_ms", transform = of(DURATION_MS), transform = without_default)]
pub struct DurationMs;

#[derive(JsonSchema)]
#[schemars(rename = "mean_interval_ms", transform = of(MEAN_INTERVAL_MS), transform = without_default)]
pub struct MeanIntervalMs;
