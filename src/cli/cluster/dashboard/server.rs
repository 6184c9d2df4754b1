//! The dashboard's HTTP server.
//!
//! Other sites open in the same browser must not read the dashboard or act through it. Requests with an unknown Host
//! header are therefore rejected, which prevents DNS rebinding, and changes require a CSRF token.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, ORIGIN, REFERRER_POLICY,
};
use axum::http::header::{HeaderName, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use tokio::sync::watch;

use super::actions::{Action, Changes};
use crate::cli::common::failure::Code;

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// The places in the page where its token and the latest view go.
const TOKEN_PLACE: &str = "{{token}}";
const STATE_PLACE: &str = "{{state}}";
const TOKEN: HeaderName = HeaderName::from_static("x-eraft-token");

const HEADERS: [(HeaderName, &str); 5] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
    ),
    (CACHE_CONTROL, "no-store"),
    (REFERRER_POLICY, "no-referrer"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (X_FRAME_OPTIONS, "DENY"),
];

struct Site {
    /// The host in `--listen`.
    name: String,
    changes: Option<Changes>,
    views: watch::Receiver<Arc<str>>,
}

/// The pages of a dashboard that listens at the host `name`. They may change something if there are `changes`.
pub(super) fn router(name: String, changes: Option<Changes>, views: watch::Receiver<Arc<str>>) -> Router {
    let site = Arc::new(Site { name, changes, views });
    let router = files()
        .route("/", get(index))
        .route("/state", get(state))
        .route("/events", get(events))
        .route("/change", post(change))
        .layer(from_fn_with_state(site.clone(), guard))
        .with_state(site);
    with_headers(router)
}

/// The files that the page consists of besides itself.
pub(super) fn files<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let style = ([(CONTENT_TYPE, "text/css; charset=utf-8")], STYLE);
    let script = ([(CONTENT_TYPE, "text/javascript; charset=utf-8")], SCRIPT);
    let style = get(move || async move { style });
    Router::new().route("/page.css", style).route("/page.js", get(move || async move { script }))
}

/// Tells browsers how careful they have to be with everything that `router` answers.
pub(super) fn with_headers(router: Router) -> Router {
    router.layer(map_response(add_headers))
}

async fn add_headers(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// The page, which shows `view` until it gets another one. It may change the cluster if it has a `token`.
pub(super) fn page(token: &str, view: &str) -> Response {
    // In JSON, < stands in strings only. Written like this, no text from the cluster can end the element that it is in.
    let page = PAGE.replace(TOKEN_PLACE, token).replace(STATE_PLACE, &view.replace('<', "\\u003c"));
    ([(CONTENT_TYPE, "text/html; charset=utf-8")], page).into_response()
}

/// Whether the `Host` header `host` means this server: it is an IP address, `localhost`, or the `name` in `--listen`.
fn is_own(host: &str, name: &str) -> bool {
    let host = match host.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => host,
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || host.eq_ignore_ascii_case(name)
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

async fn guard(State(site): State<Arc<Site>>, request: Request, next: Next) -> Response {
    match text(request.headers(), HOST) {
        Some(host) if is_own(host, &site.name) => next.run(request).await,
        _ => {
            let message = "unrecognized Host header; use the dashboard's IP address, or pass this host name in --listen\n";
            (StatusCode::FORBIDDEN, message).into_response()
        }
    }
}

async fn index(State(site): State<Arc<Site>>) -> Response {
    let token = site.changes.as_ref().map_or("", |changes| &changes.token);
    let view = site.views.borrow().clone();
    page(token, &view)
}

/// Returns the latest view as JSON, for scripts.
async fn state(State(site): State<Arc<Site>>) -> Response {
    let view = site.views.borrow().to_string();
    ([(CONTENT_TYPE, "application/json")], view).into_response()
}

async fn events(State(site): State<Arc<Site>>) -> Response {
    let mut views = site.views.clone();
    views.mark_changed();
    Sse::new(async_stream::stream! {
        while views.changed().await.is_ok() {
            let view = views.borrow_and_update().clone();
            yield Ok::<_, Infallible>(Event::default().data(view));
        }
    })
    .into_response()
}

async fn change(State(site): State<Arc<Site>>, headers: HeaderMap, body: Bytes) -> Response {
    let Some(changes) = &site.changes else {
        return (StatusCode::FORBIDDEN, "the dashboard was started without --allow-changes\n")
            .into_response();
    };
    let own = text(&headers, HOST).map(|host| format!("http://{host}"));
    if text(&headers, TOKEN) != Some(&changes.token) || text(&headers, ORIGIN) != own.as_deref() {
        return (StatusCode::FORBIDDEN, "missing or invalid dashboard token; reload the page\n")
            .into_response();
    }
    let action: Action = match serde_json::from_slice(&body) {
        Ok(action) => action,
        Err(error) => return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    };
    match changes.ask(action).await {
        Ok(done) => done.into_response(),
        Err(failure) => {
            let status = match failure.code {
                Code::Refused | Code::Usage => StatusCode::CONFLICT,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            (status, failure.message).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_machine_are_answered() {
        for own in
            ["127.0.0.1:8080", "[::1]:8080", "10.0.0.7", "localhost:1", "LOCALHOST", "db1.example:8080"]
        {
            assert!(is_own(own, "db1.example"), "{own}");
        }
        for foreign in
            ["evil.example:8080", "127.0.0.1.evil.example", "", "localhost.evil.example", "db1.example"]
        {
            assert!(!is_own(foreign, "127.0.0.1"), "{foreign}");
        }
    }
}
