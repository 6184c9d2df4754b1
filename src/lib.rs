//! eraft is a sharded, linearizable key-value store built on Raft. The same code runs in production, on
//! tokio, tonic and LevelDB, and in a deterministic simulator.
//!
//! This example starts an in-memory node, then writes and reads a key:
//!
//! ```
//! use eraft::machine::kv::KvMachine;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let nodes = eraft::process::serve_in_memory(KvMachine::default(), 1).await?;
//!     // For a running cluster, pass the address of any node: connect(["db1:5001"]).
//!     let store = eraft::client::connect(nodes.values()).await?;
//!     store.put("greeting", "hello").await?;
//!     assert_eq!(store.get("greeting").await?, Some("hello".into()));
//!     store.close().await;
//!     Ok(())
//! }
//! ```
//!
//! Use an [error code](errors::ErrorCode) to tell failures apart:
//!
//! ```
//! # use eraft::machine::kv::KvMachine;
//! use eraft::errors::ErrorCode;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let nodes = eraft::process::serve_in_memory(KvMachine::default(), 1).await?;
//! # let store = eraft::client::connect(nodes.values()).await?;
//! let error = store.put(vec![b'k'; 100_000], "value").await.unwrap_err();
//! assert_eq!(error.code(), ErrorCode::KeyTooLarge);
//! # Ok(())
//! # }
//! ```
//!
//! This crate re-exports smaller ones, such as `eraft-client` and `eraft-raft`, which can also be used alone. Each
//! module uses only those listed above it. The modules up to and including [`machine`] are pure, with no access to
//! clocks, randomness or disks.
//!
//! | Module | Contents |
//! |---|---|
//! | [`types`], [`addresses`], [`proto`], [`mutants`] | IDs, address lists, protobuf messages, test mutants |
//! | [`errors`] | Machine-readable error codes |
//! | [`raft`] | The Raft protocol, as a function from inputs to effects |
//! | [`machine`] | State machines: key-value store, shards, controller, [custom state machines] |
//! | [`mod@env`] | A node's environment: clock, peer connections, randomness |
//! | [`storage`] | Storage engines (LevelDB, in-memory) and their conformance test suite |
//! | [`observe`] | The hook through which metrics, logs and the simulator observe a node |
//! | [`replica`] | The I/O shell around the core: event loop, persistence, snapshots, peer streams |
//! | [`client`], [`history`] | The client, and history recording for the linearizability checker |
//! | [`service`] | Client-facing services: [a node](service::node) and the shard migration worker |
//! | [`process`] | Running a node: its builder, TLS, logging, signals, the admin port |
//! | [`ops`] | Backup, restore, import, inspection, membership changes and forced recovery |
//! | [`cli`] | The `eraft` command line |
//!
//! `examples/` shows how to use the client and how to replicate a custom state machine. The simulator is the
//! `eraft-sim` package. The linearizability checker is `eraft-checker`, which does not depend on this
//! library.
//!
//! # Compatibility
//!
//! The names that the manual shows are stable across releases. The generated types in [`proto`] may gain fields and variants, so
//! build those messages with `..Default::default()` and match their enums with a `_` arm. Other structs may
//! not implement `Default`: create them with their constructor, such as [`client::ClientOptions::new`], and
//! then set the fields you need.
//!
//! [custom state machines]: machine::application

#[cfg(not(madsim))]
pub mod cli;

#[doc(hidden)] // shared with the simulator and the torture tool
pub use eraft_base::untrusted;
#[doc(inline)]
pub use eraft_base::{addresses, errors, mutants, types};
#[doc(inline)]
pub use eraft_client::{self as client, history};
#[doc(inline)]
pub use eraft_env as env;
#[doc(inline)]
pub use eraft_machine as machine;
#[cfg(not(madsim))]
#[doc(inline)]
pub use eraft_node::process;
#[cfg(madsim)]
#[doc(hidden)] // shared with the simulator
pub use eraft_node::process;
#[doc(inline)]
pub use eraft_node::{observe, replica, service};
#[cfg(not(madsim))]
#[doc(inline)]
pub use eraft_ops as ops;
#[doc(inline)]
pub use eraft_proto as proto;
#[doc(inline)]
pub use eraft_raft as raft;
#[doc(inline)]
pub use eraft_storage as storage;
