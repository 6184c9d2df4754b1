//! The error type that all operations share.

use eraft_base::errors::{ErrorCode, for_display};
use eraft_client::{Outcome, Refused};

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The cluster or a safety check rejected the operation. Retrying does not help.
    Refused,
    /// An option, a path or the contents of an input file are invalid.
    InvalidInput,
    /// The cluster or a locked file was unavailable, and the request was not executed. It is safe to retry.
    Unavailable,
    /// The request may have been executed, or may be executed later.
    OutcomeUnknown,
    /// A backup is corrupt or incomplete.
    Corrupt,
    /// A file could not be written, for example because the disk is full.
    WriteFailed,
    /// A bug in eraft.
    Internal,
}

/// The reason why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Error {
    /// The category. Programs should match on this field and never on the message.
    pub kind: ErrorKind,
    /// One line for an operator, with the operation, the cause and the fix. Options are called by the names of their
    /// command-line flags. The wording may change between releases.
    pub message: String,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    pub(crate) fn invalid_input(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidInput, message)
    }

    /// Creates the error for a path that the caller supplied and that cannot be used.
    pub(crate) fn from_io(action: impl std::fmt::Display, error: &std::io::Error) -> Self {
        Self::invalid_input(format!("{action}: {error}"))
    }
}

/// Tells the user what to do about a request that was not executed, but may succeed later.
pub fn advice_if_unavailable(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::DiskSpaceLow => "free up disk space on those nodes, or delete keys",
        ErrorCode::QuotaExceeded => "delete keys, or raise --quota",
        _ => "check `eraft status` or increase --timeout",
    }
}

/// Converts the outcome of a client request to a result. `what` names the request, and `look` tells the operator how
/// to find out whether it was executed.
pub fn outcome<T>(what: &str, outcome: Outcome<T>, look: &str) -> Result<T, Error> {
    match outcome {
        Outcome::Ok(value) => Ok(value),
        Outcome::Refused(Refused { unavailable: false, detail, .. }) => {
            Err(Error::new(ErrorKind::Refused, format!("{what}: refused: {}", for_display(&detail))))
        }
        Outcome::Refused(refused) => Err(Error::new(
            ErrorKind::Unavailable,
            format!(
                "{what}: not executed: {}; {}",
                for_display(&refused.detail),
                advice_if_unavailable(refused.code())
            ),
        )),
        Outcome::Unknown(detail) => Err(Error::new(
            ErrorKind::OutcomeUnknown,
            format!(
                "{what}: outcome unknown: {}; it may have been executed, so {look} before trying again",
                for_display(&detail)
            ),
        )),
    }
}
