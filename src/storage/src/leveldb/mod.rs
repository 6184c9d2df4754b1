//! The production storage engine: LevelDB behind a safe wrapper.
//!
//! - `handle`: the only module that calls LevelDB's C API.
//! - `writer` and `committer`: one thread per store, which group-commits batches.
//! - `values`: files for large values, compression, and the garbage collection of those files and of deleted keys.
//! - [`wal`] and `recovery`: integrity checks and torn-write truncation before LevelDB opens a store.
//! - `migrate`: the stores of earlier releases.
//! - [`volume`]: the data directory.
//! - `private`: the modes of new files and directories.
//! - `copy`: inspection of a stopped node's data directory.
//!
//! # Corruption detection
//!
//! LevelDB runs with paranoid checks and verifies checksums on every read. A read fails if it hits a corrupt
//! SSTable, or one that has disappeared since the store was opened (`handle` explains how that is detected).
//! The same applies to value files. SSTables are not memory-mapped, so an I/O error also just fails the read.
//!
//! A store does not open if CURRENT, the MANIFEST or a write-ahead log is corrupt, or if an SSTable is missing, truncated or has an
//! impossible footer. The error names the file and offset. The exception is the tail of a log: corruption
//! in its last record, or the loss of whole trailing records, is indistinguishable from a write interrupted
//! by a crash. An invalid last record is truncated with a warning.
//!
//! # File system requirements
//!
//! The file system must preserve the order of operations within a directory, as journaling file systems do.
//! LevelDB points CURRENT at a new MANIFEST and deletes the old one without an fsync in between.

mod committer;
pub mod copy;
mod error;
mod files;
mod handle;
mod manifest;
mod migrate;
pub mod private;
mod recovery;
mod values;
pub mod volume;
pub mod wal;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use files::{OtherOwner, sync_parent};
pub use handle::{BLOCK_CACHE_BYTES, BLOOM_BITS_PER_KEY, Sizes, WRITE_BUFFER_BYTES};
pub use values::Compression;
#[cfg(feature = "mutants")]
pub use values::{use_frequent_compactions, use_small_value_files};
pub use volume::LevelDbVolume;
pub use writer::{GROUP_BYTES_MAX, QUEUE_BATCHES_MAX, QUEUE_BYTES_MAX};

use super::{BoxFuture, StorageError, Store};
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError, Visitor};
use handle::{Database, Snapshot};
use migrate::markers;
use values::{Pins, Releaser, Values};
use writer::Writer;

/// An open LevelDB store. Dropping it completes the queued writes and stops the writer thread, which may
/// block for an fsync. The database is closed once its last snapshot is dropped, and can then be reopened
/// immediately.
pub struct LevelDbStore {
    /// Declared before `values`, because its thread must end first.
    writer: Writer,
    values: Arc<Values>,
}

impl LevelDbStore {
    /// Wraps the database in `directory`, just opened.
    fn start(database: Database, directory: &Path, compression: Compression) -> Result<Self, StorageError> {
        let values = Arc::new(Values::new(database, directory));
        Ok(Self { writer: Writer::start(&values, compression)?, values })
    }
}

impl View for LevelDbStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        let _pinned = self.values.pin();
        self.values.get(key, None).map_err(read_error)
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        let _pinned = self.values.pin();
        self.values.page(range, limit, None).map_err(read_error)
    }
}

impl Store for LevelDbStore {
    fn write(&self, batch: Batch) -> BoxFuture<Result<(), StorageError>> {
        let outcome = self.writer.write(batch);
        Box::pin(async move {
            let gone =
                || StorageError::Closed("the writer thread exited before the write completed".to_string());
            outcome.await.unwrap_or_else(|_| Err(gone()))
        })
    }

    fn snapshot(&self) -> Result<Arc<dyn View + Send + Sync>, StorageError> {
        let pinned = self.values.pin();
        let snapshot = self.values.database.snapshot();
        Ok(Arc::new(SnapshotView {
            snapshot: Some(snapshot),
            taken_at: Instant::now(),
            releaser: self.writer.collector.notify_of_snapshot(),
            values: self.values.clone(),
            _pinned: pinned.clone(),
        }))
    }

    fn report_live_bytes(&self, bytes: u64) {
        self.writer.collector.notify_of_live_bytes(bytes);
    }

    fn needs_verification(&self) -> bool {
        !markers::is_verified(&self.values.directory)
    }

    fn mark_verified(&self) -> Result<(), StorageError> {
        markers::mark_verified(&self.values.directory)
    }

    fn keys_without_values(&self) -> Result<Vec<Vec<u8>>, StorageError> {
        let _pinned = self.values.pin();
        self.values.keys_without_values()
    }
}

/// A view that ends within this time has pinned about as many obsolete tables as one compaction leaves.
const SHORT_VIEW: Duration = Duration::from_millis(100);

/// A frozen view, which keeps the database open.
struct SnapshotView {
    /// `None` only while the view is dropped.
    snapshot: Option<Snapshot>,
    taken_at: Instant,
    releaser: Releaser,
    values: Arc<Values>,
    _pinned: Pins,
}

impl SnapshotView {
    fn snapshot(&self) -> &Snapshot {
        self.snapshot.as_ref().expect("the view has not been dropped")
    }
}

impl Drop for SnapshotView {
    fn drop(&mut self) {
        if self.taken_at.elapsed() >= SHORT_VIEW
            && let Some(snapshot) = self.snapshot.take()
        {
            self.releaser.release(snapshot);
        }
    }
}

impl View for SnapshotView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        self.values.get(key, Some(self.snapshot())).map_err(read_error)
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        self.values.page(range, limit, Some(self.snapshot())).map_err(read_error)
    }

    fn visit_unordered(&self, range: &KeyRange, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.values.visit(range, self.snapshot(), visit).map_err(read_error)
    }
}

/// Reads have one kind of error; its text says where.
fn read_error(error: StorageError) -> ViewError {
    ViewError(error.to_string())
}

#[cfg(test)]
mod tests;
