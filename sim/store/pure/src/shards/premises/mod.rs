//! Checks the individual rules of migration and of the controllers on every entry.
//!
//! `judge.rs` detects the consequences of a bug, such as two owners or a lost shard. This module checks the steps that
//! rule them out. It also tries commands that must be rejected in the current state, without applying their writes, so
//! that the run is unaffected.

pub(super) mod controllers;
mod guards;
mod live;
pub(super) mod migration;
pub(super) mod mirror;
#[cfg(test)]
mod tests;
