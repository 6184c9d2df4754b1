//! A small cache of point reads from the state store.
//!
//! Each request to a shard reads records that rarely change, such as the adopted config, and applying a write reads the old
//! value several times. The cache is only large enough to save those repeated lookups.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use super::state::LayerKey;
use eraft_machine::view::{View, ViewError};

/// The cache is emptied when it has this many keys.
const KEYS_MAX: usize = 64;
/// Larger pairs are not cached, because copying them would slow down gets.
const PAIR_BYTES_MAX: usize = 4 << 10;

/// The results of recent reads, including those of missing keys.
#[derive(Default)]
pub(super) struct ReadCache(Mutex<BTreeMap<LayerKey, Option<Vec<u8>>>>);

impl ReadCache {
    /// Returns the value that `key` had in `store` when it was first read through this cache.
    pub fn get(&self, store: &dyn View, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(value) = cached.get(key) {
            return Ok(value.clone());
        }
        let value = store.get(key)?;
        if key.len() + value.as_ref().map_or(0, Vec::len) <= PAIR_BYTES_MAX {
            if cached.len() == KEYS_MAX {
                cached.clear();
            }
            cached.insert(LayerKey::from_slice(key), value.clone());
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use eraft_machine::view::Batch;
    use eraft_storage::Store as _;
    use eraft_storage::memory::MemoryStore;

    #[test]
    fn read_cache_keeps_only_a_few_small_pairs() {
        let (cache, full, empty) = (ReadCache::default(), MemoryStore::new(), MemoryStore::new());
        let mut batch = Batch::new();
        batch.put(*b"small", *b"value");
        batch.put(*b"large", vec![0; PAIR_BYTES_MAX]);
        assert_eq!(full.write(batch).now_or_never(), Some(Ok(())));
        let is_found = |store: &MemoryStore, key: &[u8]| cache.get(store, key).unwrap().is_some();

        assert!(is_found(&full, b"small") && is_found(&full, b"large"));
        assert!(is_found(&empty, b"small") && !is_found(&empty, b"large"));
        assert!((0..KEYS_MAX).all(|key| !is_found(&empty, &key.to_be_bytes())));
        assert!(!is_found(&empty, b"small"));
    }
}
