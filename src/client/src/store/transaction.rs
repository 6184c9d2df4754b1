//! Transactions as applications write them, and their results.

use std::time::Duration;

use bytes::Bytes;
use easy_ext::ext;

use super::internal::*;
use super::{CallOptions, ETag, Error, IntoBytes, LeaseId, Store};
use crate::own;
use eraft_env::caller::Scope;
use eraft_proto::txn::{self as pb, Action, compare::Expected};

/// A condition on one key of a [`Transaction`].
#[derive(Clone, Debug, PartialEq)]
pub struct Compare(pb::Compare);

impl Compare {
    fn new(key: impl IntoBytes, expected: Expected) -> Self {
        Self(pb::Compare { key: key.into_bytes(), expected: Some(expected) })
    }

    /// The key has this [version](Item::version). A missing key has the version 0.
    pub fn version(key: impl IntoBytes, version: u64) -> Self {
        Self::new(key, Expected::Version(version))
    }

    /// The key was [created](Item::created) at this version, and has not been deleted since. 0 matches a missing key.
    pub fn created(key: impl IntoBytes, version: u64) -> Self {
        Self::new(key, Expected::Created(version))
    }

    /// The key exists and has this value.
    pub fn value(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self::new(key, Expected::Value(value.into_bytes()))
    }

    /// The key exists and its value has this ETag.
    pub fn etag(key: impl IntoBytes, etag: ETag) -> Self {
        Self::new(key, Expected::Etag(Bytes::copy_from_slice(etag.as_bytes())))
    }

    /// The key exists.
    pub fn exists(key: impl IntoBytes) -> Self {
        Self::new(key, Expected::Exists(true))
    }

    /// The key does not exist.
    pub fn missing(key: impl IntoBytes) -> Self {
        Self::new(key, Expected::Exists(false))
    }
}

/// An operation in a branch of a [`Transaction`]. It sees the writes of the operations before it.
#[derive(Clone, Debug, PartialEq)]
pub struct Op(pb::Operation);

impl Op {
    fn new(action: Action, key: impl IntoBytes, value: Bytes) -> Self {
        Self(pb::Operation { action: action.into(), key: key.into_bytes(), value, ..Default::default() })
    }

    /// Reads a key.
    pub fn get(key: impl IntoBytes) -> Self {
        Self::new(Action::Get, key, Bytes::new())
    }

    /// Sets a key. Like every plain put, it removes the key's time to live or lease.
    pub fn put(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self::new(Action::Put, key, value.into_bytes())
    }

    /// Sets a key that is deleted after `ttl`, which must be between 1 ms and 10 years.
    pub fn put_with_ttl(key: impl IntoBytes, value: impl IntoBytes, ttl: Duration) -> Self {
        Self(pb::Operation { ttl_ms: ttl_ms(ttl), ..Self::put(key, value).0 })
    }

    /// Sets a key that is deleted when `lease` ends. The transaction fails if the lease has already ended.
    pub fn put_with_lease(key: impl IntoBytes, value: impl IntoBytes, lease: LeaseId) -> Self {
        Self(pb::Operation { lease: lease.get(), ..Self::put(key, value).0 })
    }

    /// Sets a key and keeps its deadline, like Redis's `KEEPTTL`. A missing key is created without a time to live.
    ///
    /// If the key has a lease, the transaction fails with [`ErrorCode::KeyLeased`](crate::ErrorCode::KeyLeased); the lease's owner uses
    /// [`Self::put_with_lease`]. It fails with [`ErrorCode::UpgradeRequired`](crate::ErrorCode::UpgradeRequired) until the key's group
    /// has finished its upgrade to release 0.1.9.
    pub fn put_keep_ttl(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self::new(Action::PutKeepTtl, key, value.into_bytes())
    }

    /// Appends to a key's value, and creates the key if it is missing. The key keeps its time to live or lease.
    pub fn append(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self::new(Action::Append, key, value.into_bytes())
    }

    /// Deletes a key.
    pub fn delete(key: impl IntoBytes) -> Self {
        Self::new(Action::Delete, key, Bytes::new())
    }
}

/// Rounds `ttl` up. Zero would mean "no limit", so it becomes a value that validation rejects.
pub(super) fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).ok().filter(|ms| *ms > 0).unwrap_or(u64::MAX)
}

/// Comparisons, and the operations to execute if all of them hold or if one does not. See [`Store::transact`].
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use = "a transaction does nothing until it is passed to `Store::transact`"]
pub struct Transaction {
    pub(super) whole: pb::Transaction,
    pub(super) idempotency_key: Option<Bytes>,
}

impl Transaction {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a comparison.
    pub fn when(mut self, compare: Compare) -> Self {
        self.whole.compares.push(compare.0);
        self
    }

    /// Adds an operation to execute if all comparisons hold.
    pub fn then(mut self, op: Op) -> Self {
        self.whole.then.push(op.0);
        self
    }

    /// Adds an operation to execute if a comparison does not hold.
    pub fn otherwise(mut self, op: Op) -> Self {
        self.whole.otherwise.push(op.0);
        self
    }

    /// Makes the transaction safe to repeat after [`Error::Unknown`]. For at least ten minutes, a repetition by the same caller
    /// returns the first result and executes nothing. Use a new random value of up to 255 bytes for each transaction.
    pub fn idempotency_key(mut self, key: impl IntoBytes) -> Self {
        self.idempotency_key = Some(key.into_bytes());
        self
    }

    /// The encoded size in bytes.
    pub fn bytes(&self) -> usize {
        prost::Message::encoded_len(&self.whole)
    }
}

/// The wire format of a transaction.
#[ext(TransactionExt)]
impl Transaction {
    /// The comparisons and both branches.
    pub fn whole(&self) -> &pb::Transaction {
        &self.whole
    }
}

/// The state of a key that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item {
    /// The value. It is empty in the result of a write, and in a scan of only versions.
    pub value: Bytes,
    /// A number that rises with every write to the key and never repeats. It is not consecutive, and it says nothing about the
    /// order of writes to different keys.
    pub version: u64,
    /// The version of the write that created the key.
    pub created: u64,
    /// The lease that the key belongs to.
    pub lease: Option<LeaseId>,
    /// The approximate time until the key expires, if it has a time to live.
    pub ttl: Option<Duration>,
}

impl Item {
    pub(super) fn of(item: pb::Item) -> Option<Self> {
        let pb::Item { version, created, value, lease, ttl_ms } = item;
        let ttl = (ttl_ms != 0).then(|| Duration::from_millis(ttl_ms));
        (version != 0).then(|| Self { value: own(value), version, created, lease: LeaseId::new(lease), ttl })
    }
}

/// The result of a transaction that was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// Whether all comparisons held, so that the `then` branch was executed.
    pub succeeded: bool,
    /// One result for each operation of the executed branch: the key that a get has read, that a put or append has written, or
    /// that a delete has removed. `None` means that the key did not exist.
    pub results: Vec<Option<Item>>,
}

impl Store {
    /// Executes a transaction on up to 64 keys of any shards. Transactions and single-key operations are together strictly
    /// serializable. Conflicts with other transactions are retried until the timeout.
    ///
    /// The values that a transaction reads may total 64 KiB. Read larger ones with [`Self::get_item`], and compare their versions.
    ///
    /// ```no_run
    /// # async fn example(store: eraft_client::Store) -> Result<(), eraft_client::Error> {
    /// use eraft_client::store::{Compare, Op, Transaction};
    ///
    /// let Some(job) = store.get_item("queued/7").await? else { return Ok(()) };
    /// let start = Transaction::new()
    ///     .when(Compare::version("queued/7", job.version))
    ///     .then(Op::delete("queued/7"))
    ///     .then(Op::put("running/7", job.value));
    /// if !store.transact(start).await?.succeeded {
    ///     println!("another worker was faster");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transact(&self, transaction: Transaction) -> Result<Committed, Error> {
        let has_key = transaction.idempotency_key.is_some();
        let options =
            CallOptions { pauses: has_key.then(|| self.clock().pauses()), ..CallOptions::default() };
        let commit = std::pin::pin!(self.transact_as(Scope::default(), transaction, options));
        if has_key { self.clock().watching_pauses(commit).await } else { commit.await }
    }
}
