//! A client's stream to one node. Replies are matched to requests by ID.
//!
//! A background task owns the stream and shares its sending side with the callers (`line.rs`). The first request opens
//! the stream, and the next request after a failure reopens it. When the stream breaks, every in-flight request fails
//! with an unknown outcome. If a request timed out and nothing has been received since, the stream is presumed dead
//! and the next request opens a new one.
//!
//! One connection attempt continues after its timeout, beside the later ones. So a slow link gets a stream, and a node that
//! returns is reached as soon as without it.
//!
//! The task runs on the runtime that created the connection and stops with that runtime. The client then needs a new
//! [`Connection`].

mod line;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tonic::{Code, Status};

use super::cluster::Cluster;
use crate::context::Context;
use crate::patience::{Path, ROUND_TRIP_FACTOR_MAX, SlowAnswer};
use eraft_base::errors::for_display;
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::NodeId;
use eraft_env::LinkExt as _;
#[cfg(not(madsim))]
use eraft_env::direct::{self, Opened, Session};
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::link::{Channel, Frames, Party, Route};
use eraft_env::timers::{Clock, Moment, Pauses};
use eraft_env::{Env, channel_frames, outgoing};
use eraft_proto::FORMAT_VERSION;
use eraft_proto::kv as pb;
use eraft_proto::kv::kv_client::KvClient;
use line::{Line, Order, Outlet, Transfer};

/// The capacity of the task's request queue. Callers wait while the queue is full.
const QUEUE_CAPACITY: usize = 256;
/// The maximum number of frames queued for a gRPC stream.
const FRAMES_PER_STREAM_MAX: usize = 64;

/// The deadline that marks a request for the members as a ping.
pub(super) const PING_DEADLINE_MS: u64 = 1;

/// A node's role according to its answer to a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
    /// The node has rejected the ping, for example because of its rate limit.
    Unknown,
}

/// The time at which a ping was sent, and its answer with the time of that.
type Ping = (Moment, Option<(Role, Moment)>);

/// The reason why a request has no reply.
#[derive(Clone, Debug)]
pub(super) enum Lost {
    /// The request was never sent.
    NotSent(String),
    /// The request was never sent because the queue stayed full. This does not indicate a problem with the node.
    Crowded,
    /// The request was never sent because it has waited through a pause of this process.
    Paused,
    /// The request was sent. It may have been executed.
    Sent(String),
    /// The request was never sent because no node would accept its size.
    TooLarge(String),
    /// The node rejected this client and executed nothing on this stream.
    TurnedAway(String),
    /// Authentication or authorization failed. Another node may have valid certificates.
    Barred(String),
}

/// A request, and the channel for its reply.
struct Asked {
    request: pb::Request,
    /// See [`CallOptions::pauses`](crate::context::CallOptions::pauses).
    pauses: Option<Pauses>,
    waiter: oneshot::Sender<Result<pb::Reply, Lost>>,
    /// The time at which the caller stops waiting.
    until: Moment,
}

/// Whether a request that was made at `pauses` has waited through a pause of this process, and must not be sent.
pub(super) fn predates_pause(pauses: Option<Pauses>, clock: &Clock) -> bool {
    pauses.is_some_and(|pauses| pauses != clock.pauses())
}

/// A handle on the task that owns the stream.
pub(super) struct Connection {
    node: NodeId,
    address: SocketAddr,
    requests: mpsc::Sender<Order>,
    line: Line,
    /// Whether the task is in the middle of a connection attempt.
    is_opening: Arc<AtomicBool>,
    /// See [`Self::is_down`].
    is_down: Arc<AtomicBool>,
    surroundings: Env,
    /// Locked while a ping is in flight.
    pub last_ping: tokio::sync::Mutex<Option<Ping>>,
    slow_answer: Mutex<SlowAnswer>,
}

impl Connection {
    pub(super) fn new(node: NodeId, address: SocketAddr, context: &Context) -> Self {
        let (options, surroundings) = (&context.options, context.surroundings.clone());
        let (requests, queue) = mpsc::channel(Limit::StreamQueue.of(QUEUE_CAPACITY));
        let from = options.node.map_or(Party::Client(options.number), Party::Node);
        let route = Route { from, to: Party::Node(node), channel: Channel::Client };
        let hello = pb::ClientHello {
            format_version: FORMAT_VERSION,
            cluster_id: options.cluster_id.clone(),
            party: options.number,
            node: options.node.map_or(0, |node| node.0),
            forwards: context.forwards,
            cluster: 0,
        };
        let connect_timeout = Duration::from_millis(options.attempt_ms);
        let mutants = options.mutants;
        let (line, is_opening) = (Line::default(), Arc::new(AtomicBool::new(false)));
        let is_down = Arc::new(AtomicBool::new(false));
        let cluster = context.cluster.clone();
        let task = Task {
            dialer: Arc::new(Dialer { route, address, hello, cluster, surroundings: surroundings.clone() }),
            late: None,
            connect_timeout,
            mutants,
            queue,
            line: line.clone(),
            is_opening: is_opening.clone(),
            is_down: is_down.clone(),
        };
        // Without a runtime no task is started, and the connection behaves as if its task had stopped.
        #[cfg(not(madsim))]
        let can_begin = tokio::runtime::Handle::try_current().is_ok();
        #[cfg(madsim)]
        let can_begin = true;
        if can_begin {
            tokio::spawn(task.run());
        }
        Self {
            node,
            address,
            requests,
            line,
            is_opening,
            is_down,
            surroundings,
            last_ping: Default::default(),
            slow_answer: Mutex::default(),
        }
    }

    /// The ID by which the link hook identifies the node.
    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    /// Whether the task has stopped because its runtime was shut down.
    pub(super) fn has_ended(&self) -> bool {
        self.requests.is_closed()
    }

    /// Whether a connection attempt is in progress. In that case there may be no node at the address.
    pub(super) fn is_opening(&self) -> bool {
        self.is_opening.load(Ordering::Relaxed)
    }

    /// Whether the last stream was closed from the other side, or the last connection attempt failed before its timeout.
    /// Both happen when the node's process has died.
    pub(super) fn is_down(&self) -> bool {
        self.is_down.load(Ordering::Relaxed)
    }

    /// The address of the node.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// See [`Line::begin_transfer`].
    pub(super) fn begin_transfer(&self) -> Option<Transfer> {
        self.line.begin_transfer()
    }

    pub(super) fn path(&self) -> Path {
        self.line.path().unwrap_or_default()
    }

    /// Whether a stream is open, and has been opened or has received something `since` that time.
    pub(super) fn was_alive(&self, since: Moment) -> bool {
        self.line.path().is_some_and(|path| path.heard >= since)
    }

    pub(super) fn slow_answer(&self) -> MutexGuard<'_, SlowAnswer> {
        self.slow_answer.lock()
    }

    pub(super) fn unanswered(&self, waited: Duration) -> Lost {
        Lost::Sent(timed_out(self.address, format!("no answer within {waited:?}")))
    }

    /// Passes `request` to the stream. Returns the future of its reply, and what remains of `left`.
    pub(super) async fn enqueue(
        &self,
        request: pb::Request,
        pauses: Option<Pauses>,
        mut left: Duration,
    ) -> Result<(impl Future<Output = Result<pb::Reply, Lost>> + Send + Unpin + use<>, Duration), Lost> {
        let (waiter, reply) = oneshot::channel();
        let clock = &self.surroundings.clock;
        let now = clock.now();
        let until = now.after(left);
        let ended =
            || Lost::NotSent("the client's background task for this connection has exited".to_owned());
        let queued = match self.line.send_alone(Asked { request, pauses, waiter, until }, now) {
            Some(order) => self.requests.try_send(order),
            None => Ok(()),
        };
        match queued {
            // `None` only asks for a flush of a request that is already buffered. If the queue is full, the task is
            // running and flushes anyway.
            Ok(()) | Err(TrySendError::Full(None) | TrySendError::Closed(None)) => {}
            Err(TrySendError::Closed(_)) => return Err(ended()),
            Err(TrySendError::Full(order)) => {
                let placed = clock.timeout(left, self.requests.send(order)).await.ok_or(Lost::Crowded)?;
                placed.map_err(|_| ended())?;
                left = until.since(clock.now());
            }
        }
        Ok((reply.map(delivered), left))
    }
}

fn delivered(reply: Result<Result<pb::Reply, Lost>, oneshot::error::RecvError>) -> Result<pb::Reply, Lost> {
    reply.unwrap_or_else(|_| {
        Err(Lost::Sent("the client's background task for this connection has exited".to_owned()))
    })
}

/// Classifies the status with which a node rejected a stream.
fn refused(status: &Status) -> Lost {
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => Lost::Barred(status.message().to_owned()),
        _ => Lost::NotSent(for_display(status.message()).into_owned()),
    }
}

/// Returns the reason for a timeout at `address`: an unfinished DNS lookup if there is one, and `otherwise` if not.
#[cfg_attr(madsim, allow(unused_variables, reason = "the simulated network has no host names"))]
fn timed_out(address: SocketAddr, otherwise: String) -> String {
    #[cfg(not(madsim))]
    if eraft_env::names::is_lookup_pending(address) {
        return "cannot connect: the DNS lookup has not finished".to_owned();
    }
    otherwise
}

/// An open stream.
struct Stream {
    frames: Outlet,
    replies: Frames,
    /// The reason for rejecting this client, if the node sent one.
    turned_away: Arc<OnceLock<String>>,
    /// The time that it took to open the stream.
    handshake: Duration,
}

/// Opens streams to one node.
struct Dialer {
    route: Route,
    address: SocketAddr,
    hello: pb::ClientHello,
    cluster: Arc<Cluster>,
    surroundings: Env,
}

/// A connection attempt that continues after its timeout. It yields `None` if it fails.
type LateAttempt = Option<BoxFuture<'static, Option<Stream>>>;

/// Resolves if there is a `late` attempt and it succeeds. Cancel safe.
async fn late_stream(late: &mut LateAttempt) -> Stream {
    if let Some(attempt) = late {
        let stream = attempt.await;
        *late = None;
        if let Some(stream) = stream {
            return stream;
        }
    }
    std::future::pending().await
}

struct Task {
    dialer: Arc<Dialer>,
    late: LateAttempt,
    connect_timeout: Duration,
    mutants: Mutants,
    queue: mpsc::Receiver<Order>,
    line: Line,
    is_opening: Arc<AtomicBool>,
    is_down: Arc<AtomicBool>,
}

impl Dialer {
    async fn open(&self) -> Result<Stream, Lost> {
        #[cfg(not(madsim))]
        if self.surroundings.link.is_plain()
            && let Some(stream) = self.open_directly().await?
        {
            return Ok(stream);
        }
        let (frames, receiver) = mpsc::channel::<Bytes>(Limit::StreamQueue.of(FRAMES_PER_STREAM_MAX));
        let link = self.surroundings.link.clone();
        let hello = self.hello();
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
        let replies = opening.boxed().await?.into_inner();
        let outlet = Outlet::Queue { frames, waiting: VecDeque::new() };
        Ok(self.stream(outlet, replies.map(|frame| frame.map(|frame| frame.payload))))
    }

    /// Opens a direct stream. Returns `None` if the caller should fall back to gRPC.
    #[cfg(not(madsim))]
    async fn open_directly(&self) -> Result<Option<Stream>, Lost> {
        match direct::open(&self.surroundings.link, self.address).await {
            Ok(Opened::Unknown) => Ok(None),
            // Some gRPC proxies close a connection that does not start with the HTTP/2 preface.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => Ok(None),
            Err(error) => Err(Lost::NotSent(format!("cannot connect: {error}"))),
            Ok(Opened::Refused(status)) => Err(refused(&status)),
            Ok(Opened::Session(Session { mut requests, replies })) => {
                for frame in self.hello() {
                    requests.push(&frame);
                }
                Ok(Some(self.stream(Outlet::Direct(requests), replies)))
            }
        }
    }

    /// The first frames of a stream. The client may have learned its cluster's ID since the last stream.
    fn hello(&self) -> Vec<Bytes> {
        Splitter::default().split(&pb::ClientHello { cluster: self.cluster.id(), ..self.hello.clone() })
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
        Stream { frames, replies, turned_away, handshake: Duration::ZERO }
    }
}

impl Task {
    async fn run(mut self) {
        let mut next = None;
        loop {
            let first = match next.take() {
                Some(first) => first,
                None => tokio::select! {
                    biased;
                    order = self.queue.recv() => match order {
                        Some(Some(asked)) => asked,
                        Some(None) => continue, // a flush for a stream that has since closed
                        None => return,
                    },
                    stream = late_stream(&mut self.late) => {
                        self.is_down.store(false, Ordering::Relaxed);
                        next = self.converse(None, stream).await;
                        continue;
                    }
                },
            };
            self.is_opening.store(true, Ordering::Relaxed);
            let timeout_at = self.dialer.surroundings.clock.now().after(self.connect_timeout);
            let opened = self.open().await;
            let is_down =
                matches!(opened, Err(Lost::NotSent(_))) && self.dialer.surroundings.clock.now() < timeout_at;
            self.is_down.store(is_down, Ordering::Relaxed);
            self.is_opening.store(false, Ordering::Relaxed);
            match opened {
                Ok(stream) => next = self.converse(Some(first), stream).await,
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

    /// Makes a connection attempt, unless a late one succeeds first.
    async fn open(&mut self) -> Result<Stream, Lost> {
        let dialer = self.dialer.clone();
        let clock = dialer.surroundings.clock.clone();
        let began = clock.now();
        let mut attempt = Box::pin(async move {
            let stream = dialer.open().await?;
            Ok(Stream { handshake: dialer.surroundings.clock.now().since(began), ..stream })
        });
        let opened = tokio::select! {
            biased;
            opened = &mut attempt => Some(opened),
            stream = late_stream(&mut self.late) => Some(Ok(stream)),
            () = clock.sleep(self.connect_timeout) => None,
        };
        if let Some(opened) = opened {
            self.late = None;
            return opened;
        }
        if mutate!(self.mutants, self.late.is_none(), ClientAttemptTimeoutFixed => false) {
            let within = self.connect_timeout.saturating_mul(ROUND_TRIP_FACTOR_MAX);
            self.late = Some(Box::pin(async move { clock.within(within, attempt).await?.ok() }));
        }
        Err(Lost::NotSent(timed_out(self.dialer.address, "the connection attempt timed out".to_owned())))
    }

    /// Converts the result of a send or flush into the reason for closing the stream, if it failed.
    async fn check(
        &mut self,
        sent: Option<Result<(), ()>>,
        is_alone: bool,
        replies: &mut Frames,
    ) -> Result<(), String> {
        if sent == Some(Err(())) {
            self.is_down.store(true, Ordering::Relaxed);
        }
        match sent {
            Some(Ok(())) => Ok(()),
            // The node closed the stream, and its reason, such as a cluster ID mismatch, should arrive next. With
            // several requests in flight, the next message could be a reply instead.
            Some(Err(())) if is_alone => Err(
                match self.dialer.surroundings.clock.timeout(self.connect_timeout, replies.next()).await {
                    Some(Some(Err(reason))) => reason,
                    _ => "the node closed the stream".to_owned(),
                },
            ),
            Some(Err(())) => Err("the node closed the stream".to_owned()),
            // The write is stalled. The callers time out at their own deadlines.
            None if self.line.has_transfer() => Ok(()),
            None => Err("sending timed out because the node is not reading from the connection".to_owned()),
        }
    }

    /// Sends requests and delivers replies until the stream breaks or the client is dropped. Returns a request that
    /// must be sent on a new stream, if there is one.
    async fn converse(
        &mut self,
        mut next: Option<Asked>,
        Stream { frames, mut replies, turned_away, handshake }: Stream,
    ) -> Option<Asked> {
        let clock = self.dialer.surroundings.clock.clone();
        let line = self.line.open(frames, clock.now(), handshake, self.mutants);
        let mut joiner = Joiner::default();
        let reason = loop {
            // A node closes a stream that stays silent through a long pause. So a pause after this check delays no request for long.
            if let Some(asked) = next.take_if(|asked| predates_pause(asked.pauses, &clock)) {
                let _ = asked.waiter.send(Err(Lost::Paused));
            }
            // Skip a request whose caller stopped waiting before it was sent.
            if let Some(asked) = next.take().filter(|asked| !asked.waiter.is_closed()) {
                let now = clock.now();
                if line.is_dead(now) {
                    next = Some(asked);
                    break "the node has stopped responding on this connection".to_owned();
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
                    if !matches!(reply, Some(Ok(_))) {
                        self.is_down.store(true, Ordering::Relaxed);
                    }
                    let reply = match reply {
                        Some(Ok(frame)) => joiner.join(frame),
                        Some(Err(reason)) => break reason,
                        None => break "the node closed the stream".to_owned(),
                    };
                    match reply.map(|reply| reply.map(pb::Reply::decode)) {
                        Ok(None) => {}
                        Ok(Some(Ok(reply))) => match self.dialer.cluster.check(&reply) {
                            Ok(()) => line.answer(reply),
                            Err(reason) => break reason,
                        },
                        Ok(Some(Err(error))) => break format!("cannot decode the node's reply: {error}"),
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
                // Requests that were queued together are sent in one write. Replies must be read during the flush,
                // because the node stops reading requests while its replies are blocked.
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
