//! The JSON schema of scenario files, which editors use for completion, documentation and validation.
//!
//! The schema is generated from the same tables as the parser and rejects the same keys. Checks that need the whole
//! scenario, such as an unknown node or a fault after the fault phase, are left to the parser. The schema targets
//! Taplo, the TOML language server of most editors: it uses draft 7, and no `allOf` around a table's properties,
//! because Taplo offers no completions there.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use eraft::buggify::Point;
use serde_json::{Map, Value, json};

use super::fault::{Direction, FaultKind, RotStore, Shape, Stores, Trigger};
use super::parameters::{
    AT_MS, BYTES_PER_SECOND, DELAY_MS, DURATION_MS, FACTOR, JUMP_MS, MEAN_INTERVAL_MS, Parameter, RATE,
    SET_BACK_MS, SPEED, WITHIN_MS,
};
use super::setting::{Number, Setting};
use super::step::{KEYS, Takes, WORDS};
use super::target::Target;
use super::{
    ClusterSettings, DiskSettings, NetworkSettings, OperatorsSettings, PhasesSettings, WorkloadSettings,
    buggify, faults,
};
use crate::scenario::oracles::ORACLES;

/// The only key of a table that stands for a number.
const CHOICES: &str = "^choices$";
/// What a pattern of ids ends with: `net.*` names a group of them.
const PATTERN: &str = r"\*$";

/// The schema.
pub fn schema() -> Value {
    let mut root = table(
        "A scenario of eraft-sim: the cluster, workload, faults and checks of a run. Every key has a default.",
        [
            ("name", text("The scenario's name. Defaults to the file name.")),
            ("about", text("A one-line description.")),
            ("cluster", table("The cluster's groups and limits.", ClusterSettings::schemas())),
            ("workload", table("The client workload.", WorkloadSettings::schemas())),
            (
                "operators",
                table(
                    "Controller clients that add and remove groups and move shards.",
                    OperatorsSettings::schemas(),
                ),
            ),
            ("network", table("The network without faults.", NetworkSettings::schemas())),
            ("disk", table("The disks without faults.", DiskSettings::schemas())),
            ("phases", phases()),
            ("faults", list("Faults at fixed times or after triggers.", timed_fault())),
            ("random_faults", random_faults()),
            ("buggify", buggify()),
            ("steps", defined("steps")),
            ("checks", checks()),
        ],
    );
    root["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    root["title"] = "eraft scenario".into();
    root["definitions"] = json!({
        "steps": list("Actions and assertions, executed in order.", step()),
        "target": target(),
        "after": after(None),
        "after_or_time": after(Some(("time", "No trigger; the fault fires at its scheduled time."))),
        "within_ms": parameter(&WITHIN_MS),
        "duration_ms": number(DURATION_MS.about, &DURATION_MS.bounds, None),
        "mean_interval_ms": number(MEAN_INTERVAL_MS.about, &MEAN_INTERVAL_MS.bounds, None),
    });
    root
}

/// What the schema defines once, because it is in many places.
fn defined(name: &str) -> Value {
    json!({ "$ref": format!("#/definitions/{name}") })
}

/// A number, a range `[low, high]` or `{ choices = […] }`, all within `bounds`. One schema says all three, since each
/// of its words is about one type only; so an editor offers the key once. `choices` is a pattern, since editors offer
/// what is among the properties beside the key itself.
pub(super) fn number<T: Number + Into<Value>>(
    about: &str,
    bounds: &RangeInclusive<T>,
    default: Option<&Setting<T>>,
) -> Value {
    let (low, high): (Value, Value) = ((*bounds.start()).into(), (*bounds.end()).into());
    let one = json!({ "type": T::JSON, "minimum": low, "maximum": high });
    let mut schema = json!({
        "description": about.trim(),
        "type": [T::JSON, "array", "object"],
        "minimum": low,
        "maximum": high,
        "items": one,
        "minItems": 2,
        "maxItems": 2,
        "patternProperties": { CHOICES: { "type": "array", "minItems": 1, "items": one } },
        "required": ["choices"],
        "additionalProperties": false,
    });
    if let Some(default) = default {
        schema["default"] = match default {
            Setting::Fixed(number) => (*number).into(),
            Setting::Range(low, high) => vec![*low, *high].into(),
            Setting::Choices(numbers) => json!({ "choices": Value::from(numbers.clone()) }),
        };
    }
    schema
}

fn parameter<T: Number + Into<Value>>(parameter: &Parameter<T>) -> Value {
    number(parameter.about, &parameter.bounds, Some(&parameter.default))
}

fn text(about: &str) -> Value {
    json!({ "description": about, "type": "string" })
}

fn flag(about: &str) -> Value {
    json!({ "description": about, "type": "boolean", "default": false })
}

fn list(about: &str, items: Value) -> Value {
    json!({ "description": about, "type": "array", "items": items })
}

/// A table with these keys and no others.
fn table(about: &str, keys: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
    let properties: Map<String, Value> =
        keys.into_iter().map(|(key, schema)| (key.to_owned(), schema)).collect();
    json!({ "description": about, "type": "object", "properties": properties, "additionalProperties": false })
}

/// One of `words`, each with what it means.
fn word<'w>(about: &str, words: impl IntoIterator<Item = (&'w str, &'w str)>) -> Value {
    let (words, meanings): (Vec<&str>, Vec<&str>) = words.into_iter().unzip();
    let mut schema = json!({ "description": about, "type": "string", "enum": words });
    if meanings.iter().any(|meaning| !meaning.is_empty()) {
        schema["x-taplo"] = json!({ "docs": { "enumValues": meanings } });
    }
    schema
}

/// One or several of `words`, or other texts of the form `others`.
fn words<'w>(
    about: &str,
    words: impl IntoIterator<Item = (&'w str, &'w str)>,
    others: Option<&str>,
) -> Value {
    let one = word(about, words);
    let other = others.map(|pattern| json!({ "description": about, "type": "string", "pattern": pattern }));
    let forms: Vec<Value> = std::iter::once(one).chain(other).collect();
    let several = list(about, json!({ "anyOf": forms }));
    let all = [forms, vec![several]].concat();
    json!({ "description": about, "anyOf": all })
}

/// Words whose meaning stands in the description of their key.
fn plain<'w, T>(words: &'w [(&'static str, T)]) -> impl Iterator<Item = (&'w str, &'w str)> {
    words.iter().map(|(word, _)| (*word, ""))
}

fn phases() -> Value {
    let heal = word(
        "Which nodes of a group become healthy after the faults; defaults to all if the scenario has `steps`.",
        [("majority", "A random majority; the others stay down, partitioned or slow."), ("all", "All.")],
    );
    let keys = PhasesSettings::schemas().into_iter().chain([("heal", heal)]);
    table("How long the phases of a run last.", keys)
}

fn target() -> Value {
    let about = "The target, resolved when the fault fires: a role, a role of a group (leader of g101), nodes (n1+n3), \
                 clients (c2) or operators (o1).";
    words(about, plain(&Target::ROLES), Some(""))
}

fn after(first: Option<(&str, &str)>) -> Value {
    let triggers = Trigger::WORDS.iter().map(|(word, _)| (*word, ""));
    words(
        "The trigger: fire the next time this event occurs on a node.",
        first.into_iter().chain(triggers),
        None,
    )
}

/// The schema of a parameter of `kind`, or of any fault that has it.
fn of_parameter(key: &str, kind: Option<FaultKind>) -> Value {
    match key {
        "duration_ms" => defined("duration_ms"),
        "rate" => parameter(&RATE),
        "delay_ms" => parameter(&DELAY_MS),
        "bytes_per_second" => parameter(&BYTES_PER_SECOND),
        "factor" => parameter(&FACTOR),
        "speed" => parameter(&SPEED),
        "jump_ms" if kind == Some(FaultKind::ClockSetBack) => parameter(&SET_BACK_MS),
        "jump_ms" if kind.is_some() => parameter(&JUMP_MS),
        "jump_ms" => number(JUMP_MS.about, &JUMP_MS.bounds, None),
        "store" if kind == Some(FaultKind::DiskBitrot) => {
            words("The store in which a bit flips.", plain(&RotStore::WORDS), None)
        }
        "store" => words("Which of the node's stores it affects.", plain(&Stores::WORDS), None),
        "direction" => {
            words("Which messages: to the target, from it, or both.", plain(&Direction::WORDS), None)
        }
        "shape" => words(
            "The partition's shape. inbound: the target cannot receive; outbound: it cannot send; bridge: two halves, \
             and the \
             target sees both; ring: every node sees a majority, no two the same.",
            plain(&Shape::WORDS),
            None,
        ),
        "clients" => flag("Also partition the target from the clients."),
        other => unreachable!("no fault has a parameter {other}"),
    }
}

fn fault_words() -> impl Iterator<Item = (&'static str, &'static str)> {
    FaultKind::ALL.into_iter().map(|kind| (kind.id(), kind.about()))
}

fn timed_fault() -> Value {
    let of_all = faults::TIMED_KEYS.iter().map(|key| {
        let schema = match *key {
            "at_ms" => number(AT_MS.about, &AT_MS.bounds, None),
            "action" => word("The fault.", fault_words()),
            "after" | "within_ms" | "target" => defined(key),
            other => unreachable!("no fault has a key {other}"),
        };
        (*key, schema)
    });
    let parameters = faults::PARAMETER_KEYS.iter().map(|key| (*key, of_parameter(key, None)));
    let fault = table("A fault at a fixed time or after a trigger.", of_all.chain(parameters));
    let kinds = FaultKind::ALL.iter().map(|kind| (kind.id(), kind.parameters().to_vec()));
    depending(fault, "action", kinds, faults::PARAMETER_KEYS)
}

/// Adds rules to `table` so that the value of its key `by` decides which of `keys` it may have. `words` has each value with
/// the keys that it allows.
fn depending<'w>(
    mut table: Value,
    by: &str,
    words: impl Iterator<Item = (&'w str, Vec<&'w str>)>,
    keys: &[&'w str],
) -> Value {
    let mut by_refused: BTreeMap<Vec<&str>, Vec<&str>> = BTreeMap::new();
    for (word, allowed) in words {
        let refused = keys.iter().copied().filter(|key| !allowed.contains(key)).collect();
        by_refused.entry(refused).or_default().push(word);
    }
    let mut rules: Option<Value> = None;
    for (refused, words) in by_refused.into_iter().filter(|(refused, _)| !refused.is_empty()) {
        let refused: Map<String, Value> =
            refused.into_iter().map(|key| (key.to_owned(), false.into())).collect();
        let mut rule = json!({
            "if": { "properties": { by: { "enum": words } }, "required": [by] },
            "then": { "properties": refused },
        });
        if let Some(rest) = rules.take() {
            rule["else"] = rest;
        }
        rules = Some(rule);
    }
    if let (Some(table), Some(Value::Object(rules))) = (table.as_object_mut(), rules) {
        table.extend(rules);
    }
    table["required"] = json!([by]);
    table
}

fn random_faults() -> Value {
    let groups = [
        ("*", "All faults that the cluster can have."),
        ("net.*", ""),
        ("node.*", ""),
        ("disk.*", ""),
        ("clock.*", ""),
        ("client.*", ""),
        ("ops.*", ""),
    ];
    let of_all = faults::RANDOM_KEYS.iter().map(|key| {
        let schema = match *key {
            "kinds" => words(
                "Faults that may happen; `net.*` selects a group. Defaults to `*`.",
                groups.into_iter().chain(fault_words()),
                Some(PATTERN),
            ),
            "subset" => flag("Each run has a random half of the kinds (swarm testing)."),
            "mean_interval_ms" => parameter(&MEAN_INTERVAL_MS),
            "duration_ms" => parameter(&DURATION_MS),
            other => unreachable!("[random_faults] has no key {other}"),
        };
        (*key, schema)
    });
    let kinds = FaultKind::ALL.into_iter().map(|kind| (kind.id(), random_fault(kind)));
    table("Faults at random times, with a different schedule for each seed.", of_all.chain(kinds))
}

fn random_fault(kind: FaultKind) -> Value {
    let of_all = faults::KIND_KEYS.iter().map(|key| {
        let schema = match *key {
            "after" => defined("after_or_time"),
            "mean_interval_ms" | "within_ms" | "target" => defined(key),
            other => unreachable!("no kind of fault has a key {other}"),
        };
        (*key, schema)
    });
    let parameters = kind.parameters().iter().map(|key| (*key, of_parameter(key, Some(kind))));
    table(kind.about(), of_all.chain(parameters))
}

fn buggify() -> Value {
    let keys = buggify::KEYS.iter().map(|key| {
        let schema = match *key {
            "points" => words(
                "The buggify points to enable; `driver.*` selects a group. Defaults to all.",
                Point::ALL.iter().map(|point| (point.id(), point.about())),
                Some(PATTERN),
            ),
            "share" => parameter(&buggify::SHARE),
            "chance" => parameter(&buggify::chance()),
            other => unreachable!("[buggify] has no key {other}"),
        };
        (*key, schema)
    });
    table("Rare but legal behaviour that the simulator forces inside of the product.", keys)
}

fn checks() -> Value {
    let oracles = |about: &str| words(about, ORACLES.iter().map(|oracle| (oracle.id, oracle.about)), None);
    table(
        "The oracles to check.",
        [
            ("oracles", oracles("Check only these oracles. Defaults to all that apply to the cluster.")),
            ("skip", oracles("Skip these oracles.")),
        ],
    )
}

fn step() -> Value {
    let keys = KEYS.iter().map(|(key, takes, about)| {
        let whole = json!({ "description": about, "type": "integer", "minimum": 0 });
        let schema = match takes {
            Takes::Whole => whole,
            Takes::Range => number::<u64>(about, &(0..=u64::from(u32::MAX)), None),
            Takes::Number => json!({ "description": about, "type": "number", "minimum": 0, "maximum": 1 }),
            Takes::Flag => flag(about),
            Takes::Text => text(about),
            Takes::Texts => json!({ "description": about, "type": ["string", "array"], "items": { "type": "string" } }),
            Takes::WholeOrTexts => {
                json!({ "description": about, "type": ["integer", "string", "array"], "items": { "type": "string" } })
            }
            Takes::OneOf(words) => word(about, words.iter().map(|word| (*word, ""))),
            Takes::Steps => defined("steps"),
        };
        (*key, schema)
    });
    let what = word("The action or assertion.", WORDS.iter().map(|word| (word.word, word.about.trim())));
    let step = table("A step.", keys.chain([("do", what)]));
    let all: Vec<&str> = KEYS.iter().map(|(key, ..)| *key).collect();
    depending(step, "do", WORDS.iter().map(|word| (word.word, word.keys())), &all)
}

#[cfg(test)]
#[path = "schema_tests.rs"]
mod tests;
