//! The part of eraft's simulator that needs no node: invariants, random schedulers for the pure Raft core and the shard
//! state machines, and models for the model checker. The `eraft-sim` crate re-exports these modules.

/// Returns a violation of `$oracle` unless the condition holds. The other arguments are those of [`statement!`].
macro_rules! require {
    ($holds:expr, $oracle:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(($oracle, $crate::statement!($($message)+)));
        }
    };
}

#[doc(hidden)] // shared with the other crates of the simulator
pub mod allowances;
#[doc(hidden)] // shared with the other crates of the simulator
pub mod assumptions;
pub mod core;
#[doc(hidden)]
pub mod counterexample;
pub mod coverage;
pub mod cpu;
#[doc(hidden)] // shared with the other crates of the simulator
pub mod diagnosis;
#[doc(hidden)] // shared with the other crates of the simulator
pub mod exemptions;
pub mod invariants;
#[doc(hidden)] // shared with the other crates of the simulator
pub mod invocation;
pub mod model;
#[doc(hidden)] // shared with eraft-sim
pub mod oracle_classes;
pub mod oracles;
pub mod outcome;
pub mod places;
#[doc(hidden)] // shared with eraft-sim
pub mod reference;
#[doc(hidden)] // shared with eraft-sim
pub mod scheduler;
#[doc(hidden)] // shared with eraft-sim
pub mod scope;
pub mod shards;
#[doc(hidden)] // shared with the other crates of the simulator
pub mod spelling;
#[doc(hidden)] // shared with the other crates of the simulator
pub mod timeline;
#[doc(hidden)] // a layer of the default campaign
pub mod transactions;

#[doc(inline)]
pub use eraft_testbed_core::{digest, trace};
