//! A small cache of point reads from the state store.
//!
//! Each request to a shard reads records that rarely change, such as the adopted config, and applying a write reads the old
//! value several times. The cache keeps all that one entry reads, and otherwise only a few small pairs.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use smallvec::SmallVec;

use eraft_base::limits::Limit;
use eraft_machine::view::{View, ViewError};

/// The cache is emptied when it has this many keys.
const KEYS_MAX: usize = 64;
/// Larger pairs are not cached, because copying them would slow down gets.
const PAIR_BYTES_MAX: usize = 4 << 10;

/// The results of recent reads, including those of missing keys.
#[derive(Default)]
pub(crate) struct ReadCache {
    cached: Mutex<Cached>,
    is_applying: bool,
}

#[derive(Default)]
struct Cached {
    pairs: BTreeMap<LayerKey, Option<Vec<u8>>>,
    exceeds_limits: bool,
}

impl ReadCache {
    /// Lifts the limits while an entry is applied, or restores them.
    pub fn set_applying(&mut self, is_applying: bool) {
        self.is_applying = is_applying;
        if self.cached.get_mut().exceeds_limits {
            self.cached = Mutex::default();
        }
    }

    /// Returns the value that `key` had in `store` when it was first read through this cache.
    pub fn get(&self, store: &dyn View, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        let Cached { pairs, exceeds_limits } = &mut *self.cached.lock();
        if let Some(value) = pairs.get(key) {
            return Ok(value.clone());
        }
        let value = store.get(key)?;
        let is_large = key.len() + value.as_ref().map_or(0, Vec::len) > PAIR_BYTES_MAX;
        let is_full = pairs.len() >= Limit::ReadCache.of(KEYS_MAX);
        if self.is_applying {
            *exceeds_limits |= is_large || is_full;
        } else if is_large {
            return Ok(value);
        } else if is_full {
            pairs.clear();
        }
        pairs.insert(LayerKey::from_slice(key), value.clone());
        Ok(value)
    }
}

/// An overlay key, stored inline if it has at most 32 bytes. Comparing heap-allocated keys would dominate the time of a
/// lookup.
pub(crate) type LayerKey = SmallVec<[u8; 32]>;

/// Writes that hide the pairs below them. `None` is a deletion.
pub(crate) type Layer = BTreeMap<LayerKey, Option<Vec<u8>>>;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use eraft_machine::view::Batch;
    use eraft_storage::Store as _;
    use eraft_storage::memory::MemoryStore;

    #[test]
    fn read_cache_keeps_large_or_many_pairs_only_during_an_entry() {
        let (mut cache, full, empty) = (ReadCache::default(), MemoryStore::new(), MemoryStore::new());
        let mut batch = Batch::new();
        batch.put(*b"small", *b"value");
        batch.put(*b"large", vec![0; PAIR_BYTES_MAX]);
        assert_eq!(full.write(batch).now_or_never(), Some(Ok(())));
        cache.set_applying(true);
        let large = cache.get(&full, b"large");
        assert!((0..KEYS_MAX).all(|key| cache.get(&full, &key.to_le_bytes()) == Ok(None)));
        assert_eq!(cache.get(&empty, b"large"), large);
        cache.set_applying(false);
        let is_found = |store: &MemoryStore, key: &[u8]| cache.get(store, key).unwrap().is_some();

        assert!(is_found(&full, b"small") && is_found(&full, b"large"));
        assert!(is_found(&empty, b"small") && !is_found(&empty, b"large"));
        assert!((0..KEYS_MAX).all(|key| !is_found(&empty, &key.to_be_bytes())));
        assert!(!is_found(&empty, b"small"));
    }
}
