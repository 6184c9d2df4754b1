//! A simulated cluster: its nodes, network, disks and buggify points. It knows nothing about workloads, operators or the schedule
//! of faults. The `eraft-sim` crate re-exports the public parts.
#![cfg(madsim)]

pub mod buggify;
pub mod disk;
pub mod net;
#[doc(hidden)]
pub mod reseed;
pub mod timing;
#[allow(missing_docs, reason = "only eraft-sim uses this module")]
pub mod world;

use eraft_sim_oracles::observer;
use eraft_sim_plan::{partition, scenario, scene, schedule};
use eraft_sim_pure::{invariants, outcome, reference, trace};
