//! One process of the node under test, and the requests that a drill makes of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{Index, NodeId, Term};
use eraft_env::caller::Caller;
use eraft_env::timers::{Clock, Moment};
use eraft_machine::kv::{KvLimits, KvMachine, KvQuery};
use eraft_node::replica::{Decision, Handle, Identity, TransferError};
use eraft_node::service::ClientService;
use eraft_proto::admin::Status;
use eraft_proto::kv::{self, command, mutation};
use eraft_proto::raft as pb;
use eraft_proto::raft::raft_server::Raft as _;
use eraft_raft::{Body, Entry, Payload};
use futures_util::StreamExt as _;
use futures_util::stream::poll_fn;
use madsim::time::sleep;
use parking_lot::MutexGuard;
use prost::Message as _;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::{Request, Streaming};

use super::directory::{GROUP, SESSION};
use super::{Bench, N1, N2, N3, NEVER_MS, Peers, store_of};
use crate::drills::rig::{Disk, Events, Launch, Pending, Process, Program, Recorder, rpc, settle, until};
use crate::drills::{Checked, ms};

/// The outcome of a request that has succeeded. Drills do not compare results and indexes.
pub const DONE: Option<Decision<()>> = Some(Decision::Done((), Index(0)));
/// The threshold of the first observer for slow requests. No request reaches that of the second.
const SLOW_AFTER: Duration = ms(5);
/// The time in which the node connects to its peers and wins an election.
const ELECTED_WITHIN: Duration = ms(500);

/// Returns the request of a streaming call, and the sender of its frames.
pub(super) fn streaming<T: Send + 'static>(
    wrap: fn(Bytes) -> T,
    caller: Option<Caller>,
) -> (Request<Streaming<T>>, UnboundedSender<Bytes>) {
    let (sender, mut receiver) = unbounded_channel();
    let frames = poll_fn(move |context| receiver.poll_recv(context)).map(wrap).map(Ok);
    let mut request = Request::new(Streaming::from_stream(frames.boxed()));
    if let Some(caller) = caller {
        request.extensions_mut().insert(caller);
    }
    (request, sender)
}

fn without_result<T>(decision: Decision<T>) -> Decision<()> {
    match decision {
        Decision::Done(..) => Decision::Done((), Index(0)),
        Decision::Refused(denial) => Decision::Refused(denial),
        Decision::Unknown(leader) => Decision::Unknown(leader),
    }
}

/// A running node.
pub struct Node {
    pub handle: Handle<KvMachine>,
    pub peers: Peers,
    pub disk: Disk,
    /// The node's client service. It runs on the drill's machine, so it outlives the replica as in an embedded node.
    pub service: ClientService<KvMachine>,
    /// The second of the node's two observers.
    pub second: Arc<Recorder>,
    /// Whether the node has exited without an error.
    pub exit: Pending<bool>,
    pub heartbeat: Duration,
    pub(super) process: Process,
    identity: Identity,
    clock: Clock,
    sequence: AtomicU64,
}

impl Node {
    pub(super) async fn start(bench: &Bench) -> Result<Self, String> {
        // The old process must not reach the peers after their reset.
        bench.machine.kill().await;
        let surroundings = bench.surroundings();
        let second = Arc::new(Recorder::new(bench.clock.clone(), Some(ms(NEVER_MS))));
        let program = Program::Kv(KvLimits::default());
        let mut launch = Launch::new(program, bench.options.clone(), &bench.disk, surroundings.clone());
        launch.slow_after = Some(SLOW_AFTER);
        launch.observer = second.clone();
        let process = launch.start(bench.machine).await?;

        let handle = process.replica().expect("a key-value node has a replica").clone();
        let identity = bench.options.identity.clone();
        let service =
            ClientService::new(KvMachine::default(), handle.clone(), identity.clone(), surroundings);
        let exited = process.exited();
        let node = Self {
            handle,
            peers: bench.peers.clone(),
            disk: bench.disk.clone(),
            service: service.observed_by(process.observer.clone()),
            second,
            exit: Pending::start(async move { exited.await.is_ok() }),
            heartbeat: ms(bench.options.replica.heartbeat_ms),
            process,
            identity,
            clock: bench.clock.clone(),
            sequence: AtomicU64::new(0),
        };
        for peer in [N2, N3].into_iter().filter(|peer| node.identity.nodes.contains_key(peer)) {
            node.connect(peer);
        }
        settle().await;
        let last = node.last();
        node.peers.script_both(|script| script.last = last);
        Ok(node)
    }

    pub fn events(&self) -> MutexGuard<'_, Events> {
        self.process.recorder.events()
    }

    /// The time on the node's clock.
    pub fn now(&self) -> Duration {
        self.clock.now().0
    }

    /// Sleeps until the node's clock shows `time`.
    pub async fn sleep_until(&self, time: Duration) {
        sleep(time.saturating_sub(self.now())).await;
    }

    /// The last index of the node's log.
    pub fn last(&self) -> u64 {
        self.events().core.last.index.0
    }

    pub async fn status(&self) -> Result<Status, String> {
        self.handle.status().await.ok_or_else(|| "the replica has stopped".to_owned())
    }

    /// Asks the node to shut down.
    pub fn stop(&self) {
        self.process.stop();
    }

    /// The first message of a stream from `peer`.
    pub fn hello_of(&self, peer: NodeId) -> pb::Hello {
        let identities = Some(pb::Identities { group: Some(GROUP), cluster: None, log_version: 0 });
        let hello = Identity { id: peer, ..self.identity.clone() }.hello(N1);
        pb::Hello { store: store_of(peer).0, known_store: store_of(N1).0, identities, ..hello }
    }

    /// Opens a stream for Raft messages. Returns the sender of its frames, and the error with which the node closes it.
    pub fn open_stream(&self, caller: Option<Caller>) -> (UnboundedSender<Bytes>, Pending<Option<String>>) {
        let (request, frames) = streaming(|payload| pb::Frame { payload }, caller);
        let service = self.handle.raft_service();
        let receiving = self.process.machine.spawn(async move {
            let error = service.messages(request).await.ok()?.into_inner().next().await?.err()?;
            Some(error.message().to_owned())
        });
        (frames, Pending::start(async move { receiving.await.ok().flatten() }))
    }

    /// Makes `peer` open its stream to the node, or replace it.
    pub fn connect(&self, peer: NodeId) {
        self.connect_as(self.hello_of(peer));
    }

    /// Like [`Self::connect`], for the sender of `hello`.
    pub fn connect_as(&self, hello: pb::Hello) {
        let (frames, _) = self.open_stream(None);
        let _ = frames.send(rpc::hello_frame(&hello));
        self.peers.get(NodeId(hello.from)).set_stream(frames);
    }

    /// Makes `N2` the leader of the next term, and waits until the node has answered its first heartbeat.
    pub async fn follow(&self) -> Checked {
        self.peers.begin_term(Term(self.status().await?.term + 1), false);
        self.peers.take_received(N2);
        self.send_heartbeat().await;
        until("the reply to a heartbeat", ELECTED_WITHIN, || self.peers.has_received(N2)).await
    }

    /// Has the node elected, and waits until both peers have had the opportunity to acknowledge its first entry.
    pub async fn lead(&self) -> Checked {
        if self.identity.nodes.len() > 1 {
            self.peers.begin_term(Term(self.status().await?.term + 1), true);
            self.peers.send(N2, Body::TimeoutNow);
        }
        until("the election", ELECTED_WITHIN, || self.handle.leadership().term().is_some()).await?;
        let is_reached = |peer| !self.identity.nodes.contains_key(&peer) || self.peers.has_received(peer);
        until("the first message to each peer", ELECTED_WITHIN, || is_reached(N2) && is_reached(N3)).await?;
        settle().await;
        Ok(())
    }

    /// Waits until the leader has sent its next heartbeat and has handled the replies.
    pub async fn next_heartbeat(&self) -> Checked {
        let (count, last) = {
            let heartbeats = &self.events().heartbeats;
            (heartbeats.len(), heartbeats.last().copied().unwrap_or_default())
        };
        self.sleep_until(last + self.heartbeat).await;
        until("a heartbeat", 2 * self.heartbeat, || self.events().heartbeats.len() > count).await?;
        settle().await;
        Ok(())
    }

    /// Sends a heartbeat from `N2` that does not advance the commit index.
    pub async fn send_heartbeat(&self) {
        self.peers.send(N2, Body::Heartbeat { commit: Index(0), round: 0 });
        settle().await;
    }

    /// Sends an AppendEntries request from `N2` that continues the node's log.
    pub async fn append(&self, commands: Vec<Bytes>, commit: u64) {
        let (previous, term) = (self.events().core.last, self.peers.term());
        let entry =
            |(index, command)| Entry { index: Index(index), term, payload: Payload::Command(command) };
        let entries = (previous.index.0 + 1..).zip(commands).map(entry).collect();
        self.peers.send(N2, Body::Append { previous, entries, commit: Index(commit) });
        settle().await;
    }

    /// Like [`Self::append`], and commits the entries.
    pub async fn commit(&self, commands: Vec<Bytes>) {
        let last = self.last() + commands.len() as u64;
        self.append(commands, last).await;
    }

    /// Returns the next request of the session that the default state has.
    pub fn execute(&self, operation: mutation::Operation) -> kv::Execute {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        let mutation = Some(kv::Mutation { operation: Some(operation) });
        kv::Execute { client: Some(SESSION), sequence, acknowledged_below: sequence, mutation }
    }

    /// Returns the log entry for [`Self::execute`].
    pub fn command(&self, operation: mutation::Operation) -> Bytes {
        let operation = Some(command::Operation::Execute(self.execute(operation)));
        kv::Command { operation, ..Default::default() }.encode_to_vec().into()
    }

    /// A deadline that does not pass during a drill.
    pub fn deadline(&self) -> Moment {
        self.clock.now().after(ms(NEVER_MS))
    }

    pub fn propose(&self, command: Bytes) -> Pending<Decision<()>> {
        self.propose_by(command, self.deadline())
    }

    pub fn propose_by(&self, command: Bytes, deadline: Moment) -> Pending<Decision<()>> {
        let handle = self.handle.clone();
        Pending::start(async move { without_result(handle.propose(command, deadline).await) })
    }

    /// Starts a linearizable read of a key that is not in the overlay.
    pub fn read(&self) -> Pending<Decision<()>> {
        self.read_by(false, self.deadline())
    }

    pub fn read_by(&self, stale: bool, deadline: Moment) -> Pending<Decision<()>> {
        let (handle, query) = (self.handle.clone(), KvQuery::Get { key: "1".into() });
        Pending::start(async move { without_result(handle.query(query, stale, deadline).await) })
    }

    pub fn transfer(&self, to: NodeId) -> Pending<Result<NodeId, TransferError>> {
        let handle = self.handle.clone();
        Pending::start(async move { handle.transfer(to).await })
    }
}
