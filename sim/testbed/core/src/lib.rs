//! The tools of `eraft-testbed` that work with any deterministic simulator.
//!
//! A simulator implements [`Subject`]: it generates a plan from a seed, and runs a plan. This crate adds [`campaign`]s and
//! their [`results`] log, [`digest`]s and [`trace`]s, the [`comparison`] of two runs, [`shrink`]ing, artifact [`files`],
//! [`timeline`]s and [`ci`] reports.
//!
//! To test a protocol or a service, depend on `eraft-testbed`, which contains the simulators and re-exports this crate. Depend
//! on this crate alone if your simulator overrides libc functions itself, as madsim does.

pub mod campaign;
pub mod ci;
pub mod comparison;
pub mod digest;
pub mod failure;
pub mod files;
pub mod output;
pub mod panics;
pub mod parallel;
pub mod plural;
pub mod results;
pub mod seeds;
pub mod shrink;
mod subject;
pub mod timeline;
pub mod trace;
pub mod verdict;

pub use subject::{Case, RunError, RunResult, Subject};
