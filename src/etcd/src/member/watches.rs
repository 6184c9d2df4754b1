//! Delivers events to the watches of a member.
//!
//! A watch is either in sync, and gets each revision while it is applied, or behind, and reads the stored events. Both happen in the
//! replica's event loop and append to the queue of the watch's stream. That makes the order of events and progress notifications
//! the order of revisions. A watch falls behind instead of letting the queue grow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::Notify;

use crate::error::{Error, Result};
use crate::mvcc::layout::{self, Span};
use crate::mvcc::{Applied, read};
use crate::proto::internal::Meta;
use crate::proto::pb::watch_create_request::FilterType;
use crate::proto::{Event, KeyValue, pb};
use eraft_base::mutants::{Mutants, mutate};
use eraft_machine::view::{KeyRange, View, ViewError};

/// The ID in responses that concern no single watch.
const NO_WATCH: i64 = -1;
const WATCHES_PER_STREAM_MAX: usize = 100_000;

pub type StreamId = u64;

/// A response that waits for its stream.
pub struct Queued {
    pub response: pb::WatchResponse,
    /// Whether its watch accepts it in fragments.
    pub may_fragment: bool,
}

/// The work that a stream has taken.
#[derive(Default)]
pub struct Taken {
    pub responses: Vec<Queued>,
    /// Whether the stream must call [`Hub::catch_up`].
    pub is_behind: bool,
}

pub struct Hub {
    /// The last revision that the watches in sync have received.
    revision: i64,
    queue_bytes_max: usize,
    streams: BTreeMap<StreamId, Stream>,
    last_stream: StreamId,
    /// The watches by the length and the bytes of a prefix that all their keys share.
    index: BTreeMap<usize, BTreeMap<Bytes, BTreeSet<(StreamId, i64)>>>,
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
    /// No earlier revision is sent. It advances only while the watch is behind.
    next: i64,
    /// Whether the watch has had no event since the last periodic progress notification.
    is_idle: bool,
}

impl Watch {
    fn matches(&self, change: &KeyValue) -> bool {
        let filter = if change.version == 0 { FilterType::Nodelete } else { FilterType::Noput };
        change.mod_revision >= self.next
            && Span::of(&self.request.key, &self.request.range_end).contains(&change.key)
            && !self.request.filters.contains(&filter.into())
    }

    fn prefix(&self) -> Bytes {
        let pb::WatchCreateRequest { key, range_end, .. } = &self.request;
        if range_end.is_empty() || KeyRange::prefix(key).end.is_some_and(|end| end == *range_end) {
            return key.clone();
        }
        let shared = key.iter().zip(range_end).take_while(|(one, other)| one == other).count();
        key.slice(..if range_end[..] == [0] { 0 } else { shared })
    }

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
    fn push(&mut self, response: pb::WatchResponse) {
        let mut may_fragment = false;
        if let Some(watch) = self.watches.get_mut(&response.watch_id).filter(|_| !response.events.is_empty())
        {
            (watch.is_idle, may_fragment) = (false, watch.request.fragment);
        }
        self.queued_bytes += response.encoded_len() + (1 + response.events.len()) * size_of::<Event>();
        self.queue.push(Queued { response, may_fragment });
        self.wake.notify_one();
    }

    fn is_in_sync(&self, id: i64) -> bool {
        !self.behind.contains(&id) && !self.compacted.contains(&id)
    }

    fn fall_behind(&mut self, id: i64, next: i64) {
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.next = watch.next.max(next);
            self.behind.insert(id);
            self.wake.notify_one();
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
        Self {
            revision: 0,
            queue_bytes_max,
            streams: BTreeMap::new(),
            last_stream: 0,
            index: BTreeMap::new(),
        }
    }

    /// Returns a new stream, and the signal that it has responses or is behind.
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
    pub fn take(&mut self, stream: StreamId) -> Taken {
        let Some(stream) = self.streams.get_mut(&stream) else { return Default::default() };
        stream.queued_bytes = 0;
        Taken { responses: std::mem::take(&mut stream.queue), is_behind: !stream.behind.is_empty() }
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
        let watch = Watch { request, next, is_idle: true };
        let prefix = watch.prefix();
        self.index.entry(prefix.len()).or_default().entry(prefix).or_default().insert((stream_id, id));
        stream.watches.insert(id, watch);
        stream.push(pb::WatchResponse { created: true, ..response(id, meta.revision) });
        if next <= meta.revision {
            stream.fall_behind(id, next);
            self.read_stored(view, &meta, stream_id, id)?;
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
        let prefix = watch.prefix();
        let prefixes = self.index.entry(prefix.len()).or_default();
        let watches = prefixes.entry(prefix.clone()).or_default();
        watches.remove(&(stream, id));
        if watches.is_empty() {
            prefixes.remove(&prefix);
        }
        if prefixes.is_empty() {
            self.index.remove(&prefix.len());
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

    /// Reads stored events for the watch of `stream` that is next in turn after `previous`, and returns its ID.
    pub fn catch_up(&mut self, view: &dyn View, stream: StreamId, previous: i64) -> Result<i64> {
        let meta = layout::meta(view)?;
        self.revision = meta.revision;
        let Some(behind) = self.streams.get(&stream).map(|stream| &stream.behind) else {
            return Ok(previous);
        };
        let Some(&id) = behind.range(previous..).find(|id| **id != previous).or(behind.first()) else {
            return Ok(previous);
        };
        self.read_stored(view, &meta, stream, id).map(|()| id)
    }

    fn read_stored(&mut self, view: &dyn View, meta: &Meta, stream: StreamId, id: i64) -> Result<()> {
        let Some(stream) = self.streams.get_mut(&stream) else { return Ok(()) };
        let Some(watch) = stream.watches.get_mut(&id) else { return Ok(()) };
        if watch.next < meta.watch_floor() {
            stream.behind.remove(&id);
            stream.compacted.insert(id);
            stream.push(pb::WatchResponse {
                canceled: true,
                compact_revision: meta.watch_floor(),
                ..response(id, 0)
            });
        } else {
            // Previous values may be much larger than the changes, so they end a response too.
            let bytes_max = self.queue_bytes_max / 8;
            let (changes, mut next) = read::changes(view, meta, watch.next, bytes_max)?;
            let (mut events, mut bytes, mut last) = (Vec::new(), 0, 0);
            for change in changes.iter().filter(|change| watch.matches(change)) {
                if bytes > bytes_max && change.mod_revision > last {
                    next = change.mod_revision;
                    break;
                }
                let event = read::event(view, meta, change, watch.request.prev_kv)?;
                (bytes, last) = (bytes + event.encoded_len(), change.mod_revision);
                events.push(event);
            }
            watch.next = mutate!(Mutants::of_process(), next,
                EtcdEventRepeated if next <= meta.revision && last > watch.next => last);
            if next > meta.revision {
                stream.behind.remove(&id);
            }
            if !events.is_empty() {
                stream.push(pb::WatchResponse { events, ..response(id, meta.revision.min(next - 1)) });
            }
        }
        stream.answer_progress(meta.revision);
        Ok(())
    }

    /// Queues the events of an entry. `view` is the state before the entry.
    pub fn publish(&mut self, view: &dyn View, applied: &Applied) -> std::result::Result<(), ViewError> {
        self.revision = applied.after.revision;
        let mut matched = BTreeMap::<(StreamId, i64), Vec<Event>>::new();
        for change in &applied.changes {
            let lengths = self.index.range(..=change.key.len());
            // The watches share the event's bytes, so each form is read once.
            let mut forms: [Option<Event>; 2] = [None, None];
            for &(stream_id, id) in
                lengths.filter_map(|(length, watches)| watches.get(&change.key[..*length])).flatten()
            {
                let stream = &self.streams[&stream_id];
                let watch = &stream.watches[&id];
                if !stream.is_in_sync(id) || !watch.matches(change) {
                    continue;
                }
                let form = &mut forms[usize::from(watch.request.prev_kv)];
                if form.is_none() {
                    *form = Some(read::event(view, &applied.before, change, watch.request.prev_kv).map_err(
                        |error| match error {
                            Error::Storage(error) => error,
                            other => ViewError(other.to_string()),
                        },
                    )?);
                }
                matched.entry((stream_id, id)).or_default().extend(form.clone());
            }
        }
        for ((stream, id), events) in matched {
            let Some(stream) = self.streams.get_mut(&stream) else { continue };
            if stream.queued_bytes < self.queue_bytes_max {
                stream.push(pb::WatchResponse { events, ..response(id, self.revision) });
            } else {
                let next = mutate!(Mutants::of_process(), self.revision, EtcdStarvedStreamLosesEvent => self.revision + 1);
                stream.fall_behind(id, next);
            }
        }
        Ok(())
    }

    /// Makes all watches read the revisions that a snapshot has skipped.
    pub fn state_replaced(&mut self) {
        for stream in self.streams.values_mut() {
            let in_sync: Vec<i64> =
                stream.watches.keys().copied().filter(|id| stream.is_in_sync(*id)).collect();
            in_sync.into_iter().for_each(|id| stream.fall_behind(id, self.revision + 1));
        }
    }
}
