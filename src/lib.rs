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
//! `examples/` shows how to use the client, replicate a custom state machine and make a backup. The linearizability checker is
//! `eraft-checker`, which does not depend on this library.
//!
//! # Compatibility
//!
//! This crate exports the stable API: the names that the manual and the examples show, and the types in their signatures. The crates
//! from which they come are internal, and so is a method or field whose type this crate does not export. Structs may gain fields, so create
//! them with `Default` or their constructor, such as [`client::ClientOptions::new`], and then set the fields you need.

#[cfg(not(madsim))]
pub mod cli;

/// The client. Start with `connect`, which returns a [`Store`](client::Store).
pub mod client {
    pub use eraft_client::{
        Addresses, Bytes, Client, ClientOptions, Env, Error, ErrorCode, IntoBytes, Outcome, Page, Refused,
        Scan, Store, Watch, named_members,
    };
    #[cfg(not(madsim))]
    pub use eraft_client::{Builder, connect};

    /// The arguments, results and handles of a [`Store`]'s transactions, leases, locks and watches.
    pub mod store {
        pub use eraft_client::store::{
            Committed, Compare, Cursor, DeletionCounts, ETag, Event, Events, Item, LeaseId, Lock, Op,
            PrefixDeletion, PrefixWatch, Transaction,
        };
    }
}

/// Records a client's operations for the linearizability checker.
pub mod history {
    pub use eraft_client::history::{
        HistoryError, Operation, OperationHandle, OperationResult, Outcome, Recorder,
    };
}

/// Machine-readable error codes.
pub mod errors {
    pub use eraft_base::errors::ErrorCode;
}

/// IDs and address lists.
pub mod types {
    pub use eraft_base::addresses::{Addresses, AddressesError};
    pub use eraft_base::types::{ConfigNum, GroupId, NodeId, ShardId};
}

/// The environment of a client or a node: its connections, clock and randomness.
pub mod env {
    pub use eraft_env::Env;
    pub use eraft_env::link::Link;
}

/// The state machines that a node can replicate.
pub mod machine {
    /// Custom state machines. `examples/own_machine.rs` replicates one.
    pub mod application {
        pub use eraft_machine::application::{Application, ApplicationMachine};
    }

    /// The key-value store of one group.
    pub mod kv {
        pub use eraft_machine::kv::{KvLimits, KvMachine, LimitError};
    }

    /// The reads and writes of a state machine.
    pub mod view {
        pub use eraft_machine::view::{
            Batch, KeyBounds, KeyRange, PageLimit, Pair, View, ViewError, Visitor,
        };
    }
}

/// Runs nodes in this process.
#[cfg(not(madsim))]
pub mod process {
    pub use eraft_node::process::room::Reserve;
    pub use eraft_node::process::{
        NodeBuilder, RunError, RunningNode, StartError, serve_in_memory, surroundings,
    };
    pub use eraft_node::service::node::NodeError;
    pub use eraft_storage::leveldb::{Compression, Sizes};

    /// The certificate files of a node or a client.
    pub mod tls {
        pub use eraft_node::process::tls::{Files, Own, client};
    }
}

/// Backups, imports and rebalancing, as the `eraft` command does them. `examples/backup.rs` shows the first two.
#[cfg(not(madsim))]
pub mod ops {
    pub use eraft_ops::loader::{Deadlines, WriteCounts};
    pub use eraft_ops::{Cluster, Connection, Error, ErrorKind, Event, Progress, Reporter, Stage};

    /// Saves, lists, verifies, prunes and restores backups.
    pub mod backup {
        pub use eraft_ops::backup::{
            Backup, Compression, Listing, Manifest, PruneOptions, Pruned, Restore, RestoreError,
            RestoreOptions, Restored, SaveOptions, Saved, Verified, list, prune, save, verify,
        };
    }

    /// Imports keys from the output of `eraft export`, etcdctl or a Redis dump tool.
    pub mod import {
        pub use eraft_ops::import::{
            Escape, Format, ImportOptions, Imported, Input, Outdated, dry_run, import,
        };
    }

    /// Measures the load of each shard, and moves shards to even it out.
    pub mod rebalance {
        pub use eraft_ops::rebalance::{
            Action, Balancer, Decision, GroupCommand, GroupShare, Load, Metric, Plan, RebalanceOptions,
            ScaleOptions, Scaler, ShardMove, Share, apply, measure,
        };
    }
}
