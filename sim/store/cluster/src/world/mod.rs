//! The nodes, network and disks of a run, in one madsim runtime.
//!
//! [`eraft_sim_plan::scenario::places`] defines node names and addresses. Clients are named from `c1` and addressed from
//! 10.0.1.1. The phases run on madsim's main node. The scenario's other tasks run on a separate node and stop with it.

mod clients;
mod degradation;
mod disks;
pub mod faultless;
mod latencies;
pub mod limits;
mod mistakes;
mod naming;
mod nodes;
mod other_cluster;
mod outsiders;
mod phase;
mod recovery;
mod releases;
mod settings;
mod stale;
mod upkeep;
mod wakeups;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use eraft_base::mutants::{MutantId, Mutants};
use eraft_base::types::NodeId;
use eraft_client::history;
use eraft_env::BoxFuture;
use eraft_env::link::{Channel, Party, Route};
use eraft_env::random::Draws;
use eraft_sim_oracles::observer::{NodeView, Watcher};
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scenario::{ActionKind, Model};
use eraft_sim_plan::scene::{Stage, label};
use eraft_sim_plan::schedule::{FaultEvent, Leak, Plan};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{RESOURCE_RETRIES, Violation};
use eraft_sim_pure::outcome::{Hit, Traffic};
use eraft_testbed_core::trace::Recorder;
use madsim::runtime::{Handle, NodeHandle};
use madsim::time::TimeHandle;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::buggify::Points;
use crate::disk::{DiskConfig, DiskSim};
use crate::net::{self, LinkConfig, NetConfig, SimNet};

pub use clients::CLIENT_ATTEMPT_MS_MAX;
pub use degradation::{Degradation, Delays};
pub use mistakes::Mistake;
use nodes::NodeState;
pub use nodes::{End, Exit, Reached, Supervisor};
pub use phase::{AGAIN, Phase, Phases};
pub use wakeups::{Outstanding, Pulse};

/// The inputs of a run.
pub struct Setup<'a> {
    pub seed: u64,
    pub plan: &'a Plan,
    pub model: Model,
    pub mutants: Mutants,
    /// Receives the events for a timeline.
    pub stage: Option<Stage>,
    pub leak: Option<Leak>,
}

/// Rounds in which ended tasks are dropped.
const END_ROUNDS: usize = 3;

/// The simulated cluster, its network and disks, and the records of its run.
pub struct World {
    pub seed: u64,
    pub plan: Plan,
    pub model: Model,
    pub mutants: Mutants,
    pub net: SimNet,
    pub disk: Arc<DiskSim>,
    pub points: Arc<Points>,
    pub watcher: Arc<Watcher>,
    pub history: Arc<history::Recorder>,
    pub phases: Arc<Phases>,
    pub begun: Arc<AtomicU64>,
    /// Operations of the workload's clients that were acknowledged.
    pub acknowledged: Arc<AtomicU64>,
    /// Operations that clients wait for.
    pub outstanding: Arc<Outstanding>,
    /// The number of checks that each of the scenario's oracles has made.
    pub judged: Mutex<BTreeMap<&'static str, u64>>,
    pub time: TimeHandle,
    pub leak: Option<Leak>,
    /// The RNG for choices made during the run, such as fault targets and partition sides.
    pub draws: Draws,
    pub handle: Handle,
    /// The machine on which the scenario's tasks run.
    crew: NodeHandle,
    /// All machines, to end them after the run.
    pub machines: Mutex<Vec<madsim::task::NodeId>>,
    nodes: Mutex<BTreeMap<NodeId, NodeState>>,
    /// Nodes that have rotten data, or had their disks replaced.
    pub rotten: Mutex<BTreeSet<NodeId>>,
    /// The first members that have been upgraded.
    upgraded: Mutex<BTreeSet<NodeId>>,
    pub delivered: Mutex<BTreeMap<ActionKind, u64>>,
    pub hits: Mutex<Vec<Hit>>,
    exits: mpsc::UnboundedSender<Exit>,
    pub balancer: OnceLock<NodeHandle>,
    supervisor: OnceLock<Weak<dyn Supervisor>>,
    recovery: Mutex<Option<recovery::Recovery>>,
    /// The last time at which an address stopped serving a history that is not the cluster's present one.
    other_history: Mutex<mistakes::OtherHistory>,
    /// Whether [`Self::limit_loss`] has lowered `network.loss`.
    is_loss_limited: AtomicBool,
}

impl World {
    /// Creates the world inside its runtime. It reports nodes that exit unexpectedly to `exits`.
    pub fn new(setup: Setup<'_>, recorder: Recorder, exits: mpsc::UnboundedSender<Exit>) -> Arc<Self> {
        let Setup { seed, plan, mut model, mutants, stage, leak } = setup;
        let mutants = model.disabled.iter().copied().fold(mutants, Mutants::without).with_knob(model.knob);
        let configuration = &plan.configuration;
        let disk = DiskSim::current();
        let ignores_checksums = mutants.is(MutantId::DiskChecksumIgnored);
        latencies::add_links_of_nodes(&mut model, configuration);
        let disk_with =
            |own| DiskConfig { ignores_checksums, ..latencies::disk(&configuration.disk, &model, own) };
        disk.configure(seed, disk_with(Default::default()));
        for (node, own) in &model.nodes {
            disk.configure_node(*node, disk_with(own.disk));
        }
        disk.log_to(stage.clone());
        let extremes = latencies::with_extremes(plan, &model);
        let extremes = extremes.as_ref().unwrap_or(plan);
        let watcher = Watcher::new(recorder, extremes, mutants, stage.clone());
        watcher.set_liveness_caveat(latencies::liveness_caveat(&extremes.configuration));
        let notice = latencies::notice(&model);
        let net = NetConfig { link: latencies::link(&configuration.network, &model, None), notice };
        let net = SimNet::new(seed, net);
        for ((from, to), latency) in &model.links {
            net.set_link(*from, *to, Some(latencies::link(&configuration.network, &model, Some(*latency))));
        }
        let retries = watcher.checks(RESOURCE_RETRIES).then(|| retries_checked_by(watcher.clone()));
        net.set_sink(retries.into_iter().chain(stage.clone().map(explained)).reduce(both));
        net.log_to(stage.as_ref());
        Arc::new(Self {
            seed,
            mutants,
            net,
            disk,
            points: Arc::new(Points::of_run(seed, configuration, watcher.clone())),
            watcher,
            history: Arc::new(history::Recorder::in_memory()),
            phases: Arc::default(),
            begun: Arc::default(),
            acknowledged: Arc::default(),
            outstanding: Arc::default(),
            judged: Mutex::default(),
            time: TimeHandle::current(),
            leak,
            draws: Draws::new(seed, "world"),
            handle: Handle::current(),
            crew: Handle::current().create_node().name("world").build(),
            machines: Mutex::default(),
            nodes: Mutex::default(),
            rotten: Mutex::default(),
            upgraded: Mutex::default(),
            delivered: Mutex::default(),
            hits: Mutex::default(),
            exits,
            balancer: OnceLock::new(),
            supervisor: OnceLock::new(),
            recovery: Mutex::default(),
            other_history: Mutex::default(),
            is_loss_limited: AtomicBool::new(false),
            plan: plan.clone(),
            model,
        })
    }

    /// Counts a fault of this kind if it had an effect.
    pub fn count(&self, kind: ActionKind, is_delivered: bool) {
        *self.delivered.lock().entry(kind).or_default() += u64::from(is_delivered);
    }

    /// Records, in the trace and in the outcome, that `fault` hits `parties` now.
    pub fn record_hit(&self, fault: &FaultEvent, parties: Vec<String>) {
        self.watcher.note("world", fault.kind().id(), &format!("{} hits {}", fault.id, parties.join("+")));
        self.watcher.measure_fault();
        let at_ms = u64::try_from(self.time.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.hits.lock().push(Hit { fault: fault.id.clone(), at_ms, parties });
    }

    /// Counts one check by `oracle`, and reports its `violation` if there is one.
    pub fn check(&self, oracle: &'static str, violation: Option<String>) {
        self.verify(oracle, violation.map(Statement::from));
    }

    /// [`Self::check`], with the data of the violation.
    pub fn verify(&self, oracle: &'static str, violation: Option<Statement>) {
        self.judged(oracle, 1);
        if let Some(statement) = violation {
            self.fail(oracle, statement);
        }
    }

    /// Reports a violation of `oracle`, if the run checks it.
    pub fn report(&self, oracle: &'static str, message: String) {
        self.fail(oracle, message.into());
    }

    /// [`Self::report`], with the data of the violation.
    pub fn fail(&self, oracle: &'static str, statement: Statement) {
        if self.watcher.checks(oracle) {
            self.watcher.report(Violation::new(oracle, statement));
        }
    }

    /// Whether the plan has a fault of this kind.
    pub fn plans(&self, kind: ActionKind) -> bool {
        self.plan.has(kind)
    }

    /// Whether a fault of a `wanted` kind has started.
    pub fn has_hit(&self, wanted: impl Fn(ActionKind) -> bool) -> bool {
        let hits = self.hits.lock();
        self.plan
            .faults
            .iter()
            .any(|fault| wanted(fault.kind()) && hits.iter().any(|hit| hit.fault == fault.id))
    }

    /// Whether the cluster has groups that serve shards.
    pub fn is_sharded(&self) -> bool {
        self.plan.configuration.cluster.groups > 0
    }

    /// Adds to the number of checks that `oracle` has made.
    pub fn judged(&self, oracle: &'static str, count: u64) {
        *self.judged.lock().entry(oracle).or_default() += count;
    }

    /// The groups, each with its nodes.
    pub fn places(&self) -> Vec<(Place, Vec<NodeId>)> {
        places::of(&self.plan.configuration.cluster)
    }

    /// The nodes of a group.
    pub fn nodes_of(&self, place: Place) -> Vec<NodeId> {
        let of_place = self.places().into_iter().filter(|(known, _)| *known == place);
        of_place.flat_map(|(_, nodes)| nodes).collect()
    }

    /// The nodes with which a group begins.
    pub fn first_members(&self, place: Place) -> Vec<NodeId> {
        let spares = if place == Place::Ctrlers { 0 } else { self.plan.configuration.cluster.spares };
        let mut nodes = self.nodes_of(place);
        nodes.truncate(nodes.len().saturating_sub(usize::try_from(spares).unwrap_or_default()));
        nodes
    }

    /// The current voters of a group, or its first members if none have been observed.
    pub fn voters(&self, place: Place) -> Vec<NodeId> {
        self.watcher.voters(place).unwrap_or_else(|| self.first_members(place))
    }

    /// Starts a task of the scenario.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> madsim::task::JoinHandle<T> {
        // Boxed, so that the compiler makes a task of the runtime once for each result, not for each task.
        let task: BoxFuture<T> = Box::pin(task);
        self.crew.spawn(task)
    }

    /// Ends every task. A task that waits for something that it holds itself, as a server does for its clients, would
    /// otherwise outlive the runtime, with everything that it holds. Events during this are no part of the run.
    pub async fn close(&self) {
        self.watcher.close();
        let machines = std::mem::take(&mut *self.machines.lock());
        for id in machines.into_iter().chain([self.crew.id()]) {
            nodes::kill_frozen(&self.handle, id);
        }
        // Tasks are dropped when they would run next, and their end wakes other tasks.
        for _ in 0..END_ROUNDS {
            madsim::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Every node's id.
    pub fn node_ids(&self) -> Vec<NodeId> {
        self.places().into_iter().flat_map(|(_, nodes)| nodes).collect()
    }

    /// Every node as a party.
    pub fn node_parties(&self) -> Vec<Party> {
        self.node_ids().into_iter().map(Party::Node).collect()
    }

    /// Every client as a party, and every operator.
    pub fn client_parties(&self) -> Vec<Party> {
        self.plan.configuration.clients()
    }

    /// Every node, client and operator.
    pub fn everybody(&self) -> Vec<Party> {
        [self.node_parties(), self.client_parties()].concat()
    }

    /// Returns both directions of every link of the parties in `hit`. There are no links between clients.
    pub fn pairs(&self, hit: &[Party]) -> Vec<(Party, Party)> {
        let everybody = self.everybody();
        let mut pairs = Vec::new();
        for from in &everybody {
            for to in &everybody {
                let is_link = from != to && (matches!(from, Party::Node(_)) || matches!(to, Party::Node(_)));
                if is_link && (hit.contains(from) || hit.contains(to)) {
                    pairs.push((*from, *to));
                }
            }
        }
        pairs
    }

    /// The leader of the latest term among `nodes`, which are a group.
    pub fn leader_of(&self, nodes: &[NodeId]) -> Option<NodeId> {
        let views = self.watcher.views();
        let is_leader = |id: &NodeId, view: &NodeView| view.is_up && view.is_leader && nodes.contains(id);
        let leaders = views.iter().filter(|(id, view)| is_leader(id, view));
        leaders.max_by_key(|(_, view)| view.term).map(|(id, _)| *id)
    }

    /// The links that a partition blocks now.
    pub fn cut_links(&self) -> Vec<(Party, Party)> {
        let mut links = self.pairs(&self.node_parties());
        links.retain(|(from, to)| self.net.is_cut(*from, *to) || self.net.is_refusing(*from, *to));
        links
    }

    /// How links behave without faults, unless the scenario gives them a latency of their own.
    pub fn quiet_link(&self) -> LinkConfig {
        self.link_with(None)
    }

    /// How the link from `from` to `to` behaves without faults.
    pub fn quiet_link_between(&self, from: Party, to: Party) -> LinkConfig {
        self.link_with(self.model.links.get(&(from, to)).copied())
    }

    fn link_with(&self, latency: Option<Duration>) -> LinkConfig {
        let link = latencies::link(&self.plan.configuration.network, &self.model, latency);
        let is_limited = self.is_loss_limited.load(Ordering::Relaxed);
        LinkConfig {
            loss: if is_limited { eraft_sim_plan::schedule::LASTING_LOSS_MAX } else { link.loss },
            ..link
        }
    }

    /// Whether `network.loss` is too high for the bounds of liveness.
    pub fn has_heavy_loss(&self) -> bool {
        self.plan.configuration.network.loss > eraft_sim_plan::schedule::LASTING_LOSS_MAX
    }

    /// Lowers `network.loss` to a rate at which the bounds of liveness hold, or restores it. Returns whether the links have changed.
    pub fn limit_loss(&self, is_limited: bool) -> bool {
        if !self.has_heavy_loss() || self.is_loss_limited.swap(is_limited, Ordering::Relaxed) == is_limited {
            return false;
        }
        self.net.set_links(self.quiet_link());
        for (from, to) in self.model.links.keys() {
            self.net.set_link(*from, *to, Some(self.quiet_link_between(*from, *to)));
        }
        true
    }

    /// The shortest and the longest election timeout of all nodes.
    pub fn election_timeout_ms(&self) -> (u64, u64) {
        let of_node = |node| self.model.election_timeout_ms_of(node, &self.plan.configuration.cluster);
        let ranges = self.node_ids().into_iter().map(of_node);
        ranges.reduce(|all, one| (all.0.min(one.0), all.1.max(one.1))).unwrap_or_default()
    }

    /// Makes the watcher measure the run.
    pub fn measure(&self) {
        let (net, disk) = (self.net.clone(), self.disk.clone());
        let safety = Duration::from_millis(self.plan.configuration.phases.safety_ms);
        let end = if self.plan.steps.is_empty() { safety } else { Duration::MAX };
        let has_clients = self.plan.operations.iter().any(|operations| !operations.is_empty());
        self.watcher.measure(self.model.measure_from..end, has_clients, move || Traffic {
            messages: net.counters().sent,
            bytes: net.sent_bytes(),
            fsyncs: disk.writes_so_far(),
        });
        let heartbeat = Duration::from_millis(self.plan.configuration.cluster.heartbeat_ms);
        self.watcher.measure_failovers(Duration::from_millis(self.election_timeout_ms().1), heartbeat);
    }

    /// Keeps madsim's list of tasks from growing: counting the tasks prunes it.
    pub fn prune_tasks(&self) {
        self.handle.metrics().num_tasks();
    }
}

/// Whether one node leads and all of `healthy`, which are of one group, follow it.
pub fn is_led(watcher: &Watcher, healthy: &[NodeId]) -> bool {
    let views = watcher.views();
    let place = healthy.first().map(|node| Place::of(*node));
    let is_leader =
        |node: &NodeId, view: &NodeView| view.is_up && view.is_leader && Some(Place::of(*node)) == place;
    let leader = views.iter().filter(|(node, view)| is_leader(node, view)).max_by_key(|(_, view)| view.term);
    let Some((leader, view)) = leader else { return false };
    healthy.iter().all(|id| {
        views.get(id).is_some_and(|other| {
            other.is_up && other.term == view.term && (id == leader || other.leader == Some(*leader))
        })
    })
}

/// A sink that passes the messages of clients' connections to the oracle resource.retries.
fn retries_checked_by(watcher: Arc<Watcher>) -> net::Sink {
    let mut originals = net::Originals::default();
    Box::new(move |message, frame| {
        // A client gets only replies, which need not be decoded.
        if message.route.channel != Channel::Client || matches!(message.route.to, Party::Client(_)) {
            return;
        }
        // A copy that the network makes is not an attempt.
        if originals.selects(message) {
            watcher.client_frame_sent(message.sent_at, message.route.from, frame);
        }
    })
}

fn both(mut first: net::Sink, mut second: net::Sink) -> net::Sink {
    Box::new(move |message, frame| {
        first(message, frame);
        second(message, frame);
    })
}

/// A sink that shows the fate of every message on `stage`.
fn explained(stage: Stage) -> net::Sink {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    Box::new(move |message, frame| {
        let Route { from, to, channel } = message.route;
        let is_reply = matches!(from, Party::Node(_)) && channel == Channel::Client;
        let node = if let Party::Node(_) = from { from } else { to };
        let place = if let Party::Node(id) = node { Place::of(id) } else { Place::Alone };
        let (kind, text) = label::frame(place, channel, is_reply, frame);
        let times = (micros(message.sent_at), micros(message.at));
        stage.lock().message(
            times,
            &places::party_name(from),
            &places::party_name(to),
            kind,
            message.outcome.word(),
            &text,
        );
    })
}
