//! The description of a simulated run: scenarios, the plans that seeds generate from them and timeline labels. The
//! `eraft-sim` crate re-exports these modules.
//!
//! This crate is internal to eraft. Its API may change in any release.
#![allow(missing_docs, reason = "the crate is internal")]

pub mod partition;
pub mod scenario;
pub mod scene;
pub mod schedule;

#[cfg(test)]
use eraft_sim_pure::invariants;
pub use eraft_sim_pure::invocation;
use eraft_testbed_core::plural;
