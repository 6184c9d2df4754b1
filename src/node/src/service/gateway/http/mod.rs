//! The HTTP API, which `docs/reference/HTTP_API.md` and `openapi.json` describe.
//!
//! | file | responsibility |
//! |---|---|
//! | `browser.rs` | rejects requests that web pages make |
//! | `cluster.rs` | tells clients the cluster's ID and addresses, and rejects requests for another cluster |
//! | `keys.rs`, `scan.rs`, `prefixes.rs` | the handlers for one key, for pages of keys, and for the deletion by prefix |
//! | `versions.rs` | turns a write with a version, a time to live or a lease into a transaction |
//! | `coordination.rs` | the handlers for transactions, leases and prefix watches |
//! | `url.rs`, `headers.rs`, `body.rs`, `json.rs` | parse the parts of a request |
//! | `rejection.rs` | error responses |

mod body;
mod browser;
mod cluster;
mod coordination;
mod headers;
mod json;
mod keys;
mod prefixes;
mod rejection;
mod scan;
mod url;
mod versions;

use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete, get, post};
use futures_util::FutureExt as _;
use futures_util::future::Either;
use hyper::body::Incoming;
use tonic::codegen::Service as _;

use super::{Admitted, Class, Gateway, Problem};
pub(crate) use body::{BodyRead, LINGER_MAX};
pub use browser::allowed_host;
pub(crate) use browser::{Hosts, check_origin, is_from_browser};
use eraft_base::errors::ErrorCode;
use eraft_client::Store;
use eraft_client::internal::*;
use eraft_client::store::CallOptions;
use eraft_env::BoxFuture;
use eraft_env::caller::{Caller, Role};
use eraft_env::timers::Clock;
use eraft_env::trace::TraceParent;
use rejection::Rejection;

const OPENAPI: &str = include_str!("openapi.json");

const HEALTH_PATH: &str = "/v1/health";
const READY_PATH: &str = "/v1/ready";
pub(crate) const TRANSACTION_PATH: &str = "/v1/txn";
const LOCKS_PATH: &str = "/v1/locks/";
const WATCH_PATH: &str = "/v1/watch";

/// Returns the reason why the server should receive no traffic, if there is one.
pub(crate) type Readiness = Arc<dyn Fn() -> BoxFuture<Result<(), String>> + Send + Sync>;

/// Serves the HTTP API. The default has no routes.
#[derive(Default)]
pub(crate) struct HttpApi {
    router: Router,
    hosts: Hosts,
    store: Option<Store>,
}

/// The state of the handlers.
struct Api {
    gateway: Gateway,
    clock: Clock,
}

impl HttpApi {
    /// Creates the API of a server that others reach under the host name `advertised`, if it has one.
    pub fn new(gateway: Gateway, clock: Clock, advertised: Option<&str>, readiness: Readiness) -> Self {
        let hosts = Hosts::new(gateway.options().allowed_hosts.iter().map(String::as_str).chain(advertised));
        let (is_healthy, store) = (readiness.clone(), Some(gateway.store().clone()));
        let key = get(keys::get).put(keys::put).delete(keys::delete);
        // A wildcard does not match the empty key.
        let router = Router::new()
            .route("/v1/kv", get(scan::scan).delete(prefixes::delete))
            .route("/v1/kv/", key.clone())
            .route("/v1/kv/{*key}", key)
            .route("/v1/append/", post(keys::append))
            .route("/v1/append/{*key}", post(keys::append))
            .route(TRANSACTION_PATH, post(coordination::transact))
            .route("/v1/leases", post(coordination::grant))
            .route("/v1/leases/{id}", delete(coordination::revoke))
            .route("/v1/leases/{id}/renew", post(coordination::renew))
            .route(WATCH_PATH, get(coordination::watch).post(coordination::watch_with_body))
            .route(LOCKS_PATH, post(coordination::lock))
            .route("/v1/locks/{*key}", post(coordination::lock))
            .route(HEALTH_PATH, get(move || health(is_healthy())))
            .route(READY_PATH, get(move |api| ready_for_requests(api, readiness())))
            .route("/v1/openapi.json", get(async || json(OPENAPI)))
            .method_not_allowed_fallback(async |method: Method| Rejection::wrong_method(&method))
            .fallback(async || Rejection::unknown_route())
            .with_state(Arc::new(Api { gateway, clock }));
        Self { router, hosts, store }
    }

    /// Handles a request from `caller`. `admit` counts the connection against the limit for clients.
    pub fn call(
        &self,
        mut request: Request<Incoming>,
        caller: Caller,
        admit: &dyn Fn() -> Result<(), String>,
    ) -> impl Future<Output = Response> + Send + use<> {
        if let Err(problem) = self.authorize(&request, &caller, admit) {
            return Either::Left(ready(finish(problem.into_response())));
        }
        let (store, headers) = (self.store.as_ref(), request.headers());
        if let Err(rejection) = cluster::check(headers, || store.map_or(0, Store::cluster_id)) {
            return Either::Left(ready(finish(rejection.into_response())));
        }
        let described = store.filter(|_| headers.contains_key(cluster::DISCOVER)).cloned();
        request.extensions_mut().insert(caller);
        // A router is a reference-counted handle, and is always ready.
        Either::Right(self.router.clone().call(request).map(move |Ok(mut response)| {
            // A new cluster may have got its ID while the request was waiting.
            response.headers_mut().extend(described.iter().flat_map(cluster::describe));
            finish(response)
        }))
    }

    fn authorize(
        &self,
        request: &Request<Incoming>,
        caller: &Caller,
        admit: &dyn Fn() -> Result<(), String>,
    ) -> Result<(), Problem> {
        check_origin(request, caller.has_tls())?;
        // With TLS, a browser has verified that the certificate is valid for the host.
        if !caller.has_tls() {
            self.hosts.check(request, "--allowed-hosts")?;
        }
        let is_probe = matches!(request.uri().path(), HEALTH_PATH | READY_PATH);
        let roles: &[Role] = if is_probe {
            &[Role::Client, Role::Operator, Role::Peer]
        } else {
            &[Role::Client, Role::Operator]
        };
        caller.check_role_or_limited("this request", roles).map_err(|detail| match caller.has_tls() {
            true => Problem::forbidden(detail),
            false => Problem::new(
                Class::Forbidden,
                ErrorCode::TlsRequired,
                "this server requires TLS; use an https URL",
            ),
        })?;
        if is_probe { Ok(()) } else { admit().map_err(Problem::too_many_connections) }
    }
}

impl Api {
    fn admit(
        &self,
        operation: &'static str,
        headers: &HeaderMap,
        extensions: &mut Extensions,
    ) -> Result<Admitted, Problem> {
        let parent = headers.get("traceparent").and_then(|value| TraceParent::parse(value.to_str().ok()?));
        let caller = extensions.remove::<Caller>().unwrap_or_else(Caller::nobody);
        self.gateway.admit(operation, caller, CallOptions { parent, ..CallOptions::default() })
    }
}

/// Whether `request` may wait for a change, and is harmless to repeat.
pub(crate) fn is_wait<B>(request: &Request<B>) -> bool {
    let has_wait = |query: &str| query.split('&').any(|parameter| parameter.starts_with("wait="));
    let path = request.uri().path();
    match *request.method() {
        Method::GET | Method::HEAD => path == WATCH_PATH || request.uri().query().is_some_and(has_wait),
        Method::POST => path == WATCH_PATH || path.starts_with(LOCKS_PATH),
        _ => false,
    }
}

/// Adds the headers that every response has.
fn finish(mut response: Response) -> Response {
    // axum sets a length of zero, which these statuses must not have.
    if matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        response.headers_mut().remove(CONTENT_LENGTH);
    } else {
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    }
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn json(body: impl Into<axum::body::Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

async fn health(readiness: BoxFuture<Result<(), String>>) -> Result<Response, Problem> {
    readiness.await.map_err(|reason| Problem::new(Class::Unavailable, ErrorCode::NodeUnavailable, reason))?;
    Ok(json("{\"status\":\"ok\"}\n"))
}

/// Like [`health`], if the server also reaches its cluster.
async fn ready_for_requests(
    State(api): State<Arc<Api>>,
    readiness: BoxFuture<Result<(), String>>,
) -> Result<Response, Problem> {
    let healthy = health(readiness).await?;
    api.gateway.reaches_cluster().await.map(|()| healthy)
}
