//! The description of a simulated run: scenarios, the plans that seeds generate from them and timeline labels. The
//! `eraft-sim` crate re-exports these modules.

pub mod partition;
pub mod scenario;
pub mod scene;
pub mod schedule;

#[cfg(test)]
use eraft_sim_pure::invariants;
#[doc(hidden)] // shared with eraft-sim
pub use eraft_sim_pure::invocation;
use eraft_testbed_core::plural;
