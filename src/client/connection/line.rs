//! The sending side of an open stream, and the requests under way on it. Callers share it with the connection's task.
//!
//! A request leaves at once if no other is under way: its caller sends it by itself, and the task is only woken for the reply.
//! Several requests go through the task, which sends them together.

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

use super::{Asked, Lost};
#[cfg(not(madsim))]
use crate::env::direct::Writer;
use crate::env::frames::Splitter;
use crate::env::timers::{Clock, Moment};
use crate::mutants::{MutantId, Mutants};
use crate::proto::kv as pb;

/// A stream counts as dead if nothing has arrived for this long since a request that was not answered in time. While
/// other requests still wait on it, the node is more likely busy, and another stream would only add to its work.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// With up to this many requests under way, each new one checks for a dead stream; with more, one per `LOOK_EVERY` does.
const FEW: usize = 256;
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Takes the frames of requests. What does not leave at once waits for [`Opened::flush`], and replies are read meanwhile: a node
/// takes no requests while its replies wait.
pub enum Outlet {
    /// gRPC's own task takes them from the channel.
    Queue { frames: mpsc::Sender<Bytes>, waiting: VecDeque<Bytes> },
    #[cfg(not(madsim))]
    Direct(Writer<OwnedWriteHalf>),
}

impl Outlet {
    /// Takes a frame. Returns an error if the stream is closed.
    fn push(&mut self, frame: Bytes) -> Result<(), ()> {
        match self {
            Self::Queue { frames, waiting } if waiting.is_empty() => match frames.try_send(frame) {
                Err(TrySendError::Full(frame)) => waiting.push_back(frame),
                sent => return sent.map_err(drop),
            },
            Self::Queue { waiting, .. } => waiting.push_back(frame),
            #[cfg(not(madsim))]
            Self::Direct(writer) => writer.push(&frame),
        }
        Ok(())
    }

    /// Whether it should take another request before it is flushed.
    fn has_room(&self) -> bool {
        match self {
            Self::Queue { waiting, .. } => waiting.is_empty(),
            #[cfg(not(madsim))]
            Self::Direct(writer) => writer.has_room(),
        }
    }

    /// Whether frames wait for [`Opened::flush`].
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
            Self::Direct(_) => false, // the next write tells
        }
    }

    /// Writes what the socket takes without waiting. Errors are ignored here: the task meets them when it flushes the rest.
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

/// What is left of a request that was sent on a stream and has no answer yet. Its caller may have gone away, so it does not
/// keep the value.
struct Waiting {
    id: u64,
    waiter: oneshot::Sender<Result<pb::Reply, Lost>>,
    until: Moment,
    sent: Moment,
}

/// Whether the stream seems to be dead. Forgets the requests whose callers have gone, except those after which nothing
/// has arrived: they are the evidence.
fn seems_dead(waiting: &mut VecDeque<Waiting>, heard: Moment, now: Moment) -> bool {
    waiting.retain(|waiting| !waiting.waiter.is_closed() || waiting.sent >= heard);
    let is_in_time = |waiting: &Waiting| waiting.until > now;
    let patience = if waiting.iter().any(is_in_time) { SILENCE_MAX } else { Duration::ZERO };
    let is_silent =
        |lost: &Waiting| !is_in_time(lost) && lost.sent >= heard && now.since(lost.sent) >= patience;
    waiting.iter().any(is_silent)
}

/// An open stream.
struct Open {
    frames: Outlet,
    splitter: Splitter,
    last_id: u64,
    /// In the order in which they were sent. A node answers nearly in that order, so the one that a reply is for is near the
    /// front.
    waiting: VecDeque<Waiting>,
    heard: Moment,
    looked: Moment,
    mutants: Mutants,
}

impl Open {
    fn send(&mut self, Asked { request: mut traced, waiter, until }: Asked, now: Moment) -> Result<(), ()> {
        self.last_id += 1;
        if self.mutants.is(MutantId::AsyncCancelledAnswersAnother) {
            let is_free = |id: &u64| self.waiting.iter().all(|waiting| waiting.id != *id);
            self.last_id = (1..).find(is_free).unwrap_or(self.last_id);
        }
        traced.request.id = self.last_id;
        self.waiting.push_back(Waiting { id: self.last_id, waiter, until, sent: now });
        self.splitter.split(&traced).into_iter().try_for_each(|frame| self.frames.push(frame))
    }
}

/// The stream of a connection, while one is open; see the module.
#[derive(Clone, Default)]
pub struct Line(Arc<Mutex<Option<Open>>>);

/// What is left to the connection's task: to send a request; or with `None`, the rest of one that a caller has sent.
pub type Order = Option<Asked>;

impl Line {
    fn lock(&self) -> MutexGuard<'_, Option<Open>> {
        self.0.lock().expect("nothing panics while it holds the stream")
    }

    /// Begins a stream. It is closed when the returned value is dropped.
    pub fn open(&self, frames: Outlet, now: Moment, mutants: Mutants) -> Opened {
        *self.lock() = Some(Open {
            frames,
            splitter: Splitter::default(),
            last_id: 0,
            waiting: VecDeque::new(),
            heard: now,
            looked: now,
            mutants,
        });
        Opened(self.clone())
    }

    /// Sends a request if no other is under way. Returns what is left to the connection's task.
    pub fn send_alone(&self, asked: Asked, now: Moment) -> Option<Order> {
        let mut line = self.lock();
        let is_alone = |open: &&mut Open| {
            open.waiting.is_empty() && !open.frames.has_unsent() && !open.frames.is_closed()
        };
        let Some(open) = line.as_mut().filter(is_alone) else { return Some(Some(asked)) };
        // If the stream was closed a moment ago, its task is about to see that.
        let _ = open.send(asked, now);
        open.frames.send_at_once();
        open.frames.has_unsent().then_some(None)
    }
}

/// The stream as the connection's task uses it. While it is there, the stream is open.
pub struct Opened(Line);

impl Drop for Opened {
    fn drop(&mut self) {
        let open = self.0.lock().take();
        drop(open); // outside the lock, because this wakes the waiting callers
    }
}

impl Opened {
    fn with<T>(&self, what: impl FnOnce(&mut Open) -> T) -> T {
        what(self.0.lock().as_mut().expect("it is open as long as this is there"))
    }

    /// Whether another stream has to take the next request, because nothing comes on this one any more.
    pub fn is_dead(&self, now: Moment) -> bool {
        self.with(|open| {
            if open.waiting.len() > FEW && now.since(open.looked) < LOOK_EVERY {
                return false;
            }
            open.looked = now;
            let is_dead = seems_dead(&mut open.waiting, open.heard, now);
            is_dead && !open.mutants.is(MutantId::AsyncSilentConnectionKept)
        })
    }

    /// Takes a request. Returns an error if the stream is closed.
    pub fn send(&self, asked: Asked, now: Moment) -> Result<(), ()> {
        self.with(|open| open.send(asked, now))
    }

    /// Notes that something has arrived.
    pub fn hear(&self, now: Moment) {
        self.with(|open| open.heard = now);
    }

    /// Hands a reply to the caller that waits for it, if there is one.
    pub fn answer(&self, reply: pb::Reply) {
        let waiting = self.with(|open| {
            let place = open.waiting.iter().position(|waiting| waiting.id == reply.id)?;
            open.waiting.remove(place)
        });
        if let Some(Waiting { waiter, .. }) = waiting {
            let _ = waiter.send(Ok(reply));
        }
    }

    /// Whether it takes another request before it is flushed, and whether something is to be flushed.
    pub fn has_room_and_unsent(&self) -> (bool, bool) {
        self.with(|open| (open.frames.has_room(), open.frames.has_unsent()))
    }

    /// Whether one request at most is under way.
    pub fn is_alone(&self) -> bool {
        self.with(|open| open.waiting.len() <= 1)
    }

    /// gRPC's channel, if frames wait for room in it.
    fn full_queue(&self) -> Option<mpsc::Sender<Bytes>> {
        self.with(|open| match &open.frames {
            Outlet::Queue { frames, waiting } if !waiting.is_empty() => Some(frames.clone()),
            _ => None,
        })
    }

    /// Sends the frames that wait; if the future is dropped, unsent frames stay queued. Returns an error if the stream
    /// is closed, and `None` if the stream takes nothing for `patience`.
    pub async fn flush(&self, clock: &Clock, patience: Duration) -> Option<Result<(), ()>> {
        while let Some(frames) = self.full_queue() {
            let Ok(place) = clock.timeout(patience, frames.reserve()).await? else { return Some(Err(())) };
            // Takes and sends the frame under one lock, so that `send_alone` cannot come between two frames of one message.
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

    /// Ends the stream. Every request that still waits for its reply fails with `lost`.
    pub fn close(self, lost: &Lost) {
        let open = self.0.lock().take();
        for Waiting { waiter, .. } in open.into_iter().flat_map(|open| open.waiting) {
            let _ = waiter.send(Err(lost.clone()));
        }
    }
}
