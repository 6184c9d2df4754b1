//! The availability and resource oracles that are checked on every event.
//!
//! These oracles only observe. They start no task and use no randomness, so enabling them does not change a run.

mod bounds;
mod calls;
mod clients;
mod compaction;
mod discards;
mod disturbances;
mod driver;
mod failover;
mod flow_control;
mod full_leaders;
mod handover;
mod impact;
mod leadership;
mod reserve;
mod retries;
mod sessions;
#[cfg(test)]
mod testing;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use eraft_base::types::{ConfigNum, Index, NodeId, ShardId};
use eraft_env::link::Party;
use eraft_node::observe::Event;
use eraft_raft::Effect;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::{FaultEvent, Plan};
use eraft_sim_pure::diagnosis::Violation;
use eraft_sim_pure::oracles::{
    AVAILABILITY_CATCH_UP, AVAILABILITY_CLIENTS, AVAILABILITY_FAILOVER, AVAILABILITY_HANDOVER,
    AVAILABILITY_LEADER, DRIVER_PREMISES, RESOURCE_FLOW_CONTROL, RESOURCE_LOG, RESOURCE_RESERVE,
    RESOURCE_RETRIES, RESOURCE_SESSIONS, RESOURCE_SPACE, occasions_key,
};

use super::{State, Watcher};
use bounds::Bounds;
pub use calls::{Access, TimedCall};
pub use clients::Via;
use clients::{Clients, Route};
use compaction::Compaction;
use discards::Discards;
use disturbances::{Disturbances, Subject};
use driver::Drivers;
use failover::{Exit, Failovers};
use flow_control::FlowControl;
pub use full_leaders::DiskLevels;
use full_leaders::FullLeaders;
use handover::Handovers;
pub use impact::applies_to;
use leadership::Leadership;
use reserve::Reserves;
use retries::Retries;
use sessions::Sessions;
pub(super) use sessions::command_in;
pub use usage::Usage;

/// The state of the availability and resource oracles.
pub(super) struct Health {
    bounds: Bounds,
    disturbances: Disturbances,
    groups: BTreeMap<Place, Leadership>,
    clients: Clients,
    failovers: Failovers,
    /// The groups that have given a shard to another group.
    former_owners: BTreeSet<Place>,
    flow_control: FlowControl,
    handovers: Handovers,
    retries: Retries,
    discards: Discards,
    full_leaders: FullLeaders,
    /// `None` if the run does not check its oracle.
    drivers: Option<Drivers>,
    /// Each of these three is `None` if a fault of the plan invalidates its oracle.
    compaction: Option<Compaction>,
    reserves: Option<Reserves>,
    sessions: Option<Sessions>,
    usage: BTreeMap<NodeId, Usage>,
}

impl Health {
    /// `epoch` is the true wall-clock time at the start of the run.
    fn new(plan: &Plan, epoch: Duration) -> Self {
        let configuration = &plan.configuration;
        let groups = places::of(&configuration.cluster);
        let true_epoch = (!impact::has_clock_faults(plan)).then_some(epoch);
        let may_recover = plan.faults.iter().any(|fault| fault.kind() == ActionKind::OpsRecover);
        Self {
            bounds: Bounds::new(configuration),
            disturbances: impact::initial_disturbances(plan),
            groups: groups.into_iter().map(|(place, _)| (place, Leadership::default())).collect(),
            clients: Clients::default(),
            failovers: Failovers::default(),
            former_owners: BTreeSet::new(),
            flow_control: FlowControl::default(),
            handovers: Handovers::new(impact::handovers_undisturbed_until(plan), &Bounds::new(configuration)),
            retries: Retries::new(plan),
            discards: Discards::default(),
            full_leaders: FullLeaders::default(),
            drivers: configuration.checks.iter().any(|id| id == DRIVER_PREMISES).then(|| Drivers::new(plan)),
            reserves: Reserves::new(plan),
            compaction: applies_to(plan, RESOURCE_LOG).then(|| Compaction::new(configuration)),
            sessions: applies_to(plan, RESOURCE_SESSIONS)
                .then(|| Sessions::new(&configuration.cluster, true_epoch, may_recover)),
            usage: BTreeMap::new(),
        }
    }

    /// Checks one event against the oracles in `checks`.
    pub(super) fn observe(
        &mut self,
        now: Duration,
        node: NodeId,
        event: &Event<'_>,
        checks: &BTreeSet<String>,
    ) -> Result<(), Violation> {
        let enabled = |result: Result<(), Violation>| match result {
            Err(violation) if checks.contains(&violation.oracle) => Err(violation),
            _ => Ok(()),
        };
        let usage = self.usage.entry(node).or_default();
        usage.observe(event);
        self.discards.observe(node, event);
        enabled(self.full_leaders.observe(node, event))?;
        if let Some(compaction) = &mut self.compaction {
            enabled(compaction.observe(node, event, usage))?;
        }
        if let Some(drivers) = &mut self.drivers {
            drivers.observe(now, node, event)?;
        }
        if let Some(reserves) = &mut self.reserves {
            enabled(reserves.observe(node, event))?;
        }
        match event {
            Event::Opened { .. } => {
                self.disturbances.started(node, now);
                self.groups.values_mut().for_each(|group| group.restarted(node));
            }
            Event::Stopped { .. } => self.disturbances.stopped(node),
            Event::Stepped { input: Some(input), effects, raft } => {
                if effects.iter().any(|effect| matches!(effect, Effect::InstallSnapshot { .. })) {
                    self.disturbances.busy(node, now, self.bounds.install);
                }
                enabled(self.failovers.stepped(now, raft, &self.disturbances))?;
                enabled(self.flow_control.stepped(input, effects, raft))?;
                if let Some(group) = self.groups.get_mut(&Place::of(node)) {
                    let (bounds, usage) = (&self.bounds, &self.usage);
                    let step = leadership::Step { now, input, effects, raft, bounds, usage };
                    enabled(group.stepped(&step, &mut self.disturbances))?;
                }
            }
            Event::Applied { entry, batch, .. } => {
                if self.disturbances.is_fault_phase() {
                    enabled(self.handovers.applied(now, Place::of(node), entry, batch))?;
                }
                if let Some(sessions) = &mut self.sessions {
                    enabled(sessions.applied(now, Place::of(node), entry, batch))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn rewind(&mut self, loss: &super::Loss) {
        self.sessions.iter_mut().for_each(|sessions| sessions.rewind(loss));
    }

    /// Records that the process of `node` has exited.
    pub(super) fn down(&mut self, node: NodeId, now: Duration) {
        // A follower may still be backing off from another follower for this long after both have become healthy.
        let since = now.saturating_sub(self.bounds.backoff);
        let group = self.groups.get(&Place::of(node));
        let term = group.and_then(|group| group.replaceable_leader(node, since, now, &self.disturbances));
        self.failovers.exit = term.map(|term| Exit { leader: node, term, at: now });
        self.disturbances.stopped(node);
        self.discards.down(node);
        self.reserves.iter_mut().for_each(|reserves| reserves.set_low(node, false));
    }

    /// Checks that `node` may delete its state up to entry `applied`, and with it that part of its log.
    pub(super) fn state_discarded(&mut self, node: NodeId, applied: Index) -> Result<(), Violation> {
        self.compaction.iter_mut().for_each(|compaction| compaction.state_discarded(node));
        self.discards.discarded(node, applied)
    }

    pub(super) fn allow_log_limit(&mut self, node: NodeId, bytes: usize) {
        self.drivers.iter_mut().for_each(|drivers| drivers.allow_log_limit(node, bytes));
    }

    pub(super) fn leader_suspected(&mut self, node: NodeId) {
        self.drivers.iter_mut().for_each(|drivers| drivers.leader_suspected(node));
    }

    /// Returns the number of checks of each oracle in `checks`, and the occasions of those that do not always apply.
    pub(super) fn judged(&self, checks: &BTreeSet<String>) -> Vec<(String, u64)> {
        let sum = |count: fn(&Leadership) -> u64| self.groups.values().map(count).sum::<u64>();
        let counts = [
            (
                AVAILABILITY_LEADER,
                sum(|group| group.protected_heartbeats),
                Some(sum(|group| group.heartbeats)),
            ),
            (AVAILABILITY_CLIENTS, self.clients.judged, Some(self.clients.operations)),
            (AVAILABILITY_CATCH_UP, sum(|group| group.catch_ups), None),
            (AVAILABILITY_FAILOVER, self.failovers.judged, None),
            (AVAILABILITY_HANDOVER, self.handovers.judged, None),
            (RESOURCE_FLOW_CONTROL, self.flow_control.judged, None),
            (RESOURCE_LOG, self.compaction.as_ref().map_or(0, |compaction| compaction.judged), None),
            (RESOURCE_RESERVE, self.reserves.as_ref().map_or(0, |reserves| reserves.judged), None),
            (RESOURCE_SPACE, self.discards.judged + self.full_leaders.judged, None),
            (RESOURCE_RETRIES, self.retries.judged, None),
            (DRIVER_PREMISES, self.drivers.as_ref().map_or(0, |drivers| drivers.judged), None),
            (RESOURCE_SESSIONS, self.sessions.as_ref().map_or(0, |sessions| sessions.judged), None),
        ];
        let mut judged = Vec::new();
        for (oracle, count, occasions) in counts.into_iter().filter(|(oracle, ..)| checks.contains(*oracle)) {
            judged.push((oracle.to_owned(), count));
            judged.extend(occasions.map(|occasions| (occasions_key(oracle), occasions)));
        }
        judged
    }
}

impl State {
    /// Returns the shard of `key`, and its route unless the shard is migrating.
    fn route_of(&self, key: &[u8]) -> (Option<ShardId>, Option<Route>) {
        let shard = self
            .configs
            .latest()
            .filter(|_| !self.groups.contains_key(&Place::Alone))
            .map(|it| it.shard_of(key));
        (shard, self.route_to(shard))
    }

    fn route_to(&self, shard: Option<ShardId>) -> Option<Route> {
        if self.groups.contains_key(&Place::Alone) {
            return Some(Route { place: Place::Alone, epoch: 0 });
        }
        let (config, shard) = (self.configs.latest()?, shard?);
        config.placement(shard).and_then(|placement| {
            let (owner, epoch) = (placement.owner?, placement.epoch.0);
            let tenure = self.shards.groups().get(&owner)?.of(shard).last()?;
            let is_at_rest = tenure.epoch == epoch && tenure.next.is_none();
            (is_at_rest && eraft_sim_pure::invariants::shards::is_here(tenure))
                .then_some(Route { place: Place::Group(owner), epoch })
        })
    }

    /// Records which groups the latest config takes shards from.
    pub(super) fn note_former_owners(&mut self) {
        let (Some(health), Some(config)) = (&mut self.health, self.configs.latest()) else { return };
        let sources = config.shards.iter().filter_map(|placement| placement.source);
        health.former_owners.extend(sources.map(|source| Place::Group(source.group)));
    }
}

impl Watcher {
    /// Enables the availability and resource oracles. Call this before the first node starts.
    pub fn monitor_health(&self, plan: &Plan) {
        let wall = self.time.now_time().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.lock().health = Some(Health::new(plan, wall.saturating_sub(self.time.elapsed())));
    }

    fn with_health<T>(&self, action: impl FnOnce(&mut Health, Duration) -> T) -> Option<T> {
        self.lock().health.as_mut().map(|health| action(health, self.time.elapsed()))
    }

    /// Records that `fault` has started on `hit`. `cut` returns the links that are partitioned now.
    pub fn fault_started(
        &self,
        fault: &FaultEvent,
        hit: &[Party],
        cut: impl FnOnce() -> Vec<(Party, Party)>,
    ) {
        self.with_health(|health, now| {
            let Health { groups, disturbances, failovers, bounds, .. } = health;
            let reset = groups.values_mut().filter(|_| fault.kind() == ActionKind::NetReset);
            let reset: Vec<_> = reset.map(|group| (group.healthy_voters(now, disturbances), group)).collect();
            impact::record(disturbances, now, fault, hit, cut, bounds);
            for (healthy, group) in reset {
                group.reset(healthy, now + bounds.patience, disturbances);
            }
            failovers.fault_started(now, fault.kind(), hit, disturbances, bounds);
        });
    }

    /// Records whether the process of `node` has been told that its disk is at its reserve.
    pub fn disk_is_low(&self, node: NodeId, is_low: bool) {
        self.with_health(|health, _| health.reserves.iter_mut().for_each(|it| it.set_low(node, is_low)));
    }

    /// Records the free space on the disks.
    pub fn disks_measured(&self, levels: DiskLevels) {
        self.with_health(|health, _| health.full_leaders.levels = levels);
    }

    /// Checks a `frame` that `from` has sent on a client's connection `at` that time, against resource.retries.
    pub fn client_frame_sent(&self, at: Duration, from: Party, frame: &Bytes) {
        if let Some(Err(violation)) = self.with_health(|health, _| health.retries.sent(at, from, frame)) {
            self.report(violation);
        }
    }

    /// Records the end of the fault phase.
    pub fn faults_ended(&self) {
        self.with_health(|health, now| health.disturbances.end_faults(now));
    }

    /// Records that `node` is unhealthy for the rest of the run.
    pub fn stays_unhealthy(&self, node: NodeId) {
        self.lock().unhealed.push(node);
        self.with_health(|health, _| {
            health.disturbances.disturb_permanently(Subject::Party(Party::Node(node)))
        });
    }

    /// Whether a fault has affected a node or a link since `begun`.
    pub fn had_fault_since(&self, begun: Duration) -> bool {
        self.with_health(|health, now| health.disturbances.had_fault(begun, now, |_| true)).unwrap_or(true)
    }

    /// Like [`Self::had_fault_since`], for the nodes that `gateway` needs to read `key`: itself, the controllers, and the groups
    /// that have owned the key.
    pub fn had_fault_on_route(&self, gateway: NodeId, key: &[u8], begun: Duration) -> bool {
        let configs = (1..).map_while(|num| self.config(ConfigNum(num)));
        let owners: BTreeSet<_> = configs.filter_map(|it| it.placement(it.shard_of(key))?.owner).collect();
        self.with_health(|health, now| health.disturbances.had_fault_on_route(gateway, &owners, begun, now))
            .unwrap_or(true)
    }

    /// Returns the resources that the running process of `node` uses.
    pub fn usage(&self, node: NodeId) -> Usage {
        self.with_health(|health, _| health.usage.get(&node).copied()).flatten().unwrap_or_default()
    }
}
