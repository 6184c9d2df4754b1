//! The handlers that read and write one key.
//!
//! A handler copies what it needs out of the request and drops the request before it waits, because the URL and the
//! headers keep the connection's read buffer alive.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;

use super::body::{self, BodyRead};
use super::rejection::Rejection;
use super::{Api, headers, url};
use crate::service::gateway::{Admitted, Change, Class, ETag, Problem, Tags, Waited, Write};
use eraft_base::errors::ErrorCode;

const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// A parsed `GET` or `HEAD` request.
struct Read {
    key: Bytes,
    stale: bool,
    wait: Option<Duration>,
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

fn parse_read(api: &Api, request: Request) -> Result<(Admitted, Read), Problem> {
    let (Parts { uri, headers, mut extensions, .. }, _) = request.into_parts();
    let admitted = api.admit("get", &headers, &mut extensions)?;
    let [stale, wait] = url::parameters(uri.query(), ["stale", "wait"])?;
    let read = Read {
        key: url::key(uri.path())?,
        stale: stale.map_or(Ok(false), |stale| url::switch("stale", &stale))?,
        wait: wait.map(|wait| url::duration("wait", &wait)).transpose()?,
        if_match: headers::if_match(&headers)?,
        if_none_match: headers::if_none_match(&headers)?,
    };
    if read.stale && read.wait.is_some() {
        return Err(Problem::invalid(
            "stale and wait cannot be combined, because a wait reads from the leader",
        ));
    }
    Ok((admitted, read))
}

pub(super) async fn get(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Rejection> {
    let (admitted, Read { key, stale, wait, if_match, if_none_match }) = parse_read(&api, request)?;
    // The two futures are boxed separately, so that a waiting request does not pay for the larger one.
    let value = match wait {
        None => Box::pin(admitted.get(key, stale)).await?,
        Some(wait) => match Box::pin(admitted.wait(key, if_none_match.clone(), wait)).await? {
            Waited::Changed(value) => value,
            Waited::Unchanged(Some(tag)) => return Ok(empty(StatusCode::NOT_MODIFIED, Some(tag))),
            Waited::Unchanged(None) => None,
        },
    };
    let value = value.ok_or_else(Rejection::missing_key)?;
    let tag = ETag::of(&value);
    if if_match.is_some_and(|tags| !tags.contains(Some(tag))) {
        let detail = "the key's current value does not match If-Match";
        return Err(Problem::new(Class::ConditionFailed, ErrorCode::ConditionFailed, detail).into());
    }
    if if_none_match.is_some_and(|tags| tags.contains(Some(tag))) {
        return Ok(empty(StatusCode::NOT_MODIFIED, Some(tag)));
    }
    let mut response = Response::new(Body::from(value));
    // `finish` and axum add three more headers.
    response.headers_mut().reserve(7);
    response.headers_mut().extend([
        (ETAG, headers::etag(tag)),
        (CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")),
        (CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox")),
        (RESOURCE_POLICY, HeaderValue::from_static("same-origin")),
    ]);
    Ok(response)
}

pub(super) async fn put(State(api): State<Arc<Api>>, request: Request) -> Response {
    write(&api, "put", request, Change::Put).await
}

pub(super) async fn append(State(api): State<Arc<Api>>, request: Request) -> Response {
    write(&api, "append", request, Change::Append).await
}

pub(super) async fn delete(State(api): State<Arc<Api>>, request: Request) -> Response {
    write(&api, "delete", request, |_| Change::Delete).await
}

/// Admits a write and parses everything except its body. The returned write has no value yet.
fn parse_write(
    api: &Api,
    operation: &'static str,
    parts: Parts,
    body: &Body,
) -> Result<(Admitted, Write), Rejection> {
    let Parts { uri, headers, mut extensions, .. } = parts;
    let mut admitted = api.admit(operation, &headers, &mut extensions)?;
    let [] = url::parameters(uri.query(), [])?;
    let mut write = Write::new(url::key(uri.path())?, Change::Delete);
    admitted.check_key(&write.key)?;
    write.if_match = headers::if_match(&headers)?;
    write.if_none_match = headers::if_none_match(&headers)?;
    write.idempotency_key = headers::idempotency_key(&headers)?;
    body::check_encoding(&headers)?;
    admitted.reserve(body.size_hint().lower())?;
    Ok((admitted, write))
}

async fn write(
    api: &Api,
    operation: &'static str,
    request: Request,
    change: fn(Bytes) -> Change,
) -> Response {
    let (parts, mut body) = request.into_parts();
    let (is_small, version) = (body::is_worth_discarding(&parts.headers, &body), parts.version);
    let before_body = |rejection: Rejection, body| {
        body::linger(body, version, &api.clock);
        rejection.into_response()
    };
    let (mut admitted, mut write) = match parse_write(api, operation, parts, &body) {
        Ok(parsed) => parsed,
        Err(rejection) => {
            let is_read = is_small && body::discard(&mut body, &api.clock).await;
            return if is_read { after_body(rejection) } else { before_body(rejection, body) };
        }
    };
    write.change = match body::read(&mut body, &mut admitted, &api.clock).await {
        Ok(value) => change(value),
        Err(rejection) => return before_body(rejection, body),
    };
    let tag = if let Change::Put(value) = &write.change { Some(ETag::of(value)) } else { None };
    match Box::pin(admitted.write(write)).await {
        Ok(true) => empty(StatusCode::NO_CONTENT, tag),
        Ok(false) => after_body(Rejection::missing_key()),
        Err(problem) => after_body(problem.into()),
    }
}

/// The response to a request that failed after its body was read.
fn after_body(rejection: Rejection) -> Response {
    let mut response = rejection.into_response();
    response.extensions_mut().insert(BodyRead);
    response
}

fn empty(status: StatusCode, tag: Option<ETag>) -> Response {
    let mut response = status.into_response();
    response.headers_mut().extend(tag.map(|tag| (ETAG, headers::etag(tag))));
    response
}
