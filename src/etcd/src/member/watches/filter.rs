//! Finds the watches that a change concerns.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::mvcc::layout::Span;
use crate::proto::pb::watch_create_request::FilterType;
use crate::proto::{KeyValue, pb};
use eraft_machine::view::KeyRange;

/// The options that decide a watch's events. Watches with equal filters share them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Filter {
    key: Bytes,
    range_end: Bytes,
    skips_puts: bool,
    skips_deletions: bool,
    pub wants_previous: bool,
}

impl Filter {
    pub fn of(request: &pb::WatchCreateRequest) -> Self {
        Self {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            skips_puts: request.filters.contains(&FilterType::Noput.into()),
            skips_deletions: request.filters.contains(&FilterType::Nodelete.into()),
            wants_previous: request.prev_kv,
        }
    }

    fn matches(&self, change: &KeyValue) -> bool {
        let is_skipped = if change.version == 0 { self.skips_deletions } else { self.skips_puts };
        !is_skipped && Span::of(&self.key, &self.range_end).contains(&change.key)
    }

    /// A prefix that all matching keys have.
    fn prefix(&self) -> Bytes {
        let Self { key, range_end, .. } = self;
        if range_end.is_empty() || KeyRange::prefix(key).end.is_some_and(|end| end == *range_end) {
            return key.clone();
        }
        let shared = key.iter().zip(range_end).take_while(|(one, other)| one == other).count();
        key.slice(..if range_end[..] == [0] { 0 } else { shared })
    }
}

/// A map from filters to values, by the length and the bytes of their prefixes.
#[derive(Default)]
pub struct Index<T>(BTreeMap<usize, BTreeMap<Bytes, BTreeMap<Filter, T>>>);

impl<T: Default> Index<T> {
    pub fn entry(&mut self, filter: &Filter) -> &mut T {
        let prefix = filter.prefix();
        let filters = self.0.entry(prefix.len()).or_default().entry(prefix).or_default();
        filters.entry(filter.clone()).or_default()
    }

    pub fn get(&self, filter: &Filter) -> Option<&T> {
        let prefix = filter.prefix();
        self.0.get(&prefix.len())?.get(&prefix)?.get(filter)
    }

    pub fn remove(&mut self, filter: &Filter) {
        let prefix = filter.prefix();
        let prefixes = self.0.entry(prefix.len()).or_default();
        let filters = prefixes.entry(prefix.clone()).or_default();
        filters.remove(filter);
        if filters.is_empty() {
            prefixes.remove(&prefix);
        }
        if prefixes.is_empty() {
            self.0.remove(&prefix.len());
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Filter, &T)> {
        self.0.values().flat_map(BTreeMap::values).flatten()
    }

    pub fn matching<'a>(&'a self, change: &KeyValue) -> impl Iterator<Item = (&'a Filter, &'a T)> {
        let lengths = self.0.range(..=change.key.len());
        let candidates = lengths.filter_map(|(length, prefixes)| prefixes.get(&change.key[..*length]));
        candidates.flatten().filter(|(filter, _)| filter.matches(change))
    }
}
