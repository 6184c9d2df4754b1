//! Tests of a sharded store in one process on loopback, in memory: three controllers and groups of three.
//!
//! - [`moves`]: shards go from group to group under load, with their sessions, and leave nothing behind.
//! - `large`: a large shard moves between processes, in bounded memory.
//! - [`hung`]: a server that takes requests and never answers delays only its own shards, and costs no processor time.
//! - [`faults`]: a source that is gone, a group that comes back, and a store without clients.
//! - [`store`]: the `Store` API, on sharded and unsharded clusters.
//! - [`transactions`]: its transactions, leases, locks and prefix watches.
#![cfg(not(madsim))]

mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod faults;
mod hung;
#[cfg(target_os = "linux")]
mod large;
mod load;
mod moves;
mod store;
mod transactions;
