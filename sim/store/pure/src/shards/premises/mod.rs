//! Checks the individual rules of migration and of the controllers on every entry.
//!
//! `judge.rs` detects the consequences of a bug, such as two owners or a lost shard. This module checks the steps that
//! rule them out. It also tries commands that must be rejected in the current state, without applying their writes, so
//! that the run is unaffected.

/// Returns a violation of `$oracle` unless the condition holds.
macro_rules! require {
    ($holds:expr, $oracle:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(($oracle, format!($($message)+)));
        }
    };
}

pub(super) mod controllers;
mod guards;
mod live;
pub(super) mod migration;
#[cfg(test)]
mod tests;
