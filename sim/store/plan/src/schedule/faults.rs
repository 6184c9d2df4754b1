//! Generates the faults of a plan.

use eraft_env::random::Draws;

use super::FaultEvent;
use crate::scenario::parameters::Sampler;
use crate::scenario::{ActionKind, Profile, RandomFault, Scenario, Target};

/// The prefix of the ID of a fault that the scenario schedules itself.
pub(super) const SCRIPTED: &str = "scripted#";

/// Faults of one kind in one run, at most.
const FAULTS_PER_KIND_MAX: u64 = 10_000;

// The ordinals of the random choices that all actions have. The catalogues use the other numbers up to 15 for parameters.
const ARRIVAL: u64 = 0;
const TARGET: u64 = 1;
const DURATION: u64 = 2;
const AFTER: u64 = 8;
const WITHIN: u64 = 9;
const DIRECTION: u64 = 14;
const THERE: u64 = 16;
const TWICE: u64 = 17;

/// A fault that fires twice does so within this time.
const TWICE_WITHIN_MS: u64 = 20;

/// The kinds of faults that this run has: those at named moments, and a `share` of the random ones in a swarm.
pub(super) fn kinds(scenario: &Scenario, swarm: &Draws, share: f64) -> Vec<ActionKind> {
    let random = scenario.random_faults.as_ref();
    let drawn = |kind: ActionKind| {
        random.is_some_and(|random| {
            random.kinds.iter().any(|fault| fault.profile.kind == kind)
                && (!random.subset || swarm.draw(kind.id(), 0, 0).chance(share))
        })
    };
    let named = |kind| scenario.faults.iter().any(|fault| fault.profile.kind == kind);
    ActionKind::ALL.into_iter().filter(|kind| named(*kind) || drawn(*kind)).collect()
}

/// All faults, by time and then by name.
pub(super) fn generate(
    scenario: &Scenario,
    kinds: &[ActionKind],
    safety_ms: u64,
    swarm: &Draws,
    schedule: &Draws,
) -> Vec<FaultEvent> {
    let mut faults = Vec::new();
    // The label "scripted" seeds the RNG and is stored in artifacts. Changing it would change every run.
    for (number, fault) in (1..).zip(&scenario.faults) {
        let at_ms = fault.at_ms.draw(schedule, "scripted", number, ARRIVAL);
        faults.push(event(
            format!("{SCRIPTED}{number}"),
            at_ms,
            &fault.profile,
            schedule,
            "scripted",
            number,
        ));
    }
    if let Some(random) = &scenario.random_faults {
        for fault in random.kinds.iter().filter(|fault| kinds.contains(&fault.profile.kind)) {
            arrivals(fault, safety_ms, swarm, schedule, &mut faults);
        }
    }
    faults.sort_by(|left, right| (left.at_ms, &left.id).cmp(&(right.at_ms, &right.id)));
    faults
}

/// The faults of one kind: independent arrivals with a mean interval.
fn arrivals(fault: &RandomFault, safety_ms: u64, swarm: &Draws, schedule: &Draws, out: &mut Vec<FaultEvent>) {
    let id = fault.profile.kind.id();
    let mean_ms = fault.mean_interval_ms.draw(swarm, "mean_interval_ms", fault.profile.kind as u64, 0) as f64;
    let twice = fault.twice.draw(swarm, "twice", fault.profile.kind as u64, 0);
    let mut at_ms = 0.0;
    for number in 1..=FAULTS_PER_KIND_MAX {
        let uniform = (schedule.draw(id, number, ARRIVAL).bits() >> 11) as f64 / (1u64 << 53) as f64;
        at_ms += -(1.0 - uniform).ln() * mean_ms;
        if at_ms >= safety_ms as f64 {
            return;
        }
        let mut fault = event(format!("{id}#{number}"), at_ms as u64, &fault.profile, schedule, id, number);
        // Half of the faults that wait for a trigger hit the node on which it happens.
        let hits_nodes = !matches!(fault.target, Target::Client | Target::Clients(_));
        if fault.after.is_some() && hits_nodes && schedule.draw(id, number, THERE).chance(0.5) {
            fault.target = Target::There;
        }
        let mut draw = schedule.draw(id, number, TWICE);
        let later_ms = (fault.at_ms + draw.below(TWICE_WITHIN_MS)).min(safety_ms - 1);
        out.extend(draw.chance(twice).then(|| FaultEvent {
            id: format!("{}b", fault.id),
            at_ms: later_ms,
            ..fault.clone()
        }));
        out.push(fault);
    }
}

fn event(id: String, at_ms: u64, profile: &Profile, schedule: &Draws, site: &str, number: u64) -> FaultEvent {
    let sampler = Sampler { draws: schedule, site, number };
    let after = sampler.pick(&profile.after, AFTER);
    FaultEvent {
        id,
        at_ms,
        after,
        delay_after_ms: after.map_or(0, |_| sampler.number(&profile.within_ms, WITHIN)),
        action: profile.ranges.sample(sampler),
        target: sampler.pick(&profile.targets, TARGET),
        direction: sampler.pick(&profile.directions, DIRECTION),
        duration_ms: profile.duration_ms.as_ref().map(|it| sampler.number(it, DURATION)),
    }
}
