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
#[cfg(madsim)]
mod simulated;
#[cfg(not(madsim))]
mod tcp;
#[cfg(not(madsim))]
mod timer;
#[cfg(not(madsim))]
pub(crate) mod traffic;
#[cfg(not(madsim))]
mod unary;

#[cfg(not(madsim))]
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
pub(super) use simulated::{for_clients, for_operators, for_peers, listen, serve_router, server};
#[cfg(not(madsim))]
pub(super) use tcp::{Listener, for_clients, for_operators, for_peers, listen, serve_router};
#[cfg(not(madsim))]
pub(super) use unary::TypedServer;
#[cfg(not(madsim))]
pub use unary::{PREFIX_BYTES as GRPC_PREFIX_BYTES, frame as grpc_frame};

/// An HTTP/2 ping is sent to a client that has been silent for this long.
#[cfg(not(madsim))]
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// The connection is closed if the ping is not answered within this time, which frees the client's resources.
#[cfg(not(madsim))]
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// A server without services.
#[cfg(not(madsim))]
pub(super) fn server() -> Routes {
    Routes::new((KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT))
}
