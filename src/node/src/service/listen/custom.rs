//! Serves the protocol of another crate with the node's connection limits, handshake deadline and TLS.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::{Request, Version};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::Notify;

use super::authenticator::Authenticator;
use super::guard::Admission;
use super::limit::{ConnectionLimit, ConnectionState, admit_client, admit_operator, admit_peer};
use super::routes::is_grpc;
use super::tcp::{Listener, files_max, serve_router};
use crate::service::admission::unsent::Unsent;
use crate::service::gateway::Problem;
use crate::service::gateway::http::{BodyRead, Hosts, check_origin, is_from_browser};
use eraft_env::BoxFuture;
use eraft_env::caller::Role;
use eraft_env::timers::Clock;
use eraft_env::wire::BoxWire;

/// Answers HTTP/1 and HTTP/2 requests. Its futures run in their connection's task, so they must not compute for long.
pub type Handler = Arc<dyn Fn(Request<Incoming>) -> BoxFuture<Response> + Send + Sync>;

/// A request's access to its server's limit on unread responses. It is an extension of each request to a [`Handler`].
#[derive(Clone)]
pub struct ResponseLimit {
    unsent: Arc<Unsent>,
    close: Arc<Notify>,
}

impl ResponseLimit {
    /// Whether a response of `bytes` fits. Closes stalled connections if necessary.
    pub fn fits(&self, bytes: usize) -> bool {
        self.unsent.make_room(bytes)
    }

    /// Counts `response` until the returned bytes are dropped.
    pub fn count(&self, response: Bytes) -> Bytes {
        self.unsent.count(response, &self.close)
    }
}

/// Wraps the stream of an HTTP/2 connection, from its preface on.
type Filter = fn(BoxWire) -> BoxWire;

/// Selects requests.
type Selector = fn(&Request<Incoming>) -> bool;

/// The host names under which a port accepts plaintext requests. The check prevents DNS rebinding.
#[derive(Clone)]
pub struct HostCheck {
    hosts: Arc<Hosts>,
    flag: &'static str,
    is_for_browsers_only: bool,
}

impl HostCheck {
    /// Accepts IP addresses, `localhost`, the machine's name and `names`. Only browsers are checked, so other clients may use any name.
    /// `flag` is the server's flag that allows further names.
    pub fn of_browsers<'a>(names: impl Iterator<Item = &'a str>, flag: &'static str) -> Self {
        Self { hosts: Arc::new(Hosts::new(names)), flag, is_for_browsers_only: true }
    }

    /// Checks every HTTP/1 request, and every HTTP/2 request but gRPC calls.
    pub fn of_all_http(self) -> Self {
        Self { is_for_browsers_only: false, ..self }
    }

    fn check(&self, request: &Request<Incoming>, has_tls: bool) -> Result<(), Problem> {
        let is_http = request.version() != Version::HTTP_2 || !is_grpc(request);
        let applies = is_from_browser(request) || (is_http && !self.is_for_browsers_only);
        // With TLS, a browser has verified that the certificate is valid for the host.
        if applies && !has_tls { self.hosts.check(request, self.flag) } else { Ok(()) }
    }
}

/// A handler, with the paths that it answers and the callers that it admits.
#[derive(Clone)]
pub struct CustomService {
    prefix: &'static str,
    role: Role,
    admission: Admission,
    handler: Handler,
    hosts: HostCheck,
    pub(super) http2_filter: Option<Filter>,
    is_probe: Selector,
    pub(crate) further_addresses: Vec<SocketAddr>,
}

impl CustomService {
    /// A service on the node's own port, for the paths that start with `prefix`. Only peers may call it.
    pub fn for_peers(prefix: &'static str, handler: Handler, hosts: HostCheck) -> Self {
        Self {
            prefix,
            role: Role::Peer,
            admission: admit_peer,
            handler,
            hosts,
            http2_filter: None,
            is_probe: |_| false,
            further_addresses: Vec::new(),
        }
    }

    /// Makes the node listen on `addresses` too.
    pub fn also_on(self, addresses: Vec<SocketAddr>) -> Self {
        Self { further_addresses: addresses, ..self }
    }

    pub(super) fn answers(&self, request: &Request<Incoming>) -> bool {
        request.uri().path().starts_with(self.prefix)
    }

    pub(super) fn call(
        &self,
        mut request: Request<Incoming>,
        connection: &ConnectionState,
        unsent: &Arc<Unsent>,
    ) -> BoxFuture<Response> {
        let caller = connection.caller();
        let admission = if (self.is_probe)(&request) { admit_operator } else { self.admission };
        let admitted = check_origin(&request, caller.has_tls())
            .and_then(|()| self.hosts.check(&request, caller.has_tls()))
            .and_then(|()| {
                // The usual advice names flags of the `eraft` command, which these callers do not use.
                let reason =
                    |reason| if caller.has_tls() { reason } else { "this port requires TLS".to_owned() };
                caller.check("this call", &[self.role]).map_err(|usual| Problem::forbidden(reason(usual)))
            })
            .and_then(|()| admission(connection).map_err(Problem::too_many_connections));
        let rejection = match admitted {
            Ok(()) => {
                let limit = ResponseLimit { unsent: unsent.clone(), close: connection.close.clone() };
                request.extensions_mut().insert(limit);
                if request.version() == Version::HTTP_2 {
                    return (self.handler)(request);
                }
                let response = (self.handler)(request);
                return Box::pin(async move {
                    let mut response = response.await;
                    // An error status does not close an HTTP/1 connection. hyper does, if the request's body is unread.
                    response.extensions_mut().insert(BodyRead);
                    response
                });
            }
            Err(problem) if is_grpc(&request) => tonic::Status::from(problem).into_http(),
            Err(problem) => problem.into_response(),
        };
        Box::pin(std::future::ready(rejection))
    }
}

/// Additional ports of a node's process, which share the limits on connections and on unread responses.
pub struct ClientPorts {
    name: String,
    limit: Arc<ConnectionLimit>,
    unsent: Arc<Unsent>,
    hosts: HostCheck,
    http2_filter: Filter,
    is_probe: Selector,
}

impl ClientPorts {
    /// `name` names the server in messages.
    pub fn new(name: String, hosts: HostCheck, http2_filter: Filter) -> Self {
        // The rest is for the pending connections of the node's own port.
        let limit = ConnectionLimit::new(&name, files_max() - files_max() / 16);
        Self { name, limit, unsent: Unsent::new(Clock::default()), hosts, http2_filter, is_probe: |_| false }
    }

    /// Serves the short requests that `is_probe` selects even at the connection limit, so that nobody restarts a working server.
    pub fn with_probes(self, is_probe: Selector) -> Self {
        Self { is_probe, ..self }
    }

    /// Replaces the node's usual limit on unread responses.
    pub fn with_unread_limit(self, bytes_max: usize) -> Self {
        Self { unsent: Unsent::with_limit(Clock::default(), bytes_max), ..self }
    }

    /// Passes all requests on `tcp` to `handler`. Once `stopped` completes, lets requests in flight finish and returns.
    pub fn serve<A: Authenticator, S: Future<Output = ()> + Send>(
        &self,
        tcp: TcpListener,
        authenticator: Option<A>,
        handler: Handler,
        stopped: S,
    ) -> impl Future<Output = ()> + Send + use<A, S> {
        let listener = Listener::new(tcp, Some(self.limit.clone()));
        self.serve_on(
            listener.with_authenticator(authenticator.map(|it| Arc::new(it) as _)),
            handler,
            stopped,
        )
    }

    /// Like [`Self::serve`], on a Unix socket.
    pub fn serve_unix<S: Future<Output = ()> + Send>(
        &self,
        unix: UnixListener,
        handler: Handler,
        stopped: S,
    ) -> impl Future<Output = ()> + Send + use<S> {
        self.serve_on(Listener::unix(unix, Some(self.limit.clone())), handler, stopped)
    }

    fn serve_on<S: Future<Output = ()> + Send>(
        &self,
        listener: Listener,
        handler: Handler,
        stopped: S,
    ) -> impl Future<Output = ()> + Send + use<S> {
        let service = CustomService {
            prefix: "",
            role: Role::Client,
            admission: admit_client,
            handler,
            hosts: self.hosts.clone(),
            http2_filter: Some(self.http2_filter),
            is_probe: self.is_probe,
            further_addresses: Vec::new(),
        };
        let routes = super::server().with_custom(Some(service)).with_unsent(self.unsent.clone());
        let name = self.name.clone();
        async move { serve_router(routes, listener, name.as_str(), Clock::default(), None, stopped).await }
    }
}
