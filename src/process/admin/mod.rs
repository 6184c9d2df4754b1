//! The admin port of a node: metrics and health over HTTP, for Prometheus and for supervisors.
//!
//! It changes nothing and shows no user's data, but a reader learns sizes, addresses and the leader, and may take a profile
//! unless operators need a certificate. It answers even while the node is still opening its stores.

mod debug;
mod heat;
mod metrics;
mod plain;
mod visitors;
mod vitals;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::{Path as Segment, State};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::env::BoxFuture;
use crate::env::observe::Observer as _;
use crate::proto::admin::Status;
use crate::service::health::{ANSWER_MAX, Question, Said, checks, told};

pub use self::debug::pages as debug_pages;
pub use self::metrics::Metrics;
use self::visitors::Visitors;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN_METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What there is on the admin port, for people.
pub const INDEX: &str = "\
/metrics        for Prometheus
/livez          whether the node lives; what else it is does not matter
/readyz         whether clients should come to it; ?verbose shows each check, /readyz/NAME one
/healthz        as /livez
/debug/pprof/profile?seconds=10    where the processor's time goes, for `go tool pprof` and others
/debug/heap     how much memory is in use
";

/// Asks a node for its status; `None` if it has stopped.
pub type Ask = Box<dyn Fn() -> BoxFuture<Option<Status>> + Send + Sync>;

/// The admin port's view of its node.
pub struct Watch {
    /// An observer of the node.
    pub metrics: Arc<Metrics>,
    /// Set once the node is open.
    ask: OnceLock<Ask>,
    is_draining: Arc<AtomicBool>,
    is_stopping: AtomicBool,
}

impl Watch {
    /// Watches a node with its data in `directory`, which it is about to open.
    pub fn new(directory: &Path) -> Arc<Self> {
        let metrics = Arc::new(Metrics::new(directory));
        let is_draining = metrics.is_draining();
        Arc::new(Self { metrics, ask: OnceLock::new(), is_draining, is_stopping: AtomicBool::default() })
    }

    /// Notes that the node is open. `ask` gets its status.
    pub fn opened(&self, ask: Ask) {
        let _ = self.ask.set(ask);
    }

    /// Notes that the node is about to stop, so that clients go elsewhere.
    pub fn drains(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Notes that an operator has taken the node out of service, or back into it. Returns whether it was out of service
    /// before. Fails if the node is about to stop.
    pub fn drained_by_operator(&self, is_drained: bool) -> Result<bool, String> {
        if self.is_stopping.load(Ordering::Relaxed) {
            return Err("the node is about to stop".to_owned());
        }
        Ok(self.is_draining.swap(is_drained, Ordering::Relaxed))
    }

    /// Whether the node is out of service.
    pub fn is_drained(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// The shared flag that is set while the node is out of service.
    pub fn draining(&self) -> Arc<AtomicBool> {
        self.is_draining.clone()
    }

    /// The node's status, if it is open and answers.
    pub async fn status(&self) -> Option<Status> {
        let Said::Status(mut status) = self.said().await else { return None };
        self.metrics.describe(&mut status);
        Some(*status)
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
        let mut checks = checks(question, &self.said().await, self.is_draining.load(Ordering::Relaxed));
        if let Some(only) = only {
            let names: Vec<&str> = checks.iter().map(|(name, _)| *name).collect();
            if !names.contains(&only) {
                let message = format!("there is no check of this name; there are: {}\n", names.join(", "));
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
    let said = watch.said().await;
    let status = if let Said::Status(status) = &said { Some(&**status) } else { None };
    let text = watch.metrics.scrape(status);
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

/// Serves HTTP on `address` for as long as the process lives. Returns an error if it cannot listen there.
pub async fn serve(address: SocketAddr, watch: Arc<Watch>) -> std::io::Result<()> {
    serve_with(address, watch, Router::new().route("/", get(|| async { INDEX }))).await
}

/// As [`serve`], with `pages` for people, which have the path `/`.
pub(crate) async fn serve_with(address: SocketAddr, watch: Arc<Watch>, pages: Router) -> std::io::Result<()> {
    let listener = Visitors::listen(address).await?;
    let router = Router::new()
        .route("/metrics", get(scrape))
        .route("/livez", get(lives))
        .route("/healthz", get(lives))
        .route("/readyz", get(is_ready))
        .route("/readyz/{check}", get(is_ready_in))
        .with_state(watch)
        .merge(pages);
    tokio::spawn(async move { axum::serve(listener, router).await });
    Ok(())
}
