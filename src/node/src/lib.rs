//! An eraft node: a replica of a state machine, the services that it offers, and the process around it.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
//!
//! Each module uses only those listed before it. Applications use them through the `eraft` crate.
//!
//! | Module | Contents |
//! |---|---|
//! | [`replica`] | The I/O shell around the Raft core: event loop, persistence, snapshots, peer streams |
//! | [`service`] | Client-facing services: [a node](service::node) and the shard migration worker |
//! | `process` | Running a node as a process: logging, signals, the admin port. Not part of simulation builds |
#![allow(missing_docs, reason = "the crate is internal")]

pub mod observe;
#[cfg(not(madsim))]
pub mod process;
#[cfg(madsim)]
#[path = "process/simulated.rs"]
pub mod process;
pub mod replica;
pub mod service;
