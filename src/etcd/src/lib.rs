//! A server for etcd's v3 API on one Raft group. `docs/internals/DESIGN_ETCD.md` explains the design.
//!
//! The product is the `eraft-etcd` command. This library exists for its tests, simulations and benchmarks, and has no stable API.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `mvcc` | The replicated state machine: keys, revisions, events and leases. It is pure |
//! | `snapshot` | The format of snapshot files |
//! | `member` | One member's proposals, reads, watches, lease timers and background work |
//! | `api` | The gRPC, JSON and HTTP endpoints |
//! | `config`, `directory`, `ports`, `server` | etcd's flags, the data directory, the listeners, and the start and shutdown of a member |
//! | `cli` | The commands |
#![allow(missing_docs, reason = "the modules are public only for tests")]

mod api;
pub mod cli;
pub mod config;
mod directory;
mod error;
mod member;
mod mvcc;
mod ports;
pub mod proto;
pub mod server;
mod snapshot;
#[cfg(test)]
mod tests;

/// The release of etcd whose behavior this server has. Clients choose their features by it.
const ETCD_VERSION: &str = "3.5.16";
