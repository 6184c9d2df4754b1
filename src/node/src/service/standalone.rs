//! Runs a gateway without a node, for `eraft gateway`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tonic_health::pb::health_server::HealthServer;

use super::Authenticator;
use super::admin::health::Question;
use super::admin::health::grpc::{Checked, HealthService};
use super::error::NodeError;
use super::gateway::Gateway;
use super::listen::api::add_apis;
use super::listen::{Listener, for_operators, listen, serve_router, server};
use eraft_env::BoxFuture;
use eraft_env::timers::Clock;

/// The gRPC health service names that report readiness. The empty name refers to the whole process.
const READY: &[&str] = &[
    "",
    "readyz",
    "eraft.api.v1.KeyValue",
    "eraft.api.v1.Coordination",
    "eraft.api.v1.Locks",
    "eraft.api.v1.Prefixes",
];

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
        // Whether the gateway is draining, and whether it has stopped.
        let state = Arc::new([false; 2].map(AtomicBool::new));
        let shared = state.clone();
        let check = move |question| -> BoxFuture<Checked> {
            let [is_draining, has_stopped] = shared.each_ref().map(|flag| flag.load(Ordering::Relaxed));
            let fails = is_draining && question == Question::Ready;
            let result = if fails { Err("the gateway is shutting down".to_owned()) } else { Ok(()) };
            Box::pin(std::future::ready(Checked { result, has_stopped }))
        };
        let health = HealthService {
            ready: READY,
            check: Arc::new(check),
            gateway: gateway.clone(),
            clock: clock.clone(),
        };
        let routes = add_apis(server(), gateway, clock.clone(), None, health.readiness())
            .add_service(for_operators(HealthServer::new(health)));
        let stopped = async {
            let [is_draining, has_stopped] = &*state;
            shutdown.await;
            is_draining.store(true, Ordering::Relaxed);
            clock.sleep(delay).await;
            clock.catch_up().await;
            has_stopped.store(true, Ordering::Relaxed);
        };
        serve_router(routes, self.0, "the gateway", clock.clone(), None, stopped).await;
    }
}
