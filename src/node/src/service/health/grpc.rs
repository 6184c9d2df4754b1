//! The standard gRPC health service, `grpc.health.v1`, for supervisors and load balancers. It reports the same results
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
use crate::service::gateway::http::Readiness;
use eraft_env::timers::Clock;
use eraft_machine::StateMachine;

/// How often a `Watch` call polls the node's status.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The service names that report readiness. The empty name refers to the whole node.
const READY: [&str; 5] = ["", "readyz", "eraft.api.v1.KeyValue", "eraft.kv.v1.Kv", "eraft.admin.v1.Admin"];
const LIVES: &str = "livez";

/// The health service of one node.
pub(crate) struct HealthService<M: StateMachine> {
    pub handle: Handle<M>,
    pub clock: Clock,
    /// Set while the node is drained or shutting down.
    pub is_draining: Arc<AtomicBool>,
}

impl<M: StateMachine> Clone for HealthService<M> {
    fn clone(&self) -> Self {
        let (handle, clock, is_draining) =
            (self.handle.clone(), self.clock.clone(), self.is_draining.clone());
        Self { handle, clock, is_draining }
    }
}

fn question(service: &str) -> Option<Question> {
    match service {
        LIVES => Some(Question::Lives),
        _ => READY.contains(&service).then_some(Question::Ready),
    }
}

impl<M: StateMachine> HealthService<M> {
    /// The readiness check for the HTTP API's health route.
    pub fn readiness(&self) -> Readiness {
        let node = self.clone();
        Arc::new(move || {
            let node = node.clone();
            Box::pin(async move {
                let said = node.ask().await;
                let checks = checks(Question::Ready, &said, node.is_draining.load(Ordering::Relaxed));
                checks.into_iter().try_for_each(|(_, result)| result)
            })
        })
    }

    async fn ask(&self) -> Said {
        match self.clock.timeout(ANSWER_MAX, self.handle.status()).await {
            Some(Some(status)) => Said::Status(Box::new(status)),
            Some(None) => Said::Stopped,
            None => Said::Nothing,
        }
    }

    fn answer(&self, question: Question, said: &Said) -> ServingStatus {
        let checks = checks(question, said, self.is_draining.load(Ordering::Relaxed));
        match checks.iter().all(|(_, result)| result.is_ok()) {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        }
    }
}

#[tonic::async_trait]
impl<M: StateMachine> Health for HealthService<M> {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        let question = question(&service).ok_or_else(|| {
            Status::not_found(format!("unknown service {service:?}; use one of {READY:?} or {LIVES:?}"))
        })?;
        Ok(Response::new(HealthCheckResponse { status: self.answer(question, &self.ask().await).into() }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (node, question) = (self.clone(), question(&request.into_inner().service));
        Ok(Response::new(Box::pin(async_stream::stream! {
            let mut last = None;
            loop {
                let said = node.ask().await;
                let now = match question {
                    Some(question) => node.answer(question, &said),
                    None => ServingStatus::ServiceUnknown, // the protocol requires the call to stay open
                };
                if last != Some(now) {
                    last = Some(now);
                    yield Ok(HealthCheckResponse { status: now.into() });
                }
                if said == Said::Stopped {
                    return;
                }
                node.clock.sleep(LOOK_EVERY).await;
            }
        })))
    }
}
