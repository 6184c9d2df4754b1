//! The meaning of a transaction's comparisons and operations for one key, written from `proto/txn.proto`.

use bytes::Bytes;
use eraft_messages::txn::{Action, Compare, Operation, compare::Expected};

use super::hash;

/// The state of a key. The default is a missing key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyState {
    pub value: Option<Bytes>,
    pub version: u64,
    pub created: u64,
    /// 0 if the key has no lease.
    pub lease: u64,
    pub has_ttl: bool,
}

impl KeyState {
    pub fn satisfies(&self, compare: &Compare) -> bool {
        match &compare.expected {
            Some(Expected::Version(version)) => self.version == *version,
            Some(Expected::Created(created)) => self.created == *created,
            Some(Expected::Value(value)) => self.value.as_ref() == Some(value),
            Some(Expected::Etag(tag)) => self.value.as_ref().is_some_and(|value| hash(value) == tag),
            Some(Expected::Exists(exists)) => self.value.is_some() == *exists,
            None => false,
        }
    }

    /// Whether `operation` makes its branch fail, because it would write under a lease that it does not name.
    pub fn rejects(&self, operation: &Operation) -> bool {
        operation.action() == Action::PutKeepTtl && self.lease != 0
    }

    /// Executes `operation` of a transaction whose writes get `version`, and returns its result.
    pub fn execute(&mut self, operation: &Operation, version: u64) -> Self {
        let created = if self.value.is_some() { self.created } else { version };
        match operation.action() {
            Action::Get | Action::Attach => return self.clone(),
            Action::Delete => return std::mem::take(self).without_value(),
            Action::Put => {
                let (value, lease) = (Some(operation.value.clone()), operation.lease);
                *self = Self { value, version, created, lease, has_ttl: operation.ttl_ms != 0 };
            }
            Action::PutKeepTtl => {
                *self = Self { value: Some(operation.value.clone()), version, created, ..*self }
            }
            Action::Append => {
                let value = [self.value.as_deref().unwrap_or_default(), &operation.value].concat();
                *self = Self { value: Some(value.into()), version, created, ..*self };
            }
        }
        self.clone().without_value()
    }

    fn without_value(self) -> Self {
        Self { value: self.value.map(|_| Bytes::new()), ..self }
    }
}
