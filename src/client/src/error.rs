//! The errors of [`Store`](crate::store::Store).

use crate::{ErrorCode, Outcome};
use eraft_base::errors::for_display;

/// The reason why an operation failed. The variant says whether a write may have taken effect.
///
/// ```no_run
/// # async fn example(store: eraft_client::Store) {
/// use eraft_client::{Error, ErrorCode};
///
/// match store.append("log", "one more line").await {
///     Ok(()) => println!("appended"),
///     Err(Error::NotExecuted { code: ErrorCode::ValueTooLarge, .. }) => println!("start a new key"),
///     Err(error @ Error::NotExecuted { .. }) => println!("safe to repeat: {error}"),
///     Err(error) => println!("repeating the append could apply it twice: {error}"),
/// }
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The operation was certainly not executed. Every failed read has this error.
    #[error("not executed: {message}")]
    #[non_exhaustive]
    NotExecuted {
        /// The machine-readable cause.
        code: ErrorCode,
        /// Whether the same operation may succeed later.
        is_retryable: bool,
        /// The cause, for people.
        message: String,
    },
    /// The write may have taken effect, or may still take effect. Repeating it can execute it twice.
    #[error("outcome unknown: {message}")]
    #[non_exhaustive]
    Unknown {
        /// The cause, for people.
        message: String,
    },
}

impl Error {
    /// Returns the machine-readable cause.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotExecuted { code, .. } => *code,
            Self::Unknown { .. } => ErrorCode::OutcomeUnknown,
        }
    }

    /// Whether the operation was not executed and may succeed if it is repeated later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::NotExecuted { is_retryable: true, .. })
    }

    /// Returns the cause, for people.
    pub fn message(&self) -> &str {
        let (Self::NotExecuted { message, .. } | Self::Unknown { message }) = self;
        message
    }

    /// Creates the error of an operation that was not executed and would fail again.
    pub(crate) fn permanent(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::NotExecuted { code, is_retryable: false, message: message.into() }
    }

    /// Creates the error of a transaction or lease that exceeds a limit.
    pub(super) fn invalid(invalid: eraft_machine::txn::Invalid) -> Self {
        Self::permanent(invalid.code(), invalid.to_string())
    }

    /// Converts the outcome of a write.
    pub(crate) fn of_write<T>(outcome: Outcome<T>) -> Result<T, Self> {
        match outcome {
            Outcome::Ok(value) => Ok(value),
            Outcome::Refused(refused) => {
                let (code, mut message) = (refused.code(), for_display(&refused.detail).into_owned());
                if code == ErrorCode::TooManySessions {
                    message += "; Rust clients should reuse one `Store` and call `close` before they exit";
                }
                Err(Self::NotExecuted { code, is_retryable: refused.unavailable, message })
            }
            Outcome::Unknown(message) => Err(Self::Unknown { message }),
        }
    }

    /// Converts the outcome of a read, which has no effect whatever happened to it.
    pub(crate) fn of_read<T>(outcome: Outcome<T>) -> Result<T, Self> {
        Self::of_write(outcome).map_err(|error| match error {
            Self::Unknown { message } => Self::permanent(ErrorCode::Rejected, message),
            error => error,
        })
    }
}
