//! Protobuf messages, generated from `proto/`. `eraft-proto` re-exports them together with the gRPC services.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
//!
//! This crate depends on no runtime, so the production and simulation builds share it and the pure crates above it.

pub mod fencing;
mod position;
mod refused;
mod resize;
pub mod status;

/// Defines the module of one package. The generated code refers to other packages by relative paths, so the modules
/// must be nested as deeply as the package's name.
macro_rules! package {
    ($(#[$doc:meta])* $name:ident = $package:literal) => {
        $(#[$doc])*
        #[allow(missing_docs, clippy::all, rust_2018_idioms)]
        pub mod $name {
            pub use v1::*;
            pub mod v1 {
                include!(concat!("generated/", $package, ".rs"));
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
    shardkv = "eraft.shardkv.v1"
);
package!(
    /// The commands and records of versions, transactions, leases and events.
    txn = "eraft.txn.v1"
);
package!(
    /// The administration API of a node.
    admin = "eraft.admin.v1"
);
package!(
    /// The format of user keys in backup streams and backup files.
    backup = "eraft.backup.v1"
);

package!(
    /// The typed key-value API for applications.
    api = "eraft.api.v1"
);
