//! The disk of a node: an in-memory volume that records writes, and that a drill can delay or break.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use eraft_env::timers::Clock;
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError};
use eraft_storage::memory::MemoryVolume;
use eraft_storage::{BoxFuture, StorageError, Store, Volume};
use futures_util::FutureExt as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// The log store, or any of the state stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Log,
    State,
}

/// A write that the node has issued.
#[derive(Clone, Debug)]
pub struct Write {
    pub at: Duration,
    kind: Kind,
    pub deletes: usize,
    /// Whether the write records the progress of a partial snapshot.
    pub has_progress: bool,
}

/// The behavior of a disk.
#[derive(Default)]
pub struct Faults {
    /// The time that each write to a store takes. The write survives a kill during that time.
    pub latency: Duration,
    /// The time that the replacement of a small file takes. The old content survives a kill during that time.
    pub file_latency: Duration,
    /// The time for which each read of a state store blocks the node.
    pub read_time: Duration,
    /// The error of every read of a state store.
    pub read_error: Option<&'static str>,
    /// The error of the next attempt to open the store with this name.
    pub open_error: Option<(String, StorageError)>,
    /// Whether small files cannot be written.
    pub has_read_only_files: bool,
    /// If set, range reads return every value with this size, so that a large state needs no memory.
    pub value_bytes: Option<usize>,
    /// The stores whose writes do not complete.
    held: BTreeSet<Kind>,
}

/// Clones share the same disk.
#[derive(Clone, Default)]
pub struct Disk {
    pub memory: MemoryVolume,
    clock: Clock,
    faults: Arc<Mutex<Faults>>,
    writes: Arc<Mutex<Vec<Write>>>,
    released: Arc<Notify>,
    /// The store snapshots that the node has taken.
    snapshots: Arc<Mutex<Vec<Weak<dyn View + Send + Sync>>>>,
    /// The stores that were opened. `memory` opens a store only once at a time, so a copy reads an open store through this.
    stores: Arc<Mutex<BTreeMap<String, Weak<dyn Store>>>>,
    /// The names of the small files, which a volume does not list.
    files: Arc<Mutex<BTreeSet<String>>>,
}

impl Disk {
    /// Creates an empty disk that records times on the node's `clock`, and advances it for [`Faults::read_time`].
    pub fn new(clock: Clock) -> Self {
        Self { clock, ..Self::default() }
    }

    /// Returns a disk with the same content and without faults. The node may be running.
    pub fn copy(&self) -> Self {
        let copy = Self::default();
        for store in immediately(self.memory.list()) {
            let writes = self.pairs(&store).into_iter().map(|(key, value)| (key, Some(value)));
            copy.set_keys(&store, writes.collect());
        }
        for name in self.files.lock().iter() {
            copy.set_file(name, self.file(name));
        }
        copy
    }

    pub fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock()
    }

    /// Keeps writes from completing until [`Self::release`].
    pub fn hold(&self, kind: Kind) {
        self.faults().held.insert(kind);
    }

    pub fn release(&self, kind: Kind) {
        self.faults().held.remove(&kind);
        self.released.notify_waiters();
    }

    /// Returns the writes to stores of one kind since the last call, and forgets all others.
    pub fn take_writes(&self, kind: Kind) -> Vec<Write> {
        std::mem::take(&mut *self.writes.lock()).into_iter().filter(|write| write.kind == kind).collect()
    }

    /// The number of store snapshots that the node holds.
    pub fn open_snapshots(&self) -> usize {
        self.snapshots.lock().iter().filter(|snapshot| snapshot.strong_count() > 0).count()
    }

    /// The numbers of the state stores.
    pub fn state_stores(&self) -> Vec<u64> {
        let names = immediately(self.memory.list());
        names.iter().filter_map(|name| name.strip_prefix("state.")?.parse().ok()).collect()
    }

    /// The content of the file that names the current state store.
    pub fn pointer(&self) -> String {
        String::from_utf8_lossy(&self.file("state")).into_owned()
    }

    /// The content of a small file, which is empty if the file does not exist.
    pub fn file(&self, name: &str) -> Vec<u8> {
        immediately(self.memory.read_file(name)).unwrap_or_default()
    }

    pub fn set_file(&self, name: &str, content: impl Into<Vec<u8>>) {
        self.files.lock().insert(name.to_owned());
        immediately(self.memory.replace_file(name, content.into()));
    }

    /// The content of a store, in the order of its keys.
    pub fn pairs(&self, store: &str) -> Vec<Pair> {
        let open = self.stores.lock().get(store).and_then(Weak::upgrade);
        let store = open.unwrap_or_else(|| immediately(self.memory.open(store)));
        let all = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
        store.page(&KeyRange::all(), all).expect("memory is readable")
    }

    /// Writes to a store that the node has not opened. A value of `None` deletes the key.
    pub fn set_keys(&self, store: &str, writes: Vec<(Vec<u8>, Option<Vec<u8>>)>) {
        immediately(immediately(self.memory.open(store)).write(Batch { writes }));
    }

    pub fn remove_store(&self, store: &str) {
        immediately(self.memory.remove(store));
    }

    /// Waits until a write that was just issued completes.
    async fn complete(self, kind: Kind) {
        let latency = self.faults().latency;
        wait(latency).await;
        while self.faults().held.contains(&kind) {
            self.released.notified().await;
        }
    }
}

/// Unlike a simulated sleep, this takes no time if `latency` is zero.
async fn wait(latency: Duration) {
    if !latency.is_zero() {
        madsim::time::sleep(latency).await;
    }
}

fn immediately<T>(operation: BoxFuture<Result<T, StorageError>>) -> T {
    operation.now_or_never().expect("memory has no latency").expect("the store is closed and intact")
}

impl Volume for Disk {
    fn open(&self, name: &str) -> BoxFuture<Result<Arc<dyn Store>, StorageError>> {
        if let Some((_, error)) = self.faults().open_error.take_if(|(broken, _)| broken == name) {
            return Box::pin(std::future::ready(Err(error)));
        }
        let (disk, kind) = (self.clone(), if name == "log" { Kind::Log } else { Kind::State });
        let opening = self.memory.open(name);
        let name = name.to_owned();
        Box::pin(async move {
            let inner = opening.await?;
            disk.stores.lock().insert(name, Arc::downgrade(&inner));
            Ok(Arc::new(Monitored { inner, disk, kind }) as Arc<dyn Store>)
        })
    }

    fn remove(&self, name: &str) -> BoxFuture<Result<(), StorageError>> {
        self.memory.remove(name)
    }

    fn list(&self) -> BoxFuture<Result<Vec<String>, StorageError>> {
        self.memory.list()
    }

    fn read_file(&self, name: &str) -> BoxFuture<Result<Option<Vec<u8>>, StorageError>> {
        self.memory.read_file(name)
    }

    fn replace_file(&self, name: &str, content: Vec<u8>) -> BoxFuture<Result<(), StorageError>> {
        if self.faults().has_read_only_files {
            return Box::pin(std::future::ready(Err(StorageError::Full { action: name.to_owned() })));
        }
        let latency = self.faults().file_latency;
        let disk = self.clone();
        let name = name.to_owned();
        Box::pin(async move {
            wait(latency).await;
            disk.set_file(&name, content);
            Ok(())
        })
    }

    fn bytes_used(&self) -> BoxFuture<Result<u64, StorageError>> {
        self.memory.bytes_used()
    }
}

/// A store, or a snapshot of one.
struct Monitored<V: ?Sized> {
    inner: Arc<V>,
    disk: Disk,
    kind: Kind,
}

impl<V: ?Sized> Monitored<V> {
    fn read(&self) -> Result<(), ViewError> {
        if self.kind == Kind::Log {
            return Ok(());
        }
        let Faults { read_time, read_error, .. } = *self.disk.faults();
        if !read_time.is_zero() {
            self.disk.clock.jump(read_time);
        }
        read_error.map_or(Ok(()), |error| Err(ViewError(error.to_owned())))
    }
}

impl<V: View + ?Sized> View for Monitored<V> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        self.read()?;
        self.inner.get(key)
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        self.read()?;
        let mut page = self.inner.page(range, limit)?;
        if let Some(bytes) = self.disk.faults().value_bytes {
            page.iter_mut().for_each(|(_, value)| *value = vec![0; bytes]);
        }
        Ok(page)
    }
}

impl Store for Monitored<dyn Store> {
    fn write(&self, batch: Batch) -> BoxFuture<Result<(), StorageError>> {
        self.disk.writes.lock().push(Write {
            at: self.disk.clock.now().0,
            kind: self.kind,
            deletes: batch.writes.iter().filter(|(_, value)| value.is_none()).count(),
            has_progress: batch.writes.iter().any(|(key, value)| key == b"\0progress" && value.is_some()),
        });
        let (written, completed) = (self.inner.write(batch), self.disk.clone().complete(self.kind));
        Box::pin(completed.then(|()| written))
    }

    fn snapshot(&self) -> Result<Arc<dyn View + Send + Sync>, StorageError> {
        let inner = self.inner.snapshot()?;
        self.disk.snapshots.lock().push(Arc::downgrade(&inner));
        Ok(Arc::new(Monitored { inner, disk: self.disk.clone(), kind: self.kind }))
    }
}
