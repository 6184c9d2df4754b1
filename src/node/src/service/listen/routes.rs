//! Dispatches each request to a gRPC service or to the HTTP API.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::response::IntoResponse as _;
use futures_util::FutureExt as _;
use futures_util::future::Either;
use http_body_util::Either as EitherBody;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;

use super::counted::Counter;
use super::custom::CustomService;
use super::grpc::{self, Calling};
use super::guard::{Admission, Guarded, admit, unknown_method};
use super::limit::ConnectionState;
use super::shutdown::Shutdown;
use crate::service::admission::unsent::Unsent;
use crate::service::gateway::Problem;
use crate::service::gateway::http::{HttpApi, TRANSACTION_PATH, is_wait};
use eraft_env::timers::Clock;

/// The maximum size of a request's URL and headers. A scan's URL may hold two percent-encoded keys.
pub(super) const HEAD_BYTES_MAX: u32 = 64 << 10;

/// The services of a server.
pub struct Routes {
    grpc: Vec<GrpcRoute>,
    http: HttpApi,
    pub(super) custom: Option<CustomService>,
    /// The interval and the timeout of HTTP/2 pings.
    pub(super) keepalive: (Duration, Duration),
    /// The unsent responses, if a service checks their limit itself.
    pub(super) unsent: Option<Arc<Unsent>>,
}

struct GrpcRoute {
    name: &'static str,
    admission: Admission,
    call: Box<dyn Fn(Request<Incoming>) -> Calling + Send + Sync>,
}

impl Routes {
    pub(super) fn new(keepalive: (Duration, Duration)) -> Self {
        Self { grpc: Vec::new(), http: HttpApi::default(), custom: None, keepalive, unsent: None }
    }

    /// Adds a server that tonic has generated. Such a server is always ready, and cheap to clone.
    pub fn add_service<S>(mut self, Guarded { service, admission }: Guarded<S>) -> Self
    where
        S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future = Calling>,
        S: NamedService + Clone + Send + Sync + 'static,
    {
        let call = Box::new(move |request| service.clone().call(request));
        self.grpc.push(GrpcRoute { name: S::NAME, admission, call });
        self
    }

    /// Sets the handler of all requests that are not gRPC calls.
    pub fn with_http(self, http: HttpApi) -> Self {
        Self { http, ..self }
    }

    /// Sets a service that takes precedence over the other routes.
    pub fn with_custom(self, custom: Option<CustomService>) -> Self {
        Self { custom, ..self }
    }

    /// The custom service, if it answers `request`.
    pub(super) fn custom_for(&self, request: &Request<Incoming>) -> Option<&CustomService> {
        self.custom.as_ref().filter(|custom| custom.answers(request))
    }

    /// Whether an HTTP/1 client may close its half of a connection before the response. A custom service may stream its response
    /// indefinitely, and that is its only way to learn that the client has left.
    pub(super) fn allows_half_close(&self) -> bool {
        self.custom.is_none()
    }

    /// Counts the responses of all routes in `unsent`.
    pub fn with_unsent(self, unsent: Arc<Unsent>) -> Self {
        Self { unsent: Some(unsent), ..self }
    }
}

/// The state that all connections of a server share.
pub(super) struct Server {
    pub routes: Routes,
    pub unsent: Arc<Unsent>,
    pub clock: Clock,
    pub shutdown: Arc<Shutdown>,
}

/// Whether an HTTP/2 request is a gRPC call. A web page cannot send this content type to another origin without a CORS
/// preflight request, which the HTTP API rejects.
pub(super) fn is_grpc(request: &Request<Incoming>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE).map_or(&[][..], |value| value.as_bytes());
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
        && !request.uri().path().starts_with("/v1/")
}

/// The status for a call to a service that this server does not have.
fn unknown_service(name: Option<&str>) -> Status {
    match name {
        // Every node serves the session protocol.
        Some(eraft_proto::kv::kv_server::SERVICE_NAME) => {
            Status::unimplemented("this address is a gateway, which serves only the HTTP and typed gRPC APIs")
        }
        _ => unknown_method(),
    }
}

impl Server {
    /// Handles an HTTP/2 request.
    pub fn call(
        &self,
        request: Request<Incoming>,
        connection: &ConnectionState,
    ) -> impl Future<Output = Response<EitherBody<Body, axum::body::Body>>> + Send + use<> {
        match is_grpc(&request) && self.routes.custom_for(&request).is_none() {
            true => Either::Left(
                self.call_grpc(request, connection).map(|response| response.map(EitherBody::Left)),
            ),
            false => Either::Right(
                self.call_http(request, connection).map(|response| response.map(EitherBody::Right)),
            ),
        }
    }

    fn counter(&self, connection: &ConnectionState, is_transaction: bool) -> Counter {
        Counter { unsent: self.unsent.clone(), close: connection.close.clone(), is_transaction }
    }

    fn call_grpc(
        &self,
        mut request: Request<Incoming>,
        connection: &ConnectionState,
    ) -> impl Future<Output = Response<Body>> + Send + use<> {
        let name = request.uri().path().split('/').nth(1);
        let route = self.routes.grpc.iter().find(|route| Some(route.name) == name);
        let admitted = route.ok_or_else(|| unknown_service(name)).and_then(|route| {
            admit(&mut request, connection, route.admission)?;
            Ok(route)
        });
        match admitted {
            Ok(route) => {
                let method = grpc::typed_method(&request);
                let (counter, is_typed) =
                    (self.counter(connection, method == Some("Transact")), method.is_some());
                let response = grpc::call(&route.call, request, &self.clock, &self.shutdown);
                Either::Left(response.map(move |response| counter.grpc(response, is_typed)))
            }
            Err(status) => Either::Right(std::future::ready(status.into_http())),
        }
    }

    /// Handles a request to the HTTP API. A shutdown ends requests that wait for a change, so that their clients continue
    /// at another node.
    pub fn call_http(
        &self,
        request: Request<Incoming>,
        connection: &ConnectionState,
    ) -> impl Future<Output = axum::response::Response> + Send + use<> {
        if let Some(custom) = self.routes.custom_for(&request) {
            return Either::Right(Either::Left(custom.call(request, connection, &self.unsent)));
        }
        let shutdown = is_wait(&request).then(|| self.shutdown.signal());
        let counter = self.counter(connection, request.uri().path() == TRANSACTION_PATH);
        let response = self.routes.http.call(request, connection.caller(), &|| connection.admit());
        let response = response.map(move |response| counter.http(response));
        let Some(shutdown) = shutdown else { return Either::Left(response) };
        let ended = futures_util::future::select(Box::pin(response), shutdown);
        Either::Right(Either::Right(ended.map(|ended| match ended {
            Either::Left((response, _)) => response,
            Either::Right(_) => Problem::shutting_down().into_response(),
        })))
    }
}
