//! Peer transport: one long-lived stream per pair and direction, which carries batches of Raft messages. It uses plain
//! TCP without TLS, and gRPC otherwise.
//!
//! - The queue to a peer is bounded and never blocks: overflow is dropped, and Raft retransmits it. A dead peer costs
//!   one connection attempt per backoff interval (eRaft spun at 90% of a core: B5).
//! - A stream is opened when there is something to send, and reopened with jittered backoff when it breaks or is
//!   suspected dead. It is suspected dead if requests or lone probes got no response for `peer_silence_ms`, or if the peer reopened
//!   its own stream, as it does when it gets no responses, and has not responded since. Other messages from the peer
//!   prove nothing, because they arrive on the peer's stream.
//! - The first frame names the cluster, the sender and the receiver. A node rejects a stream that is not meant for it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tonic::Status;

use crate::replica::condition::Condition;
use crate::replica::identity::Identity;
use crate::replica::membership::core::StreamEnd;
use crate::replica::membership::core::inputs::{Dial, StreamEnded, Unreachable};
use crate::replica::membership::membership_state::MembershipState;
use crate::replica::options::{Options, ms};
use eraft_base::limits::Limit;
use eraft_base::types::NodeId;
use eraft_env::LinkExt as _;
use eraft_env::buggify::Point;
use eraft_env::frames::Splitter;
use eraft_env::link::{Channel, Party, Route};
use eraft_env::random::Site;
use eraft_env::timers::Moment;
use eraft_env::{Env, channel_frames, outgoing, spawn};
use eraft_proto::raft as pb;
use eraft_proto::raft::raft_client::RaftClient;
use eraft_raft::{Body, Message};

#[cfg(not(madsim))]
use tokio::net::tcp::OwnedWriteHalf;

#[cfg(not(madsim))]
use eraft_env::direct::{self, Opened, Session, Writer};

/// The most messages in one frame.
const MESSAGES_PER_FRAME_MAX: usize = 128;

/// The largest part of a batch. Each part shows the peer that its leader is alive, so one must take less than an election timeout.
const PART_BYTES_MAX: usize = 32 << 10;

/// Another process stands for this node if peers have turned it away for as long as this many silences.
const TURNED_AWAY_SILENCES: u64 = 2;

/// The most frames that wait for a stream to take them. Further messages wait in the peer's queue.
const FRAMES_PER_STREAM_MAX: usize = 8;

/// The sending side of all peers' streams.
pub struct Transport {
    peers: BTreeMap<NodeId, Peer>,
    id: NodeId,
    membership_state: Arc<MembershipState>,
    condition: Arc<Condition>,
    options: Options,
    surroundings: Env,
}

struct Peer {
    /// `None` asks for a batch even if it has no messages.
    queue: mpsc::Sender<Option<Message>>,
    signs: Arc<Signs>,
}

/// Signs of whether the stream to a peer works, taken from the peer's messages. Times are microseconds of this node's
/// clock.
#[derive(Default)]
struct Signs {
    /// The time when the peer last answered a request.
    answered_us: AtomicU64,
    /// The time when the peer last opened its stream to this node.
    opened_us: AtomicU64,
    /// The peer has said that this node is not a member any more.
    removed: AtomicBool,
}

impl Signs {
    fn answered(&self) -> Moment {
        Moment(Duration::from_micros(self.answered_us.load(Ordering::Relaxed)))
    }

    fn opened(&self) -> Moment {
        Moment(Duration::from_micros(self.opened_us.load(Ordering::Relaxed)))
    }
}

impl Transport {
    /// Starts one task per peer; they end when the transport is dropped.
    pub fn start(
        identity: &Identity,
        membership_state: &Arc<MembershipState>,
        condition: &Arc<Condition>,
        options: &Options,
        surroundings: &Env,
    ) -> Self {
        let mut transport = Self {
            peers: BTreeMap::new(),
            id: identity.id,
            membership_state: membership_state.clone(),
            condition: condition.clone(),
            options: options.clone(),
            surroundings: surroundings.clone(),
        };
        for (to, address) in identity.nodes.iter().filter(|(node, _)| **node != identity.id) {
            transport.reach(*to, *address);
        }
        transport
    }

    /// Adds the peer `to` at `address`, unless it is one already.
    pub fn reach(&mut self, to: NodeId, address: SocketAddr) {
        if self.peers.contains_key(&to) {
            return;
        }
        let (sender, queue) = mpsc::channel(self.options.peer_queue_capacity);
        let signs = Arc::<Signs>::default();
        let outbound = Outbound {
            membership_state: self.membership_state.clone(),
            condition: self.condition.clone(),
            to,
            route: Route { from: Party::Node(self.id), to: Party::Node(to), channel: Channel::Peer },
            address,
            options: self.options.clone(),
            jitter: self.surroundings.draws.site("reconnect", to.0),
            surroundings: self.surroundings.clone(),
            signs: signs.clone(),
            dialed: address,
            opened: None,
            hung_up: false,
            queue,
        };
        spawn(outbound.run());
        self.peers.insert(to, Peer { queue: sender, signs });
    }

    /// Removes the peer `node` and ends its stream.
    pub fn part_with(&mut self, node: NodeId) {
        self.peers.remove(&node);
        self.condition.round_trips.forget(node);
    }

    /// Whether a peer has reported that this node was removed from the group.
    pub fn is_removed(&self) -> bool {
        self.peers.values().any(|peer| peer.signs.removed.load(Ordering::Relaxed))
    }

    /// Queues `message` for `to`. Returns false if the queue is full or there is no such peer; then the message is
    /// lost.
    pub fn send(&self, to: NodeId, mut message: Message) -> bool {
        let Some(peer) = self.peers.get(&to) else { return false };
        if self.surroundings.buggify.forces(Point::FullPeerQueue) {
            return false;
        }
        if let Body::Append { entries, .. } = &mut message.body
            && entries.len() > 1
            && self.surroundings.buggify.forces(Point::ShortAppend)
        {
            entries.truncate(1);
        }
        peer.queue.try_send(Some(message)).is_ok()
    }

    /// Queues a batch for `to` that need not have any message.
    pub fn send_empty_batch(&self, to: NodeId) {
        if let Some(peer) = self.peers.get(&to) {
            let _ = peer.queue.try_send(None);
        }
    }

    /// Notes that `peer` has answered a request, so the stream to it works.
    pub fn answered(&self, peer: NodeId) {
        if let Some(peer) = self.peers.get(&peer) {
            peer.signs.answered_us.store(micros(self.surroundings.clock.now()), Ordering::Relaxed);
        }
    }

    /// Notes that `peer` has opened its stream to this node.
    pub fn peer_opened(&self, peer: NodeId) {
        if let Some(peer) = self.peers.get(&peer) {
            peer.signs.opened_us.store(micros(self.surroundings.clock.now()), Ordering::Relaxed);
        }
    }
}

/// Returns why the peer has ended the stream, given the first item of its answers. It sends no real answers on this stream.
fn why(ended: Option<Result<Bytes, Status>>) -> String {
    let status = ended.and_then(Result::err);
    status.map_or_else(|| "closed by the peer".to_owned(), |status| status.message().to_owned())
}

fn is_pre_vote(message: &Message) -> bool {
    matches!(message.body, Body::PreVote { .. })
}

fn micros(moment: Moment) -> u64 {
    u64::try_from(moment.0.as_micros()).unwrap_or(u64::MAX)
}

/// Takes the frames for a peer.
enum Outlet {
    /// gRPC's own task takes them from there.
    Queue(mpsc::Sender<Bytes>),
    #[cfg(not(madsim))]
    Direct(Writer<OwnedWriteHalf>),
}

impl Outlet {
    async fn send(&mut self, frame: Bytes) -> Result<(), &'static str> {
        let sent = match self {
            Self::Queue(frames) => frames.send(frame).await.is_ok(),
            #[cfg(not(madsim))]
            Self::Direct(writer) => {
                writer.push_shared(frame);
                std::future::poll_fn(|context| writer.poll_flush(context)).await.is_ok()
            }
        };
        if sent { Ok(()) } else { Err("the stream failed") }
    }
}

/// The stream of answers stays empty. Its end says why the peer has closed it.
type Answers = BoxStream<'static, Result<Bytes, Status>>;

/// The task that sends the messages to one peer.
struct Outbound {
    membership_state: Arc<MembershipState>,
    condition: Arc<Condition>,
    to: NodeId,
    route: Route,
    address: SocketAddr,
    options: Options,
    surroundings: Env,
    jitter: Site,
    signs: Arc<Signs>,
    /// The address to which the last stream was opened.
    dialed: SocketAddr,
    /// The time when the last stream opened, if it did.
    opened: Option<Moment>,
    /// The peer has hung up on a stream directly on TCP. It may be of a version that does not know these, so the next one is over
    /// gRPC.
    hung_up: bool,
    queue: mpsc::Receiver<Option<Message>>,
}

impl Outbound {
    async fn run(mut self) {
        let (backoff_min, backoff_max) = self.options.reconnect_backoff_ms;
        let mut backoff_ms = backoff_min;
        let mut redials_until = Moment::default();
        // When the attempt at the configured address began, if the current one is its sequel at the recorded address.
        let mut round_started = None;
        loop {
            // A stream is opened only when there is a message to send, so an unused peer costs nothing. A node without a leader sends
            // one per election timeout, which is too rare for the grace period of `core/claims.rs`, so it also connects in between.
            let mut first = None;
            let redials = round_started.is_some() || self.surroundings.clock.now() < redials_until;
            if !redials || self.queue.is_closed() {
                let Some(message) = self.queue.recv().await else { return };
                first = message;
            }
            let started = self.surroundings.clock.now();
            let next_election = ms(self.options.election_timeout_ms.1);
            if first.as_ref().is_some_and(is_pre_vote) {
                redials_until = started.after(next_election);
            }
            let is_rejected = match self.stream(first).await {
                Ok(()) => return,
                Err(error) => {
                    self.condition.traffic().entry(self.to).or_default().failures += 1;
                    let end = self.membership_state.step(StreamEnded {
                        reason: &error,
                        now: self.surroundings.clock.now(),
                        patience: ms(TURNED_AWAY_SILENCES * self.options.peer_silence_ms),
                    });
                    if end == StreamEnd::Removed {
                        self.signs.removed.store(true, Ordering::Relaxed);
                    }
                    tracing::debug!(
                        target: "eraft::replica::transport",
                        from = %self.membership_state.id(), to = %self.to, error,
                        "peer stream ended"
                    );
                    end != StreamEnd::Broken
                }
            };
            // The backoff starts again after a stream that held for a while, even if the peer did not answer in time.
            // What is queued during a pause is lost. If the answers of both sides were lost that way, each would find
            // the other silent for ever.
            let now = self.surroundings.clock.now();
            let is_good = now.since(started) > ms(backoff_max.min(self.options.peer_silence_ms));
            // A stream that closes immediately was rejected: another node has the peer's address, so try the peer's
            // other address. If a direct stream was closed, first try gRPC at the same address.
            let opened = self.opened.take();
            // A peer that accepts a stream and never answers may have been recovered without this node.
            if opened.is_some_and(|opened| self.signs.answered() <= opened) {
                self.membership_state.check_silent_peer(
                    (self.to, self.dialed),
                    &self.surroundings,
                    &self.options,
                );
            }
            let has_held = opened.is_some_and(|opened| now.since(opened) >= ms(backoff_min));
            if !has_held && !self.hung_up {
                self.membership_state.step(Unreachable(self.to));
            }
            // Both addresses share one pause. Otherwise a wrong list would halve the rate of attempts at the right one, and the peer's
            // grace period could pass between two of them.
            let has_other_address = self.membership_state.way_to(self.to, self.address) != self.address;
            if !has_held && has_other_address && self.dialed == self.address && round_started.is_none() {
                round_started = Some(started);
                continue;
            }
            let started = round_started.take().unwrap_or(started);
            // A stream that the peer accepted was broken by the network. Longer pauses would only cause elections.
            let is_good = is_good || (has_held && !is_rejected);
            backoff_ms = if is_good { backoff_min } else { backoff_max.min(backoff_ms * 2) };
            let pause_ms = self.jitter.next().between(backoff_ms / 2, backoff_ms);
            // An attempt that has timed out counts toward the pause, so that the peer is tried at least once per `backoff_max`.
            let paused_since = if opened.is_some() { now } else { started };
            self.surroundings.clock.sleep_until(paused_since.after(ms(pause_ms))).await;
            while let Ok(outdated) = self.queue.try_recv() {
                if outdated.as_ref().is_some_and(is_pre_vote) {
                    redials_until = self.surroundings.clock.now().after(next_election);
                }
            }
            if opened.is_some() {
                redials_until = Moment::default();
            }
        }
    }

    /// Returns the address at which the peer is tried next. Fails if this node must keep away from the recorded ones.
    async fn find_peer(&self) -> Result<SocketAddr, String> {
        let next = self.membership_state.way_to(self.to, self.address);
        let dial = Dial { peer: self.to, configured: self.address, next };
        let address = self.membership_state.decide(dial, &self.surroundings, &self.options).await;
        address.map_err(|rejection| rejection.to_string())
    }

    /// Opens a stream that begins with `hello`.
    async fn open(&mut self, hello: Vec<Bytes>) -> Result<(Outlet, Answers), String> {
        let link = self.surroundings.link.clone();
        let address = self.find_peer().await?;
        self.dialed = address;
        #[cfg(not(madsim))]
        if link.is_plain()
            && let Some(opened) = self.open_directly(address, &hello).await?
        {
            return Ok(opened);
        }
        let (frames, receiver) = mpsc::channel::<Bytes>(Limit::StreamQueue.of(FRAMES_PER_STREAM_MAX));
        let outbound = link.outbound(self.route, channel_frames(receiver));
        let outbound = outgoing(hello, outbound, |payload| pb::Frame { payload });
        let (permitted, dialing) = (link.connect(self.route), link.dial(address));
        let opening = async move {
            permitted.await?;
            let channel = dialing.await?;
            RaftClient::new(channel).messages(outbound).await.map_err(|error| error.to_string())
        };
        let opened = self.attempt(opening).await?;
        let answers = opened?.into_inner().map(|answer| answer.map(|answer| answer.payload));
        Ok((Outlet::Queue(frames), answers.boxed()))
    }

    /// Limits the time of an attempt to open a stream to the dialed address.
    async fn attempt<T>(&self, opening: impl Future<Output = T> + Send) -> Result<T, &'static str> {
        let times = &self.membership_state.connect_times;
        let opened =
            times.timeout((self.route, self.dialed), &self.options, &self.surroundings, opening).await;
        opened.ok_or("the connection attempt timed out")
    }

    /// Opens a stream without HTTP/2. Returns `None` if the peer does not know such streams.
    #[cfg(not(madsim))]
    async fn open_directly(
        &mut self,
        address: SocketAddr,
        hello: &[Bytes],
    ) -> Result<Option<(Outlet, Answers)>, String> {
        if std::mem::take(&mut self.hung_up) {
            return Ok(None);
        }
        let opening = direct::open_as(direct::MESSAGES, &self.surroundings.link, address);
        match self.attempt(opening).await? {
            Err(error) => {
                self.hung_up = error.kind() == std::io::ErrorKind::ConnectionReset;
                Err(error.to_string())
            }
            Ok(Opened::Unknown) => Ok(None),
            Ok(Opened::Refused(status)) => Err(status.message().to_owned()),
            Ok(Opened::Session(Session { mut requests, replies })) => {
                hello.iter().for_each(|frame| requests.push(frame));
                Ok(Some((Outlet::Direct(requests), replies.boxed())))
            }
        }
    }

    /// Whether the peer has echoed no probe since the time `probed`.
    fn awaits_echo(&self, probed: Moment) -> bool {
        self.condition.round_trips.echoed_at(self.to) <= probed
    }

    /// Opens a stream and sends on it until it breaks. Returns `Ok` when the transport is dropped.
    async fn stream(&mut self, first: Option<Message>) -> Result<(), String> {
        let Env { clock, buggify, .. } = self.surroundings.clone();
        let mut splitter = Splitter::default();
        let hello =
            pb::Batch { content: Some(pb::batch::Content::Hello(self.membership_state.hello(self.to))) };
        let (mut outlet, mut answers) = self.open(splitter.split(&hello)).await?;
        let opened_at = clock.now();
        self.opened = Some(opened_at);

        let mut buffer = Vec::from_iter(first.map(Some));
        let mut asked_at: Option<Moment> = None;
        let mut probed_at: Option<Moment> = None;
        let silence =
            ms(self.options.peer_silence_ms) + self.membership_state.connect_times.allowance(self.route);
        let mut alarm = Box::pin(clock.sleep(silence / 2));
        loop {
            if !buffer.is_empty() {
                let asks = buffer.iter().flatten().any(|message| message.body.is_request());
                let messages: Vec<_> = buffer.drain(..).flatten().map(|message| (&message).into()).collect();
                let (condition, timing) =
                    (self.condition.told(), self.condition.round_trips.sending(self.to, &clock));
                // Followers send each other no requests, so only their probes show that a stream has silently died.
                let is_lone_probe = messages.is_empty() && timing.is_some_and(|timing| timing.probe != 0);
                if is_lone_probe && !probed_at.is_some_and(|probed| self.awaits_echo(probed)) {
                    probed_at = Some(clock.now());
                }
                let content = pb::batch::Content::Messages(pb::Messages { messages, condition, timing });
                for frame in splitter.split_at(&pb::Batch { content: Some(content) }, PART_BYTES_MAX) {
                    self.condition.traffic().entry(self.to).or_default().sent_bytes += frame.len() as u64;
                    tokio::select! {
                        biased;
                        sent = outlet.send(frame) => if let Err(broken) = sent {
                            // The peer has ended the stream, and may have said why.
                            let said = answers.next().now_or_never();
                            return Err(said.map_or_else(|| broken.into(), why));
                        },
                        // The stream takes nothing, so the peer or the way to it is stuck.
                        () = clock.sleep(ms(self.options.peer_silence_ms)) => return Err("stuck".into()),
                    }
                }
                // Remembers when the first request since the last answer was sent.
                if asks && asked_at.is_none_or(|asked| asked < self.signs.answered()) {
                    asked_at = Some(clock.now());
                }
            }
            tokio::select! {
                biased;
                ended = answers.next() => return Err(why(ended)),
                () = &mut alarm => {
                    if buggify.forces(Point::ReopenedStream) {
                        return Err("reconnect forced by fault injection".into());
                    }
                    let now = clock.now();
                    let (answered, peer_opened) = (self.signs.answered(), self.signs.opened());
                    if asked_at.is_some_and(|asked| answered <= asked && now.since(asked) >= silence) {
                        return Err("not answered".into());
                    }
                    if probed_at.is_some_and(|probed| self.awaits_echo(probed) && now.since(probed) >= silence) {
                        return Err("probe not echoed".into());
                    }
                    // The peer has had time to answer on its new stream, and has not.
                    if peer_opened > opened_at.max(answered) && now.since(peer_opened) >= silence / 2 {
                        return Err("the peer reconnected".into());
                    }
                    alarm = Box::pin(clock.sleep(silence / 2));
                }
                taken = self.queue.recv_many(&mut buffer, Limit::FrameMessages.of(MESSAGES_PER_FRAME_MAX)) => {
                    if taken == 0 {
                        return Ok(());
                    }
                }
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
#[path = "transport_tests.rs"]
mod tests;
