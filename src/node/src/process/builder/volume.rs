//! A data directory that can be closed while references to it still exist.
//!
//! Every replica handle refers to the volume, and handles outlive the node: the application and open connections hold some.
//! They must not keep the directory locked.

use std::future::ready;
use std::sync::Arc;

use parking_lot::RwLock;

use eraft_storage::leveldb::LevelDbVolume;
use eraft_storage::{BoxFuture, StorageError, Store, Volume};

type Pending<T> = BoxFuture<Result<T, StorageError>>;

/// A volume whose operations fail after [`ClosableVolume::close`].
pub(super) struct ClosableVolume(RwLock<Option<LevelDbVolume>>);

impl ClosableVolume {
    pub(super) fn new(volume: LevelDbVolume) -> Self {
        Self(RwLock::new(Some(volume)))
    }

    /// Closes the volume. Blocks until its queued operations have finished.
    pub(super) fn close(&self) {
        let volume = self.0.write().take();
        drop(volume);
    }

    fn with<T: Send + 'static>(&self, operation: impl FnOnce(&LevelDbVolume) -> Pending<T>) -> Pending<T> {
        match &*self.0.read() {
            Some(volume) => operation(volume),
            None => Box::pin(ready(Err(StorageError::Closed("the node has stopped".to_owned())))),
        }
    }
}

impl Volume for ClosableVolume {
    fn open(&self, name: &str) -> Pending<Arc<dyn Store>> {
        self.with(|volume| volume.open(name))
    }

    fn remove(&self, name: &str) -> Pending<()> {
        self.with(|volume| volume.remove(name))
    }

    fn list(&self) -> Pending<Vec<String>> {
        self.with(LevelDbVolume::list)
    }

    fn read_file(&self, name: &str) -> Pending<Option<Vec<u8>>> {
        self.with(|volume| volume.read_file(name))
    }

    fn replace_file(&self, name: &str, content: Vec<u8>) -> Pending<()> {
        self.with(|volume| volume.replace_file(name, content))
    }

    fn bytes_used(&self) -> Pending<u64> {
        self.with(LevelDbVolume::bytes_used)
    }

    fn store_bytes(&self, name: &str) -> Pending<u64> {
        self.with(|volume| volume.store_bytes(name))
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.read().as_ref()?.free_bytes()
    }
}
