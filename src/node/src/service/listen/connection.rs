//! Detects the protocol of an incoming connection and serves it.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Notify;

use super::direct::{self, Streams};
use super::executor::Executor;
use super::limit::{Connection, ConnectionState};
use super::paced::{Paced, RESETS_MAX};
use super::rewind::Rewind;
use super::routes::{HEAD_BYTES_MAX, Server};
use super::shutdown::Signal;
use super::timer::ConnectionTimer;
use super::{authority, grpc, http1};
use eraft_env::BoxFuture;
use eraft_env::direct::PREFACE;
use eraft_env::wire::Wire;

/// The start of the HTTP/2 connection preface. No HTTP/1 method is named `PRI`.
const HTTP2: &[u8; 4] = b"PRI ";

/// Serves a connection without an authenticator, which may be a direct stream if there are `streams`.
pub(super) async fn plain(
    mut connection: Connection,
    streams: Option<Arc<dyn Streams>>,
    server: Arc<Server>,
) -> Option<BoxFuture<()>> {
    let mut shutdown = server.shutdown.signal();
    match streams {
        Some(streams) if shutdown.or(pin!(connection.is_direct())).await?.ok()? => {
            Some(Box::pin(async move {
                shutdown
                    .or(pin!(direct::serve(connection, streams, server.clock.clone(), server.unsent.clone())))
                    .await;
            }))
        }
        _ => http(connection, server).await,
    }
}

/// Reads the first bytes of `connection`, and returns the future that serves it with HTTP/1 or HTTP/2. The protocols are
/// boxed separately, so that a connection needs only the memory of its own.
pub(super) async fn http(
    mut connection: Connection<impl Wire>,
    server: Arc<Server>,
) -> Option<BoxFuture<()>> {
    let mut shutdown = server.shutdown.signal();
    // The flush completes the authentication. A TLS caller that has selected HTTP/2 waits for the node to send first.
    shutdown.or(pin!(connection.flush())).await?.ok()?;
    let state = connection.state();
    if state.caller().is_http2() {
        return Some(Box::pin(http2(Rewind::new(Box::new(connection)), state, server, shutdown)));
    }
    let first = shutdown.or(pin!(first_bytes(&mut connection))).await?.ok()?;
    let is_http1 = is_http1(&first);
    let handshake = if is_http1 { connection.take_handshake() } else { None };
    let mut stream = Rewind::new(Box::new(connection));
    stream.unread(&first);
    Some(match is_http1 {
        true => Box::pin(http1::serve(stream, handshake, state, server, shutdown)),
        false => Box::pin(http2(stream, state, server, shutdown)),
    })
}

async fn first_bytes(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; HTTP2.len()]> {
    let mut first = [0; HTTP2.len()];
    stream.read_exact(&mut first).await?;
    Ok(first)
}

/// Whether a connection that starts with `first` uses HTTP/1. Unknown protocols go to the HTTP/2 server, because clients
/// recognize from its reply that this port does not offer TLS or direct streams.
fn is_http1(first: &[u8; HTTP2.len()]) -> bool {
    first != HTTP2
        && !PREFACE.starts_with(first)
        && (first[0].is_ascii_alphabetic() || b"\r\n".contains(&first[0]))
}

async fn http2(stream: Rewind, connection: Arc<ConnectionState>, server: Arc<Server>, mut shutdown: Signal) {
    let (interval, timeout) = server.routes.keepalive;
    let custom_filter = server.routes.custom.as_ref().and_then(|custom| custom.http2_filter);
    let stream = Rewind::new(custom_filter.unwrap_or(authority::filter)(Box::new(stream)));
    // `Paced` also hides vectored I/O, with which h2 makes a separate system call for every message of 256 bytes or more.
    let stream = Paced::new(stream);
    let burst = stream.burst.clone();
    let executor = Executor::default();
    let outdated = Notify::new();
    let service = service_fn(|request| {
        if connection.predates_pause(&server.clock) {
            outdated.notify_one();
        }
        executor.classify_next(grpc::is_cheap_call(&request) || server.routes.custom_for(&request).is_some());
        server.call(request, &connection).map(Ok::<_, Infallible>)
    });
    let mut http = pin!(
        Builder::new(executor.clone())
            .timer(ConnectionTimer(server.clock.clone()))
            .keep_alive_interval(interval)
            .keep_alive_timeout(timeout)
            .max_concurrent_streams(None)
            .max_pending_accept_reset_streams(RESETS_MAX)
            // This limit counts over the connection's whole life, and late frames of cancelled calls add to it.
            .max_local_error_reset_streams(None)
            .max_header_list_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
    );
    let serving = async {
        let ended = shutdown
            .or(pin!(select(http.as_mut(), pin!(outdated.notified()))))
            .await
            .map(|it| matches!(it, Either::Left(_)));
        if ended != Some(true) {
            http.as_mut().graceful_shutdown();
            let _ = http.await;
        }
    };
    let mut serving = pin!(executor.drive(serving));
    std::future::poll_fn(|context| {
        burst.store(0, std::sync::atomic::Ordering::Relaxed);
        serving.as_mut().poll(context)
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_detection_takes_only_http_methods_for_http1() {
        for method in
            [b"GET ", b"PUT ", b"POST", b"PATC", b"PROP", b"HEAD", b"DELE", b"OPTI", b"put ", b"\r\nGE"]
        {
            assert!(is_http1(method) && method[0] != PREFACE[0], "{}", method.escape_ascii());
        }
        for other in [HTTP2, b"eraf", b"\x16\x03\x01\x02"] {
            assert!(!is_http1(other), "{}", other.escape_ascii());
        }
    }
}
