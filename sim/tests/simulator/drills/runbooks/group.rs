//! A Raft group in a sandbox: real nodes, which a runbook starts and stops. Node IDs start at 1.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_machine::ctrler::CtrlerLimits;
use eraft_machine::kv::{KEY_BYTES_CEILING, KvLimits};
use eraft_node::process::drain_of;
use eraft_node::replica::{Identity, Service};
use eraft_node::service::Controls;
use eraft_node::service::shardkv::MigrationOptions;
use eraft_ops::Connection;
use eraft_proto::admin::Status;

use super::expect::{Succeeds as _, WITHIN, until};
use super::host::Host;
use super::sandbox::Sandbox;
use crate::drills::rig::{Core, Disk, Launch, Machine, Network, Process, Program};
use crate::drills::{Checked, ms};

pub(super) struct Node {
    pub machine: Machine,
    pub disk: RefCell<Disk>,
    pub host: Arc<Host>,
    /// The cluster name that a forced recovery has given to this node.
    pub recovered_as: Cell<Option<&'static str>>,
    /// `None` while the node is stopped.
    process: RefCell<Option<Process>>,
}

impl Node {
    /// Sets the time that each write to a store takes.
    pub(super) fn set_latency_ms(&self, latency_ms: u64) {
        self.disk.borrow().faults().latency = ms(latency_ms);
    }
}

pub(super) struct Group<'a> {
    sandbox: &'a Sandbox,
    service: Service,
    /// The number of initial members. The other nodes start with `--join`.
    size: u64,
    nodes: Vec<Node>,
    pub network: Network,
    /// The cluster name.
    pub name: &'static str,
    /// The controllers of a shard group.
    pub ctrlers: BTreeMap<NodeId, SocketAddr>,
    /// The number of old configs that controllers retain.
    pub history_configs: u64,
    /// Whether new members need a snapshot, which has many chunks.
    pub has_short_log: bool,
    /// Whether the nodes support runtime administration, which embedded nodes do not.
    pub has_controls: bool,
    /// Whether the nodes start with `--data-lost`.
    pub data_lost: Cell<bool>,
}

impl<'a> Group<'a> {
    pub(super) fn new(sandbox: &'a Sandbox, service: Service, size: u64, spares: u64) -> Self {
        let node = |_| Node {
            machine: sandbox.machine(),
            disk: RefCell::default(),
            host: Arc::default(),
            recovered_as: Cell::default(),
            process: RefCell::default(),
        };
        Self {
            sandbox,
            service,
            size,
            nodes: (0..size + spares).map(node).collect(),
            network: Network::default(),
            name: "sandbox",
            ctrlers: BTreeMap::new(),
            history_configs: CtrlerLimits::default().history_configs,
            has_short_log: false,
            has_controls: true,
            data_lost: Cell::default(),
        }
    }

    pub(super) fn kv(sandbox: &'a Sandbox, size: u64, spares: u64) -> Self {
        Self::new(sandbox, Service::Kv, size, spares)
    }

    pub(super) fn node(&self, id: u64) -> &Node {
        &self.nodes[id as usize - 1]
    }

    pub(super) fn address(&self, id: u64) -> String {
        self.node(id).machine.address.to_string()
    }

    /// The addresses of the initial members.
    pub(super) fn addresses(&self) -> Vec<String> {
        (1..=self.size).map(|id| self.address(id)).collect()
    }

    /// Formats the members `ids` for `--cluster`, with their IDs.
    pub(super) fn list<'b>(&self, ids: impl IntoIterator<Item = &'b u64>) -> String {
        ids.into_iter().map(|id| format!("{id}={}", self.address(*id))).collect::<Vec<_>>().join(",")
    }

    /// Connects to the initial members.
    pub(super) fn connect(&self) -> Checked<Connection> {
        self.sandbox.connect(self.addresses().join(","))
    }

    /// Starts the initial members, and connects to them once they have a leader.
    pub(super) async fn start_all(&self) -> Checked<Connection> {
        (1..=self.size).for_each(|id| self.start(id));
        self.elected().await?;
        self.connect()
    }

    /// Starts a node. If it exits, it is not restarted, so the runbook's next step with it fails.
    pub(super) fn start(&self, id: u64) {
        let node = self.node(id);
        let known = (1..=self.size.max(id)).map(|id| (NodeId(id), self.node(id).machine.address));
        let cluster_id = node.recovered_as.get().unwrap_or(self.name).to_owned();
        let identity = Identity { cluster_id, service: self.service, id: NodeId(id), nodes: known.collect() };
        let mut options = self.sandbox.options(identity);
        options.replica.heartbeat_ms = 100;
        if self.has_short_log {
            (options.replica.log_bytes_max, options.replica.snapshot_chunk_bytes_max) = (4_000, 1_024);
        }
        let env = Env { link: self.network.link(), ..self.sandbox.env() };
        let mut launch = Launch::new(self.program(), options, &node.disk.borrow(), env);
        launch.asked.joins = id > self.size;
        launch.asked.data_lost = self.data_lost.get();
        launch.asked.controls = self.has_controls.then(|| node.host.clone() as Arc<dyn Controls>);
        launch.observer = node.host.clone();
        let host = node.host.clone();
        launch.on_replica =
            Box::new(move |handle| *host.drain.lock() = Some(drain_of(handle, Arc::default())));
        node.process.replace(Some(launch.spawn(node.machine)));
    }

    fn program(&self) -> Program {
        match self.service {
            Service::Kv => Program::Kv(KvLimits { key_bytes_max: KEY_BYTES_CEILING, ..KvLimits::default() }),
            Service::Ctrler => {
                Program::Ctrler(CtrlerLimits { history_configs: self.history_configs, ..Default::default() })
            }
            Service::Shard(_) => Program::Shard {
                ctrlers: self.ctrlers.clone(),
                migration: MigrationOptions {
                    config_poll_ms: 500,
                    backoff_ms: (20, 300),
                    ..Default::default()
                },
            },
        }
    }

    /// Kills a node, and waits until its disk is closed.
    pub(super) async fn stop(&self, id: u64) {
        let node = self.node(id);
        node.process.take();
        *node.host.drain.lock() = None;
        node.machine.kill().await;
    }

    /// Restarts a node on another disk.
    pub(super) async fn restart_on(&self, id: u64, disk: Disk) -> Checked {
        self.stop(id).await;
        self.node(id).disk.replace(disk);
        self.start(id);
        self.elected().await.map(drop)
    }

    /// Restarts a node with its disk at another address.
    pub(super) async fn move_node(&mut self, id: u64) {
        self.stop(id).await;
        self.nodes[id as usize - 1].machine = self.sandbox.machine();
        self.start(id);
    }

    /// Gives a node that has never run the machine and the disk of another.
    pub(super) fn place(&mut self, id: u64, machine: Machine, disk: Disk) {
        let node = &mut self.nodes[id as usize - 1];
        node.machine = machine;
        node.disk.replace(disk);
    }

    /// Stops a node, copies its disk, and starts it again.
    pub(super) async fn copy_disk(&self, id: u64) -> Checked<Disk> {
        self.stop(id).await;
        let disk = self.node(id).disk.borrow().clone();
        let copy = disk.copy();
        self.restart_on(id, disk).await?;
        Ok(copy)
    }

    /// The Raft state of a node, which is empty while the node is stopped.
    pub(super) fn core(&self, id: u64) -> Core {
        let process = self.node(id).process.borrow();
        process.as_ref().map(|process| process.recorder.events().core.clone()).unwrap_or_default()
    }

    /// Waits for a leader that all running members follow, except partitioned ones.
    pub(super) async fn elected(&self) -> Checked<u64> {
        until("a leader", || {
            let ids = (1..=self.nodes.len() as u64).filter(|id| self.node(*id).process.borrow().is_some());
            let ids: Vec<u64> = ids.filter(|id| !self.network.is_isolated(*id)).collect();
            let leaders = ids.iter().copied().filter(|id| self.core(*id).leader == Some(*id));
            let leader = leaders.max_by_key(|id| self.core(*id).term)?;
            let members = self.core(leader).members.members();
            let follows = |id: &u64| !members.contains(&NodeId(*id)) || self.core(*id).leader == Some(leader);
            ids.iter().all(follows).then_some(leader)
        })
        .await
    }

    /// Returns the leader's voters.
    pub(super) async fn voters(&self) -> Checked<BTreeSet<u64>> {
        Ok(self.core(self.elected().await?).members.voters.iter().map(|id| id.0).collect())
    }

    /// Returns the leader, and the other voters in a random order.
    pub(super) async fn roles(&self) -> Checked<(u64, Vec<u64>)> {
        let leader = self.elected().await?;
        let mut followers: Vec<u64> = self.voters().await?.into_iter().filter(|id| *id != leader).collect();
        followers.sort_by_cached_key(|_| self.sandbox.between(0, 1_000));
        Ok((leader, followers))
    }

    /// Runs `eraft member confirm`.
    pub(super) async fn confirm(&self) -> Checked {
        eraft_ops::members::confirm(&self.connect()?).await.map_err(|error| error.to_string())
    }

    pub(super) async fn status(&self, id: u64) -> Checked<Status> {
        let asked = eraft_ops::rpc::ask(self.node(id).machine.address, WITHIN, &self.sandbox.env()).await;
        asked.succeeds("a status request")
    }

    /// Lets `condition` change every status of a node, in place of any earlier condition.
    pub(super) fn set_condition(&self, id: u64, condition: impl Fn(&mut Status) + Send + 'static) {
        *self.node(id).host.condition.lock() = Some(Box::new(condition));
    }

    pub(super) fn clear_conditions(&self) {
        self.nodes.iter().for_each(|node| *node.host.condition.lock() = None);
    }
}
