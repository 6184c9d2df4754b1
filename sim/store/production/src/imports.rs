//! The operator's imports. One that succeeds has written every key, and one that fails has written no wrong value.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use eraft_testbed::{Error, reachable};
use serde_json::{Value, json};

use crate::command;
use crate::operator::{Operator, unique};

type Pairs = BTreeMap<String, String>;

/// Returns the keys and values in the output of `eraft export` that are text.
pub fn parse_export(output: &str) -> Pairs {
    let pair = |line| {
        let line: Value = serde_json::from_str(line).expect("a line of JSON");
        Some((line["key"].as_str()?.to_owned(), line["value"].as_str()?.to_owned()))
    };
    output.lines().filter_map(pair).collect()
}

/// Writes `pairs` as the dump tool of `format` would.
fn dump(format: &str, pairs: &Pairs) -> String {
    let encoded = |text| BASE64_STANDARD.encode(text);
    let record = |(key, value)| match format {
        "etcd" => json!({ "key": encoded(key), "create_revision": 2, "value": encoded(value) }),
        "redis" => json!({ "db": 0, "key": key, "ttl": -1, "type": "string", "value": value }),
        _ => json!({ "key": key, "value": value }),
    };
    let records: Vec<Value> = pairs.iter().map(record).collect();
    match format {
        "etcd" => json!({ "header": { "revision": 2 }, "kvs": records, "count": pairs.len() }).to_string(),
        "rdbtools" => json!([pairs]).to_string(),
        _ => records.iter().map(|record| record.to_string() + "\n").collect(),
    }
}

/// Imports new keys. `choice` selects the format, and whether the file is cut short.
pub async fn import(operator: &Operator, choice: u64) -> Result<(), Error> {
    let number = unique();
    let (prefix, file) = (format!("import-{number}/"), format!("/tmp/import-{number}"));
    let pairs: Pairs = (0..40).map(|key| (format!("{prefix}{key}"), format!("\"café\"\t{key}"))).collect();
    let (format, is_whole) =
        (["eraft", "etcd", "redis", "rdbtools"][(choice + number) as usize % 4], choice != 1);
    let dump = dump(format, &pairs).into_bytes();
    std::fs::write(&file, &dump[..dump.len() - if is_whole { 0 } else { 10 }])?;

    let consent = if format == "rdbtools" { " --drop-ttl" } else { "" };
    let import = format!("import {file} --from {format}{consent}");
    let checked = command::run(&format!("{import} --dry-run")).await;
    if checked.is_ok() != is_whole {
        operator.node.violate("import", format!("a dry run misjudges a dump of {format}: {checked:?}"));
    }
    let imported = operator.eraft(&import).await;
    let found = parse_export(&operator.eraft(&format!("export --prefix {prefix}")).await?);
    if found.iter().any(|(key, value)| pairs.get(key) != Some(value)) || (imported.is_ok() && found != pairs)
    {
        operator.node.violate("import", format!("an import that ended with {imported:?} has left {found:?}"));
    }
    imported?;
    reachable!("an import succeeds");
    Ok(())
}
