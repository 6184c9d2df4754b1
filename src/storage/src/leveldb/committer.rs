//! Makes one group of writes durable.
//!
//! After the first failure nothing more is written, and all later writes fail with that error.
//!
//! LevelDB fsyncs a log's contents but not the directory entry of a newly rotated log, so an fsynced write could vanish along
//! with its file. The committer detects that a write did not go to the newest known log, and fsyncs the directory before
//! completing the write.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::error::from_leveldb;
use super::files::{length_if_there, sync_directory};
use super::recovery::logs_in;
use super::values::{Appender, Values, Write};
use crate::StorageError;

/// A store's committer, which its writer thread and its garbage collector take turns to use.
#[derive(Clone)]
pub(super) struct SharedCommitter(Arc<Mutex<Committer>>);

pub(super) struct Committer {
    values: Arc<Values>,
    pub appender: Appender,
    newest: NewestLog,
    /// The first failure. LevelDB itself might accept later writes, behind a torn record in its log.
    failed: Option<String>,
}

impl SharedCommitter {
    pub(super) fn open(values: &Arc<Values>) -> Result<Self, StorageError> {
        let (appender, newest) = (Appender::open(values.clone())?, NewestLog::find(&values.directory)?);
        Ok(Self(Arc::new(Mutex::new(Committer { values: values.clone(), appender, newest, failed: None }))))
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
        let written = database.write_synced(&mut self.appender.prepare(writes)?);
        written.map_err(|message| from_leveldb("writing to the store in", directory, &message))?;
        self.newest.sync_if_changed(directory)
    }
}

/// The newest log that this writer knows, which LevelDB should be writing to.
struct NewestLog {
    path: PathBuf,
    length: u64,
}

impl NewestLog {
    fn find(directory: &Path) -> Result<Self, StorageError> {
        let Some((_, path)) = logs_in(directory)?.pop_last() else {
            let reason = "it contains no LevelDB log file".to_string();
            return Err(StorageError::Io { action: format!("opening {}", directory.display()), reason });
        };
        // A manual compaction may have replaced the log already. The next write then finds that it has not grown.
        Ok(Self { length: length_if_there(&path)?.unwrap_or(0), path })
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
