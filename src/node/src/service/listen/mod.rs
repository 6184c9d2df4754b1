//! Accepts a node's incoming connections, in production and simulation builds.

#[cfg(not(madsim))]
pub(super) mod api;
#[cfg(not(madsim))]
mod authenticator;
#[cfg(not(madsim))]
mod authority;
#[cfg(not(madsim))]
mod backlog;
#[cfg(not(madsim))]
mod connection;
#[cfg(not(madsim))]
mod counted;
#[cfg(not(madsim))]
mod custom;
#[cfg(not(madsim))]
mod direct;
#[cfg(not(madsim))]
mod executor;
#[cfg(not(madsim))]
mod grpc;
#[cfg(not(madsim))]
mod guard;
#[cfg(not(madsim))]
mod handshake;
#[cfg(not(madsim))]
mod http1;
#[cfg(not(madsim))]
mod huffman;
#[cfg(not(madsim))]
mod limit;
#[cfg(not(madsim))]
mod paced;
#[cfg(not(madsim))]
mod rewind;
#[cfg(not(madsim))]
mod routes;
#[cfg(not(madsim))]
mod shutdown;
#[cfg(not(madsim))]
mod tcp;
#[cfg(not(madsim))]
mod timer;
#[cfg(not(madsim))]
pub(crate) mod traffic;
#[cfg(not(madsim))]
mod unary;

use std::time::Duration;

#[cfg(not(madsim))]
pub(crate) use authenticator::Authenticator;
#[cfg(not(madsim))]
pub use authority::filter as authority_filter;
#[cfg(not(madsim))]
pub use custom::{ClientPorts, CustomService, Handler, HostCheck, ResponseLimit};
#[cfg(not(madsim))]
pub use grpc::timeout_in as grpc_timeout;
#[cfg(not(madsim))]
pub(super) use routes::Routes;
#[cfg(madsim)]
pub(super) use simulated::{for_clients, for_operators, for_peers, listen, serve_router};
#[cfg(not(madsim))]
pub(super) use tcp::{Listener, for_clients, for_operators, for_peers, listen, serve_router};
#[cfg(not(madsim))]
pub(super) use unary::TypedServer;
#[cfg(not(madsim))]
pub use unary::{PREFIX_BYTES as GRPC_PREFIX_BYTES, frame as grpc_frame};

/// An HTTP/2 ping is sent to a client that has been silent for this long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// The connection is closed if the ping is not answered within this time, which frees the client's resources.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// A server without services.
#[cfg(not(madsim))]
pub(super) fn server() -> Routes {
    Routes::new((KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT))
}

/// A gRPC server without services.
#[cfg(madsim)]
pub(super) fn server() -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
}

/// The simulator models neither file descriptor limits nor vanished hosts. Its server binds the address itself and
/// accepts every connection.
#[cfg(madsim)]
mod simulated {
    use std::future::Future;
    use std::net::SocketAddr;

    use tonic::transport::server::Router;

    use crate::service::error::NodeError;
    use eraft_base::types::NodeId;
    use eraft_env::timers::Clock;

    pub struct Listener(SocketAddr);

    pub async fn listen(address: SocketAddr) -> Result<Listener, NodeError> {
        Ok(Listener(address))
    }

    pub fn for_peers<S>(service: S) -> S {
        service
    }

    pub fn for_clients<S>(service: S) -> S {
        service
    }

    pub fn for_operators<S>(service: S) -> S {
        service
    }

    pub async fn serve_router(
        router: Router,
        Listener(address): Listener,
        _: NodeId,
        _: Clock,
        stopped: impl Future<Output = ()> + Send,
    ) {
        if let Err(error) = router.serve_with_shutdown(address, stopped).await {
            tracing::error!(target: "eraft::service::listen", %error, "the server stopped");
        }
    }
}
