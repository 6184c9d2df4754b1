//! The part of eraft's simulator that needs no node: invariants, random schedulers for the pure Raft core and the shard
//! state machines, and models for the model checker. The `eraft-sim` crate re-exports these modules.

pub mod core;
#[doc(hidden)]
pub mod counterexample;
pub mod coverage;
pub mod cpu;
pub mod invariants;
pub mod model;
pub mod outcome;
#[doc(hidden)] // shared with eraft-sim
pub mod reference;
pub mod shards;

#[doc(inline)]
pub use eraft_testbed_core::{digest, trace};
