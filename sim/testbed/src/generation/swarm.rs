//! Generates a plan from a seed.
//!
//! Each seed enables only a subset of the fault kinds (swarm testing), because one kind often hides the effects of another.

use std::collections::BTreeMap;

use super::aim::{self, Aim};
use super::switches::{self, Delays};
use super::{invocations, outage, start_up, writes};
use crate::description::config::Config;
use crate::description::workload::Generate;
use crate::plan::{Action, Fault, FaultKind, NodeId, Operation, Overlap, Plan};
use crate::rng::Rng;

const FAULTS_MAX: u64 = 16;
const ACTIONS_MAX: u64 = 8;
/// The ranges of a dense plan.
const DENSE_FAULTS: (u64, u64) = (16, 48);
const DENSE_ACTIONS_MAX: u64 = 32;
/// The share of the seeds with TCP's backoff. The others spend more of their short fault phase connected.
const BACKOFF_PERCENT: u64 = 75;
/// The number of final operations for each member.
const FINAL_OPERATIONS: u64 = 3;

pub(crate) fn plan(config: &Config, generate: Generate, seed: u64) -> Plan {
    let outage = outage::of_seed(config, seed);
    let mut plan =
        basic_plan(config, generate, seed, if outage.is_some() { Delays::None } else { Delays::Random });
    if let Some(outage) = outage {
        outage::add(config, &mut plan, outage, &mut Rng::new(seed, "outage"));
    }
    add_scripted(config, &mut plan);
    plan
}

/// Returns a plan without an outage and without the scripted faults.
pub(crate) fn basic_plan(config: &Config, generate: Generate, seed: u64, delays: Delays) -> Plan {
    let mut rng = Rng::new(seed, "plan");
    let size = rng.pick(&config.nodes.sizes);
    let count = size + config.nodes.spares;
    let ids = if config.nodes.has_sparse_ids && rng.percent(50) { 2 * count } else { count };
    let mut members = rng.subset(&(1..=ids as NodeId).collect::<Vec<_>>(), count);
    let spares = members.split_off(size);
    let (phase_ms, programs) = (config.fault_phase.as_millis() as u64, config.kind.programs());
    let mut plan = Plan {
        continues_on_unknown: false,
        awaits_drivers: false,
        counts_from_zero: programs.is_some_and(|it| it.counts_from_zero),
        invocations: Vec::new(),
        switching: None,
        holding: None,
        switches: Vec::new(),
        workers: 0,
        timer_tick_us: 0,
        start_up: None,
        tcp_backs_off: config.kind.disks().is_some() && Rng::new(seed, "backoff").percent(BACKOFF_PERCENT),
        overlap: Overlap::Always,
        date: programs.and_then(|it| it.date),
        crash: None,
        members,
        spares,
        others: Vec::new(),
        roles: Default::default(),
        latency_us: latency_us(config, &mut rng),
        fault_phase_ms: config.after_scripted_ms(rng.spread(phase_ms / 4, phase_ms)),
        settings_seed: seed,
        settings: Default::default(),
        faults: Vec::new(),
        operations: Vec::new(),
        actions: Vec::new(),
    };
    assign_roles(config, &mut plan, &mut Rng::new(seed, "roles"));
    plan.faults = faults(config, &plan, &mut Rng::new(seed, "faults"));
    plan.faults.extend(lasting_fault(config, &plan, &mut Rng::new(seed, "minority")));
    let fewest = config.operations_max / 8;
    plan.operations = operations(config, &plan, generate, fewest, &mut Rng::new(seed, "operations"));
    plan.actions = actions(config, &plan, ACTIONS_MAX, &mut Rng::new(seed, "actions"));
    if let Some(settings) = programs {
        match settings.crash_points {
            Some(points) => invocations::crash(config, settings, &mut plan, points, seed),
            None => {
                invocations::add(settings, &mut plan, &mut Rng::new(seed, "invocations"));
                let aim = Aim { percent: outage::AIMED_PERCENT, command_latencies: aim::COMMAND_LATENCIES };
                aim::at_faults(
                    config,
                    &mut plan,
                    &config.scripted_faults,
                    aim,
                    &mut Rng::new(seed, "scripted"),
                );
            }
        }
        if settings.has_switches {
            switches::add(config, &mut plan, delays, seed);
        }
        start_up::add(config, settings, &mut plan, seed);
    }
    writes::interrupt(config, &mut plan, seed);
    plan
}

/// Adds the scripted faults that `plan` lacks. This comes last, so that nothing ties a scripted fault to an event.
pub(crate) fn add_scripted(config: &Config, plan: &mut Plan) {
    for fault in &config.scripted_faults {
        if !plan.faults.contains(fault) {
            plan.faults.push(fault.clone());
        }
    }
}

pub(crate) fn latency_us(config: &Config, rng: &mut Rng) -> u64 {
    let longest = config.latency_max.as_micros() as u64;
    rng.spread(longest / 32, longest)
}

/// Like [`plan`], but more events coincide: it has many short faults, many actions, all operations and a high latency. Half of
/// these plans have the smallest cluster, in which the fewest faults are needed.
pub(crate) fn dense_plan(config: &Config, generate: Generate, seed: u64) -> Plan {
    let (mut config, mut rng) = (config.clone(), Rng::new(seed, "dense"));
    if rng.percent(50) {
        config.nodes.sizes.truncate(1);
    }
    // A distributed campaign has a budget of its own for holds.
    let delays = if config.distributed().is_some() { Delays::NoHolds } else { Delays::Random };
    let mut plan = basic_plan(&config, generate, seed, delays);
    let latency_us = config.latency_max.as_micros() as u64;
    plan.latency_us = rng.spread(latency_us / 2, latency_us);
    plan.faults.retain(|fault| fault.is_lasting);
    let (all, nodes, phase_ms) = (blind_kinds(&config), targets(&config, &plan), scale_ms(&config, &plan));
    if !all.is_empty() && !nodes.is_empty() {
        let count = rng.spread(all.len().min(3) as u64, all.len() as u64);
        let kinds = rng.subset(&all, count as usize);
        for _ in 0..rng.spread(DENSE_FAULTS.0, DENSE_FAULTS.1) {
            let fault = fault(&config, rng.pick(&kinds), &plan, &nodes, &mut rng);
            plan.faults.push(Fault { duration_ms: rng.spread(phase_ms / 64, phase_ms / 4), ..fault });
        }
        plan.faults.sort_by_key(|fault| fault.at_ms);
    }
    plan.operations = operations(&config, &plan, generate, config.operations_max, &mut rng);
    plan.actions = actions(&config, &plan, DENSE_ACTIONS_MAX, &mut rng);
    writes::interrupt(&config, &mut plan, seed);
    add_scripted(&config, &mut plan);
    plan
}

fn assign_roles(config: &Config, plan: &mut Plan, rng: &mut Rng) {
    if let Some(role) = &config.nodes.member_role {
        plan.roles = plan.nodes().into_iter().map(|node| (node, role.clone())).collect();
    }
    for (role, sizes) in &config.nodes.roles {
        for _ in 0..rng.pick(sizes) {
            let node = 1 + plan.nodes().into_iter().max().unwrap_or_default();
            plan.others.push(node);
            plan.roles.insert(node, role.clone());
        }
    }
}

/// The nodes that random faults may hit.
pub(crate) fn targets(config: &Config, plan: &Plan) -> Vec<NodeId> {
    plan.nodes().into_iter().filter(|node| !config.nodes.is_exempt(plan, *node)).collect()
}

/// The enabled faults that need no knowledge of the subject's messages.
pub(crate) fn blind_kinds(config: &Config) -> Vec<FaultKind> {
    config.fault_kinds().into_iter().filter(|kind| !kind.is_hold()).collect()
}

fn faults(config: &Config, plan: &Plan, rng: &mut Rng) -> Vec<Fault> {
    let (all, nodes) = (blind_kinds(config), targets(config, plan));
    if all.is_empty() || nodes.is_empty() || rng.percent(3) {
        return Vec::new();
    }
    let count = rng.spread(1, all.len() as u64);
    let kinds = rng.subset(&all, count as usize);
    let mut faults: Vec<Fault> =
        (0..rng.spread(2, FAULTS_MAX)).map(|_| fault(config, rng.pick(&kinds), plan, &nodes, rng)).collect();
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// The fault that keeps a minority down to the end of the run, if the run has one.
fn lasting_fault(config: &Config, plan: &Plan, rng: &mut Rng) -> Option<Fault> {
    let mut kinds = config.fault_kinds();
    kinds.retain(|kind| matches!(kind, FaultKind::Crash | FaultKind::Kill | FaultKind::Partition));
    let minority = (plan.members.len() - 1) / 2;
    (config.checks.tolerates_minority && minority > 0 && !kinds.is_empty() && rng.percent(33)).then(|| {
        let count = if rng.percent(70) { minority } else { 1 };
        let fault =
            Fault::new(rng.pick(&kinds), rng.below(plan.fault_phase_ms), 0, rng.subset(&plan.members, count));
        Fault { hits_leader: rng.percent(40), is_lasting: true, ..fault }
    })
}

/// The time with which random faults and thread delays scale. A late scripted fault extends the plan's phase, but not this.
pub(crate) fn scale_ms(config: &Config, plan: &Plan) -> u64 {
    plan.fault_phase_ms.min(config.fault_phase.as_millis() as u64)
}

/// Generates a fault that hits some of `nodes`.
pub(crate) fn fault(config: &Config, kind: FaultKind, plan: &Plan, nodes: &[NodeId], rng: &mut Rng) -> Fault {
    let count = match kind {
        FaultKind::Link => 2,
        _ if rng.percent(60) => 1,
        // A partition needs two sides.
        FaultKind::Partition => 1 + rng.below(nodes.len() as u64 / 2),
        _ => 1 + rng.below(nodes.len() as u64),
    };
    let phase_ms = scale_ms(config, plan);
    let amount = match kind {
        FaultKind::Delay | FaultKind::DiskSlow | FaultKind::DnsSlow => {
            rng.spread(phase_ms / 500, phase_ms / 4) as i64
        }
        FaultKind::Loss | FaultKind::Duplicate | FaultKind::DiskError => rng.spread(5, 80) as i64,
        FaultKind::Drift => rng.pick(&[25, 50, 90, 110, 200, 400]),
        FaultKind::Jump => rng.spread(10, 100_000) as i64 * rng.pick(&[-1, 1]),
        _ => 0,
    };
    let (at_ms, duration_ms) = (rng.below(plan.fault_phase_ms), rng.spread(phase_ms / 64, phase_ms));
    let fault = Fault::new(kind, at_ms, duration_ms, rng.subset(nodes, count as usize));
    Fault { hits_leader: rng.percent(40), amount, ..fault }
}

fn operations(
    config: &Config,
    plan: &Plan,
    generate: Generate,
    fewest: u64,
    rng: &mut Rng,
) -> Vec<Operation> {
    if config.operations_max == 0 {
        return Vec::new();
    }
    let (phase_us, burst_percent) = (plan.fault_phase_ms * 1_000, rng.pick(&[0, 30, 70]));
    let mut at_us = 0;
    let mut starts: Vec<(bool, u64)> = Vec::new();
    for _ in 0..rng.spread(fewest, config.operations_max) {
        at_us =
            if rng.percent(burst_percent) { at_us + rng.below(plan.latency_us) } else { rng.below(phase_us) };
        starts.push((false, at_us.min(phase_us - 1)));
    }
    starts.extend(
        (0..FINAL_OPERATIONS * plan.members.len() as u64).map(|_| (true, rng.below(plan.latency_us))),
    );
    starts.sort_unstable();
    let operation = |(id, (is_final, at_us))| {
        let (client, node) = (1 + rng.below(config.clients), rng.pick(&plan.members));
        let in_turn = plan.members[id as usize % plan.members.len()];
        let (generate, node) =
            config.final_operation.filter(|_| is_final).map_or((generate, node), |it| (it, in_turn));
        Some(Operation { id, at_us, is_final, client, node, op: generate(rng, id)? })
    };
    let mut operations: Vec<_> = (1..).zip(starts).filter_map(operation).collect();
    add_read_backs(config, plan, &mut operations, rng);
    operations
}

fn add_read_backs(config: &Config, plan: &Plan, operations: &mut Vec<Operation>, rng: &mut Rng) {
    let Some(read_back) = config.read_back else { return };
    let reads = operations.iter().filter(|it| !it.is_final).flat_map(|it| (read_back.reads)(&it.op));
    let reads: BTreeMap<_, _> = reads.map(|read| (read.to_string(), read)).collect();
    let first = operations.last().map_or(1, |it| it.id + 1);
    for (id, op) in (first..).zip(reads.into_values()) {
        let (client, node) = (1 + rng.below(config.clients), rng.pick(&plan.members));
        operations.push(Operation { id, at_us: plan.latency_us, is_final: true, client, node, op });
    }
}

fn actions(config: &Config, plan: &Plan, most: u64, rng: &mut Rng) -> Vec<Action> {
    let count = if config.actions.is_empty() { 0 } else { rng.below(most + 1) };
    let action = |_| Action {
        name: rng.pick(&config.actions),
        at_ms: rng.below(plan.fault_phase_ms),
        node: rng.pick(&plan.members),
        subject: rng.pick(&plan.servers()),
    };
    let mut actions: Vec<Action> = (0..count).map(action).collect();
    actions.sort_by_key(|action| action.at_ms);
    actions
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;

    #[test]
    fn generated_plans_are_valid_and_use_every_blind_fault_kind() {
        let mut config = Config::example();
        (config.nodes.sizes, config.nodes.spares, config.nodes.has_sparse_ids) = (vec![1, 2, 7], 1, true);
        (config.actions, config.fault_patterns) = (vec!["add".to_owned()], Some(vec!["*".to_owned()]));
        let mut kinds = BTreeSet::new();
        for seed in 0..500 {
            config.fault_phase = Duration::from_millis(if seed % 5 == 0 { 1 } else { 5_000 });
            let plan = plan(&config, |_, id| Some(id.into()), seed);
            assert_eq!(plan.validate(), Ok(()), "seed {seed}");
            let dense = dense_plan(&config, |_, id| Some(id.into()), seed);
            assert_eq!(dense.validate(), Ok(()), "seed {seed}");
            assert!(dense.faults.len() >= 16 && dense.operations.len() > 100, "seed {seed}");
            kinds.extend(plan.faults.iter().map(|fault| fault.kind.id()));
        }
        assert_eq!(kinds.len(), blind_kinds(&config).len());
    }
}
