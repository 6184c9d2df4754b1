//! The capacity of a disk, which all of its stores and files share. A disk has no limit until it is given one.
//!
//! A store takes the bytes of its keys and values. As in LevelDB, a batch is appended first, so it needs space for all of its keys
//! and values, also if it only overwrites or deletes. The old pairs are then freed immediately, as if a compaction had followed.

use std::collections::BTreeMap;

use eraft_base::types::NodeId;
use eraft_machine::view::Batch;

use super::DiskSim;
use super::device::{State, Work};

/// The limit of one disk.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    pub(super) bytes: Option<u64>,
    /// The stores in which a write has failed because of the limit, each with the size that it would have reached.
    overflowed: BTreeMap<String, u64>,
}

impl State {
    pub(super) fn bytes_used(&self) -> u64 {
        let stores: u64 = self.stores.values().map(|stored| stored.bytes).sum();
        stores + self.files.values().map(|content| content.len() as u64).sum::<u64>()
    }

    /// The free space, if the disk has a limit. Like a file system, it counts writes that have not been synced yet.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let capacity = self.capacity.bytes?;
        let queued: u64 = self.queue.iter().map(|operation| operation.work.bytes()).sum();
        Some(capacity.saturating_sub(self.bytes_used() + queued))
    }

    /// Returns whether `work` has to fail because it would exceed the limit, and records that.
    pub(super) fn overflows(&mut self, work: &Work) -> bool {
        let (Some(capacity), Work::Write { store, batch }) = (self.capacity.bytes, work) else {
            return false;
        };
        let overflows = self.bytes_used() + work.bytes() > capacity;
        if overflows {
            self.counters.full += 1;
            let size = self.stores.get(store).map_or(0, |stored| stored.bytes) + self.growth(store, batch);
            self.capacity.overflowed.insert(store.clone(), size);
        }
        overflows
    }

    /// The bytes by which `batch` makes `store` grow.
    fn growth(&self, store: &str, batch: &Batch) -> u64 {
        let last_writes: BTreeMap<_, _> = batch.writes.iter().map(|(key, value)| (&key[..], value)).collect();
        let mut added = 0;
        let mut removed = 0;
        for (key, value) in last_writes {
            let old = self.stores.get(store).and_then(|stored| stored.content.get(key));
            added += value.as_ref().map_or(0, |value| key.len() + value.len());
            removed += old.map_or(0, |old| key.len() + old.len());
        }
        added.saturating_sub(removed) as u64
    }
}

impl DiskSim {
    /// Limits the disk of `node` to `bytes`, or removes its limit. [`Self::heal`] leaves the limit in place.
    pub fn set_capacity(&self, node: NodeId, bytes: Option<u64>) {
        self.with(node, |_, state| state.capacity.bytes = bytes);
    }

    /// The bytes of all stores and files on the disk of `node`.
    pub fn bytes_used(&self, node: NodeId) -> u64 {
        self.with(node, |_, state| state.bytes_used())
    }

    /// The bytes of one store; 0 if there is no such store.
    pub fn store_bytes(&self, node: NodeId, store: &str) -> u64 {
        self.with(node, |_, state| state.stores.get(store).map_or(0, |stored| stored.bytes))
    }

    /// Returns the stores in which a write has exceeded the limit since the last call, each with the size that it would have reached.
    pub fn take_overflows(&self, node: NodeId) -> BTreeMap<String, u64> {
        self.with(node, |_, state| std::mem::take(&mut state.capacity.overflowed))
    }
}
