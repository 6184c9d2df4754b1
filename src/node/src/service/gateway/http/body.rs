//! Reads a request's body, within the limits for size and time.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{CONTENT_ENCODING, CONTENT_RANGE, EXPECT, TRANSFER_ENCODING};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Version};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http_body_util::BodyExt as _;

use super::rejection::Rejection;
use crate::service::gateway::{Admitted, Problem};
use eraft_base::errors::ErrorCode;
use eraft_env::timers::Clock;

/// A body must arrive within this time, plus one second for every [`BYTES_PER_SECOND_MIN`] that have arrived.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: usize = 16 << 10;

/// The body of a rejected request is discarded if it has at most this size and arrives within [`DISCARD_TIMEOUT`]. That
/// is cheaper than a new connection.
const DISCARD_BYTES_MAX: u64 = 64 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);

/// After rejecting a request, the server discards the rest of its body for at most this long. Closing the connection or
/// the HTTP/2 stream earlier would reset it, and a client that is still sending could lose the response.
pub(crate) const LINGER_MAX: Duration = Duration::from_secs(10);

/// Marks an error response to a request whose body was read completely, so that the connection can be reused.
#[derive(Clone, Copy)]
pub(crate) struct BodyRead;

/// Rejects a request whose body is not the value itself.
pub(super) fn check_encoding(headers: &HeaderMap) -> Result<(), Rejection> {
    for (name, plain) in [(CONTENT_ENCODING, "identity"), (TRANSFER_ENCODING, "chunked")] {
        let mut values = headers.get_all(&name).into_iter();
        if let Some(value) = values.find(|value| !value.as_bytes().eq_ignore_ascii_case(plain.as_bytes())) {
            let detail = format!(
                "{name}: {value:?} is not supported, because values are stored as they are sent; send the value without \
                 this header"
            );
            return Err(Rejection::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                ErrorCode::UnsupportedEncoding,
                detail,
            ));
        }
    }
    if headers.contains_key(CONTENT_RANGE) {
        return Err(Problem::invalid(
            "content-range: partial writes are not supported; send the whole value",
        )
        .into());
    }
    Ok(())
}

/// Admits a request with `parse_head`, and then reads its body. `reserve` checks the body's size whenever that grows.
#[allow(clippy::result_large_err, reason = "the error is the handler's response")]
pub(super) async fn receive<T>(
    request: Request,
    parse_head: impl FnOnce(Parts, &Body) -> Result<(Admitted, T), Rejection>,
    reserve: impl Fn(&mut Admitted, u64) -> Result<(), Problem>,
    clock: &Clock,
) -> Result<(Admitted, T, Bytes), Response> {
    let (parts, mut body) = request.into_parts();
    let (is_small, version) = (is_worth_discarding(&parts.headers, &body), parts.version);
    let before_body = |rejection: Rejection, body| {
        linger(body, version, clock);
        rejection.into_response()
    };
    let (mut admitted, head) = match parse_head(parts, &body) {
        Ok(parsed) => parsed,
        Err(rejection) => {
            let is_read = is_small && discard(&mut body, clock).await;
            return Err(if is_read { after_body(rejection) } else { before_body(rejection, body) });
        }
    };
    match read(&mut body, |bytes| reserve(&mut admitted, bytes), clock).await {
        Ok(bytes) => Ok((admitted, head, bytes)),
        Err(rejection) => Err(before_body(rejection, body)),
    }
}

/// The response to a request that failed after its body was read.
pub(super) fn after_body(rejection: Rejection) -> Response {
    let mut response = rejection.into_response();
    response.extensions_mut().insert(BodyRead);
    response
}

/// Reads the whole body. A body without a declared length is rejected as soon as it exceeds the limit.
async fn read(
    body: &mut Body,
    mut reserve: impl FnMut(u64) -> Result<(), Problem>,
    clock: &Clock,
) -> Result<Bytes, Rejection> {
    let mut value = Vec::with_capacity(body.size_hint().lower().min(DISCARD_BYTES_MAX) as usize);
    let start = clock.now();
    while !body.is_end_stream() {
        let allowed = BODY_TIMEOUT + Duration::from_secs((value.len() / BYTES_PER_SECOND_MIN) as u64);
        let Some(frame) = clock.within(start.after(allowed).since(clock.now()), body.frame()).await else {
            let detail = format!(
                "only {} bytes of the body arrived within {allowed:?}; nothing was written",
                value.len()
            );
            return Err(Rejection::new(StatusCode::REQUEST_TIMEOUT, ErrorCode::RequestTimeout, detail));
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| Problem::invalid(format!("cannot read the body: {error}")))?;
        if let Some(data) = frame.data_ref() {
            reserve((value.len() + data.len()) as u64)?;
            value.extend_from_slice(data);
        }
    }
    Ok(value.into())
}

/// Whether the client sends a small body without waiting for `100 Continue`.
fn is_worth_discarding(headers: &HeaderMap, body: &Body) -> bool {
    !headers.contains_key(EXPECT) && body.size_hint().exact().is_some_and(|bytes| bytes <= DISCARD_BYTES_MAX)
}

/// Discards the rest of a rejected HTTP/2 body in the background. For HTTP/1, the listener does that and then closes the
/// connection.
fn linger(mut body: Body, version: Version, clock: &Clock) {
    if version == Version::HTTP_2 && !body.is_end_stream() {
        tokio::spawn(clock.timeout(LINGER_MAX, async move { while let Some(Ok(_)) = body.frame().await {} }));
    }
}

/// Discards the body. Returns whether it has ended.
async fn discard(body: &mut Body, clock: &Clock) -> bool {
    clock.timeout(DISCARD_TIMEOUT, body.collect()).await.is_some_and(|collected| collected.is_ok())
}
