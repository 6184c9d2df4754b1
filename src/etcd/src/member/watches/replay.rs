//! Reads stored events for the watches that are behind. All that a step of the scan passes share it.

use std::collections::{BTreeMap, BTreeSet};

use super::events::{Collector, Events};
use super::filter::{Filter, Index};
use crate::error::Result;
use crate::mvcc::{layout, read};
use crate::proto::KeyValue;
use crate::proto::internal::Meta;
use eraft_machine::view::View;

pub type StreamId = u64;

/// A watch that is behind.
pub struct Lagging {
    pub stream: StreamId,
    pub id: i64,
    /// Tells the watch from a later one with the same ID.
    pub serial: u64,
    pub next: i64,
    pub filter: Filter,
}

/// Where a step begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Oldest,
    Newest,
}

/// The watches that wait for a replay at one moment.
pub struct Backlog {
    pub watches: Vec<Lagging>,
    /// The number of times that the state had been replaced.
    pub generation: u64,
    pub queue_bytes_max: usize,
    /// The last revision that the watches in sync have received.
    pub revision: i64,
}

/// The newest watches get at least one in this many steps, so that a series of new long replays cannot starve them.
const STEPS_PER_NEWEST_MAX: u64 = 16;

impl Backlog {
    /// Chooses the start of the step with that `number`. Watches that are nearly in sync get every other step. Those that are nearer to
    /// the oldest watch mostly wait for it, because they would otherwise scan the same events separately.
    pub fn start_of(&self, number: u64) -> Start {
        let nexts = self.watches.iter().map(|watch| watch.next.max(0));
        let Some((oldest, newest)) = nexts.clone().min().zip(nexts.max()) else { return Start::Oldest };
        let period = if self.revision - newest < newest - oldest { 2 } else { STEPS_PER_NEWEST_MAX };
        if number.is_multiple_of(period) { Start::Newest } else { Start::Oldest }
    }
}

/// One step of the scan.
pub struct Step {
    pub backlog: Backlog,
    /// The next revisions of each filter's watches.
    index: Index<BTreeSet<i64>>,
}

/// The result of a step.
pub struct Scanned<'a> {
    pub meta: Meta,
    pub events: BTreeMap<&'a Filter, Events>,
    /// The first revision that was not read.
    pub end: i64,
}

impl Step {
    pub fn new(mut backlog: Backlog, start: Start) -> Self {
        let newest = backlog.watches.iter().map(|watch| watch.next).max();
        backlog.watches.retain(|watch| start == Start::Oldest || Some(watch.next) == newest);
        let mut index = Index::<BTreeSet<i64>>::default();
        for watch in &backlog.watches {
            index.entry(&watch.filter).insert(watch.next);
        }
        Self { backlog, index }
    }

    /// Reads whole revisions, until their changes or their events reach a limit.
    pub fn scan<'a>(&'a self, view: &'a dyn View) -> Result<Scanned<'a>> {
        let Backlog { watches, queue_bytes_max, .. } = &self.backlog;
        let meta = layout::meta(view)?;
        let mut end = meta.revision + 1;
        let first =
            watches.iter().map(|watch| watch.next).filter(|next| *next >= meta.floor).min().unwrap_or(end);
        let mut collector = Collector::new(view, meta);
        let mut scanned_bytes = 0;
        let mut revision = first;
        for change in read::changes(view, first) {
            let change = change?;
            let is_full = scanned_bytes > 2 * queue_bytes_max || collector.bytes > queue_bytes_max / 4;
            if is_full && change.mod_revision > revision {
                end = change.mod_revision;
                break;
            }
            revision = change.mod_revision;
            scanned_bytes += size_of::<KeyValue>() + change.key.len() + change.value.len();
            let wanted = self.index.matching(&change).filter(|(_, nexts)| nexts.first() <= Some(&revision));
            collector.add(&change, wanted.map(|(filter, _)| filter))?;
        }
        Ok(Scanned { meta, events: collector.finish(), end })
    }
}
