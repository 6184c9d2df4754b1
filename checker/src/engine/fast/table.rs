//! A table of operations, indexed by the value they reveal.

use std::hash::{Hash, Hasher};

use hashbrown::{HashTable, hash_table};
use rustc_hash::FxHasher;

use crate::model::Content;

/// Tables begin with room for so many operations at most. If by then no content was repeated, room is made for all: growing
/// means moving everything again and again.
pub(super) const ROOM_OPERATIONS_MAX: usize = 64;

/// A table gets room for the expected entries, and for that number divided by this one to spare.
const ROOM_SLACK_SHARE: usize = 16;

/// How many of the last entries are close at hand.
const RECENT: usize = 64;

/// The bits of a short hash; so few in the tests of this crate that different contents meet.
const SHORT_HASHES: u32 = if cfg!(test) { 7 } else { u32::MAX };

/// Estimates how many more entries the rest of `operations` will bring, if those up to `number` brought `seen`. Adds some
/// room to spare.
pub(super) fn expected(operations: usize, number: u32, seen: usize) -> usize {
    let more = (operations - number as usize) * seen / (number as usize + 1);
    more + more / ROOM_SLACK_SHARE
}

/// An entry of a table, with enough of the hash to move it and to tell it from most others without looking it up: what
/// is in the table is far away in memory.
#[derive(Clone, Copy)]
struct Entry {
    short_hash: u32,
    number: u32,
}

pub(super) struct Table {
    entries: HashTable<Entry>,
    /// The entries that were made last, by some bits of the hash: most reads show what was written lately.
    recent: [Entry; RECENT],
    /// Whether different contents have the same short hash.
    ambiguous: bool,
}

impl Table {
    /// A table with room for so many.
    pub(super) fn with_room(entries: usize) -> Self {
        Table {
            entries: HashTable::with_capacity(entries),
            recent: [Entry { short_hash: 0, number: u32::MAX }; RECENT],
            ambiguous: false,
        }
    }

    /// Makes room for so many more.
    pub(super) fn reserve(&mut self, more: usize) {
        self.entries.reserve(more, |entry| Self::spread(entry.short_hash));
    }

    fn spread(short_hash: u32) -> u64 {
        // An odd constant: the table takes bits from both ends.
        u64::from(short_hash).wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    #[inline]
    fn short_hash(content: Content<'_>) -> u32 {
        let mut hasher = FxHasher::default();
        match content {
            Content::Bytes(bytes) => hasher.write(bytes),
            _ => content.hash(&mut hasher),
        }
        let hash = hasher.finish();
        ((hash >> 32) as u32 ^ hash as u32) & SHORT_HASHES
    }

    /// The number that the table has for this content. If there is none, adds `number`.
    #[inline]
    pub(super) fn find_or_insert(
        &mut self,
        content: Content<'_>,
        number: u32,
        mut is_it: impl FnMut(u32) -> bool,
    ) -> Option<u32> {
        let short_hash = Self::short_hash(content);
        let mut met = false;
        let is_entry = |entry: &Entry| {
            let same = entry.short_hash == short_hash;
            met |= same;
            same && is_it(entry.number)
        };
        let hash_of = |entry: &Entry| Self::spread(entry.short_hash);
        match self.entries.entry(Self::spread(short_hash), is_entry, hash_of) {
            hash_table::Entry::Occupied(known) => Some(known.get().number),
            hash_table::Entry::Vacant(vacant) => {
                let entry = Entry { short_hash, number };
                vacant.insert(entry);
                self.recent[short_hash as usize % RECENT] = entry;
                self.ambiguous |= met;
                None
            }
        }
    }

    /// The number that the table has for this content.
    #[inline]
    pub(super) fn find(&self, content: Content<'_>, mut is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        let short_hash = Self::short_hash(content);
        let mut is_entry = |entry: &Entry| entry.short_hash == short_hash && is_it(entry.number);
        let recent = &self.recent[short_hash as usize % RECENT];
        if recent.number != u32::MAX && is_entry(recent) {
            return Some(recent.number);
        }
        self.entries.find(Self::spread(short_hash), is_entry).map(|entry| entry.number)
    }

    /// The same for callers that can bear a wrong number: if there is none for this content, the result may be that of
    /// another content. Contents are only compared if their hashes do not tell them apart.
    #[inline]
    pub(super) fn find_likely(
        &self,
        content: Content<'_>,
        mut is_it: impl FnMut(u32) -> bool,
    ) -> Option<u32> {
        self.find(content, |number| !self.ambiguous || is_it(number))
    }
}
