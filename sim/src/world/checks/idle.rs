//! Checks resource.idle: after the last operation, the cluster releases its resources and only exchanges heartbeats.
//!
//! The cluster is measured in consecutive windows, and passes with the first window in which everything is within its
//! bound. This extends the run, so the oracle is enabled only in scenarios that name it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::link::{Channel, Party, Route};
use eraft_machine::DRIVER_PREFIX;
use eraft_machine::session::SESSION_PREFIX;
use eraft_node::replica::Options;
use eraft_proto::kv::Session;
use eraft_sim_cluster::net::HeldStream;
use eraft_sim_cluster::world::End;
use eraft_sim_oracles::observer::NodeView;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::RESOURCE_IDLE;
use eraft_sim_pure::oracles::shards::DataKey;
use eraft_sim_pure::statement;
use madsim::time::sleep;
use prost::Message as _;

use super::Checks;
use super::disk_usage::obsolete_files;

/// The duration of one measurement.
const WINDOW_MS: u64 = 2_000;
/// A sender waits this many times `snapshot_silence_ms` for a lost confirmation, and the receiver once more for data.
const SNAPSHOT_SILENCES: u64 = 7;
/// The tasks of a node without peers and streams. A node that serves shards also runs a migration worker.
const BASE_TASKS: u64 = 6;
const WORKER_TASKS: u64 = 8;
/// The requests per window with which a group follows the controllers' configs and looks for migration work.
const WORKER_REQUESTS: u64 = 16;
/// The connection attempts per window from one node to another that it cannot reach, including fencing probes.
const ATTEMPTS_PER_LINK: u64 = 8;
/// The attempts in the first window after a peer has died, while the backoff is still growing.
const FIRST_ATTEMPTS_MAX: u64 = 12;

/// A quantity, and the most that an idle cluster may have of it.
struct Gauge {
    /// `None` for the whole cluster.
    owner: Option<NodeId>,
    what: &'static str,
    value: u64,
    limit: u64,
}

/// Describes the first gauge that exceeds its limit. The cluster consists of `nodes`.
fn excess(gauges: &[Gauge], nodes: &[NodeId]) -> Option<Statement> {
    let Gauge { owner, what, value, limit } = gauges.iter().find(|gauge| gauge.value > gauge.limit)?;
    let owner =
        owner.map_or_else(|| statement!("the cluster of {nodes}", nodes), |node| statement!("{node}", node));
    Some(statement!(
        "{owner} has {actual} {what}; the limit is {expected}",
        owner,
        actual = value,
        expected = limit
    ))
}

/// The counters of the whole cluster at one time.
struct Counters {
    messages: u64,
    connection_attempts: u64,
    /// The steps and the disk writes of each node.
    nodes: BTreeMap<NodeId, (u64, u64)>,
}

impl Checks<'_> {
    /// Waits until the cluster is idle. `healthy` are the nodes that were healed after the fault phase.
    pub(crate) async fn check_idle(&self, healthy: &[NodeId]) {
        self.world.watcher.note("world", "phase", "idle");
        let options = Options::default();
        let patience_ms = SNAPSHOT_SILENCES * options.snapshot_silence_ms + options.snapshot_hold_ms;
        let patience = Duration::from_millis(patience_ms);
        let started = self.world.time.elapsed();
        loop {
            let before = self.counters();
            sleep(Duration::from_millis(WINDOW_MS)).await;
            let Some(found) = self.busy(healthy, &before) else { break };
            let waited = self.world.time.elapsed() - started;
            if waited > patience {
                let message = statement!(
                    "{seconds} s after the last operation, {found}",
                    seconds = waited.as_secs(),
                    found
                );
                return self.world.fail(RESOURCE_IDLE, message);
            }
        }
        self.world.judged(RESOURCE_IDLE, 1);
        Allowance::awaited(self.world.time.elapsed() - started, patience).record(RESOURCE_IDLE);
        self.check_backoff(healthy).await;
    }

    /// Kills a follower of a fully healthy standalone group, and checks that the leader reconnects with backoff. The
    /// follower's machine refuses each attempt immediately, so only the backoff limits their rate.
    async fn check_backoff(&self, healthy: &[NodeId]) {
        let group = self.world.nodes_of(Place::Alone);
        // If messages are lost, the other followers may campaign and connect too.
        let is_reliable = self.world.plan.configuration.network.loss == 0.0;
        let Some(leader) =
            self.world.leader_of(&group).filter(|_| group.len() > 2 && self.is_whole(healthy) && is_reliable)
        else {
            return;
        };
        let Some(follower) = group.iter().copied().find(|node| *node != leader) else { return };
        let before = self.world.net.connection_attempts();
        self.world.stop(follower, End::Process, None);
        sleep(Duration::from_millis(WINDOW_MS)).await;
        let attempts = self.world.net.connection_attempts() - before;
        if attempts > FIRST_ATTEMPTS_MAX && self.world.leader_of(&group) == Some(leader) {
            let message = statement!(
                "{leader} made {actual} connection attempts in the {WINDOW_MS} ms after {follower} was \
                 killed; with backoff, the limit is {expected}",
                leader,
                actual = attempts,
                follower,
                expected = FIRST_ATTEMPTS_MAX
            );
            self.world.fail(RESOURCE_IDLE, message);
        }
    }

    /// Whether every node is healthy and a member of its group.
    fn is_whole(&self, healthy: &[NodeId]) -> bool {
        healthy.len() == self.world.node_ids().len() && self.world.plan.configuration.cluster.spares == 0
    }

    fn counters(&self) -> Counters {
        let of_node =
            |node| (node, (self.world.watcher.usage(node).steps, self.world.disk.counters(node).writes));
        Counters {
            messages: self.world.net.counters().sent,
            connection_attempts: self.world.net.connection_attempts(),
            nodes: self.world.node_ids().into_iter().map(of_node).collect(),
        }
    }

    /// Describes a resource that is not within its bound in the window that began with the counters `before`.
    fn busy(&self, healthy: &[NodeId], before: &Counters) -> Option<Statement> {
        let (views, after) = (self.world.watcher.views(), self.counters());
        let (tasks, streams) =
            (self.world.handle.metrics().num_tasks_by_node(), self.world.net.held_streams());
        let mut gauges = Vec::new();
        for (&node, view) in views.iter().filter(|(node, view)| view.is_up && healthy.contains(node)) {
            let owner = places::name(node);
            let mut limits = self.process_limits(node, tasks.get(&owner).copied().unwrap_or(0), &streams);
            let ((steps, writes), (steps_before, writes_before)) = (after.nodes[&node], before.nodes[&node]);
            limits.push(("Raft inputs per window", steps.saturating_sub(steps_before), self.steps_max(node)));
            limits.push(("disk writes per window", writes - writes_before, 0));
            // A node that has left its group receives nothing, and keeps its data.
            if self.world.watcher.voters(Place::of(node)).is_none_or(|voters| voters.contains(&node)) {
                limits.extend(self.replica_limits(node, view, &views, healthy));
                limits.extend(self.state_limits(node));
            }
            let gauge = |(what, value, limit)| Gauge { owner: Some(node), what, value, limit };
            gauges.extend(limits.into_iter().map(gauge));
        }
        for node in views.keys().copied().filter(|node| self.has_cleaned_up(*node)) {
            if let Some(what) =
                obsolete_files(&self.world.disk.inventory(node), &self.world.state_store(node), false)
            {
                return Some(statement!("{node} {what}", node));
            }
        }

        let nodes = self.world.node_ids();
        let links =
            self.world.places().iter().map(|(_, group)| group.len() * (group.len() + 1)).sum::<usize>()
                as u64;
        let attempts = after.connection_attempts - before.connection_attempts;
        let messages_max = nodes.iter().map(|node| self.steps_max(*node)).sum::<u64>() / 2;
        let gauge = |what, value, limit| Gauge { owner: None, what, value, limit };
        gauges.push(gauge(
            "connection attempts per window",
            attempts,
            if self.is_whole(healthy) { 0 } else { links * ATTEMPTS_PER_LINK },
        ));
        gauges.push(gauge("messages per window", after.messages - before.messages, messages_max));
        excess(&gauges, &nodes)
    }

    /// The inputs that a leader processes in a window: a timeout and a reply from each follower per heartbeat, and the
    /// same for each read of a migration worker.
    fn steps_max(&self, node: NodeId) -> u64 {
        let cluster = &self.world.plan.configuration.cluster;
        let reads = match Place::of(node) {
            Place::Alone => 0,
            Place::Ctrlers => WORKER_REQUESTS * cluster.groups,
            Place::Group(_) => WORKER_REQUESTS,
        };
        let rounds = WINDOW_MS / cluster.heartbeat_ms + WINDOW_MS / cluster.election_timeout_ms + reads + 4;
        let network = &self.world.plan.configuration.network;
        let copies = if network.duplicate > 0.0 { 4 } else { 1 };
        copies * rounds * self.world.nodes_of(Place::of(node)).len() as u64
    }

    /// The tasks and connections of a node.
    fn process_limits(
        &self,
        node: NodeId,
        tasks: usize,
        streams: &[HeldStream],
    ) -> Vec<(&'static str, u64, u64)> {
        let own = Party::Node(node);
        let holds = |stream: &&HeldStream| {
            (stream.route.from == own && stream.has_sender) || (stream.route.to == own && stream.has_receiver)
        };
        let held = streams.iter().filter(holds).count() as u64;
        // For each member, a node has one task that sends Raft messages and one that forwards requests.
        let members = self.world.nodes_of(Place::of(node)).len() as u64;
        // A worker has a task for its connection to each controller and to each node of the other groups.
        let worker = match Place::of(node) {
            Place::Group(_) => WORKER_TASKS + self.world.node_ids().len() as u64,
            Place::Alone | Place::Ctrlers => 0,
        };
        let mut alive: BTreeMap<Route, u64> = BTreeMap::new();
        for stream in streams.iter().filter(|stream| stream.is_alive && stream.route.from == own) {
            *alive.entry(stream.route).or_default() += 1;
        }
        let most = |is_meant: &dyn Fn(&Route) -> bool| {
            alive.iter().filter(|(route, _)| is_meant(route)).map(|(_, count)| *count).max().unwrap_or(0)
        };
        let has_exited = |party| matches!(party, Party::Client(number) if number <= places::OPERATORS);
        vec![
            ("tasks", tasks as u64, BASE_TASKS + worker + 2 * members + 2 * held),
            ("Raft streams to one peer", most(&|route| route.channel == Channel::Peer), 1),
            ("snapshot streams", most(&|route| route.channel == Channel::Snapshot), 0),
            ("streams to a client that has exited", most(&|route| has_exited(route.to)), 0),
        ]
    }

    /// The queues and the log of a replica.
    fn replica_limits(
        &self,
        node: NodeId,
        view: &NodeView,
        views: &BTreeMap<NodeId, NodeView>,
        healthy: &[NodeId],
    ) -> Vec<(&'static str, u64, u64)> {
        let (usage, group) = (self.world.watcher.usage(node), self.world.nodes_of(Place::of(node)));
        let last = self
            .world
            .leader_of(&group)
            .and_then(|leader| views.get(&leader))
            .map_or(view.last, |leader| leader.last);
        let setting =
            usize::try_from(self.world.plan.configuration.cluster.log_bytes_max).unwrap_or(usize::MAX);
        let log_bytes_max = if usage.has_flushed { usage.log_bytes_max(setting) } else { usize::MAX };
        let log = self.world.disk.durable(node, "log").unwrap_or_default();
        let unhealthy =
            group.iter().filter(|member| !healthy.contains(member) || !self.world.is_up(**member)).count();
        vec![
            ("entries of the leader's log left to apply", last.0.saturating_sub(view.applied.0), 0),
            ("applied entries left to flush", view.applied.0.saturating_sub(usage.flushed.0), 0),
            ("bytes in its log", view.log_bytes as u64, log_bytes_max as u64),
            ("records in its log store", log.len() as u64, view.last.0 - view.base.0 + 1),
            ("pending reads", usage.pending_reads as u64, 0),
            ("pending leadership transfers", u64::from(usage.is_transferring), 0),
            ("followers that wait for a snapshot", usage.pending_snapshots as u64, unhealthy as u64),
        ]
    }

    /// The records in the state store of a replica.
    fn state_limits(&self, node: NodeId) -> Vec<(&'static str, u64, u64)> {
        let configuration = &self.world.plan.configuration;
        let owned = match (Place::of(node), self.world.watcher.latest_config()) {
            (Place::Alone, _) => 1,
            (Place::Group(group), Some(config)) => config.shards_of(group).count() as u64,
            _ => return Vec::new(),
        };
        let store = self.world.disk.durable(node, &self.world.state_store(node)).unwrap_or_default();
        let (mut sessions, mut others) = (0, 0);
        // A client closes a session for each unanswered `OpenSession`, and the record stays until a later sweep.
        let is_open = |record: &[u8]| !Session::decode(record).is_ok_and(|session| session.closed);
        for (key, record) in store.iter().filter(|(key, _)| key.first() != Some(&DRIVER_PREFIX)) {
            match DataKey::of(key).map_or(&key[..], |data| data.key) {
                key if key.starts_with(SESSION_PREFIX) => sessions += u64::from(is_open(record)),
                key if key.starts_with(b"k/") => {}
                _ => others += 1,
            }
        }
        // Each process of a client has two sessions per shard, and abandons one only if an operation fails.
        let crashes =
            self.world.plan.faults.iter().filter(|fault| fault.kind() == ActionKind::ClientCrash).count()
                as u64;
        let failures = self
            .world
            .begun
            .load(Ordering::Relaxed)
            .saturating_sub(self.world.acknowledged.load(Ordering::Relaxed));
        let sessions_max = 2 * owned * (configuration.workload.clients + crashes) + failures;
        // Each shard has a session table and an ownership record, and a group stores its config and that config's number.
        // A forced recovery raises the versions of its group's shards, each of which then keeps a record of that wherever it moves.
        let per_shard = if self.world.plans(ActionKind::OpsRecover) { 3 } else { 2 };
        vec![
            ("open sessions", sessions, sessions_max),
            ("internal records in its state", others, per_shard * owned + 2),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_names_the_first_gauge_above_its_limit() {
        let gauge = |what, value| Gauge { owner: Some(NodeId(1)), what, value, limit: 9 };
        assert_eq!(excess(&[gauge("tasks", 9)], &[]), None);
        let found =
            excess(&[gauge("sessions", 9), gauge("tasks", 10)], &[]).expect("resource.idle is violated");
        assert_eq!(found.text(), "n1 has 10 tasks; the limit is 9");
    }
}
