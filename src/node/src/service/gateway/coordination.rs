//! Versions, transactions, leases and prefix watches, independent of the transport.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};

use super::{Admitted, Class, ETag, Gateway, Problem};
use crate::service::admission::limited;
use eraft_base::errors::ErrorCode;
use eraft_client::internal::*;
use eraft_client::store::{Committed, Compare, Cursor, Events, Item, LeaseId, Op, Transaction};
use eraft_env::permissions::Access;
use eraft_proto::api::{self as pb, compare::Expected, operation::Kind};

/// The time for which a prefix watch or a request for a lock waits, unless the caller asks for another time.
pub(super) const WAIT_DEFAULT: Duration = Duration::from_secs(30);

pub(super) const KEEP_TTL_CONFLICT: &str =
    "a put that keeps the time to live cannot set a lease or a time to live; remove one";

impl Gateway {
    /// The maximum encoded size of a transaction. A lower limit for values does not reduce it.
    pub(crate) fn transaction_bytes_max(&self) -> usize {
        self.message_bytes_max().max(1 << 20)
    }
}

/// Parses an ETag. One that was copied from an HTTP header has quotes.
pub(super) fn etag(field: &str, text: &str) -> Result<ETag, Problem> {
    text.trim_matches('"').parse().map_err(|error| Problem::invalid(format!("{field}: {error}")))
}

/// Checks a comparison.
pub(super) fn compare(pb::Compare { key, expected }: pb::Compare) -> Result<Compare, Problem> {
    Ok(match expected {
        Some(Expected::Version(version)) => Compare::version(key, version),
        Some(Expected::Created(version)) => Compare::created(key, version),
        Some(Expected::Value(value)) => Compare::value(key, value),
        Some(Expected::Etag(text)) => Compare::etag(key, etag("etag", &text)?),
        Some(Expected::Exists(true)) => Compare::exists(key),
        Some(Expected::Exists(false)) => Compare::missing(key),
        None => return Err(Problem::invalid("set exactly one of version, created, value, etag and exists")),
    })
}

/// Checks an operation. A field that has no meaning for its kind is an error.
pub(super) fn operation(operation: pb::Operation) -> Result<Op, Problem> {
    let (kind, pb::Operation { key, value, lease, ttl_ms, .. }) = (operation.kind(), operation);
    let invalid = |detail| Err(Problem::invalid(detail));
    match (kind, lease.as_str(), ttl_ms) {
        (Kind::Unspecified, ..) => {
            invalid("the kind is missing or unknown; set GET, PUT, PUT_KEEP_TTL, APPEND or DELETE")
        }
        (Kind::Get | Kind::Delete, ..) if !value.is_empty() => invalid("only a put or an append has a value"),
        (Kind::Get, "", 0) => Ok(Op::get(key)),
        (Kind::Delete, "", 0) => Ok(Op::delete(key)),
        (Kind::Append, "", 0) => Ok(Op::append(key, value)),
        (Kind::Put, "", 0) => Ok(Op::put(key, value)),
        (Kind::Put, "", _) => Ok(Op::put_with_ttl(key, value, Duration::from_millis(ttl_ms))),
        (Kind::Put, _, 0) => Ok(Op::put_with_lease(key, value, lease.parse()?)),
        (Kind::Put, ..) => invalid("a key cannot have both a lease and a time to live; remove one"),
        (Kind::PutKeepTtl, "", 0) => Ok(Op::put_keep_ttl(key, value)),
        (Kind::PutKeepTtl, ..) => invalid(KEEP_TTL_CONFLICT),
        _ => invalid("only a put can set a lease or a time to live"),
    }
}

/// Adds each element of the list `name` to `transaction`. An error names the element.
pub(super) fn extend<T, U>(
    transaction: Transaction,
    (name, list): (&str, Vec<T>),
    parse: fn(T) -> Result<U, Problem>,
    add: fn(Transaction, U) -> Transaction,
) -> Result<Transaction, Problem> {
    list.into_iter().enumerate().try_fold(transaction, |transaction, (index, element)| match parse(element) {
        Ok(parsed) => Ok(add(transaction, parsed)),
        Err(problem) => Err(Problem { detail: format!("{name}[{index}]: {}", problem.detail), ..problem }),
    })
}

impl Admitted {
    /// Reads `key` with its version.
    pub(super) async fn get_item(mut self, key: Bytes) -> Result<Option<Item>, Problem> {
        self.meter.begin();
        self.check_key(&key)?;
        let result = self.store([Access::Read(&key)])?.read_item(key, self.options).await;
        self.meter.end(result.map_err(Problem::from))
    }

    pub(super) async fn transact(mut self, transaction: Transaction) -> Result<Committed, Problem> {
        self.meter.begin();
        let result = self.commit(transaction).await;
        self.meter.end(result)
    }

    pub(super) async fn commit(&mut self, transaction: Transaction) -> Result<Committed, Problem> {
        self.reserve_request(transaction.bytes() as u64, self.gateway.transaction_bytes_max())?;
        let store = self.store(limited::of_transaction(transaction.whole()))?;
        Ok(store.transact_as(self.caller.idempotency_scope(), transaction, self.options).await?)
    }

    /// Like [`Self::reserve`], for a transaction that may have `max` bytes.
    pub(super) fn reserve_request(&mut self, bytes: u64, max: usize) -> Result<(), Problem> {
        let Some(bytes) = u32::try_from(bytes).ok().filter(|bytes| *bytes as usize <= max) else {
            let detail = format!("the transaction has {bytes} bytes; at most {max} are allowed");
            return Err(self.meter.fail(Problem::new(Class::TooLarge, ErrorCode::RequestTooLarge, detail)));
        };
        self.hold(bytes)
    }

    pub(super) async fn grant(mut self, key: Option<Bytes>, ttl: Duration) -> Result<LeaseId, Problem> {
        self.meter.begin();
        let store = self.store(key.as_deref().map(Access::Write).into_iter().chain([Access::NewLease]))?;
        let result = store.grant_as(self.caller.permissions(), key.as_deref(), ttl, self.options).await;
        self.meter.end(result.map_err(Problem::from))
    }

    /// Waits up to `wait` until `lease` holds the lock `key`, and returns the fencing token.
    pub(super) async fn acquire(
        mut self,
        key: Bytes,
        value: Bytes,
        lease: LeaseId,
        wait: Duration,
    ) -> Result<Option<u64>, Problem> {
        super::check_wait(wait)?;
        self.reserve(value.len() as u64)?;
        self.meter.begin();
        let result = match self.begin_watch(&key) {
            // The steps of a lock need no session, so the client would send them.
            Ok(()) if self.options.pauses.is_some_and(|pauses| pauses != self.clock().pauses()) => {
                let detail =
                    "this server was paused or suspended while the request for the lock waited; repeat it";
                Err(Problem::new(Class::Unavailable, ErrorCode::Unavailable, detail))
            }
            Ok(()) => {
                let store = self.store([Access::Write(&key), Access::Lease(lease.get())])?;
                store.acquire(&key, &value, lease, wait).await.map_err(Problem::from)
            }
            Err(problem) => Err(problem),
        };
        self.meter.end(result)
    }

    pub(super) async fn renew(mut self, lease: LeaseId) -> Result<Duration, Problem> {
        self.meter.begin();
        let result = self.store([Access::Lease(lease.get())])?.renew_with(lease, self.options).await;
        self.meter.end(result.map_err(Problem::from))
    }

    pub(super) async fn revoke(mut self, lease: LeaseId) -> Result<(), Problem> {
        self.meter.begin();
        let result = self.store([Access::Lease(lease.get())])?.revoke_with(lease, self.options).await;
        self.meter.end(result.map_err(Problem::from))
    }

    /// Returns the events under `prefix`, as [`Store::watch_prefix`](eraft_client::Store::watch_prefix) does.
    pub(super) fn watch_prefix(
        mut self,
        prefix: Bytes,
        after: Option<Cursor>,
    ) -> Result<impl Stream<Item = Result<Events, Problem>> + Send + 'static, Problem> {
        let begun = self.begin_watch(&prefix);
        // A stream normally ends because its caller closes it, which is not a cancellation.
        self.meter.end(begun)?;
        let batches = self.store([Access::ReadPrefix(&prefix)])?.watch_prefix(prefix, after);
        Ok(batches.map(move |batch| {
            let admitted = &self;
            batch.map_err(|error| admitted.meter.fail(error.into()))
        }))
    }

    /// Waits up to `wait` for the next events under `prefix`. Without a cursor, only returns the current one.
    #[cfg(not(madsim))]
    pub(super) async fn poll_prefix(
        mut self,
        prefix: Bytes,
        after: Option<Cursor>,
        wait: Duration,
    ) -> Result<Events, Problem> {
        super::check_wait(wait)?;
        // A body with the cursor has been parsed by now.
        self.reserved = None;
        self.meter.begin();
        let result = match self.begin_watch(&prefix) {
            Ok(()) => {
                let store = self.store([Access::ReadPrefix(&prefix)])?;
                store.poll_prefix(prefix, after, wait).await.map_err(Problem::from)
            }
            Err(problem) => Err(problem),
        };
        self.meter.end(result)
    }
}
