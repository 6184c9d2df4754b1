//! The `/debug` endpoints: CPU profile and heap statistics.

use axum::Router;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::super::profile::{Heap, processor};

/// The length of a profile if nothing is said, in seconds.
const SECONDS: u64 = 10;

async fn profile(uri: Uri) -> Response {
    let mut options = uri.query().unwrap_or_default().split('&');
    let seconds = match options.find_map(|option| option.strip_prefix("seconds=")).map(str::parse) {
        None => SECONDS,
        Some(Ok(seconds)) => seconds,
        Some(Err(_)) => {
            return (StatusCode::BAD_REQUEST, "the seconds parameter must be a number\n").into_response();
        }
    };
    match processor(seconds).await {
        Ok(profile) => {
            let headers = [
                (CONTENT_TYPE, "application/octet-stream"),
                (CONTENT_DISPOSITION, r#"attachment; filename="eraft.pb.gz""#),
            ];
            (headers, profile).into_response()
        }
        Err(reason) => (StatusCode::CONFLICT, reason + "\n").into_response(),
    }
}

async fn heap() -> Response {
    match Heap::now() {
        Some(heap) => format!("{heap}\n").into_response(),
        None => {
            (StatusCode::NOT_IMPLEMENTED, "heap statistics are available only with the glibc allocator\n")
                .into_response()
        }
    }
}

async fn operators_only() -> Response {
    let message = "this endpoint requires the operator role, and the admin port cannot authenticate callers; use `eraft \
         profile NODE`\n";
    (StatusCode::FORBIDDEN, message).into_response()
}

/// The routes under `/debug`. If operators need a certificate (`has_roles`), these routes reject every request, because
/// the admin port does not authenticate callers.
pub fn pages(has_roles: bool) -> Router {
    let (profile, heap) = match has_roles {
        true => (get(operators_only), get(operators_only)),
        false => (get(profile), get(heap)),
    };
    Router::new().route("/debug/pprof/profile", profile).route("/debug/heap", heap)
}
