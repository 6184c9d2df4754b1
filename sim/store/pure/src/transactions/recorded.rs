//! The form in which an artifact stores the steps of a run.

use bytes::Bytes;
use eraft_messages::txn::{self as pb, Action, Decision, compare::Expected};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::workload::REMOTE_LEASES;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Transaction {
    #[serde(default, rename = "if", skip_serializing_if = "Vec::is_empty")]
    compares: Vec<Compare>,
    then: Vec<Operation>,
    #[serde(default, rename = "else", skip_serializing_if = "Vec::is_empty")]
    otherwise: Vec<Operation>,
}

/// The comparisons that the generator makes. Each starts with its key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Compare {
    Version(String, u64),
    Value(String, String),
    Exists(String, bool),
}

/// An operation. The attachment of a key to a local lease is implied by its put.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Operation {
    action: Verb,
    key: String,
    value: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    lease: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    ttl_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Verb {
    Get,
    Put,
    PutKeepTtl,
    Append,
    Delete,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Decision", rename_all = "snake_case")]
pub(super) enum DecisionName {
    #[serde(skip_deserializing)]
    None,
    Abort,
    Then,
    Otherwise,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The generator's keys and values are ASCII.
fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn serialize<S: Serializer>(transaction: &pb::Transaction, to: S) -> Result<S::Ok, S::Error> {
    let compare = |compare: &pb::Compare| match compare.expected.as_ref()? {
        Expected::Version(version) => Some(Compare::Version(text(&compare.key), *version)),
        Expected::Value(value) => Some(Compare::Value(text(&compare.key), text(value))),
        Expected::Exists(exists) => Some(Compare::Exists(text(&compare.key), *exists)),
        Expected::Created(_) | Expected::Etag(_) => None,
    };
    let operation = |it: &pb::Operation| {
        let action = match it.action() {
            Action::Get => Verb::Get,
            Action::Put => Verb::Put,
            Action::PutKeepTtl => Verb::PutKeepTtl,
            Action::Append => Verb::Append,
            Action::Delete => Verb::Delete,
            Action::Attach => return None,
        };
        Some(Operation {
            action,
            key: text(&it.key),
            value: text(&it.value),
            lease: it.lease,
            ttl_ms: it.ttl_ms,
        })
    };
    let compares: Option<Vec<Compare>> = transaction.compares.iter().map(compare).collect();
    Transaction {
        compares: compares
            .ok_or_else(|| serde::ser::Error::custom("artifacts cannot store this comparison"))?,
        then: transaction.then.iter().filter_map(operation).collect(),
        otherwise: transaction.otherwise.iter().filter_map(operation).collect(),
    }
    .serialize(to)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<pb::Transaction, D::Error> {
    let Transaction { compares, then, otherwise } = Transaction::deserialize(from)?;
    let compares = compares.into_iter().map(|compare| {
        let (key, expected) = match compare {
            Compare::Version(key, version) => (key, Expected::Version(version)),
            Compare::Value(key, value) => (key, Expected::Value(value.into())),
            Compare::Exists(key, exists) => (key, Expected::Exists(exists)),
        };
        pb::Compare { key: key.into(), expected: Some(expected) }
    });
    Ok(pb::Transaction { compares: compares.collect(), then: branch(then), otherwise: branch(otherwise) })
}

fn branch(operations: Vec<Operation>) -> Vec<pb::Operation> {
    let operations = operations.into_iter().flat_map(|Operation { action, key, value, lease, ttl_ms }| {
        let action = match action {
            Verb::Get => Action::Get,
            Verb::Put => Action::Put,
            Verb::PutKeepTtl => Action::PutKeepTtl,
            Verb::Append => Action::Append,
            Verb::Delete => Action::Delete,
        };
        let key = key.into();
        let value = value.into();
        with_attachment(pb::Operation { action: action.into(), key, value, lease, ttl_ms, shard: 0 })
    });
    operations.collect()
}

/// `operation`, and the attachment that a coordinator sends to the shard of its lease, if that is this shard.
pub(super) fn with_attachment(operation: pb::Operation) -> impl Iterator<Item = pb::Operation> {
    let lease = operation.lease;
    let attachment = pb::Operation { action: Action::Attach.into(), lease, ..Default::default() };
    [operation].into_iter().chain((1..REMOTE_LEASES).contains(&lease).then_some(attachment))
}
