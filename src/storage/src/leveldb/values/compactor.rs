//! Gives the disk space of deleted keys back. LevelDB compacts only as a side effect of later writes.
//!
//! The compactor remembers a sample of the deleted keys. From each of them on, it compares the live pairs with the size of the
//! SSTables, and compacts the ranges that are at least a quarter garbage. A crash loses the sample, so the whole store is also
//! examined once after it is opened. The compactor runs on the garbage collector's thread.

use std::collections::BTreeSet;
use std::fs;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{SUFFIX, Values};
use crate::StorageError;
use crate::leveldb::committer::SharedCommitter;
use crate::leveldb::files::{free_bytes, names_in};

/// A range or a value file is rewritten if at least one part in this many is garbage.
pub(super) const GARBAGE_PARTS: u64 = 4;

/// Less space than this is not worth any work.
pub(super) const WORTHWHILE_BYTES: u64 = 512 << 10;

/// The live bytes that are measured at a time, and that one compaction rewrites at most.
const PROBE_BYTES: u64 = 1 << 20;
const RANGE_BYTES_MAX: u64 = 16 << 20;

/// The bytes that an SSTable needs for a pair besides its key and value.
const PAIR_OVERHEAD: u64 = 12;

/// LevelDB limits the overlap of a table with the level below it to this size.
const OVERLAP_BYTES_MAX: u64 = 20 << 20;

/// The time for which one pass continues the examination of the whole store.
const SWEEP_SLICE: Duration = Duration::from_secs(1);

/// The upper bound of the last range.
const END: &[u8] = &[u8::MAX; 32];

const SAMPLE_MAX: usize = 256;

/// Evenly spaced ones of the keys that were deleted.
#[derive(Default)]
pub(super) struct Sample {
    keys: Vec<Vec<u8>>,
    /// One in two to the power of this many deletions is recorded.
    halvings: u32,
    deletions: u64,
}

impl Sample {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn add(&mut self, key: &[u8]) {
        if self.deletions.trailing_zeros() >= self.halvings {
            self.keys.push(key.to_vec());
        }
        self.deletions += 1;
        if self.keys.len() == SAMPLE_MAX {
            self.keys = std::mem::take(&mut self.keys).into_iter().step_by(2).collect();
            self.halvings += 1;
        }
    }
}

/// The sizes of a store's files. The links of a scratch copy count as small, so such a copy is left alone.
#[derive(Default)]
pub(super) struct Usage {
    pub tables: u64,
    largest_table: u64,
    logs: u64,
    pub total: u64,
}

impl Usage {
    pub fn of(values: &Values) -> Result<Self, StorageError> {
        let mut usage = Self::default();
        for name in names_in(&values.directory)? {
            // LevelDB may delete a file at any time.
            let bytes =
                fs::symlink_metadata(values.directory.join(&name)).map_or(0, |metadata| metadata.len());
            if name.ends_with(".ldb") {
                (usage.tables, usage.largest_table) = (usage.tables + bytes, usage.largest_table.max(bytes));
            } else if name.ends_with(".log") {
                usage.logs += bytes;
            } else if !name.ends_with(SUFFIX) {
                continue;
            }
            usage.total += bytes;
        }
        Ok(usage)
    }
}

/// The work that is left for later passes.
pub(super) struct Backlog {
    /// The keys from which garbage is suspected.
    starts: BTreeSet<Vec<u8>>,
    /// The position of the examination of the whole store, until it has ended.
    sweep: Option<Vec<u8>>,
}

impl Backlog {
    pub fn whole_store() -> Self {
        Self { starts: BTreeSet::new(), sweep: Some(Vec::new()) }
    }

    pub fn is_empty(&self) -> bool {
        self.starts.is_empty() && self.sweep.is_none()
    }

    pub fn add(&mut self, sample: Sample) {
        self.starts.extend(sample.keys);
        // The backlog grows while the disk is too full for a compaction.
        if self.starts.len() > 4 * SAMPLE_MAX {
            *self = Self::whole_store();
        }
    }
}

/// One pass over a store.
pub(super) struct Compactor<'a> {
    pub values: &'a Values,
    pub committer: &'a SharedCommitter,
    pub is_closed: &'a AtomicBool,
}

/// The result of examining a range.
enum Examined {
    /// The range up to this key has little garbage.
    Clean(Vec<u8>),
    /// The range up to this key was compacted. More garbage may follow.
    Compacted(Vec<u8>),
    /// The store is closing, or the disk lacks the space for a compaction.
    Postponed,
}

impl Compactor<'_> {
    /// Works on `backlog`. `usage` is current.
    pub fn run(&self, backlog: &mut Backlog, usage: &Usage) -> Result<(), StorageError> {
        if usage.tables + usage.logs < WORTHWHILE_BYTES {
            *backlog = Backlog { starts: BTreeSet::new(), sweep: None };
            return Ok(());
        }
        // Garbage in the memtable is measured only once it is in a table.
        let is_mostly_log = usage.logs >= WORTHWHILE_BYTES.max(usage.total / GARBAGE_PARTS);
        if is_mostly_log && !backlog.starts.is_empty() && self.has_space_for(usage.logs) {
            self.values.database.flush();
        }
        while let Some(start) = backlog.starts.first() {
            let examined = self.examine(start)?;
            let (Examined::Clean(end) | Examined::Compacted(end)) = &examined else { return Ok(()) };
            backlog.starts.pop_first();
            backlog.starts.retain(|start| start >= end);
            if matches!(examined, Examined::Compacted(_)) && end != END {
                backlog.starts.insert(end.clone());
            }
        }
        let begun = Instant::now();
        while let Some(start) = backlog.sweep.as_ref().filter(|_| begun.elapsed() < SWEEP_SLICE) {
            let (Examined::Clean(end) | Examined::Compacted(end)) = self.examine(start)? else { break };
            backlog.sweep = (end != END).then_some(end);
        }
        Ok(())
    }

    /// Extends a range from `start` while it is wasteful, and compacts it.
    fn examine(&self, start: &[u8]) -> Result<Examined, StorageError> {
        let (mut end, mut live, mut garbage) = (start.to_vec(), 0, 0);
        while &end[..] < END && live < RANGE_BYTES_MAX {
            let (next, bytes) = self.measure(&end, PROBE_BYTES)?;
            let stored = self.values.database.table_bytes_between(&end, &next);
            end = next;
            if stored.saturating_sub(bytes) <= stored / GARBAGE_PARTS {
                break;
            }
            (live, garbage) = (live + bytes, garbage + stored - bytes);
        }
        if self.is_closed.load(Ordering::SeqCst) || (garbage >= WORTHWHILE_BYTES && !self.may_compact()?) {
            return Ok(Examined::Postponed);
        }
        if garbage < WORTHWHILE_BYTES {
            return Ok(Examined::Clean(end));
        }
        self.compact(start, &end)?;
        Ok(Examined::Compacted(end))
    }

    /// Reads the live pairs from `start` on until they have `bytes_max`. Returns the next key and their size.
    fn measure(&self, start: &[u8], bytes_max: u64) -> Result<(Vec<u8>, u64), StorageError> {
        let (mut end, mut bytes) = (END.to_vec(), 0);
        self.values.scan(start, |key, stored| {
            if bytes >= bytes_max {
                end = key.min(END).to_vec();
                return ControlFlow::Break(());
            }
            bytes += (key.len() + stored.len()) as u64 + PAIR_OVERHEAD;
            ControlFlow::Continue(())
        })?;
        Ok((end, bytes))
    }

    fn has_space_for(&self, bytes: u64) -> bool {
        free_bytes(&self.values.directory) >= bytes + WORTHWHILE_BYTES
    }

    /// Whether a compaction fits on the disk. If it did not, the store would fail. Each step writes its output before it deletes
    /// its input, and the output is no larger than the live part of that input.
    fn may_compact(&self) -> Result<bool, StorageError> {
        let Usage { logs, largest_table, .. } = Usage::of(self.values)?;
        let tables = (self.values.database.level_0_tables() + 3) * largest_table.max(logs);
        let step_max = tables + RANGE_BYTES_MAX.max(OVERLAP_BYTES_MAX);
        Ok(self.has_space_for(logs + step_max) || self.has_space_for(logs + self.measure(&[], step_max)?.1))
    }

    /// Frees the tables that a snapshot had pinned. LevelDB would do so only after its next flush or compaction.
    pub fn delete_obsolete_tables(&self, usage: &Usage) {
        let in_use = self.values.database.table_bytes_between(&[], END);
        if usage.tables >= in_use + WORTHWHILE_BYTES && self.has_space_for(usage.logs) {
            self.values.database.flush();
        }
    }

    fn compact(&self, start: &[u8], end: &[u8]) -> Result<(), StorageError> {
        // LevelDB rewrites a table of the lowest level only if a newer one overlaps it, even if the table holds both values and
        // their tombstones. Deleting a missing key at each end of the range creates such an overlap.
        self.values.database.flush();
        let mut committer = self.committer.lock();
        let (first, last) = (self.missing_key_from(start)?, self.missing_key_from(end)?);
        committer.commit(&[(&first[..], None), (&last[..], None)])?;
        drop(committer);
        self.committer.compact(start, end);
        // A concurrent read may have kept the old tables in use until now.
        self.values.database.flush();
        Ok(())
    }

    /// The caller must hold the committer, so that the key stays missing.
    fn missing_key_from(&self, key: &[u8]) -> Result<Vec<u8>, StorageError> {
        let mut key = key.to_vec();
        while self.values.stored(&key, None)?.is_some() {
            key.push(0);
        }
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_stays_bounded_and_evenly_spaced() {
        let mut sample = Sample::default();
        (0..100_000_u32).for_each(|key| sample.add(&key.to_be_bytes()));
        assert!(
            sample.keys.iter().eq(&(0..100_000_u32).step_by(512).map(u32::to_be_bytes).collect::<Vec<_>>())
        );
    }
}
