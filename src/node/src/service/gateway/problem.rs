//! The errors of the HTTP and typed gRPC APIs.

use eraft_base::errors::{ErrorCode, for_display};
use eraft_client::Error;

/// The class of a [`Problem`], which determines its HTTP or gRPC status. Only [`Class::Unknown`] allows that the request changed
/// anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The request is malformed.
    Invalid,
    /// The caller is not authorized.
    Forbidden,
    /// The condition of a write did not hold, or a lease or the events after a cursor no longer exist.
    ConditionFailed,
    /// The key or value exceeds its limit.
    TooLarge,
    /// The idempotency key belongs to a different request.
    IdempotencyKeyReused,
    /// A rate or concurrency limit was reached. The caller should retry after a pause.
    Overloaded,
    /// The group has reached its quota or is low on disk space.
    Full,
    /// The cluster did not execute the request.
    Unavailable,
    /// The write may have taken effect, or may still take effect.
    Unknown,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct Problem {
    pub class: Class,
    pub code: ErrorCode,
    /// The cause and, where possible, the fix, for people.
    pub detail: String,
}

impl Problem {
    pub fn new(class: Class, code: ErrorCode, detail: impl Into<String>) -> Self {
        Self { class, code, detail: detail.into() }
    }

    /// The problem of a malformed request.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(Class::Invalid, ErrorCode::InvalidRequest, detail)
    }

    /// The problem of a caller that failed the role check with the message `detail`.
    pub fn forbidden(detail: String) -> Self {
        Self::new(
            Class::Forbidden,
            ErrorCode::from_message(&detail).unwrap_or(ErrorCode::PermissionDenied),
            detail,
        )
    }

    /// The problem of a connection that exceeds the server's limit.
    pub fn too_many_connections(detail: String) -> Self {
        Self::new(Class::Overloaded, ErrorCode::TooManyConnections, detail)
    }

    /// The problem of a read whose result does not fit into the memory for unsent responses.
    pub fn no_room_for_response() -> Self {
        Self::new(Class::Overloaded, ErrorCode::Overloaded, crate::service::admission::unsent::NO_ROOM)
    }

    /// Like [`Self::no_room_for_response`], for a transaction, which has already been executed.
    #[cfg(not(madsim))]
    pub(crate) fn no_room_for_results() -> Self {
        let detail = "the transaction's results were dropped, because clients have not read this node's earlier responses; \
                      repeat it with the same idempotency key";
        Self::new(Class::Unknown, ErrorCode::OutcomeUnknown, detail)
    }

    /// The problem that ends a watch when the server shuts down.
    pub fn shutting_down() -> Self {
        let detail = "this server is shutting down; repeat the request at another one";
        Self::new(Class::Unavailable, ErrorCode::NodeUnavailable, detail)
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let (code, detail) = (error.code(), for_display(error.message()));
        let class = match code {
            _ if !matches!(error, Error::NotExecuted { .. }) => Class::Unknown,
            ErrorCode::InvalidRequest => Class::Invalid,
            ErrorCode::LeaseNotFound | ErrorCode::KeyLeased | ErrorCode::EventsGone => Class::ConditionFailed,
            ErrorCode::IdempotencyKeyReused => Class::IdempotencyKeyReused,
            ErrorCode::KeyTooLarge
            | ErrorCode::ValueTooLarge
            | ErrorCode::RequestTooLarge
            | ErrorCode::ReplyTooLarge => Class::TooLarge,
            ErrorCode::Overloaded | ErrorCode::RateLimited | ErrorCode::TooManySessions => Class::Overloaded,
            ErrorCode::QuotaExceeded | ErrorCode::DiskSpaceLow | ErrorCode::TooManyLeases => Class::Full,
            // This includes authorization errors between nodes, which are not the caller's fault.
            _ => Class::Unavailable,
        };
        Self::new(class, code, detail)
    }
}
