//! The shrinking passes, which propose smaller plans to the search.

use std::collections::BTreeSet;

use eraft_testbed_core::RunError;
use eraft_testbed_core::shrink::Search;
use eraft_testbed_os::stored::{ANY_POINT, Place};

use crate::description::config::Config;
use crate::execution::test::AsSubject;
use crate::generation::outage;
use crate::plan::events::Class;
use crate::plan::{Fault, FaultKind, NodeId, Plan, Switch};
use crate::recording::outcome::Outcome;

/// While a plan has more faults and operations than this, removals are also tried with other seeds. A removal shifts message
/// timings, and another seed may restore the interleaving that matters.
const SMALL_ENOUGH: usize = 6;
const OTHER_SEEDS: u64 = 8;
/// Only this many of the last switches are tried alone.
const ALONE_MAX: usize = 32;

/// The passes that only remove faults, operations and unusual settings.
pub(crate) fn quick_round(search: &mut Search<'_, AsSubject<'_>>) -> Result<(), RunError> {
    remove_wholesale(search)?;
    search.each(|plan, outcome| edit(plan, |plan| drop_unused(plan, outcome)))?;
    search.each(|plan, _| without_random_switches(plan))?;
    remove_parts(search, 0)?;
    remove_switches(search)?;
    search.each(|plan, _| simpler_kinds(plan))?;
    search.each(simpler_settings)
}

/// One round of all passes.
pub(crate) fn round(search: &mut Search<'_, AsSubject<'_>>) -> Result<(), RunError> {
    if search.best.plan.crash.is_some() {
        return super::crash::round(search);
    }
    let config = &search.subject.0.config;
    remove_wholesale(search)?;
    search.each(|plan, outcome| edit(plan, |plan| drop_unused(plan, outcome)))?;
    search.each(|plan, _| without_random_switches(plan))?;
    remove_parts(search, 0)?;
    remove_switches(search)?;
    search.each(|plan, _| fewer_nodes(plan, config))?;
    search.each(simpler_settings)?;
    search.each(|plan, _| simpler_kinds(plan))?;
    search.each(|plan, _| simpler_faults(plan))?;
    search.each(|plan, _| shorter(plan))?;
    let (faults, operations) = search.best.plan.size();
    if faults + operations > SMALL_ENOUGH {
        remove_parts(search, OTHER_SEEDS)?;
    }
    Ok(())
}

/// A run of programs takes seconds, so the first candidates remove much at a time. Switches go first, because they slow a run down.
fn remove_wholesale(search: &mut Search<'_, AsSubject<'_>>) -> Result<(), RunError> {
    if search.subject.0.config.kind.programs().is_none() {
        return Ok(());
    }
    search.each(|plan, outcome| edit(plan, |plan| drop_other_invocations(plan, outcome)))?;
    search.each(|plan, outcome| edit(plan, |plan| drop_switches(plan, outcome)))?;
    let usual_ms = outage::USUAL_TIMEOUT_SECONDS.map(outage::length_ms);
    let phase_ms = search.subject.0.config.fault_phase.as_millis() as u64;
    search.each(|plan, _| shorter_outage(plan, [phase_ms].into_iter().chain(usual_ms)))?;
    search.each(|plan, _| {
        shorter_outage(plan, plan.outage().map(|it| it.duration_ms / 2).filter(|ms| *ms > phase_ms))
    })?;
    search.each(|plan, outcome| {
        edit(plan, |plan| plan.faults = outcome.effective_faults(plan).cloned().collect())
    })?;
    search.each(|plan, _| fewer_kinds(plan))
}

/// Each invocation starts a program, which is most of the cost of a run with an interpreter.
fn drop_other_invocations(plan: &mut Plan, outcome: &Outcome) {
    plan.invocations.retain(|it| outcome.failed_invocation.is_none_or(|failed| it.id == failed));
}

/// Returns plans whose outage is shortened to each of `lengths_ms`.
fn shorter_outage(plan: &Plan, lengths_ms: impl IntoIterator<Item = u64>) -> Vec<Plan> {
    let Some(&Fault { at_ms, duration_ms, .. }) = plan.outage() else { return Vec::new() };
    // Cutting out the middle keeps the distances of the commands to both ends.
    let shortened = |length_ms: u64| without_interval(plan, at_ms + length_ms / 2, duration_ms - length_ms);
    lengths_ms.into_iter().filter(|length_ms| *length_ms < duration_ms).map(shortened).collect()
}

fn without_interval(plan: &Plan, start_ms: u64, length_ms: u64) -> Plan {
    with(plan, |plan| plan.cut_interval(start_ms, length_ms))
}

/// A fault that was tied to a switch keeps its time and its nodes.
fn drop_switches(plan: &mut Plan, outcome: &Outcome) {
    plan.switching = None;
    plan.holding = None;
    plan.switches.clear();
    for (place, fault) in plan.faults.iter_mut().enumerate() {
        if let Some(hit) = outcome.hits.get(&place)
            && fault.trigger.take_if(|trigger| trigger.event.class == Class::Switch).is_some()
        {
            fault.at_ms = (hit.began / 1_000).saturating_sub(outcome.origin_ms);
            fault.nodes = hit.nodes.clone();
            fault.hits_leader = false;
        }
    }
}

/// Returns plans with the faults of one family, or of none. Most failures need only one.
fn fewer_kinds(plan: &Plan) -> Vec<Plan> {
    let families: [&[&str]; 4] = [&[], &["node.*"], &["net.*"], &["node.*", "net.*"]];
    let only = |patterns: &[&str]| {
        edit(plan, |plan| {
            plan.faults.retain(|fault| patterns.iter().any(|pattern| fault.kind.matches(pattern)))
        })
    };
    families.into_iter().flat_map(only).collect()
}

fn remove_parts(search: &mut Search<'_, AsSubject<'_>>, other_seeds: u64) -> Result<(), RunError> {
    search.remove(
        other_seeds,
        |plan| plan.faults.len(),
        |plan, range| with(plan, |it| _ = it.faults.drain(range)),
    )?;
    search.remove(
        other_seeds,
        |plan| plan.actions.len(),
        |plan, range| with(plan, |it| _ = it.actions.drain(range)),
    )?;
    search.remove(
        other_seeds,
        |plan| plan.operations.len(),
        |plan, range| with(plan, |it| _ = it.operations.drain(range)),
    )?;
    search.remove(
        other_seeds,
        |plan| plan.invocations.len(),
        |plan, range| with(plan, |it| _ = it.invocations.drain(range)),
    )
}

fn without_random_switches(plan: &Plan) -> Vec<Plan> {
    [edit(plan, |plan| plan.switching = None), edit(plan, |plan| plan.holding = None)].concat()
}

fn remove_switches(search: &mut Search<'_, AsSubject<'_>>) -> Result<(), RunError> {
    search.each(|plan, outcome| edit(plan, |plan| *plan = with_listed_switches(plan, outcome)))?;
    search.remove(
        0,
        |plan| plan.switches.len(),
        |plan, range| with(plan, |it| _ = it.switches.drain(range)),
    )?;
    search.each(|plan, _| one_long_hold(plan))?;
    search.each(first_arrival)
}

/// Returns the plan with the switches of its run as a list.
fn with_listed_switches(plan: &Plan, outcome: &Outcome) -> Plan {
    let mut switches: Vec<Switch> = outcome.switches.iter().map(|taken| taken.switch()).collect();
    switches.dedup_by(|a, b| a.point == ANY_POINT && a == b);
    Plan { switching: None, holding: None, switches, ..plan.clone() }
}

/// Returns plans in which each process is held only when it first reaches one of the places of many holds. Each hold changes the
/// calls of a runtime such as Go's, and so the points of all later ones.
fn first_arrival(plan: &Plan, outcome: &Outcome) -> Vec<Plan> {
    let (mut seen, is_long) = (BTreeSet::new(), plan.holding.is_some() || plan.switches.len() > 2);
    let holds =
        outcome.switches.iter().rev().filter(|_| is_long).filter_map(|it| Some((it.place?, it.hold_us)));
    let alone = |(place, hold_us): (Place, u64)| {
        let switch = Switch { point: ANY_POINT, place: Some(Place { skipped: 0, ..place }), hold_us };
        Plan { switching: None, holding: None, switches: vec![switch], ..plan.clone() }
    };
    holds
        .filter(|(it, _)| it.address != 0 && seen.insert((it.file, it.address, it.steps)))
        .take(ALONE_MAX)
        .map(alone)
        .collect()
}

/// Returns plans with only one long hold. Many short holds are often needed only to bring another thread to the same place in time.
fn one_long_hold(plan: &Plan) -> Vec<Plan> {
    let hold_us =
        plan.switches.iter().map(|switch| switch.hold_us).sum::<u64>().min(plan.fault_phase_ms * 1_000);
    let candidates = plan.switches.iter().rev().take(if plan.switches.len() > 1 { ALONE_MAX } else { 0 });
    candidates.map(|switch| Plan { switches: vec![Switch { hold_us, ..*switch }], ..plan.clone() }).collect()
}

fn with(plan: &Plan, change: impl FnOnce(&mut Plan)) -> Plan {
    let mut plan = plan.clone();
    change(&mut plan);
    plan
}

/// Returns the changed plan, or nothing if the change has no effect.
fn edit(plan: &Plan, change: impl FnOnce(&mut Plan)) -> Vec<Plan> {
    Some(with(plan, change)).filter(|changed| changed != plan).into_iter().collect()
}

/// Removes what was planned for after the violation, and replaces "the leader" by the nodes that were hit.
fn drop_unused(plan: &mut Plan, outcome: &Outcome) {
    let end_ms = ((outcome.sim_seconds * 1e3) as u64).saturating_sub(outcome.origin_ms);
    for (place, fault) in plan.faults.iter_mut().enumerate() {
        if let Some(hit) = outcome.hits.get(&place) {
            (fault.nodes, fault.hits_leader) = (hit.nodes.clone(), false);
        }
        fault.duration_ms = fault.duration_ms.min(plan.fault_phase_ms.saturating_sub(fault.at_ms));
    }
    plan.faults.retain(|fault| fault.at_ms <= end_ms);
    plan.actions.retain(|action| action.at_ms <= end_ms);
    plan.invocations.retain(|invocation| invocation.at_us / 1_000 <= end_ms);
    let ends_early = end_ms < plan.fault_phase_ms;
    plan.operations.retain(|it| if it.is_final { !ends_early } else { it.at_us / 1_000 <= end_ms });
}

/// Removes each run of consecutive members that leads to a smaller permitted size.
fn fewer_nodes(plan: &Plan, config: &Config) -> Vec<Plan> {
    let count = plan.members.len();
    let without = |size: usize, first: usize| {
        let gone: Vec<NodeId> = plan.members.iter().cycle().skip(first).take(count - size).copied().collect();
        with(plan, |plan| {
            plan.members.retain(|member| !gone.contains(member));
            plan.roles.retain(|node, _| !gone.contains(node));
            let replace = |node: &mut NodeId| {
                if gone.contains(node) {
                    *node = plan.members[*node as usize % size];
                }
            };
            plan.operations.iter_mut().for_each(|operation| replace(&mut operation.node));
            plan.actions.iter_mut().flat_map(|it| [&mut it.node, &mut it.subject]).for_each(replace);
            plan.faults
                .iter_mut()
                .filter_map(|fault| fault.messages.as_mut()?.peer.as_mut())
                .for_each(replace);
            plan.faults.iter_mut().for_each(|fault| fault.nodes.retain(|node| !gone.contains(node)));
            plan.faults.retain(|fault| !fault.nodes.is_empty());
            if !config.nodes.has_sparse_ids {
                renumber(plan);
            }
        })
    };
    let smaller = config.nodes.sizes.iter().filter(|size| **size < count);
    smaller.flat_map(|size| (0..count).map(|first| without(*size, first))).collect()
}

/// Gives the nodes the IDs 1 to n.
fn renumber(plan: &mut Plan) {
    let old = plan.nodes();
    let number = |node: NodeId| 1 + old.iter().position(|id| *id == node).unwrap_or_default() as NodeId;
    let faults = plan.faults.iter_mut().flat_map(|fault| {
        fault.nodes.iter_mut().chain(fault.messages.as_mut().and_then(|messages| messages.peer.as_mut()))
    });
    let operations = plan.operations.iter_mut().map(|operation| &mut operation.node);
    let actions = plan.actions.iter_mut().flat_map(|action| [&mut action.node, &mut action.subject]);
    let nodes = plan.members.iter_mut().chain(&mut plan.spares).chain(&mut plan.others);
    nodes.chain(faults).chain(operations).chain(actions).for_each(|node| *node = number(*node));
    plan.roles =
        std::mem::take(&mut plan.roles).into_iter().map(|(node, role)| (number(node), role)).collect();
}

fn simpler_settings(plan: &Plan, outcome: &Outcome) -> Vec<Plan> {
    let unusual = outcome.settings.iter().filter(|(_, setting)| setting.position > 0);
    let mut plans: Vec<Plan> =
        unusual.map(|(name, _)| with(plan, |it| _ = it.settings.insert(name.clone(), 0))).collect();
    plans.extend(edit(plan, |plan| plan.operations.iter_mut().for_each(|operation| operation.client = 1)));
    plans.extend(edit(plan, |plan| plan.tcp_backs_off = false));
    plans.extend(edit(plan, |plan| plan.workers = 0));
    plans
}

/// The more ordinary kind that shrinking tries in place of `kind`, even if the test does not enable it.
pub(crate) fn simpler_kind(kind: FaultKind) -> Option<FaultKind> {
    match kind {
        FaultKind::CrashAtSync => Some(FaultKind::Crash),
        FaultKind::Crash | FaultKind::Terminate => Some(FaultKind::Kill),
        _ => None,
    }
}

/// Makes one fault be of a more ordinary kind.
fn simpler_kinds(plan: &Plan) -> Vec<Plan> {
    let simpler = |(place, fault): (usize, &Fault)| {
        let kind = simpler_kind(fault.kind)?;
        Some(with(plan, |plan| plan.faults[place].kind = kind))
    };
    plan.faults.iter().enumerate().filter_map(simpler).collect()
}

/// Makes one fault hit fewer nodes, last less long, or depend on fewer events.
fn simpler_faults(plan: &Plan) -> Vec<Plan> {
    let mut plans = Vec::new();
    for (place, fault) in plan.faults.iter().enumerate() {
        if fault.nodes.len() > 1 {
            plans.extend(
                (0..fault.nodes.len()).map(|node| with(plan, |it| _ = it.faults[place].nodes.remove(node))),
            );
        }
        plans.extend(edit(plan, |plan| plan.faults[place].until = None));
        plans.extend(edit(plan, |plan| plan.faults[place].trigger = None));
        plans.extend(edit(plan, |plan| plan.faults[place].in_write = None));
        plans.extend(edit(plan, |plan| plan.faults[place].duration_ms = fault.duration_ms.div_ceil(2)));
    }
    plans
}

/// Removes nearly all, or else half, of each long interval in which the plan has no event.
fn shorter(plan: &Plan) -> Vec<Plan> {
    /// Shorter intervals are kept. Shifts are multiples of it, so that events keep their position between ticks.
    const STEP_MS: u64 = 100;
    let faults = plan.faults.iter().flat_map(|fault| [fault.at_ms, fault.at_ms + fault.duration_ms]);
    let operations = plan.operations.iter().filter(|it| !it.is_final).map(|it| it.at_us / 1_000);
    let actions = plan.actions.iter().map(|action| action.at_ms);
    let actions = actions.chain(plan.invocations.iter().map(|invocation| invocation.at_us / 1_000));
    let mut times: Vec<u64> =
        faults.chain(operations).chain(actions).chain([0, plan.fault_phase_ms]).collect();
    times.sort_unstable();
    let cuts = |pair: &[u64]| {
        let steps = (pair[1] - pair[0]) / STEP_MS;
        let most = steps.checked_sub(1).filter(|most| *most > steps / 2);
        let counts = most.into_iter().chain([steps / 2]).filter(|count| *count > 0);
        counts
            .map(|count| without_interval(plan, pair[1] - count * STEP_MS, count * STEP_MS))
            .collect::<Vec<_>>()
    };
    times.windows(2).flat_map(cuts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generation::swarm;

    #[test]
    fn fewer_nodes_keeps_contiguous_ids() {
        let mut config = Config::example();
        (config.nodes.sizes, config.nodes.spares) = (vec![5], 1);
        let plan = swarm::plan(&config, |_, id| Some(id.into()), 1);
        config.nodes.sizes = vec![3, 5];
        let nodes: Vec<_> =
            fewer_nodes(&plan, &config).iter().map(|plan| (plan.validate(), plan.nodes())).collect();
        assert_eq!(nodes, vec![(Ok(()), vec![1, 2, 3, 4]); 5]);
    }

    #[test]
    fn fewer_kinds_drops_whole_families() {
        use FaultKind::*;
        let mut plan = swarm::plan(&Config::example(), |_, _| None, 1);
        plan.faults = [Jump, Crash, Loss, DnsSlow, Kill].map(|kind| Fault::new(kind, 0, 1, vec![1])).into();
        let kinds = |plan: &Plan| plan.faults.iter().map(|fault| fault.kind).collect::<Vec<_>>();
        let expected: [&[_]; 4] = [&[], &[Crash, Kill], &[Loss], &[Crash, Loss, Kill]];
        assert_eq!(fewer_kinds(&plan).iter().map(kinds).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn shorter_tries_the_whole_idle_interval_before_its_half() {
        let mut plan = swarm::plan(&Config::example(), |_, _| None, 1);
        (plan.faults, plan.fault_phase_ms) = (Vec::new(), 1_050);
        assert_eq!(shorter(&plan).iter().map(|plan| plan.fault_phase_ms).collect::<Vec<_>>(), [150, 550]);
    }

    #[test]
    fn shrink_candidates_are_valid_plans() {
        let mut config = Config::example();
        (config.nodes.sizes, config.nodes.has_sparse_ids, config.actions) =
            (vec![1, 3, 5], true, vec!["add".to_owned()]);
        let mut count = 0;
        for seed in 0..50 {
            let plan = swarm::plan(&config, |_, id| Some(id.into()), seed);
            for candidate in
                [fewer_nodes(&plan, &config), simpler_kinds(&plan), simpler_faults(&plan), shorter(&plan)]
                    .concat()
            {
                assert_eq!(candidate.validate(), Ok(()), "seed {seed}");
                assert_ne!(candidate, plan, "seed {seed}");
                count += 1;
            }
        }
        assert!(count > 500, "{count}");
    }
}
