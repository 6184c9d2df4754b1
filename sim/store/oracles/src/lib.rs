//! The oracles that observe the events of a simulated cluster. The `eraft-sim` crate re-exports this module.
#![cfg(madsim)]

pub mod observer;

use eraft_sim_plan::{scenario, scene, schedule};
use eraft_sim_pure::{coverage, digest, invariants, outcome, reference, trace};
