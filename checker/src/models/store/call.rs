//! The calls of eraft's clients, as a history records them.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Number;

use crate::history::{History, Operation};
use crate::value::Value;

/// A recording. Each request has its own allocation, whose address identifies the call.
pub(crate) type Calls = History<Arc<Request>, Reply>;

pub(crate) type Call = Operation<Arc<Request>, Reply>;

/// The result of a completed call that only reads one key.
pub(crate) fn read_by(call: &Call) -> Option<&Option<Item>> {
    call.op.transaction()?.single().filter(|step| step.op == Verb::Get)?;
    if let Reply::Executed(executed) = call.ret()? { executed.results.first() } else { None }
}

/// Stands for the lease or the time to live of a value that an older recording only marks as expiring.
pub(crate) const UNNAMED_LEASE: &str = "";

/// The store parses a lease ID as a hexadecimal number, so its case and leading zeros do not matter.
fn canonical(lease: String) -> String {
    u64::from_str_radix(&lease, 16).map_or(lease, |id| format!("{id:x}"))
}

fn lease_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer).map(canonical)
}

pub(crate) fn optional_lease_id<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map(canonical))
}

/// A request. Its numbers and fields may be invalid, because a recorder also writes the requests that the store rejects.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "lowercase", deny_unknown_fields)]
pub(crate) enum Request {
    Transact(Transaction),
    Lock {
        key: Value,
        value: Value,
        #[serde(deserialize_with = "lease_id")]
        lease: String,
    },
    Grant {},
    Renew {
        #[serde(deserialize_with = "lease_id")]
        lease: String,
    },
    Revoke {
        #[serde(deserialize_with = "lease_id")]
        lease: String,
    },
}

impl Request {
    pub(crate) fn transaction(&self) -> Option<&Transaction> {
        if let Request::Transact(transaction) = self { Some(transaction) } else { None }
    }

    /// The leases that the request names.
    pub(crate) fn leases(&self) -> Vec<&str> {
        match self {
            Request::Transact(it) => it.steps().filter_map(|step| step.lease.as_deref()).collect(),
            Request::Lock { lease, .. } | Request::Renew { lease } | Request::Revoke { lease } => vec![lease],
            Request::Grant {} => Vec::new(),
        }
    }

    /// The keys that the request compares, reads or writes, sorted.
    pub(crate) fn keys(&self) -> Vec<&Value> {
        let mut keys = match self {
            Request::Transact(it) => it
                .compare
                .iter()
                .map(|compare| &compare.key)
                .chain(it.steps().map(|step| &step.key))
                .collect(),
            Request::Lock { key, .. } => vec![key],
            _ => Vec::new(),
        };
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

/// Executes `then` if all comparisons hold, and `otherwise` if one does not. A call on one key is a small transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Transaction {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) compare: Vec<Compare>,
    pub(crate) then: Vec<Step>,
    #[serde(rename = "else", skip_serializing_if = "Vec::is_empty")]
    pub(crate) otherwise: Vec<Step>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) idempotency_key: Option<String>,
    /// Whether the client has generated the idempotency key for this call, so that no earlier call can have used it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) fresh: bool,
    /// Whether the call was sent as a plain write of one key. The store keeps their idempotency keys apart from those of transactions.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) plain: bool,
}

impl Transaction {
    pub(crate) fn branch(&self, succeeded: bool) -> &[Step] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.then.iter().chain(&self.otherwise)
    }

    pub(crate) fn may_write(&self) -> bool {
        self.steps().any(|step| step.op != Verb::Get)
    }

    /// The only step, if there is no comparison.
    pub(crate) fn single(&self) -> Option<&Step> {
        match (&self.compare[..], &self.then[..], &self.otherwise[..]) {
            ([], [step], []) => Some(step),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Compare {
    pub(crate) key: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exists: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<Number>,
}

impl Compare {
    /// Holds if `key` has `value`, where `None` is a missing key.
    pub(crate) fn has_value(key: Value, value: Option<Value>) -> Compare {
        Compare { key, exists: value.is_none().then_some(false), value, version: None, created: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verb {
    Get,
    Put,
    Append,
    Delete,
}

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    pub(crate) op: Verb,
    pub(crate) key: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Value>,
    #[serde(default, deserialize_with = "optional_lease_id", skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<Number>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) keep_ttl: bool,
}

impl Step {
    pub(crate) fn new(op: Verb, key: Value, value: Option<Value>) -> Step {
        Step { op, key, value, lease: None, ttl_ms: None, keep_ttl: false }
    }

    /// The bytes that a put or an append writes.
    pub(crate) fn written(&self) -> Value {
        self.value.clone().unwrap_or_else(|| Value::new(b""))
    }
}

/// The state of a key in a result. Only a get has a value, and a version of 0 is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Item {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Value>,
    pub(crate) version: u64,
    pub(crate) created: u64,
    #[serde(default, deserialize_with = "optional_lease_id", skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Executed {
    pub(crate) succeeded: bool,
    /// The key of each executed step, or `None` if it was missing. Empty if the reply says nothing about its writes.
    pub(crate) results: Vec<Option<Item>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Executed(Executed),
    /// The lock was acquired with this fencing token.
    Token(u64),
    /// The lease was granted or renewed.
    Lasts {
        lease: String,
        ttl_ms: u64,
    },
    Revoked,
    /// The request was rejected, because one of its leases had ended.
    LeaseNotFound,
}
