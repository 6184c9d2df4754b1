//! The server of a simulated node. It binds the address itself, accepts every connection, and lets the simulator fail any call.

use std::net::SocketAddr;
use std::task::{Context, Poll};

use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, BoxMessageStream, Service};
use tonic::transport::NamedService;
use tonic::transport::server::{Router, Server};
use tonic::{Request, Response, Status};

use crate::service::error::NodeError;
use eraft_base::types::NodeId;
use eraft_env::link::{CallFault, Link};
use eraft_env::timers::Clock;

type Call = (PathAndQuery, Request<BoxMessageStream>);
type Reply = Response<BoxMessageStream>;

/// A service of madsim's gRPC.
pub trait Grpc:
    Service<Call, Response = Reply, Error = Status, Future = BoxFuture<Reply, Status>>
    + NamedService
    + Send
    + 'static
{
}

impl<
    S: Service<Call, Response = Reply, Error = Status, Future = BoxFuture<Reply, Status>>
        + NamedService
        + Send
        + 'static,
> Grpc for S
{
}

pub struct Listener(SocketAddr);

pub async fn listen(address: SocketAddr) -> Result<Listener, NodeError> {
    Ok(Listener(address))
}

/// The services of a node.
pub struct Routes {
    router: Option<Router>,
    link: Link,
    node: NodeId,
}

/// A server without services.
pub fn server(link: Link, node: NodeId) -> Routes {
    Routes { router: None, link, node }
}

impl Routes {
    pub fn add_service(self, service: impl Grpc) -> Self {
        let service = Fallible { service, link: self.link.clone(), node: self.node };
        let router = match self.router {
            Some(router) => router.add_service(service),
            None => Server::builder().add_service(service),
        };
        Self { router: Some(router), ..self }
    }
}

struct Fallible<S> {
    service: S,
    link: Link,
    node: NodeId,
}

impl<S: NamedService> NamedService for Fallible<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Grpc> Service<Call> for Fallible<S> {
    type Response = Reply;
    type Error = Status;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, call: Call) -> Self::Future {
        let Some(CallFault { is_executed, reset }) = self.link.0.call_fault(self.node, call.0.path()) else {
            return self.service.call(call);
        };
        let execution = is_executed.then(|| self.service.call(call));
        Box::pin(async move {
            // A stream of replies keeps what it holds, as it would for a caller that does not read.
            let _reply = futures_util::future::OptionFuture::from(execution).await;
            reset.await;
            Err(Status::unavailable("connection reset"))
        })
    }
}

/// Simulated callers have no certificates, so there is nothing to check for any of them.
pub fn for_peers<S>(service: S) -> S {
    service
}

pub use {for_peers as for_clients, for_peers as for_operators};

pub async fn serve_router(
    routes: Routes,
    Listener(address): Listener,
    _: NodeId,
    _: Clock,
    stopped: impl Future<Output = ()> + Send,
) {
    let router = routes.router.expect("a node has services");
    if let Err(error) = router.serve_with_shutdown(address, stopped).await {
        tracing::error!(target: "eraft::service::listen", %error, "the server stopped");
    }
}
