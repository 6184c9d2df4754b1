//! The availability oracles. They share the record of the parties that a fault has disturbed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_base::types::{ConfigNum, NodeId};
use eraft_env::link::Party;
use eraft_node::observe::Event;
use eraft_raft::Effect;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::{FaultEvent, Plan};
use eraft_sim_pure::oracles::configs::Configs;
use eraft_sim_pure::oracles::{
    AVAILABILITY_CATCH_UP, AVAILABILITY_CLIENTS, AVAILABILITY_FAILOVER, AVAILABILITY_HANDOVER,
    AVAILABILITY_LEADER, Violation, occasions_key,
};

use super::bounds::Bounds;
use super::clients::Clients;
use super::disturbances::{Disturbances, Subject};
use super::failover::{Exit, Failovers};
use super::handover::Handovers;
use super::impact;
use super::leadership::{self, Leadership};
use super::usage::Usages;
use crate::observer::Watcher;
use crate::observer::monitor::{Counts, Monitor, Notice, Run};

pub(super) struct Availability {
    pub bounds: Bounds,
    pub disturbances: Disturbances,
    pub groups: BTreeMap<Place, Leadership>,
    pub clients: Clients,
    /// The groups that have given a shard to another group.
    pub former_owners: BTreeSet<Place>,
    failovers: Failovers,
    handovers: Handovers,
}

impl Availability {
    pub fn new(plan: &Plan) -> Self {
        let bounds = Bounds::new(&plan.configuration);
        let groups = places::of(&plan.configuration.cluster);
        Self {
            handovers: Handovers::new(impact::handovers_undisturbed_until(plan), &bounds),
            bounds,
            disturbances: impact::initial_disturbances(plan),
            groups: groups.into_iter().map(|(place, _)| (place, Leadership::default())).collect(),
            clients: Clients::default(),
            former_owners: BTreeSet::new(),
            failovers: Failovers::default(),
        }
    }
}

impl Monitor for Availability {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let now = run.now;
        let place = Place::of(node);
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
                run.if_checked(self.failovers.stepped(now, raft, &self.disturbances))?;
                if let Some(group) = self.groups.get_mut(&place) {
                    let usage = run.earlier::<Usages>();
                    let step = leadership::Step { now, input, effects, raft, bounds: &self.bounds, usage };
                    group.stepped(&step, &mut self.disturbances)?;
                }
            }
            Event::Applied { entry, batch, .. } => {
                if place == Place::Ctrlers
                    && let Some(config) = run.earlier::<Configs>().latest()
                {
                    let sources = config.shards.iter().filter_map(|placement| placement.source);
                    self.former_owners.extend(sources.map(|source| Place::Group(source.group)));
                }
                if self.disturbances.is_fault_phase() {
                    self.handovers.applied(now, place, entry, batch)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn notice(&mut self, run: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        let Notice::Down(node) = notice else { return Ok(()) };
        // A follower may still be backing off from another follower for this long after both have become healthy.
        let since = run.now.saturating_sub(self.bounds.backoff);
        let group = self.groups.get(&Place::of(node));
        let term = group.and_then(|group| group.replaceable_leader(node, since, run.now, &self.disturbances));
        self.failovers.exit = term.map(|term| Exit { leader: node, term, at: run.now });
        self.disturbances.stopped(node);
        Ok(())
    }

    fn counts(&self) -> Counts {
        let sum = |count: fn(&Leadership) -> u64| self.groups.values().map(count).sum::<u64>();
        vec![
            (AVAILABILITY_LEADER.to_owned(), sum(|group| group.protected_heartbeats)),
            (occasions_key(AVAILABILITY_LEADER), sum(|group| group.heartbeats)),
            (AVAILABILITY_CLIENTS.to_owned(), self.clients.judged),
            (occasions_key(AVAILABILITY_CLIENTS), self.clients.operations),
            (AVAILABILITY_CATCH_UP.to_owned(), sum(|group| group.catch_ups)),
            (AVAILABILITY_FAILOVER.to_owned(), self.failovers.judged),
            (AVAILABILITY_HANDOVER.to_owned(), self.handovers.judged),
        ]
    }
}

impl Watcher {
    fn with_availability<T>(&self, action: impl FnOnce(&mut Availability, Duration) -> T) -> T {
        action(self.lock().monitor_mut(), self.time.elapsed())
    }

    /// Records that `fault` has started on `hit`. `cut` returns the links that are partitioned now.
    pub fn fault_started(
        &self,
        fault: &FaultEvent,
        hit: &[Party],
        cut: impl FnOnce() -> Vec<(Party, Party)>,
    ) {
        self.with_availability(|availability, now| {
            let Availability { groups, disturbances, failovers, bounds, .. } = availability;
            let reset = groups.values_mut().filter(|_| fault.kind() == ActionKind::NetReset);
            let reset: Vec<_> = reset.map(|group| (group.healthy_voters(now, disturbances), group)).collect();
            impact::record(disturbances, now, fault, hit, cut, bounds);
            for (healthy, group) in reset {
                group.reset(healthy, now + bounds.patience, disturbances);
            }
            failovers.fault_started(now, fault.kind(), hit, disturbances, bounds);
        });
    }

    /// Records the end of the fault phase.
    pub fn faults_ended(&self) {
        self.with_availability(|availability, now| availability.disturbances.end_faults(now));
    }

    /// Records that `node` is unhealthy for the rest of the run.
    pub fn stays_unhealthy(&self, node: NodeId) {
        self.lock().unhealed.push(node);
        self.with_availability(|availability, _| {
            availability.disturbances.disturb_permanently(Subject::Party(Party::Node(node)))
        });
    }

    /// Whether a fault has affected a node or a link since `begun`.
    pub fn had_fault_since(&self, begun: Duration) -> bool {
        self.with_availability(|availability, now| availability.disturbances.had_fault(begun, now, |_| true))
    }

    /// Like [`Self::had_fault_since`], for the nodes that `gateway` needs to read `key`: itself, the controllers, and the groups
    /// that have owned the key.
    pub fn had_fault_on_route(&self, gateway: NodeId, key: &[u8], begun: Duration) -> bool {
        let configs = (1..).map_while(|num| self.config(ConfigNum(num)));
        let owners: BTreeSet<_> = configs.filter_map(|it| it.placement(it.shard_of(key))?.owner).collect();
        self.with_availability(|availability, now| {
            availability.disturbances.had_fault_on_route(gateway, &owners, begun, now)
        })
    }
}
