//! Authorizes gRPC calls before they reach a service.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;

use super::limit::ConnectionState;
use crate::service::access;

/// Decides whether a connection is admitted when it makes a call.
pub(super) type Admission = fn(&ConnectionState) -> Result<(), String>;

/// A service whose calls are authorized first.
#[derive(Clone)]
pub struct Guarded<S> {
    service: S,
    admission: Admission,
}

impl<S> Guarded<S> {
    pub(super) fn new(service: S, admission: Admission) -> Self {
        Self { service, admission }
    }

    /// Checks the caller's roles and attaches the caller to `request`. A call is rejected before its body is read.
    #[allow(clippy::result_large_err, reason = "tonic's type")]
    fn admit(&self, request: &mut Request<Body>) -> Result<(), Status> {
        // The server attaches the connection's state to each request.
        let Some(connection) = request.extensions().get::<Arc<ConnectionState>>().cloned() else {
            return Err(Status::internal("the request has no connection state"));
        };
        let path = request.uri().path();
        let method = path.rsplit('/').next().unwrap_or_default();
        let needed = access::method(path);
        if needed.is_empty() {
            // Respond as tonic does for an unknown method. Newer callers use this status to detect an older node.
            return Err(Status::unimplemented(""));
        }
        let caller = connection.caller();
        caller.check(method, needed).map_err(Status::permission_denied)?;
        (self.admission)(&connection).map_err(Status::resource_exhausted)?;
        request.extensions_mut().insert(caller);
        Ok(())
    }
}

impl<S: NamedService> NamedService for Guarded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Guarded<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        match self.admit(&mut request) {
            Ok(()) => Either::Left(self.service.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::transport::server::Connected as _;

    use super::super::limit::{ConnectionLimit, admit_operator};
    use super::*;
    use eraft_base::types::NodeId;

    #[test]
    fn a_call_of_a_later_version_is_told_from_one_that_is_not_allowed() {
        let connection = ConnectionLimit::new(NodeId(1), 1024).accept(tokio::io::empty(), Arc::default());
        let code = |path: &str| {
            let mut request = Request::new(Body::empty());
            *request.uri_mut() = path.parse().expect("a path");
            request.extensions_mut().insert(connection.connect_info());
            Guarded::new((), admit_operator).admit(&mut request).expect_err("nobody is known to call").code()
        };
        assert_eq!(code("/eraft.admin.v1.Admin/Later"), tonic::Code::Unimplemented);
        assert_eq!(code("/eraft.admin.v1.Admin/Settings"), tonic::Code::PermissionDenied);
    }
}
