//! Counts the bodies of HTTP and gRPC responses as [unsent](Unsent).

use std::sync::Arc;

use axum::response::IntoResponse as _;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::Response;
use hyper::body::{Body as _, Frame};
use tokio::sync::Notify;
use tonic::body::Body;

use super::grpc::trailers;
use crate::service::admission::unsent::{COUNTED_BYTES_MIN, Unsent};
use crate::service::gateway::Problem;

/// Counts the responses of one connection.
pub(super) struct Counter {
    pub unsent: Arc<Unsent>,
    pub close: Arc<Notify>,
    /// The request may have written, so an error must not claim that it changed nothing.
    pub is_transaction: bool,
}

impl Counter {
    fn count(&self, data: Bytes) -> Option<Bytes> {
        self.unsent.make_room(data.len()).then(|| self.unsent.count(data, &self.close))
    }

    fn no_room(&self) -> Problem {
        if self.is_transaction { Problem::no_room_for_results() } else { Problem::no_room_for_response() }
    }

    /// Counts the body of `response`, or replaces the response with an error. Only reads and transactions have large responses,
    /// and their bodies are complete and in one piece.
    pub fn http(&self, response: axum::response::Response) -> axum::response::Response {
        if response.body().size_hint().lower() < COUNTED_BYTES_MIN as u64 {
            return response;
        }
        let (head, body) = response.into_parts();
        let body = body.collect().now_or_never().and_then(Result::ok);
        match body.and_then(|body| self.count(body.to_bytes())) {
            Some(body) => Response::from_parts(head, body.into()),
            None => self.no_room().into_response(),
        }
    }

    /// Counts each message of `response`. A call of the typed API ends with an error instead of a message that does not fit.
    /// The other services limit their responses themselves.
    pub fn grpc(self, response: Response<Body>, is_typed: bool) -> Response<Body> {
        let count = move |frame: Frame<Bytes>| match frame.into_data() {
            Ok(data) if is_typed => self.count(data).map_or_else(|| end(self.no_room()), Frame::data),
            Ok(data) => Frame::data(self.unsent.count(data, &self.close)),
            Err(trailers) => trailers,
        };
        // A response without a body must stay one, because its headers hold the status.
        response.map(|body| if body.is_end_stream() { body } else { Body::new(body.map_frame(count)) })
    }
}

/// Trailers that end a call.
fn end(problem: Problem) -> Frame<Bytes> {
    trailers(&problem.into()).expect("the message is plain text")
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;
    use eraft_env::timers::Clock;

    #[tokio::test]
    async fn dropped_results_of_a_transaction_are_an_unknown_outcome() {
        let (unsent, close) = (Unsent::new(Clock::default()), Arc::default());
        let _unread = unsent.count(vec![0; 1 << 28].into(), &close);
        let status = |is_transaction| {
            let counter = Counter { unsent: unsent.clone(), close: close.clone(), is_transaction };
            counter.http(vec![0u8; COUNTED_BYTES_MIN].into_response()).status()
        };
        assert_eq!([false, true].map(status), [StatusCode::TOO_MANY_REQUESTS, StatusCode::GATEWAY_TIMEOUT]);
    }
}
