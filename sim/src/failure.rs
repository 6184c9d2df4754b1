//! The error type of the `eraft-sim` and `eraft-torture` commands.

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
