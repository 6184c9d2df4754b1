//! The sizes of a store's files, and the free space that its maintenance may use.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use super::{Pins, SUFFIX, Values};
use crate::StorageError;
use crate::leveldb::error::from_io;
use crate::leveldb::files::{free_bytes, names_in};

/// Less space than this is not worth any work, and maintenance leaves at least this much free.
pub(super) const WORTHWHILE_BYTES: u64 = 512 << 10;

/// With less free space than this, data is rewritten only if its old copy can be freed immediately. It is twice the default disk reserve.
const AMPLE_BYTES: u64 = 512 << 20;

/// The sizes of a store's files. The links of a scratch copy count as small, so such a copy is left alone.
#[derive(Default)]
pub(super) struct Usage {
    pub tables: u64,
    pub largest_table: u64,
    pub logs: u64,
    pub total: u64,
}

impl Usage {
    pub fn of(values: &Values) -> Result<Self, StorageError> {
        let mut usage = Self::default();
        for name in names_in(&values.directory)? {
            // LevelDB may delete a file at any time.
            let bytes =
                fs::symlink_metadata(values.directory.join(&name)).map_or(0, |metadata| metadata.len());
            if name.ends_with(".ldb") {
                usage.tables += bytes;
                usage.largest_table = usage.largest_table.max(bytes);
            } else if name.ends_with(".log") {
                usage.logs += bytes;
            } else if !name.ends_with(SUFFIX) {
                continue;
            }
            usage.total += bytes;
        }
        Ok(usage)
    }
}

impl Values {
    fn free_bytes(&self) -> u64 {
        #[cfg(test)]
        if let Some(capacity) = self.capacity.get() {
            return capacity.saturating_sub(Usage::of(self).unwrap().total);
        }
        free_bytes(&self.directory)
    }

    pub(super) fn has_space_for(&self, bytes: u64) -> bool {
        self.free_bytes() >= bytes + WORTHWHILE_BYTES
    }

    pub(super) fn has_ample_space(&self) -> bool {
        self.free_bytes() >= AMPLE_BYTES
    }

    /// Whether a snapshot is open. Each holds a reference to the database.
    pub(super) fn has_snapshot(&self) -> bool {
        Arc::strong_count(&self.database) > 1
    }

    /// Whether neither a snapshot nor a hard-linked copy of the directory needs the value file `number`.
    pub(super) fn is_exclusive(&self, number: u64) -> bool {
        is_unpinned(&self.pin(), number)
            && fs::symlink_metadata(self.path(number)).is_ok_and(|metadata| metadata.nlink() == 1)
    }

    /// Shortens the value file `number` to `length` if it is [exclusive](Self::is_exclusive). Every key that pointed beyond `length` must have
    /// durably changed. The truncation need not be durable.
    pub(super) fn truncate(&self, number: u64, length: u64) -> Result<(), StorageError> {
        // The lock waits for the reads in flight. Later reads and snapshots see the changed keys.
        let is_unread = is_unpinned(&self.files.write(), number);
        if !is_unread || !self.is_exclusive(number) {
            return Ok(());
        }
        let path = self.path(number);
        let truncated = OpenOptions::new().write(true).open(&path).and_then(|file| file.set_len(length));
        truncated.map_err(|error| from_io("truncating", &path, &error))
    }
}

/// A snapshot shares either the whole map of the files, or an earlier map with the entry of this file.
fn is_unpinned(files: &Pins, number: u64) -> bool {
    Arc::strong_count(files) == 1 && files.get(&number).is_some_and(|pin| Arc::strong_count(pin) == 1)
}
