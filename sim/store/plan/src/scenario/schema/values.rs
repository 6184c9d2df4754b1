//! The schemas of the values in a scenario file: numeric settings, lists and fault parameters.
#![allow(dead_code, reason = "these types only describe the file format and are never constructed")]

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use super::transforms::{bounded, described};
use crate::scenario::parameters::{Choice, Flag, Parameter};
use crate::scenario::values::{Later, OneOrMany};
use crate::scenario::{Number, Setting};

/// Matches the only key of a setting's table form.
pub const CHOICES: &str = "^choices$";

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
pub enum OneOrManyOf<T> {
    One(T),
    Many(Vec<T>),
}

/// Gives a type the schema of another.
macro_rules! same_schema {
    ($($type:ident $(<$parameter:ident>)? = $other:ty;)*) => { $(
        impl $(<$parameter: JsonSchema>)? JsonSchema for $type $(<$parameter>)? {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                <$other>::schema_name()
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                <$other>::json_schema(generator)
            }
        }
    )* };
}

same_schema! {
    OneOrMany = OneOrManyOf<String>;
    Later<T> = T;
}

#[derive(JsonSchema)]
#[schemars(inline, extend("default" = false))]
pub struct DefaultFalse(bool);

#[derive(JsonSchema)]
#[schemars(inline)]
pub struct Probability(#[schemars(range(min = 0, max = 1))] f64);

#[derive(JsonSchema)]
#[schemars(inline, transform = bounded(0..=u64::from(u32::MAX), None, false))]
pub struct CountOrRange(Setting<u64>);

/// The definition of a scenario key whose sampled value is a `T`.
pub trait ParameterSchema<T> {
    /// Returns the key and its schema.
    fn property(&self, generator: &mut SchemaGenerator) -> (&'static str, Schema);
}

impl<T: Number + Into<Value>> ParameterSchema<T> for Parameter<T> {
    fn property(&self, generator: &mut SchemaGenerator) -> (&'static str, Schema) {
        let mut schema = described(self.about, generator.subschema_for::<Setting<T>>());
        bounded(self.bounds.clone(), Some(self.default.clone()), false)(&mut schema);
        (self.key, schema)
    }
}

impl<T: JsonSchema> ParameterSchema<T> for Choice<T> {
    fn property(&self, generator: &mut SchemaGenerator) -> (&'static str, Schema) {
        (self.key, described(self.about, generator.subschema_for::<OneOrManyOf<T>>()))
    }
}

impl ParameterSchema<bool> for Flag {
    fn property(&self, generator: &mut SchemaGenerator) -> (&'static str, Schema) {
        (self.key, described(self.about, generator.subschema_for::<DefaultFalse>()))
    }
}
