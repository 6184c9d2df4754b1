//! Test fixtures: a context for components, and an in-memory disk that a test can stall or make unreadable.

use tokio::sync::Mutex;

use super::*;
use crate::observe::NoObserver;
use crate::replica::Options;
use eraft_base::mutants::Mutants;
use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_env::buggify::Buggify;
use eraft_env::link::Link;
use eraft_env::random::Draws;
use eraft_env::timers::Clock;
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View};
use eraft_storage::memory::MemoryVolume;
use eraft_storage::{Store, Volume};

pub(super) fn surroundings() -> Env {
    Env { link: Link, clock: Clock::default(), draws: Draws::new(1, "driver-test"), buggify: Buggify }
}

/// Returns the context of node 1, with default options and an empty in-memory disk.
pub(super) fn context() -> Context {
    Context {
        id: NodeId(1),
        options: Options::default(),
        surroundings: surroundings(),
        observer: Arc::new(NoObserver),
        volume: Arc::new(MemoryVolume::default()),
        mutants: Mutants::default(),
    }
}

/// An in-memory disk. Clones share their data.
#[derive(Clone, Default)]
pub(super) struct TestDisk {
    pub volume: MemoryVolume,
    /// While this lock is held, no write ends in a store whose name begins with `stops`.
    pub held: Arc<Mutex<()>>,
    pub stops: &'static str,
    /// Why the first state cannot be read, if it cannot.
    pub unreadable: Option<&'static str>,
}

struct TestStore {
    store: Arc<dyn Store>,
    held: Option<Arc<Mutex<()>>>,
    unreadable: Option<&'static str>,
}

impl Volume for TestDisk {
    fn open(&self, name: &str) -> BoxFuture<Result<Arc<dyn Store>, StorageError>> {
        let opened = self.volume.open(name);
        let held = name.starts_with(self.stops).then(|| self.held.clone());
        let unreadable = self.unreadable.filter(|_| name == "state.0");
        Box::pin(async move {
            Ok(Arc::new(TestStore { store: opened.await?, held, unreadable }) as Arc<dyn Store>)
        })
    }

    fn remove(&self, name: &str) -> BoxFuture<Result<(), StorageError>> {
        self.volume.remove(name)
    }

    fn list(&self) -> BoxFuture<Result<Vec<String>, StorageError>> {
        self.volume.list()
    }

    fn read_file(&self, name: &str) -> BoxFuture<Result<Option<Vec<u8>>, StorageError>> {
        self.volume.read_file(name)
    }

    fn replace_file(&self, name: &str, content: Vec<u8>) -> BoxFuture<Result<(), StorageError>> {
        self.volume.replace_file(name, content)
    }

    fn bytes_used(&self) -> BoxFuture<Result<u64, StorageError>> {
        self.volume.bytes_used()
    }
}

impl TestStore {
    fn readable(&self) -> Result<&dyn Store, ViewError> {
        match self.unreadable {
            Some(reason) => Err(ViewError(reason.to_owned())),
            None => Ok(&*self.store),
        }
    }
}

impl View for TestStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        self.readable()?.get(key)
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        self.readable()?.page(range, limit)
    }
}

impl Store for TestStore {
    fn write(&self, batch: Batch) -> BoxFuture<Result<(), StorageError>> {
        let (written, held) = (self.store.write(batch), self.held.clone());
        Box::pin(async move {
            if let Some(held) = held {
                drop(held.lock().await);
            }
            written.await
        })
    }

    fn snapshot(&self) -> Result<Arc<dyn View + Send + Sync>, StorageError> {
        self.store.snapshot()
    }
}
