//! The tools that `eraft-testbed` and the store's simulator share. This crate is internal: its interface changes in any release.
//!
//! A simulator implements [`Subject`]: it generates a plan from a seed, and runs a plan. This crate adds [`campaign`]s and
//! their [`results`] log, [`digest`]s and [`trace`]s, the [`comparison`] of two runs, [`shrink`]ing, artifact [`files`],
//! [`timeline`]s and [`ci`] reports.
//!
//! It is separate from `eraft-testbed`, because that overrides the same libc functions as madsim.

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
pub mod text;
pub mod timeline;
pub mod trace;
pub mod verdict;

pub use subject::{Case, RunError, RunResult, Subject};
