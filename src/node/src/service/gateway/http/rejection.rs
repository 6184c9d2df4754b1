//! Error responses in the format of RFC 9457, `application/problem+json`.

use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::service::gateway::{Class, Problem};
use eraft_base::errors::ErrorCode;

/// A failed request: a [`Problem`], or an error that exists only in HTTP.
#[derive(Debug)]
pub(super) struct Rejection {
    status: StatusCode,
    code: ErrorCode,
    detail: String,
}

impl Rejection {
    pub fn new(status: StatusCode, code: ErrorCode, detail: impl Into<String>) -> Self {
        Self { status, code, detail: detail.into() }
    }

    pub fn missing_key() -> Self {
        Self::new(StatusCode::NOT_FOUND, ErrorCode::KeyNotFound, "the key does not exist")
    }

    pub fn unknown_route() -> Self {
        let detail = "this path is not part of the API; keys are at /v1/kv/{key}, and /v1/openapi.json lists all routes. \
                      gRPC calls need HTTP/2 and the content type application/grpc, and metrics are on the admin port";
        Self::new(StatusCode::NOT_FOUND, ErrorCode::RouteNotFound, detail)
    }

    pub fn wrong_method(method: &Method) -> Self {
        let detail = format!("this path does not support {method}; use a method that the Allow header lists");
        Self::new(StatusCode::METHOD_NOT_ALLOWED, ErrorCode::MethodNotAllowed, detail)
    }
}

impl From<Problem> for Rejection {
    fn from(Problem { class, code, detail }: Problem) -> Self {
        let status = match class {
            _ if code == ErrorCode::LeaseNotFound => StatusCode::NOT_FOUND,
            _ if code == ErrorCode::EventsGone => StatusCode::GONE,
            Class::Invalid => StatusCode::BAD_REQUEST,
            Class::Forbidden => StatusCode::FORBIDDEN,
            Class::ConditionFailed => StatusCode::PRECONDITION_FAILED,
            Class::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Class::IdempotencyKeyReused => StatusCode::UNPROCESSABLE_ENTITY,
            Class::Overloaded => StatusCode::TOO_MANY_REQUESTS,
            Class::Full => StatusCode::INSUFFICIENT_STORAGE,
            Class::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Class::Unknown => StatusCode::GATEWAY_TIMEOUT,
        };
        Self { status, code, detail }
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let Self { status, code, detail } = self;
        let body = json!({
            "type": format!("urn:eraft:error:{code}"),
            "title": code.as_str().replace('_', " "),
            "status": status.as_u16(),
            "detail": detail,
            "code": code,
        });
        let content_type = [(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"))];
        let mut response = (status, content_type, format!("{body}\n")).into_response();
        if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        Rejection::from(self).into_response()
    }
}
