//! The log store: hard state and entries as keys.
//!
//! Invariants: the hard state is rewritten in every batch, and entries are keyed by index, without gaps, starting after
//! the base. Both are checked on open.

use std::sync::Arc;

use prost::Message as _;

use crate::replica::wire::{self, Malformed};
use eraft_base::limits::Limit;
use eraft_base::types::Index;
use eraft_machine::view::{Batch, KeyRange, PageLimit, PageLimitExt as _};
use eraft_proto::raft as pb;
use eraft_raft::{Base, Entry, HardState, Log, Membership, Persist, Position};
pub(crate) use eraft_storage::names::LOG_STORE;
use eraft_storage::{BoxFuture, StorageError, Store};

const HARD_STATE_KEY: &[u8] = b"h";
const ENTRY_PREFIX: u8 = b'e';

/// The page size for reading the log when it is opened.
const OPEN_PAGE: PageLimit = PageLimit { pairs_max: 4096, bytes_max: 4 << 20 };

fn entry_key(index: Index) -> Vec<u8> {
    [&[ENTRY_PREFIX][..], &index.0.to_be_bytes()].concat()
}

fn base_record(base: &Base) -> Vec<u8> {
    wire::hard_state_record(HardState::default(), base).encode_to_vec()
}

/// Writes a core's [`Persist`]s and reads them back at open.
pub struct LogStore {
    store: Arc<dyn Store>,
    base: Base,
    /// What the base adds to the record of the hard state. It names all members, and hardly ever changes.
    base_record: Vec<u8>,
    /// The last entry of the log once all submitted writes are done.
    last: Index,
    /// Whether the store was empty when it was opened.
    was_blank: bool,
}

impl LogStore {
    /// Opens the log in `store`; an empty store gives an empty log of a group that starts with `members`.
    pub fn open(store: Arc<dyn Store>, members: &Membership) -> Result<(Self, HardState, Log), StorageError> {
        let corrupt = |key: &[u8], reason: String| StorageError::Corrupt {
            path: format!("the log store, key {}", key.escape_ascii()),
            offset: 0,
            reason,
        };
        let read = |error: eraft_machine::view::ViewError| StorageError::Io {
            action: "reading the log store".to_owned(),
            reason: error.to_string(),
        };
        let record = store.get(HARD_STATE_KEY).map_err(read)?;
        let was_blank = record.is_none();
        let (hard, base) = match record {
            None => {
                let position = Position::default();
                (HardState::default(), Base { position, membership: members.clone() })
            }
            Some(record) => pb::HardState::decode(&record[..])
                .map_err(|error| Malformed(error.to_string()))
                .and_then(wire::from_hard_state_record)
                .map_err(|error| corrupt(HARD_STATE_KEY, error.to_string()))?,
        };
        let mut entries = Vec::new();
        // Compacted entries must be skipped; see `migrate`.
        let mut range = KeyRange::prefix(&[ENTRY_PREFIX]).after(&entry_key(base.position.index));
        loop {
            let page = store.page(&range, OPEN_PAGE.lowered(Limit::StoragePage)).map_err(read)?;
            let Some((last, _)) = page.last() else { break };
            range = range.after(last);
            for (key, value) in page {
                let entry = pb::Entry::decode(&value[..])
                    .map_err(|error| Malformed(error.to_string()))
                    .and_then(Entry::try_from)
                    .map_err(|error| corrupt(&key, error.to_string()))?;
                if entry_key(entry.index) != key {
                    return Err(corrupt(
                        &key,
                        format!("the key holds entry {}, which belongs under a different key", entry.index),
                    ));
                }
                entries.push(entry);
            }
        }
        let log = Log::restore(base.clone(), entries)
            .map_err(|error| corrupt(&[ENTRY_PREFIX], format!("{error}; entries are missing")))?;
        if hard.term < log.last().term {
            let reason = format!(
                "the stored term {} is lower than the last log entry's term {}",
                hard.term,
                log.last().term
            );
            return Err(corrupt(HARD_STATE_KEY, reason));
        }
        let (base_record, last) = (base_record(&base), log.last().index);
        Ok((Self { store, base, base_record, last, was_blank }, hard, log))
    }

    /// Whether the store was empty when it was opened. Then its node has never voted or acknowledged anything.
    pub fn was_blank(&self) -> bool {
        self.was_blank
    }

    /// Writes `persists` in one synced batch. They have to follow what was written before.
    pub fn write(&mut self, persists: &[Persist]) -> BoxFuture<Result<(), StorageError>> {
        let entries = persists.iter().map(|persist| persist.append.len()).sum::<usize>();
        let mut batch = Batch { writes: Vec::with_capacity(entries + 1) };
        for persist in persists {
            if let Some(base) = &persist.base {
                self.delete(&mut batch, self.base.position.index.next(), base.position.index);
                (self.base, self.base_record) = (base.clone(), base_record(base));
                self.last = self.last.max(base.position.index);
            }
            if let Some(from) = persist.truncate {
                assert!(from > self.base.position.index, "the stored log would end before its base");
                self.delete(&mut batch, from, self.last);
                self.last = from.previous();
            }
            for entry in &persist.append {
                assert_eq!(entry.index, self.last.next(), "the stored log would have a gap or a stale tail");
                batch.put(entry_key(entry.index), pb::Entry::from(entry).encode_to_vec());
                self.last = entry.index;
            }
        }
        if let Some(last) = persists.last() {
            let hard = wire::hard_state(last.hard).encode_to_vec();
            batch.put(HARD_STATE_KEY, [&hard[..], &self.base_record].concat());
        }
        self.store.write(batch)
    }

    fn delete(&self, batch: &mut Batch, from: Index, through: Index) {
        for index in from.0..=through.0.min(self.last.0) {
            batch.delete(entry_key(Index(index)));
        }
    }

    /// Replaces the log with an empty one that starts after `base`, and keeps the hard state. Used to repair a log at
    /// startup and to write a new member's first record.
    pub async fn reset(&mut self, hard: HardState, base: Base) -> Result<Log, StorageError> {
        let mut batch = Batch::new();
        self.delete(&mut batch, self.base.position.index.next(), self.last);
        batch.put(HARD_STATE_KEY, wire::hard_state_record(hard, &base).encode_to_vec());
        self.store.write(batch).await?;
        (self.base, self.base_record, self.last) = (base.clone(), base_record(&base), base.position.index);
        Ok(Log::new(base))
    }
}
