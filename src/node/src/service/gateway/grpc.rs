//! The typed gRPC API of `proto/api.proto`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

use super::coordination::{WAIT_DEFAULT, compare, etag, extend, operation};
use super::{Admitted, Change, Class, ETag, Gateway, Problem, Tags, Write};
use eraft_base::errors::ErrorCode;
use eraft_client::internal::*;
use eraft_client::store::{CallOptions, Event, Item, Transaction};
use eraft_env::caller::Caller;
use eraft_env::trace::TraceParent;
use eraft_proto::api::coordination_server::Coordination;
use eraft_proto::api::key_value_server::KeyValue;
use eraft_proto::api::locks_server::Locks;
use eraft_proto::api::prefixes_server::Prefixes;
use eraft_proto::api::scan_entries_request::Fields;
use eraft_proto::api::{self as pb, condition};
use eraft_proto::txn::Form;

/// The metadata key for the error code. Its presence shows that eraft itself returned the error.
pub const CODE_KEY: &str = "eraft-code";

/// Serves all services of `eraft.api.v1`.
#[derive(Clone)]
pub struct KeyValueService {
    gateway: Gateway,
}

impl KeyValueService {
    pub fn new(gateway: Gateway) -> Self {
        Self { gateway }
    }

    fn admit<T>(&self, operation: &'static str, request: Request<T>) -> Result<(Admitted, T), Problem> {
        let parent =
            request.metadata().get("traceparent").and_then(|value| TraceParent::parse(value.to_str().ok()?));
        let options = CallOptions { parent, ..CallOptions::default() };
        // Simulated clients choose short timeouts, so that a brief outage can end a call.
        #[cfg(madsim)]
        let options = request.extensions().get().copied().unwrap_or(options);
        let admitted = self.gateway.admit(operation, Caller::of(request.extensions()), options)?;
        Ok((admitted, request.into_inner()))
    }
}

impl From<Problem> for Status {
    fn from(problem: Problem) -> Self {
        let code = match problem.class {
            _ if problem.code == ErrorCode::LeaseNotFound => Code::NotFound,
            _ if problem.code == ErrorCode::EventsGone => Code::Aborted,
            Class::Invalid | Class::TooLarge | Class::IdempotencyKeyReused => Code::InvalidArgument,
            Class::Forbidden => Code::PermissionDenied,
            Class::ConditionFailed => Code::FailedPrecondition,
            Class::Overloaded | Class::Full => Code::ResourceExhausted,
            Class::Unavailable => Code::Unavailable,
            Class::Unknown => Code::DeadlineExceeded,
        };
        let mut status = Self::new(code, problem.detail);
        status.metadata_mut().insert(CODE_KEY, MetadataValue::from_static(problem.code.as_str()));
        status
    }
}

fn write(
    key: Bytes,
    change: Change,
    condition: Option<pb::Condition>,
    idempotency_key: String,
) -> Result<Write, Problem> {
    let mut write = Write::new(key, change);
    match condition.map(|condition| condition.kind) {
        None => {}
        Some(None) => return Err(Problem::invalid("the condition is empty; set either `etag` or `exists`")),
        Some(Some(condition::Kind::Exists(true))) => write.if_match = Some(Tags::Any),
        Some(Some(condition::Kind::Exists(false))) => write.if_none_match = Some(Tags::Any),
        Some(Some(condition::Kind::Etag(text))) => {
            write.if_match = Some(Tags::OneOf(vec![etag("condition.etag", &text)?]));
        }
    }
    write.idempotency_key = Some(idempotency_key).filter(|key| !key.is_empty()).map(Bytes::from);
    Ok(write)
}

/// Returns the fields `found`, `value` and `etag`.
fn state(value: Option<Bytes>) -> (bool, Bytes, String) {
    let etag = value.as_ref().map(|value| ETag::of(value).to_string());
    (value.is_some(), value.unwrap_or_default(), etag.unwrap_or_default())
}

#[tonic::async_trait]
impl KeyValue for KeyValueService {
    type WatchStream = BoxStream<'static, Result<pb::WatchResponse, Status>>;

    async fn get(&self, request: Request<pb::GetRequest>) -> Result<Response<pb::GetResponse>, Status> {
        // The simulator has no HTTP, so its long polls use extensions of this call.
        #[cfg(madsim)]
        if let Some((known, wait)) = request.extensions().get().cloned() {
            let (admitted, get) = self.admit("get", request)?;
            let mut response = Response::new(pb::GetResponse::default());
            response.extensions_mut().insert(admitted.wait(get.key, known, wait).await?);
            return Ok(response);
        }
        let (admitted, get) = self.admit("get", request)?;
        let (found, value, etag) = state(admitted.get(get.key, get.stale).await?);
        Ok(Response::new(pb::GetResponse { found, value, etag }))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let (admitted, put) = self.admit("put", request)?;
        let change = Change::Put(put.value.clone());
        admitted.write(write(put.key, change, put.condition, put.idempotency_key)?).await?;
        Ok(Response::new(pb::PutResponse { etag: ETag::of(&put.value).to_string() }))
    }

    async fn append(
        &self,
        request: Request<pb::AppendRequest>,
    ) -> Result<Response<pb::AppendResponse>, Status> {
        let (admitted, append) = self.admit("append", request)?;
        admitted
            .write(write(append.key, Change::Append(append.value), append.condition, append.idempotency_key)?)
            .await?;
        Ok(Response::new(pb::AppendResponse {}))
    }

    async fn delete(
        &self,
        request: Request<pb::DeleteRequest>,
    ) -> Result<Response<pb::DeleteResponse>, Status> {
        let (admitted, delete) = self.admit("delete", request)?;
        let deleted = admitted
            .write(write(delete.key, Change::Delete, delete.condition, delete.idempotency_key)?)
            .await?;
        Ok(Response::new(pb::DeleteResponse { deleted }))
    }

    async fn scan(&self, request: Request<pb::ScanRequest>) -> Result<Response<pb::ScanResponse>, Status> {
        let (admitted, scan) = self.admit("scan", request)?;
        let limit = (scan.limit != 0).then_some(scan.limit as usize);
        let page = admitted.scan(scan.prefix, scan.after, limit).await?;
        let items = page.items.into_iter().map(|(key, value)| pb::Item { key, value }).collect();
        Ok(Response::new(pb::ScanResponse { items, next: page.next }))
    }

    async fn watch(&self, request: Request<pb::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (admitted, watch) = self.admit("watch", request)?;
        // The decoded key shares the request's receive buffer, which must not stay allocated for as long as the watch.
        let responses = admitted.watch(Bytes::copy_from_slice(&watch.key))?.map(|value| {
            let (found, value, etag) = state(value?);
            Ok(pb::WatchResponse { found, value, etag })
        });
        Ok(Response::new(responses.boxed()))
    }
}

fn transaction(request: pb::TransactRequest) -> Result<Transaction, Problem> {
    let transaction = extend(Transaction::new(), ("compare", request.compare), compare, Transaction::when)?;
    let transaction = extend(transaction, ("then", request.then), operation, Transaction::then)?;
    let transaction =
        extend(transaction, ("otherwise", request.otherwise), operation, Transaction::otherwise)?;
    Ok(match request.idempotency_key {
        key if key.is_empty() => transaction,
        key => transaction.idempotency_key(key),
    })
}

fn entry(item: Option<Item>) -> pb::Entry {
    item.map_or_else(pb::Entry::default, |Item { value, version, created, lease, ttl, .. }| pb::Entry {
        key: Bytes::new(),
        value,
        version,
        created,
        lease: lease.map(|lease| lease.to_string()).unwrap_or_default(),
        ttl_ms: ttl.map_or(0, |ttl| ttl.as_millis() as u64),
    })
}

fn event(Event { key, value, version, .. }: Event) -> pb::Event {
    pb::Event { key, deleted: value.is_none(), value: value.unwrap_or_default(), version }
}

#[tonic::async_trait]
impl Coordination for KeyValueService {
    type WatchPrefixStream = BoxStream<'static, Result<pb::WatchPrefixResponse, Status>>;

    async fn transact(
        &self,
        request: Request<pb::TransactRequest>,
    ) -> Result<Response<pb::TransactResponse>, Status> {
        let (admitted, request) = self.admit("transact", request)?;
        let committed = admitted.transact(transaction(request)?).await?;
        let results = committed.results.into_iter().map(entry).collect();
        Ok(Response::new(pb::TransactResponse { succeeded: committed.succeeded, results }))
    }

    async fn get_entry(
        &self,
        request: Request<pb::GetEntryRequest>,
    ) -> Result<Response<pb::GetEntryResponse>, Status> {
        let (admitted, get) = self.admit("get", request)?;
        Ok(Response::new(pb::GetEntryResponse { entry: Some(entry(admitted.get_item(get.key).await?)) }))
    }

    async fn scan_entries(
        &self,
        request: Request<pb::ScanEntriesRequest>,
    ) -> Result<Response<pb::ScanEntriesResponse>, Status> {
        let (admitted, scan) = self.admit("scan", request)?;
        let form = match Fields::try_from(scan.fields) {
            Ok(Fields::All) => Form::Items,
            Ok(Fields::WithoutValues) => Form::Versions,
            Ok(Fields::KeysOnly) => Form::Keys,
            Err(_) => {
                return Err(Problem::invalid("fields: expected ALL, WITHOUT_VALUES or KEYS_ONLY").into());
            }
        };
        let limit = (scan.limit != 0).then_some(scan.limit as usize);
        let page = admitted.scan_as(form, scan.prefix, scan.after, limit).await?;
        let entries = page.items.into_iter().map(|(key, value)| {
            let item = (form != Form::Keys).then(|| Item::decode(value)).transpose()?;
            Ok(pb::Entry { key, ..entry(item) })
        });
        let entries = entries.collect::<Result<_, Problem>>()?;
        Ok(Response::new(pb::ScanEntriesResponse { entries, next: page.next }))
    }

    async fn grant(&self, request: Request<pb::GrantRequest>) -> Result<Response<pb::GrantResponse>, Status> {
        let (admitted, grant) = self.admit("grant", request)?;
        let lease = admitted.grant(None, Duration::from_millis(grant.ttl_ms)).await?;
        Ok(Response::new(pb::GrantResponse { lease: lease.to_string() }))
    }

    async fn renew(&self, request: Request<pb::RenewRequest>) -> Result<Response<pb::RenewResponse>, Status> {
        let (admitted, renew) = self.admit("renew", request)?;
        let ttl = admitted.renew(renew.lease.parse().map_err(Problem::from)?).await?;
        Ok(Response::new(pb::RenewResponse { ttl_ms: ttl.as_millis() as u64 }))
    }

    async fn revoke(
        &self,
        request: Request<pb::RevokeRequest>,
    ) -> Result<Response<pb::RevokeResponse>, Status> {
        let (admitted, revoke) = self.admit("revoke", request)?;
        admitted.revoke(revoke.lease.parse().map_err(Problem::from)?).await?;
        Ok(Response::new(pb::RevokeResponse {}))
    }

    async fn watch_prefix(
        &self,
        request: Request<pb::WatchPrefixRequest>,
    ) -> Result<Response<Self::WatchPrefixStream>, Status> {
        let (admitted, watch) = self.admit("watch", request)?;
        let after =
            (!watch.cursor.is_empty()).then(|| watch.cursor.parse()).transpose().map_err(Problem::from)?;
        // The prefix is copied for the same reason as the key of a watch.
        let responses = admitted.watch_prefix(Bytes::copy_from_slice(&watch.prefix), after)?.map(|batch| {
            let batch = batch?;
            let events = batch.events.into_iter().map(event).collect();
            Ok(pb::WatchPrefixResponse { events, cursor: batch.cursor.to_string() })
        });
        Ok(Response::new(responses.boxed()))
    }
}

#[tonic::async_trait]
impl Locks for KeyValueService {
    async fn grant_for_lock(
        &self,
        request: Request<pb::GrantForLockRequest>,
    ) -> Result<Response<pb::GrantResponse>, Status> {
        let (admitted, grant) = self.admit("grant", request)?;
        let lease = admitted.grant(Some(grant.key), Duration::from_millis(grant.ttl_ms)).await?;
        Ok(Response::new(pb::GrantResponse { lease: lease.to_string() }))
    }

    async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockResponse>, Status> {
        let (admitted, pb::LockRequest { key, value, lease, wait_ms }) = self.admit("lock", request)?;
        let wait = wait_ms.map_or(WAIT_DEFAULT, Duration::from_millis);
        let token = admitted.acquire(key, value, lease.parse().map_err(Problem::from)?, wait).await?;
        Ok(Response::new(pb::LockResponse { token: token.unwrap_or_default() }))
    }
}

#[tonic::async_trait]
impl Prefixes for KeyValueService {
    async fn delete_prefix(
        &self,
        request: Request<pb::DeletePrefixRequest>,
    ) -> Result<Response<pb::DeletePrefixResponse>, Status> {
        let (admitted, request) = self.admit("delete_prefix", request)?;
        Ok(Response::new(admitted.delete_prefix(request).await?))
    }
}
