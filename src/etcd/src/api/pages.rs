//! The plain HTTP endpoints: version, health and metrics.

use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use hyper::header::CONTENT_TYPE;
use hyper::{StatusCode, Uri};

use super::{Api, metrics};
use crate::ETCD_VERSION;
use crate::error::{Error, Result};
use crate::member::Member;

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
            ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], metrics::page(&api).await)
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
    let is_linearizable = !options.contains(&"serializable=true");
    let is_full = async { if is_linearizable { member.was_full() } else { member.is_full().await } };
    let reason = match check(member, is_linearizable).await {
        Ok(()) if !options.contains(&"exclude=NOSPACE") && is_full.await => "ALARM NOSPACE".to_owned(),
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
