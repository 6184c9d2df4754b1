//! The test bench of a drill: the settings, the disk and the peers of the node under test.

mod client;
mod directory;
mod node;
mod peers;
mod snapshots;
mod tracer;

use std::net::SocketAddr;
use std::sync::Arc;

use eraft_base::types::{NodeId, StoreId};
use eraft_env::Env;
use eraft_env::buggify::Point;
use eraft_env::random::Draw;
use eraft_env::timers::Clock;
use eraft_node::replica::{Identity, Service};
use eraft_node::service::node::NodeOptions;
use eraft_raft::{MemberRecord, Membership};
use tokio::sync::Notify;

use crate::drills::rig::{Disk, Machine, Rig};
pub(super) use client::{Client, Outcome, get, hello, outcome_of};
pub(super) use directory::{Directory, USER_KEYS, at, content_of, entry_key, filler, put};
pub(super) use node::{DONE, Node};
use peers::Peers;
pub(super) use snapshots::{Image, Incoming, checksum};
pub(super) use tracer::Spans;

/// The node under test, and its two scripted peers. `N2` leads whenever the node under test follows.
pub(super) const N1: NodeId = NodeId(1);
pub(super) const N2: NodeId = NodeId(2);
pub(super) const N3: NodeId = NodeId(3);
const CLUSTER_NAME: &str = "bench";
/// A timeout that does not expire during a drill.
pub(super) const NEVER_MS: u64 = 600_000;

/// The store ID that the group has recorded for a member.
fn store_of(node: NodeId) -> StoreId {
    StoreId(100 + node.0)
}

/// A drill changes the public fields, and then starts the node.
pub(super) struct Bench {
    pub rig: Rig,
    pub draw: Draw,
    pub options: NodeOptions,
    pub directory: Directory,
    pub disk: Disk,
    pub clock: Clock,
    /// Makes a peer answer the node's status request with a later epoch.
    pub fence: Arc<Notify>,
    machine: Machine,
    peers: Peers,
}

impl Bench {
    pub fn new(rig: Rig, mut draw: Draw) -> Self {
        let nodes = Default::default();
        let identity = Identity { cluster_id: CLUSTER_NAME.to_owned(), service: Service::Kv, id: N1, nodes };
        let mut options = rig.options(identity);
        options.replica.heartbeat_ms = draw.between(40, 50);
        options.replica.apply_flush_ms = draw.between(20, 30);
        options.replica.election_timeout_ms = (NEVER_MS, NEVER_MS);
        options.replica.peer_silence_ms = NEVER_MS;
        rig.force(Point::GatheredProposals, true);
        rig.force(Point::AnswerFromLoop, draw.chance(0.7));

        let clock = Clock::default();
        let mut bench = Self {
            directory: Directory::new(&mut draw),
            draw,
            options,
            disk: Disk::new(clock.clone()),
            fence: Arc::default(),
            machine: rig.machine(),
            peers: Peers::start(&rig, &clock),
            clock,
            rig,
        };
        bench.set_voters(3);
        bench
    }

    pub fn address(&self, node: NodeId) -> SocketAddr {
        if node == N1 { self.machine.address } else { self.rig.peer_address(node.0) }
    }

    /// Makes the nodes 1 to `count` the voters, in the directory and in the node's settings.
    pub fn set_voters(&mut self, count: u64) {
        let nodes = (1..=count).map(NodeId);
        self.options.identity.nodes = nodes.clone().map(|node| (node, self.address(node))).collect();
        let record = |node| MemberRecord { store: store_of(node), address: self.address(node).to_string() };
        self.directory.membership = Membership::founded(nodes.map(|node| (node, record(node))).collect());
    }

    /// Sets a fixed election timeout.
    pub fn set_election_ms(&mut self, timeout_ms: u64) {
        self.options.replica.election_timeout_ms = (timeout_ms, timeout_ms);
    }

    /// Samples a size or a count.
    pub fn size(&mut self, low: usize, high: usize) -> usize {
        self.draw.between(low as u64, high as u64) as usize
    }

    /// Replaces the disk with one that holds `self.directory`.
    pub fn format(&mut self) {
        self.disk = Disk::new(self.clock.clone());
        self.directory.write(&self.disk, &self.options.identity);
    }

    /// Starts the node on a new copy of `self.directory`.
    pub async fn start(&mut self) -> Result<Node, String> {
        self.format();
        self.restart().await
    }

    /// Starts the node like [`Self::start`], and has it elected.
    pub async fn start_leader(&mut self) -> Result<Node, String> {
        let node = self.start().await?;
        node.lead().await?;
        Ok(node)
    }

    /// Starts the node like [`Self::start`], as a follower of `N2`.
    pub async fn start_follower(&mut self) -> Result<Node, String> {
        let node = self.start().await?;
        node.follow().await?;
        Ok(node)
    }

    /// Kills the node if it is running, and starts it on the current disk. Returns the error if it refuses to start.
    pub async fn restart(&mut self) -> Result<Node, String> {
        Node::start(self).await
    }

    /// Resets the peers, and returns the environment of a new process that reaches them.
    pub fn surroundings(&self) -> Env {
        let network = self.peers.reset(&self.fence);
        Env { link: network.link(), clock: self.clock.clone(), ..self.rig.env() }
    }
}
