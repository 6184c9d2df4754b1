//! The replicated state machines, and their contract with the replica's driver (its event loop).
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
//!
//! [`kv`] is the key-value store of one group, and [`shardkv`] runs one instance of it for each shard that a
//! group serves. [`ctrler`] is the controller, which stores the configurations that assign shards to groups.
//! [`application`] runs a custom state machine. All of them use [`session`] to deduplicate retried commands.
//!
//! A state machine is pure: its writes and replies depend only on the view of the state, the entry's position
//! and the entry's bytes. The same entries over the same view therefore produce the same batches and replies
//! on every replica and on every replay. The state lives in the store, so it is not bounded by memory. Local
//! configuration does not affect the result: commands carry their own limits (see [`kv`]), and the
//! controller's limits are constants.
//!
//! Keys that start with [`DRIVER_PREFIX`] are reserved for the driver; state machines never read or write
//! them.
//!
//! The **replica hash** is a multiset hash of the state: the wrapping sum of a 64-bit hash of each key-value
//! pair. It depends only on the content, not on the order of writes. It is updated incrementally from each
//! batch's old and new values, so replicas can be compared without a scan.
#![allow(missing_docs, reason = "the crate is internal")]

pub mod application;
pub mod ctrler;
#[cfg(test)]
mod error_code_tests;
mod etag;
pub mod kv;
mod kv_types;
pub mod session;
pub mod shardkv;
pub mod txn;
pub mod view;

use std::fmt::Debug;

use smallvec::SmallVec;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::view::{Batch, View, ViewError};
use eraft_base::types::Position;

/// The first byte of every key that the driver stores alongside the state machine's keys.
pub const DRIVER_PREFIX: u8 = 0;

/// A replicated state machine.
pub trait StateMachine: Clone + Send + Sync + 'static {
    /// The reply to the proposer of an applied entry.
    type Reply: Clone + Debug + Send + 'static;
    /// A query that is answered without an entry in the log.
    type Query: Send + 'static;
    /// The answer to a query.
    type Answer: Send + 'static;

    /// Applies the committed entry at `at`, and returns its writes and the reply to its proposer.
    ///
    /// `command` is untrusted input. If it does not decode, the reply must be a rejection that is identical
    /// on every replica. An error means that the state cannot be read; the entry is then not applied and the
    /// replica stops.
    fn apply(&self, view: &dyn View, at: Position, command: &[u8])
    -> Result<(Batch, Self::Reply), ViewError>;

    /// Like [`Self::apply`], but returns `None` without any effect if the entry needs too much work for the replica's event loop. The
    /// driver then calls [`Self::apply`] on another thread, with a copy of the state.
    fn apply_if_small(
        &self,
        view: &dyn View,
        at: Position,
        command: &[u8],
    ) -> Result<Option<(Batch, Self::Reply)>, ViewError> {
        self.apply(view, at, command).map(Some)
    }

    /// Answers a query from `view`. The driver makes sure that the view is recent enough.
    fn read(&self, view: &dyn View, query: &Self::Query) -> Result<Self::Answer, ViewError>;

    /// The key prefixes of the machine's internal records, such as sessions. These keys are excluded from the
    /// key count shown to operators.
    fn own_prefixes() -> &'static [&'static [u8]] {
        &[]
    }

    /// Whether `key` is one of the machine's internal records, which do not count towards the quota.
    fn is_own(key: &[u8]) -> bool {
        Self::own_prefixes().iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether no batch puts `key` while it exists. The replica then updates its checksum without looking for an old value.
    fn is_write_once(_key: &[u8]) -> bool {
        false
    }

    /// Disjoint prefixes that cover exactly the keys in `view` that satisfy [`Self::is_own`].
    fn own_prefixes_in(_view: &dyn View) -> Result<Vec<Vec<u8>>, ViewError> {
        Ok(Self::own_prefixes().iter().map(|prefix| prefix.to_vec()).collect())
    }
}

/// A digest of a state machine's key-value pairs. Replicas with the same state have equal digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct StateDigest {
    /// The replica hash.
    pub hash: u64,
    /// The number of keys.
    pub keys: u64,
    /// The total size of all keys and values, in bytes.
    pub bytes: u64,
}

impl StateDigest {
    /// Returns the digest after applying `delta`.
    pub fn after(self, delta: ContentDelta) -> Self {
        // The sums wrap like the hash. So deltas add up in any order, and a damaged count shows instead of panicking.
        Self {
            hash: self.hash.wrapping_add(delta.hash),
            keys: self.keys.wrapping_add_signed(delta.keys),
            bytes: self.bytes.wrapping_add_signed(delta.bytes),
        }
    }
}

impl StateDigest {
    /// Returns the digest after adding one pair.
    pub fn with(self, key: &[u8], value: &[u8]) -> Self {
        let mut delta = ContentDelta::default();
        delta.include(key, value);
        self.after(delta)
    }

    /// Like [`Self::with`], for a pair of a backup. Never change the hash: backups store it.
    pub fn with_saved(self, pair: &eraft_messages::backup::Pair) -> Self {
        let mut sum = self.with(&pair.key, pair.value());
        if pair.deadline_ms != 0 {
            sum.hash =
                sum.hash.wrapping_add(xxhash_rust::xxh3::xxh3_64_with_seed(&pair.key, pair.deadline_ms));
        }
        sum
    }
}

/// The change that one batch makes to a [`StateDigest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ContentDelta {
    /// Added to the hash, wrapping.
    pub hash: u64,
    /// Added to the number of keys.
    pub keys: i64,
    /// Added to the number of bytes.
    pub bytes: i64,
}

impl ContentDelta {
    fn include(&mut self, key: &[u8], value: &[u8]) {
        self.hash = self.hash.wrapping_add(pair_hash(key, value));
        self.keys += 1;
        self.bytes += pair_bytes(key, value);
    }

    fn exclude(&mut self, key: &[u8], value: &[u8]) {
        self.hash = self.hash.wrapping_sub(pair_hash(key, value));
        self.keys -= 1;
        self.bytes -= pair_bytes(key, value);
    }
}

/// Computes how `batch` changes the digest of `view`, which must be the state just before the batch. The last
/// write to a key wins, and deleting a missing key has no effect. The batch must contain only state machine
/// keys, because the driver's record stores the hash and cannot be covered by it.
pub fn hash_delta(view: &dyn View, batch: &Batch) -> Result<ContentDelta, ViewError> {
    Ok(hash_deltas(view, batch, |_| false)?.0)
}

/// Like [`hash_delta`]. Also returns the change in the number of keys that satisfy `is_apart`.
pub fn hash_deltas(
    view: &dyn View,
    batch: &Batch,
    is_apart: impl Fn(&[u8]) -> bool,
) -> Result<(ContentDelta, i64), ViewError> {
    split_deltas(view, batch, is_apart).map(|(all, apart)| (all, apart.keys))
}

/// Like [`hash_delta`]. Also returns the part of the change that concerns the keys that satisfy `is_apart`.
pub fn split_deltas(
    view: &dyn View,
    batch: &Batch,
    is_apart: impl Fn(&[u8]) -> bool,
) -> Result<(ContentDelta, ContentDelta), ViewError> {
    split_deltas_with(view, batch, is_apart, |_| false)
}

/// Like [`split_deltas`], with the machine's [`StateMachine::is_write_once`].
pub fn split_deltas_with(
    view: &dyn View,
    batch: &Batch,
    is_apart: impl Fn(&[u8]) -> bool,
    is_write_once: fn(&[u8]) -> bool,
) -> Result<(ContentDelta, ContentDelta), ViewError> {
    let mut writes: Vec<(&[u8], Option<&[u8]>)> =
        batch.writes.iter().map(|(key, value)| (key.as_slice(), value.as_deref())).collect();
    writes.sort_by_key(|(key, _)| *key); // those to one key stay in their order
    let (mut delta, mut apart) = (ContentDelta::default(), ContentDelta::default());
    for (nth, (key, new)) in writes.iter().copied().enumerate() {
        if writes.get(nth + 1).is_some_and(|(next, _)| *next == key) {
            continue;
        }
        let old = if new.is_some() && is_write_once(key) { None } else { view.peek(key)? };
        if old.as_deref() == new {
            continue;
        }
        let part = if is_apart(key) { &mut apart } else { &mut delta };
        if let Some(old) = old {
            part.exclude(key, &old);
        }
        if let Some(new) = new {
            part.include(key, new);
        }
    }
    delta.hash = delta.hash.wrapping_add(apart.hash);
    (delta.keys, delta.bytes) = (delta.keys + apart.keys, delta.bytes + apart.bytes);
    Ok((delta, apart))
}

/// The hash of one pair. The key's length goes first, so that no byte can move between key and value unseen.
/// Never change this: replicas of different builds compare these hashes.
fn pair_hash(key: &[u8], value: &[u8]) -> u64 {
    const JOINED_BYTES_MAX: usize = 2 << 10;
    let parts = [&(key.len() as u64).to_le_bytes(), key, value];
    if value.len() > JOINED_BYTES_MAX {
        let mut hasher = Xxh3Default::new();
        parts.into_iter().for_each(|part| hasher.update(part));
        return hasher.digest();
    }
    // Small parts are joined first, because hashing them in one piece takes a third of the time.
    let mut joined = SmallVec::<[u8; 512]>::new();
    parts.into_iter().for_each(|part| joined.extend_from_slice(part));
    xxh3_64(&joined)
}

fn pair_bytes(key: &[u8], value: &[u8]) -> i64 {
    // A pair is in memory, so its size fits into an `i64`.
    (key.len() + value.len()) as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::{Index, Term};
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    type Map = BTreeMap<Vec<u8>, Vec<u8>>;

    fn write(map: &mut Map, content: &mut StateDigest, batch: &Batch) {
        *content = content.after(hash_delta(map, batch).unwrap());
        for (key, value) in &batch.writes {
            match value {
                Some(value) => map.insert(key.clone(), value.clone()),
                None => map.remove(key),
            };
        }
    }

    /// Computes the content from scratch, pair by pair.
    fn content_of(map: &Map) -> StateDigest {
        let mut content = StateDigest::default();
        for (key, value) in map {
            content = content.with(key, value);
        }
        content
    }

    #[test]
    fn the_hash_of_a_pair_never_changes() {
        assert_eq!(pair_hash(b"", b""), xxhash_rust::xxh3::xxh3_64(&[0; 8]));
        assert_eq!(pair_hash(b"key", b"value"), xxhash_rust::xxh3::xxh3_64(b"\x03\0\0\0\0\0\0\0keyvalue"));
        assert_eq!(pair_hash(b"key", b"value"), 0x07e3_3da5_beb1_bad1);
        for bytes in (225..=235).chain(2040..2060).chain([1 << 16]) {
            let (value, whole) =
                (vec![7; bytes], [b"\x03\0\0\0\0\0\0\0key".to_vec(), vec![7; bytes]].concat());
            assert_eq!(pair_hash(b"key", &value), xxhash_rust::xxh3::xxh3_64(&whole), "{bytes}");
        }
    }

    #[test]
    fn a_later_write_wins_and_deleting_what_is_not_there_changes_nothing() {
        let (mut map, mut content) = (Map::new(), StateDigest::default());
        let mut batch = Batch::new();
        batch.put("a", "1");
        batch.delete("a");
        batch.delete("missing");
        batch.put("b", "");
        batch.put("b", "22");
        write(&mut map, &mut content, &batch);
        assert_eq!(content, content_of(&Map::from([(b"b".to_vec(), b"22".to_vec())])));
        assert_eq!((content.keys, content.bytes), (1, 3));
    }

    #[test]
    fn an_unreadable_view_is_an_error_and_not_a_wrong_hash() {
        struct Damaged;
        impl View for Damaged {
            fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
                Err(ViewError("block 7 is damaged".into()))
            }
            fn page(
                &self,
                _: &crate::view::KeyRange,
                _: crate::view::PageLimit,
            ) -> Result<Vec<crate::view::Pair>, ViewError> {
                Err(ViewError("block 7 is damaged".into()))
            }
        }
        let mut batch = Batch::new();
        batch.delete("a");
        assert_eq!(hash_delta(&Damaged, &batch), Err(ViewError("block 7 is damaged".into())));
    }

    /// A minimal machine, which shows that the trait can be implemented and driven.
    #[derive(Clone)]
    struct Counter;

    impl StateMachine for Counter {
        type Reply = u64;
        type Query = ();
        type Answer = u64;

        fn apply(&self, view: &dyn View, _: Position, command: &[u8]) -> Result<(Batch, u64), ViewError> {
            let sum = self.read(view, &())? + command.len() as u64;
            let mut batch = Batch::new();
            batch.put("sum", sum.to_le_bytes());
            Ok((batch, sum))
        }

        fn read(&self, view: &dyn View, _: &()) -> Result<u64, ViewError> {
            let bytes = view.get(b"sum")?.unwrap_or_else(|| vec![0; 8]);
            bytes.try_into().map(u64::from_le_bytes).map_err(|_| ViewError("sum: not 8 bytes".into()))
        }
    }

    #[test]
    fn a_machine_is_driven_entry_by_entry() {
        let (mut map, mut content) = (Map::new(), StateDigest::default());
        for (index, command) in [(1, "aa"), (2, "bbb")] {
            let at = Position { index: Index(index), term: Term(1) };
            let (batch, _) = Counter.apply(&map, at, command.as_bytes()).unwrap();
            write(&mut map, &mut content, &batch);
        }
        assert_eq!(Counter.read(&map, &()), Ok(5));
        assert_eq!(content, content_of(&map));
    }

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        vec(0..4u8, 0..4)
    }

    fn writes() -> impl Strategy<Value = Vec<(Vec<u8>, Option<Vec<u8>>)>> {
        vec((bytes(), proptest::option::of(bytes())), 0..8)
    }

    proptest! {
        #[test]
        fn kept_up_batch_by_batch_it_is_the_hash_of_the_content(batches in vec(writes(), 0..12)) {
            let (mut map, mut content) = (Map::new(), StateDigest::default());
            for writes in batches {
                write(&mut map, &mut content, &Batch { writes });
                prop_assert_eq!(content, content_of(&map));
            }
        }

        #[test]
        fn the_same_content_reached_in_another_order_has_the_same_hash(
            target in btree_map(bytes(), bytes(), 0..8), detour in writes(), order in any::<u64>(), split in 1..4usize,
        ) {
            let (mut straight, mut straight_content) = (Map::new(), StateDigest::default());
            for (key, value) in &target {
                write(&mut straight, &mut straight_content, &Batch { writes: vec![(key.clone(), Some(value.clone()))] });
            }
            let (mut other, mut other_content) = (Map::new(), StateDigest::default());
            write(&mut other, &mut other_content, &Batch { writes: detour });
            let mut writes: Vec<_> = other.keys().filter(|key| !target.contains_key(*key))
                .map(|key| (key.clone(), None)).collect();
            writes.extend(target.iter().map(|(key, value)| (key.clone(), Some(value.clone()))));
            writes.sort_by_key(|(key, _)| pair_hash(key, &order.to_le_bytes()));
            for part in writes.chunks(split) {
                write(&mut other, &mut other_content, &Batch { writes: part.to_vec() });
            }
            prop_assert_eq!(&straight, &other);
            prop_assert_eq!(straight_content, other_content);
        }

        #[test]
        fn a_changed_byte_a_swapped_pair_or_a_missing_key_changes_the_hash(
            map in btree_map(bytes(), vec(any::<u8>(), 1..6), 2..8), which in any::<prop::sample::Index>(),
            other in any::<prop::sample::Index>(), at in any::<prop::sample::Index>(), bit in 0..8u8,
        ) {
            let keys: Vec<_> = map.keys().cloned().collect();
            let (key, hash) = (which.get(&keys), content_of(&map).hash);

            let mut changed = map.clone();
            let value = changed.get_mut(key).unwrap();
            value[at.index(map[key].len())] ^= 1 << bit;
            prop_assert_ne!(content_of(&changed).hash, hash);

            let mut missing = map.clone();
            missing.remove(key);
            prop_assert_ne!(content_of(&missing).hash, hash);

            let partner = other.get(&keys);
            let mut swapped = map.clone();
            swapped.insert(key.clone(), map[partner].clone());
            swapped.insert(partner.clone(), map[key].clone());
            prop_assert_eq!(content_of(&swapped).hash == hash, swapped == map);

            // Exchange key and value, and move a byte from one to the other.
            prop_assert_eq!(pair_hash(key, &map[key]) == pair_hash(&map[key], key), *key == map[key]);
            let moved = [key.as_slice(), &map[key][..1]].concat();
            prop_assert_ne!(pair_hash(&moved, &map[key][1..]), pair_hash(key, &map[key]));
        }
    }
}
