//! Protobuf messages and gRPC services, generated from `proto/`.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.

pub use eraft_messages::fencing;
pub use eraft_messages::status;

/// Defines the module of one package, with its messages and, if the package is named, its services.
macro_rules! package {
    ($(#[$doc:meta])* $name:ident $(= $package:literal)?) => {
        $(#[$doc])*
        #[allow(missing_docs, clippy::all, rust_2018_idioms)]
        pub mod $name {
            pub use v1::*;
            pub mod v1 {
                pub use eraft_messages::$name::v1::*;
                $(
                    #[cfg(not(madsim))]
                    include!(concat!("generated/", $package, ".rs"));
                    #[cfg(madsim)]
                    include!(concat!("generated/sim/", $package, ".rs"));
                )?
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
    ctrler
);
package!(
    /// The sharded store's commands, records and messages between groups.
    shardkv
);
package!(
    /// The commands and records of versions, transactions, leases and events.
    txn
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

/// The encoded file descriptor set of [`api`], for gRPC server reflection.
pub const API_DESCRIPTORS: &[u8] = include_bytes!("generated/api.bin");

/// The version of the messages between peers and of the data on disk.
pub const FORMAT_VERSION: u32 = 1;
