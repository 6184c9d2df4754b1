//! eraft: a sharded, strongly consistent key-value store on Raft, whose code runs in two worlds: for real, on tokio,
//! tonic and LevelDB, and in a deterministic simulator.
//!
//! A node in memory, and a client that writes and reads:
//!
//! ```
//! use eraft::client::{Client, ClientOptions, Outcome};
//! use eraft::machine::kv::KvMachine;
//! use eraft::process;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let nodes = process::serve_in_memory(KvMachine::default(), 1).await?;
//!     let client = Client::new(ClientOptions::new(nodes), process::surroundings("client")?, None);
//!     assert_eq!(client.put("greeting".into(), "hello".into()).await, Outcome::Ok(()));
//!     assert_eq!(client.get("greeting".into()).await, Outcome::Ok(Some("hello".into())));
//!     Ok(())
//! }
//! ```
//!
//! The parts, in layers: each uses only those above it. Up to [`machine`] the code is pure; it knows neither clock, nor
//! randomness, nor disk.
//!
//! | module | what |
//! |---|---|
//! | [`types`], [`addresses`], [`proto`], [`mutants`] | ids, lists of addresses, messages, names of planted bugs |
//! | [`raft`] | the protocol: a function from inputs to effects |
//! | [`machine`] | what is replicated: the store, its shards, the controllers' configs, [a machine of your own] |
//! | [`mod@env`] | what a node gets from its world: clock, links to others, randomness, observers |
//! | [`storage`] | stores: LevelDB, memory, and the suite that every store passes |
//! | [`replica`] | the shell round the core: its loop, its log and state, snapshots, streams to peers |
//! | [`client`], [`history`] | clients, and what they record for the checker |
//! | [`service`] | what clients reach: [a node](service::node), and the worker that moves shards |
//! | [`process`] | a node as a process: logs, signals, the admin port |
//! | [`cli`] | the commands of `eraft` |
//!
//! `examples/` has a program for the client and one for a machine of your own. The simulator is the package
//! `eraft-sim`; the checker for histories is `eraft-checker`, which needs nothing of this library.
//!
//! Public names stay from release to release. Enums gain variants, and messages and options gain fields: match with `_`, and
//! build with `..Default::default()`.
//!
//! [a machine of your own]: machine::application

pub mod addresses;
#[cfg(not(madsim))]
pub mod cli;
pub mod client;
pub mod env;
pub mod history;
pub mod machine;
pub mod mutants;
mod old_names; // earlier paths that still work, such as `eraft::observe` for `env::observe`
#[cfg(not(madsim))]
pub mod process;
pub mod raft;
pub mod replica;
pub mod service;
pub mod storage;
pub mod types;

#[doc(hidden)]
pub use old_names::*;

/// Generated from `proto/`: messages and services.
#[allow(missing_docs, clippy::all, rust_2018_idioms)]
pub mod proto {
    /// Defines the module of one package. The generated code refers to other packages by relative paths, so the modules
    /// must be nested as deeply as the package's name.
    macro_rules! package {
        ($(#[$doc:meta])* $name:ident = $package:literal $(, $old_names:path)?) => {
            $(#[$doc])*
            pub mod $name {
                pub use v1::*;
                pub mod v1 {
                    $(#[doc(hidden)] pub use $old_names::*;)?
                    tonic::include_proto!($package);
                }
            }
        };
    }

    package!(
        /// Raft's wire and disk formats.
        raft = "eraft.raft.v1"
    );
    package!(
        /// The key-value store's commands and records, and the client protocol of all services.
        kv = "eraft.kv.v1"
    );
    package!(
        /// The configuration service's commands and records.
        ctrler = "eraft.ctrler.v1"
    );
    package!(
        /// The sharded store's commands, records and messages between groups.
        shardkv = "eraft.shardkv.v1", crate::old_names::messages
    );
    package!(
        /// The requests of operators to a node.
        admin = "eraft.admin.v1"
    );
    package!(
        /// Users' keys as a stream, and as a backup's file holds them.
        backup = "eraft.backup.v1"
    );
}
