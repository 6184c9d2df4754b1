//! Starts and ends faults, and counts those that had an effect. `injection.rs` defines what each fault does.
//!
//! A fault counts as delivered if it had an effect, such as killing a running process, dropping a message or failing a
//! write. Active faults are kept in one table. Links and disks are reconfigured from the whole table whenever it
//! changes, so that overlapping faults do not undo each other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_env::timers::drift::TRUE_RATE_PPM;
use eraft_sim_cluster::timing::Spread;
use eraft_sim_cluster::world::{Degradation, Delays};
use eraft_sim_plan::scenario::fault::Decision;
use eraft_sim_plan::scenario::{ActionKind, places};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::outcome::Hit;
use eraft_sim_workloads::PROBING_CLIENTS;

use super::injection::{self, Condition, Counter, Fired, Injection};
use crate::world::Simulation;

/// An entry in the table of active faults.
pub(super) struct Active {
    fired: Fired,
    injection: Injection,
    /// The value of the injection's counter when the fault started.
    effects_before: u64,
}

impl Active {
    /// Returns the fault's condition if the fault targets node `id`.
    fn condition_on(&self, id: NodeId) -> Option<&Condition> {
        self.injection.condition.as_ref().filter(|_| self.fired.hit.contains(&Party::Node(id)))
    }
}

impl Simulation {
    /// Waits until a fault of the plan is due, starts it, and ends it after its duration.
    pub(crate) async fn fault(self: Arc<Self>, fault: FaultEvent) {
        let at = Duration::from_millis(fault.at_ms);
        madsim::time::sleep(at.saturating_sub(self.world.time.elapsed())).await;
        let mut there = None;
        if let Some(trigger) = fault.after {
            let Ok(node) = self.world.watcher.next(trigger).await else { return };
            there = Some(node);
            if fault.delay_after_ms > 0 {
                madsim::time::sleep(Duration::from_millis(fault.delay_after_ms)).await;
            }
        }
        if fault.kind().is_placement_change() {
            return self.operators.operate_as_planned(&fault).await;
        }
        if let Some(decision) = Decision::of(&fault.action) {
            return self.decide(&fault, decision, there).await;
        }
        let hit = self.begin(&fault, there);
        let follow_up = injection::of(&fault.action).follow_up;
        if let Some(follow_up) = follow_up {
            follow_up(self.clone(), fault.clone(), hit).await;
        }
        if let Some(duration_ms) = fault.duration_ms {
            madsim::time::sleep(Duration::from_millis(duration_ms)).await;
            self.end(&fault.id);
            self.world.start_owned(&fault.id);
            self.clients.start_clients_of(&fault.id);
            if !fault.kind().stays_active() {
                self.world.watcher.note("world", "fault.end", &fault.id);
            }
        }
    }

    /// Starts a fault and returns the parties that it affects. `there` is the node on which its trigger occurred.
    pub(crate) fn begin(&self, fault: &FaultEvent, there: Option<NodeId>) -> Vec<Party> {
        let mut draw = self.world.draws.draw(&fault.id, 0, 0);
        let hit = self.resolve(&fault.target, there, &mut draw);
        self.world.record_hit(fault, hit.iter().copied().map(places::party_name).collect());
        let injection = injection::of(&fault.action);
        let effects_before = self.effects(injection.counter, &hit);
        let mut fired =
            Fired { fault: fault.clone(), hit: hit.clone(), draw, stores: Vec::new(), cuts: Vec::new() };
        (injection.start)(self, &mut fired);
        self.world.watcher.fault_started(fault, &hit, || self.world.cut_links());
        if fault.kind().stays_active() {
            let update = updater(&injection);
            self.active.lock().insert(fault.id.clone(), Active { fired, injection, effects_before });
            update(self);
        } else if injection.counter.is_some() {
            self.world.count(fault.kind(), self.effects(injection.counter, &hit) > effects_before);
        }
        hit
    }

    /// Records that a node stays unhealthy after the fault phase. `how` is `dead`, `cut` or `slow`.
    pub(crate) fn stays(&self, id: NodeId, how: &str) {
        self.world.watcher.note(&places::name(id), "node.stays", how);
        let at_ms = u64::try_from(self.world.time.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.world.hits.lock().push(Hit::staying(&places::name(id), how, at_ms));
    }

    /// Ends a fault, and counts it if it had an effect.
    pub(crate) fn end(&self, id: &str) {
        let Some(Active { fired, injection, effects_before }) = self.active.lock().remove(id) else { return };
        self.world.watcher.note("world", "fault.end", id);
        self.world.count(fired.fault.kind(), self.effects(injection.counter, &fired.hit) > effects_before);
        (injection.undo)(self, &fired);
        updater(&injection)(self);
    }

    /// Ends every fault and all buggify points at the end of the safety phase.
    pub(crate) fn end_all(&self) {
        let ids: Vec<String> = self.active.lock().keys().cloned().collect();
        ids.iter().for_each(|id| self.end(id));
        self.end_transient_faults();
    }

    /// Like [`Self::end_all`], but the degradations stay.
    pub(crate) fn end_transient_faults(&self) {
        let is_transient = |(_, active): &(&String, &Active)| !active.fired.fault.kind().is_degradation();
        let ids: Vec<String> =
            self.active.lock().iter().filter(is_transient).map(|(id, _)| id.clone()).collect();
        ids.iter().for_each(|id| self.end(id));
        self.admin.end_shutdowns();
        self.world.points.end();
        self.world.net.heal_all();
        for party in self.world.everybody() {
            self.world.net.resume(party);
        }
        self.clients.start_all_clients();
        for id in self.world.node_ids() {
            self.world.disk.heal(id);
        }
    }

    /// The disks and links that are degraded now.
    pub(super) fn degradation(&self) -> Degradation {
        let active = self.active.lock();
        let delays = self.world.node_ids().into_iter().map(|id| (id, delays_of(&active, Party::Node(id))));
        Degradation::new(&self.world.plan.configuration, delays.collect())
    }

    /// Whether an active fault of the same kind as `ended` satisfies `test`.
    pub(super) fn overlaps(&self, ended: &Fired, test: impl Fn(&Fired) -> bool) -> bool {
        let kind = ended.fault.kind();
        self.active.lock().values().any(|active| active.fired.fault.kind() == kind && test(&active.fired))
    }

    /// Reads `counter` for the parties in `hit`.
    fn effects(&self, counter: Option<Counter>, hit: &[Party]) -> u64 {
        let is_hit = |id: NodeId| hit.contains(&Party::Node(id));
        // Reading the disk counters advances every disk to the current time. Runs depend on that for all faults.
        let disk = self.world.disk.counters_where(is_hit);
        match counter {
            None => 0,
            Some(Counter::Net(read)) => read(&self.world.net.counters()),
            Some(Counter::Disk(read)) => read(&disk),
            Some(Counter::Clock(read)) => {
                let clocks = self.world.node_ids().into_iter().filter(|id| is_hit(*id));
                clocks.filter_map(|id| self.world.clock_of(id)).map(|clock| read(&clock)).sum()
            }
        }
    }

    pub(super) fn set_links(&self) {
        let quiet = self.world.quiet_link();
        let active = self.active.lock();
        let mut pairs = self.world.pairs(&self.world.everybody());
        if self.world.plans(ActionKind::NetDegraded) {
            for node in self.world.node_parties() {
                pairs.extend(PROBING_CLIENTS.into_iter().flat_map(|client| [(client, node), (node, client)]));
            }
        }
        for (from, to) in pairs {
            let mut link = self.world.quiet_link_between(from, to);
            let added = delays_of(&active, from).link.max(delays_of(&active, to).link);
            let Spread { min, mean, max } = link.latency;
            link.latency = Spread { min: min + added, mean: mean + added, max: max + added };
            for Active { fired, injection, .. } in active.values() {
                if let Some(Condition::Link(degrade)) = &injection.condition
                    && fired.affects(from, to)
                {
                    degrade(&mut link);
                }
            }
            self.world.net.set_link(from, to, (link != quiet).then_some(link));
        }
    }

    fn set_disks(&self) {
        let active = self.active.lock();
        for id in self.world.node_ids() {
            let factors = active.values().filter_map(|active| match active.condition_on(id) {
                Some(Condition::SlowDisk(factor)) => u32::try_from(*factor).ok(),
                _ => None,
            });
            self.world.disk.slow(id, factors.max().unwrap_or(1));
            self.world.disk.degrade(id, delays_of(&active, Party::Node(id)).disk);
        }
        // A fault that has just ended has freed its stores, which an overlapping fault may still fill.
        let is_full = |active: &&Active| matches!(active.injection.condition, Some(Condition::FullDisk));
        for (id, store) in active.values().filter(is_full).flat_map(|active| &active.fired.stores) {
            self.world.disk.fill(*id, store.as_deref(), true);
        }
    }

    fn set_clocks(&self) {
        let active = self.active.lock();
        for id in self.world.node_ids() {
            let Some(clock) = self.world.clock_of(id) else { continue };
            let (mut total_speed, mut total_back_ms) = (1.0, 0);
            for condition in active.values().filter_map(|active| active.condition_on(id)) {
                if let Condition::Clock { speed, back_ms } = *condition {
                    total_speed *= speed;
                    total_back_ms += back_ms;
                }
            }
            clock.set_back(Duration::from_millis(total_back_ms));
            clock.set_rate(
                (eraft_sim_pure::assumptions::clock_speed(total_speed) * TRUE_RATE_PPM as f64) as u64,
            );
        }
    }
}

/// The greatest delays that the `active` degradations add to `party`.
fn delays_of(active: &BTreeMap<String, Active>, party: Party) -> Delays {
    let mut delays = Delays::default();
    for active in active.values().filter(|active| active.fired.hit.contains(&party)) {
        match active.injection.condition {
            Some(Condition::DegradedLinks(delay)) => delays.link = delays.link.max(delay),
            Some(Condition::DegradedDisk(delay)) => delays.disk = delays.disk.max(delay),
            _ => {}
        }
    }
    delays
}

/// Returns the function that reconfigures the devices to which the injection's condition applies.
fn updater(injection: &Injection) -> fn(&Simulation) {
    match injection.condition {
        None => |_| {},
        Some(Condition::Link(_) | Condition::DegradedLinks(_)) => Simulation::set_links,
        Some(Condition::SlowDisk(_) | Condition::DegradedDisk(_) | Condition::FullDisk) => {
            Simulation::set_disks
        }
        Some(Condition::Clock { .. }) => Simulation::set_clocks,
    }
}
