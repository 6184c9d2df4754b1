//! etcd's transactions, leases, locks and watches, with only the fields that are used.

use bytes::Bytes;
use prost::Message;

use super::VALUE;
use crate::api::grpc::{Connection, Responses};
use crate::etcd_client::PutRequest;

#[derive(Message)]
struct TxnRequest {
    #[prost(message, optional, tag = "1")]
    compare: Option<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(uint64, optional, tag = "6")]
    mod_revision: Option<u64>,
}

const TARGET_MOD_REVISION: i32 = 2;

#[derive(Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Message)]
struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

#[derive(Message)]
pub struct Header {
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// The time to live in seconds for a grant, and the lease for a renewal.
#[derive(Message)]
struct LeaseRequest {
    #[prost(int64, tag = "1")]
    number: i64,
}

#[derive(Message)]
struct LeaseResponse {
    #[prost(int64, tag = "2")]
    id: i64,
    #[prost(int64, tag = "3")]
    ttl: i64,
}

#[derive(Message)]
pub struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    pub create: Option<Span>,
}

/// A request for a range, for a deletion, or for a watch.
#[derive(Message)]
pub struct Span {
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    #[prost(uint64, tag = "3")]
    pub limit_or_start_revision: u64,
}

#[derive(Message)]
pub struct WatchResponse {
    #[prost(bytes = "bytes", repeated, tag = "11")]
    pub events: Vec<Bytes>,
}

#[derive(Message)]
struct LeasedPut {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(int64, tag = "3")]
    lease: i64,
}

/// A request to lock or to unlock.
#[derive(Message)]
struct LockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(int64, tag = "2")]
    lease: i64,
}

/// The key of a lock, or the pair that a read has found.
#[derive(Message)]
struct KeyResponse {
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
}

async fn grant(connection: &Connection, ttl_seconds: u64) -> Result<i64, String> {
    let (method, request) =
        (connection.method("etcdserverpb.Lease/LeaseGrant")?, LeaseRequest { number: ttl_seconds as i64 });
    connection.unary(&method, request).await.map(|lease: LeaseResponse| lease.id)
}

/// Puts `key` under a new lease.
pub async fn put_leased(connection: &Connection, key: String, ttl_seconds: u64) -> Result<(), String> {
    let request = LeasedPut { key, lease: grant(connection, ttl_seconds).await? };
    connection.unary(&connection.method("etcdserverpb.KV/Put")?, request).await
}

pub async fn exists(connection: &Connection, key: String) -> Result<bool, String> {
    let (method, request) =
        (connection.method("etcdserverpb.KV/Range")?, Span { start: key.into(), ..Span::default() });
    connection.unary(&method, request).await.map(|found: KeyResponse| !found.key.is_empty())
}

/// Returns a request that takes and releases a lock. All turns use one lease, as a session of etcd's client does.
pub async fn turns(
    connection: Connection,
    ttl_seconds: u64,
) -> Result<impl AsyncFnMut() -> Result<(), String>, String> {
    let lease = grant(&connection, ttl_seconds).await?;
    let (lock, unlock) =
        (connection.method("v3lockpb.Lock/Lock")?, connection.method("v3lockpb.Lock/Unlock")?);
    Ok(async move || {
        let KeyResponse { key } = connection.unary(&lock, LockRequest { key: "lock".into(), lease }).await?;
        connection.unary(&unlock, LockRequest { key, lease: 0 }).await
    })
}

/// Returns a request that puts the new `key` if nobody else has written it since the previous request.
pub fn conditional_puts(
    connection: Connection,
    key: Bytes,
) -> Result<impl AsyncFnMut() -> Result<(), String>, String> {
    let (method, mut revision) = (connection.method("etcdserverpb.KV/Txn")?, 0);
    Ok(async move || {
        let compare =
            Some(Compare { target: TARGET_MOD_REVISION, key: key.clone(), mod_revision: Some(revision) });
        let success = vec![RequestOp { put: Some(PutRequest { key: key.clone(), value: VALUE }) }];
        let response: TxnResponse = connection.unary(&method, TxnRequest { compare, success }).await?;
        revision =
            response.header.filter(|_| response.succeeded).ok_or("etcd: a comparison failed")?.revision;
        Ok(())
    })
}

/// Executes `puts` in one transaction.
pub async fn put_all(connection: &Connection, puts: impl Iterator<Item = PutRequest>) -> Result<(), String> {
    let request =
        TxnRequest { compare: None, success: puts.map(|put| RequestOp { put: Some(put) }).collect() };
    connection.unary(&connection.method("etcdserverpb.KV/Txn")?, request).await
}

/// Grants a lease, and returns a request that renews it on an open stream, as etcd's clients do.
pub async fn renewals(
    connection: Connection,
    ttl_seconds: u64,
) -> Result<impl AsyncFnMut() -> Result<(), String>, String> {
    let (lease, renew) = (grant(&connection, ttl_seconds).await?, "etcdserverpb.Lease/LeaseKeepAlive");
    let request = move || LeaseRequest { number: lease };
    let (mut requests, mut responses) =
        connection.stream(&connection.method(renew)?, request(), false).await?;
    responses.next::<LeaseResponse>().await?;
    Ok(async move || {
        requests.send(request(), false)?;
        let renewed: LeaseResponse = responses.next().await?;
        if renewed.ttl > 0 { Ok(()) } else { Err("etcd: a lease has expired".to_owned()) }
    })
}

/// Starts a watch of the keys under `directory/`.
pub async fn watch(connection: &Connection, directory: &str) -> Result<Responses, String> {
    let create = Some(Span {
        start: format!("{directory}/").into(),
        end: format!("{directory}0").into(),
        ..Span::default()
    });
    let mut responses =
        connection.call(&connection.method("etcdserverpb.Watch/Watch")?, WatchRequest { create }).await?;
    responses.next::<WatchResponse>().await?;
    Ok(responses)
}
