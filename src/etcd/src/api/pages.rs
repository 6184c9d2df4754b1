//! The plain HTTP endpoints: version, health and metrics.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::response::{IntoResponse as _, Response};
use hyper::header::CONTENT_TYPE;
use hyper::{StatusCode, Uri};
use tonic::Code;

use super::{Api, ROUTES};
use crate::ETCD_VERSION;
use crate::error::{Error, Result};
use crate::member::{Member, lock};

const JSON: [(hyper::header::HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];
const LIVE: &[&str] = &["serializable_read"];
const READY: &[&str] = &["data_corruption", "serializable_read", "linearizable_read"];

pub async fn serve(api: Arc<Api>, uri: Uri) -> Response {
    let options: Vec<&str> = uri.query().unwrap_or_default().split('&').collect();
    let (page, check) = uri
        .path()
        .trim_start_matches('/')
        .split_once('/')
        .unwrap_or((&uri.path()[1.min(uri.path().len())..], ""));
    match (page, check) {
        ("version", "") => {
            (JSON, format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"3.5.0"}}"#)).into_response()
        }
        ("health", "") => health(&api.member, &options).await,
        ("metrics", "") => {
            ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], metrics(&api).await)
                .into_response()
        }
        ("livez", "") => probe(&api.member, LIVE, &options).await,
        ("readyz", "") => probe(&api.member, READY, &options).await,
        ("livez", check) if LIVE.contains(&check) => probe(&api.member, &[check], &options).await,
        ("readyz", check) if READY.contains(&check) => probe(&api.member, &[check], &options).await,
        _ => (StatusCode::NOT_FOUND, "404 page not found\n").into_response(),
    }
}

/// A member is live while it starts or loads a snapshot, so a local read does not wait until it is ready.
async fn check(member: &Member, is_linearizable: bool) -> Result<()> {
    if is_linearizable {
        member.require_leader(super::LEADER_PATIENCE).await?;
        return member.in_time(member.barrier()).await;
    }
    tokio::time::timeout(5 * member.config.election_timeout, member.status())
        .await
        .map_err(|_| Error::Timeout)?
        .map(drop)
}

async fn health(member: &Member, options: &[&str]) -> Response {
    let reason = match check(member, !options.contains(&"serializable=true")).await {
        Ok(()) if member.is_full.load(Relaxed) && !options.contains(&"exclude=NOSPACE") => {
            "ALARM NOSPACE".to_owned()
        }
        Ok(()) => return (JSON, r#"{"health":"true","reason":""}"#).into_response(),
        Err(Error::NoLeader) => "RAFT NO LEADER".to_owned(),
        Err(error) => format!("RANGE ERROR:{error}"),
    };
    let page = serde_json::json!({ "health": "false", "reason": reason });
    (StatusCode::SERVICE_UNAVAILABLE, JSON, page.to_string()).into_response()
}

async fn probe(member: &Member, checks: &[&str], options: &[&str]) -> Response {
    let (mut page, mut is_well) = (String::new(), true);
    for name in checks.iter().filter(|name| !options.contains(&format!("exclude={name}").as_str())) {
        let result = check(member, *name == "linearizable_read").await;
        is_well &= result.is_ok();
        page += &result
            .map_or_else(|error| format!("[-]{name} failed: {error}\n"), |()| format!("[+]{name} ok\n"));
    }
    match is_well {
        true if options.iter().any(|option| option.starts_with("verbose")) => (page + "ok\n").into_response(),
        true => "ok\n".into_response(),
        false => (StatusCode::SERVICE_UNAVAILABLE, page).into_response(),
    }
}

/// etcd's most used metrics, followed by the node's own.
async fn metrics(api: &Api) -> String {
    let (member, mut page) = (&api.member, String::new());
    let patience = member.config.election_timeout;
    let meta =
        tokio::time::timeout(patience, member.meta()).await.ok().and_then(Result::ok).unwrap_or_default();
    let status =
        tokio::time::timeout(patience, member.status()).await.ok().and_then(Result::ok).unwrap_or_default();
    let (streams, watches) = lock(&member.local.watches).counts();
    let pending = lock(&member.local.waiting).len();
    let (leader, leader_changes) =
        (member.local.leadership().leader, member.local.leader_changes.load(Relaxed));
    for (name, kind, help, value) in [
        ("server_has_leader", "gauge", "Whether this member knows a leader.", u64::from(leader.is_some())),
        (
            "server_is_leader",
            "gauge",
            "Whether this member is the leader.",
            u64::from(leader == Some(member.id)),
        ),
        ("server_leader_changes_seen_total", "counter", "Leaders that this member has seen.", leader_changes),
        ("server_proposals_committed_total", "gauge", "The commit index.", status.commit),
        ("server_proposals_applied_total", "gauge", "The applied index.", status.applied),
        (
            "server_proposals_pending",
            "gauge",
            "Writes through this member that wait for their result.",
            pending as u64,
        ),
        ("server_quota_backend_bytes", "gauge", "The quota; 0 if there is none.", member.config.quota_bytes),
        ("mvcc_db_total_size_in_bytes", "gauge", "The size that counts towards the quota.", status.bytes),
        (
            "mvcc_db_total_size_in_use_in_bytes",
            "gauge",
            "The size that counts towards the quota.",
            status.bytes,
        ),
        ("debugging_mvcc_current_revision", "gauge", "The current revision.", meta.revision as u64),
        (
            "debugging_mvcc_compact_revision",
            "gauge",
            "The revision of the last compaction.",
            meta.floor.max(0) as u64,
        ),
        ("debugging_mvcc_watch_stream_total", "gauge", "Open watch streams.", streams as u64),
        ("debugging_mvcc_watcher_total", "gauge", "Watches on those streams.", watches as u64),
    ] {
        let _ = write!(page, "# HELP etcd_{name} {help}\n# TYPE etcd_{name} {kind}\netcd_{name} {value}\n");
    }
    let calls = lock(&api.calls).clone();
    for (name, has_code) in [("grpc_server_started_total", false), ("grpc_server_handled_total", true)] {
        let _ = write!(
            page,
            "# HELP {name} Calls by gRPC and through the JSON gateway.\n# TYPE {name} counter\n"
        );
        for route in ROUTES {
            let (service, method) = route.name.split_once('/').unwrap_or_default();
            let kind = match method {
                "Watch" | "LeaseKeepAlive" => "bidi_stream",
                "Snapshot" => "server_stream",
                _ => "unary",
            };
            for ((_, code), count) in
                calls.iter().filter(|((of, code), _)| *of == route.name && code.is_some() == has_code)
            {
                let code = match code.map(Code::from_i32) {
                    Some(Code::Ok) => "grpc_code=\"OK\",".to_owned(),
                    Some(code) => format!("grpc_code=\"{code:?}\","),
                    None => String::new(),
                };
                let labels = format!(
                    r#"{code}grpc_method="{method}",grpc_service="etcdserverpb.{service}",grpc_type="{kind}""#
                );
                let _ = writeln!(page, "{name}{{{labels}}} {count}");
            }
        }
    }
    page + &api.node_metrics.plain_metrics().await
}
