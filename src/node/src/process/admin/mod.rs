//! A node's admin port, which serves metrics and health checks over HTTP for Prometheus and process supervisors.
//!
//! The port is read-only and exposes no user data. It does reveal sizes, addresses and the current leader, and it
//! serves profiles unless the node requires client certificates. It responds even while the node is still opening its
//! stores.

mod debug;
mod heat;
mod listener;
mod metrics;
mod plain;
mod vitals;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::{Path as Segment, State};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::drain_state::DrainState;
use crate::observe::Observer as _;
use crate::service::admin::health::{ANSWER_MAX, Question, Said, checks, told};
use eraft_env::BoxFuture;
use eraft_proto::admin::Status;

pub use self::debug::pages as debug_pages;
use self::listener::AdminListener;
pub use self::metrics::Metrics;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN_METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The plain-text index of the admin port's endpoints.
pub const INDEX: &str = "\
/metrics        Prometheus metrics
/livez          liveness: whether the node is responding, regardless of its role
/readyz         readiness: whether the node should receive clients; ?verbose lists all checks, /readyz/NAME runs one
/healthz        same as /livez
/debug/pprof/profile?seconds=10    CPU profile in pprof format
/debug/heap     memory usage
";

/// Requests a node's status. Yields `None` if the node has stopped.
pub type Ask = Box<dyn Fn() -> BoxFuture<Option<Status>> + Send + Sync>;

/// The admin port's view of its node.
pub struct Watch {
    /// The metrics, which observe the node's events.
    pub metrics: Arc<Metrics>,
    /// Set once the node is open.
    ask: OnceLock<Ask>,
    drain: DrainState,
}

impl Watch {
    /// Creates the view for a node that is about to open its data in `directory`.
    pub fn new(directory: &Path) -> Arc<Self> {
        let metrics = Arc::new(Metrics::new(directory));
        let drain = DrainState { is_draining: metrics.is_draining(), is_stopping: AtomicBool::default() };
        Arc::new(Self { metrics, ask: OnceLock::new(), drain })
    }

    /// Records that the node is open and that `ask` returns its status.
    pub fn opened(&self, ask: Ask) {
        let _ = self.ask.set(ask);
    }

    /// Records that the node is shutting down, so that clients are directed to other nodes.
    pub fn drains(&self) {
        self.drain.drains();
    }

    /// Records that an operator has started or ended a drain. Returns whether the node was drained before. Fails if
    /// the node is shutting down.
    pub fn drained_by_operator(&self, is_drained: bool) -> Result<bool, String> {
        self.drain.drained_by_operator(is_drained)
    }

    /// Whether the node is drained or shutting down.
    pub fn is_drained(&self) -> bool {
        self.drain.is_drained()
    }

    /// Returns the shared flag that is set while the node is drained or shutting down.
    pub fn draining(&self) -> Arc<AtomicBool> {
        self.drain.is_draining.clone()
    }

    /// Returns the node's status if the node is open and responds in time.
    pub async fn status(&self) -> Option<Status> {
        let Said::Status(mut status) = self.said().await else { return None };
        self.metrics.describe(&mut status);
        Some(*status)
    }

    /// Returns the metrics in the Prometheus text format.
    pub async fn plain_metrics(&self) -> String {
        plain::as_plain_text(&self.open_metrics().await)
    }

    async fn open_metrics(&self) -> String {
        let said = self.said().await;
        self.metrics.scrape(if let Said::Status(status) = &said { Some(&**status) } else { None })
    }

    async fn said(&self) -> Said {
        let Some(ask) = self.ask.get() else { return Said::Opening };
        match tokio::time::timeout(ANSWER_MAX, ask()).await {
            Ok(Some(status)) => Said::Status(Box::new(status)),
            Ok(None) => Said::Stopped,
            Err(_) => Said::Nothing,
        }
    }

    async fn answer(&self, question: Question, uri: &Uri, only: Option<&str>) -> Response {
        let mut checks = checks(question, &self.said().await, self.is_drained());
        if let Some(only) = only {
            let names: Vec<&str> = checks.iter().map(|(name, _)| *name).collect();
            if !names.contains(&only) {
                let message = format!("unknown check; the available checks are: {}\n", names.join(", "));
                return (StatusCode::NOT_FOUND, message).into_response();
            }
            checks.retain(|(name, _)| *name == only);
        }
        let options = uri.query().unwrap_or_default().split('&');
        let is_verbose = options.map(|option| option.split('=').next()).any(|name| name == Some("verbose"));
        let (is_well, page) = told(&checks, is_verbose);
        let code = if is_well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (code, page).into_response()
    }
}

async fn scrape(State(watch): State<Arc<Watch>>, headers: HeaderMap) -> Response {
    let text = watch.open_metrics().await;
    let asks_for_open = |value: &axum::http::HeaderValue| {
        value.to_str().is_ok_and(|text| text.contains("application/openmetrics-text"))
    };
    if headers.get_all(ACCEPT).iter().any(asks_for_open) {
        ([(CONTENT_TYPE, OPEN_METRICS)], text).into_response()
    } else {
        ([(CONTENT_TYPE, PLAIN_METRICS)], plain::as_plain_text(&text)).into_response()
    }
}

async fn lives(State(watch): State<Arc<Watch>>, uri: Uri) -> Response {
    watch.answer(Question::Lives, &uri, None).await
}

async fn is_ready(State(watch): State<Arc<Watch>>, uri: Uri) -> Response {
    watch.answer(Question::Ready, &uri, None).await
}

async fn is_ready_in(State(watch): State<Arc<Watch>>, uri: Uri, Segment(check): Segment<String>) -> Response {
    watch.answer(Question::Ready, &uri, Some(&check)).await
}

/// Serves HTTP on `address` until the process exits. Returns an error if the address cannot be bound.
pub async fn serve(address: SocketAddr, watch: Arc<Watch>) -> std::io::Result<()> {
    serve_with(address, watch, Router::new().route("/", get(|| async { INDEX }))).await
}

/// Like [`serve`], with additional routes. `pages` provides the path `/`.
pub async fn serve_with(address: SocketAddr, watch: Arc<Watch>, pages: Router) -> std::io::Result<()> {
    tokio::spawn(bind(address, watch, pages).await?.1);
    Ok(())
}

/// Binds `address`. Returns the bound address, and a future that serves the port until it is dropped.
pub(super) async fn bind(
    address: SocketAddr,
    watch: Arc<Watch>,
    pages: Router,
) -> std::io::Result<(SocketAddr, BoxFuture<()>)> {
    let listener = AdminListener::listen(address).await?;
    let address = axum::serve::Listener::local_addr(&listener)?;
    let router = Router::new()
        .route("/metrics", get(scrape))
        .route("/livez", get(lives))
        .route("/healthz", get(lives))
        .route("/readyz", get(is_ready))
        .route("/readyz/{check}", get(is_ready_in))
        .with_state(watch)
        .merge(pages);
    Ok((address, Box::pin(async move { drop(axum::serve(listener, router).await) })))
}
