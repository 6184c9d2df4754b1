//! One client stream to one node. Requests go out, and replies are matched by id.
//!
//! A task owns the stream, and shares its sending side with the callers (`line.rs`). It opens with the first request and, after
//! a failure, with the next one. When the stream breaks, every request on it ends with the error that it was sent and has no
//! answer. A stream may be dead if a request was not answered in time and nothing has arrived since. Then the next request opens
//! another.
//!
//! The task lives in the runtime in which it was started, and ends with that. Then the next request needs another
//! [`Connection`].

mod line;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use prost::Message as _;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tonic::{Code, Status};

use super::ClientOptions;
#[cfg(not(madsim))]
use crate::env::direct::{self, Opened, Session};
use crate::env::frames::{Joiner, Splitter};
use crate::env::link::{Channel, Frames, Party, Route};
use crate::env::timers::Moment;
use crate::env::trace::Traced;
use crate::env::{Surroundings, channel_frames, outgoing};
use crate::mutants::{MutantId, Mutants};
use crate::proto::kv as pb;
use crate::proto::kv::kv_client::KvClient;
use crate::replica::FORMAT_VERSION;
use crate::types::NodeId;
use line::{Line, Order, Outlet};

/// The most requests that wait for the connection's task. The callers of further ones wait for a place.
const QUEUE_CAPACITY: usize = 256;
/// The most frames that wait for the stream.
const FRAMES_PER_STREAM_MAX: usize = 64;

/// The reason why a request has no reply.
#[derive(Clone, Debug)]
pub(super) enum Lost {
    /// The request was never sent.
    NotSent(String),
    /// The same, because too many others wait for the connection. That says nothing of the node.
    Crowded,
    /// The request was sent. It may have been executed.
    Sent(String),
    /// The node refuses this client, and has taken nothing on this stream. Or no node takes such a request.
    TurnedAway(String),
    /// The node and this client do not trust each other. Another node may have better certificates.
    Barred(String),
}

/// A request, and the channel for its reply.
struct Asked {
    request: Traced,
    waiter: oneshot::Sender<Result<pb::Reply, Lost>>,
    /// The time at which the caller stops waiting.
    until: Moment,
}

/// A handle on the task that owns the stream.
pub(super) struct Connection {
    node: NodeId,
    address: SocketAddr,
    requests: mpsc::Sender<Order>,
    line: Line,
    /// Whether its task is waiting for the node to answer an attempt to connect.
    is_opening: Arc<AtomicBool>,
    surroundings: Surroundings,
    mutants: Mutants,
}

impl Connection {
    pub(super) fn new(
        node: NodeId,
        address: SocketAddr,
        options: &ClientOptions,
        surroundings: Surroundings,
    ) -> Self {
        let (requests, queue) = mpsc::channel(QUEUE_CAPACITY);
        let from = options.node.map_or(Party::Client(options.number), Party::Node);
        let route = Route { from, to: Party::Node(node), channel: Channel::Client };
        let hello = pb::ClientHello {
            format_version: FORMAT_VERSION,
            cluster_id: options.cluster_id.clone(),
            party: options.number,
            node: options.node.map_or(0, |node| node.0),
        };
        let connect_timeout = Duration::from_millis(options.attempt_ms);
        let mutants = options.mutants;
        let (line, is_opening) = (Line::default(), Arc::new(AtomicBool::new(false)));
        let task = Task {
            route,
            address,
            hello,
            connect_timeout,
            surroundings: surroundings.clone(),
            mutants,
            queue,
            line: line.clone(),
            is_opening: is_opening.clone(),
        };
        // Without a runtime there is no task, as if it had ended.
        #[cfg(not(madsim))]
        let can_begin = tokio::runtime::Handle::try_current().is_ok();
        #[cfg(madsim)]
        let can_begin = true;
        if can_begin {
            tokio::spawn(task.run());
        }
        Self { node, address, requests, line, is_opening, surroundings, mutants }
    }

    /// The node, as the link hook knows it.
    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    /// Whether the task has ended, with the runtime in which it was started.
    pub(super) fn has_ended(&self) -> bool {
        self.requests.is_closed()
    }

    /// Whether the node has yet to answer an attempt to connect. There may be no node at the address.
    pub(super) fn is_opening(&self) -> bool {
        self.is_opening.load(Ordering::Relaxed)
    }

    /// The address of the node.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends `request` and waits for its reply, at most for `left`.
    pub(super) async fn call(&self, request: Traced, mut left: Duration) -> Result<pb::Reply, Lost> {
        let (waiter, reply) = oneshot::channel();
        let clock = &self.surroundings.clock;
        let now = clock.now();
        let until = now.after(left);
        let ended = || Lost::NotSent("the connection's task ended".to_owned());
        let queued = match self.line.send_alone(Asked { request, waiter, until }, now) {
            Some(order) => self.requests.try_send(order),
            None => Ok(()),
        };
        match queued {
            // `None`: the request was sent already. A task whose queue is full is awake, and flushes the rest anyway.
            Ok(()) | Err(TrySendError::Full(None) | TrySendError::Closed(None)) => {}
            Err(TrySendError::Closed(_)) => return Err(ended()),
            Err(TrySendError::Full(order)) => {
                let placed = clock.timeout(left, self.requests.send(order)).await.ok_or(Lost::Crowded)?;
                placed.map_err(|_| ended())?;
                left = until.since(clock.now());
            }
        }
        let answered = if self.mutants.is(MutantId::AsyncDeadlineWithoutTimer) {
            Some(reply.await)
        } else {
            clock.within(left, reply).await
        };
        match answered {
            Some(Ok(reply)) => reply,
            Some(Err(_)) => Err(Lost::Sent("the connection's task ended".to_owned())),
            None => Err(Lost::Sent(format!("no answer within {left:?}"))),
        }
    }
}

/// What the status of a stream that was not opened means.
fn refused(status: &Status) -> Lost {
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => Lost::Barred(status.message().to_owned()),
        _ => Lost::NotSent(status.message().to_owned()),
    }
}

/// An open stream.
struct Stream {
    frames: Outlet,
    replies: Frames,
    /// The reason why the node refuses this client, if it has said so.
    turned_away: Arc<OnceLock<String>>,
}

struct Task {
    route: Route,
    address: SocketAddr,
    hello: pb::ClientHello,
    connect_timeout: Duration,
    surroundings: Surroundings,
    mutants: Mutants,
    queue: mpsc::Receiver<Order>,
    line: Line,
    is_opening: Arc<AtomicBool>,
}

impl Task {
    async fn run(mut self) {
        let mut next = None;
        loop {
            let first = match next.take() {
                Some(first) => first,
                None => match self.queue.recv().await {
                    Some(Some(asked)) => asked,
                    Some(None) => continue, // the stream on which it was sent has ended
                    None => return,
                },
            };
            self.is_opening.store(true, Ordering::Relaxed);
            let opened = self.open().await;
            self.is_opening.store(false, Ordering::Relaxed);
            match opened {
                Ok(stream) => next = self.converse(first, stream).await,
                Err(lost) => {
                    let _ = first.waiter.send(Err(lost.clone()));
                    while let Ok(order) = self.queue.try_recv() {
                        if let Some(asked) = order {
                            let _ = asked.waiter.send(Err(lost.clone()));
                        }
                    }
                }
            }
        }
    }

    async fn open(&self) -> Result<Stream, Lost> {
        #[cfg(not(madsim))]
        if self.surroundings.link.is_plain()
            && let Some(stream) = self.open_directly().await?
        {
            return Ok(stream);
        }
        let (frames, receiver) = mpsc::channel::<Bytes>(FRAMES_PER_STREAM_MAX);
        let link = self.surroundings.link.clone();
        let hello = Splitter::default().split(&self.hello);
        let outbound = link.outbound(self.route, channel_frames(receiver));
        let outbound = outgoing(hello, outbound, |payload| pb::Frame { payload });
        let (permitted, dialing) = (link.connect(self.route), link.dial(self.address));
        let opening = async move {
            permitted.await.map_err(Lost::NotSent)?;
            let channel = dialing.await.map_err(|error| match error.is_barred {
                true => Lost::Barred(error.reason),
                false => Lost::NotSent(format!("cannot connect: {}", error.reason)),
            })?;
            KvClient::new(channel).session(outbound).await.map_err(|status| refused(&status))
        };
        let opened = self.surroundings.clock.timeout(self.connect_timeout, opening).await;
        let late = || Lost::NotSent("no answer to the attempt to connect".to_owned());
        let replies = opened.ok_or_else(late)??.into_inner();
        let outlet = Outlet::Queue { frames, waiting: VecDeque::new() };
        Ok(self.stream(outlet, replies.map(|frame| frame.map(|frame| frame.payload))))
    }

    /// Opens a stream without HTTP/2. Returns `None` if the node does not know such streams.
    #[cfg(not(madsim))]
    async fn open_directly(&self) -> Result<Option<Stream>, Lost> {
        let Surroundings { clock, link, .. } = &self.surroundings;
        let opened = clock.timeout(self.connect_timeout, direct::open(link, self.address)).await;
        let opened = opened.ok_or_else(|| Lost::NotSent("no answer to the attempt to connect".to_owned()))?;
        match opened.map_err(|error| Lost::NotSent(format!("cannot connect: {error}")))? {
            Opened::Unknown => Ok(None),
            Opened::Refused(status) => Err(refused(&status)),
            Opened::Session(Session { mut requests, replies }) => {
                for frame in Splitter::default().split(&self.hello) {
                    requests.push(&frame);
                }
                Ok(Some(self.stream(Outlet::Direct(requests), replies)))
            }
        }
    }

    fn stream(
        &self,
        frames: Outlet,
        replies: impl futures_util::Stream<Item = Result<Bytes, Status>> + Send + 'static,
    ) -> Stream {
        let turned_away = Arc::new(OnceLock::new());
        let refusal = turned_away.clone();
        let replies = replies.map(move |frame| match frame {
            Ok(frame) => Ok(frame),
            Err(status) => {
                if status.code() == Code::FailedPrecondition {
                    let _ = refusal.set(status.message().to_owned());
                }
                Err(status.message().to_owned())
            }
        });
        let replies = self.surroundings.link.inbound(self.route.back(), replies.boxed());
        Stream { frames, replies, turned_away }
    }

    /// Returns why frames were not `sent`, if they were not.
    async fn check(
        &self,
        sent: Option<Result<(), ()>>,
        is_alone: bool,
        replies: &mut Frames,
    ) -> Result<(), String> {
        match sent {
            Some(Ok(())) => Ok(()),
            // The node has closed the stream, and the reason, such as another cluster, is about to arrive. Any other
            // message is for an earlier request.
            Some(Err(())) if is_alone => {
                Err(match self.surroundings.clock.timeout(self.connect_timeout, replies.next()).await {
                    Some(Some(Err(reason))) => reason,
                    _ => "the node closed the stream".to_owned(),
                })
            }
            Some(Err(())) => Err("the node closed the stream".to_owned()),
            // The stream takes nothing. The callers give up at their own deadlines.
            None => Err("the node does not read its stream".to_owned()),
        }
    }

    /// Sends requests and passes on replies until the stream breaks or the client is dropped. Returns a request that
    /// has to go out on another stream.
    async fn converse(
        &mut self,
        first: Asked,
        Stream { frames, mut replies, turned_away }: Stream,
    ) -> Option<Asked> {
        let clock = self.surroundings.clock.clone();
        let line = self.line.open(frames, clock.now(), self.mutants);
        let mut joiner = Joiner::default();
        let mut next = Some(first);
        let reason = loop {
            // Skips a request whose caller gave up before it was sent.
            if let Some(asked) = next.take().filter(|asked| !asked.waiter.is_closed()) {
                let now = clock.now();
                if line.is_dead(now) {
                    next = Some(asked);
                    break "the node has stopped answering on its stream".to_owned();
                }
                let sent = line.send(asked, now);
                if let Err(reason) = self.check(Some(sent), line.is_alone(), &mut replies).await {
                    break reason;
                }
            }
            let (has_room, has_unsent) = line.has_room_and_unsent();
            tokio::select! {
                biased;
                reply = replies.next() => {
                    line.hear(clock.now());
                    let reply = match reply {
                        Some(Ok(frame)) => joiner.join(frame),
                        Some(Err(reason)) => break reason,
                        None => break "the node closed the stream".to_owned(),
                    };
                    match reply.map(|reply| reply.map(pb::Reply::decode)) {
                        Ok(None) => {}
                        Ok(Some(Ok(reply))) => line.answer(reply),
                        Ok(Some(Err(error))) => break format!("a reply that does not decode: {error}"),
                        Err(reason) => break reason,
                    }
                }
                order = self.queue.recv(), if has_room => match order {
                    Some(order) => next = order,
                    None => {
                        let _ = line.flush(&clock, self.connect_timeout).await;
                        return None;
                    }
                },
                // Requests that came together leave together. Replies are read meanwhile: the node takes no requests
                // while its replies wait.
                sent = line.flush(&clock, self.connect_timeout), if has_unsent => {
                    if let Err(reason) = self.check(sent, line.is_alone(), &mut replies).await {
                        break reason;
                    }
                }
            }
        };
        line.close(&match turned_away.get() {
            Some(detail) => Lost::TurnedAway(detail.clone()),
            None => Lost::Sent(reason),
        });
        next
    }
}

#[cfg(all(test, not(madsim)))]
mod tests;
