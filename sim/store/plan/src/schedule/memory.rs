//! What a client remembers from one operation to the next.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use eraft_client::Outcome;
use eraft_client::history::{Operation as Asked, OperationResult};
use parking_lot::{Mutex, MutexGuard};

use super::OperationKind;

/// Turns a client's planned operations into requests to the store.
#[derive(Debug, Default)]
pub struct Memory {
    /// The number of writes so far.
    writes: AtomicU64,
    /// The last value that the client knows of each key, for compare-and-set.
    known: Mutex<BTreeMap<Bytes, Option<Bytes>>>,
}

impl Memory {
    fn known(&self) -> MutexGuard<'_, BTreeMap<Bytes, Option<Bytes>>> {
        self.known.lock()
    }

    /// What client number `client` asks of the store. Values that it puts have `value_bytes`, or more if their beginning is
    /// longer.
    pub fn question(&self, kind: OperationKind, key: Bytes, client: u64, value_bytes: usize) -> Asked {
        // No other write has this value. An appended one is short, because they add up.
        let value = |is_padded: bool| {
            let number = self.writes.fetch_add(1, Ordering::Relaxed) + 1;
            let mut value = format!("c{client}.{number},");
            while is_padded && value.len() < value_bytes {
                value.push('.');
            }
            Bytes::from(value)
        };
        match kind {
            OperationKind::Get => Asked::Get { key },
            OperationKind::Put => Asked::Put { key, value: value(true) },
            OperationKind::Append => Asked::Append { key, value: value(false) },
            OperationKind::Delete => Asked::Delete { key },
            OperationKind::Cas => {
                let expected = self.known().get(&key).cloned().flatten();
                Asked::Cas { key, expected, value: value(true) }
            }
        }
    }

    /// Takes in what came of a question.
    pub fn remember(&self, asked: &Asked, outcome: &Outcome<OperationResult>) {
        let value = match (asked, outcome) {
            (Asked::Get { .. }, Outcome::Ok(OperationResult::Value(value))) => value.clone(),
            (Asked::Put { value, .. }, Outcome::Ok(_))
            | (Asked::Cas { value, .. }, Outcome::Ok(OperationResult::Swapped(true))) => Some(value.clone()),
            (Asked::Delete { .. }, Outcome::Ok(_)) => None,
            _ => return,
        };
        self.known().insert(asked.key().clone(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_written_value_is_another_one_and_a_swap_expects_what_was_seen_last() {
        let memory = Memory::default();
        let ask = |kind, bytes| memory.question(kind, "k".into(), 3, bytes);
        let put = ask(OperationKind::Put, 8);
        assert_eq!(put, Asked::Put { key: "k".into(), value: "c3.1,...".into() });
        assert_eq!(ask(OperationKind::Append, 8), Asked::Append { key: "k".into(), value: "c3.2,".into() });
        let expected = |asked| match asked {
            Asked::Cas { expected, .. } => expected,
            other => panic!("{other:?}"),
        };
        assert_eq!(expected(ask(OperationKind::Cas, 1)), None);
        memory.remember(&put, &Outcome::Ok(OperationResult::Done));
        assert_eq!(expected(ask(OperationKind::Cas, 1)), Some("c3.1,...".into()));
        memory.remember(&ask(OperationKind::Delete, 1), &Outcome::Ok(OperationResult::Deleted(true)));
        assert_eq!(expected(ask(OperationKind::Cas, 1)), None);
    }
}
