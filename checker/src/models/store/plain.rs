//! Translates between the operations of the plain key-value model and the transactions that are equivalent to them.

use super::call::{Compare, Executed, Item, Step, Transaction, Verb};
use crate::models::kv::{KvOp, KvRet};

/// The operation that `transaction` stands for, apart from versions and deadlines.
pub(super) fn op(transaction: &Transaction) -> Option<KvOp> {
    let ([step], []) = (&transaction.then[..], &transaction.otherwise[..]) else { return None };
    let key = step.key.clone();
    Some(match (step.op, &transaction.compare[..]) {
        (Verb::Get, []) => KvOp::Get { key },
        (Verb::Put, []) => KvOp::Put { key, value: step.written() },
        (Verb::Append, []) => KvOp::Append { key, value: step.written() },
        (Verb::Delete, []) => KvOp::Delete { key },
        (Verb::Put, [first, ..]) if transaction.compare.iter().all(|compare| compare.key == key) => {
            (first.value.is_some() || first.exists == Some(false)).then_some(())?;
            KvOp::Cas { key, expected: first.value.clone(), new: step.written() }
        }
        _ => return None,
    })
}

/// The result of [`op`]. A compare-and-set with further comparisons has none if it fails, because its value may have matched.
pub(super) fn ret(transaction: &Transaction, executed: &Executed) -> Option<KvRet> {
    Some(match (op(transaction)?, executed.results.first()) {
        (KvOp::Get { .. }, result) => KvRet::Value(result?.as_ref().and_then(|item| item.value.clone())),
        (KvOp::Delete { .. }, Some(result)) => KvRet::Deleted(result.is_some()),
        (KvOp::Cas { .. }, _) if !executed.succeeded && transaction.compare.len() > 1 => return None,
        (KvOp::Cas { .. }, _) => KvRet::Swapped(executed.succeeded),
        _ => KvRet::Done,
    })
}

/// The inverse of [`op`].
pub(crate) fn transaction(op: KvOp) -> Transaction {
    let (compare, step) = match op {
        KvOp::Get { key } => (None, Step::new(Verb::Get, key, None)),
        KvOp::Put { key, value } => (None, Step::new(Verb::Put, key, Some(value))),
        KvOp::Append { key, value } => (None, Step::new(Verb::Append, key, Some(value))),
        KvOp::Delete { key } => (None, Step::new(Verb::Delete, key, None)),
        KvOp::Cas { key, expected, new } => {
            (Some(Compare::has_value(key.clone(), expected)), Step::new(Verb::Put, key, Some(new)))
        }
    };
    Transaction { compare: Vec::from_iter(compare), then: vec![step], ..Transaction::default() }
}

/// The inverse of [`ret`].
pub(crate) fn executed(ret: KvRet) -> Executed {
    let succeeded = ret != KvRet::Swapped(false);
    let results = match ret {
        KvRet::Value(value) => vec![value.map(|value| Item { value: Some(value), ..Item::default() })],
        KvRet::Deleted(existed) => vec![existed.then(Item::default)],
        KvRet::Done | KvRet::Swapped(_) => Vec::new(),
    };
    Executed { succeeded, results }
}
