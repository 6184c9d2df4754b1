//! The conformance test suite for storage engines. Its cases are plain functions that panic on failure.
//!
//! To test an engine, implement [`Harness`] and call [`run_all`] and [`model::check`] from any executor; the
//! suite spawns no tasks and needs no runtime of its own. It is public because the simulated disk lives in
//! another crate.

mod content;
mod durability;
pub mod model;

use std::future::Future;
use std::sync::Arc;

use super::{StorageError, Store, Volume};
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View};

/// A way in which the process that owns a volume can crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process crashes but the machine stays up. Completed writes survive, and pending ones may.
    ProcessDeath,
    /// The machine loses power. Unsynced writes may be lost, torn at any offset, or complete.
    PowerLoss,
}

/// The functions that the suite needs from an engine.
pub trait Harness: Send {
    /// Returns an empty volume on a new device. The suite no longer uses the previous volume.
    fn fresh(&mut self) -> impl Future<Output = Arc<dyn Volume>> + Send;

    /// Simulates the crash described by `end` and reopens the volume on the same device. The suite has
    /// dropped all stores and passes in its last handle to the volume. Returns `None` if the engine cannot
    /// simulate this crash, in which case the test case is skipped.
    fn reopen(
        &mut self,
        volume: Arc<dyn Volume>,
        end: End,
    ) -> impl Future<Output = Option<Arc<dyn Volume>>> + Send;

    /// Makes the next write to the open store `store` fail. Returns false if the engine cannot simulate that.
    fn fail_next_write(&mut self, store: &str) -> bool {
        let _ = store;
        false
    }
}

/// Runs every case, each on a fresh volume. Engines should also run [`model::check`] with some seeds.
pub async fn run_all<H: Harness>(harness: &mut H) {
    content::put_get_overwrite_delete(harness).await;
    content::an_empty_value_is_not_a_missing_key(harness).await;
    content::pages_are_in_order_and_bounded(harness).await;
    content::prefixes_end_where_they_should(harness).await;
    content::a_later_write_of_a_batch_wins(harness).await;
    content::arbitrary_bytes_come_back(harness).await;
    content::large_values_come_back(harness).await;
    content::a_snapshot_is_untouched_by_later_writes(harness).await;
    content::writes_take_effect_and_complete_in_order(harness).await;
    content::stores_are_separate_listed_and_removed(harness).await;
    content::a_store_opens_once(harness).await;
    content::bad_names_are_refused(harness).await;
    content::files_are_replaced(harness).await;
    content::a_failed_write_closes_the_store(harness).await;
    for end in [End::ProcessDeath, End::PowerLoss] {
        durability::completed_writes_survive(harness, end).await;
        durability::unfinished_writes_survive_as_a_whole_prefix(harness, end).await;
        durability::large_batches_survive(harness, end).await;
        durability::files_survive(harness, end).await;
        durability::removed_stores_stay_removed(harness, end).await;
    }
}

/// A limit that no page of the suite reaches.
const EVERYTHING: PageLimit = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };

/// Opens the store `name`. Panics if that fails.
async fn open(volume: &Arc<dyn Volume>, name: &str) -> Arc<dyn Store> {
    match volume.open(name).await {
        Ok(store) => store,
        Err(error) => panic!("the store {name} should open, but: {error}"),
    }
}

/// Writes `batch`. Panics if that fails.
async fn write(store: &Arc<dyn Store>, batch: Batch) {
    if let Err(error) = store.write(batch).await {
        panic!("a write to a healthy store should complete, but: {error}");
    }
}

/// A batch that puts these pairs.
fn puts<K: AsRef<[u8]>, V: AsRef<[u8]>>(pairs: impl IntoIterator<Item = (K, V)>) -> Batch {
    let mut batch = Batch::new();
    for (key, value) in pairs {
        batch.put(key.as_ref(), value.as_ref());
    }
    batch
}

/// The value of `key`.
fn get(view: &(impl View + ?Sized), key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    match view.get(key.as_ref()) {
        Ok(value) => value,
        Err(error) => panic!("a read of a healthy store should work, but: {error}"),
    }
}

/// One page of `range`.
fn page(view: &(impl View + ?Sized), range: &KeyRange, limit: PageLimit) -> Vec<Pair> {
    match view.page(range, limit) {
        Ok(page) => page,
        Err(error) => panic!("a page of a healthy store should work, but: {error}"),
    }
}

/// Everything that `view` holds.
fn all(view: &(impl View + ?Sized)) -> Vec<Pair> {
    page(view, &KeyRange::all(), EVERYTHING)
}

/// Returns the result of a volume's method. Panics on an error.
fn expect<T>(result: Result<T, StorageError>, what: &str) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{what} should work, but: {error}"),
    }
}
