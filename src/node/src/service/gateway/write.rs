//! A write request, independent of its transport.

use bytes::Bytes;

use super::Problem;
use crate::service::machines::writes::{ETAGS_MAX, IDEMPOTENCY_KEY_BYTES_MAX};
use eraft_env::caller::Scope;
use eraft_machine::kv::{ETag, unconditional};
use eraft_proto::kv as pb;
use eraft_proto::kv::{WriteKind, mutation};

/// A set of values, as in the HTTP headers `If-Match` and `If-None-Match`. A missing key is in no set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tags {
    /// All values.
    Any,
    /// The values with these tags.
    OneOf(Vec<ETag>),
}

impl Tags {
    /// Whether the set contains the value with `tag`, where `None` stands for a missing key.
    pub fn contains(&self, tag: Option<ETag>) -> bool {
        match self {
            Self::Any => tag.is_some(),
            Self::OneOf(tags) => tag.is_some_and(|tag| tags.contains(&tag)),
        }
    }

    fn encode(self) -> Result<pb::Tags, Problem> {
        match self {
            Self::Any => Ok(pb::Tags { any: true, hashes: Vec::new() }),
            Self::OneOf(tags) if tags.len() > ETAGS_MAX => Err(Problem::invalid(format!(
                "the condition has {} ETags; at most {ETAGS_MAX} are allowed",
                tags.len()
            ))),
            Self::OneOf(tags) => Ok(pb::Tags {
                any: false,
                hashes: tags.iter().map(|tag| Bytes::copy_from_slice(tag.as_bytes())).collect(),
            }),
        }
    }
}

/// The change that a write makes to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Put(Bytes),
    Append(Bytes),
    Delete,
}

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub key: Bytes,
    pub change: Change,
    /// The write happens only if the key's value is in this set.
    pub if_match: Option<Tags>,
    /// The write happens only if the key's value is not in this set.
    pub if_none_match: Option<Tags>,
    pub idempotency_key: Option<Bytes>,
}

impl Write {
    /// Creates a write without a condition or an idempotency key.
    pub fn new(key: Bytes, change: Change) -> Self {
        Self { key, change, if_match: None, if_none_match: None, idempotency_key: None }
    }

    /// The size of the value.
    pub(super) fn value_bytes(&self) -> usize {
        match &self.change {
            Change::Put(value) | Change::Append(value) => value.len(),
            Change::Delete => 0,
        }
    }

    /// Returns the mutation for a caller whose idempotency keys have `scope`.
    pub(super) fn encode(self, scope: Scope<'_>) -> Result<mutation::Operation, Problem> {
        if let Some(key) =
            self.idempotency_key.as_ref().filter(|key| !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()))
        {
            let bytes = key.len();
            return Err(Problem::invalid(format!(
                "the idempotency key has {bytes} bytes; it must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX}"
            )));
        }
        let (kind, value) = match self.change {
            Change::Put(value) => (WriteKind::WritePut, value),
            Change::Append(value) => (WriteKind::WriteAppend, value),
            Change::Delete => (WriteKind::WriteDelete, Bytes::new()),
        };
        let idempotency = |key| pb::Idempotency {
            key,
            caller: scope.caller.to_owned(),
            holder: scope.holder.to_owned(),
            ..pb::Idempotency::default()
        };
        let write = pb::Write {
            kind: kind.into(),
            key: self.key,
            value,
            if_match: self.if_match.map(Tags::encode).transpose()?,
            if_none_match: self.if_none_match.map(Tags::encode).transpose()?,
            idempotency: self.idempotency_key.map(idempotency),
        };
        // Plain mutations also work during a rolling upgrade.
        let is_plain =
            write.if_match.is_none() && write.if_none_match.is_none() && write.idempotency.is_none();
        Ok(if is_plain { unconditional(write) } else { mutation::Operation::Write(Box::new(write)) })
    }
}
