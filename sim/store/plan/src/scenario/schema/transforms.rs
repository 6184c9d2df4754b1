//! Adjusts derived schemas to the rules of scenario files and to what Taplo can display.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use schemars::{Schema, json_schema};
use serde_json::{Map, Value, json};

use super::values::{CHOICES, ParameterSchema};
use crate::scenario::parameters::Parameter;
use crate::scenario::{Number, Setting};

/// Returns a transform that replaces a schema with that of `parameter`.
pub(in crate::scenario) fn of<T: Number + Into<Value>>(parameter: Parameter<T>) -> impl FnMut(&mut Schema) {
    move |schema| *schema = parameter.property(&mut super::generator()).1
}

pub fn without_default(schema: &mut Schema) {
    schema.remove("default");
}

/// TOML has no null, so an optional key has the schema of its value.
pub fn without_null(schema: &mut Schema) {
    let is_null = |value: &Value| value.is_null() || value == "null" || value["type"] == "null";
    let Some(keys) = schema.as_object_mut() else { return };
    keys.retain(|key, value| key != "default" || !value.is_null());
    for key in ["type", "anyOf", "enum"] {
        let Some(Value::Array(alternatives)) = keys.get_mut(key) else { continue };
        alternatives.retain(|alternative| !is_null(alternative));
        match <[Value; 1]>::try_from(alternatives.clone()) {
            Ok([only]) if key == "type" => keys[key] = only,
            Ok([Value::Object(only)]) => {
                let outer = std::mem::replace(keys, only);
                keys.extend(outer.into_iter().filter(|(other, _)| other != key));
            }
            _ => {}
        }
    }
}

/// Sets the description of a schema. A reference keeps that of its definition, because draft 7 ignores its other keys.
pub fn described(about: &str, mut schema: Schema) -> Schema {
    if schema.get("$ref").is_none() {
        schema.insert("description".into(), about.into());
    }
    schema
}

/// Adds `properties` to the schema of a table.
pub fn add_properties(schema: &mut Schema, properties: impl IntoIterator<Item = (&'static str, Schema)>) {
    let known = schema.ensure_object().entry("properties").or_insert(json!({}));
    for (key, property) in properties {
        known[key] = property.into();
    }
}

/// Returns a transform that sets the bounds and the default of a [`Setting`].
pub fn bounded<T: Copy + Into<Value>>(
    bounds: RangeInclusive<T>,
    default: Option<Setting<T>>,
    may_be_fraction: bool,
) -> impl FnMut(&mut Schema) {
    move |schema| {
        for pointer in ["", "/items", &format!("/patternProperties/{CHOICES}/items")] {
            let number = schema.pointer_mut(pointer).expect("the schema of a setting");
            number["minimum"] = (*bounds.start()).into();
            number["maximum"] = (*bounds.end()).into();
        }
        if may_be_fraction {
            schema.insert("type".into(), json!(["number", "array", "object"]));
        }
        let default = match &default {
            None => return,
            Some(Setting::Fixed(number)) => (*number).into(),
            Some(Setting::Fraction(number)) => (*number).into(),
            Some(Setting::Range(low, high)) => vec![*low, *high].into(),
            Some(Setting::Choices(numbers)) => json!({ "choices": Value::from(numbers.clone()) }),
        };
        schema.insert("default".into(), default);
    }
}

/// Requires the key `tag` in a table, and lets its value decide which of `keys` the table may have. `variants` lists each
/// value of `tag` with the keys that it allows.
///
/// A derived enum would be a `oneOf` of tables. One table with conditions lets an editor complete keys before `tag` is
/// set, and report a wrong key instead of a mismatch with every variant.
pub fn keys_by_tag<'w>(
    schema: &mut Schema,
    tag: &str,
    variants: impl Iterator<Item = (&'w str, Vec<&'w str>)>,
    keys: &[&'w str],
) {
    let mut by_rejected: BTreeMap<Vec<&str>, Vec<&str>> = BTreeMap::new();
    for (variant, allowed) in variants {
        let rejected = keys.iter().copied().filter(|key| !allowed.contains(key)).collect();
        by_rejected.entry(rejected).or_default().push(variant);
    }
    let mut rule = json_schema!({});
    for (rejected, variants) in by_rejected.into_iter().filter(|(rejected, _)| !rejected.is_empty()) {
        let rejected: Map<String, Value> =
            rejected.into_iter().map(|key| (key.into(), false.into())).collect();
        let earlier = rule;
        rule = json_schema!({
            "if": { "properties": { tag: { "enum": variants } }, "required": [tag] },
            "then": { "properties": rejected },
        });
        if earlier.get("if").is_some() {
            rule.insert("else".into(), earlier.into());
        }
    }
    schema.ensure_object().append(rule.ensure_object());
    schema.insert("required".into(), json!([tag]));
}

/// Rewrites one subschema into the forms that Taplo can complete and document.
pub fn for_taplo(schema: &mut Schema) {
    // Formats such as `uint64` are not part of draft 7.
    schema.remove("format");

    // Every `oneOf` here is an enum with documented values. Taplo reads that documentation from an extension.
    if let Some(Value::Array(variants)) = schema.remove("oneOf") {
        let column = |key: &str| variants.iter().map(|variant| variant[key].clone()).collect::<Value>();
        schema.insert("type".into(), "string".into());
        schema.insert("enum".into(), column("const"));
        schema.insert("x-taplo".into(), json!({ "docs": { "enumValues": column("description") } }));
    }

    // Taplo shows the description of the alternative that matches, so each alternative repeats that of its key.
    let about = schema.get("description").cloned();
    if let Some(Value::Array(alternatives)) = schema.get_mut("anyOf") {
        let nested = |alternative: Value| match alternative.get("anyOf") {
            Some(Value::Array(inner)) if alternative.get("description").is_none() => inner.clone(),
            _ => vec![alternative],
        };
        *alternatives = alternatives.drain(..).flat_map(nested).collect();
        let Some(about) = about else { return };
        for alternative in alternatives {
            if alternative["type"] == "array" {
                alternative["items"]["description"] = about.clone();
            }
            if alternative.get("description").is_none() || alternative.get("oneOf").is_some() {
                alternative["description"] = about.clone();
            }
        }
    }
}
