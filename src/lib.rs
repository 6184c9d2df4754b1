//! eraft is a sharded, linearizable key-value store built on Raft. The same code runs in production, on
//! tokio, tonic and LevelDB, and in a deterministic simulator.
//!
//! This example starts an in-memory node, then writes and reads a key:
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
//! The modules are layered: each uses only those listed above it. The layers up to and including [`machine`]
//! are pure, with no access to clocks, randomness or disks.
//!
//! | Module | Contents |
//! |---|---|
//! | [`types`], [`addresses`], [`proto`], [`mutants`] | IDs, address lists, protobuf messages, test mutants |
//! | [`raft`] | The Raft protocol, as a function from inputs to effects |
//! | [`machine`] | State machines: key-value store, shards, controller, [custom state machines] |
//! | [`mod@env`] | A node's environment: clock, peer connections, randomness, observers |
//! | [`storage`] | Storage engines (LevelDB, in-memory) and their conformance test suite |
//! | [`replica`] | The I/O shell around the core: event loop, persistence, snapshots, peer streams |
//! | [`client`], [`history`] | The client, and history recording for the linearizability checker |
//! | [`service`] | Client-facing services: [a node](service::node) and the shard migration worker |
//! | [`process`] | Running a node as a process: logging, signals, the admin port |
//! | [`cli`] | The `eraft` command line |
//!
//! `examples/` shows how to use the client and how to replicate a custom state machine. The simulator is the
//! `eraft-sim` package. The linearizability checker is `eraft-checker`, which does not depend on this
//! library.
//!
//! # Compatibility
//!
//! Public names are stable across releases. The generated types in [`proto`] may gain fields and variants, so
//! build those messages with `..Default::default()` and match their enums with a `_` arm. Other structs may
//! not implement `Default`: create them with their constructor, such as [`client::ClientOptions::new`], and
//! then set the fields you need.
//!
//! [custom state machines]: machine::application

pub mod addresses;
#[cfg(not(madsim))]
pub mod cli;
pub mod client;
pub mod env;
mod fencing;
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
#[doc(hidden)] // shared with the simulator and the torture tool
pub mod untrusted;

#[doc(hidden)]
pub use old_names::*;

/// Protobuf messages and gRPC services, generated from `proto/`.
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
        /// The administration API of a node.
        admin = "eraft.admin.v1"
    );
    package!(
        /// The format of user keys in backup streams and backup files.
        backup = "eraft.backup.v1"
    );
}
