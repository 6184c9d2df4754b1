//! The keys of the workload, and its random transactions.
//!
//! *Lists* are only appended to, so that the isolation checker can order their writes. *Registers* get every kind of write. Each
//! written value is unique and names its call.

use std::time::Duration;

use bytes::Bytes;
use eraft_client::store::{Compare, ETag, LeaseId, Op, Transaction};
use eraft_env::random::Draw;
use eraft_proto::txn::{self as pb, Action, compare::Expected};
use eraft_sim_oracles::observer::transactions::{LISTS, element};
use eraft_sim_pure::reference::hash;

use super::Record;

pub(crate) const REGISTERS: &str = "t/r";
/// The key of the lock, and the key to which its holders append.
pub(super) const MUTEX: &str = "t/mutex";
pub(super) const GUARDED: &str = "t/guarded";
/// The number of lists, and of registers.
const KEYS: u64 = 5;
/// Clients use this many of the latest leases, some of which have ended.
const RECENT_LEASES: usize = 3;
pub(super) const TTL_MS_MAX: u64 = 3_000;

pub(super) fn keys(prefix: &'static str) -> impl Iterator<Item = Bytes> {
    (0..KEYS).map(move |number| format!("{prefix}{number}").into())
}

pub(super) fn all_keys() -> impl Iterator<Item = Bytes> {
    keys(LISTS).chain(keys(REGISTERS)).chain([MUTEX.into(), GUARDED.into()])
}

pub(super) fn is_list(key: &[u8]) -> bool {
    key.starts_with(LISTS.as_bytes())
}

pub(super) fn ttl(draw: &mut Draw) -> Duration {
    let most = if draw.chance(0.5) { TTL_MS_MAX } else { TTL_MS_MAX / 5 };
    Duration::from_millis(draw.between(most / 10, most))
}

pub(super) fn operation(action: Action, key: impl Into<Bytes>) -> pb::Operation {
    pb::Operation { action: action.into(), key: key.into(), ..Default::default() }
}

pub(super) fn compare(key: impl Into<Bytes>, expected: Expected) -> pb::Compare {
    pb::Compare { key: key.into(), expected: Some(expected) }
}

/// Returns a transaction without comparisons.
pub(super) fn only(then: impl IntoIterator<Item = pb::Operation>) -> pb::Transaction {
    pb::Transaction { then: then.into_iter().collect(), ..Default::default() }
}

pub(super) fn key(draw: &mut Draw, lists_share: f64) -> Bytes {
    format!("{}{}", if draw.chance(lists_share) { LISTS } else { REGISTERS }, draw.below(KEYS)).into()
}

impl Record {
    pub(super) fn recent_lease(&self, draw: &mut Draw) -> Option<u64> {
        draw.pick(&self.granted[self.granted.len().saturating_sub(RECENT_LEASES)..]).copied()
    }

    /// Returns a transaction whose values are still empty.
    pub(super) fn random_transaction(&self, draw: &mut Draw) -> pb::Transaction {
        let lists_share = [0.0, 0.5, 1.0][draw.below(3) as usize];
        let compares = draw.below(4).saturating_sub(1);
        let branch = |draw: &mut Draw, least: u64| -> Vec<_> {
            let mut operations: Vec<_> =
                (0..draw.between(least, 4)).map(|_| self.random_operation(draw, lists_share)).collect();
            // `expiry.rs` can tell which deadline a put keeps only if no other operation of its branch has the key.
            let keys = Vec::from_iter(operations.iter().map(|it| it.key.clone()));
            let is_sole_put = |it: &&mut pb::Operation| {
                **it == operation(Action::Put, it.key.clone())
                    && keys.iter().filter(|key| **key == it.key).count() == 1
            };
            operations
                .iter_mut()
                .filter(is_sole_put)
                .filter(|_| draw.chance(0.6))
                .for_each(|it| it.set_action(Action::PutKeepTtl));
            // Applications often give related keys the same time to live, so they expire at the same instant.
            if draw.chance(0.25) {
                let ttl_ms = ttl(draw).as_millis() as u64;
                for it in operations.iter_mut().filter(|it| !is_list(&it.key)) {
                    *it = pb::Operation { ttl_ms, ..operation(Action::Put, it.key.clone()) };
                }
            }
            operations
        };
        pb::Transaction {
            compares: (0..compares).map(|_| self.random_compare(draw, lists_share)).collect(),
            then: branch(draw, 1),
            otherwise: if compares > 0 { branch(draw, 0) } else { Vec::new() },
        }
    }

    pub(super) fn random_operation(&self, draw: &mut Draw, lists_share: f64) -> pb::Operation {
        let key = key(draw, lists_share);
        match draw.below(10) {
            0..=2 => operation(Action::Get, key),
            choice if choice == 3 || is_list(&key) => operation(Action::Append, key),
            4 => operation(Action::Delete, key),
            5 => operation(Action::Put, key),
            6 | 7 => pb::Operation { ttl_ms: ttl(draw).as_millis() as u64, ..operation(Action::Put, key) },
            _ => pb::Operation { lease: self.recent_lease(draw).unwrap_or(0), ..operation(Action::Put, key) },
        }
    }

    /// Compares a key with the state in which it was last read, which is often still its state.
    fn random_compare(&self, draw: &mut Draw, lists_share: f64) -> pb::Compare {
        let key = key(draw, lists_share);
        let known = self.known.get(&key).cloned().unwrap_or_default();
        let expected = match (draw.below(6), known.value) {
            (0, _) => Expected::Exists(draw.chance(0.5)),
            (1, _) => Expected::Created(known.created),
            (2, Some(value)) => Expected::Value(value),
            (3, Some(value)) => Expected::Etag(hash(&value)),
            _ => Expected::Version(known.version),
        };
        compare(key, expected)
    }
}

/// Gives each write of the transaction of `call` its unique value. The operations are numbered across both branches.
pub(super) fn fill_values(transaction: &mut pb::Transaction, call: usize) {
    let mut places = 0..;
    for branch in [&mut transaction.then, &mut transaction.otherwise] {
        let appends = branch.iter().filter(|it| it.action() == Action::Append && is_list(&it.key));
        let lists: String = appends.map(|it| char::from(it.key[LISTS.len()])).collect();
        for (operation, place) in branch.iter_mut().zip(&mut places) {
            if matches!(operation.action(), Action::Put | Action::PutKeepTtl | Action::Append) {
                operation.value = element(call, place, &lists);
            }
        }
    }
}

pub(super) fn lease_id(lease: u64) -> LeaseId {
    format!("{lease:x}").parse().expect("a lease ID is not 0")
}

pub(super) fn lease_number(lease: LeaseId) -> u64 {
    u64::from_str_radix(&lease.to_string(), 16).expect("a lease ID is hexadecimal")
}

pub(super) fn etag(hash: &[u8]) -> ETag {
    data_encoding::HEXLOWER.encode(hash).parse().expect("it is a hash")
}

/// Builds `transaction` with the public API.
pub(super) fn build(transaction: &pb::Transaction) -> Transaction {
    let compare = |pb::Compare { key, expected }| match expected {
        Some(Expected::Version(version)) => Compare::version(key, version),
        Some(Expected::Created(created)) => Compare::created(key, created),
        Some(Expected::Value(value)) => Compare::value(key, value),
        Some(Expected::Etag(tag)) => Compare::etag(key, etag(&tag)),
        Some(Expected::Exists(true)) => Compare::exists(key),
        Some(Expected::Exists(false)) | None => Compare::missing(key),
    };
    let op = |operation: pb::Operation| match (operation.action(), operation) {
        (Action::Get | Action::Attach, it) => Op::get(it.key),
        (Action::Delete, it) => Op::delete(it.key),
        (Action::PutKeepTtl, it) => Op::put_keep_ttl(it.key, it.value),
        (Action::Append, it) => Op::append(it.key, it.value),
        (Action::Put, it) if it.lease != 0 => Op::put_with_lease(it.key, it.value, lease_id(it.lease)),
        (Action::Put, it) if it.ttl_ms != 0 => {
            Op::put_with_ttl(it.key, it.value, Duration::from_millis(it.ttl_ms))
        }
        (Action::Put, it) => Op::put(it.key, it.value),
    };
    let pb::Transaction { compares, then, otherwise } = transaction.clone();
    let built = compares.into_iter().map(compare).fold(Transaction::new(), Transaction::when);
    let built = then.into_iter().map(op).fold(built, Transaction::then);
    otherwise.into_iter().map(op).fold(built, Transaction::otherwise)
}
