//! Runs a gateway without a node, for `eraft gateway`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tonic_health::ServingStatus;
use tonic_health::server::health_reporter;

use super::Authenticator;
use super::api::add_apis;
use super::gateway::Gateway;
use super::gateway::http::Readiness;
use super::listen::{Listener, for_operators, listen, serve_router, server};
use super::node::NodeError;
use eraft_env::timers::Clock;

/// The gRPC health service names that report readiness. The empty name refers to the whole process.
const READY: [&str; 3] = ["", "readyz", "eraft.api.v1.KeyValue"];
const LIVES: &str = "livez";

/// The port of a standalone gateway.
pub struct GatewayServer(Listener);

impl GatewayServer {
    /// Listens on `address`. Without an `authenticator`, every caller is trusted.
    pub async fn bind(
        address: SocketAddr,
        authenticator: Option<Arc<dyn Authenticator>>,
    ) -> Result<Self, NodeError> {
        Ok(Self(listen(address).await?.with_authenticator(authenticator)))
    }

    /// Serves `gateway` until `shutdown` completes. It then fails health checks but keeps serving for `delay`, closes the
    /// port, and returns when the requests in flight have finished.
    pub async fn serve(
        self,
        gateway: Gateway,
        clock: Clock,
        delay: Duration,
        shutdown: impl Future<Output = ()> + Send,
    ) {
        let (mut reporter, health) = health_reporter();
        for name in READY.into_iter().chain([LIVES]) {
            reporter.set_service_status(name, ServingStatus::Serving).await;
        }
        let is_draining = Arc::new(AtomicBool::new(false));
        let routes = add_apis(server(), gateway, clock.clone(), None, readiness(is_draining.clone()))
            .add_service(for_operators(health));
        let stopped = async {
            shutdown.await;
            is_draining.store(true, Ordering::Relaxed);
            for name in READY {
                reporter.set_service_status(name, ServingStatus::NotServing).await;
            }
            clock.sleep(delay).await;
            // This ends the health service's watch streams, which would keep their connections open.
            for name in READY.into_iter().chain([LIVES]) {
                reporter.clear_service_status(name).await;
            }
        };
        serve_router(routes, self.0, "the gateway", clock.clone(), None, stopped).await;
    }
}

fn readiness(is_draining: Arc<AtomicBool>) -> Readiness {
    Arc::new(move || {
        Box::pin(std::future::ready(match is_draining.load(Ordering::Relaxed) {
            true => Err("the gateway is shutting down".to_owned()),
            false => Ok(()),
        }))
    })
}
