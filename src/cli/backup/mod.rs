//! `backup`: users' keys in files, from which a new cluster of any shape can be made.
//!
//! A backup holds keys and values, and neither logs nor sessions nor members: a restored cluster is a new one, to which
//! no promise of the old nodes applies, and it may have another number of nodes, groups and shards.
//!
//! | file | what |
//! |---|---|
//! | `frames.rs`, `manifest.rs`, `writer.rs`, `reader.rs` | the format of a file |
//! | `chain.rs` | a full backup and its increments as one state |
//! | `source.rs`, `difference.rs`, `save.rs` | from the cluster to a file |
//! | `before.rs`, `rest.rs` | what need not come from the cluster, because it is in files already |
//! | `restore.rs` | from files to a cluster |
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
    /// Save all keys, while the cluster serves; after the first time, only what has changed.
    #[command(after_help = "Examples:
  eraft backup save /backup                      a new file in this directory
  eraft backup save /backup --full               everything again
  eraft backup save before-upgrade.eraft         one file by itself

What was acknowledged before the command began is in the backup. Each group's shards are as they were at one moment.
A file appears under its name once it is whole and on the disk.")]
    Save(save::Save),
    /// List the backups in a directory.
    #[command(after_help = "Examples:
  eraft backup list /backup
  eraft backup list /backup -o json | jq .parts      the whole manifest of each, one a line")]
    List(keep::List),
    /// Read whole backups, without a cluster, and compare them with their checksums.
    #[command(after_help = "Examples:
  eraft backup verify /backup                    all of them
  eraft backup verify /backup/20260102T030405.678Z-full.eraft

Exit code 5 if one is damaged or incomplete; the message names the file.")]
    Verify(keep::Verify),
    /// Load a backup into a new cluster, of any number of nodes, groups and shards.
    #[command(after_help = "Examples:
  eraft backup restore /backup                   the newest one
  eraft backup restore /backup/20260102T030405.678Z-increment.eraft

First the backup is read and compared with its checksums. A cluster that has keys is refused.")]
    Restore(restore::Restore),
    /// Remove old backups from a directory.
    #[command(after_help = "Examples:
  eraft backup prune /backup                     keep those of 7 days, and what they build on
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

/// A bar that counts keys. It is hidden if standard error is not a terminal.
pub(super) fn progress_bar(keys: u64) -> ProgressBar {
    let bar = ProgressBar::new(keys);
    let template = "{bar:30} {human_pos}/{human_len} keys  {per_sec}  {msg}";
    bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar
}

/// A time, given in milliseconds since 1970, in UTC.
fn time(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// A number of bytes for people.
fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}
