//! Deletes the tables that snapshots have pinned, without stalling the store.
//!
//! LevelDB 1.22 deletes all obsolete tables together, while it holds the mutex that every read and write needs. Nearly all of that time goes
//! to freeing their blocks, which the file system does only with a file's last name. The tables therefore get a second name before a
//! snapshot releases them, and the garbage collector's thread deletes those names afterwards. `handle/env.rs` prevents the same stall for a
//! few files at a time, but a snapshot can release thousands.
//!
//! The links are in a hidden directory next to the store, which every release deletes when it opens the data directory. A link to a table
//! that is still in use is harmless, and a table without a link is only deleted more slowly, so no error here is fatal.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::Values;
use super::space::Usage;
use crate::StorageError;
use crate::leveldb::files::{delete_directory, names_in};
use crate::leveldb::handle::Snapshot;
use crate::leveldb::private;

/// LevelDB deletes fewer tables than this within milliseconds, so they are not worth an extra flush. The unit tests have small stores.
const STALLING_BYTES: u64 = if cfg!(test) { 512 << 10 } else { 32 << 20 };

/// Drops the `ended` snapshots, and deletes the tables that only they needed. Must not overlap a manual compaction.
pub(super) fn release(values: &Values, ended: Vec<Snapshot>) -> Result<(), StorageError> {
    let live = values.database.live_tables();
    let is_obsolete = |name: &String| {
        let number = name.strip_suffix(".ldb").and_then(|digits| digits.parse().ok());
        number.is_some_and(|number| !live.contains(&number))
    };
    let obsolete: Vec<String> = names_in(&values.directory)?.into_iter().filter(is_obsolete).collect();
    let size = |name| fs::symlink_metadata(values.directory.join(name)).map_or(0, |metadata| metadata.len());
    if obsolete.iter().map(size).sum::<u64>() < STALLING_BYTES {
        return Ok(());
    }
    let links = links_directory(&values.directory);
    if let Err(error) = link_all(&values.directory, &obsolete, &links) {
        tracing::debug!(target: "eraft::storage::leveldb::values", %error, "cannot hard-link obsolete tables");
    }
    drop(ended);
    // LevelDB looks for obsolete files only after a flush or a compaction.
    if Usage::of(values).is_ok_and(|usage| values.has_space_for(usage.logs)) {
        values.database.flush();
    }
    delete_directory(&links)
}

pub(super) fn links_directory(store: &Path) -> PathBuf {
    store.with_file_name(format!(".{}.obsolete", store.file_name().unwrap_or_default().display()))
}

fn link_all(store: &Path, names: &[String], links: &Path) -> io::Result<()> {
    private::create_directories(links)?;
    for name in names {
        match fs::hard_link(store.join(name), links.join(name)) {
            // LevelDB may delete a table that no snapshot has pinned at any time.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            linked => linked?,
        }
    }
    Ok(())
}
