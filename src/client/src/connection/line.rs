//! The sending side of an open stream and its in-flight requests, shared by the callers and the connection's task.
//!
//! If no other request is in flight, the caller writes its request directly and the task wakes only for the reply.
//! Concurrent requests go through the task, which batches them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
#[cfg(not(madsim))]
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
#[cfg(not(madsim))]
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use super::{Asked, Lost, PING_DEADLINE_MS};
use crate::patience::Path;
use eraft_base::mutants::{Mutants, mutate};
#[cfg(not(madsim))]
use eraft_env::direct::Writer;
use eraft_env::frames::Splitter;
use eraft_env::timers::{Clock, Moment};
use eraft_proto::kv as pb;

/// While other requests are still waiting, a stream is presumed dead only if nothing has been received for this long
/// since a timed-out request was sent. Until then the node is more likely to be busy, and a new stream would add to
/// its load.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A node reads no further request from a stream while this many are in flight.
const IN_FLIGHT_MAX: usize = 256;

/// With up to this many requests in flight, every new request checks for a dead stream. With more, the check runs once
/// per `LOOK_EVERY`.
const FEW: usize = 256;
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Each request or reply cancels a flush that has yielded. After this many the flush does not yield, so they cannot delay it indefinitely.
#[cfg(not(madsim))]
pub(super) const YIELDS_MAX: usize = 32;

/// The sink for request frames. Frames that cannot be sent immediately are buffered until [`Opened::flush`]. Replies
/// are read in the meantime, because a node stops reading requests while its replies are blocked.
pub enum Outlet {
    /// A channel that is drained by the gRPC task.
    Queue { frames: mpsc::Sender<Bytes>, waiting: VecDeque<Bytes> },
    #[cfg(not(madsim))]
    Direct(Writer<OwnedWriteHalf>),
}

impl Outlet {
    /// Queues a frame. Returns an error if the stream is closed.
    fn push(&mut self, frame: Bytes) -> Result<(), ()> {
        match self {
            Self::Queue { frames, waiting } if waiting.is_empty() => match frames.try_send(frame) {
                Err(TrySendError::Full(frame)) => waiting.push_back(frame),
                sent => return sent.map_err(drop),
            },
            Self::Queue { waiting, .. } => waiting.push_back(frame),
            #[cfg(not(madsim))]
            Self::Direct(writer) => writer.push_shared(frame),
        }
        Ok(())
    }

    /// Whether another request may be added before the next flush.
    fn has_room(&self) -> bool {
        match self {
            Self::Queue { waiting, .. } => waiting.is_empty(),
            #[cfg(not(madsim))]
            Self::Direct(writer) => writer.has_room(),
        }
    }

    /// Whether any frames are waiting for [`Opened::flush`].
    fn has_unsent(&self) -> bool {
        match self {
            Self::Queue { waiting, .. } => !waiting.is_empty(),
            #[cfg(not(madsim))]
            Self::Direct(writer) => !writer.is_empty(),
        }
    }

    /// Whether the stream is known to be closed.
    fn is_closed(&self) -> bool {
        match self {
            Self::Queue { frames, .. } => frames.is_closed(),
            #[cfg(not(madsim))]
            Self::Direct(_) => false, // detected by the next write
        }
    }

    /// Writes as much as the socket accepts without blocking. Errors are ignored here because the task sees them when
    /// it flushes the rest.
    fn send_at_once(&mut self) {
        match self {
            Self::Queue { .. } => {}
            #[cfg(not(madsim))]
            Self::Direct(writer) => {
                let _ = writer.poll_flush(&mut Context::from_waker(Waker::noop()));
            }
        }
    }
}

/// An in-flight request. The payload is not kept, because the entry may outlive its caller.
struct Waiting {
    id: u64,
    waiter: oneshot::Sender<Result<pb::Reply, Lost>>,
    until: Moment,
    sent: Moment,
    is_ping: bool,
}

/// Whether the stream appears to be dead. Also removes abandoned requests, except those sent after the last received
/// frame, which are the evidence of silence. Pings are no evidence, because they end with the attempt that has sent them.
fn seems_dead(waiting: &mut VecDeque<Waiting>, heard: Moment, round_trip: Duration, now: Moment) -> bool {
    // The late answer to a ping still measures the round trip.
    waiting.retain(|waiting| !waiting.waiter.is_closed() || waiting.sent >= heard || waiting.is_ping);
    let is_in_time = |waiting: &Waiting| waiting.until > now || !waiting.waiter.is_closed();
    let requests = || waiting.iter().filter(|waiting| !waiting.is_ping);
    let for_others = if requests().any(is_in_time) { SILENCE_MAX } else { Duration::ZERO };
    let patience = for_others.max(round_trip.saturating_mul(2).min(SILENCE_MAX));
    let is_silent =
        |lost: &Waiting| !is_in_time(lost) && lost.sent >= heard && now.since(lost.sent) >= patience;
    requests().any(is_silent)
}

/// Keeps a silent stream open while a slow transfer may be the reason for the silence.
#[derive(Clone, Default)]
pub struct Transfer(Arc<()>);

impl Transfer {
    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// An open stream.
struct Open {
    frames: Outlet,
    splitter: Splitter,
    last_id: u64,
    /// The in-flight requests in the order they were sent. A node replies in nearly the same order, so the search for
    /// a reply's request ends near the front.
    waiting: VecDeque<Waiting>,
    heard: Moment,
    /// See [`Path::round_trip`].
    round_trip: Duration,
    looked: Moment,
    /// The number of flushes that were begun since the last attempt to write.
    #[cfg(not(madsim))]
    flushes_begun: usize,
    /// Each slow attempt holds a clone.
    transfer: Transfer,
    mutants: Mutants,
}

impl Open {
    fn send(&mut self, Asked { mut request, waiter, until, .. }: Asked, now: Moment) -> Result<(), ()> {
        self.last_id = mutate!(self.mutants, self.last_id + 1,
            AsyncCancelledAnswersAnother => mutated::lowest_free_id(self));
        request.id = self.last_id;
        let pb::Request { deadline_ms, operation, .. } = &request;
        let is_ping =
            *deadline_ms == PING_DEADLINE_MS && matches!(operation, Some(pb::request::Operation::Members(_)));
        self.waiting.push_back(Waiting { id: self.last_id, waiter, until, sent: now, is_ping });
        self.splitter.split(&request).into_iter().try_for_each(|frame| self.frames.push(frame))
    }
}

/// The current stream of a connection, if one is open.
#[derive(Clone, Default)]
pub struct Line(Arc<Mutex<Option<Open>>>);

/// Work for the connection's task: a request to send, or `None` to flush the rest of a request that a caller wrote in
/// part.
pub type Order = Option<Asked>;

impl Line {
    fn lock(&self) -> MutexGuard<'_, Option<Open>> {
        self.0.lock().expect("no code panics while holding this lock")
    }

    /// Installs a new stream. Dropping the returned handle closes it.
    pub fn open(&self, frames: Outlet, now: Moment, handshake: Duration, mutants: Mutants) -> Opened {
        *self.lock() = Some(Open {
            frames,
            splitter: Splitter::default(),
            last_id: 0,
            waiting: VecDeque::new(),
            heard: now,
            round_trip: handshake,
            looked: now,
            #[cfg(not(madsim))]
            flushes_begun: 0,
            transfer: Transfer::default(),
            mutants,
        });
        Opened(self.clone())
    }

    /// Returns `None` if no stream is open.
    pub fn begin_transfer(&self) -> Option<Transfer> {
        self.lock().as_ref().map(|open| open.transfer.clone())
    }

    /// Returns `None` if no stream is open.
    pub fn path(&self) -> Option<Path> {
        self.lock().as_ref().map(|open| Path {
            heard: open.heard,
            round_trip: open.round_trip,
            is_full: open.waiting.len() > IN_FLIGHT_MAX,
        })
    }

    pub fn has_transfer(&self) -> bool {
        self.lock().as_ref().is_some_and(|open| open.transfer.is_shared())
    }

    /// Sends a request directly if no other is in flight. Returns any work that remains for the connection's task.
    pub fn send_alone(&self, asked: Asked, now: Moment) -> Option<Order> {
        let mut line = self.lock();
        let is_alone = |open: &&mut Open| {
            open.waiting.is_empty() && !open.frames.has_unsent() && !open.frames.is_closed()
        };
        let Some(open) = line.as_mut().filter(is_alone) else { return Some(Some(asked)) };
        // If the stream has just closed, the task detects that and fails the request.
        let _ = open.send(asked, now);
        open.frames.send_at_once();
        open.frames.has_unsent().then_some(None)
    }
}

/// The task's handle on the stream. The stream stays open while the handle exists.
pub struct Opened(Line);

impl Drop for Opened {
    fn drop(&mut self) {
        let open = self.0.lock().take();
        drop(open); // dropped outside the lock because it wakes the waiting callers
    }
}

impl Opened {
    fn with<T>(&self, what: impl FnOnce(&mut Open) -> T) -> T {
        what(self.0.lock().as_mut().expect("the stream is open while this handle exists"))
    }

    /// Whether this stream has gone silent, so that the next request needs a new one.
    pub fn is_dead(&self, now: Moment) -> bool {
        self.with(|open| {
            if open.waiting.len() > FEW && now.since(open.looked) < LOOK_EVERY {
                return false;
            }
            open.looked = now;
            let is_dead =
                seems_dead(&mut open.waiting, open.heard, open.round_trip, now) && !open.transfer.is_shared();
            mutate!(open.mutants, is_dead, AsyncSilentConnectionKept => false)
        })
    }

    /// Queues a request. Returns an error if the stream is closed.
    pub fn send(&self, asked: Asked, now: Moment) -> Result<(), ()> {
        self.with(|open| open.send(asked, now))
    }

    /// Records that a frame was received.
    pub fn hear(&self, now: Moment) {
        self.with(|open| open.heard = now);
    }

    /// Delivers a reply to its caller, if the request is still in flight.
    pub fn answer(&self, reply: pb::Reply) {
        let waiting = self.with(|open| {
            let place = open.waiting.iter().position(|waiting| waiting.id == reply.id)?;
            let waiting = open.waiting.remove(place)?;
            // Any other request may have waited for a commit, so it gives only an upper bound.
            let took = open.heard.since(waiting.sent);
            if waiting.is_ping || took < open.round_trip {
                open.round_trip = took;
            }
            if waiting.is_ping {
                open.waiting.retain(|other| !other.is_ping || other.id > waiting.id);
            }
            Some(waiting)
        });
        if let Some(Waiting { waiter, .. }) = waiting {
            let _ = waiter.send(Ok(reply));
        }
    }

    /// Returns whether another request may be added before the next flush, and whether a flush is needed.
    pub fn has_room_and_unsent(&self) -> (bool, bool) {
        self.with(|open| (open.frames.has_room(), open.frames.has_unsent()))
    }

    /// Whether at most one request is in flight.
    pub fn is_alone(&self) -> bool {
        self.with(|open| open.waiting.len() <= 1)
    }

    /// Returns the gRPC channel if frames are waiting for capacity in it.
    fn full_queue(&self) -> Option<mpsc::Sender<Bytes>> {
        self.with(|open| match &open.frames {
            Outlet::Queue { frames, waiting } if !waiting.is_empty() => Some(frames.clone()),
            _ => None,
        })
    }

    /// Sends the buffered frames. Unsent frames stay buffered if the future is dropped. Returns an error if the stream
    /// is closed, and `None` if the stream makes no progress for `patience`.
    pub async fn flush(&self, clock: &Clock, patience: Duration) -> Option<Result<(), ()>> {
        while let Some(frames) = self.full_queue() {
            let Ok(place) = clock.timeout(patience, frames.reserve()).await? else { return Some(Err(())) };
            // Dequeue and send the frame under one lock, so that `send_alone` cannot interleave with the frames of one
            // message.
            self.with(|open| match &mut open.frames {
                Outlet::Queue { waiting, .. } => waiting.pop_front().map(|frame| place.send(frame)),
                #[cfg(not(madsim))]
                Outlet::Direct(_) => None,
            });
        }
        #[cfg(not(madsim))]
        {
            self.flush_directly(clock, patience).await
        }
        #[cfg(madsim)]
        {
            Some(Ok(()))
        }
    }

    #[cfg(not(madsim))]
    async fn flush_directly(&self, clock: &Clock, patience: Duration) -> Option<Result<(), ()>> {
        // tokio runs a task directly after the one that has woken it, so each caller would otherwise get a system call of its own.
        let may_yield = self.with(|open| {
            open.flushes_begun += 1;
            open.waiting.len() > 1 && open.flushes_begun <= YIELDS_MAX
        });
        if may_yield {
            tokio::task::yield_now().await;
        }
        self.with(|open| open.flushes_begun = 0);
        let written =
            || self.with(|open| if let Outlet::Direct(writer) = &open.frames { writer.written() } else { 0 });
        loop {
            let before = written();
            let flushed = std::future::poll_fn(|context| {
                self.with(|open| match &mut open.frames {
                    Outlet::Direct(writer) => writer.poll_flush(context).map_err(drop),
                    Outlet::Queue { .. } => Poll::Ready(Ok(())),
                })
            });
            match clock.within(patience, flushed).await {
                Some(flushed) => return Some(flushed),
                None if written() == before => return None,
                None => {}
            }
        }
    }

    /// Closes the stream and fails every in-flight request with `lost`.
    pub fn close(self, lost: &Lost) {
        let open = self.0.lock().take();
        for Waiting { waiter, .. } in open.into_iter().flat_map(|open| open.waiting) {
            let _ = waiter.send(Err(lost.clone()));
        }
    }
}

/// The incorrect code of this file's mutants.
#[cfg(feature = "mutants")]
mod mutated {
    /// Returns the lowest ID that is not in flight, even if a cancelled request has used it.
    pub(super) fn lowest_free_id(open: &super::Open) -> u64 {
        let is_free = |id: &u64| open.waiting.iter().all(|waiting| waiting.id != *id);
        (1..).find(is_free).unwrap_or(open.last_id + 1)
    }
}
