//! The deterministic simulator of eraft: a whole cluster in one thread, with seeded faults.
//!
//! A [`scenario`] and a seed generate a [`schedule::Plan`]. The simulator executes the plan inside madsim, and oracles
//! check the run. The same plan and seed always produce the same digest.
//!
//! The simulator has three parts. `eraft-testbed-core` has the general tools: campaigns, digests, shrinking and timelines.
//! `eraft-sim-pure` has the invariants and the schedulers that need no node. This crate has the simulated cluster, its
//! scenarios and the commands.

pub mod artifact;
#[cfg(madsim)]
pub mod buggify;
#[cfg(madsim)]
pub mod cli;
pub mod comparison;
pub mod corpus;
#[cfg(madsim)]
pub mod disk;
pub mod explain;
mod failed_write;
pub mod forever;
pub mod fuzz;
pub mod mutants;
#[cfg(madsim)]
pub mod net;
#[cfg(madsim)]
pub mod observer;
pub mod partition;
mod recorded;
pub mod runner;
pub mod scenario;
pub mod scene;
pub mod schedule;
#[doc(hidden)]
pub mod script;
pub mod shrink;
#[cfg(madsim)]
pub mod timing;
pub mod words;
#[cfg(madsim)]
pub mod world;

#[doc(inline)]
pub use eraft_sim_pure::{core, coverage, digest, invariants, model, outcome, shards, trace};
use eraft_testbed_core::plural;
#[doc(inline)]
pub use eraft_testbed_core::{failure, parallel};
pub use scenario::oracles;
#[cfg(madsim)]
pub use world::workload;

/// [`scenario::places`] under the path that it had in earlier versions.
pub mod places {
    pub use crate::scenario::places::*;

    /// As [`Configuration::names`](crate::schedule::Configuration::names).
    pub fn names(configuration: &crate::schedule::Configuration) -> (Vec<String>, Vec<String>) {
        configuration.names()
    }
}
