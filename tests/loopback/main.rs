//! Tests of nodes on loopback, several in one process and most of them in memory: the whole replica from end to end.
//!
//! - [`serve`]: three nodes serve and agree; single calls without a stream.
//! - [`builder`]: a custom state machine on nodes from the public builder.
//! - [`protocol_page`]: the numbers in the session protocol's documentation.
//! - [`client`]: how a client treats the nodes.
//! - [`silent`]: what a client does about a connection that has gone silent.
//! - [`lists`]: nodes that are started with another list of addresses.
//! - [`copies`]: nodes that are started on copies of data directories.
//! - [`snapshot`]: a follower that has lost everything, with a crash at each step of getting it back.
//! - [`rebuild`]: a follower whose state is damaged, on LevelDB.
//! - [`quiet`]: the cost of a cluster without clients, and of a dead peer.
#![cfg(not(madsim))]

mod builder;
mod client;
#[path = "../common/mod.rs"]
mod common;
mod copies;
mod lists;
mod nodes;
mod protocol_page;
mod quiet;
mod rebuild;
mod serve;
mod silent;
mod snapshot;
mod volume;
