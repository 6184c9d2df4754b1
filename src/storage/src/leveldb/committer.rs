//! Makes one group of writes durable.
//!
//! After the first failure nothing more is written, and all later writes fail with that error.
//!
//! LevelDB fsyncs a log's contents but not the directory entry of a newly rotated log, so an fsynced write could vanish along
//! with its file. The committer detects that a write did not go to the newest known log, and fsyncs the directory before
//! completing the write.
//!
//! LevelDB 1.22 must neither fsync a write nor flush its memtable during a manual compaction. If either fails, the compaction's
//! thread dereferences a null pointer. A flush can also put its table into a gap between the compaction's inputs, where it overlaps
//! the output. Meanwhile the committer therefore fsyncs the log itself, and delays a write that might find the memtable full.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::error::from_leveldb;
use super::files::{length_if_there, sync_data_if_there, sync_directory};
use super::recovery::logs_in;
use super::values::{Appender, Values, Write};
use crate::StorageError;

/// An upper bound of the memory that a memtable takes besides its entries.
const EMPTY_MEMTABLE_BYTES: usize = 16 << 10;

/// A store's committer, which its writer thread and its garbage collector take turns to use.
#[derive(Clone)]
pub(super) struct SharedCommitter(Arc<Mutex<Committer>>);

pub(super) struct Committer {
    values: Arc<Values>,
    pub appender: Appender,
    newest: NewestLog,
    /// Held during a manual compaction, and during a write that must not overlap one.
    compaction: Arc<Mutex<()>>,
    /// The first failure. LevelDB itself might accept later writes, behind a torn record in its log.
    failed: Option<String>,
}

impl SharedCommitter {
    pub(super) fn open(values: &Arc<Values>) -> Result<Self, StorageError> {
        Ok(Self(Arc::new(Mutex::new(Committer {
            values: values.clone(),
            appender: Appender::open(values.clone())?,
            newest: NewestLog::find(&values.directory)?,
            compaction: Arc::default(),
            failed: None,
        }))))
    }

    /// Compacts the keys from `start` to `end`, while writes continue.
    pub(super) fn compact(&self, start: &[u8], end: &[u8]) {
        let committer = self.lock();
        let values = committer.values.clone();
        let compaction = committer.compaction.clone();
        let _compacting = compaction.lock().unwrap_or_else(PoisonError::into_inner);
        drop(committer);
        values.database.compact(start, end);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Committer> {
        self.0.lock().unwrap_or_else(|poisoned| {
            let mut committer = poisoned.into_inner();
            committer.failed.get_or_insert_with(|| "a thread of the store panicked".to_owned());
            committer
        })
    }
}

impl Committer {
    pub(super) fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Applies `writes` atomically, and returns when they are durable.
    pub(super) fn commit(&mut self, writes: &[Write<'_>]) -> Result<(), StorageError> {
        if let Some(first) = &self.failed {
            return Err(StorageError::Closed(format!("an earlier write failed: {first}")));
        }
        self.write(writes).inspect_err(|error| {
            tracing::error!(
                target: "eraft::storage::leveldb::writer",
                %error,
                "a write failed; the store rejects all further writes"
            );
            self.failed = Some(error.to_string());
        })
    }

    fn write(&mut self, writes: &[Write<'_>]) -> Result<(), StorageError> {
        if writes.is_empty() {
            return Ok(());
        }
        let Values { database, directory, .. } = &*self.values;
        let mut batch = self.appender.prepare(writes)?;
        let failed = |message: String| from_leveldb("writing to the store in", directory, &message);
        let may_flush = self.newest.memtable_bytes > database.write_buffer_bytes;
        let no_compaction = match may_flush {
            true => Some(self.compaction.lock().unwrap_or_else(PoisonError::into_inner)),
            false => self.compaction.try_lock().ok(),
        };
        if no_compaction.is_some() {
            database.write_synced(&mut batch).map_err(failed)?;
        } else {
            database.write_unsynced(&mut batch).map_err(failed)?;
            // A compaction begins with a new log, so the record may be in either one. A log is deleted only once its table is durable.
            logs_in(directory)?.values().try_for_each(|log| sync_data_if_there(log))?;
        }
        self.newest.sync_if_changed(directory)?;
        self.newest.memtable_bytes += batch.memtable_bytes;
        Ok(())
    }
}

/// The newest log that this writer knows, which LevelDB should be writing to.
struct NewestLog {
    path: PathBuf,
    length: u64,
    /// An upper bound of the size of the log's memtable.
    memtable_bytes: usize,
}

impl NewestLog {
    fn find(directory: &Path) -> Result<Self, StorageError> {
        let Some((_, path)) = logs_in(directory)?.pop_last() else {
            let reason = "it contains no LevelDB log file".to_string();
            return Err(StorageError::Io { action: format!("opening {}", directory.display()), reason });
        };
        // A manual compaction may have replaced the log already. The next write then finds that it has not grown.
        Ok(Self { length: length_if_there(&path)?.unwrap_or(0), path, memtable_bytes: EMPTY_MEMTABLE_BYTES })
    }

    /// Called after each write. If the known log has not grown, LevelDB has begun a new one, and its name is not
    /// durable yet; so syncs the directory.
    fn sync_if_changed(&mut self, directory: &Path) -> Result<(), StorageError> {
        if let Ok(metadata) = fs::metadata(&self.path)
            && metadata.len() > self.length
        {
            self.length = metadata.len();
            return Ok(());
        }
        // The sync comes last, because a manual compaction may begin yet another log at any time.
        *self = Self::find(directory)?;
        sync_directory(directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leveldb::handle::{Database, Sizes};
    use crate::leveldb::values::{Compression, Payload};

    fn open(directory: &Path) -> SharedCommitter {
        let sizes = Sizes { write_buffer_bytes: 64 << 10, ..Sizes::default() };
        let database = Database::for_test(directory, sizes);
        SharedCommitter::open(&Arc::new(Values::new(database, directory))).unwrap()
    }

    fn write(committer: &SharedCommitter) -> Result<(), StorageError> {
        committer.lock().commit(&[(b"key", Some(Payload::new(&[0; 40_000], Compression::None)))])
    }

    #[test]
    fn committer_writes_during_a_manual_compaction_but_flushes_no_memtable() {
        let directory = tempfile::tempdir().unwrap();
        let committer = open(directory.path());
        let logs = || logs_in(directory.path()).unwrap();
        let before = logs();
        let compaction = committer.lock().compaction.clone();
        std::thread::scope(|scope| {
            let _compacting = compaction.lock().unwrap();
            write(&committer).unwrap();
            scope.spawn(|| (0..2).for_each(|_| write(&committer).unwrap()));
            std::thread::sleep(std::time::Duration::from_millis(200));
            assert_eq!(logs(), before);
        });
        assert_ne!(logs(), before);
    }

    /// The error that LevelDB records after a failed fsync is what crashes a manual compaction.
    #[cfg(target_os = "linux")]
    #[test]
    fn committer_reports_a_failed_fsync_but_hides_it_from_a_manual_compaction() {
        for is_compacting in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let committer = open(directory.path());
            let values = committer.lock().values.clone();
            // The flush begins the next log. This device accepts writes, but no fsync.
            let (number, _) = logs_in(directory.path()).unwrap().pop_last().unwrap();
            let next_log = directory.path().join(format!("{:06}.log", number + 1));
            std::os::unix::fs::symlink("/dev/null", next_log).unwrap();
            values.database.flush();

            let compaction = committer.lock().compaction.clone();
            let _compacting = is_compacting.then(|| compaction.lock().unwrap());
            assert!(matches!(write(&committer), Err(StorageError::Io { .. })));
            assert!(committer.lock().has_failed());
            let has_recorded_error =
                values.database.write_unsynced(&mut crate::leveldb::handle::WriteBatch::new()).is_err();
            assert_eq!(has_recorded_error, !is_compacting);
        }
    }
}
