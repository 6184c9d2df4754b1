//! The oracles that observe the events of a simulated cluster. The `eraft-sim` crate re-exports this module.
//!
//! This crate is internal to eraft. Its API may change in any release.
#![cfg(madsim)]
#![allow(missing_docs, reason = "the crate is internal")]

pub mod observer;

use eraft_sim_plan::{scenario, scene, schedule};
use eraft_sim_pure::{coverage, digest, invariants, outcome, reference, trace};
