//! Schedules faults, tracks the active ones, and derives the condition of each node and link from them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::description::config::Config;
use crate::plan::{Fault, FaultKind, InWrite, MS, Messages, NodeId, Plan};
use crate::recording::observer::{Observer, WORLD};
use crate::recording::story;
use crate::recording::triggers::Purpose;
use crate::rng::Rng;

/// The smallest latency, in nanoseconds.
const LATENCY_MIN: u64 = 20_000;

/// A scheduled change that is the same for all kinds of subject. Faults and actions are named by their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// The fault begins, or starts to wait for its trigger.
    Start(usize),
    /// The fault's trigger has occurred on a node.
    Triggered(usize, NodeId),
    End(usize),
    Action(usize),
    CheckConvergence,
}

struct Active {
    place: usize,
    kind: FaultKind,
    amount: i64,
    nodes: Vec<NodeId>,
    messages: Option<Messages>,
    in_write: Option<InWrite>,
    /// For a fault that waits for a sync, a write or a child process, the nodes on which it has struck.
    struck: Vec<NodeId>,
}

/// The condition of one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// Whether both directions are down.
    pub is_cut: bool,
    /// Whether this direction is down.
    pub is_blocked: bool,
    pub is_reset: bool,
    /// The smallest latency and the largest addition to it, in nanoseconds.
    pub latency: (u64, u64),
    pub loss_percent: u64,
    pub duplicate_percent: u64,
}

pub(crate) struct Faults<'a> {
    config: &'a Config,
    plan: &'a Plan,
    /// The faults of the plan, followed by those of the script.
    all: Vec<Fault>,
    active: Vec<Active>,
    /// The pending steps, by time and then by insertion.
    steps: BinaryHeap<Reverse<(u64, u64, Step)>>,
    count: u64,
    /// The end of the fault phase, in nanoseconds.
    end: u64,
    /// No fault begins before this time.
    quiet_until: u64,
    latencies: Rng,
}

impl<'a> Faults<'a> {
    pub fn new(config: &'a Config, plan: &'a Plan, seed: u64) -> Self {
        let (all, latencies) = (plan.faults.clone(), Rng::new(seed, "links"));
        Self {
            config,
            plan,
            all,
            active: Vec::new(),
            steps: BinaryHeap::new(),
            count: 0,
            end: 0,
            quiet_until: 0,
            latencies,
        }
    }

    /// Ends a start-up that has had another plan, and no faults.
    #[cfg(feature = "programs")]
    pub fn replace_plan(&mut self, plan: &'a Plan, seed: u64) {
        *self = Self { quiet_until: self.quiet_until, ..Self::new(self.config, plan, seed) };
    }

    /// Schedules the plan, whose times count from `origin`. The faults that a script has left end with the fault phase.
    pub fn schedule(&mut self, origin: u64) {
        let (plan, end_ms) = (self.plan, self.plan.fault_phase_ms);
        self.end = origin + end_ms * MS;
        let is_due =
            |(place, fault): &(usize, &Fault)| fault.at_ms < end_ms && plan.waiting_outage() != Some(*place);
        for (place, fault) in plan.faults.iter().enumerate().filter(is_due) {
            self.push(origin + fault.at_ms * MS, Step::Start(place));
            if !fault.is_lasting && fault.trigger.is_none() {
                self.push(self.end.min(origin + (fault.at_ms + fault.duration_ms) * MS), Step::End(place));
            }
        }
        (plan.faults.len()..self.all.len()).for_each(|place| self.push(self.end, Step::End(place)));
        for (place, action) in plan.actions.iter().enumerate() {
            self.push(origin + action.at_ms * MS, Step::Action(place));
        }
        if let Some(limit) = self.config.checks.convergence {
            self.push(self.end + limit.as_nanos() as u64, Step::CheckConvergence);
        }
    }

    /// Schedules the outage that has waited for the workloads until `now`, which is `delay` later than planned.
    #[cfg(feature = "programs")]
    pub fn schedule_outage(&mut self, place: usize, now: u64, delay: u64) {
        self.end += delay;
        self.push(now, Step::Start(place));
        self.push(self.end.min(now + self.all[place].duration_ms * MS), Step::End(place));
    }

    fn push(&mut self, at: u64, step: Step) {
        self.count += 1;
        self.steps.push(Reverse((at, self.count, step)));
    }

    /// The time of the next scheduled step.
    #[inline]
    pub fn next_at(&self) -> u64 {
        self.steps.peek().map_or(u64::MAX, |Reverse((at, ..))| *at)
    }

    /// Takes a step that an event has caused, or one whose time has come.
    pub fn due(&mut self, observer: &mut Observer) -> Option<Step> {
        match observer.triggers.take_fired() {
            Some((Purpose::Begin(place), node)) => Some(Step::Triggered(place, node)),
            Some((Purpose::End(place), _)) => Some(Step::End(place)),
            None if self.next_at() <= observer.now => self.steps.pop().map(|Reverse((.., step))| step),
            None => None,
        }
    }

    /// Adds a fault of a script, and returns its position.
    pub fn add(&mut self, fault: Fault) -> usize {
        self.all.push(fault);
        self.all.len() - 1
    }

    /// Executes [`Step::Start`], or [`Step::Triggered`] if there is a `source`. Returns the fault's kind if it begins.
    pub fn start(
        &mut self,
        place: usize,
        source: Option<NodeId>,
        observer: &mut Observer,
    ) -> Option<FaultKind> {
        let fault = self.all[place].clone();
        match (&fault.trigger, source) {
            (Some(trigger), None) => {
                observer.triggers.watch(&trigger.event, trigger.skipped, Purpose::Begin(place));
                return None;
            }
            (Some(_), Some(_)) if observer.now >= self.end => return None,
            (Some(_), Some(_)) => {
                self.push(self.end.min(observer.now + fault.duration_ms * MS), Step::End(place));
            }
            (None, _) => {}
        }
        let nodes = self.targets(place, source, observer);
        if nodes.is_empty() || observer.now < self.quiet_until {
            return None;
        }
        fault.until.iter().for_each(|event| observer.triggers.watch(event, 0, Purpose::End(place)));
        let text = story::fault(self.plan, &fault, &nodes, source);
        observer.fault_began(place, &fault, &nodes, &text, self.is_idle_at_first(&fault, &nodes));
        let Fault { kind, amount, messages, in_write, .. } = fault;
        self.active.push(Active { place, kind, amount, nodes, messages, in_write, struck: Vec::new() });
        Some(kind)
    }

    /// Whether a fault on `nodes` has no effect, at least until they do something in particular.
    fn is_idle_at_first(&self, fault: &Fault, nodes: &[NodeId]) -> bool {
        use FaultKind::*;
        match fault.kind {
            CrashAtSync | ProcessKill | DiskSlow | DiskFull | DiskError | DnsSlow => true,
            // A sans-IO protocol has this fault only if all its messages are datagrams.
            Duplicate => self.config.kind.disks().is_some(),
            Kill | Pause if nodes.iter().all(|node| self.is_down(*node)) => true,
            kind => fault.in_write.is_some() || kind.lacks_second_side(nodes.len(), self.plan.nodes().len()),
        }
    }

    /// The nodes that a fault hits if it begins now.
    fn targets(&self, place: usize, source: Option<NodeId>, observer: &Observer) -> Vec<NodeId> {
        let (fault, plan) = (&self.all[place], self.plan);
        let mut nodes = fault.nodes.clone();
        let source = source.filter(|_| fault.trigger.as_ref().is_some_and(|trigger| trigger.hits_source));
        let first = source.or_else(|| observer.leader().filter(|_| fault.hits_leader));
        if let Some(first) = first.filter(|first| !nodes.contains(first)) {
            nodes[0] = first;
            nodes.sort_unstable();
        }
        if place < plan.faults.len() {
            // Only a scripted fault names an exempt node, and only as one end of a link.
            let is_scripted = |node: &NodeId| {
                fault.kind == FaultKind::Link
                    && self.config.kind.programs().is_some()
                    && fault.nodes.contains(node)
            };
            nodes.retain(|node| !self.config.nodes.is_exempt(plan, *node) || is_scripted(node));
        }
        if fault.is_lasting {
            // Actions may shrink the group to three voters.
            let minority = (plan.members.len() - 1) / 2;
            nodes.truncate(if plan.actions.is_empty() { minority } else { minority.min(1) });
        }
        nodes
    }

    /// Returns whether the fault was active.
    pub fn end(&mut self, place: usize, observer: &mut Observer) -> bool {
        let Some(position) = self.active.iter().position(|active| active.place == place) else {
            return false;
        };
        let ended = self.active.remove(position);
        observer.fault_ended(place);
        // A kill or a pause of a stopped node takes effect once it outlasts the fault that had stopped the node.
        let has_stopped = matches!(
            ended.kind,
            FaultKind::Kill | FaultKind::Crash | FaultKind::CrashAtSync | FaultKind::Move
        );
        let outlasts = |it: &&Active| {
            matches!(it.kind, FaultKind::Kill | FaultKind::Pause)
                && it.in_write.is_none()
                && it.nodes.iter().any(|node| ended.nodes.contains(node))
        };
        if has_stopped && observer.now != self.end {
            for active in self.active.iter().filter(outlasts) {
                observer.outcome.hits.entry(active.place).and_modify(|hit| hit.is_idle = false);
            }
        }
        true
    }

    /// The active holds: their positions, whether they take copies, their nodes and their messages.
    pub fn holds(&self) -> impl Iterator<Item = (usize, bool, &[NodeId], &Messages)> {
        self.active.iter().filter_map(|it| {
            Some((it.place, it.kind == FaultKind::HoldCopy, it.nodes.as_slice(), it.messages.as_ref()?))
        })
    }

    /// The amount of the latest active fault of `kind` on `node`.
    pub fn amount(&self, kind: FaultKind, node: NodeId) -> Option<i64> {
        let is_match = |active: &&Active| {
            active.kind == kind && active.in_write.is_none() && active.nodes.contains(&node)
        };
        self.active.iter().rev().find(is_match).map(|active| active.amount)
    }

    /// Whether an active fault of `kind` is on `node`, apart from those that wait for a write.
    pub fn has(&self, kind: FaultKind, node: NodeId) -> bool {
        self.amount(kind, node).is_some()
    }

    /// Records that `node` has reached the sync at which it loses power.
    pub fn crash_at_sync(&mut self, node: NodeId, observer: &mut Observer) {
        observer.fault_took_effect(FaultKind::CrashAtSync, node, 0);
        let is_armed =
            |active: &&mut Active| active.kind == FaultKind::CrashAtSync && active.nodes.contains(&node);
        self.active.iter_mut().filter(is_armed).for_each(|active| active.struck.push(node));
    }

    /// The kind, the write and the nodes of the active fault at a position, if it waits for a write.
    #[cfg(feature = "tokio")]
    pub fn in_write(&self, place: usize) -> Option<(FaultKind, InWrite, &[NodeId])> {
        let active = self.active.iter().find(|active| active.place == place)?;
        Some((active.kind, active.in_write?, &active.nodes))
    }

    /// The position of a `process.kill` that has not found a process on `node` yet.
    #[cfg(feature = "tokio")]
    pub fn awaits_child(&self, node: NodeId) -> Option<usize> {
        let waits = |it: &&Active| {
            it.kind == FaultKind::ProcessKill && it.nodes.contains(&node) && !it.struck.contains(&node)
        };
        self.active.iter().find(waits).map(|active| active.place)
    }

    /// Records that the fault at a position has found what it has waited for.
    #[cfg(feature = "tokio")]
    pub fn strike(&mut self, place: usize, node: NodeId, observer: &mut Observer) {
        observer.outcome.hits.entry(place).and_modify(|hit| hit.is_idle = false);
        self.active
            .iter_mut()
            .filter(|active| active.place == place)
            .for_each(|active| active.struck.push(node));
    }

    fn has_struck(&self, kind: FaultKind, node: NodeId) -> bool {
        self.active.iter().any(|active| active.kind == kind && active.struck.contains(&node))
    }

    /// Whether TCP backs off now. A script and a quiet period have deadlines that do not wait for retransmissions.
    #[cfg(feature = "tokio")]
    pub fn backs_off(&self, now: u64) -> bool {
        self.plan.tcp_backs_off && self.end > 0 && now >= self.quiet_until
    }

    /// Moves the check of convergence, which is the only step after the fault phase.
    #[cfg(feature = "tokio")]
    pub fn postpone(&mut self, delay: u64) {
        self.steps = self
            .steps
            .iter()
            .map(|Reverse((at, count, step))| Reverse((at + delay, *count, *step)))
            .collect();
    }

    /// Ends all active faults, and lets none begin before `until`.
    #[cfg(feature = "tokio")]
    pub fn suspend(&mut self, now: u64, until: u64) {
        self.quiet_until = self.quiet_until.max(until);
        let places: Vec<usize> = self.active.iter().map(|active| active.place).collect();
        places.into_iter().for_each(|place| self.push(now, Step::End(place)));
    }

    /// Makes the fault that has begun last hit all nodes.
    #[cfg(feature = "tokio")]
    pub fn spread_last(&mut self) {
        self.active.last_mut().into_iter().for_each(|active| active.nodes = self.plan.nodes());
    }

    pub fn has_no_power(&self, node: NodeId) -> bool {
        self.has(FaultKind::Crash, node) || self.has_struck(FaultKind::CrashAtSync, node)
    }

    pub fn is_down(&self, node: NodeId) -> bool {
        self.has_no_power(node)
            || self.has(FaultKind::Kill, node)
            || self.has_struck(FaultKind::Kill, node)
            || self.has(FaultKind::Move, node)
    }

    /// The rate of a node's clock in percent, and the offset of its wall clock in nanoseconds.
    pub fn clock(&self, node: NodeId) -> (u64, i64) {
        let percent = self.amount(FaultKind::Drift, node).map_or(100, i64::unsigned_abs);
        (percent, self.amount(FaultKind::Jump, node).unwrap_or(0) * MS as i64)
    }

    /// The condition of a link without faults. Each direction of each link has its own typical latency.
    fn healthy_link(&self, from: NodeId, to: NodeId) -> Link {
        let half = self.plan.latency_us * 500;
        Link {
            latency: (self.latencies.at(from).at(to).below(half).max(LATENCY_MIN), half),
            ..Link::default()
        }
    }

    /// The condition of a link. [`WORLD`] stands for a client.
    pub fn link(&self, from: NodeId, to: NodeId) -> Link {
        let mut link = self.healthy_link(from, to);
        for active in self.active.iter().filter(|_| from != to) {
            let (has_from, has_to) = (active.nodes.contains(&from), active.nodes.contains(&to));
            let amount = active.amount.unsigned_abs();
            match active.kind {
                _ if !has_from && !has_to => {}
                // Clients reach both sides of a partition.
                FaultKind::Partition => link.is_cut |= has_from != has_to && from != WORLD && to != WORLD,
                FaultKind::Link => link.is_cut |= has_from && has_to,
                FaultKind::BlockIn => link.is_blocked |= !has_from,
                FaultKind::BlockOut => link.is_blocked |= !has_to,
                FaultKind::Reset => link.is_reset = true,
                FaultKind::Delay => link.latency.1 = link.latency.1.max(amount * MS),
                // TCP loses its retransmissions too.
                FaultKind::Loss if amount >= 100 && self.config.kind.programs().is_some() => {
                    link.is_blocked = true
                }
                FaultKind::Loss => link.loss_percent = amount,
                FaultKind::Duplicate => link.duplicate_percent = amount,
                _ => {}
            }
        }
        link.is_blocked |= link.is_cut;
        link
    }
}
