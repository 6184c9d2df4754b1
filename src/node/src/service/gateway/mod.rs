//! The gateway, which lets applications use the cluster through any node.
//!
//! This module authorizes a request, enforces limits, and executes the request with an ordinary client, which finds the group and
//! its leader and retries. It is independent of the transport, so the simulator runs it. [`grpc`] and `http` only translate.

mod coordination;
pub mod grpc;
mod host;
#[cfg(not(madsim))]
pub mod http;
mod meter;
mod prefixes;
mod problem;
mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use super::RateLimiter;
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::mutate;
use eraft_client::internal::*;
use eraft_client::store::{CallOptions, Written};
use eraft_client::{Client, Store};
use eraft_env::caller::{Caller, Role};
use eraft_env::permissions::Access;
use eraft_env::timers::{Clock, Moment};
pub use eraft_machine::kv::ETag;
use eraft_machine::kv::KvLimits;
use eraft_proto::txn::Form;
use meter::{Meter, Observed};
pub use problem::{Class, Problem};
pub use write::{Change, Tags, Write};

/// The number of items in a page of a scan, unless the caller asks for another number.
pub const SCAN_LIMIT_DEFAULT: usize = 1000;

/// The largest page that a caller may ask for.
pub const SCAN_LIMIT_MAX: usize = 4096;

/// The longest time for which one request may wait for a change.
pub const WAIT_MAX: Duration = Duration::from_secs(600);

/// The time that the leader has to confirm that a key is unchanged, or that it can be reached. It covers a failover.
const CONFIRM_MAX: Duration = Duration::from_secs(3);

/// The time for which the result of [`Gateway::reaches_cluster`] is reused.
const PROBE_KEPT: Duration = Duration::from_millis(250);

/// The maximum number of scans that read pages concurrently; further ones wait. Each may hold a page of 16 shards.
const SCANS_MAX: usize = 16;

/// The settings of a gateway.
#[derive(Clone, Debug)]
#[cfg_attr(not(madsim), non_exhaustive)]
pub struct GatewayOptions {
    /// The maximum size of a key. A node that stores keys uses its own limit instead.
    pub key_bytes_max: usize,
    /// The maximum size of a value. A node that stores keys uses its own limit instead.
    pub value_bytes_max: usize,
    /// The maximum number of concurrent requests, excluding watches.
    pub requests_max: usize,
    /// The maximum total size of the values in concurrent writes.
    pub write_bytes_max: usize,
    /// The maximum number of concurrent watches.
    pub watches_max: usize,
    /// Additional host names under which plaintext HTTP requests are accepted.
    pub allowed_hosts: Vec<String>,
}

impl Default for GatewayOptions {
    fn default() -> Self {
        let KvLimits { key_bytes_max, value_bytes_max, .. } = KvLimits::default();
        Self {
            key_bytes_max,
            value_bytes_max,
            requests_max: 4096,
            write_bytes_max: 256 << 20,
            watches_max: 100_000,
            allowed_hosts: Vec::new(),
        }
    }
}

/// Executes the requests of applications. Clones share all state.
#[derive(Clone)]
pub struct Gateway(Arc<Inner>);

struct Inner {
    /// The name of this server in the audit log.
    name: String,
    store: Store,
    options: GatewayOptions,
    rate_limiter: Option<Arc<RateLimiter>>,
    requests: Arc<Semaphore>,
    write_bytes: Arc<Semaphore>,
    watches: Arc<Semaphore>,
    scans: Semaphore,
    /// The end and the result of the last probe of the cluster. It is locked during a probe.
    probed: Mutex<Option<(Moment, Result<(), Problem>)>>,
    observed: Option<Observed>,
}

/// An authorized request, which counts against the gateway's limits until it is dropped.
pub struct Admitted {
    gateway: Gateway,
    caller: Caller,
    options: CallOptions,
    permit: OwnedSemaphorePermit,
    reserved: Option<OwnedSemaphorePermit>,
    meter: Meter,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let Inner { store, observed, .. } = &*self.gateway.0;
        self.meter.report(observed.as_ref(), store.clock());
    }
}

/// A page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPage {
    /// Keys and values, in key order.
    pub items: Vec<(Bytes, Bytes)>,
    /// The key after which the next page starts; `None` on the last page.
    pub next: Option<Bytes>,
}

/// The result of waiting for a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waited {
    /// The key's value, or `None` if it is missing, is not one that the caller knows.
    Changed(Option<Bytes>),
    /// The leader has confirmed at the end of the wait that the caller knows the value. Holds the tag of the key's value.
    Unchanged(Option<ETag>),
}

impl Gateway {
    /// Creates a gateway that executes requests with `client`, which must be a forwarding client.
    pub fn new(client: Client, options: GatewayOptions, rate_limiter: Option<Arc<RateLimiter>>) -> Self {
        Self::with_observer("gateway".to_owned(), client, options, rate_limiter, None)
    }

    fn with_observer(
        name: String,
        client: Client,
        options: GatewayOptions,
        rate_limiter: Option<Arc<RateLimiter>>,
        observed: Option<Observed>,
    ) -> Self {
        let limit = |max: usize| Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS)));
        let (requests, watches) = (limit(options.requests_max), limit(options.watches_max));
        let write_bytes = limit(options.write_bytes_max.max(options.value_bytes_max));
        Self(Arc::new(Inner {
            name,
            store: client.into(),
            options,
            rate_limiter,
            requests,
            write_bytes,
            watches,
            scans: Semaphore::new(SCANS_MAX),
            probed: Mutex::default(),
            observed,
        }))
    }

    pub fn options(&self) -> &GatewayOptions {
        &self.0.options
    }

    /// The maximum size of a gRPC request, which leaves space for the fields besides the key and the value.
    pub fn message_bytes_max(&self) -> usize {
        self.options().value_bytes_max + self.options().key_bytes_max + (4 << 10)
    }

    /// Succeeds if a leader confirms a read. Concurrent and closely following callers share one probe.
    pub async fn reaches_cluster(&self) -> Result<(), Problem> {
        let (store, mut probed) = (&self.0.store, self.0.probed.lock().await);
        if let Some((_, result)) =
            probed.as_ref().filter(|(at, _)| store.clock().now().since(*at) < PROBE_KEPT)
        {
            return result.clone();
        }
        let result = store
            .probe(CallOptions { timeout: Some(CONFIRM_MAX), ..CallOptions::default() })
            .await
            .map_err(|error| {
                let detail = format!("this server cannot reach its cluster: {}", error.message());
                Problem::new(Class::Unavailable, ErrorCode::Unavailable, detail)
            });
        probed.insert((store.clock().now(), result)).1.clone()
    }

    /// Checks the caller's role and the load. `operation` names the request in error messages. Call this before reading the
    /// request's body.
    pub fn admit(
        &self,
        operation: &'static str,
        caller: Caller,
        mut options: CallOptions,
    ) -> Result<Admitted, Problem> {
        let (observed, clock) = (self.0.observed.as_ref(), self.0.store.clock());
        let permit = self.permit(operation, &caller).inspect_err(|problem| {
            if let Some(observed) = observed {
                observed.rejected(operation, problem);
            }
        })?;
        options.pauses = caller.pauses();
        let meter = Meter::start(operation, &mut options.parent, observed, clock);
        Ok(Admitted { gateway: self.clone(), caller, options, permit, reserved: None, meter })
    }

    /// Returns a permit for one request, if `caller` is authorized and no limit is reached.
    fn permit(&self, operation: &'static str, caller: &Caller) -> Result<OwnedSemaphorePermit, Problem> {
        let Inner { store, rate_limiter, requests, .. } = &*self.0;
        caller
            .check_role_or_limited(operation, &[Role::Client, Role::Operator])
            .map_err(Problem::forbidden)?;
        if rate_limiter.as_ref().is_some_and(|limiter| !limiter.allows(caller.id(), store.clock().now())) {
            let detail = "this client exceeded the node's per-client rate limit (--client-requests-max)";
            return Err(Problem::new(Class::Overloaded, ErrorCode::RateLimited, detail));
        }
        requests.clone().try_acquire_owned().map_err(|_| overloaded(self.options().requests_max, "requests"))
    }
}

impl Admitted {
    /// Returns the client with which to make `accesses`, if the caller's certificate allows them. The client has the rights of a
    /// node, and the nodes that it asks do not know the caller, so every request must get it here.
    fn store<'a>(&self, accesses: impl IntoIterator<Item = Access<'a>>) -> Result<&Store, Problem> {
        let denied =
            |detail| self.meter.fail(Problem::new(Class::Forbidden, ErrorCode::PermissionDenied, detail));
        self.caller.check_access(accesses).map_err(denied)?;
        Ok(&self.gateway.0.store)
    }

    fn clock(&self) -> &Clock {
        self.gateway.0.store.clock()
    }

    /// Checks the size of a key, or of a prefix.
    pub fn check_key(&self, key: &[u8]) -> Result<(), Problem> {
        match self.gateway.options().key_bytes_max {
            max if key.len() > max => {
                let detail = format!("the key has {} bytes; at most {max} are allowed", key.len());
                Err(self.meter.fail(Problem::new(Class::TooLarge, ErrorCode::KeyTooLarge, detail)))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a value may have `bytes` bytes, and reserves memory for it. Call this before the value is read, and again
    /// with the new total if it grows.
    pub fn reserve(&mut self, bytes: u64) -> Result<(), Problem> {
        let options = self.gateway.options();
        let Some(bytes) =
            u32::try_from(bytes).ok().filter(|bytes| *bytes as usize <= options.value_bytes_max)
        else {
            let max = options.value_bytes_max;
            let detail =
                format!("the value has {bytes} bytes; at most {max} are allowed (--value-bytes-max)");
            return Err(self.meter.fail(Problem::new(Class::TooLarge, ErrorCode::ValueTooLarge, detail)));
        };
        self.hold(bytes)
    }

    /// Raises the memory that is reserved for this request to `bytes`.
    fn hold(&mut self, bytes: u32) -> Result<(), Problem> {
        let Inner { options, write_bytes, .. } = &*self.gateway.0;
        let held = self.reserved.as_ref().map_or(0, |permit| permit.num_permits() as u32);
        if bytes > held {
            let more = write_bytes.clone().try_acquire_many_owned(bytes - held);
            let more =
                more.map_err(|_| self.meter.fail(overloaded(options.write_bytes_max, "bytes of writes")))?;
            match &mut self.reserved {
                Some(reserved) => reserved.merge(more),
                none => *none = Some(more),
            }
        }
        Ok(())
    }

    /// Reads `key`. A `stale` read uses this node's replica if it has the key's shard, and any replica otherwise.
    pub async fn get(mut self, key: Bytes, stale: bool) -> Result<Option<Bytes>, Problem> {
        self.meter.begin();
        self.check_key(&key)?;
        let result = self.store([Access::Read(&key)])?.read(key, stale, self.options).await;
        self.meter.end(result.map_err(Problem::from))
    }

    /// Executes `write`. Returns false if it deletes a key that does not exist.
    pub async fn write(mut self, write: Write) -> Result<bool, Problem> {
        self.meter.begin();
        let result = self.execute(write).await;
        self.meter.end(result)
    }

    async fn execute(&mut self, write: Write) -> Result<bool, Problem> {
        self.check_key(&write.key)?;
        self.reserve(write.value_bytes() as u64)?;
        let store = self.store([Access::Write(&write.key)])?;
        let mutation = write.encode(self.caller.idempotency_scope())?;
        match store.write(mutation, self.options).await? {
            Written::Done => Ok(true),
            Written::Missing => Ok(false),
            Written::ConditionFailed => {
                let detail = "the key's current value does not satisfy the condition, so nothing was written";
                Err(Problem::new(Class::ConditionFailed, ErrorCode::ConditionFailed, detail))
            }
            Written::IdempotencyKeyReused => {
                let detail = "the idempotency key was already used for a different write to this key; use a new idempotency key \
                              for each write";
                Err(Problem::new(Class::IdempotencyKeyReused, ErrorCode::IdempotencyKeyReused, detail))
            }
        }
    }

    /// Reads a page of the keys that start with `prefix` and sort after `after`.
    pub async fn scan(
        self,
        prefix: Bytes,
        after: Option<Bytes>,
        limit: Option<usize>,
    ) -> Result<ScanPage, Problem> {
        self.scan_as(Form::Values, prefix, after, limit).await
    }

    /// Like [`Self::scan`], with values in the given `form`.
    async fn scan_as(
        mut self,
        form: Form,
        prefix: Bytes,
        after: Option<Bytes>,
        limit: Option<usize>,
    ) -> Result<ScanPage, Problem> {
        self.meter.begin();
        let result = self.read_page(form, prefix, after, limit).await;
        self.meter.end(result)
    }

    async fn read_page(
        &self,
        form: Form,
        prefix: Bytes,
        after: Option<Bytes>,
        limit: Option<usize>,
    ) -> Result<ScanPage, Problem> {
        [Some(&prefix), after.as_ref()].into_iter().flatten().try_for_each(|key| self.check_key(key))?;
        let limit = limit.unwrap_or(SCAN_LIMIT_DEFAULT);
        if !(1..=SCAN_LIMIT_MAX).contains(&limit) {
            return Err(Problem::invalid(format!(
                "the limit is {limit}; it must be between 1 and {SCAN_LIMIT_MAX}"
            )));
        }
        let store = self.store([Access::ReadPrefix(&prefix)])?;
        let (_turn, timeout) = self.scan_turn().await?;
        let options = CallOptions { timeout: Some(timeout), ..self.options };
        let page = Box::pin(store.page_as(form, prefix, after, limit, options)).await?;
        let next = page.pairs.last().filter(|_| page.more).map(|(key, _)| key.clone());
        Ok(ScanPage { items: page.pairs, next })
    }

    /// Waits until this request may scan. Returns its permit and the rest of its timeout.
    async fn scan_turn(&self) -> Result<(SemaphorePermit<'_>, Duration), Problem> {
        let (clock, deadline) = (self.clock(), self.gateway.0.store.deadline(self.options));
        let turn = std::pin::pin!(self.gateway.0.scans.acquire());
        let turn = clock.within(deadline.since(clock.now()), turn).await.and_then(Result::ok);
        let timed_out = || {
            Problem::new(
                Class::Unavailable,
                ErrorCode::Unavailable,
                "timed out behind other scans; retry later",
            )
        };
        Ok((turn.ok_or_else(timed_out)?, deadline.since(clock.now())))
    }

    /// Waits up to `wait` until the value of `key` is not in `known`. With `known` set to `None`, waits until the key exists.
    /// Failures that may be temporary are retried for a while.
    pub async fn wait(mut self, key: Bytes, known: Option<Tags>, wait: Duration) -> Result<Waited, Problem> {
        self.meter.begin();
        let result = self.wait_for_change(key, known, wait).await;
        self.meter.end(result)
    }

    async fn wait_for_change(
        &mut self,
        key: Bytes,
        known: Option<Tags>,
        wait: Duration,
    ) -> Result<Waited, Problem> {
        check_wait(wait)?;
        self.begin_watch(&key)?;
        let (clock, mut watcher) = (self.clock(), self.store([Access::Read(&key)])?.watcher(key));
        let (until, mut options) = (clock.now().after(wait), self.options);
        let mut is_last = wait.is_zero();
        loop {
            let unchanged = match watcher.read(options).await {
                Ok(value) => {
                    let tag = value.as_deref().map(ETag::of);
                    if !known.as_ref().map_or(tag.is_none(), |known| known.contains(tag)) {
                        return Ok(Waited::Changed(value));
                    }
                    Ok(Waited::Unchanged(tag))
                }
                Err(error) if watcher.may_retry(&error) => Err(error.into()),
                Err(error) => return Err(error.into()),
            };
            if is_last {
                return unchanged;
            }
            clock.within(until.since(clock.now()), std::pin::pin!(watcher.changed())).await;
            // Silence may mean that this server is partitioned, so the key is read once more when the time is up.
            is_last = until <= clock.now();
            if is_last {
                mutate!(self.gateway.0.store.mutants(), watcher.require_own_read(), GatewayUnchangedUnconfirmed => return unchanged);
                options.timeout = Some(options.timeout.map_or(CONFIRM_MAX, |own| own.min(CONFIRM_MAX)));
            }
        }
    }

    /// Returns the current value of `key`, and then each value that differs from the previous one.
    pub fn watch(
        mut self,
        key: Bytes,
    ) -> Result<impl Stream<Item = Result<Option<Bytes>, Problem>> + Send + 'static, Problem> {
        let begun = self.begin_watch(&key);
        // A stream normally ends because its caller closes it, which is not a cancellation.
        self.meter.end(begun)?;
        // The reads of a stream get no spans, because they would extend one trace without limit.
        if let Some(parent) = &mut self.options.parent {
            parent.is_sampled = false;
        }
        let values = self.store([Access::Read(&key)])?.watcher(key).into_stream(self.options);
        Ok(values.map(move |value| {
            let admitted = &self;
            value.map_err(|error| admitted.meter.fail(error.into()))
        }))
    }

    /// Counts this request as a watch from now on.
    fn begin_watch(&mut self, key: &[u8]) -> Result<(), Problem> {
        self.check_key(key)?;
        let Inner { options, watches, observed, .. } = &*self.gateway.0;
        self.permit =
            watches.clone().try_acquire_owned().map_err(|_| overloaded(options.watches_max, "watches"))?;
        self.meter.begin_watch(observed.as_ref());
        Ok(())
    }
}

fn check_wait(wait: Duration) -> Result<(), Problem> {
    if wait > WAIT_MAX {
        return Err(Problem::invalid(format!("the wait is {wait:?}; at most {WAIT_MAX:?} are allowed")));
    }
    Ok(())
}

fn overloaded(max: usize, what: &str) -> Problem {
    let detail =
        format!("the node is overloaded: it has reached its limit of {max} {what} in flight; retry later");
    Problem::new(Class::Overloaded, ErrorCode::Overloaded, detail)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// A node holds one such future for each waiting long poll.
    #[test]
    fn wait_future_stays_small() {
        fn size<F: Future>(_: fn(Admitted, Bytes, Option<Tags>, Duration) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size(Admitted::wait);
        assert!(bytes <= 1536, "{bytes} bytes");
    }
}
