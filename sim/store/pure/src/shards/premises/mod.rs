//! Checks the individual rules of migration and of the controllers on every entry.
//!
//! `judge.rs` detects the consequences of a bug, such as two owners or a lost shard. This module checks the steps that
//! rule them out. It also tries commands that must be rejected in the current state, without applying their writes, so
//! that the run is unaffected.

/// Like `require!`, for the premise that `$rule` states.
macro_rules! premise {
    ($holds:expr, $oracle:expr, $rule:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err($crate::shards::premises::breaks($rule)(($oracle, $crate::statement!($($message)+))));
        }
    };
}

pub(super) mod controllers;
mod guards;
mod live;
pub(super) mod migration;
pub(super) mod mirror;
#[cfg(test)]
mod tests;

use super::Broken;

/// The rule that a group breaks if it fails to apply an entry.
const READABLE: &str = "a group can read everything that it has written to its state store";

/// Marks a violation as one of the premise `rule`.
fn breaks(rule: &'static str) -> impl Fn(Broken) -> Broken {
    move |(oracle, statement)| (oracle, statement.premise().rule(rule))
}
