//! Applies the deadline of a gRPC call, and gives the typed API's transport errors their codes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::{HeaderMap, Request, Response};
use tonic::body::Body;
use tonic::{Code, Status};

use super::shutdown::{Shutdown, Signal};
use crate::service::gateway::{Class, Problem};
use eraft_base::errors::ErrorCode;
use eraft_env::BoxFuture;
use eraft_env::timers::Clock;

/// The future of a server that tonic has generated.
pub(super) type Calling = BoxFuture<Result<Response<Body>, Infallible>>;

/// Returns the method, if `request` is a call of the typed API. Its services have no method name in common.
pub(super) fn typed_method(request: &Request<Incoming>) -> Option<&str> {
    let path = request.uri().path().strip_prefix("/eraft.api.v1.")?;
    ["KeyValue/", "Coordination/", "Locks/", "Prefixes/"]
        .into_iter()
        .find_map(|service| path.strip_prefix(service))
}

/// Whether `request` is a call of the typed API that uses little CPU time for each response. One write wakes all watches of its
/// prefix, so they gain the most from sharing a task.
pub(super) fn is_cheap_call(request: &Request<Incoming>) -> bool {
    matches!(
        typed_method(request),
        Some(
            "Get" | "Put" | "Append" | "Delete" | "Transact" | "GetEntry" | "Grant" | "Renew" | "WatchPrefix"
        )
    )
}

/// Calls `service`. As in tonic's server, the deadline applies until the response starts.
pub(super) fn call(
    service: &dyn Fn(Request<Incoming>) -> Calling,
    request: Request<Incoming>,
    clock: &Clock,
    shutdown: &Arc<Shutdown>,
) -> impl Future<Output = Response<Body>> + Send + use<> {
    let method = typed_method(&request);
    let is_typed = method.is_some();
    let waiting = (method == Some("Lock")).then(|| shutdown.signal());
    let shutdown = matches!(method, Some("Watch" | "WatchPrefix")).then(|| shutdown.signal());
    let timeout = timeout_in(request.headers());
    let (calling, clock) = (service(request), clock.clone());
    let calling: Calling = match waiting {
        Some(mut shutdown) => Box::pin(async move {
            shutdown
                .or(calling)
                .await
                .unwrap_or_else(|| Ok(Status::from(Problem::shutting_down()).into_http()))
        }),
        None => calling,
    };
    async move {
        let response = match timeout {
            Some(timeout) => clock.within(timeout, calling).await,
            None => Some(calling.await),
        };
        let Some(Ok(response)) = response else {
            // Released clients expect the code that tonic's server uses.
            let code = if is_typed { Code::DeadlineExceeded } else { Code::Cancelled };
            return Status::new(code, "Timeout expired").into_http();
        };
        let code = response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
        match (code, shutdown) {
            // The gateway never returns this code. The decoders do, for a message that exceeds the limit.
            (Some(Code::OutOfRange), _) if is_typed => {
                let detail = "the request exceeds the size limit for a key and a value, or for a transaction (--value-bytes-max)";
                Status::from(Problem::new(Class::TooLarge, ErrorCode::RequestTooLarge, detail)).into_http()
            }
            (None, Some(shutdown)) => response.map(|body| until(shutdown, body)),
            _ => response,
        }
    }
}

/// Ends a response stream with an error at `shutdown`, so that the client continues at another node.
fn until(mut shutdown: Signal, body: Body) -> Body {
    let mut frames = BodyStream::new(body);
    Body::new(StreamBody::new(async_stream::stream! {
        while let Some(frame) = shutdown.or(frames.next()).await {
            let Some(frame) = frame else { return };
            yield frame;
        }
        yield trailers(&Problem::shutting_down().into());
    }))
}

/// Returns the trailers that end a call with `status`.
pub(super) fn trailers(status: &Status) -> Result<Frame<bytes::Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
}

/// The timeout of a call, if it has a valid one.
pub fn timeout_in(headers: &HeaderMap) -> Option<Duration> {
    timeout(headers.get("grpc-timeout")?.to_str().ok()?)
}

/// Parses a `grpc-timeout` header: at most eight digits and a unit.
fn timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1).filter(|digits| *digits <= 8)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(digits.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_has_up_to_eight_digits_and_a_unit() {
        assert_eq!(timeout("2H"), Some(Duration::from_secs(7200)));
        assert_eq!(timeout("99999999u"), Some(Duration::from_micros(99_999_999)));
        for invalid in ["", "S", "5", "5s", "123456789S", "-1S", "1é"] {
            assert_eq!(timeout(invalid), None, "{invalid}");
        }
    }
}
