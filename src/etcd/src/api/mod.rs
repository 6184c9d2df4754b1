//! Routes the requests on a member's ports to their handlers.

pub mod authority;
mod cluster;
mod kv;
mod lease;
mod maintenance;
mod pages;
mod watch;
pub mod wire;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use futures_util::{Stream, StreamExt as _};
use hyper::header::CONTENT_TYPE;
use hyper::{Method, Request};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Code;

use self::wire::{Format, Requests};
use crate::error::{Error, Result};
use crate::member::{Member, lock};
use crate::proto::pb;
use eraft_env::BoxFuture;
use eraft_node::process::admin::Watch;
use eraft_node::service::{Handler, ResponseLimit, grpc_frame};

/// etcd accepts gRPC messages that exceed its request limit by this much, and refuses them with another error.
const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
/// A larger response is encoded outside the connection's task.
const LARGE_RESPONSE_BYTES: usize = 1 << 20;
/// A request that requires a leader waits this long for one, which is enough for a fast failover.
const LEADER_PATIENCE: Duration = Duration::from_millis(100);

struct Route {
    /// The gRPC service and method.
    name: &'static str,
    /// The paths of the JSON gateway, after `/v3/`.
    paths: &'static [&'static str],
    call: fn(Call) -> BoxFuture<Response>,
}

macro_rules! routes {
    ($($name:literal $($path:literal)+ => $kind:ident($($argument:path),+),)+) => {
        &[$(Route { name: $name, paths: &[$($path),+], call: |call| Box::pin(call.$kind($($argument),+)) },)+]
    };
}

const ROUTES: &[Route] = routes! {
    "KV/Range" "kv/range" => unary(kv::range, reads),
    "KV/Put" "kv/put" => unary(kv::put, writes),
    "KV/Txn" "kv/txn" => unary(kv::txn, kv::is_read_only),
    "KV/DeleteRange" "kv/deleterange" => unary(kv::delete_range, writes),
    "KV/Compact" "kv/compaction" => unary(kv::compact, writes),
    "Watch/Watch" "watch" => streaming(watch::watch),
    "Lease/LeaseGrant" "lease/grant" => unary(lease::grant, writes),
    "Lease/LeaseRevoke" "lease/revoke" "kv/lease/revoke" => unary(lease::revoke, writes),
    "Lease/LeaseKeepAlive" "lease/keepalive" => streaming(lease::keep_alive),
    "Lease/LeaseTimeToLive" "lease/timetolive" "kv/lease/timetolive" => unary(lease::time_to_live, reads),
    "Lease/LeaseLeases" "lease/leases" "kv/lease/leases" => unary(lease::leases, reads),
    "Cluster/MemberAdd" "cluster/member/add" => unary(cluster::add, writes),
    "Cluster/MemberRemove" "cluster/member/remove" => unary(cluster::remove, writes),
    "Cluster/MemberList" "cluster/member/list" => unary(cluster::list, reads),
    "Cluster/MemberPromote" "cluster/member/promote" => unary(cluster::promote, writes),
    "Maintenance/Alarm" "maintenance/alarm" => unary(maintenance::alarm, reads),
    "Maintenance/Status" "maintenance/status" => unary(maintenance::status, reads),
    "Maintenance/Defragment" "maintenance/defragment" => unary(maintenance::defragment, writes),
    "Maintenance/HashKV" "maintenance/hashkv" => unary(maintenance::hash_kv, reads),
    "Maintenance/Snapshot" "maintenance/snapshot" => streaming(maintenance::snapshot),
    "Maintenance/MoveLeader" "maintenance/transfer-leadership" => unary(maintenance::move_leader, writes),
    "Auth/AuthStatus" "auth/status" => unary(auth_status, reads),
    "Auth/Authenticate" "auth/authenticate" => unary(authenticate, reads),
};

/// Classifies every request of a call as read-only.
fn reads<Q>(_: &Q) -> bool {
    true
}

/// Classifies no request of a call as read-only.
fn writes<Q>(_: &Q) -> bool {
    false
}

/// The starts of the gateway's paths that etcd has and this server lacks.
const UNSUPPORTED_PATHS: [&str; 6] =
    ["auth/", "lock/", "election/", "cluster/member/update", "maintenance/hash", "maintenance/downgrade"];

async fn auth_status(member: Arc<Member>, _: pb::AuthStatusRequest) -> Result<pb::AuthStatusResponse> {
    let header = member.header(member.in_time(member.meta()).await?.revision);
    Ok(pb::AuthStatusResponse { header, enabled: false, auth_revision: 1 })
}

/// etcd gives this error while it has no users. Its Go client then continues without the password; other clients may fail.
async fn authenticate(_: Arc<Member>, _: pb::AuthenticateRequest) -> Result<pb::AuthenticateResponse> {
    Err(Error::AuthNotEnabled)
}

pub struct Api {
    member: Arc<Member>,
    node_metrics: Arc<Watch>,
    /// The numbers of calls that have started, and of those that have ended with each code.
    calls: Mutex<BTreeMap<(&'static str, Option<i32>), u64>>,
}

impl Api {
    pub fn new(member: Arc<Member>, node_metrics: Arc<Watch>) -> Arc<Self> {
        Arc::new(Self { member, node_metrics, calls: Mutex::default() })
    }

    /// The handler of a client URL, or of a metrics URL if `has_api` is false.
    pub fn handler(self: &Arc<Self>, has_api: bool) -> Handler {
        let api = self.clone();
        Arc::new(move |request| api.clone().route(request.map(Body::new), has_api))
    }

    fn route(self: Arc<Self>, mut request: Request<Body>, has_api: bool) -> BoxFuture<Response> {
        let (path, headers) = (request.uri().path(), request.headers());
        let is_grpc =
            headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        let gateway = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"));
        let (format, route) = match gateway.filter(|_| self.member.config.has_gateway) {
            Some(path) if has_api => (Format::Json, ROUTES.iter().find(|route| route.paths.contains(&path))),
            _ if has_api && is_grpc => {
                let name = path.strip_prefix("/etcdserverpb.");
                (Format::Grpc, ROUTES.iter().find(|route| name == Some(route.name)))
            }
            _ => return Box::pin(pages::serve(self, request.uri().clone())),
        };
        let refusal = match route {
            Some(route) if request.method() == Method::POST => {
                let needs_leader = ["hasleader", "grpc-metadata-hasleader"]
                    .iter()
                    .any(|name| headers.get(*name).is_some_and(|value| value == "true"));
                let bytes_max = self.member.config.request_bytes_max + GRPC_OVERHEAD_BYTES;
                self.count(route.name, None);
                let limit = request.extensions_mut().remove().expect("the listener adds it");
                let requests = Requests::new(request.into_body(), format, bytes_max);
                return (route.call)(Call {
                    api: self,
                    name: route.name,
                    format,
                    needs_leader,
                    limit,
                    requests: Some(requests),
                });
            }
            Some(_) => format.failure(Code::Unimplemented, "Method Not Allowed"),
            None if gateway
                .is_some_and(|path| !UNSUPPORTED_PATHS.iter().any(|start| path.starts_with(start))) =>
            {
                format.failure(Code::NotFound, "Not Found")
            }
            None => format
                .failure(Code::Unimplemented, &Error::Unsupported(format!("the call {path}")).to_string()),
        };
        Box::pin(std::future::ready(refusal))
    }

    fn count(&self, name: &'static str, code: Option<Code>) {
        *lock(&self.calls).entry((name, code.map(i32::from))).or_default() += 1;
    }
}

/// The handler of the peer port. `member` is set once the node has started.
pub fn peer_handler(member: Arc<std::sync::OnceLock<Weak<Member>>>) -> Handler {
    Arc::new(move |request| {
        let member = member.get().and_then(Weak::upgrade);
        Box::pin(async move {
            let answer = async {
                // The caller has limited each command, and its batch.
                let mut requests = Requests::new(
                    Body::new(request.into_body()),
                    Format::Grpc,
                    crate::config::REQUEST_BYTES_CEILING * 2,
                );
                let question = requests.next_grpc().await?.unwrap_or_default();
                requests.next_grpc::<()>().await?;
                Ok::<_, Error>(member.ok_or(Error::Stopped)?.answer(question).await)
            };
            match answer.await {
                Ok(answer) => Format::Grpc.success(grpc_frame(&answer)),
                Err(error) => Format::Grpc.failure(error.code(), &error.to_string()),
            }
        })
    })
}

struct Call {
    api: Arc<Api>,
    name: &'static str,
    format: Format,
    /// Whether the client would rather get an error than wait while this member has no leader.
    needs_leader: bool,
    limit: ResponseLimit,
    requests: Option<Requests>,
}

impl Call {
    async fn begin(&mut self) -> Result<Requests> {
        if self.needs_leader {
            self.api.member.require_leader(LEADER_PATIENCE).await?;
        }
        self.requests.take().ok_or(Error::Stopped)
    }

    fn fail(&self, error: &Error) -> Response {
        self.api.count(self.name, Some(error.code()));
        self.format.failure(error.code(), &error.to_string())
    }

    async fn unary<Q, A, F>(
        mut self,
        handler: fn(Arc<Member>, Q) -> F,
        is_read_only: fn(&Q) -> bool,
    ) -> Response
    where
        Q: Message + Default + DeserializeOwned,
        A: Message + Serialize + 'static,
        F: Future<Output = Result<A>>,
    {
        let encoded = async {
            let request = self.begin().await?.only().await?;
            // Refusing the result of a write would tell its client that nothing has changed.
            let may_refuse = is_read_only(&request);
            let limit = &self.limit;
            let admit =
                |bytes| if limit.fits(bytes) || !may_refuse { Ok(()) } else { Err(Error::TooManyRequests) };
            let response = handler(self.api.member.clone(), request).await?;
            let bytes = response.encoded_len();
            admit(bytes)?;
            let format = self.format;
            let encoded = match bytes {
                ..LARGE_RESPONSE_BYTES => format.encode(&response),
                _ => tokio::task::spawn_blocking(move || format.encode(&response))
                    .await
                    .map_err(|_| Error::Stopped)?,
            };
            // JSON is larger, and other responses may have been counted meanwhile.
            admit(encoded.len())?;
            Ok(limit.count(encoded))
        };
        match encoded.await {
            Ok(encoded) => {
                self.api.count(self.name, Some(Code::Ok));
                self.format.success(encoded)
            }
            Err(error) => self.fail(&error),
        }
    }

    async fn streaming<A, S>(mut self, handler: fn(Arc<Member>, Requests) -> S) -> Response
    where
        A: Message + Serialize + 'static,
        S: Stream<Item = Result<A>> + Send + 'static,
    {
        let member = self.api.member.clone();
        let requests = match self.begin().await {
            Ok(requests) => requests,
            Err(error) => return self.fail(&error),
        };
        self.format.stream(async_stream::stream! {
            let mut responses = pin!(handler(member.clone(), requests));
            let mut interrupted = pin!(async {
                tokio::select! {
                    biased;
                    () = member.stopping.wait() => Error::Stopped,
                    () = member.leader_lost(), if self.needs_leader => Error::NoLeader,
                }
            });
            let error = loop {
                let response = tokio::select! {
                    biased;
                    error = &mut interrupted => break Some(error),
                    response = responses.next() => response,
                };
                match response {
                    Some(Ok(response)) => yield Ok(self.format.encode(&response)),
                    Some(Err(error)) => break Some(error),
                    None => break None,
                }
            };
            self.api.count(self.name, Some(error.as_ref().map_or(Code::Ok, Error::code)));
            if let Some(error) = error {
                yield Err(error);
            }
        })
    }
}
