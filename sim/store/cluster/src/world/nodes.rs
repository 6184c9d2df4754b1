//! The node lifecycle: start, stop, and restart after an unexpected exit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::buggify::{Buggify, Point};
use eraft_env::link::Party;
use eraft_env::timers::Clock;
use eraft_env::{BoxFuture, Env};
use eraft_machine::StateMachine;
use eraft_machine::ctrler::CtrlerMachine;
use eraft_machine::kv::KvMachine;
use eraft_machine::shardkv::ShardMachine;
use eraft_node::observe::{Both, Event, Observer};
use eraft_node::replica::members::{Change, ChangeError};
use eraft_node::replica::{Handle, Options, TransferError};
use eraft_node::service::node::{Asked, Node, NodeOptions, serve_with};
use eraft_node::service::recovery::force_new_group;
use eraft_node::service::{shardkv, upgrade};
use eraft_proto::admin::Status;
use eraft_sim_oracles::observer::logs::with_node_log;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::statement;
use futures_util::future::{Either, select};
use tokio::sync::{Notify, mpsc, oneshot};

use super::mistakes::Mistake;
use super::outsiders::Outsider;
use super::recovery::RECOVERED_NAME;
use super::settings::SOLE_VOTER_BACKOFF_MS;
use super::{World, latencies};
use crate::disk::{DiskCounters, DiskSim};

/// The delay before a node that exited unexpectedly is restarted, as a service manager would do.
const RESTART_AFTER: Duration = Duration::from_millis(300);

/// What the scenario knows of a node.
pub(crate) struct NodeState {
    madsim_id: madsim::task::NodeId,
    /// The number of starts.
    incarnation: Arc<AtomicU64>,
    /// The task that closes the sockets of its last process, if a power loss or `network.reset_ms` delays that.
    killing: Option<madsim::task::JoinHandle<()>>,
    /// Notified when it loses power.
    power_loss: Arc<Notify>,
    is_up: bool,
    /// The fault that has ended the node and will start it again.
    pub owner: Option<String>,
    /// Whether the node stays as it is to the end of the run.
    is_retired: bool,
    pub has_missed_its_disk: bool,
    /// The time since which its process is low on disk space.
    pub low_since: Option<Duration>,
    /// The counters of its disk when it was started.
    met_at_start: DiskCounters,
    /// Access to its replica without the network, for scripts and operators.
    reach: Reach,
    /// Its clock, which survives its process.
    pub clock: Clock,
    /// What its operator has got wrong.
    pub mistake: Option<Mistake>,
}

/// How the scenario reaches a node's replica.
enum Reach {
    Not,
    /// Returns the replica once it has been opened.
    Opening(Box<dyn FnMut() -> Option<Reached> + Send>),
    Open(Reached),
}

/// A replica, by its state machine.
#[derive(Clone)]
pub enum Reached {
    Kv(Handle<KvMachine>),
    Ctrler(Handle<CtrlerMachine>),
    Shard(Handle<ShardMachine>),
}

/// A node that exited without being stopped by a fault.
pub struct Exit {
    node: NodeId,
    incarnation: u64,
    why: String,
}

/// Kills a machine that may be paused. madsim would drop its paused tasks in the caller's context, and under a lock of the runtime.
pub(super) fn kill_frozen(handle: &madsim::runtime::Handle, machine: madsim::task::NodeId) {
    handle.resume(machine);
    handle.kill(machine);
}

/// How a node is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process is killed.
    Process,
    /// The machine loses power.
    Power,
    /// The machine loses power in the middle of a write, if it is writing.
    Torn,
}

/// The part of a node's process that `eraft serve` provides in production. Only runs with administrative operations have one.
pub trait Supervisor: Send + Sync {
    /// Returns the options of a starting node, and the future that stops it.
    fn start_process(self: Arc<Self>, id: NodeId, options: &mut Options) -> (Asked, BoxFuture<()>);

    /// Notes that the node has returned without an error. Returns whether a graceful shutdown had asked for that.
    fn process_returned(&self, id: NodeId) -> bool;

    /// Notes that the process of a node has exited.
    fn process_ended(&self, id: NodeId);

    /// Notes that a forced recovery has lost entries.
    fn entries_are_lost(&self, _loss: &eraft_sim_oracles::observer::Loss) {}

    /// Returns an observer of the nodes' events.
    fn observer(&self) -> Arc<dyn Observer>;
}

impl World {
    /// Sets the supervisor. Call this before the nodes start.
    pub fn set_supervisor(&self, supervisor: Weak<dyn Supervisor>) {
        let _ = self.supervisor.set(supervisor);
    }

    pub(crate) fn supervisor(&self) -> Option<Arc<dyn Supervisor>> {
        self.supervisor.get()?.upgrade()
    }

    /// Builds and starts all nodes.
    pub fn start_nodes(self: &Arc<Self>) {
        for (place, _) in self.places() {
            let addresses: BTreeMap<NodeId, SocketAddr> =
                self.first_members(place).into_iter().map(|id| (id, places::address(id))).collect();
            for (id, address) in &addresses {
                self.start_first(place, *id, *address, &addresses);
            }
        }
    }

    /// Whether the node was ever started.
    pub fn has_begun(&self, id: NodeId) -> bool {
        self.nodes.lock().contains_key(&id)
    }

    /// Starts a node for the first time.
    pub fn start_first(
        self: &Arc<Self>,
        place: Place,
        id: NodeId,
        address: SocketAddr,
        group: &BTreeMap<NodeId, SocketAddr>,
    ) {
        let incarnation = Arc::new(AtomicU64::new(0));
        let clock = Clock::default();
        let start = Start {
            seed: self.seed,
            options: self.node_options(place, id, group),
            world: Arc::downgrade(self),
            exits: self.exits.clone(),
            incarnation: incarnation.clone(),
            clock: clock.clone(),
        };
        let builder = self.handle.create_node().name(places::name(id)).ip(address.ip());
        let node = builder.init(move || start.clone().run()).build();
        self.machines.lock().push(node.id());
        let state = NodeState {
            killing: None,
            power_loss: Arc::default(),
            madsim_id: node.id(),
            incarnation,
            is_up: true,
            owner: None,
            is_retired: false,
            has_missed_its_disk: false,
            low_since: None,
            met_at_start: DiskCounters::default(),
            reach: Reach::Not,
            clock,
            mistake: None,
        };
        self.nodes.lock().insert(id, state);
    }

    /// The clock of a node that was started.
    pub fn clock_of(&self, id: NodeId) -> Option<Clock> {
        self.nodes.lock().get(&id).map(|node| node.clock.clone())
    }

    /// Whether the node's process runs.
    pub fn is_up(&self, id: NodeId) -> bool {
        self.nodes.lock().get(&id).is_some_and(|node| node.is_up)
    }

    /// The nodes that are down, each with the number of its starts.
    pub fn stopped_nodes(&self) -> BTreeSet<(NodeId, u64)> {
        let nodes = self.nodes.lock();
        let stopped = nodes.iter().filter(|(_, node)| !node.is_up);
        stopped.map(|(id, node)| (*id, node.incarnation.load(Ordering::Relaxed))).collect()
    }

    pub fn reached(&self, id: NodeId) -> Option<Reached> {
        let mut nodes = self.nodes.lock();
        let reach = &mut nodes.get_mut(&id)?.reach;
        if let Reach::Opening(is_open) = reach
            && let Some(reached) = is_open()
        {
            *reach = Reach::Open(reached);
        }
        match reach {
            Reach::Open(reached) => Some(reached.clone()),
            Reach::Not | Reach::Opening(_) => None,
        }
    }

    /// The replica of a node that runs and has opened its disk, in a group that stands alone; see `expect_replica`.
    pub fn replica(&self, id: NodeId) -> Option<Handle<KvMachine>> {
        match self.reached(id)? {
            Reached::Kv(handle) => Some(handle),
            Reached::Ctrler(_) | Reached::Shard(_) => None,
        }
    }

    /// Awaits a direct call of a node's replica, or returns `None` once the node loses power. Its tasks are then frozen, so the call
    /// would not even fail.
    pub async fn while_powered<T>(&self, id: NodeId, call: impl Future<Output = T>) -> Option<T> {
        let power_loss = self.nodes.lock().get(&id)?.power_loss.clone();
        let (call, lost) = (pin!(call), pin!(power_loss.notified()));
        match select(call, lost).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    /// Lets an operator ask the node `leader` for a transfer to `to`. Returns the outcome, or `None` if `leader` does not run.
    pub async fn transfer(&self, leader: NodeId, to: NodeId) -> Option<Result<NodeId, TransferError>> {
        let result = match self.reached(leader)? {
            Reached::Kv(handle) => self.while_powered(leader, handle.transfer(to)).await,
            Reached::Ctrler(handle) => self.while_powered(leader, handle.transfer(to)).await,
            Reached::Shard(handle) => self.while_powered(leader, handle.transfer(to)).await,
        };
        Some(result.unwrap_or(Err(TransferError::Stopped)))
    }

    /// Lets an operator ask the node `leader` for other members.
    pub async fn ask_for_members(
        &self,
        leader: NodeId,
        change: Change,
    ) -> Option<Result<Option<NodeId>, ChangeError>> {
        let wish = wording::membership_change(&change);
        let result = match self.reached(leader)? {
            Reached::Kv(handle) => self.while_powered(leader, handle.change_members(change)).await,
            Reached::Ctrler(handle) => self.while_powered(leader, handle.change_members(change)).await,
            Reached::Shard(handle) => self.while_powered(leader, handle.change_members(change)).await,
        };
        let result = result.unwrap_or(Err(ChangeError::Stopped));
        let answer = match &result {
            Ok(Some(added)) => {
                format!("accepts an operator's request to {wish}, as {}", places::name(*added))
            }
            Ok(None) => format!("accepts an operator's request to {wish}"),
            Err(error) => format!("rejects an operator's request to {wish}: {error}"),
        };
        self.watcher.remark(&places::name(leader), answer);
        Some(result)
    }

    /// The status of a node's replica, if it runs; see `expect_replica`.
    pub async fn status(&self, id: NodeId) -> Option<Status> {
        match self.reached(id)? {
            Reached::Kv(handle) => self.while_powered(id, handle.status()).await?,
            Reached::Ctrler(handle) => self.while_powered(id, handle.status()).await?,
            Reached::Shard(handle) => self.while_powered(id, handle.status()).await?,
        }
    }

    /// Prepares the place where a starting node leaves its replica's handle.
    pub(crate) fn expect_replica<M: StateMachine>(
        &self,
        id: NodeId,
        reached: fn(Handle<M>) -> Reached,
    ) -> Option<oneshot::Sender<Handle<M>>> {
        let (ready, mut is_ready) = oneshot::channel();
        let is_open = move || is_ready.try_recv().ok().map(reached);
        self.nodes.lock().get_mut(&id)?.reach = Reach::Opening(Box::new(is_open));
        Some(ready)
    }

    /// Ends a node, which `owner` will start again. Returns false if it does not run.
    pub fn stop(&self, id: NodeId, end: End, owner: Option<&str>) -> bool {
        let (madsim_id, power_loss) = {
            let mut nodes = self.nodes.lock();
            let Some(node) = nodes.get_mut(&id).filter(|node| node.is_up) else { return false };
            node.is_up = false;
            node.low_since = None;
            node.reach = Reach::Not;
            node.owner = owner.map(str::to_owned);
            (node.madsim_id, node.power_loss.clone())
        };
        self.watcher.note(
            &places::name(id),
            "node.end",
            if end == End::Process { "process" } else { "power" },
        );
        // Network and disk are notified first, because peers would immediately notice madsim's own handling of a kill.
        match end {
            End::Process => {
                self.net.process_death(Party::Node(id));
                self.disk.process_death(id);
            }
            End::Power => {
                self.net.power_loss(Party::Node(id));
                self.disk.power_loss(id);
            }
            End::Torn => {
                self.net.power_loss(Party::Node(id));
                self.disk.torn_write(id);
            }
        }
        match (end, self.model.reset) {
            (End::Process, None) => self.handle.kill(madsim_id),
            (End::Process, Some(reset)) => self.kill_after(id, madsim_id, reset),
            // Its connections stay silent until it restarts, or until the kernels of all its peers have given up.
            (End::Power | End::Torn, _) => {
                self.kill_after(id, madsim_id, latencies::notice(&self.model).silence.max);
                power_loss.notify_waiters();
            }
        }
        self.supervisor().inspect(|supervisor| supervisor.process_ended(id));
        self.watcher.down(id);
        true
    }

    /// Stops the tasks of a node now, and closes its sockets after `reset` or at its next start. madsim ends the response of a peer's stream as soon as it
    /// kills a node, whatever the simulated network says.
    fn kill_after(&self, id: NodeId, madsim_id: madsim::task::NodeId, reset: Duration) {
        self.handle.pause(madsim_id);
        let handle = self.handle.clone();
        let killing = self.spawn(async move {
            madsim::time::sleep(reset).await;
            kill_frozen(&handle, madsim_id);
        });
        self.nodes.lock().entry(id).and_modify(|node| node.killing = Some(killing));
    }

    /// Starts a node. Returns false if it is not down.
    pub fn start(&self, id: NodeId) -> bool {
        let (madsim_id, killing) = {
            let mut nodes = self.nodes.lock();
            let Some(node) = nodes.get_mut(&id).filter(|node| !node.is_up && !node.is_retired) else {
                return false;
            };
            node.is_up = true;
            node.owner = None;
            node.met_at_start = self.disk.counters(id);
            (node.madsim_id, node.killing.take())
        };
        if let Some(killing) = killing {
            killing.abort();
            kill_frozen(&self.handle, madsim_id);
        }
        self.watcher.note(&places::name(id), "node.start", "");
        self.net.revive(Party::Node(id));
        self.handle.restart(madsim_id);
        true
    }

    /// Starts the nodes that `owner` has ended, except those that run again already.
    pub fn start_owned(&self, owner: &str) {
        let owned: Vec<NodeId> = self
            .nodes
            .lock()
            .iter()
            .filter(|(_, node)| node.owner.as_deref() == Some(owner))
            .map(|(id, _)| *id)
            .collect();
        for id in owned {
            self.start(id);
        }
    }

    /// Whether the node belongs to a group, judging by its disk.
    pub fn is_member(&self, id: NodeId) -> bool {
        self.disk.durable(id, "log").is_some_and(|log| !log.is_empty())
    }

    /// Leaves the node as it is for the rest of the run.
    pub fn retire(&self, id: NodeId) {
        if let Some(node) = self.nodes.lock().get_mut(&id) {
            node.is_retired = true;
        }
    }

    /// Lets a retired node be started again.
    pub fn reinstate(&self, id: NodeId) {
        if let Some(node) = self.nodes.lock().get_mut(&id) {
            node.is_retired = false;
        }
    }

    /// Restarts nodes that exit unexpectedly, until the end of the run.
    pub async fn supervise(self: Arc<Self>, mut exited: mpsc::UnboundedReceiver<Exit>) {
        while let Some(exit) = exited.recv().await {
            self.exited(&exit);
            let (world, node) = (self.clone(), exit.node);
            self.spawn(async move {
                madsim::time::sleep(RESTART_AFTER).await;
                if world.nodes.lock().get(&node).is_some_and(|node| node.owner.is_none()) {
                    world.start(node);
                }
            });
        }
    }

    fn exited(&self, exit: &Exit) {
        let met = {
            let nodes = self.nodes.lock();
            let node = &nodes[&exit.node];
            if !node.is_up || node.incarnation.load(Ordering::Relaxed) != exit.incarnation {
                return;
            }
            node.met_at_start
        };
        self.watcher.note(&places::name(exit.node), "node.exit", &exit.why);
        let now = self.disk.counters(exit.node);
        let failures = |counters: &DiskCounters| {
            counters.write_errors + counters.read_errors + counters.full + counters.rotten
        };
        if !Exemption::DiskExit.applies(failures(&now) != failures(&met)) {
            let message = statement!(
                "{node} exits although its disk has not failed: {why}",
                node = exit.node,
                why = exit.why
            );
            self.fail("sim.exit", message);
        }
        self.stop(exit.node, End::Process, None);
        if self.has_bad_log(exit.node) {
            self.retire(exit.node);
        }
    }

    /// Whether the node's log is damaged. Such a replica never works again.
    pub fn has_bad_log(&self, id: NodeId) -> bool {
        self.disk.is_rotten(id, "log")
    }
}

/// Makes a node measure durations, as it does for its metrics.
struct Metrics;

impl Observer for Metrics {
    fn observe(&self, _: NodeId, _: &Event<'_>) {}

    fn wants_times(&self) -> bool {
        true
    }
}

/// What each process of a node starts with.
#[derive(Clone)]
struct Start {
    seed: u64,
    options: NodeOptions,
    /// Weak, because the nodes' closures live in the runtime, and the world holds the runtime's handle.
    world: Weak<World>,
    exits: mpsc::UnboundedSender<Exit>,
    incarnation: Arc<AtomicU64>,
    clock: Clock,
}

impl Start {
    async fn run(mut self) {
        let Some(world) = self.world.upgrade() else { return };
        let id = self.options.identity.id;
        let incarnation = self.incarnation.fetch_add(1, Ordering::Relaxed) + 1;
        let (link, watcher) = (world.link_of(id), world.observer_of(id));
        let has_lost_data = world.rotten.lock().contains(&id) && !world.is_astray(id);
        if has_lost_data && world.is_sole_founder(id) && !world.is_member(id) {
            world.await_group_of_founder().await;
        }
        world.give_list(&mut self.options.identity, incarnation);
        // A sole voter waits for its longest pause before it serves, which would outlast most faults. A member that has lost its data needs
        // that whole wait, because a peer's attempt to connect may have begun while its power was off.
        if has_lost_data {
            self.options.replica.reconnect_backoff_ms = Options::default().reconnect_backoff_ms;
        } else if self.options.identity.nodes.len() == 1 || world.mistake_of(id) == Some(Mistake::OtherGroup)
        {
            self.options.replica.reconnect_backoff_ms = SOLE_VOTER_BACKOFF_MS;
        }
        let listen = world.give_address(&mut self.options.identity);
        let volume = Arc::new(DiskSim::current().volume(id));
        let surroundings = Env {
            link,
            clock: self.clock,
            // Another cluster must get an ID, or no node could tell it from this one.
            buggify: match world.outsider(id) {
                Some(Outsider::Foreign) => Buggify::default(),
                _ => Buggify::new(world.points.clone(), Party::Node(id))
                    .of_release(world.has_previous_release(id)),
            },
            // Every start has other draws, as a real process would.
            draws: crate::reseed::draws(self.seed, &format!("{id} start {incarnation}")),
        };
        // Repeating a recovery changes nothing, so a foreign node does it at every start.
        let is_foreign = world.mistake_of(id) == Some(Mistake::OtherCluster { is_recovered: true });
        let world = if world.awaits_recovery(id) || is_foreign {
            drop(world);
            if let Err(error) = force_new_group(&*volume, RECOVERED_NAME, &surroundings).await {
                let _ = self.exits.send(Exit { node: id, incarnation, why: error.to_string() });
                return;
            }
            let Some(world) = self.world.upgrade() else { return };
            world.note_recovered(id);
            world
        } else {
            world
        };
        let world = if world.has_hold_flag(id) {
            drop(world);
            if let Err(error) = upgrade::hold(&*volume).await {
                let _ = self.exits.send(Exit { node: id, incarnation, why: error.to_string() });
                return;
            }
            let Some(world) = self.world.upgrade() else { return };
            world
        } else {
            world
        };
        let (mut asked, shutdown) = match world.supervisor() {
            Some(supervisor) => supervisor.start_process(id, &mut self.options.replica),
            None => (Asked::default(), Box::pin(std::future::pending()) as BoxFuture<()>),
        };
        asked.listen = listen;
        asked.data_lost |= world.survives_without_data(id);
        let asked = world.asked(asked);
        let has_metrics = surroundings.buggify.forces(Point::Metrics);
        let watcher = if has_metrics { Arc::new(Both(watcher, Metrics)) } else { watcher };
        let observer = with_node_log(self.options.identity.service, watcher);
        let (options, ctrlers) = (self.options, None);
        let result = match Place::of(id) {
            Place::Alone if world.api_limits().is_some() => {
                super::limits::serve(world, options, asked, volume, surroundings, observer, shutdown).await
            }
            Place::Alone => {
                let (machine, ready) = (world.kv_machine(id), world.expect_replica(id, Reached::Kv));
                drop(world);
                let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers, ready };
                serve_with(node, |_| None, shutdown).await
            }
            Place::Ctrlers => {
                let machine = world.ctrler_machine(id.0 + (incarnation << 32));
                let ready = world.expect_replica(id, Reached::Ctrler);
                drop(world);
                let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers, ready };
                serve_with(node, |_| None, shutdown).await
            }
            Place::Group(_) => {
                let options = world.group_options(options);
                let ready = world.expect_replica(id, Reached::Shard);
                drop(world);
                shardkv::serve_at(asked, options, volume, surroundings, observer, ready, shutdown).await
            }
        };
        let supervisor = || self.world.upgrade()?.supervisor();
        if result.is_ok() && supervisor().is_some_and(|supervisor| supervisor.process_returned(id)) {
            // The shutdown checks the disk, and then ends the process.
            return std::future::pending().await;
        }
        let why = result.err().map_or_else(|| "it returned".to_owned(), |error| error.to_string());
        let _ = self.exits.send(Exit { node: id, incarnation, why });
    }
}
