//! The journal of a tenure that is being copied: the keys that have changed, in the order of their changes.
//!
//! The journal is part of the replicated state, so a copy continues after a failover. It holds no values, and at most
//! one entry per key. Only *sealed* entries are sent. A key whose entry is not sealed yet keeps that entry when it changes
//! again, so a hot key costs one entry, and leaves one tombstone in the store, per round instead of per write.

use std::collections::BTreeSet;

use prost::Message as _;

use crate::kv::USER_PREFIX;
use crate::shardkv::machine::DELETE_LIMIT;
use crate::shardkv::record::{damaged, journal_key, journal_prefix};
use crate::view::{Batch, KeyRange, PageLimit, PageLimitExt as _, View, ViewError, Within, collect};
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{ConfigNum, ShardId};
use eraft_messages::shardkv as pb;

/// Maps an entry's number to its key.
const BY_NUMBER: &[u8] = b"c";
/// Maps a key to its entry's number.
const BY_KEY: &[u8] = b"k";

/// An entry's number, and the key that has changed.
pub(super) type Change = (u64, Vec<u8>);

/// The journal of one tenure.
pub(in crate::shardkv) struct Journal {
    shard: ShardId,
    born: ConfigNum,
    pub(super) state: pb::Journal,
}

fn number_key(number: u64) -> Vec<u8> {
    [BY_NUMBER, &number.to_be_bytes()].concat()
}

fn decode_number(key: &[u8], bytes: &[u8]) -> Result<u64, ViewError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| damaged(key, "a journal entry has no valid number"))
}

impl Journal {
    /// A journal without entries, which is not stored yet.
    pub fn new(shard: ShardId, born: ConfigNum) -> Self {
        Self { shard, born, state: pb::Journal::default() }
    }

    /// Reads the journal of the tenure `born`, if it has one.
    pub fn load(view: &dyn View, shard: ShardId, born: ConfigNum) -> Result<Option<Self>, ViewError> {
        let key = journal_key(shard, born);
        let Some(record) = view.peek(&key)? else { return Ok(None) };
        let state = pb::Journal::decode(&record[..]).map_err(|error| damaged(&key, &error.to_string()))?;
        Ok(Some(Self { shard, born, state }))
    }

    fn save(&self, batch: &mut Batch) {
        let pb::Journal { sealed, floor, trimmed, sequence, .. } = self.state;
        debug_assert!(
            sealed <= sequence && trimmed <= floor && floor <= sequence,
            "the journal is inconsistent: {:?}",
            self.state
        );
        batch.put(journal_key(self.shard, self.born), self.state.encode_to_vec());
    }

    /// Starts the journal, or seals its entries.
    pub fn seal(mut self, track: &pb::Track, batch: &mut Batch) {
        let before = self.state.clone();
        if before.sequence == 0 {
            self.state.spare_entries = track.spare_entries;
        }
        // A cursor ahead of the journal was issued before this group lost its latest entries, so it must become invalid.
        if before.sequence == 0 || before.sealed < track.change {
            self.state.sequence = before.sequence.max(track.change).saturating_add(1);
            self.state.floor = self.state.sequence;
        }
        self.state.sealed = self.state.sequence;
        if self.state != before {
            self.save(batch);
        }
    }

    /// Records the keys of `writes`, after which the shard has `keys` keys.
    #[cfg_attr(not(feature = "mutants"), expect(unused_variables, reason = "only mutants read the values"))]
    pub fn record(
        mut self,
        view: &dyn View,
        writes: &Batch,
        keys: u64,
        mutants: Mutants,
        batch: &mut Batch,
    ) -> Result<(), ViewError> {
        let prefix = journal_prefix(self.shard, self.born);
        let (within, mut own) = (Within::new(view, &prefix), Batch::new());
        let mut renumbered = BTreeSet::new();
        for (key, value) in &writes.writes {
            let is_user = key.starts_with(USER_PREFIX);
            mutate!(mutants, (),
                ShardkvLiveWriteLost if is_user && value.is_some() => continue,
                ShardkvLiveDeleteLost if is_user && value.is_none() => continue,
                ShardkvLiveSessionsEarly if !is_user => continue,
                ShardkvSessionsNotMoved if !is_user => continue);
            let by_key = [BY_KEY, key].concat();
            let old = within.peek(&by_key)?.map(|number| decode_number(&by_key, &number)).transpose()?;
            if old.is_some_and(|old| old > self.state.sealed) || !renumbered.insert(&key[..]) {
                continue;
            }
            match old {
                Some(old) => own.delete(number_key(old)),
                None => self.state.entries += 1,
            }
            self.state.sequence = self.state.sequence.saturating_add(1);
            own.put(number_key(self.state.sequence), key.clone());
            own.put(by_key, self.state.sequence.to_be_bytes());
        }
        // Only deleted keys can make the journal larger than the shard. Copying the shard again is then cheaper anyway.
        let excess = self.state.entries.saturating_sub(keys.saturating_add(self.state.spare_entries));
        let excess = usize::try_from(excess).unwrap_or(usize::MAX);
        if excess > 0 {
            let limit =
                PageLimit { pairs_max: excess.saturating_add(renumbered.len()), bytes_max: usize::MAX };
            let (oldest, _) = self.changes(view, self.state.trimmed, u64::MAX, limit)?;
            for (number, key) in oldest.iter().filter(|(_, key)| !renumbered.contains(&key[..])).take(excess)
            {
                own.delete(number_key(*number));
                own.delete([BY_KEY, key].concat());
                self.state.entries -= 1;
                self.state.trimmed = *number;
                self.state.floor = self.state.floor.max(*number);
            }
        }
        if !own.is_empty() {
            batch.extend_within(&prefix, own);
            self.save(batch);
        }
        Ok(())
    }

    /// Returns the first entries after `after` and up to `until`, and whether these are all of them.
    pub(super) fn changes(
        &self,
        view: &dyn View,
        after: u64,
        until: u64,
        limit: PageLimit,
    ) -> Result<(Vec<Change>, bool), ViewError> {
        let prefix = journal_prefix(self.shard, self.born);
        let end = [&number_key(until)[..], &[0]].concat();
        let range = KeyRange { start: Vec::new(), end: Some(end) }.after(&number_key(after));
        // One more entry tells whether a full page is the last one.
        let more = PageLimit { pairs_max: limit.pairs_max.saturating_add(1), ..limit };
        let (mut entries, is_all) = collect(&Within::new(view, &prefix), range, more)?;
        entries.truncate(limit.pairs_max);
        let changes =
            entries.into_iter().map(|(at, key)| Ok((decode_number(&at, &at[BY_NUMBER.len()..])?, key)));
        Ok((changes.collect::<Result<_, ViewError>>()?, is_all))
    }

    /// Deletes a bounded part of the journal. Returns whether nothing is left.
    pub fn delete(mut self, view: &dyn View, batch: &mut Batch) -> Result<bool, ViewError> {
        let prefix = journal_prefix(self.shard, self.born);
        let range = KeyRange::all().after(&self.state.deleted_to);
        let (pairs, is_all) =
            collect(&Within::new(view, &prefix), range, DELETE_LIMIT.lowered(Limit::ShardDeletion))?;
        for (key, _) in pairs {
            batch.delete([&prefix[..], &key].concat());
            self.state.deleted_to = key.into();
        }
        match is_all {
            true => batch.delete(journal_key(self.shard, self.born)),
            false => self.save(batch),
        }
        Ok(is_all)
    }
}
