//! A replica's data directory, containing one LevelDB database per `stores/<name>/`, small metadata files,
//! and `LOCK`.
//!
//! Invariants:
//! - Only one volume, in one process, uses a directory at a time. `LOCK` is held until the volume and
//!   everything opened from it have been dropped. The log check that runs before LevelDB opens a store relies
//!   on this.
//! - A store is visible under its name only while it is complete. It is created under a hidden name and then
//!   renamed, and renamed back to a hidden name before deletion. Leftovers are removed when the volume is
//!   opened. Hidden names start with a dot, which store names cannot.
//! - Blocking work runs on the volume's own thread, in request order. Only the files of a removed store are deleted on another
//!   thread, because that takes seconds for a large store.

use std::any::Any;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::error::{from_io, from_leveldb};
use super::files::{
    FileLock, bytes_below, create_directories, delete_directory, lock, names_in, read_if_there, rename,
    replace_file, sync_directory, sync_parent,
};
use super::handle::{BLOCK_BYTES, Database, Sizes};
use super::migrate::markers::{ENCODED_FILE, mark_verified};
use super::migrate::split_keys::SplitKeys;
use super::values::Compression;
use super::{LevelDbStore, private, recovery};
use crate::names::{LOG_STORE, STORES_DIRECTORY, check_file_name, check_store_name};
use crate::{BoxFuture, StorageError, Store, Volume};
use eraft_base::mutants::Mutants;

/// The most requests that wait for the volume's thread; one more blocks its caller's thread.
const REQUESTS_MAX: usize = 64;

/// The log store is only scanned, and LevelDB makes a system call for each block that it writes or reads.
const LOG_BLOCK_BYTES: usize = 32 << 10;

/// The file that is locked while the volume is in use.
pub(super) const LOCK_FILE: &str = "LOCK";

type Request = Box<dyn FnOnce(&Arc<Directory>) + Send>;

/// Receives the result of deleting a store's files.
type Deleted = oneshot::Receiver<Result<(), StorageError>>;

/// An open data directory.
pub struct LevelDbVolume {
    /// `None` only while the volume is dropped.
    requests: Option<SyncSender<Request>>,
    thread: Option<JoinHandle<()>>,
    path: PathBuf,
}

impl LevelDbVolume {
    /// Opens the data directory `path`, creating it if needed, and removes leftovers from a crash. Blocks for
    /// a few fsyncs.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        Self::open_with(path, Mutants::default())
    }

    /// Like [`LevelDbVolume::open`], with custom memory settings for the stores.
    pub fn open_sized(path: &Path, sizes: Sizes) -> Result<Self, StorageError> {
        Self::start(Directory::open(path, sizes, Mutants::default())?, path)
    }

    /// Like [`LevelDbVolume::open_sized`]. `compression` returns the setting for the store with the given name.
    pub fn open_compressed(
        path: &Path,
        sizes: Sizes,
        compression: impl Fn(&str) -> Compression + Send + Sync + 'static,
    ) -> Result<Self, StorageError> {
        let directory = Directory::open(path, sizes, Mutants::default())?;
        Self::start(Directory { compression: Box::new(compression), ..directory }, path)
    }

    /// Like [`LevelDbVolume::open`], with mutants enabled.
    pub(super) fn open_with(path: &Path, mutants: Mutants) -> Result<Self, StorageError> {
        Self::start(Directory::open(path, Sizes::default(), mutants)?, path)
    }

    fn start(directory: Directory, path: &Path) -> Result<Self, StorageError> {
        let directory = Arc::new(directory);
        let (requests, received) = sync_channel::<Request>(REQUESTS_MAX);
        let run = move || {
            while let Ok(request) = received.recv() {
                request(&directory);
            }
        };
        let thread = thread::Builder::new().name("leveldb-volume".to_string()).spawn(run);
        let thread = thread.map_err(|error| from_io("starting the I/O thread for", path, &error))?;
        Ok(Self { requests: Some(requests), thread: Some(thread), path: path.to_path_buf() })
    }

    /// Runs `work` on the volume's thread.
    fn request<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Directory>) -> Result<T, StorageError> + Send + 'static,
    ) -> BoxFuture<Result<T, StorageError>> {
        let (answer, answered) = oneshot::channel();
        if let Some(requests) = &self.requests {
            // If the thread has ended, the request is dropped, and the caller's channel closes.
            let _ = requests.send(Box::new(move |directory| drop(answer.send(work(directory)))));
        }
        let gone = || StorageError::Closed("the data directory's I/O thread has exited".to_string());
        Box::pin(async move { answered.await.unwrap_or_else(|_| Err(gone())) })
    }
}

impl Drop for LevelDbVolume {
    fn drop(&mut self) {
        self.requests = None;
        let Some(thread) = self.thread.take() else { return };
        // The volume may be dropped on its own thread, which cannot join itself.
        if thread.thread().id() != thread::current().id() && thread.join().is_err() {
            tracing::error!(
                target: "eraft::storage::leveldb::volume",
                "the data directory's I/O thread panicked"
            );
        }
    }
}

impl Volume for LevelDbVolume {
    fn open(&self, name: &str) -> BoxFuture<Result<Arc<dyn Store>, StorageError>> {
        let name = name.to_string();
        self.request(move |directory| Ok(Arc::new(directory.open_store(&name)?) as Arc<dyn Store>))
    }

    fn remove(&self, name: &str) -> BoxFuture<Result<(), StorageError>> {
        let name = name.to_string();
        let hidden = self.request(move |directory| directory.remove_store(&name));
        Box::pin(async move {
            let Some(deleted) = hidden.await? else { return Ok(()) };
            deleted
                .await
                .unwrap_or_else(|_| Err(StorageError::Closed("a store's deletion panicked".to_string())))
        })
    }

    fn list(&self) -> BoxFuture<Result<Vec<String>, StorageError>> {
        self.request(|directory| {
            let mut names = names_in(&directory.stores)?;
            names.retain(|name| check_store_name(name).is_ok());
            Ok(names)
        })
    }

    fn read_file(&self, name: &str) -> BoxFuture<Result<Option<Vec<u8>>, StorageError>> {
        let name = name.to_string();
        self.request(move |directory| {
            check_file_name(&name)?;
            read_if_there(&directory.path.join(name))
        })
    }

    fn replace_file(&self, name: &str, content: Vec<u8>) -> BoxFuture<Result<(), StorageError>> {
        let name = name.to_string();
        self.request(move |directory| {
            check_file_name(&name)?;
            replace_file(&directory.path, &name, &content)
        })
    }

    fn bytes_used(&self) -> BoxFuture<Result<u64, StorageError>> {
        self.request(|directory| bytes_below(&directory.path))
    }

    fn store_bytes(&self, name: &str) -> BoxFuture<Result<u64, StorageError>> {
        let name = name.to_string();
        self.request(move |directory| {
            check_store_name(&name)?;
            bytes_below(&directory.stores.join(name))
        })
    }

    fn free_bytes(&self) -> Option<u64> {
        // Some virtual file systems report no blocks at all.
        let disk = rustix::fs::statvfs(&self.path).ok().filter(|disk| disk.f_blocks > 0)?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

/// The directory itself, shared by the volume and everything opened from it.
struct Directory {
    path: PathBuf,
    stores: PathBuf,
    /// The names of open stores, including those that a snapshot keeps open.
    open: Mutex<BTreeSet<String>>,
    sizes: Sizes,
    compression: Box<dyn Fn(&str) -> Compression + Send + Sync>,
    mutants: Mutants,
    /// Declared before the lock, which must be held until they have ended.
    deletions: Mutex<Deletions>,
    _lock: FileLock,
}

/// The threads that delete removed stores. Dropping this waits for them.
#[derive(Default)]
struct Deletions {
    threads: Vec<JoinHandle<()>>,
    started: u64,
}

impl Drop for Deletions {
    fn drop(&mut self) {
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Directory {
    fn open(path: &Path, sizes: Sizes, mutants: Mutants) -> Result<Self, StorageError> {
        let stores = path.join(STORES_DIRECTORY);
        create_directories(&stores)?;
        let directory = Self {
            path: path.to_path_buf(),
            stores,
            open: Mutex::default(),
            sizes,
            compression: Box::new(|_| Compression::None),
            mutants,
            deletions: Mutex::default(),
            _lock: lock(&path.join(LOCK_FILE))?,
        };
        directory.sweep()?;
        // A process that was killed before its syncs may have left names that this one reads as if they were durable.
        // So sync them.
        sync_directory(&directory.stores)?;
        sync_directory(path)?;
        sync_parent(path)?;
        Ok(directory)
    }

    /// Deletes the stores and obsolete tables that were being created or deleted when the process ended.
    fn sweep(&self) -> Result<(), StorageError> {
        for name in
            names_in(&self.stores)?.iter().filter(|name| name.starts_with('.') && *name != ENCODED_FILE)
        {
            let path = self.stores.join(name);
            tracing::warn!(
                target: "eraft::storage::leveldb::volume",
                path = %path.display(),
                "deleting files whose creation or deletion was interrupted by a crash"
            );
            delete_directory(&path)?;
        }
        Ok(())
    }

    fn lock_open(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.open.lock()
    }

    fn open_store(self: &Arc<Self>, name: &str) -> Result<LevelDbStore, StorageError> {
        check_store_name(name)?;
        let mark = OpenMark::set(self, name)?;
        let path = self.stores.join(name);
        if !path.try_exists().map_err(|error| from_io("looking for", &path, &error))? {
            self.make_store(name, &path)?;
        }
        // Sync even if the store exists, because an earlier attempt may have failed at this sync.
        sync_directory(&self.stores)?;
        let split_keys = SplitKeys::record(&path, recovery::prepare(&path, self.mutants)?)?;
        let block_bytes = if name == LOG_STORE { LOG_BLOCK_BYTES } else { BLOCK_BYTES };
        let database = open_database(&path, false, self.sizes, block_bytes, Arc::new(mark))?;
        // LevelDB has renamed CURRENT without a sync of the directory.
        sync_directory(&path)?;
        if let Some(split_keys) = split_keys {
            split_keys.delete_again(&database)?;
        }
        LevelDbStore::start(database, &path, (self.compression)(name))
    }

    /// Makes an empty store under a hidden name, and then gives it its name.
    fn make_store(&self, name: &str, path: &Path) -> Result<(), StorageError> {
        let hidden = self.stores.join(format!(".{name}.new"));
        delete_directory(&hidden)?;
        // LevelDB would also make the directory, but it ignores the reason if it cannot, and then reports a missing
        // file.
        private::create_directory(&hidden)
            .map_err(|error| from_io("creating the directory", &hidden, &error))?;
        drop(open_database(&hidden, true, self.sizes, BLOCK_BYTES, Arc::new(()))?);
        mark_verified(&hidden)?;
        sync_directory(&hidden)?;
        rename(&hidden, path)
    }

    /// Durably hides the store `name`, and starts to delete its files. Returns `None` if the store does not exist.
    fn remove_store(self: &Arc<Self>, name: &str) -> Result<Option<Deleted>, StorageError> {
        check_store_name(name)?;
        let _mark = OpenMark::set(self, name)?;
        let path = self.stores.join(name);
        if !path.try_exists().map_err(|error| from_io("looking for", &path, &error))? {
            return Ok(None);
        }
        let mut deletions = self.deletions.lock();
        // An earlier store of the same name may not be deleted yet.
        deletions.started += 1;
        let hidden = self.stores.join(format!(".{name}.{}.removed", deletions.started));
        rename(&path, &hidden)?;
        let (answer, deleted) = oneshot::channel();
        let delete = move || drop(answer.send(delete_directory(&hidden)));
        let thread = thread::Builder::new().name("leveldb-delete".to_string()).spawn(delete);
        deletions.threads.retain(|thread| !thread.is_finished());
        deletions.threads.push(thread.map_err(|error| from_io("starting the deletion of", &path, &error))?);
        Ok(Some(deleted))
    }
}

/// Opens a LevelDB; `keep` is released when it is closed.
fn open_database(
    path: &Path,
    create: bool,
    sizes: Sizes,
    block_bytes: usize,
    keep: Arc<dyn Any + Send + Sync>,
) -> Result<Database, StorageError> {
    let opened = Database::open(path, create, sizes, block_bytes, keep);
    opened.map_err(|message| from_leveldb("opening the store in", path, &message))
}

/// Marks a store as open, until the database that holds this mark is closed.
struct OpenMark {
    directory: Arc<Directory>,
    name: String,
}

impl OpenMark {
    fn set(directory: &Arc<Directory>, name: &str) -> Result<Self, StorageError> {
        if directory.lock_open().insert(name.to_string()) {
            return Ok(Self { directory: directory.clone(), name: name.to_string() });
        }
        let action = format!("using the store {}", directory.stores.join(name).display());
        Err(StorageError::Io {
            action,
            reason: "it is already open, or a snapshot keeps it open".to_string(),
        })
    }
}

impl Drop for OpenMark {
    fn drop(&mut self) {
        self.directory.lock_open().remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leveldb::handle::WriteBatch;

    #[test]
    fn volume_gives_only_the_log_store_large_blocks() {
        let home = tempfile::tempdir().unwrap();
        let directory = Arc::new(Directory::open(home.path(), Sizes::default(), Mutants::default()).unwrap());
        for (name, is_one_block) in [(LOG_STORE, true), ("state-1", false)] {
            let store = directory.open_store(name).unwrap();
            let database = &store.values.database;
            let mut batch = WriteBatch::new();
            (0..20).for_each(|key| batch.add(&[key], Some(&[0; 1000])));
            database.write_synced(&mut batch).unwrap();
            database.flush();
            // LevelDB measures from the start of one key's block to the start of the other's.
            assert_eq!(database.table_bytes_between(&[0], &[19]) == 0, is_one_block, "{name}");
        }
    }
}
