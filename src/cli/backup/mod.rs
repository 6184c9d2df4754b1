//! The `backup` commands, which save user keys to files and restore them into a new cluster.
//!
//! A backup contains keys and values, but no logs, sessions or membership. A restored cluster is therefore a new cluster.
//! It inherits no Raft state from the old nodes and may have a different number of nodes, groups and shards.
//!
//! | File | Purpose |
//! |---|---|
//! | `frames.rs`, `manifest.rs`, `writer.rs`, `reader.rs` | the file format |
//! | `chain.rs` | merging a full backup and its incremental backups into one state |
//! | `source.rs`, `difference.rs`, `save.rs` | copying data from the cluster to a file |
//! | `before.rs`, `rest.rs` | reusing data from earlier backups and interrupted saves |
//! | `restore.rs` | loading files into a cluster |
//! | `keep.rs`, `retention.rs` | listing, verifying and pruning backups |
//! | `origin.rs` | telling the backups of different clusters apart |

mod before;
mod chain;
mod difference;
mod frames;
mod keep;
mod manifest;
mod origin;
mod reader;
mod rest;
mod restore;
mod retention;
mod save;
mod source;
#[cfg(test)]
mod tests;
mod writer;

use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};

pub(super) use self::chain::try_lock;
use super::failure::Failure;
use super::output::Output;

#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum Backup {
    /// Back up a running cluster. After the first backup in a directory, only changes are saved.
    #[command(after_help = "Examples:
  eraft backup save /backup                      add a backup to this directory
  eraft backup save /backup --full               force a full backup
  eraft backup save before-upgrade.eraft         save a standalone full backup

The backup contains every write that was acknowledged before the command started. Each group is read from a
consistent snapshot. The file gets its final name only after it is complete and fsynced. A directory that holds
backups of a different cluster is refused.")]
    Save(save::Save),
    /// List the backups in a directory.
    #[command(after_help = "Examples:
  eraft backup list /backup
  eraft backup list /backup -o json | jq .parts      JSON output has one manifest per line")]
    List(keep::List),
    /// Verify the checksums of backups. No cluster is needed.
    #[command(after_help = "Examples:
  eraft backup verify /backup                    verify every backup
  eraft backup verify /backup/20260102T030405.678Z-full.eraft

Exits with code 5 and names the file if a backup is corrupt or incomplete.")]
    Verify(keep::Verify),
    /// Restore a backup into a new cluster with any number of nodes, groups and shards.
    #[command(after_help = "Examples:
  eraft backup restore /backup                   restore the latest backup
  eraft backup restore /backup/20260102T030405.678Z-increment.eraft

The backup is verified before any key is written. The cluster must be empty unless --into-existing is given.")]
    Restore(restore::Restore),
    /// Delete expired backups from a directory.
    #[command(after_help = "Examples:
  eraft backup prune /backup                     keep the last 7 days and the files they depend on
  eraft backup prune /backup --keep 30d --dry-run

A backup is deleted only if a newer backup of the same cluster remains and passes verification, so the latest
restorable backup is always kept. Exits with code 5 if a remaining backup is corrupt.")]
    Prune(keep::Prune),
}

impl Backup {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Save(save) => save.run(output).await,
            Self::List(list) => list.run(output),
            Self::Verify(verify) => verify.run(output),
            Self::Restore(restore) => restore.run(output).await,
            Self::Prune(prune) => prune.run(output),
        }
    }
}

/// Creates a progress bar that counts keys. It is hidden unless standard error is a terminal.
pub(super) fn progress_bar(keys: u64) -> ProgressBar {
    let bar = ProgressBar::new(keys);
    let template = "{bar:30} {human_pos}/{human_len} keys  {per_sec}  {msg}";
    bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar
}

/// Formats milliseconds since the Unix epoch as a UTC timestamp.
fn time(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// Formats a byte count in human-readable units.
fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}
