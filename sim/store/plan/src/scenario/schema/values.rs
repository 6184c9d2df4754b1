//! The schemas of the values in a scenario file: numeric settings, names and fault parameters.
#![allow(dead_code, reason = "these types only describe the file format and are never constructed")]

use std::borrow::Cow;

use eraft_sim_pure::oracles;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use super::transforms::{bounded, described};
use crate::scenario::parameters::{Choice, Flag, Parameter};
use crate::scenario::step::WORDS;
use crate::scenario::{ActionKind, Number, Setting, Target, buggify};

/// Matches the only key of a setting's table form.
pub const CHOICES: &str = "^choices$";
/// Matches a pattern of IDs, such as `net.*`.
pub const PATTERN: &str = r"\*$";

/// A setting is a number, a range `[low, high]` or `{ choices = […] }`.
///
/// A single schema covers all three forms, so that an editor offers the key only once. `choices` is a pattern property
/// because editors would offer a named property next to the key itself.
impl<T: Number> JsonSchema for Setting<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("{} setting", T::JSON).into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let number = json!({ "type": T::JSON });
        json_schema!({
            "type": [T::JSON, "array", "object"],
            "items": number,
            "minItems": 2,
            "maxItems": 2,
            "patternProperties": { CHOICES: { "type": "array", "minItems": 1, "items": number } },
            "required": ["choices"],
            "additionalProperties": false,
        })
    }
}

#[derive(JsonSchema)]
#[schemars(untagged, inline)]
pub enum OneOrMany<T> {
    One(T),
    Many(Vec<T>),
}

#[derive(JsonSchema)]
#[schemars(inline, extend("default" = false))]
pub struct DefaultFalse(bool);

#[derive(JsonSchema)]
#[schemars(inline)]
pub struct Probability(#[schemars(range(min = 0, max = 1))] f64);

#[derive(JsonSchema)]
#[schemars(inline, transform = bounded(0..=u64::from(u32::MAX), None))]
pub struct CountOrRange(Setting<u64>);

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

/// The definition of a scenario key whose sampled value is a `T`.
pub trait ParameterSchema<T> {
    /// Returns the key and its schema.
    fn property(&self, generator: &mut SchemaGenerator) -> (&'static str, Schema);
}

impl<T: Number + Into<Value>> ParameterSchema<T> for Parameter<T> {
    fn property(&self, generator: &mut SchemaGenerator) -> (&'static str, Schema) {
        let mut schema = described(self.about, generator.subschema_for::<Setting<T>>());
        bounded(self.bounds.clone(), Some(self.default.clone()))(&mut schema);
        (self.key, schema)
    }
}

impl<T: JsonSchema> ParameterSchema<T> for Choice<T> {
    fn property(&self, generator: &mut SchemaGenerator) -> (&'static str, Schema) {
        (self.key, described(self.about, generator.subschema_for::<OneOrMany<T>>()))
    }
}

impl ParameterSchema<bool> for Flag {
    fn property(&self, generator: &mut SchemaGenerator) -> (&'static str, Schema) {
        (self.key, described(self.about, generator.subschema_for::<DefaultFalse>()))
    }
}
