//! Saves the user keys of a running cluster to files, and restores them into a new cluster, or some of them into the same one.
//!
//! A backup contains keys and values, but no logs, sessions or membership. A restored cluster is therefore a new cluster.
//! It inherits no Raft state from the old nodes and may have a different number of nodes, groups and shards.
//!
//! [`list`], [`verify`] and [`prune`] are blocking functions. [`save`] and [`Restore`] also use blocking file I/O, so they
//! should not share a thread with latency-sensitive tasks.
//!
//! ```no_run
//! use std::path::Path;
//!
//! use eraft_ops::backup::{self, Restore, RestoreOptions, SaveOptions};
//! use eraft_ops::{Connection, Reporter};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let env = eraft_client::Env::system("backup")?;
//! let old = Connection::group("127.0.0.1:5001".parse()?, env.clone());
//! let new = Connection::sharded("127.0.0.1:6001".parse()?, env);
//! let reporter = Reporter::default();
//!
//! let saved = backup::save(&old, Path::new("backups"), &SaveOptions::default(), &reporter).await?;
//! let restore = Restore::prepare(&new, &saved.path, &RestoreOptions::default(), &reporter).await?;
//! assert_eq!(restore.run().await?.keys, saved.manifest.keys());
//! # Ok(())
//! # }
//! ```

// | File | Purpose |
// |---|---|
// | `frames.rs`, `manifest.rs`, `writer.rs`, `reader.rs` | the file format |
// | `chain.rs` | merging a full backup and its incremental backups into one state |
// | `source.rs`, `difference.rs`, `save.rs` | copying data from the cluster to a file |
// | `cut.rs` | keeping transactions whole |
// | `before.rs`, `rest.rs` | reusing data from earlier backups and interrupted saves |
// | `restore.rs`, `selection.rs` | loading files into a cluster |
// | `earlier.rs` | finding the keys that the latest backup lacks |
// | `keep.rs`, `retention.rs` | listing, verifying and pruning backups |
// | `origin.rs` | telling the backups of different clusters apart |

mod before;
mod chain;
mod cut;
mod difference;
mod earlier;
mod frames;
mod keep;
mod manifest;
mod origin;
mod reader;
mod rest;
mod restore;
mod retention;
mod save;
mod selection;
mod source;
#[cfg(all(test, not(madsim)))]
mod tests;
mod writer;

use std::time::{Duration, UNIX_EPOCH};

pub use self::chain::try_lock;
pub use self::frames::Compression;
pub use self::keep::{Listing, PruneOptions, Pruned, Verified, list, prune, verify};
pub use self::manifest::Manifest;
pub use self::reader::Backup;
pub use self::restore::{Restore, RestoreError, RestoreOptions, Restored};
pub use self::save::{SaveOptions, Saved, save};

/// Formats milliseconds since the Unix epoch as a UTC timestamp.
fn time(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}
