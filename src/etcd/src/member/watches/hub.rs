//! The streams and the watches of a member, and their queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::events::{Collector, Events, Queued};
use super::filter::{Filter, Index};
use super::replay::{Backlog, Lagging, Scanned, StreamId};
use crate::error::Result;
use crate::mvcc::{Applied, layout};
use crate::proto::pb;
use eraft_base::mutants::{Mutants, mutate};
use eraft_machine::view::View;

/// The ID in responses that concern no single watch.
const NO_WATCH: i64 = -1;
const WATCHES_PER_STREAM_MAX: usize = 100_000;
/// The events of a larger revision are built outside the event loop.
const SMALL_REVISION_BYTES_MAX: usize = 4 << 20;

/// The watches of each filter.
type Watchers = Index<BTreeSet<(StreamId, i64)>>;

/// Builds the events of an entry, unless they exceed `bytes_max` before its last change. `view` is the state before the entry.
fn collect<T: Default>(
    index: &Index<T>,
    view: &dyn View,
    applied: &Applied,
    bytes_max: usize,
) -> Result<Option<Vec<(Filter, Events)>>> {
    let mut collector = Collector::new(view, applied.before);
    for change in &applied.changes {
        if collector.bytes > bytes_max {
            return Ok(None);
        }
        collector.add(change, index.matching(change).map(|(filter, _)| filter))?;
    }
    Ok(Some(collector.finish().into_iter().map(|(filter, events)| (filter.clone(), events)).collect()))
}

/// The events of a large entry, for the filters that existed when their building began.
#[derive(Default)]
pub struct LargeRevision {
    index: Index<()>,
    events: Vec<(Filter, Events)>,
}

impl LargeRevision {
    /// `view` is the state before the entry. `hub` is locked only briefly.
    pub fn new(hub: &Mutex<Hub>, view: &dyn View, applied: &Applied) -> Self {
        let filters: Vec<Filter> = hub.lock().index.iter().map(|(filter, _)| filter.clone()).collect();
        let mut index = Index::default();
        for filter in &filters {
            index.entry(filter);
        }
        match collect(&index, view, applied, usize::MAX) {
            Ok(Some(events)) => Self { index, events },
            // Without filters, all watches fall behind, and the replay reports the read error.
            _ => Self::default(),
        }
    }
}

#[derive(Default)]
pub struct Hub {
    /// The last revision that the watches in sync have received.
    revision: i64,
    /// The number of times that the state has been replaced.
    generation: u64,
    queue_bytes_max: usize,
    streams: BTreeMap<StreamId, Stream>,
    last_stream: StreamId,
    last_watch: u64,
    index: Watchers,
    /// Notified when [`Self::backlog`] may have grown.
    pub(super) has_backlog: Arc<Notify>,
}

#[derive(Default)]
struct Stream {
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    behind: BTreeSet<i64>,
    /// The watches that a compaction has ended. As in etcd, they keep their IDs until the client cancels them.
    compacted: BTreeSet<i64>,
    wants_progress: bool,
    queue: Vec<Queued>,
    queued_bytes: usize,
    wake: Arc<Notify>,
}

struct Watch {
    request: pb::WatchCreateRequest,
    serial: u64,
    /// No earlier revision is sent. It advances only while the watch is behind.
    next: i64,
    /// Whether the watch has had no event since the last periodic progress notification.
    is_idle: bool,
}

impl Watch {
    /// A client continues after the revision of a progress notification, so that must not precede the watch's start.
    fn has_reached(&self, revision: i64) -> bool {
        mutate!(Mutants::of_process(), self.request.start_revision <= revision + 1, EtcdWatchGoesBackwards => true)
    }
}

fn response(watch_id: i64, revision: i64) -> pb::WatchResponse {
    let header = Some(pb::ResponseHeader { revision, ..Default::default() });
    pb::WatchResponse { header, watch_id, ..Default::default() }
}

impl Stream {
    fn push(&mut self, response: impl Into<Queued>) {
        let response = response.into();
        self.queued_bytes += response.bytes();
        self.queue.push(response);
        self.wake.notify_one();
    }

    /// Queues those `events` that are new to the watch `id`. They are complete up to `revision`.
    fn push_events(&mut self, id: i64, events: &Events, revision: i64) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let events = events.since(watch.next);
        if !events.is_empty() {
            watch.is_idle = false;
            let may_fragment = watch.request.fragment;
            self.push(Queued { head: response(id, revision), events, may_fragment });
        }
    }

    fn is_in_sync(&self, id: i64) -> bool {
        !self.behind.contains(&id) && !self.compacted.contains(&id)
    }

    fn fall_behind(&mut self, id: i64, next: i64) {
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.next = watch.next.max(next);
            self.behind.insert(id);
        }
    }

    /// Answers a progress request once no watch is behind.
    fn answer_progress(&mut self, revision: i64) {
        let must_wait =
            mutate!(Mutants::of_process(), !self.behind.is_empty(), EtcdProgressOvertakesEvents => false);
        if !must_wait
            && std::mem::take(&mut self.wants_progress)
            && !self.watches.is_empty()
            && self.compacted.is_empty()
            && self.watches.values().all(|watch| watch.has_reached(revision))
        {
            self.push(response(NO_WATCH, revision));
        }
    }
}

impl Hub {
    pub fn new(queue_bytes_max: usize) -> Self {
        Self { queue_bytes_max, ..Self::default() }
    }

    /// Returns a new stream, and the signal that it has responses.
    pub fn open(&mut self) -> (StreamId, Arc<Notify>) {
        self.last_stream += 1;
        (self.last_stream, self.streams.entry(self.last_stream).or_default().wake.clone())
    }

    pub fn close(&mut self, stream: StreamId) {
        for (id, watch) in self.streams.remove(&stream).into_iter().flat_map(|stream| stream.watches) {
            self.unindex(stream, id, &watch);
        }
    }

    /// The numbers of streams and of watches.
    pub fn counts(&self) -> (usize, usize) {
        (self.streams.len(), self.streams.values().map(|stream| stream.watches.len()).sum())
    }

    /// Takes the responses of a stream.
    pub fn take(&mut self, stream: StreamId) -> Vec<Queued> {
        let Some(stream) = self.streams.get_mut(&stream) else { return Default::default() };
        stream.queued_bytes = 0;
        if !stream.behind.is_empty() {
            self.has_backlog.notify_one();
        }
        std::mem::take(&mut stream.queue)
    }

    pub fn create(
        &mut self,
        view: &dyn View,
        stream_id: StreamId,
        mut request: pb::WatchCreateRequest,
    ) -> Result<()> {
        let meta = layout::meta(view)?;
        self.revision = meta.revision;
        let Some(stream) = self.streams.get_mut(&stream_id) else { return Ok(()) };
        if request.key.is_empty() {
            request.key = Bytes::from_static(&[0]);
        }
        let refusal = match &request.range_end[..] {
            end if !matches!(end, [] | [0]) && request.key[..] >= *end => {
                Some("mvcc: watcher range is empty")
            }
            _ if request.watch_id != 0 && stream.watches.contains_key(&request.watch_id) => {
                Some("mvcc: duplicate watch ID provided on the WatchStream")
            }
            _ if stream.watches.len() >= WATCHES_PER_STREAM_MAX => {
                Some("eraft-etcd: a stream has at most 100,000 watches")
            }
            _ => None,
        };
        if let Some(reason) = refusal {
            let (cancel_reason, rest) = (reason.to_owned(), response(NO_WATCH, meta.revision));
            stream.push(pb::WatchResponse { created: true, canceled: true, cancel_reason, ..rest });
            return Ok(());
        }
        let mut id = request.watch_id;
        if id == 0 {
            id = (stream.next_id..).find(|id| !stream.watches.contains_key(id)).unwrap_or_default();
            stream.next_id = id + 1;
        }
        let next = if request.start_revision == 0 { meta.revision + 1 } else { request.start_revision };
        let next = mutate!(Mutants::of_process(), next, EtcdFutureWatchGetsOlderEvents => next.min(meta.revision + 1));
        self.index.entry(&Filter::of(&request)).insert((stream_id, id));
        self.last_watch += 1;
        let watch = Watch { request, serial: self.last_watch, next, is_idle: true };
        stream.watches.insert(id, watch);
        stream.push(pb::WatchResponse { created: true, ..response(id, meta.revision) });
        if next <= meta.revision {
            stream.fall_behind(id, next);
            self.has_backlog.notify_one();
        }
        Ok(())
    }

    pub fn cancel(&mut self, stream_id: StreamId, id: i64) {
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        let Some(watch) = stream.watches.remove(&id) else { return };
        stream.behind.remove(&id);
        stream.compacted.remove(&id);
        stream.push(pb::WatchResponse { canceled: true, ..response(id, self.revision) });
        stream.answer_progress(self.revision);
        self.unindex(stream_id, id, &watch);
    }

    fn unindex(&mut self, stream: StreamId, id: i64, watch: &Watch) {
        let filter = Filter::of(&watch.request);
        let watches = self.index.entry(&filter);
        watches.remove(&(stream, id));
        if watches.is_empty() {
            self.index.remove(&filter);
        }
    }

    pub fn request_progress(&mut self, stream: StreamId) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.wants_progress = true;
            stream.answer_progress(self.revision);
        }
    }

    /// Sends the periodic progress notifications of a stream.
    pub fn notify_idle(&mut self, stream: StreamId) {
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        let mut idle = Vec::new();
        for (id, watch) in stream.watches.iter_mut().filter(|(_, watch)| watch.request.progress_notify) {
            idle.extend(
                (std::mem::replace(&mut watch.is_idle, true) && watch.has_reached(self.revision))
                    .then_some(*id),
            );
        }
        idle.retain(|id| stream.is_in_sync(*id));
        idle.into_iter().for_each(|id| stream.push(response(id, self.revision)));
    }

    /// The watches that are behind, unless their client has yet to read its queue.
    pub(super) fn backlog(&self) -> Backlog {
        let mut watches = Vec::new();
        for (stream_id, stream) in
            self.streams.iter().filter(|(_, it)| it.queued_bytes < self.queue_bytes_max)
        {
            watches.extend(stream.behind.iter().map(|id| {
                let Watch { request, serial, next, .. } = &stream.watches[id];
                Lagging {
                    stream: *stream_id,
                    id: *id,
                    serial: *serial,
                    next: *next,
                    filter: Filter::of(request),
                }
            }));
        }
        Backlog {
            watches,
            generation: self.generation,
            queue_bytes_max: self.queue_bytes_max,
            revision: self.revision,
        }
    }

    /// Queues the events of a replay, which may have read a copy of an earlier state.
    pub(super) fn deliver(&mut self, backlog: &Backlog, scanned: &Scanned<'_>) {
        // After a snapshot, neither that copy nor `self.revision` shows how far a watch is behind.
        if backlog.generation != self.generation {
            return;
        }
        let Scanned { meta, events, end } = scanned;
        self.revision = self.revision.max(meta.revision);
        for Lagging { stream, id, serial, next, filter } in &backlog.watches {
            let Some(stream) = self.streams.get_mut(stream) else { continue };
            if stream.watches.get(id).is_none_or(|watch| watch.serial != *serial) {
                continue;
            }
            if *next < meta.floor {
                stream.behind.remove(id);
                stream.compacted.insert(*id);
                stream.push(pb::WatchResponse {
                    canceled: true,
                    compact_revision: meta.floor,
                    ..response(*id, 0)
                });
            } else {
                if let Some(events) = events.get(filter) {
                    stream.push_events(*id, events, end - 1);
                }
                let reached = mutate!(Mutants::of_process(), *end.max(next),
                    EtcdEventRepeated if *end <= meta.revision && end - 1 > *next => end - 1);
                stream.fall_behind(*id, reached);
                if reached > self.revision {
                    stream.behind.remove(id);
                }
            }
            stream.answer_progress(self.revision);
        }
    }

    /// Queues the events of an entry, or returns false if that is too much work for the event loop. `view` is the state before the entry.
    pub fn publish_if_small(&mut self, view: &dyn View, applied: &Applied) -> bool {
        let Ok(Some(events)) = collect(&self.index, view, applied, SMALL_REVISION_BYTES_MAX) else {
            return false;
        };
        self.publish(events, applied.after.revision);
        true
    }

    /// Queues the events of a large entry. Leaving them to the replay would let a compaction cancel watches that have kept up.
    pub fn publish_large(&mut self, large: LargeRevision, applied: &Applied) {
        let added = self.index.iter().filter(|(filter, _)| large.index.get(filter).is_none());
        for (stream, id) in added.flat_map(|(_, watches)| watches) {
            if let Some(stream) = self.streams.get_mut(stream).filter(|stream| stream.is_in_sync(*id)) {
                stream.fall_behind(*id, applied.before.revision + 1);
                self.has_backlog.notify_one();
            }
        }
        self.publish(large.events, applied.after.revision);
    }

    fn publish(&mut self, events: Vec<(Filter, Events)>, revision: i64) {
        self.revision = revision;
        // A stream below its limit takes the whole revision, so that one large response does not make its other watches fall behind.
        let mut had_room = BTreeMap::new();
        for (filter, events) in events {
            for (stream_id, id) in self.index.get(&filter).into_iter().flatten() {
                let Some(stream) = self.streams.get_mut(stream_id).filter(|stream| stream.is_in_sync(*id))
                else {
                    continue;
                };
                if *had_room.entry(*stream_id).or_insert(stream.queued_bytes < self.queue_bytes_max) {
                    stream.push_events(*id, &events, self.revision);
                } else {
                    let next = mutate!(Mutants::of_process(), self.revision, EtcdStarvedStreamLosesEvent => self.revision + 1);
                    stream.fall_behind(*id, next);
                }
            }
        }
    }

    /// Makes all watches read the revisions that a snapshot has skipped.
    pub fn state_replaced(&mut self) {
        self.generation += 1;
        let next = self.revision + 1;
        for stream in self.streams.values_mut() {
            let in_sync: Vec<i64> =
                stream.watches.keys().copied().filter(|id| stream.is_in_sync(*id)).collect();
            in_sync.into_iter().for_each(|id| stream.fall_behind(id, next));
        }
        self.has_backlog.notify_one();
    }
}
