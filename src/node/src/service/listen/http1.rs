//! Serves an HTTP/1 connection.
//!
//! hyper keeps 16 KiB of buffers per connection, which is most of the cost of a request that waits for a change. Such a
//! request is therefore *parked*: hyper's state is dropped, and only the socket and the response's future remain. When
//! the response is ready, a new hyper connection reads a placeholder request and answers it with that response.

use std::convert::Infallible;
use std::future::{pending, poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::Either;
use hyper::Request;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::AsyncReadExt as _;

use super::handshake::Handshake;
use super::limit::ConnectionState;
use super::rewind::Rewind;
use super::routes::{HEAD_BYTES_MAX, Server};
use super::shutdown::Signal;
use super::timer::ConnectionTimer;
use crate::service::gateway::http::{BodyRead, LINGER_MAX, is_wait};
use eraft_env::BoxFuture;

/// A connection is closed if the head of its next request has not arrived after this time. Proxies usually close idle
/// connections after 60 seconds. They must close first, or they could send a request on a connection that is closing.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// The state that a connection's task shares with its hyper service.
struct Shared {
    server: Arc<Server>,
    connection: Arc<ConnectionState>,
    exchange: Mutex<Exchange>,
}

#[derive(Default)]
struct Exchange {
    has_request: bool,
    /// Whether a request was rejected before its body was read.
    has_unread_body: bool,
    /// A request that is about to be parked.
    parked: Option<Parked>,
    /// The response to the next request, which is a placeholder.
    response: Option<Box<Response>>,
}

struct Parked {
    placeholder: Vec<u8>,
    response: BoxFuture<Response>,
}

/// Serves requests until the connection closes. The first request head completes `handshake`.
pub(super) async fn serve(
    mut stream: Rewind,
    mut handshake: Option<Handshake>,
    connection: Arc<ConnectionState>,
    server: Arc<Server>,
    mut shutdown: Signal,
) {
    let shared = Arc::new(Shared { server, connection, exchange: Mutex::default() });
    loop {
        let running = Box::pin(run(stream, handshake.take(), &shared, &mut shutdown));
        let Some((returned, parked)) = running.await else { return };
        stream = returned;
        let response = tokio::select! {
            biased;
            response = parked.response => response,
            () = disconnected(&mut stream) => return,
        };
        shared.exchange().response = Some(Box::new(response));
        stream.unread(&parked.placeholder);
    }
}

/// Runs hyper until a request is parked. Returns `None` if the connection has ended.
async fn run(
    stream: Rewind,
    mut handshake: Option<Handshake>,
    shared: &Arc<Shared>,
    shutdown: &mut Signal,
) -> Option<(Rewind, Parked)> {
    let is_flushed = stream.is_flushed.clone();
    let mut http = Builder::new()
        .timer(ConnectionTimer(shared.server.clock.clone()))
        .header_read_timeout(IDLE_MAX)
        .max_header_size(HEAD_BYTES_MAX as usize)
        .half_close(shared.server.routes.allows_half_close())
        // Otherwise hyper copies a body into its own buffer, where it no longer counts as unsent.
        .writev(true)
        .serve_connection(TokioIo::new(stream), service_fn(|request| shared.call(request)));
    let mut is_closing = false;
    let ended = poll_fn(|context| {
        loop {
            if let Poll::Ready(ended) = Pin::new(&mut http).poll(context) {
                return Poll::Ready(ended.ok().map(|()| None));
            }
            if is_closing || Pin::new(&mut *shutdown).poll(context).is_pending() {
                break;
            }
            is_closing = true;
            Pin::new(&mut http).graceful_shutdown();
        }
        let mut exchange = shared.exchange();
        // hyper may still hold the response to an earlier, pipelined request.
        if let Some(parked) = exchange.parked.take_if(|_| is_flushed.load(Ordering::Relaxed)) {
            return Poll::Ready(Some(Some(parked)));
        }
        handshake.take_if(|_| exchange.has_request);
        handshake.as_mut().map_or(Poll::Pending, |handshake| handshake.poll_expired(context).map(|_| None))
    });
    let parked = ended.await?;
    let parts = http.into_parts();
    let mut stream = parts.io.into_inner();
    if let Some(parked) = parked {
        stream.unread(&parts.read_buf);
        return Some((stream, parked));
    }
    if shared.exchange().has_unread_body {
        let mut sink = tokio::io::sink();
        shared.server.clock.within(LINGER_MAX, pin!(tokio::io::copy(&mut stream, &mut sink))).await;
    }
    None
}

/// Completes when the client closes the connection, unless it has sent another request.
async fn disconnected(stream: &mut Rewind) {
    let mut byte = [0];
    if let Ok(1) = stream.read(&mut byte).await {
        stream.unread(&byte);
        pending::<()>().await;
    }
}

/// Returns the shortest request whose response is framed like the response to `request`.
fn placeholder(request: &Request<Incoming>) -> Vec<u8> {
    let mut head = format!("{} / {:?}\r\n", request.method(), request.version()).into_bytes();
    for value in request.headers().get_all(CONNECTION) {
        head.extend([b"connection: ", value.as_bytes(), b"\r\n"].concat());
    }
    head.extend(b"\r\n");
    head
}

impl Shared {
    fn exchange(&self) -> MutexGuard<'_, Exchange> {
        self.exchange.lock()
    }

    fn call(&self, request: Request<Incoming>) -> impl Future<Output = Result<Response, Infallible>> + Send {
        let mut exchange = self.exchange();
        exchange.has_request = true;
        if let Some(response) = exchange.response.take() {
            return Either::Left(Either::Left(ready(Ok(*response))));
        }
        let has_body = !request.body().is_end_stream();
        if is_wait(&request) && !has_body {
            let placeholder = placeholder(&request);
            let response = Box::pin(self.server.call_http(request, &self.connection));
            exchange.parked = Some(Parked { placeholder, response });
            return Either::Left(Either::Right(pending()));
        }
        Either::Right(self.server.call_http(request, &self.connection).map(move |mut response| {
            if has_body
                && response.status().as_u16() >= 400
                && response.extensions().get::<BodyRead>().is_none()
            {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                self.exchange().has_unread_body = true;
            } else if self.connection.predates_pause(&self.server.clock) {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response)
        }))
    }
}
