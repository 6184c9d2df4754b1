use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use serde_json::Value;

use super::catalogues::{AfterOrTime, DurationMs, MeanIntervalMs, PATTERN, WithinMs};
use super::transforms::{for_taplo, without_null};
use super::values::CHOICES;
use crate::scenario::file::File;
use crate::scenario::step::{KEYS, WORDS};
use crate::scenario::{ActionKind, Scenario};

/// The generated schema, which `schema_file_is_up_to_date` compares with the checked-in file.
static SCHEMA: LazyLock<Value> = LazyLock::new(|| {
    let settings = SchemaSettings::draft07().with_transform(RecursiveTransform(without_null));
    let mut generator = settings.with_transform(RecursiveTransform(for_taplo)).into_generator();
    // The tables of faults are added by transforms, which cannot define what they refer to.
    generator.subschema_for::<(AfterOrTime, DurationMs, MeanIntervalMs, WithinMs)>();
    generator.into_root_schema_for::<File>().into()
});

/// Keywords that do not affect validation.
const ANNOTATIONS: [&str; 6] = ["$schema", "title", "description", "default", "definitions", "x-taplo"];

/// Validates `value`. Only the keywords that this schema uses are implemented, and any other keyword fails the test.
fn errors(root: &Value, schema: &Value, value: &Value, at: &str) -> Vec<String> {
    let Some(rules) = schema.as_object() else {
        return if schema == &Value::Bool(false) { vec![format!("{at}: refused")] } else { Vec::new() };
    };
    let nested = |schema: &Value, value: &Value, at: &str| errors(root, schema, value, at);
    let holds = |schema: &Value| nested(schema, value, at).is_empty();
    let mut found = Vec::new();
    let mut rule = |holds: bool, word: &str| found.extend((!holds).then(|| format!("{at}: {word}")));
    for (word, wanted) in rules.iter().filter(|(word, _)| !ANNOTATIONS.contains(&word.as_str())) {
        let (list, bound) = (wanted.as_array(), wanted.as_f64());
        match word.as_str() {
            "type" => {
                let is = |kind: &Value| match kind.as_str().expect("a type has a name") {
                    "integer" => value.is_i64() || value.is_u64(),
                    "number" => value.is_number(),
                    "string" => value.is_string(),
                    "boolean" => value.is_boolean(),
                    "array" => value.is_array(),
                    "object" => value.is_object(),
                    other => panic!("{other} is no type"),
                };
                rule(list.map_or_else(|| is(wanted), |kinds| kinds.iter().any(is)), word);
            }
            "enum" => rule(list.expect("a list").contains(value), word),
            "minimum" => rule(value.as_f64() >= bound || !value.is_number(), word),
            "maximum" => rule(value.as_f64() <= bound || !value.is_number(), word),
            "minItems" => {
                rule(value.as_array().is_none_or(|items| items.len() as f64 >= bound.unwrap()), word)
            }
            "maxItems" => {
                rule(value.as_array().is_none_or(|items| items.len() as f64 <= bound.unwrap()), word)
            }
            "pattern" if wanted == "" => {}
            "pattern" if wanted == PATTERN => {
                rule(value.as_str().is_none_or(|text| text.ends_with('*')), word)
            }
            "required" => {
                let is_there = |key: &Value| value.get(key.as_str().unwrap()).is_some();
                rule(!value.is_object() || list.unwrap().iter().all(is_there), word);
            }
            "anyOf" => rule(list.unwrap().iter().any(holds), word),
            "additionalProperties" if wanted.is_object() => {
                rule(
                    value
                        .as_object()
                        .into_iter()
                        .flatten()
                        .all(|(_, value)| nested(wanted, value, at).is_empty()),
                    word,
                );
            }
            "additionalProperties" => {
                let is_choices =
                    |key: &str| key == "choices" && schema["patternProperties"][CHOICES].is_object();
                for (key, _) in value.as_object().into_iter().flatten() {
                    let is_known = schema["properties"].get(key).is_some() || is_choices(key);
                    rule(is_known, &format!("unknown key {key}"));
                }
            }
            // These keywords are handled below, because they report the errors of subschemas.
            "$ref" | "items" | "properties" | "patternProperties" | "if" | "then" | "else" => {}
            other => panic!("the schema uses {other}, which this test does not know"),
        }
    }
    if let Some(place) = rules.get("$ref").and_then(Value::as_str) {
        let target = root.pointer(place.trim_start_matches('#')).expect("a definition");
        found.extend(nested(target, value, at));
    }
    if let Some(items) = rules.get("items") {
        let values = value.as_array().into_iter().flatten().enumerate();
        found.extend(values.flat_map(|(place, value)| nested(items, value, &format!("{at}[{place}]"))));
    }
    for (key, schema) in rules.get("properties").and_then(Value::as_object).into_iter().flatten() {
        found.extend(
            value.get(key).into_iter().flat_map(|value| nested(schema, value, &format!("{at}.{key}"))),
        );
    }
    if let Some((schema, value)) = schema["patternProperties"].get(CHOICES).zip(value.get("choices")) {
        found.extend(nested(schema, value, &format!("{at}.choices")));
    }
    if let Some(condition) = rules.get("if") {
        let branch = if holds(condition) { "then" } else { "else" };
        found.extend(rules.get(branch).into_iter().flat_map(|schema| nested(schema, value, at)));
    }
    found
}

fn errors_of(text: &str) -> Vec<String> {
    let schema = &*SCHEMA;
    let value: toml::Table = toml::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    errors(schema, schema, &serde_json::to_value(value).unwrap(), "")
}

/// The scenario files below `directory`.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let below = |path: PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    entries.flat_map(below).filter(|path| path.extension().is_some_and(|end| end == "toml")).collect()
}

fn all_files() -> Vec<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    [files(&here.join("../../../scenarios")), files(&here.join("../../tests/data"))].concat()
}

/// Visits every table in `value` with its key path, which omits list indexes.
fn tables(value: &mut toml::Value, place: &str, visit: &mut dyn FnMut(&str, &mut toml::Table)) {
    match value {
        toml::Value::Table(table) => {
            visit(place, table);
            table.iter_mut().for_each(|(key, value)| tables(value, &format!("{place}.{key}"), visit));
        }
        toml::Value::Array(list) => list.iter_mut().for_each(|value| tables(value, place, visit)),
        _ => {}
    }
}

/// With `WRITE_DOCS=1`, the test regenerates the file instead of checking it.
#[test]
fn schema_file_is_up_to_date() {
    if std::env::var_os("WRITE_DOCS").is_some() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenario.schema.json");
        std::fs::write(path, format!("{:#}\n", *SCHEMA)).unwrap();
    } else {
        assert!(
            super::schema() == *SCHEMA,
            "sim/scenario.schema.json is out of date; run `WRITE_DOCS=1 cargo test -p eraft-sim-plan --lib schema_file`"
        );
    }
}

#[test]
fn every_scenario_of_the_tree_is_valid() {
    let files = all_files();
    assert!(files.len() > 100, "only {} scenarios", files.len());
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(errors_of(&text), Vec::<String>::new(), "{}", file.display());
    }
}

#[test]
fn an_unknown_key_is_a_mistake_in_every_table_as_it_is_for_the_reader() {
    let mut seen = BTreeSet::new();
    for file in all_files() {
        let text = std::fs::read_to_string(&file).unwrap();
        let mut whole = toml::Value::Table(toml::from_str(&text).unwrap());
        let mut places = Vec::new();
        tables(&mut whole, "", &mut |place, _| places.push(place.to_owned()));
        // The user names the keys of these tables. The tests of the model and of sweeps cover wrong ones.
        let is_free = |place: &str| {
            [
                ".network.regions",
                ".network.links",
                ".node",
                ".sweep.variants.set",
                ".sweep.variants.published",
            ]
            .iter()
            .any(|it| place.starts_with(it))
        };
        for (number, _) in
            places.iter().enumerate().filter(|(_, place)| !is_free(place) && seen.insert((*place).clone()))
        {
            let (mut wrong, mut count) = (whole.clone(), 0..);
            tables(&mut wrong, "", &mut |_, table| {
                if count.next() == Some(number) {
                    table.insert("zzz".to_owned(), true.into());
                }
            });
            let wrong = toml::to_string(&wrong).unwrap();
            let refused = Scenario::parse("s.toml", &wrong).unwrap_err().message;
            assert!(refused.starts_with("unknown key `zzz`"), "{refused}\n{wrong}");
            assert!(errors_of(&wrong).iter().any(|error| error.ends_with("unknown key zzz")), "{wrong}");
        }
    }
    assert!(seen.len() > 30, "only {seen:?}");
}

#[test]
fn a_fault_and_a_step_have_the_keys_that_the_reader_lets_them_have() {
    // Other parser errors do not concern the key.
    let is_refused = |text: &str| {
        Scenario::parse("s.toml", text).is_err_and(|error| error.message.starts_with("is not a key of"))
    };
    let cluster = "[cluster]\nctrlers = 3\ngroups = 2\n";
    let mut refused = 0;
    let mut compare = |text: String, key: &str| {
        let by_schema = errors_of(&text).iter().any(|error| error.ends_with(&format!("{key}: refused")));
        assert_eq!(by_schema, is_refused(&text), "{text}");
        refused += usize::from(by_schema);
    };
    for key in ActionKind::all_parameters() {
        for kind in ActionKind::ALL {
            compare(format!("{cluster}[[faults]]\naction = \"{kind}\"\nat_ms = 1\n{key} = 1\n"), key);
        }
    }
    for key in KEYS {
        for word in WORDS {
            compare(format!("steps = [{{ do = \"{}\", {key} = 1 }}]\n{cluster}", word.word), key);
        }
    }
    assert!(refused > 1_000, "only {refused}");
}

#[test]
fn what_is_no_value_of_a_steps_key_is_none_for_the_reader() {
    let mut refused = 0;
    for (word, key) in WORDS.iter().flat_map(|word| word.keys().into_iter().map(move |key| (word.word, key)))
    {
        for value in ["1", "1.5", "true", "\"n1\"", "[\"n1\"]", "[1, 2]", "[{ do = \"mark\" }]"] {
            let text = format!(
                "steps = [{{ do = \"{word}\", {key} = {value} }}]\n[cluster]\nctrlers = 3\ngroups = 2\n"
            );
            if errors_of(&text).iter().any(|error| error.contains(&format!(".{key}"))) {
                refused += 1;
                assert!(Scenario::parse("s.toml", &text).is_err(), "{text}");
            }
        }
    }
    assert!(refused > 300, "only {refused}");
}

#[test]
fn every_key_says_what_it_means() {
    fn look(schema: &Value, place: &str) {
        for (key, schema) in schema["properties"].as_object().into_iter().flatten() {
            let place = format!("{place}.{key}");
            let is_said = schema["description"].as_str().is_some_and(|about| !about.is_empty());
            assert!(is_said || schema["$ref"].is_string(), "{place}");
            look(schema, &place);
            look(&schema["items"], &place);
        }
    }
    look(&SCHEMA, "");
    look(&SCHEMA["definitions"]["steps"]["items"], "steps");
}

#[test]
fn numbers_and_words_outside_of_their_bounds_are_mistakes() {
    for (text, expected) in [
        ("cluster.nodes = 12", ".cluster.nodes: maximum"),
        ("cluster.nodes = [3, 12]", ".cluster.nodes[1]: maximum"),
        ("cluster.nodes = { choices = [3, 12] }", ".cluster.nodes.choices[1]: maximum"),
        ("cluster.nodes = 3.5", ".cluster.nodes: type"),
        ("phases.heal = \"none\"", ".phases.heal: enum"),
        ("random_faults.kinds = [\"net.lost\"]", ".random_faults.kinds: anyOf"),
        ("checks.skip = \"raft.snapsot\"", ".checks.skip: anyOf"),
    ] {
        assert_eq!(errors_of(text), [expected], "{text}");
    }
    assert_eq!(errors_of("random_faults.kinds = [\"net.l*\"]"), Vec::<String>::new());
}
