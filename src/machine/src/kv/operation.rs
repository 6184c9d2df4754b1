//! The key-value mutations: put, append, delete, compare-and-swap, conditional writes and batches of puts.
//!
//! Invariants:
//! - A missing key is always distinct from an empty value.
//! - A mutation writes either all of its keys or nothing. A rejection depends only on the view, the mutation and
//!   the limits, so all replicas reject the same mutations.

use std::collections::BTreeMap;

use super::ETag;
use crate::kv_types::{KvLimits, USER_PREFIX};
use crate::session::SessionCommand;
use crate::txn;
use crate::view::{Batch, View, ViewError};
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{Append, Cas, Delete, Put, Tags, Write, WriteKind};
use eraft_messages::txn::step::Kind;

/// Returns the key under which the state store holds the user's `key`.
pub(super) fn user_key(key: &[u8]) -> Vec<u8> {
    [USER_PREFIX, key].concat()
}

/// Executes `operation` over `view` and adds its writes to `batch`.
pub(super) fn execute(
    view: &dyn View,
    limits: &KvLimits,
    operation: Operation,
    batch: &mut Batch,
) -> Result<Did, ViewError> {
    if let Operation::PutBatch(puts) = operation {
        return Ok(put_all(limits, puts.puts, batch));
    }
    let Some(key) = key_of(&operation) else {
        return Ok(Did::Refused("this group keeps keys; configs are made by the controllers".to_owned()));
    };
    if key.len() > limits.key_bytes_max {
        return Ok(refused("key", key.len(), limits.key_bytes_max));
    }
    let stored = user_key(key);
    let value: Vec<u8> = match operation {
        Operation::Put(Put { value, .. }) => value.into(),
        Operation::Append(Append { value, .. }) => {
            let mut whole = view.get(&stored)?.unwrap_or_default();
            whole.extend_from_slice(&value);
            whole
        }
        Operation::Delete(Delete { .. }) => {
            if view.get(&stored)?.is_none() {
                return Ok(Did::DeleteMissing(true));
            }
            batch.delete(stored);
            return Ok(Did::Done(true));
        }
        Operation::Cas(Cas { expected, new, .. }) => {
            if view.get(&stored)?.as_deref() != expected.as_deref() {
                return Ok(Did::CasMismatch(true));
            }
            new.into()
        }
        Operation::Write(write) => {
            if !condition_holds(view, &stored, &write)? {
                return Ok(Did::CasMismatch(true));
            }
            return execute(view, limits, unconditional(*write), batch);
        }
        Operation::PutBatch(_) | Operation::Step(_) | Operation::Change(_) | Operation::Application(_) => {
            unreachable!("it has no single key")
        }
    };
    if value.len() > limits.value_bytes_max {
        return Ok(refused("value", value.len(), limits.value_bytes_max));
    }
    batch.put(stored, value);
    Ok(Did::Done(true))
}

/// Writes each key of `puts` once, unless one of them exceeds a limit.
fn put_all(limits: &KvLimits, puts: Vec<Put>, batch: &mut Batch) -> Did {
    for Put { key, value } in &puts {
        if key.len() > limits.key_bytes_max {
            return refused("key", key.len(), limits.key_bytes_max);
        }
        if value.len() > limits.value_bytes_max {
            return refused("value", value.len(), limits.value_bytes_max);
        }
    }
    let mut last = BTreeMap::new();
    last.extend(puts.into_iter().map(|Put { key, value }| (key, value)));
    last.into_iter().for_each(|(key, value)| batch.put(user_key(&key), value));
    Did::Done(true)
}

/// Whether the value under `stored` satisfies the conditions of `write`.
fn condition_holds(view: &dyn View, stored: &[u8], write: &Write) -> Result<bool, ViewError> {
    if write.if_match.is_none() && write.if_none_match.is_none() {
        return Ok(true);
    }
    let value = view.peek(stored)?;
    let contains = |tags: &Tags| {
        value.as_ref().is_some_and(|value| {
            tags.any || {
                let tag = ETag::of(value);
                tags.hashes.iter().any(|hash| hash == &tag.as_bytes()[..])
            }
        })
    };
    Ok(write.if_match.as_ref().is_none_or(contains) && !write.if_none_match.as_ref().is_some_and(contains))
}

/// Returns the plain mutation that `write` performs if its conditions hold.
pub fn unconditional(write: Write) -> Operation {
    let (kind, Write { key, value, .. }) = (write.kind(), write);
    match kind {
        WriteKind::WritePut => Operation::Put(Put { key, value }),
        WriteKind::WriteAppend => Operation::Append(Append { key, value }),
        WriteKind::WriteDelete => Operation::Delete(Delete { key }),
    }
}

impl SessionCommand {
    /// The keys that the command modifies; none for session commands and for commands of another service.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.operation().into_iter().flat_map(keys_of)
    }
}

pub(super) fn is_append(operation: &Operation) -> bool {
    match operation {
        Operation::Write(write) => write.kind() == WriteKind::WriteAppend,
        other => matches!(other, Operation::Append(_)),
    }
}

/// All keys that an operation names.
pub fn keys_of(operation: &Operation) -> impl Iterator<Item = &[u8]> {
    let puts = if let Operation::PutBatch(batch) = operation { &batch.puts[..] } else { &[] };
    let transaction = if let Operation::Step(step) = operation { txn::transaction_of(step) } else { None };
    let several = puts.iter().map(|put| &put.key[..]).chain(transaction.into_iter().flat_map(txn::keys_of));
    let lock = match operation {
        Operation::Step(step) => match &step.kind {
            Some(Kind::Acquire(acquire)) => Some(&acquire.key[..]),
            _ => None,
        },
        _ => None,
    };
    key_of(operation).or(lock).into_iter().chain(several)
}

/// The key that an operation changes; `None` if it is a batch or a step, or belongs to another service.
pub fn key_of(operation: &Operation) -> Option<&[u8]> {
    match operation {
        Operation::Put(Put { key, .. })
        | Operation::Append(Append { key, .. })
        | Operation::Delete(Delete { key })
        | Operation::Cas(Cas { key, .. }) => Some(key),
        Operation::Write(write) => Some(&write.key),
        Operation::PutBatch(_) | Operation::Step(_) | Operation::Change(_) | Operation::Application(_) => {
            None
        }
    }
}

/// Refuses a key or value that is too large. The text is kept in sessions, so it is part of the replicated state:
/// change it only with the format version.
fn refused(what: &str, bytes: usize, bytes_max: usize) -> Did {
    Did::Refused(format!("the {what} would have {bytes} bytes; at most {bytes_max} are allowed"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::SessionLimits;

    const LIMITS: KvLimits = KvLimits {
        value_bytes_max: 4,
        key_bytes_max: 3,
        sessions: SessionLimits {
            session_window: 4,
            sessions_max: 4,
            session_idle_ms: 1,
            session_idle_entries: 1,
        },
    };

    /// Executes over a view that holds `before` at `key`; returns the result and the key's value afterwards.
    fn run(before: Option<&str>, operation: Operation) -> (Did, Option<Vec<u8>>) {
        let stored = user_key(key_of(&operation).unwrap());
        let mut map: BTreeMap<_, _> =
            before.map(|value| (stored.clone(), value.into())).into_iter().collect();
        let mut batch = Batch::new();
        let did = execute(&map, &LIMITS, operation, &mut batch).unwrap();
        for (key, value) in batch.writes {
            assert_eq!(key, stored, "a mutation writes its own key only");
            match value {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        (did, map.remove(&stored))
    }

    fn put(key: &'static str, value: &'static str) -> Operation {
        Operation::Put(Put { key: key.into(), value: value.into() })
    }

    fn append(value: &'static str) -> Operation {
        Operation::Append(Append { key: "k".into(), value: value.into() })
    }

    fn delete() -> Operation {
        Operation::Delete(Delete { key: "k".into() })
    }

    fn cas(expected: Option<&'static str>, new: &'static str) -> Operation {
        Operation::Cas(Cas { key: "k".into(), expected: expected.map(Into::into), new: new.into() })
    }

    fn some(value: &str) -> Option<Vec<u8>> {
        Some(value.into())
    }

    #[test]
    fn a_missing_key_and_an_empty_value_are_different() {
        assert_eq!(run(None, put("k", "")), (Did::Done(true), some("")));
        assert_eq!(run(None, delete()), (Did::DeleteMissing(true), None));
        assert_eq!(run(Some(""), delete()), (Did::Done(true), None));
        assert_eq!(run(None, cas(None, "1")), (Did::Done(true), some("1")));
        assert_eq!(run(Some(""), cas(None, "1")), (Did::CasMismatch(true), some("")));
        assert_eq!(run(None, cas(Some(""), "1")), (Did::CasMismatch(true), None));
        assert_eq!(run(Some(""), cas(Some(""), "1")), (Did::Done(true), some("1")));
    }

    #[test]
    fn append_creates_and_extends() {
        assert_eq!(run(None, append("ab")), (Did::Done(true), some("ab")));
        assert_eq!(run(Some("ab"), append("cd")), (Did::Done(true), some("abcd")));
        assert_eq!(run(None, append("")), (Did::Done(true), some("")));
    }

    #[test]
    fn cas_compares_the_whole_value() {
        assert_eq!(run(Some("ab"), cas(Some("a"), "x")), (Did::CasMismatch(true), some("ab")));
        assert_eq!(run(Some("ab"), cas(Some("ab"), "x")), (Did::Done(true), some("x")));
    }

    #[test]
    fn what_would_grow_over_a_limit_is_refused_and_nothing_is_written() {
        let too_large = Did::Refused("the value would have 5 bytes; at most 4 are allowed".into());
        assert_eq!(run(Some("old"), put("k", "12345")), (too_large.clone(), some("old")));
        assert_eq!(run(Some("123"), append("45")), (too_large.clone(), some("123")));
        assert_eq!(run(Some("1"), cas(Some("1"), "12345")), (too_large, some("1")));
        assert_eq!(run(None, put("k", "1234")), (Did::Done(true), some("1234")));
        let too_long = Did::Refused("the key would have 4 bytes; at most 3 are allowed".into());
        assert_eq!(run(None, put("long", "1")), (too_long, None));
        assert_eq!(run(None, put("lon", "1")), (Did::Done(true), some("1")));
    }

    #[test]
    fn any_bytes_are_a_key_and_none_leaves_the_users_prefix() {
        for key in [&b""[..], b"\0", b"/", b"\xff\xff", b"t"] {
            assert!(user_key(key).starts_with(b"k/"));
            let operation = Operation::Put(Put { key: key.to_vec().into(), value: vec![0, 0xff].into() });
            assert_eq!(run(None, operation), (Did::Done(true), Some(vec![0, 0xff])));
        }
    }

    #[test]
    fn put_batch_writes_each_key_once_or_nothing() {
        let run = |pairs: &[(&'static str, &'static str)]| {
            let puts =
                pairs.iter().map(|&(key, value)| Put { key: key.into(), value: value.into() }).collect();
            let (operation, mut batch) =
                (Operation::PutBatch(eraft_messages::kv::PutBatch { puts }), Batch::new());
            (execute(&BTreeMap::new(), &LIMITS, operation, &mut batch).unwrap(), batch.writes)
        };
        let written = vec![(user_key(b"a"), some("2")), (user_key(b"b"), some("3"))];
        assert_eq!(run(&[("b", "1"), ("a", "2"), ("b", "3")]), (Did::Done(true), written));
        assert_eq!(run(&[("a", "1"), ("b", "large")]), (refused("value", 5, 4), vec![]));
        assert_eq!(run(&[("a", "1"), ("long", "1")]), (refused("key", 4, 3), vec![]));
    }

    /// Refusals are stored in session records, so their text is part of the replicated state.
    #[test]
    fn refusal_texts_are_stable() {
        let refusal = |text: &str| Did::Refused(text.to_owned());
        assert_eq!(
            run(None, put("long", "v")).0,
            refusal("the key would have 4 bytes; at most 3 are allowed")
        );
        assert_eq!(
            run(None, put("k", "large")).0,
            refusal("the value would have 5 bytes; at most 4 are allowed")
        );
        let empty = BTreeMap::<Vec<u8>, Vec<u8>>::new();
        let did = execute(&empty, &LIMITS, Operation::Application("a".into()), &mut Batch::new()).unwrap();
        assert_eq!(did, refusal("this group keeps keys; configs are made by the controllers"));
    }
}
