//! Builds each event once per filter. A response gets its own copy only when it is sent.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use prost::Message as _;

use super::filter::Filter;
use crate::error::Result;
use crate::mvcc::read;
use crate::proto::internal::Meta;
use crate::proto::{Event, KeyValue, pb};
use eraft_machine::view::View;

/// An event, and the place that it would have in an encoded response with its whole list.
struct Placed {
    event: Event,
    bytes: Range<usize>,
}

/// A part of a shared list of events, which is in the order of revisions.
#[derive(Clone, Default)]
pub struct Events {
    list: Arc<Vec<Placed>>,
    part: Range<usize>,
}

impl Events {
    fn placed(&self) -> &[Placed] {
        &self.list[self.part.clone()]
    }

    pub fn is_empty(&self) -> bool {
        self.part.is_empty()
    }

    /// The events from `revision` on.
    pub fn since(&self, revision: i64) -> Self {
        let is_earlier =
            |placed: &Placed| placed.event.kv.as_ref().is_some_and(|kv| kv.mod_revision < revision);
        let mut later = self.clone();
        later.part.start += self.placed().partition_point(is_earlier);
        later
    }
}

/// Sorts changes into the lists of their filters.
pub struct Collector<'a> {
    view: &'a dyn View,
    meta: Meta,
    lists: BTreeMap<&'a Filter, Vec<Placed>>,
    /// The size of all lists in memory.
    pub bytes: usize,
}

impl<'a> Collector<'a> {
    /// `view`, whose counters are `meta`, may be from before the changes.
    pub fn new(view: &'a dyn View, meta: Meta) -> Self {
        Self { view, meta, lists: BTreeMap::new(), bytes: 0 }
    }

    pub fn add(&mut self, change: &KeyValue, filters: impl Iterator<Item = &'a Filter>) -> Result<()> {
        let mut with_previous = None;
        let mut without_previous = None;
        for filter in filters {
            let form = if filter.wants_previous { &mut with_previous } else { &mut without_previous };
            let event = match form {
                Some(event) => event,
                None => form.insert(read::event(self.view, &self.meta, change, filter.wants_previous)?),
            };
            let length = event.encoded_len();
            let list = self.lists.entry(filter).or_default();
            let start = list.last().map_or(0, |last| last.bytes.end);
            let end = start + 1 + prost::length_delimiter_len(length) + length;
            list.push(Placed { event: event.clone(), bytes: start..end });
            self.bytes += length + size_of::<Placed>();
        }
        Ok(())
    }

    pub fn finish(self) -> BTreeMap<&'a Filter, Events> {
        let share = |list: Vec<Placed>| Events { part: 0..list.len(), list: Arc::new(list) };
        self.lists.into_iter().map(|(filter, list)| (filter, share(list))).collect()
    }
}

/// A response that waits for its stream.
pub struct Queued {
    /// The response without its events.
    pub head: pb::WatchResponse,
    pub events: Events,
    /// Whether its watch accepts it in fragments.
    pub may_fragment: bool,
}

impl From<pb::WatchResponse> for Queued {
    fn from(head: pb::WatchResponse) -> Self {
        Self { head, events: Events::default(), may_fragment: false }
    }
}

impl Queued {
    /// The size in memory, if the events were not shared.
    pub fn bytes(&self) -> usize {
        let placed = self.events.placed();
        let encoded =
            placed.first().zip(placed.last()).map_or(0, |(first, last)| last.bytes.end - first.bytes.start);
        size_of::<Self>() + size_of_val(placed) + encoded
    }

    /// Removes the first fragment from a response that has `bytes_max` or more. A fragment has at least one event.
    pub fn split_fragment(&mut self, bytes_max: usize) -> Option<Self> {
        let placed = self.events.placed();
        let start = placed.first().filter(|_| self.may_fragment)?.bytes.start;
        let head = pb::WatchResponse { fragment: true, ..self.head.clone() };
        let count = placed.partition_point(|it| head.encoded_len() + it.bytes.end - start < bytes_max).max(1);
        if count == placed.len() {
            return None;
        }
        let mut events = self.events.clone();
        self.events.part.start += count;
        events.part.end = self.events.part.start;
        Some(Self { head, events, may_fragment: false })
    }

    pub fn into_response(self) -> pb::WatchResponse {
        pb::WatchResponse {
            events: self.events.placed().iter().map(|placed| placed.event.clone()).collect(),
            ..self.head
        }
    }
}
