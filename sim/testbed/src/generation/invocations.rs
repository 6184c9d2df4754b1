//! The part of a plan that starts the workload commands of a test of programs.

use crate::description::commands::Stage;
use crate::description::config::{Config, ProgramSettings};
use crate::plan::events::Event;
use crate::plan::{Fault, Invocation, Plan, Trigger};
use crate::rng::Rng;

/// The time for which the host of a crash test is down.
const CRASH_MS: u64 = 10;

/// Adds the invocations of the workload commands to a plan.
pub(super) fn add(settings: &ProgramSettings, plan: &mut Plan, rng: &mut Rng) {
    let all: Vec<_> = settings.workloads().into_iter().map(|(_, command)| command).collect();
    let selected =
        Vec::from_iter((0..all.len()).filter(|it| settings.is_selected(all[*it], plan.settings_seed)));
    let with = |stages: &[Stage]| {
        Vec::from_iter(selected.iter().copied().filter(|it| stages.contains(&all[*it].stage)))
    };
    let (drivers, mut starts) = (with(&[Stage::Parallel, Stage::Serial, Stage::Singleton]), Vec::new());
    let mut repeated = with(&[Stage::Parallel, Stage::Serial, Stage::Anytime]);
    if let Some(chosen) = drivers.get(rng.below(drivers.len() as u64) as usize)
        && all[*chosen].stage == Stage::Singleton
    {
        starts.push((0, *chosen));
        repeated = with(&[Stage::Anytime]);
    }
    // Code takes no simulated time, so copies overlap only if they start close together.
    let (phase_us, burst_percent, mut at_us) = (plan.fault_phase_ms * 1_000, rng.pick(&[30, 70, 90]), 0);
    let count = if repeated.is_empty() {
        0
    } else {
        rng.spread(settings.invocations_max / 4, settings.invocations_max)
    };
    for place in 0..count {
        let is_burst = place > 0 && rng.percent(burst_percent);
        at_us = if is_burst { at_us + rng.below(plan.latency_us) } else { rng.below(phase_us) };
        starts.push((at_us.min(phase_us - 1), rng.pick(&repeated)));
    }
    starts.sort_unstable();
    for (id, (at_us, workload)) in (1..).zip(starts) {
        let node = rng.pick(&plan.with_role(&all[workload].role));
        plan.invocations.push(Invocation { id, at_us, node, workload });
    }
    plan.awaits_drivers = settings.commands.iter().any(|it| it.stage == Stage::Eventually) && rng.percent(50);
}

/// Makes a plan run the first workload command once, and crash its host after one of its `points` file operations.
/// One more seed waits for a further operation. Either the command then finishes, or it shows that `points` is too small.
pub(super) fn crash(config: &Config, settings: &ProgramSettings, plan: &mut Plan, points: u64, seed: u64) {
    let Some(&(_, first)) = settings.workloads().first() else { return };
    let node = plan.with_role(&first.role)[0];
    // The fault waits for its trigger before the command starts.
    plan.invocations = vec![Invocation { id: 1, at_us: 1_000, node, workload: 0 }];
    plan.fault_phase_ms = config.fault_phase.as_millis() as u64;
    let skipped = (points > 0).then(|| seed % points.saturating_add(1));
    let fault = config.fault_kinds().first().zip(skipped).map(|(kind, skipped)| Fault {
        trigger: Some(Trigger { event: Event::any_disk_operation(), skipped, hits_source: true }),
        ..Fault::new(*kind, 0, CRASH_MS, vec![node])
    });
    plan.faults = fault.into_iter().collect();
}
