//! The simulated network, a [`Hook`] on every stream that injects all network faults.
//!
//! madsim's own network only opens connections, with no loss and minimal latency ([`madsim_config`]).
//! Messages travel over this module's *wires*, which can delay, lose, duplicate, reorder, partition, reset
//! and throttle them, or hold them while a party is paused. A full wire applies backpressure by not polling
//! the sender's stream.
//!
//! - On [`Channel::Peer`] and [`Channel::Client`] streams, a partition drops messages, including those
//!   already in flight, and the stream resumes when it heals. The first message is a handshake and is never
//!   lost, duplicated or reordered; if a partition drops it, the stream breaks. A client stream with a single
//!   message is a unary call, which may be lost silently. Client messages are never duplicated, because real
//!   connections do not duplicate requests and a service would answer each copy.
//! - [`Channel::Snapshot`] streams are reliable and ordered. A partition holds their messages back, and
//!   breaks the stream if it lasts too long. A partition with a backlog does that to all streams, as TCP does.
//! - After a process crash, the operating system notifies the peers shortly afterwards, unless they are
//!   partitioned from it. A power failure is silent until each peer times out after a random interval, or sends
//!   a packet to the rebooted host. A crashed process's messages still arrive, but a power failure loses the unsent ones.
//! - A connection attempt to a crashed process is refused after one round trip. An attempt across a partition,
//!   or to a machine without power, gets no answer.
//! - `holds.rs` keeps selected control messages back, so that they arrive late and out of order.
//! - `calls.rs` fails all calls of one kind.
//! - A paused party neither sends nor receives, and messages to it are queued.
//!
//! Report a crash to the network *before* calling madsim's `kill`. That ends the responses of calls immediately, so a
//! node that loses power is only frozen at first (`World::stop`). At the end of a run, kill every node and
//! let some simulated time pass; as in madsim itself, anything still waiting when a run stops is never
//! dropped.
//!
//! # Limitations
//!
//! While a call is still being opened (the few milliseconds before its token arrives), madsim lets the peer
//! detect a closed connection immediately. It also drops a killed client's reply stream on the server
//! immediately. In both cases the stream is not passing through this hook at the time.
//!
//! [`Channel::Peer`]: eraft_env::link::Channel::Peer
//! [`Channel::Client`]: eraft_env::link::Channel::Client
//! [`Channel::Snapshot`]: eraft_env::link::Channel::Snapshot

mod calls;
mod census;
mod config;
mod decisions;
mod ends;
mod event;
mod holds;
mod outage;
mod state;
mod traffic;
mod wire;
mod wires;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::link::{CallFault, Frames, Hook, Link, Party, Route};
use eraft_storage::BoxFuture;
use madsim::time::{TimeHandle, sleep};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

pub use census::HeldStream;
pub use config::{LinkConfig, NetConfig, NoticeConfig, madsim_config};
pub use eraft_sim_plan::partition::{Parties, Partition};
pub(crate) use event::Originals;
pub use event::{MessageEvent, NetCounters, Outcome, Sink};
pub(crate) use holds::Topic;
pub use wire::IN_FLIGHT_FRAMES_MAX;

use eraft_sim_plan::scenario::fault::Decision;
use eraft_sim_plan::scenario::{Direction, places};
use eraft_sim_plan::scene::Stage;

use crate::disk::DiskSim;
use ends::{Inbound, Outbound};
use event::name;
use outage::Cut;
use state::{Death, State};
use traffic::Reach;

/// The network of one run. Clones share it.
#[derive(Clone)]
pub struct SimNet {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    /// The disks, if their reads can block a node.
    disk: OnceLock<Arc<DiskSim>>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl SimNet {
    /// A network without partitions, inside a running madsim runtime.
    pub fn new(seed: u64, config: NetConfig) -> Self {
        let state = Mutex::new(State::new(seed, config, TimeHandle::current()));
        Self { shared: Arc::new(Shared { state, disk: OnceLock::new() }) }
    }

    /// Makes the gate of a node also wait for the reads that block on its `disk`.
    pub fn wait_for_reads(&self, disk: Arc<DiskSim>) {
        self.shared.disk.get_or_init(|| disk);
    }

    fn blocked_for(&self, node: NodeId) -> Duration {
        self.shared.disk.get().map(|disk| disk.blocked_for(node)).unwrap_or_default()
    }

    /// The link to give to nodes and clients.
    pub fn link(&self) -> Link {
        Link(Arc::new(self.clone()))
    }

    /// Sets the default configuration for links that have none of their own.
    pub fn set_links(&self, config: LinkConfig) {
        self.shared.lock().set_links(config);
    }

    /// Configures one direction of a link, for all channels. `None` restores the default.
    pub fn set_link(&self, from: Party, to: Party, config: Option<LinkConfig>) {
        self.shared.lock().set_link(from, to, config);
    }

    /// Starts a partition that can be healed by `name`, replacing any existing partition of that name.
    pub fn partition(&self, name: &str, partition: Partition) {
        self.partition_with_backlog(name, partition, Duration::ZERO);
    }

    /// Like [`Self::partition`]. Unless `backoff_max` is zero, each stream keeps its messages, and delivers them at its next
    /// retransmission, at most this long after the partition has healed.
    pub fn partition_with_backlog(&self, name: &str, partition: Partition, backoff_max: Duration) {
        self.shared.lock().set_partition(name, Some(Cut { partition, backoff_max }));
    }

    /// Heals the partition called `name`, leaving the others in place.
    pub fn heal(&self, name: &str) {
        self.shared.lock().set_partition(name, None);
    }

    /// Heals all partitions.
    pub fn heal_all(&self) {
        self.shared.lock().heal_partitions();
    }

    /// Whether a partition blocks messages from `from` to `to`.
    pub fn is_cut(&self, from: Party, to: Party) -> bool {
        self.shared.lock().is_cut(from, to)
    }

    /// Immediately resets all open streams between two parties.
    pub fn reset(&self, one: Party, other: Party) {
        self.shared.lock().reset(one, other);
    }

    /// Simulates a firewall that rejects the traffic between two parties, until [`Self::stop_refusing`] is called
    /// with `name`. Open streams are reset, and new connections are refused.
    pub fn refuse(&self, name: &str, one: Party, other: Party) {
        let mut state = self.shared.lock();
        state.set_refusal(name, Some([one, other]));
        state.reset(one, other);
    }

    /// Removes the firewall `name`.
    pub fn stop_refusing(&self, name: &str) {
        self.shared.lock().set_refusal(name, None);
    }

    /// Whether a firewall rejects the traffic between two parties.
    pub(crate) fn is_refusing(&self, one: Party, other: Party) -> bool {
        self.shared.lock().is_refusing(one, other)
    }

    /// Simulates a firewall that drops the state of all open streams between two parties. No more messages
    /// pass on them, and each end notices only when its kernel times out.
    pub fn forget(&self, one: Party, other: Party) {
        self.shared.lock().forget(one, other);
    }

    /// Pauses `party`: it neither sends nor receives until it resumes.
    pub fn pause(&self, party: Party) {
        self.shared.lock().pause(party);
    }

    /// Ends the pause of `party`.
    pub fn resume(&self, party: Party) {
        self.shared.lock().resume(party);
    }

    /// Simulates a process crash of `party`, whose operating system resets its connections.
    pub fn process_death(&self, party: Party) {
        self.shared.lock().die(party, Death::Process);
    }

    /// Simulates a power failure of `party`. Its peers are not notified.
    pub fn power_loss(&self, party: Party) {
        self.shared.lock().die(party, Death::Power);
    }

    /// Marks `party` as running again. Streams from before its crash stay broken, and it resets them when their packets arrive.
    pub fn revive(&self, party: Party) {
        self.shared.lock().revive(party);
    }

    /// Counts since the start.
    pub fn counters(&self) -> NetCounters {
        self.shared.lock().ledger.counters
    }

    /// The bytes of all messages since the start.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.shared.lock().ledger.sent_bytes
    }

    /// Messages in flight now.
    pub fn in_flight(&self) -> usize {
        self.shared.lock().in_flight()
    }

    /// Streams from or to `party` that at least one side still holds.
    pub fn streams_of(&self, party: Party) -> usize {
        self.shared.lock().streams_of(party)
    }

    /// Reports the outcome of every message to `sink`.
    pub fn set_sink(&self, sink: Option<Sink>) {
        self.shared.lock().ledger.sink = sink;
    }

    /// Applies `decision` to a future message of `parties`. The receiver resolves when that message is sent, and
    /// dropping the receiver cancels the decision.
    pub fn decide(
        &self,
        decision: Decision,
        parties: Vec<Party>,
        direction: Direction,
    ) -> oneshot::Receiver<()> {
        self.shared.lock().decisions.add(decision, parties, direction)
    }

    /// Logs every sent message in `stage`, if its scene asks for that log.
    pub(crate) fn log_to(&self, stage: Option<&Stage>) {
        self.shared.lock().decisions.log_to(stage);
    }

    async fn connect_to(self, route: Route) -> Result<(), String> {
        self.gate_of(route.from).await;
        let (round_trip, timeout) = self.shared.lock().connect_times(route);
        let mut reach = self.shared.lock().reach(route);
        if reach != Reach::Silent {
            sleep(round_trip).await;
            reach = self.shared.lock().reach(route);
        }
        let why = match reach {
            Reach::Open => return Ok(()),
            Reach::Refused => "connection refused",
            Reach::Silent => {
                sleep(timeout).await;
                "no answer to an attempt to connect"
            }
        };
        self.shared.lock().connect_failed(route);
        Err(format!("{} -> {}: {why}", name(route.from), name(route.to)))
    }

    async fn probe(self, route: Route) -> bool {
        self.gate_of(route.from).await;
        let round_trip = self.shared.lock().probe_time(route);
        sleep(round_trip).await;
        let reach = self.shared.lock().reach(route);
        match reach {
            Reach::Open => false,
            Reach::Refused => true,
            Reach::Silent => std::future::pending().await,
        }
    }

    /// Waits while `party` is paused.
    pub async fn gate_of(&self, party: Party) {
        poll_fn(|context| {
            let mut state = self.shared.lock();
            if !state.meets_pause(party) {
                return Poll::Ready(());
            }
            state.wait_at_gate(party, context.waker());
            Poll::Pending
        })
        .await;
    }
}

impl Hook for SimNet {
    fn connect(&self, route: Route) -> BoxFuture<Result<(), String>> {
        Box::pin(self.clone().connect_to(route))
    }

    fn is_refused(&self, route: Route) -> BoxFuture<bool> {
        Box::pin(self.clone().probe(route))
    }

    fn outbound(&self, route: Route, frames: Frames) -> Frames {
        Box::pin(Outbound::new(self.shared.clone(), route, frames))
    }

    /// The route argument is ignored, because the token names the route: a server need not know which client it serves.
    fn inbound(&self, _: Route, frames: Frames) -> Frames {
        Box::pin(Inbound::new(self.shared.clone(), frames))
    }

    fn call_fault(&self, node: NodeId, method: &str) -> Option<CallFault> {
        self.fault_of_method(node, method)
    }

    fn gate(&self, node: NodeId) -> BoxFuture<()> {
        let net = self.clone();
        Box::pin(async move {
            // The disk may be healed sooner.
            while !net.blocked_for(node).is_zero() {
                sleep(net.blocked_for(node).min(Duration::from_millis(20))).await;
            }
            net.gate_of(Party::Node(node)).await;
        })
    }

    /// The node at `address`. Nodes of different groups have different numbers here, so a number names one node.
    fn node_at(&self, address: SocketAddr, place: u64) -> NodeId {
        places::at_listed(address, NodeId(place))
    }

    fn is_paused(&self, node: NodeId) -> bool {
        !self.blocked_for(node).is_zero() || self.shared.lock().is_paused(Party::Node(node))
    }
}
