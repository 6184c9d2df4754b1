//! Removes from an answer what may differ between the servers.

use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

const STRING_BYTES_MAX: usize = 200;

/// Reads a 64-bit number, which is a string, or omitted if it is zero.
pub fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().expect("a number"))
}

/// Replaces each long string with its length and hash, and each complete header with its revision.
pub fn shorten(value: &mut Value) {
    match value {
        Value::String(text) if text.len() > STRING_BYTES_MAX => {
            *text = format!("{} bytes with hash {:x}", text.len(), xxh3_64(text.as_bytes()));
        }
        Value::Array(items) => items.iter_mut().for_each(shorten),
        Value::Object(fields) => {
            let identity = ["cluster_id", "member_id", "raft_term"];
            if identity.iter().all(|name| fields.get(*name).is_some_and(Value::is_string)) {
                fields.retain(|name, _| !identity.contains(&name.as_str()));
                fields.insert("ids".to_owned(), json!(3));
            }
            // Other crates of a build can make maps keep the order of insertion.
            fields.sort_keys();
            fields.values_mut().for_each(shorten);
        }
        _ => {}
    }
}

/// Masks the answer to a call other than Watch.
pub fn answer(path: &str, answer: &mut Value) {
    let Some(fields) = answer.as_object_mut() else { return };
    // Debian's build of etcd does not repeat the message as `error`.
    if fields.get("error") == fields.get("message") {
        fields.remove("error");
    }
    for unordered in ["leases", "keys"] {
        if let Some(Value::Array(items)) = fields.get_mut(unordered) {
            items.sort_by_key(Value::to_string);
        }
    }
    if path.ends_with("timetolive") && (1..=number(&answer["grantedTTL"])).contains(&number(&answer["TTL"])) {
        answer["TTL"] = json!("remaining");
    }
}
