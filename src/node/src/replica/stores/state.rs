//! The state store and its in-memory overlay.
//!
//! Applied entries accumulate in a bounded overlay that is visible to reads. It is flushed off the consensus path, in
//! one atomic batch with the applied position. A crash loses exactly the overlay, and a restart replays the log from
//! the durable position, so nothing is applied twice (eRaft kept no applied index and doubled every append at a
//! restart: B2).
//!
//! The layers, newest first, are `recent` (applied since the last flush began), `flushing` (being written to disk) and
//! the store. The most recently flushed layer stays in memory until the next flush completes, because it is likely to
//! be read again soon.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message as _;

use super::large_batch::{LARGE_LAYER_KEYS, LargeBatch, in_background};
use super::read_cache::{Layer, LayerKey, ReadCache};
use crate::replica::machine::DynMachine;
use crate::replica::wire::{Malformed, position};
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::Index;
use eraft_machine::view::{Batch, KeyRange, PageLimit, PageLimitExt as _, Pair, View, ViewError, Visitor};
use eraft_machine::{ContentDelta, DRIVER_PREFIX, StateDigest, split_deltas_with};
use eraft_proto::raft as pb;
use eraft_raft::{Base, Membership, Position};
use eraft_storage::{BoxFuture, StorageError, Store, is_resource_error};

/// The key of the driver's own record. The keys of state machines start with another byte.
pub const APPLIED_KEY: &[u8] = b"\0applied";

/// A record of the driver that marks a store to which log entries have been flushed. Snapshots do not carry it, and earlier releases
/// neither read nor write it.
const FROM_LOG_KEY: &[u8] = b"\0from log";

/// The page size for reading through the whole state.
const WALK_PAGE: PageLimit = PageLimit { pairs_max: 4096, bytes_max: 4 << 20 };

/// The applied position and checksum of a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The last applied entry, and the membership at that entry.
    pub base: Base,
    /// Hash, number and size of the machine's pairs.
    pub content: StateDigest,
}

impl Summary {
    /// The summary of an empty state.
    pub fn empty(members: &Membership) -> Self {
        let base = Base { position: Position::default(), membership: members.clone() };
        Self { base, content: StateDigest::default() }
    }

    /// The summary as it is stored and sent.
    pub fn record(&self) -> pb::AppliedState {
        pb::AppliedState {
            applied: Some(self.base.position.into()),
            membership: Some((&self.base.membership).into()),
            replica_hash: self.content.hash,
            keys: self.content.keys,
            bytes: self.content.bytes,
        }
    }

    /// The reverse of [`Summary::record`].
    pub fn from_record(record: pb::AppliedState) -> Result<Self, Malformed> {
        let (Some(applied), Some(membership)) = (record.applied, record.membership) else {
            return Err(Malformed("the applied state lacks its log position or membership".to_owned()));
        };
        Ok(Self {
            base: Base { position: position(applied)?, membership: membership.try_into()? },
            content: StateDigest { hash: record.replica_hash, keys: record.keys, bytes: record.bytes },
        })
    }
}

/// The applied state of one replica.
pub struct State {
    store: Arc<dyn Store>,
    recent: Layer,
    recent_bytes: usize,
    flushing: Arc<Layer>,
    /// The last layer that was flushed; only for reading single keys, since it is in the store as well.
    flushed: Arc<Layer>,
    /// Keys that were read from the store. A layer hides a changed key at least until the next flush completes, which empties
    /// the cache.
    cache: ReadCache,
    /// The summary of what is applied, the overlay included.
    now: Summary,
    /// The index at which the log named the members there; `None` before the first entry.
    named_at: Option<Index>,
    /// The summary as of the last completed flush.
    durable: Summary,
    /// Whether a flush has written [`FROM_LOG_KEY`] since the store was opened.
    is_marked: bool,
    /// Whether the machine uses a key for its own records.
    is_own: fn(&[u8]) -> bool,
    /// The digest of those records. It is not stored, because then all replicas would have to agree on it.
    own: StateDigest,
    is_write_once: fn(&[u8]) -> bool,
    mutants: Mutants,
}

impl State {
    /// Opens the state in `store`; an empty store is the empty state of `members`.
    pub fn open(store: Arc<dyn Store>, members: &Membership, mutants: Mutants) -> Result<Self, StorageError> {
        let record = store.get(APPLIED_KEY).map_err(|error| StorageError::Io {
            action: "reading the state store".to_owned(),
            reason: error.to_string(),
        })?;
        let summary = match record {
            None => Summary::empty(members),
            Some(record) => pb::AppliedState::decode(&record[..])
                .map_err(|error| Malformed(error.to_string()))
                .and_then(Summary::from_record)
                .map_err(|error| StorageError::Corrupt {
                    path: format!("the state store, key {}", APPLIED_KEY.escape_ascii()),
                    offset: 0,
                    reason: error.to_string(),
                })?,
        };
        store.report_live_bytes(summary.content.bytes);
        Ok(Self {
            store,
            recent: Layer::new(),
            recent_bytes: 0,
            flushing: Arc::default(),
            flushed: Arc::default(),
            cache: ReadCache::default(),
            durable: summary.clone(),
            now: summary,
            named_at: None,
            is_marked: false,
            is_own: |_| false,
            is_write_once: |_| false,
            own: StateDigest::default(),
            mutants,
        })
    }

    /// Sets the members of an empty state, which were not known when it was opened.
    pub fn found(&mut self, members: &Membership) {
        self.now = Summary::empty(members);
        self.durable = self.now.clone();
    }

    /// Learns which keys `machine` writes only once, and which are its own records. Reads all of the latter, to exclude them from
    /// [`State::user_keys`] and [`State::user_bytes`].
    pub fn classify_keys(&mut self, machine: &dyn DynMachine) -> Result<(), ViewError> {
        self.is_own = machine.is_own();
        self.is_write_once = machine.is_write_once();
        self.own = StateDigest::default();
        for prefix in machine.own_prefixes_in(self)? {
            let mut range = KeyRange::prefix(&prefix);
            loop {
                let page = self.page(&range, WALK_PAGE.lowered(Limit::StoragePage))?;
                let Some((last, _)) = page.last() else { break };
                range = range.after(last);
                self.own = page.iter().fold(self.own, |own, (key, value)| own.with(key, value));
            }
        }
        Ok(())
    }

    /// The number of keys that users have stored.
    pub fn user_keys(&self) -> u64 {
        self.now.content.keys.saturating_sub(self.own.keys)
    }

    /// The size of those keys and their values.
    pub fn user_bytes(&self) -> u64 {
        self.now.content.bytes.saturating_sub(self.own.bytes)
    }

    /// Reads the whole store, and returns an error unless its checksum matches the one in the applied-state record.
    pub fn verify(&self) -> Result<(), StorageError> {
        let content = self.stored_content()?;
        if content == self.durable.content {
            return Ok(());
        }
        Err(corrupt(format!(
            "checksum mismatch: found {} keys, and the stored record lists {}",
            content.keys, self.durable.content.keys
        )))
    }

    /// Reads the whole store, and returns its checksum.
    pub(crate) fn stored_content(&self) -> Result<StateDigest, StorageError> {
        let mut range = KeyRange { start: vec![DRIVER_PREFIX + 1], end: None };
        let mut content = StateDigest::default();
        loop {
            let page = self.store.page(&range, WALK_PAGE.lowered(Limit::StoragePage));
            let page = page.map_err(unreadable)?;
            let Some((last, _)) = page.last() else { return Ok(content) };
            range = range.after(last);
            content = page.iter().fold(content, |content, (key, value)| content.with(key, value));
        }
    }

    /// Whether the store is known to include entries of this node's log, unlike a snapshot that has just been installed. Only durable
    /// entries are applied, so the log on disk must reach such a state.
    pub(crate) fn is_from_log(&self) -> Result<bool, StorageError> {
        Ok(self.store.get(FROM_LOG_KEY).map_err(unreadable)?.is_some())
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// The summary of what is applied.
    pub fn now(&self) -> &Summary {
        &self.now
    }

    /// The summary of what is applied and durable.
    pub fn durable(&self) -> &Summary {
        &self.durable
    }

    /// The bytes that the next flush would write.
    pub fn unflushed_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Whether the durable state is behind the applied state and no flush is in progress.
    pub fn needs_flush(&self) -> bool {
        self.flushing.is_empty() && self.now.base.position > self.durable.base.position
    }

    /// Reads each key at most once from the store, until the next [`State::write`].
    pub(crate) fn begin_entry(&mut self) {
        self.cache.set_applying(true);
    }

    /// Ends [`State::begin_entry`] without a write.
    pub(crate) fn abandon_entry(&mut self) {
        self.cache.set_applying(false);
    }

    /// Advances to `position`, whose entry writes `batch`. `named` is the membership in effect at that position, with
    /// the index of the entry that set it. The caller must then pass the batch to [`State::write`].
    pub fn advance(
        &mut self,
        position: Position,
        named: &(Index, Membership),
        batch: &Batch,
    ) -> Result<(), ViewError> {
        let (delta, own_delta) = split_deltas_with(self, batch, self.is_own, self.is_write_once)?;
        self.advance_by(position, named, delta, own_delta);
        Ok(())
    }

    fn advance_by(
        &mut self,
        position: Position,
        named: &(Index, Membership),
        delta: ContentDelta,
        own_delta: ContentDelta,
    ) {
        self.own = self.own.after(own_delta);
        self.now.base.position = position;
        if self.named_at != Some(named.0) {
            self.named_at = Some(named.0);
            self.now.base.membership = named.1.clone();
        }
        self.now.content = self.now.content.after(delta);
    }

    /// Like [`State::advance`] and [`State::write`], for a batch that was prepared on a copy of this state.
    pub(crate) fn write_large(&mut self, position: Position, named: &(Index, Membership), batch: LargeBatch) {
        self.advance_by(position, named, batch.delta, batch.own_delta);
        self.recent_bytes += batch.bytes;
        // The overlay is bounded and the batch is not, so the older writes are the ones that move.
        for (key, value) in std::mem::replace(&mut self.recent, batch.layer) {
            self.recent.entry(key).or_insert(value);
        }
    }

    /// Adds `batch` to the overlay.
    pub fn write(&mut self, batch: Batch) {
        self.cache.set_applying(false);
        for (key, value) in batch.writes {
            self.recent_bytes += key.len() + value.as_ref().map_or(0, Vec::len);
            self.recent.insert(LayerKey::from_slice(&key), value);
        }
    }

    /// Starts a flush of everything applied so far. The caller reports its end with [`State::flushed`] and starts no
    /// other one before.
    pub fn flush(&mut self) -> (Summary, BoxFuture<Result<(), StorageError>>) {
        assert!(self.flushing.is_empty(), "reads would miss the writes of the flush that is in flight");
        let summary = self.now.clone();
        let layer = Arc::new(std::mem::take(&mut self.recent));
        self.recent_bytes = 0;
        let record = summary.record().encode_to_vec();
        let has_entries = summary.base.position > self.durable.base.position;
        let mark = (has_entries && !self.is_marked).then(|| (FROM_LOG_KEY.to_vec(), Some(Vec::new())));
        self.is_marked |= has_entries;
        self.flushing = layer.clone();
        if layer.len() >= LARGE_LAYER_KEYS {
            let store = self.store.clone();
            let write = async move {
                let mut batch = in_background(move || batch_of(&layer)).await;
                batch.put(APPLIED_KEY, record);
                batch.writes.extend(mark);
                store.write(batch).await
            };
            return (summary, Box::pin(write));
        }
        let mut batch = batch_of(&layer);
        mutate!(self.mutants, (),
            DiskStateAndIndexInTwoBatches => return (summary, mutated::split_write(self, record, batch)));
        batch.put(APPLIED_KEY, record);
        batch.writes.extend(mark);
        (summary, self.store.write(batch))
    }

    /// Notes that the flush of `summary` is durable.
    pub fn flushed(&mut self, summary: Summary) {
        assert!(
            summary.base.position.index <= self.now.base.position.index,
            "unapplied entries would count as flushed"
        );
        let flushed = std::mem::take(&mut self.flushing);
        if is_caching() {
            self.cache = ReadCache::default();
            let previous = std::mem::replace(&mut self.flushed, flushed);
            if previous.len() >= LARGE_LAYER_KEYS {
                drop(in_background(move || drop(previous)));
            }
        }
        self.store.report_live_bytes(summary.content.bytes);
        self.durable = summary;
    }

    /// Replaces the state, overlay included, by the one in `store`: an installed snapshot, or an empty store from which the
    /// state is rebuilt.
    pub fn replace(&mut self, store: Arc<dyn Store>, members: &Membership) -> Result<(), StorageError> {
        *self = Self::open(store, members, self.mutants)?;
        Ok(())
    }

    /// The durable state as it is now, for a snapshot stream.
    pub fn snapshot(&self) -> Result<Snapshot, StorageError> {
        let view = self.store.snapshot()?;
        let corrupt = |reason: String| StorageError::Io { action: "reading a snapshot".to_owned(), reason };
        let record = view.get(APPLIED_KEY).map_err(|error| corrupt(error.to_string()))?;
        let summary = match record {
            Some(record) => pb::AppliedState::decode(&record[..])
                .map_err(|error| Malformed(error.to_string()))
                .and_then(Summary::from_record)
                .map_err(|error| corrupt(error.to_string()))?,
            None => Summary { base: self.durable.base.clone(), ..Summary::empty(&Membership::default()) },
        };
        Ok(Snapshot { summary, view })
    }
}

impl State {
    /// The applied state as it is now, which later entries do not change. Copies the overlay, which is bounded.
    pub fn copy(&self) -> Result<StateCopy, StorageError> {
        // The snapshot may or may not include a flush in progress. Either is fine, because the layer above it has the
        // same data.
        let store = self.store.snapshot()?;
        let (flushing, recent) = (self.flushing.clone(), self.recent.clone());
        Ok(StateCopy { at: self.now.base.position, recorded: self.now.content, store, flushing, recent })
    }
}

/// Converts a failed read. The advice for a corrupt state is to replace it, which would be wrong after a shortage.
fn unreadable(error: ViewError) -> StorageError {
    match is_resource_error(&error) {
        true => StorageError::Io { action: "reading the state store".to_owned(), reason: error.0 },
        false => corrupt(error.0),
    }
}

fn corrupt(reason: String) -> StorageError {
    StorageError::Corrupt { path: "the state store".to_owned(), offset: 0, reason }
}

/// Copies the writes of `layer`, and leaves room for the applied position.
fn batch_of(layer: &Layer) -> Batch {
    let mut writes = Vec::with_capacity(layer.len() + 1);
    writes.extend(layer.iter().map(|(key, value)| (key.to_vec(), value.clone())));
    Batch { writes }
}

/// Whether flushed pairs are read from memory. Most simulated runs read from their disks instead, so that they meet the faults there.
fn is_caching() -> bool {
    cfg!(not(madsim)) || Limit::ReadCache.lowered().is_some()
}

impl View for State {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        Ok(self.peek(key)?.map(Cow::into_owned))
    }

    fn peek(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ViewError> {
        let layers = [&self.recent, &*self.flushing, &*self.flushed];
        match layers.into_iter().find_map(|layer| layer.get(key)) {
            Some(value) => Ok(value.as_deref().map(Cow::Borrowed)),
            None if !is_caching() => self.store.peek(key),
            None => Ok(self.cache.get(&*self.store, key)?.map(Cow::Owned)),
        }
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        merged_page(&*self.store, [&self.flushing, &self.recent], range, limit)
    }
}

/// Merges `layers`, the newest last, over `store`. The store returns a bounded page; the layers are merged only up to
/// the end of that page.
fn merged_page(
    store: &dyn View,
    layers: [&Layer; 2],
    range: &KeyRange,
    limit: PageLimit,
) -> Result<Vec<Pair>, ViewError> {
    let mut range = range.clone();
    let (mut page, mut bytes) = (Vec::new(), 0);
    loop {
        let below = store.page(&range, limit)?;
        let complete_to = below.last().map(|(key, _)| key.clone());
        let span = match &complete_to {
            Some(last) => KeyRange { start: range.start.clone(), end: Some([last, &[0u8][..]].concat()) },
            None => range.clone(),
        };
        let mut below = below.into_iter().peekable();
        let mut above = layers.map(|layer| {
            span.bounds().into_iter().flat_map(|bounds| layer.range::<[u8], _>(bounds)).peekable()
        });
        loop {
            if !limit.has_room(page.len(), bytes) {
                return Ok(page);
            }
            let changed = above.iter_mut().filter_map(|layer| layer.peek().map(|&(key, _)| &key[..])).min();
            let pair =
                match (below.next_if(|(key, _)| changed.is_none_or(|changed| &key[..] < changed)), changed) {
                    (Some(unchanged), _) => unchanged,
                    (None, None) => break,
                    (None, Some(changed)) => {
                        below.next_if(|(key, _)| key == changed);
                        let [older, newer] =
                            above.each_mut().map(|layer| layer.next_if(|(key, _)| &key[..] == changed));
                        let Some((_, Some(value))) = newer.or(older) else { continue };
                        (changed.to_vec(), value.clone())
                    }
                };
            bytes += pair.0.len() + pair.1.len();
            page.push(pair);
        }
        let Some(last) = complete_to else { return Ok(page) };
        range = range.after(&last);
    }
}

/// The applied state of a replica at one moment. It holds a snapshot of the store open.
pub struct StateCopy {
    /// The last entry that was applied.
    pub at: Position,
    /// The checksum that the replica maintains incrementally as it applies entries.
    pub recorded: StateDigest,
    pub(crate) store: Arc<dyn View + Send + Sync>,
    pub(crate) flushing: Arc<Layer>,
    pub(crate) recent: Layer,
}

impl StateCopy {
    /// Discards the overlay and keeps only the durable data, whose checksum is `durable`. Used only by a mutant.
    #[cfg(feature = "mutants")]
    pub(crate) fn forget_overlay(&mut self, durable: StateDigest) {
        (self.recorded, self.flushing, self.recent) = (durable, Arc::default(), Layer::new());
    }
}

impl View for StateCopy {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        match self.recent.get(key).or_else(|| self.flushing.get(key)) {
            Some(value) => Ok(value.clone()),
            None => self.store.get(key),
        }
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        merged_page(&*self.store, [&self.flushing, &self.recent], range, limit)
    }

    fn visit_unordered(&self, range: &KeyRange, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let Some(bounds) = range.bounds() else { return Ok(()) };
        // The newer layer comes last, so its writes win.
        let writes =
            [&*self.flushing, &self.recent].into_iter().flat_map(|layer| layer.range::<[u8], _>(bounds));
        let changed: BTreeMap<&[u8], _> = writes.map(|(key, value)| (&key[..], value)).collect();
        for (key, value) in &changed {
            if let Some(value) = value {
                visit(key, value);
            }
        }
        self.store.visit_unordered(range, &mut |key, value| {
            if !changed.contains_key(key) {
                visit(key, value);
            }
        })
    }
}

/// The incorrect code of this file's mutants.
#[cfg(feature = "mutants")]
mod mutated {
    use super::{APPLIED_KEY, Batch, BoxFuture, State, StorageError};

    /// Writes the `record` with the applied index before `batch`, instead of atomically with it.
    pub(crate) fn split_write(
        state: &State,
        record: Vec<u8>,
        batch: Batch,
    ) -> BoxFuture<Result<(), StorageError>> {
        let mut index = Batch::new();
        index.put(APPLIED_KEY, record);
        let (first, second) = (state.store.write(index), state.store.write(batch));
        Box::pin(async move {
            first.await?;
            second.await
        })
    }
}

/// A durable state that is being sent, or is retained in case the transfer resumes.
pub(crate) struct Snapshot {
    /// The snapshot's position and checksum.
    pub summary: Summary,
    /// Its pairs.
    pub view: Arc<dyn View + Send + Sync>,
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use eraft_base::types::{NodeId, Term};
    use eraft_raft::Membership;
    use eraft_storage::memory::MemoryStore;

    #[test]
    fn failed_read_is_corruption_unless_it_is_a_shortage() {
        let convert = |text: &str| unreadable(ViewError(text.to_owned()));
        assert!(matches!(convert("000005.ldb: Cannot allocate memory"), StorageError::Io { .. }));
        assert!(matches!(convert("000005.ldb: Input/output error"), StorageError::Corrupt { .. }));
    }

    fn opened(store: &Arc<dyn Store>) -> State {
        let mut state =
            State::open(store.clone(), &Membership::default(), Mutants::default()).expect("it opens");
        state
            .classify_keys(&crate::replica::machine::Typed(eraft_machine::kv::KvMachine::default()))
            .expect("it is readable");
        state
    }

    fn apply(state: &mut State, position: Position, writes: Vec<(Vec<u8>, Option<Vec<u8>>)>) {
        let batch = Batch { writes };
        state.advance(position, &(Index(0), Membership::default()), &batch).expect("it is readable");
        state.write(batch);
    }

    #[test]
    fn the_members_are_those_that_the_log_named_last() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let mut state = opened(&store);
        for (index, named_at, node) in [(1, 0, 7), (2, 0, 7), (3, 3, 8), (4, 3, 8)] {
            let position = Position { index: Index(index), term: Term(1) };
            let members = Membership::of([NodeId(node)]);
            let named = (Index(named_at), members.clone());
            state.advance(position, &named, &Batch::new()).expect("it is readable");
            assert_eq!(state.now().base, Base { position, membership: members });
        }
    }

    #[test]
    #[cfg(not(madsim))]
    fn state_repeats_a_read_from_memory_until_the_key_changes() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let (mut state, key) = (opened(&store), b"k/key".to_vec());
        let put = |value: u8| vec![(key.clone(), Some(vec![value]))];
        assert_eq!(state.get(&key), Ok(None));
        // This write bypasses the state, so it shows whether the store is read again.
        assert_eq!(store.write(Batch { writes: put(1) }).now_or_never(), Some(Ok(())));
        assert_eq!(state.get(&key), Ok(None));
        // After the second flush, the key is in no layer.
        for (index, writes) in [(1, put(2)), (2, Vec::new())] {
            apply(&mut state, Position { index: Index(index), term: Term(1) }, writes);
            let (summary, write) = state.flush();
            assert_eq!(state.get(&key), Ok(Some(vec![2])));
            assert_eq!(write.now_or_never(), Some(Ok(())));
            state.flushed(summary);
            assert_eq!(state.get(&key), Ok(Some(vec![2])));
        }
    }

    fn write() -> impl Strategy<Value = (Vec<u8>, Option<Vec<u8>>)> {
        let prefix = prop_oneof![Just("k/"), Just("k/s/"), Just("s/"), Just("t")];
        let key = (prefix, 0..3u8).prop_map(|(prefix, key)| format!("{prefix}{key}").into_bytes());
        (key, proptest::option::of(vec(0..3u8, 0..2)))
    }

    proptest! {
        #[test]
        fn users_keys_are_counted_without_the_machines_own_whatever_is_flushed_and_opened_again(
            steps in vec((vec(write(), 0..5), any::<bool>(), any::<bool>()), 0..12),
        ) {
            let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
            let mut state = opened(&store);
            let mut model = BTreeMap::new();
            for (index, (writes, flushes, restarts)) in (1..).zip(steps) {
                for (key, value) in &writes {
                    match value {
                        Some(value) => model.insert(key.clone(), value.clone()),
                        None => model.remove(key),
                    };
                }
                let position = Position { index: Index(index), term: Term(1) };
                apply(&mut state, position, writes);
                if flushes || restarts {
                    let (summary, write) = state.flush();
                    prop_assert_eq!(write.now_or_never(), Some(Ok(())));
                    state.flushed(summary);
                }
                if restarts {
                    state = opened(&store);
                }
                let users = model.iter().filter(|(key, _)| key.starts_with(b"k/"));
                let users = users.fold(StateDigest::default(), |users, (key, value)| users.with(key, value));
                prop_assert_eq!((state.user_keys(), state.user_bytes()), (users.keys, users.bytes));
            }
        }

        #[test]
        fn a_copy_of_the_state_stays_as_it_is_while_entries_are_applied(
            [first, second, later] in [vec(write(), 0..8), vec(write(), 0..8), vec(write(), 0..8)], flushes in any::<bool>(),
        ) {
            let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
            let mut state = opened(&store);
            let apply = |state: &mut State, index, writes: &[_]| {
                apply(state, Position { index: Index(index), term: Term(1) }, writes.to_vec());
            };
            let all = |view: &dyn View| view.page(&KeyRange { start: vec![1], end: None }, WALK_PAGE).unwrap();
            apply(&mut state, 1, &first);
            let flush = flushes.then(|| state.flush());
            apply(&mut state, 2, &second);
            let (copy, then) = (state.copy().unwrap(), all(&state));
            prop_assert_eq!(copy.at.index, Index(2));
            if let Some((summary, write)) = flush {
                prop_assert_eq!(write.now_or_never(), Some(Ok(())));
                state.flushed(summary);
            }
            apply(&mut state, 3, &later);
            let (_, write) = state.flush();
            prop_assert_eq!(write.now_or_never(), Some(Ok(())));
            let mut visited = Vec::new();
            let mut visit = |key: &[u8], value: &[u8]| visited.push((key.to_vec(), value.to_vec()));
            copy.visit_unordered(&KeyRange { start: vec![1], end: None }, &mut visit).unwrap();
            visited.sort();
            prop_assert_eq!(&visited, &then);
            prop_assert_eq!(all(&copy), then);
        }
    }
}
