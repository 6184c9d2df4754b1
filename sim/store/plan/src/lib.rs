//! The description of a simulated run: scenarios, the plans that seeds generate from them and timeline labels. The
//! `eraft-sim` crate re-exports these modules.

#[doc(hidden)] // shared with eraft-sim
pub mod invocation;
pub mod partition;
pub mod scenario;
pub mod scene;
pub mod schedule;

#[cfg(test)]
use eraft_sim_pure::invariants;
use eraft_testbed_core::plural;
