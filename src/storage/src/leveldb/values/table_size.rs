//! Estimates the space that pairs take in an SSTable. The compactor takes the rest of a table for garbage, so an error of a few percent
//! would hide garbage or cause useless compactions.

use crate::leveldb::handle::{BLOCK_BYTES, BLOOM_BITS_PER_KEY};

/// LevelDB's default. A key omits the prefix that it shares with the previous one, except at a restart point.
const RESTART_INTERVAL: usize = 16;

/// The sequence number and the three lengths of an entry.
const ENTRY_OVERHEAD: usize = 11;
const RESTART_OVERHEAD: usize = 4;
/// A block's trailer, its offsets in the filter, and its entry in the index without the key. The log store has fewer blocks than
/// estimated, which hides about one percent of garbage there.
const BLOCK_OVERHEAD: usize = 40;

#[derive(Default)]
pub(super) struct TableSize {
    bytes: usize,
    pairs: usize,
    block_bytes: usize,
    block_pairs: usize,
    previous: Vec<u8>,
}

impl TableSize {
    /// Adds a pair. Keys must ascend.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let shared = key.iter().zip(&self.previous).take_while(|(one, other)| one == other).count();
        let is_restart = self.block_pairs.is_multiple_of(RESTART_INTERVAL);
        let key_bytes = if is_restart { key.len() + RESTART_OVERHEAD } else { key.len() - shared };
        let entry = key_bytes + value.len() + ENTRY_OVERHEAD;
        self.bytes += entry;
        self.pairs += 1;
        self.block_bytes += entry;
        self.block_pairs += 1;
        if self.block_bytes >= BLOCK_BYTES {
            // The index has a key that is just long enough to separate two blocks.
            self.bytes += shared + BLOCK_OVERHEAD;
            self.block_bytes = 0;
            self.block_pairs = 0;
        }
        key.clone_into(&mut self.previous);
    }

    pub fn bytes(&self) -> u64 {
        (self.bytes + self.pairs * BLOOM_BITS_PER_KEY as usize / 8) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leveldb::handle::{Database, Sizes, WriteBatch};

    #[test]
    fn table_size_is_within_two_percent_of_leveldbs() {
        for (key_bytes, value_bytes) in [(8, 10), (60, 20), (20, 1_000), (6_000, 10), (20, 20_000)] {
            let directory = tempfile::tempdir().unwrap();
            let database = Database::for_test(directory.path(), Sizes::default());
            let mut batch = WriteBatch::new();
            let mut size = TableSize::default();
            let value = vec![0; value_bytes];
            for number in 0..500_000 / (key_bytes + value_bytes) {
                let key = format!("{number:0key_bytes$}");
                batch.add(key.as_bytes(), Some(&value));
                size.add(key.as_bytes(), &value);
            }
            database.write_synced(&mut batch).unwrap();
            database.flush();
            let actual = database.table_bytes_between(b"", b"z");
            assert!(
                size.bytes().abs_diff(actual) <= actual / 50,
                "{} for {actual}, {key_bytes}",
                size.bytes()
            );
        }
    }
}
