//! Routes the requests on a member's ports to their handlers.

mod call;
mod cluster;
mod election;
mod health;
mod kv;
mod lease;
mod locks;
mod maintenance;
mod metrics;
mod pages;
mod watch;
pub mod wire;

use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use hyper::header::CONTENT_TYPE;
use hyper::{HeaderMap, Method, Request};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::Code;

use self::call::Call;
use self::metrics::CallCounts;
use self::wire::{Format, Requests};
use crate::error::{Error, Result};
use crate::member::Member;
use crate::proto::pb;
use eraft_env::BoxFuture;
use eraft_node::process::admin::Watch;
use eraft_node::service::{Handler, grpc_frame, grpc_timeout};

/// etcd accepts gRPC messages that exceed its request limit by this much, and refuses them with another error.
const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
/// The number of large messages of streams that are built at the same time.
const LARGE_MESSAGES_MAX: usize = 2;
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
    ($($name:literal $($path:literal)* => $kind:ident($($argument:path),+),)+) => {
        &[$(Route { name: $name, paths: &[$($path),*], call: |call| Box::pin(call.$kind($($argument),+)) },)+]
    };
}

const ROUTES: &[Route] = routes! {
    "etcdserverpb.KV/Range" "kv/range" => unary(kv::range, reads),
    "etcdserverpb.KV/Put" "kv/put" => unary(kv::put, writes),
    "etcdserverpb.KV/Txn" "kv/txn" => unary(kv::txn, kv::is_read_only),
    "etcdserverpb.KV/DeleteRange" "kv/deleterange" => unary(kv::delete_range, writes),
    "etcdserverpb.KV/Compact" "kv/compaction" => unary(kv::compact, writes),
    "etcdserverpb.Watch/Watch" "watch" => streaming(watch::watch),
    "etcdserverpb.Lease/LeaseGrant" "lease/grant" => unary(lease::grant, writes),
    "etcdserverpb.Lease/LeaseRevoke" "lease/revoke" "kv/lease/revoke" => unary(lease::revoke, writes),
    "etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive" => streaming(lease::keep_alive),
    "etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" "kv/lease/timetolive" => unary(lease::time_to_live, reads),
    "etcdserverpb.Lease/LeaseLeases" "lease/leases" "kv/lease/leases" => unary(lease::leases, reads),
    "etcdserverpb.Cluster/MemberAdd" "cluster/member/add" => unary(cluster::add, writes),
    "etcdserverpb.Cluster/MemberRemove" "cluster/member/remove" => unary(cluster::remove, writes),
    "etcdserverpb.Cluster/MemberUpdate" "cluster/member/update" => unary(cluster::update, writes),
    "etcdserverpb.Cluster/MemberList" "cluster/member/list" => unary(cluster::list, reads),
    "etcdserverpb.Cluster/MemberPromote" "cluster/member/promote" => unary(cluster::promote, writes),
    "etcdserverpb.Maintenance/Alarm" "maintenance/alarm" => unary(maintenance::alarm, reads),
    "etcdserverpb.Maintenance/Status" "maintenance/status" => unary(maintenance::status, reads),
    "etcdserverpb.Maintenance/Defragment" "maintenance/defragment" => unary(maintenance::defragment, writes),
    "etcdserverpb.Maintenance/HashKV" "maintenance/hashkv" => unary(maintenance::hash_kv, reads),
    "etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot" => streaming(maintenance::snapshot),
    "etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership" => unary(maintenance::move_leader, writes),
    "etcdserverpb.Auth/AuthStatus" "auth/status" => unary(auth_status, reads),
    "etcdserverpb.Auth/Authenticate" "auth/authenticate" => unary(authenticate, reads),
    "v3lockpb.Lock/Lock" "lock/lock" => waiting(locks::lock),
    "v3lockpb.Lock/Unlock" "lock/unlock" => unary(locks::unlock, writes),
    "v3electionpb.Election/Campaign" "election/campaign" => waiting(election::campaign),
    "v3electionpb.Election/Proclaim" "election/proclaim" => unary(election::proclaim, writes),
    "v3electionpb.Election/Leader" "election/leader" => unary(election::leader, reads),
    "v3electionpb.Election/Observe" "election/observe" => streaming(election::observe),
    "v3electionpb.Election/Resign" "election/resign" => unary(election::resign, writes),
    "grpc.health.v1.Health/Check" => unary(health::check, reads),
    "grpc.health.v1.Health/Watch" => streaming(health::watch),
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
const UNSUPPORTED_PATHS: [&str; 3] = ["auth/", "maintenance/hash", "maintenance/downgrade"];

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
    has_latency_metrics: bool,
    /// In the order of [`ROUTES`].
    calls: Vec<Arc<CallCounts>>,
    large_messages: Arc<Semaphore>,
}

impl Api {
    pub fn new(member: Arc<Member>, node_metrics: Arc<Watch>, has_latency_metrics: bool) -> Arc<Self> {
        Arc::new(Self {
            member,
            node_metrics,
            has_latency_metrics,
            calls: ROUTES.iter().map(|_| Arc::default()).collect(),
            large_messages: Arc::new(Semaphore::new(LARGE_MESSAGES_MAX)),
        })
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
            Some(path) if has_api => {
                (Format::Json, ROUTES.iter().position(|route| route.paths.contains(&path)))
            }
            _ if has_api && is_grpc => {
                let name = path.strip_prefix('/');
                (Format::Grpc, ROUTES.iter().position(|route| name == Some(route.name)))
            }
            _ => return Box::pin(pages::serve(self, request.uri().clone())),
        };
        let refusal = match route {
            Some(route) if request.method() == Method::POST => {
                let needs_leader = ["hasleader", "grpc-metadata-hasleader"]
                    .iter()
                    .any(|name| headers.get(*name).is_some_and(|value| value == "true"));
                // A gRPC client cancels its call itself.
                let has_timeout = matches!(format, Format::Json)
                    && headers.get("grpc-timeout").is_some_and(|value| !value.is_empty());
                let deadline = if has_timeout { deadline_in(headers) } else { Ok(None) };
                let bytes_max = self.member.config.request_bytes_max + GRPC_OVERHEAD_BYTES;
                let counted = self.calls[route].start(self.has_latency_metrics);
                let limit = request.extensions_mut().remove().expect("the listener adds it");
                let requests = Requests::new(request.into_body(), format, bytes_max);
                let call = Call {
                    api: self,
                    counted,
                    format,
                    needs_leader,
                    limit,
                    deadline: None,
                    requests: Some(requests),
                };
                match deadline {
                    Ok(deadline) => return (ROUTES[route].call)(Call { deadline, ..call }),
                    Err(error) => call.fail(&error),
                }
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
}

/// The end of a JSON call with the header `Grpc-Timeout`. As in etcd, a timeout of zero means none.
fn deadline_in(headers: &HeaderMap) -> Result<Option<Instant>> {
    let problem = "the header Grpc-Timeout must have up to eight digits and a unit, as in 5S or 500m";
    let timeout = grpc_timeout(headers).ok_or_else(|| Error::Malformed(problem.to_owned()))?;
    Ok((!timeout.is_zero()).then(|| Instant::now() + timeout))
}

/// Whether `request` asks for health or metrics.
pub fn is_probe<B>(request: &Request<B>) -> bool {
    request.method() != Method::POST || request.uri().path() == "/grpc.health.v1.Health/Check"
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
