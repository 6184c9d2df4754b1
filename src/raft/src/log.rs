//! The in-memory Raft log: all entries after the base (the compaction point).
//!
//! Invariants: indexes are contiguous, terms never decrease, and no entry at or below the base is retained.
//! The tracked memberships are exactly those of the base and of the retained entries, so truncating a
//! membership entry also reverts its membership (dissertation, section 4.1).

use std::collections::VecDeque;

use super::effect::Base;
use super::membership::Membership;
use super::message::{Entry, Payload};
use eraft_base::types::{Index, Position, Term};

/// The log entries after the base (the compaction point).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Log {
    base: Position,
    entries: VecDeque<Entry>,
    bytes: usize,
    memberships: Vec<(Index, Membership)>,
}

/// The reason stored entries do not form a valid log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// An entry's index does not directly follow its predecessor's.
    #[error("the Raft log is not contiguous: entry {found} follows entry {previous}")]
    Hole {
        /// The predecessor's index.
        previous: Index,
        /// The index found.
        found: Index,
    },
    /// An entry has a lower term than its predecessor.
    #[error(
        "Raft log entry {index} has term {found}, which is lower than the previous entry's term {previous}"
    )]
    TermGoesBack {
        /// The index of the later entry.
        index: Index,
        /// The predecessor's term.
        previous: Term,
        /// The term found.
        found: Term,
    },
}

impl Log {
    /// Creates an empty log that starts after `base`.
    pub fn new(base: Base) -> Self {
        Self {
            base: base.position,
            entries: VecDeque::new(),
            bytes: 0,
            memberships: vec![(base.position.index, base.membership)],
        }
    }

    /// Rebuilds a log from `base` and the `entries` after it. Fails if indexes have a gap or terms decrease.
    pub fn restore(base: Base, entries: impl IntoIterator<Item = Entry>) -> Result<Self, LogError> {
        let mut log = Self::new(base);
        for entry in entries {
            let last = log.last();
            if entry.index != last.index.next() {
                return Err(LogError::Hole { previous: last.index, found: entry.index });
            }
            if entry.term < last.term {
                return Err(LogError::TermGoesBack {
                    index: entry.index,
                    previous: last.term,
                    found: entry.term,
                });
            }
            log.push(entry);
        }
        Ok(log)
    }

    /// The position just before the first retained entry.
    pub fn base(&self) -> Position {
        self.base
    }

    /// The base, with the membership at that position.
    pub fn base_with_membership(&self) -> Base {
        Base { position: self.base, membership: self.memberships[0].1.clone() }
    }

    /// The index of the first retained entry, or of the next entry if the log is empty.
    pub fn first_index(&self) -> Index {
        self.base.index.next()
    }

    /// The position of the last entry, or the base if the log is empty.
    pub fn last(&self) -> Position {
        self.entries.back().map_or(self.base, Entry::position)
    }

    /// The sum of [`Entry::bytes`] over all retained entries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The term at `index`; `None` if it lies below the base or after the last entry.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            Some(self.base.term)
        } else {
            self.entry(index).map(|entry| entry.term)
        }
    }

    /// Whether the log contains `position`. Always true below the base: compacted entries are committed, so
    /// they match the log of any leader that can refer to them.
    pub fn matches(&self, position: Position) -> bool {
        position.index < self.base.index || self.term_at(position.index) == Some(position.term)
    }

    /// The entry at `index`, if it is retained.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let at = index.0.checked_sub(self.base.index.0)?.checked_sub(1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// The entries from `from` to `through`, inclusive. Empty if `from` is not retained.
    pub fn range(&self, from: Index, through: Index) -> impl Iterator<Item = &Entry> {
        let offset = |index: Index| (index.0.saturating_sub(self.base.index.0)) as usize;
        let end = offset(through).min(self.entries.len());
        let start = offset(from).saturating_sub(1).min(end);
        let start = if from <= self.base.index { end } else { start };
        self.entries.range(start..end)
    }

    /// The entries starting at `from` that fit into one AppendEntries message. The first entry may exceed
    /// `bytes_max`.
    pub fn batch(&self, from: Index, entries_max: usize, bytes_max: usize) -> Vec<Entry> {
        let mut bytes = 0;
        self.range(from, self.last().index)
            .take(entries_max)
            .enumerate()
            .take_while(|(nth, entry)| {
                bytes += entry.bytes();
                *nth == 0 || bytes <= bytes_max
            })
            .map(|(_, entry)| entry.clone())
            .collect()
    }

    /// The current membership: that of the latest membership entry, whether or not it is committed.
    pub fn membership(&self) -> &Membership {
        &self.memberships.last().expect("the base's membership is always listed").1
    }

    /// The index of the entry that set the current membership.
    pub fn membership_index(&self) -> Index {
        self.memberships.last().expect("the base's membership is always listed").0
    }

    /// The membership in effect at `index`.
    pub fn membership_at(&self, index: Index) -> &Membership {
        &self.named_at(index).1
    }

    /// The membership in effect at `index`, with the index of the entry (or the base) that set it.
    pub fn named_at(&self, index: Index) -> &(Index, Membership) {
        let after = self.memberships.partition_point(|(at, _)| *at <= index);
        &self.memberships[after.max(1) - 1]
    }

    /// The membership in effect at `index`, followed by all later ones.
    pub fn memberships_from(&self, index: Index) -> impl Iterator<Item = &Membership> {
        let after = self.memberships.partition_point(|(at, _)| *at <= index);
        self.memberships[after.max(1) - 1..].iter().map(|(_, membership)| membership)
    }

    /// Appends `entry`, which must have the next index.
    pub fn push(&mut self, entry: Entry) {
        let last = self.last();
        assert_eq!(entry.index, last.index.next(), "the append would leave a gap in the log");
        assert!(entry.term >= last.term, "the terms in the log would decrease");
        if let Payload::Membership(membership) = &entry.payload {
            self.memberships.push((entry.index, membership.clone()));
        }
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
    }

    /// Deletes the entries at and after `from`.
    pub fn truncate(&mut self, from: Index) {
        while self.entries.back().is_some_and(|entry| entry.index >= from) {
            let entry = self.entries.pop_back().expect("there is a last entry");
            self.bytes -= entry.bytes();
        }
        while self.memberships.len() > 1 && self.memberships.last().is_some_and(|(at, _)| *at >= from) {
            self.memberships.pop();
        }
    }

    /// Discards the entries up to and including `through`, which must be retained and becomes the new base.
    pub fn compact(&mut self, through: Index) {
        let term = self.term_at(through).expect("the log is compacted to an entry that it holds");
        let membership = self.membership_at(through).clone();
        while self.entries.front().is_some_and(|entry| entry.index <= through) {
            let entry = self.entries.pop_front().expect("there is a first entry");
            self.bytes -= entry.bytes();
        }
        self.base = Position { index: through, term };
        self.memberships.retain(|(at, _)| *at > through);
        self.memberships.insert(0, (through, membership));
    }

    /// The index through which to compact so that at most `bytes_max` bytes of entries remain.
    pub fn last_to_drop(&self, bytes_max: usize) -> Index {
        let mut bytes = self.bytes;
        let dropped = self.entries.iter().take_while(|entry| {
            let over = bytes > bytes_max;
            bytes -= entry.bytes().min(bytes);
            over
        });
        Index(self.base.index.0 + dropped.count() as u64)
    }

    /// Replaces the log with an empty one that starts after `base`.
    pub fn reset(&mut self, base: Base) {
        *self = Self::new(base);
    }

    /// The index of the first retained entry that has the same term as the entry at `index`.
    pub fn first_of_term_at(&self, index: Index) -> Index {
        let Some(term) = self.term_at(index) else { return index };
        let below = self.range(self.first_index(), index).filter(|entry| entry.term < term).count() as u64;
        Index(self.first_index().0 + below)
    }

    /// The last index up to `through` whose term is at most `term`.
    pub fn last_up_to_term(&self, through: Index, term: Term) -> Index {
        let held = self.entries.partition_point(|entry| entry.index <= through && entry.term <= term) as u64;
        Index(self.base.index.0 + held)
    }
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
