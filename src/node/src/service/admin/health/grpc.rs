//! The standard gRPC health service, `grpc.health.v1`, for supervisors and load balancers. On a node it reports the same results
//! as `/readyz` and `/livez` on the admin port.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::Stream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::{ANSWER_MAX, Question, Said, checks};
use crate::replica::Handle;
use crate::service::gateway::Gateway;
use crate::service::gateway::http::Readiness;
use eraft_env::BoxFuture;
use eraft_env::timers::Clock;

/// How often a `Watch` call repeats its check.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The service names that report a node's readiness. The empty name refers to the whole node.
const READY: &[&str] = &[
    "",
    "readyz",
    "eraft.api.v1.KeyValue",
    "eraft.api.v1.Coordination",
    "eraft.api.v1.Locks",
    "eraft.api.v1.Prefixes",
    "eraft.kv.v1.Kv",
    "eraft.admin.v1.Admin",
];
const LIVES: &str = "livez";
/// The service name that reports readiness only if the server also reaches its cluster.
const CLUSTER: &str = "cluster";

/// The result of a server's own checks.
pub(crate) struct Checked {
    pub result: Result<(), String>,
    /// Ends `Watch` calls, which would keep their connections open.
    pub has_stopped: bool,
}

/// The health service of a node or a standalone gateway.
#[derive(Clone)]
pub(crate) struct HealthService {
    /// The service names that report readiness.
    pub ready: &'static [&'static str],
    pub check: Arc<dyn Fn(Question) -> BoxFuture<Checked> + Send + Sync>,
    pub gateway: Gateway,
    pub clock: Clock,
}

impl HealthService {
    /// Creates the service of a node. `is_draining` is set while the node is drained or shutting down.
    pub fn of_node(handle: Handle, is_draining: Arc<AtomicBool>, gateway: Gateway, clock: Clock) -> Self {
        let timer = clock.clone();
        let check = move |question| -> BoxFuture<Checked> {
            let (handle, timer, is_draining) = (handle.clone(), timer.clone(), is_draining.clone());
            Box::pin(async move {
                let said = match timer.timeout(ANSWER_MAX, handle.status()).await {
                    Some(Some(status)) => Said::Status(Box::new(status)),
                    Some(None) => Said::Stopped,
                    None => Said::Nothing,
                };
                let checks = checks(question, &said, is_draining.load(Ordering::Relaxed));
                let result = checks.into_iter().try_for_each(|(_, result)| result);
                Checked { result, has_stopped: said == Said::Stopped }
            })
        };
        Self { ready: READY, check: Arc::new(check), gateway, clock }
    }

    /// The readiness check for the HTTP API's health route.
    pub fn readiness(&self) -> Readiness {
        let check = self.check.clone();
        Arc::new(move || {
            let checked = check(Question::Ready);
            Box::pin(async move { checked.await.result })
        })
    }

    /// Returns the status of `service`, and whether the server has stopped.
    async fn status(&self, service: &str) -> (ServingStatus, bool) {
        let question = if service == LIVES { Question::Lives } else { Question::Ready };
        let Checked { result, has_stopped } = (self.check)(question).await;
        let status = if ![LIVES, CLUSTER].contains(&service) && !self.ready.contains(&service) {
            ServingStatus::ServiceUnknown
        } else if result.is_ok() && (service != CLUSTER || self.gateway.reaches_cluster().await.is_ok()) {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        (status, has_stopped)
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let (service, ready) = (request.into_inner().service, self.ready);
        match self.status(&service).await.0 {
            ServingStatus::ServiceUnknown => Err(Status::not_found(format!(
                "unknown service {service:?}; use one of {ready:?}, {CLUSTER:?} or {LIVES:?}"
            ))),
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// The protocol requires the call to stay open also for an unknown service.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (server, service) = (self.clone(), request.into_inner().service);
        Ok(Response::new(Box::pin(async_stream::stream! {
            let mut last = None;
            loop {
                let (status, has_stopped) = server.status(&service).await;
                if last.replace(status) != Some(status) {
                    yield Ok(HealthCheckResponse { status: status.into() });
                }
                if has_stopped {
                    return;
                }
                server.clock.sleep(LOOK_EVERY).await;
            }
        })))
    }
}
