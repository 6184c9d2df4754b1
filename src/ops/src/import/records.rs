//! Converts the fields of one JSON object into a record, and recognizes fields that belong to another format.

use std::collections::BTreeMap;

use super::expiry::Expiry;
use super::json::Field;
use super::{Escape, Format, strings};
use crate::text::shown;

/// The fields of a JSON object.
pub(super) type Fields = BTreeMap<String, Field>;

/// A key and its value.
#[derive(Debug, PartialEq)]
pub(super) struct Record {
    /// The line on which the record ends.
    pub line: u64,
    pub key: Vec<u8>,
    /// The value, or the name of its Redis type if it is not a string.
    pub value: Result<Vec<u8>, String>,
    pub expiry: Expiry,
    pub source: Source,
}

/// Where a record comes from.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Source {
    Other,
    /// `eraft data dump`.
    Dump,
    /// The same, from a copy of a shard that the dumped group did not serve.
    OutdatedCopy,
}

const ETCD_FIELDS: [&str; 6] = ["key", "value", "create_revision", "mod_revision", "version", "lease"];
const REDIS_FIELDS: [&str; 10] =
    ["key", "value", "db", "type", "ttl", "expiration", "size", "encoding", "lru", "lfu"];
const REDIS_TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];

/// Whether `name` is a field of the records in `form`.
pub(super) fn is_known(name: &str, form: Format) -> bool {
    match form {
        Format::Eraft => {
            ["key", "value", "ttl_ms", "expires_at_ms", "lease", "version", "created"].contains(&name)
        }
        Format::Rdbtools => ["key", "value"].contains(&name),
        Format::Etcd => ETCD_FIELDS.contains(&name),
        Format::Redis => REDIS_FIELDS.contains(&name),
    }
}

/// Whether these are the fields of an application's key in the output of `eraft data dump`.
pub(super) fn is_dumped_key(fields: &Fields, form: Format) -> bool {
    form == Format::Eraft && fields.contains_key("what") && fields.contains_key("user_key")
}

/// Whether `name` is a further field of such a key.
pub(super) fn is_of_dump(name: &str) -> bool {
    ["what", "user_key", "lease_id", "outdated"].contains(&name)
}

/// Returns an error message if a field shows that the input is not in `form`, so that ignoring the field would store the
/// wrong bytes. Suggested commands refer to the input as `file`.
pub(super) fn foreign_field(fields: &Fields, form: Format, file: &str) -> Option<String> {
    let text = |name: &str| match fields.get(name) {
        Some(Field::Text(text)) => text.to_ascii_lowercase(),
        _ => String::new(),
    };
    let is_encoding = |text: &str| ["base64", "b64", "hex"].iter().any(|encoding| text.contains(encoding));
    // The ID of one of eraft's leases has 16 digits.
    let has_foreign_lease =
        form == Format::Eraft && fields.get("lease") != Some(&Field::Null) && text("lease").len() != 16;
    fields.keys().find_map(|name| {
        let (source, fix) = match &name[..] {
            "encoding" if is_encoding(&text(name)) => ("an encoded value", None),
            name if is_known(name, form) && !(name == "lease" && has_foreign_lease) => return None,
            "create_revision" | "mod_revision" | "createRevision" | "modRevision" | "lease"
                if form != Format::Etcd =>
            {
                (
                    "a record from etcd, whose keys and values are base64",
                    Some(
                        "pass the unmodified output of `etcdctl get -w json` to `eraft import - --from etcd`"
                            .to_owned(),
                    ),
                )
            }
            "flags" if form == Format::Eraft => (
                "output of `consul kv export`, whose values are base64",
                Some(format!(
                    "run: jq -c '.[] | {{key, value: {{base64: .value}}}}' {file} | eraft import -"
                )),
            ),
            "db" | "ttl" | "expiration" | "type"
                if form == Format::Eraft && (name != "type" || REDIS_TYPES.contains(&&text(name)[..])) =>
            {
                ("a Redis dump", Some(format!("run `eraft import {file} --from redis`, or remove the field")))
            }
            name if is_encoding(&name.to_ascii_lowercase()) => ("an encoded value", None),
            // etcd omits empty values, so a value under another name would be imported as empty.
            _ if form == Format::Etcd && !fields.contains_key("value") => (
                "a format other than etcd's",
                Some("use the unmodified output of `etcdctl get -w json`".to_owned()),
            ),
            _ => return None,
        };
        let fix = fix.unwrap_or_else(|| {
            r#"use eraft's format, with bytes as {"base64":"…"} or {"hex":"…"}"#.to_owned()
        });
        Some(format!("the field {} indicates {source}; {fix}", shown(name.as_bytes())))
    })
}

/// Converts the fields of an object in `form`. The error names the key if there is one.
pub(super) fn convert(
    mut fields: Fields,
    form: Format,
    escape: Option<Escape>,
    line: u64,
) -> Result<Record, String> {
    let decode = |field| match form {
        Format::Eraft => strings::eraft(field),
        Format::Etcd => strings::etcd(field),
        Format::Redis | Format::Rdbtools => strings::redis(field, form, escape),
    };
    let is_dump = is_dumped_key(&fields, form);
    let source = match fields.get("outdated") {
        _ if !is_dump => Source::Other,
        Some(Field::Bool(true)) => Source::OutdatedCopy,
        _ => Source::Dump,
    };
    let key = fields.remove("key").ok_or("missing field `key`; for another tool's format, use --from")?;
    let key = match fields.get_mut("user_key").filter(|_| is_dump) {
        Some(own) => std::mem::replace(own, Field::Null),
        None => key,
    };
    let value = fields.remove("value");
    let spelled = match &key {
        Field::Text(text) => text.clone(),
        _ => String::new(),
    };
    let kind = match (form, fields.remove("type"), &value) {
        (Format::Redis, Some(Field::Text(kind)), _) => Some(kind).filter(|kind| kind != "string"),
        (Format::Redis, ..) => {
            let key = shown(spelled.as_bytes());
            return Err(format!("key {key}: missing field `type`; if this is not a Redis dump, omit --from"));
        }
        (Format::Rdbtools, _, Some(Field::Array)) => Some("list or set".to_owned()),
        (Format::Rdbtools, _, Some(Field::Object | Field::Tagged(..))) => {
            Some("hash or sorted set".to_owned())
        }
        _ => None,
    };
    if let Some(kind) = kind {
        // This key is never written, so its exact bytes do not matter.
        return Ok(Record {
            line,
            key: spelled.into_bytes(),
            value: Err(kind),
            expiry: Expiry::default(),
            source,
        });
    }
    let key = decode(key).map_err(|problem| match &spelled[..] {
        "" => format!("the key {problem}"),
        spelled => format!("the key {} {problem}", shown(spelled.as_bytes())),
    })?;
    let base64 = match (&value, fields.get("size")) {
        (Some(Field::Text(text)), Some(Field::Integer(size)))
            if form == Format::Redis && fields.contains_key("ttl") =>
        {
            strings::redis_dump_base64(text, *size)
        }
        _ => None,
    };
    let value = match (base64, value) {
        (Some(bytes), _) => bytes,
        (None, Some(value)) => {
            decode(value).map_err(|problem| format!("key {}: the value {problem}", shown(&key)))?
        }
        (None, None) if form == Format::Etcd => Vec::new(),
        (None, None) => return Err(format!("key {}: missing field `value`", shown(&key))),
    };
    Ok(Record { line, key, value: Ok(value), expiry: Expiry::of(&fields, form), source })
}
