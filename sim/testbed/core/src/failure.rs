//! The error type of commands.

use crate::RunError;
use crate::files::ArtifactError;

/// Why a command did not do what it was asked for.
#[derive(Debug)]
pub struct Failure {
    /// The exit code, on which scripts rely.
    pub code: u8,
    /// What happened, why, and what to do.
    pub message: String,
}

impl Failure {
    /// The caller's input is wrong.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { code: 2, message: message.into() }
    }

    /// The tool itself failed, or its machine.
    pub fn internal(message: impl Into<String>) -> Self {
        Self { code: 70, message: message.into() }
    }
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Internal(_) => Self::internal(error.to_string()),
            RunError::Trace { .. } => Self::usage(error.to_string()),
        }
    }
}

impl From<ArtifactError> for Failure {
    fn from(error: ArtifactError) -> Self {
        Self::usage(error.to_string())
    }
}

/// I/O errors without a path come from writing to standard output.
impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::internal(format!("standard output: {error}"))
    }
}
