//! Scripted servers of the session protocol, which record everything that they receive.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};

use bytes::Bytes;
use eraft_base::mutants::Mutants;
use eraft_base::types::NodeId;
use eraft_client::{Client, ClientOptions, Env, Store};
use eraft_env::BoxFuture;
use eraft_env::buggify::Buggify;
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::link::{Frames, Hook, Link, Route};
use eraft_env::random::Draws;
use eraft_env::timers::Clock;
use eraft_env::trace::TraceContext;
use eraft_proto::kv::kv_server::{Kv, KvServer};
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb, ClientHello, Frame};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use madsim::time::{Instant, sleep};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::{Code, Request, Response, Status, Streaming};

use super::replies::{Act, done, not_leader, serve};
use super::{ATTEMPT_MS, BACKOFF_MS, DEADLINE_MS, Drill, IP, Pending};
use crate::drills::{Checked, ms};

/// The servers stop replying after this many requests, so that a client that never backs off reaches its deadline.
const REQUESTS_MAX: usize = 3_000;

/// A server's reaction to a new stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accept {
    Yes,
    /// The connection attempt gets no response.
    Never,
    Reject(Code, &'static str),
}

pub(super) const DOWN: Accept = Accept::Reject(Code::Unavailable, "connection refused");

/// A server's reaction to pings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pings {
    Leader,
    Follower,
    Silent,
}

/// A request that a server has received.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub server: usize,
    /// The number of the stream, among those of all servers.
    pub stream: usize,
    pub at: Instant,
    pub request: pb::Request,
    pub trace: Option<TraceContext>,
}

impl Seen {
    pub fn execute(&self) -> Option<&pb::Execute> {
        if let Some(Operation::Execute(execute)) = &self.request.operation { Some(execute) } else { None }
    }

    /// The session that the request opens.
    pub fn opens(&self) -> Option<pb::ClientId> {
        if let Some(Operation::OpenSession(open)) = &self.request.operation { open.client } else { None }
    }

    /// The session that the request closes.
    pub fn closes(&self) -> Option<pb::ClientId> {
        if let Some(Operation::CloseSession(close)) = &self.request.operation { close.client } else { None }
    }

    pub fn is_get(&self) -> bool {
        matches!(self.request.operation, Some(Operation::Get(_)))
    }
}

/// The requests since the last [`Servers::take`].
#[derive(Default)]
pub(super) struct Log {
    pub requests: Vec<Seen>,
    /// The server of each request, and of each connection attempt that was not accepted.
    pub visits: Vec<usize>,
}

impl Log {
    pub fn executes(&self) -> Vec<pb::Execute> {
        self.requests.iter().filter_map(Seen::execute).cloned().collect()
    }

    pub fn opened(&self) -> Vec<pb::ClientId> {
        self.requests.iter().filter_map(Seen::opens).collect()
    }

    pub fn closed(&self) -> Vec<pb::ClientId> {
        self.requests.iter().filter_map(Seen::closes).collect()
    }
}

struct Stream {
    server: usize,
    hello: Option<ClientHello>,
    replies: Option<mpsc::UnboundedSender<Result<Frame, Status>>>,
    splitter: Splitter,
}

/// The faults of the clients' sending side.
#[derive(Default)]
struct Sending {
    is_stalled: bool,
    /// The streams with lower numbers accept no more frames.
    closed_below: usize,
    wakers: Vec<Option<Waker>>,
}

struct State {
    script: Box<dyn FnMut(&Seen) -> Act + Send>,
    accepts: BTreeMap<usize, Accept>,
    pings: BTreeMap<usize, Pings>,
    /// The time by which the network delays handshakes and replies.
    round_trip_ms: Option<u64>,
    streams: Vec<Stream>,
    log: Log,
    sending: Sending,
}

impl State {
    fn act(&mut self, stream: usize, id: u64, act: Act) {
        let Stream { replies, splitter, .. } = &mut self.streams[stream];
        let Some(sender) = replies.clone() else { return };
        let frames = match act {
            Act::Hold => Vec::new(),
            Act::Break(code, message) => {
                let _ = sender.send(Err(Status::new(code, message)));
                *replies = None;
                Vec::new()
            }
            Act::End => {
                *replies = None;
                Vec::new()
            }
            Act::BadFrame => vec![Bytes::from_static(&[0xff])],
            // The first field of a reply is a number.
            Act::BadReply => splitter.split(&Frame { payload: "not a number".into() }),
            act => splitter.split(&pb::Reply { id, outcome: act.outcome(), cluster: 0 }),
        };
        frames.into_iter().for_each(|payload| drop(sender.send(Ok(Frame { payload }))));
    }

    fn receive(&mut self, stream: usize, message: Bytes) {
        let Stream { server, hello, .. } = &mut self.streams[stream];
        if hello.is_none() {
            *hello = Some(ClientHello::decode(message).unwrap_or_default());
            return;
        }
        let request = pb::Request::decode(message).unwrap_or_default();
        let trace = TraceContext::of(&request);
        // A node answers a ping without its replica, so it does so even while it holds other requests.
        if request.operation == Some(pb::request::Operation::Members(pb::Members::default())) {
            let act = match self.pings.get(server) {
                Some(Pings::Leader) => done(pb::done::Result::Members(pb::MembersResult::default())),
                Some(Pings::Follower) | None => not_leader(),
                Some(Pings::Silent) => Act::Hold,
            };
            return self.act(stream, request.id, act);
        }
        let seen = Seen { server: *server, stream, at: Instant::now(), request, trace };
        if self.log.visits.len() < REQUESTS_MAX {
            let act = (self.script)(&seen);
            self.act(stream, seen.request.id, act);
        }
        self.log.visits.push(seen.server);
        self.log.requests.push(seen);
    }
}

struct Server {
    number: usize,
    state: Arc<Mutex<State>>,
}

#[tonic::async_trait]
impl Kv for Server {
    type SessionStream = BoxStream<'static, Result<Frame, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let accept = self.state.lock().accepts.get(&self.number).copied().unwrap_or(Accept::Yes);
        if accept != Accept::Yes {
            self.state.lock().log.visits.push(self.number);
            let Accept::Reject(code, message) = accept else { return std::future::pending().await };
            return Err(Status::new(code, message));
        }
        let (sender, mut replies) = mpsc::unbounded_channel();
        let stream = {
            let (streams, splitter) = (&mut self.state.lock().streams, Splitter::default());
            streams.push(Stream { server: self.number, hello: None, replies: Some(sender), splitter });
            streams.len() - 1
        };
        let (state, mut frames, mut joiner) = (self.state.clone(), request.into_inner(), Joiner::default());
        eraft_env::spawn(async move {
            while let Some(Ok(frame)) = frames.next().await {
                if let Ok(Some(message)) = joiner.join(frame.payload) {
                    state.lock().receive(stream, message);
                }
            }
            state.lock().streams[stream].replies = None;
        });
        Ok(Response::new(stream::poll_fn(move |context| replies.poll_recv(context)).boxed()))
    }

    async fn call(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("the client library uses only streams"))
    }
}

/// The link of the servers' clients. Like the link of production builds, it identifies nodes by their position in a list.
struct Wire(Arc<Mutex<State>>);

impl Hook for Wire {
    fn connect(&self, _: Route) -> BoxFuture<Result<(), String>> {
        let round_trip_ms = self.0.lock().round_trip_ms;
        Box::pin(async move {
            if let Some(round_trip_ms) = round_trip_ms {
                sleep(ms(round_trip_ms)).await;
            }
            Ok(())
        })
    }

    fn outbound(&self, _: Route, frames: Frames) -> Frames {
        let (state, mut frames) = (self.0.clone(), Some(frames));
        let number = state.lock().sending.wakers.len();
        state.lock().sending.wakers.push(None);
        Box::pin(stream::poll_fn(move |context| {
            let sending = &mut state.lock().sending;
            sending.wakers[number] = Some(context.waker().clone());
            if number < sending.closed_below {
                frames = None;
            }
            match &mut frames {
                Some(frames) if !sending.is_stalled => frames.poll_next_unpin(context),
                _ => Poll::Pending,
            }
        }))
    }

    fn inbound(&self, _: Route, frames: Frames) -> Frames {
        let state = self.0.clone();
        if state.lock().round_trip_ms.is_none() {
            return frames;
        }
        let delay = move |frame| {
            let round_trip_ms = state.lock().round_trip_ms.unwrap_or_default();
            async move {
                sleep(ms(round_trip_ms)).await;
                frame
            }
        };
        frames.map(delay).buffered(REQUESTS_MAX).boxed()
    }

    fn gate(&self, _: NodeId) -> BoxFuture<()> {
        Box::pin(std::future::ready(()))
    }

    fn is_paused(&self, _: NodeId) -> bool {
        false
    }
}

/// Servers that are numbered from 0 and follow one script. Server 0 has the node ID 1.
pub(super) struct Servers {
    state: Arc<Mutex<State>>,
    first_port: u16,
    mutants: Mutants,
    pub env: Env,
    _tasks: Vec<Pending<()>>,
}

impl Drill {
    /// Starts `count` servers, all of which act as healthy leaders.
    pub(super) async fn servers(&self, count: usize) -> Servers {
        let (accepts, pings, round_trip_ms, streams, log, sending) = Default::default();
        let state = Arc::new(Mutex::new(State {
            script: Box::new(serve),
            accepts,
            pings,
            round_trip_ms,
            streams,
            log,
            sending,
        }));
        let first_port = self.next_port.fetch_add(count as u16, Ordering::Relaxed);
        let start = |number: usize| {
            let server = KvServer::new(Server { number, state: state.clone() });
            let router = tonic::transport::Server::builder().add_service(server);
            let address = SocketAddr::new(IP, first_port + number as u16);
            Pending::start(Box::pin(async move { router.serve(address).await.expect("the port is free") }))
        };
        let tasks = (0..count).map(start).collect();
        sleep(ms(5)).await;
        let env = Env {
            link: Link(Arc::new(Wire(state.clone()))),
            clock: Clock::default(),
            draws: Draws::new(self.lab.seed, &format!("drill client {first_port}")),
            buggify: Buggify::default(),
        };
        Servers { state, first_port, mutants: self.lab.mutants, env, _tasks: tasks }
    }
}

impl Servers {
    pub fn socket(&self, server: usize) -> SocketAddr {
        SocketAddr::new(IP, self.first_port + server as u16)
    }

    pub fn addresses(&self, servers: Range<usize>) -> Vec<String> {
        servers.map(|server| self.socket(server).to_string()).collect()
    }

    /// Returns the options of a client that knows the first `listed` servers.
    pub fn options(&self, listed: usize) -> ClientOptions {
        let nodes = (0..listed).map(|server| (NodeId(server as u64 + 1), self.socket(server))).collect();
        ClientOptions {
            deadline_ms: DEADLINE_MS,
            attempt_ms: ATTEMPT_MS,
            backoff_ms: BACKOFF_MS,
            mutants: self.mutants,
            ..ClientOptions::new(nodes)
        }
    }

    pub fn client_with(&self, options: ClientOptions) -> Client {
        Client::new(options, self.env.clone(), None)
    }

    pub fn store(&self, listed: usize) -> Store {
        self.client_with(self.options(listed)).into()
    }

    pub fn script(&self, script: impl FnMut(&Seen) -> Act + Send + 'static) {
        self.state.lock().script = Box::new(script);
    }

    /// Reacts to the next requests with `acts`, and serves all later ones.
    pub fn queue(&self, acts: Vec<Act>) {
        let mut acts = acts.into_iter();
        self.script(move |seen| acts.next().unwrap_or_else(|| serve(seen)));
    }

    /// Gives each server a fixed reaction. A server without one serves its requests.
    pub fn assign(&self, acts: impl IntoIterator<Item = (usize, Act)>) {
        let acts: BTreeMap<_, _> = acts.into_iter().collect();
        self.script(move |seen| acts.get(&seen.server).cloned().unwrap_or_else(|| serve(seen)));
    }

    /// Sets the reaction of `servers` to new streams. Unless they accept those, their open streams end.
    pub fn accept(&self, servers: Range<usize>, accept: Accept) {
        let mut state = self.state.lock();
        for stream in
            state.streams.iter_mut().filter(|it| accept != Accept::Yes && servers.contains(&it.server))
        {
            stream.replies = None;
        }
        state.accepts.extend(servers.map(|server| (server, accept)));
    }

    /// Sets how `server` answers pings. By default it denies that it leads, so a client does not wait for a request that it holds.
    pub fn pings(&self, server: usize, pings: Pings) {
        self.state.lock().pings.insert(server, pings);
    }

    /// Sets the round trip time. It does not affect the streams that were opened before the first call.
    pub fn delay(&self, round_trip_ms: u64) {
        self.state.lock().round_trip_ms = Some(round_trip_ms);
    }

    /// Reacts to a request that the script has held.
    pub fn reply(&self, seen: &Seen, act: Act) {
        self.state.lock().act(seen.stream, seen.request.id, act);
    }

    /// Stops or resumes the transmission of the clients' frames.
    pub fn stall(&self, is_stalled: bool) {
        self.change_sending(|sending| sending.is_stalled = is_stalled);
    }

    /// Closes the sending side of all open streams. Replies still arrive.
    pub fn close_sending(&self) {
        self.change_sending(|sending| sending.closed_below = sending.wakers.len());
    }

    fn change_sending(&self, change: impl FnOnce(&mut Sending)) {
        let sending = &mut self.state.lock().sending;
        change(sending);
        sending.wakers.iter_mut().filter_map(Option::take).for_each(Waker::wake);
    }

    pub fn take(&self) -> Log {
        std::mem::take(&mut self.state.lock().log)
    }

    /// Takes the requests, of which there must be exactly `N`.
    pub fn take_exactly<const N: usize>(&self, what: &str) -> Checked<[Seen; N]> {
        let requests = self.take().requests;
        requests.try_into().map_err(|requests| format!("{what}: expected {N} requests, but got {requests:?}"))
    }

    /// Returns the first message of each stream so far.
    pub fn hellos(&self) -> Vec<ClientHello> {
        self.state.lock().streams.iter().filter_map(|stream| stream.hello.clone()).collect()
    }

    pub fn open_streams(&self) -> usize {
        self.state.lock().streams.iter().filter(|stream| stream.replies.is_some()).count()
    }
}
