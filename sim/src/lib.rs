//! The deterministic simulator of eraft: a whole cluster in one thread, with seeded faults.
//!
//! A [`scenario`] and a seed generate a [`schedule::Plan`]. The simulator executes the plan inside madsim, and oracles
//! check the run. The same plan and seed always produce the same digest.
//!
//! This crate injects the faults, drives the phases of a run, and has the commands. It re-exports the public modules of the crates
//! below it, which docs/internals/ARCHITECTURE.md lists.
//!
//! This crate is internal to eraft. Its API may change in any release.

pub mod artifact;
#[cfg(madsim)]
pub mod cli;
pub mod comparison;
pub mod corpus;
pub mod explain;
mod failed_write;
pub mod forever;
pub mod fuzz;
#[cfg(madsim)]
mod log_lines;
pub mod mutants;
mod quantiles;
mod recorded;
#[cfg(madsim)]
mod recurrence;
pub mod runner;
pub mod script;
pub mod shrink;
mod stored;
#[cfg(madsim)]
mod sweep;
pub mod words;
#[cfg(madsim)]
pub mod world;

#[cfg(madsim)]
#[doc(inline)]
pub use eraft_sim_cluster::{buggify, disk, net, timing};
#[cfg(madsim)]
#[doc(inline)]
pub use eraft_sim_oracles::observer;
// This dependency only enables features of others.
use eraft_sim_features as _;
#[doc(inline)]
pub use eraft_sim_plan::{partition, scenario, scene, schedule};
#[doc(inline)]
pub use eraft_sim_pure::{core, coverage, digest, invariants, model, outcome, shards, trace};
use eraft_testbed_core::plural;
#[doc(inline)]
pub use eraft_testbed_core::{failure, parallel};
pub use scenario::oracles;
#[cfg(madsim)]
pub use world::workload;
