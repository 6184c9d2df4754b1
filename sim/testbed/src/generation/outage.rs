//! One fault that outlasts the programs' timeouts. Many bugs are in what a client does after it has given up.

use std::time::Duration;

use super::aim::{self, Aim};
use super::{start_up, swarm};
use crate::description::config::Config;
use crate::plan::{DURATION_MAX, Fault, FaultKind, Overlap, Plan};
use crate::rng::Rng;

pub(crate) const USUAL_TIMEOUT_SECONDS: [u64; 3] = [10, 60, 600];
/// One of this many consecutive seeds has an outage, so every short campaign gets one.
const PERIOD: u64 = 4;
/// Its position changes after this many seeds, so that the parts of a split campaign all get outages.
const ROTATION_SEEDS: u64 = 128;
/// The share of the operations and commands that are moved to an outage, or to the scripted faults.
pub(super) const AIMED_PERCENT: u64 = 50;

/// What a seed or a campaign chooses about an outage.
pub(crate) struct Outage {
    /// Consecutive numbers get different kinds.
    pub number: u64,
    /// The timeout that it outlasts.
    pub timeout_seconds: u64,
    /// See [`Aim`].
    pub command_latencies: u64,
}

/// The enabled kinds that make a node unavailable. The most ordinary ones are listed twice.
pub(crate) fn kinds(config: &Config) -> Vec<FaultKind> {
    use FaultKind::*;
    // Clients reach both sides of a partition, so it needs two nodes.
    let has_two_nodes = config.nodes.are_several();
    let enabled = config.fault_kinds();
    let all = [Kill, Pause, Crash, Partition, Reset, Kill, BlockIn, Pause, BlockOut];
    all.into_iter().filter(|kind| enabled.contains(kind) && (*kind != Partition || has_two_nodes)).collect()
}

pub(crate) fn is_enabled(config: &Config) -> bool {
    config.distributed().is_some_and(|it| it.outage_max.as_millis() > 0) && !kinds(config).is_empty()
}

pub(super) fn of_seed(config: &Config, seed: u64) -> Option<Outage> {
    let position = (1 + seed / ROTATION_SEEDS) % PERIOD;
    (seed % PERIOD == position && is_enabled(config)).then_some(Outage {
        number: seed / PERIOD,
        timeout_seconds: USUAL_TIMEOUT_SECONDS[0],
        command_latencies: aim::COMMAND_LATENCIES,
    })
}

/// The length of an outage after which a timeout has expired, even if it is checked late.
pub(crate) fn length_ms(timeout_seconds: u64) -> u64 {
    timeout_seconds * 1_100 + 1_000
}

/// Extends the fault phase by an outage, which must be [enabled](is_enabled), and moves operations and commands close to it.
pub(crate) fn add(config: &Config, plan: &mut Plan, outage: Outage, rng: &mut Rng) {
    let at_ms = plan.fault_phase_ms / 4 + rng.below(plan.fault_phase_ms / 2);
    let Some(fault) = draw(config, plan, &outage, at_ms, rng) else { return };
    // The outage should interrupt a system that works.
    plan.faults.retain(|fault| fault.at_ms > at_ms || fault.at_ms + fault.duration_ms < at_ms * 3 / 4);
    insert(plan, &fault);
    plan.timer_tick_us = timer_tick_us(config);
    let aim = Aim { percent: AIMED_PERCENT, command_latencies: outage.command_latencies };
    aim::at_faults(config, plan, &[fault], aim, rng);
    choose_overlap(config, plan);
}

/// Like [`add`], but the outage begins at `at_ms`, and the run is unchanged until then.
pub(crate) fn add_at(config: &Config, plan: &mut Plan, outage: Outage, at_ms: u64, rng: &mut Rng) {
    let Some(fault) = draw(config, plan, &outage, at_ms, rng) else { return };
    insert(plan, &fault);
    choose_overlap(config, plan);
}

/// The timer tick of a run with an outage. With the longest one, idle runtimes poll less often.
pub(crate) fn timer_tick_us(config: &Config) -> u64 {
    if config.kind.programs().is_some_and(|it| it.has_precise_timers) { 0 } else { start_up::LONGEST_TICK_US }
}

fn draw(config: &Config, plan: &Plan, outage: &Outage, at_ms: u64, rng: &mut Rng) -> Option<Fault> {
    let kinds = kinds(config);
    let targets = swarm::targets(config, plan);
    let settings = config.distributed().filter(|_| !targets.is_empty())?;
    let longest =
        settings.outage_max.min(DURATION_MAX.saturating_sub(Duration::from_millis(plan.fault_phase_ms)));
    let duration_ms = length_ms(outage.timeout_seconds).min(longest.as_millis() as u64);
    let drawn = swarm::fault(config, kinds[outage.number as usize % kinds.len()], plan, &targets, rng);
    Some(Fault { at_ms, duration_ms, is_outage: true, ..drawn })
}

/// Extends the fault phase by `outage`. All that was planned for later follows its end.
fn insert(plan: &mut Plan, outage: &Fault) {
    let Fault { at_ms, duration_ms, .. } = *outage;
    let faults = plan.faults.iter_mut().map(|fault| &mut fault.at_ms);
    for start_ms in faults.chain(plan.actions.iter_mut().map(|action| &mut action.at_ms)) {
        *start_ms += if *start_ms > at_ms { duration_ms } else { 0 };
    }
    plan.starts_us().filter(|us| **us > at_ms * 1_000).for_each(|us| *us += duration_ms * 1_000);
    plan.fault_phase_ms += duration_ms;
    plan.faults.push(outage.clone());
    plan.faults.sort_by_key(|fault| fault.at_ms);
}

/// Lets the outage of a plan wait for the workloads if the test asks for that. A stored plan that has been changed so is right for any test.
pub(crate) fn choose_overlap(config: &Config, plan: &mut Plan) {
    if plan.overlap == Overlap::Always && config.kind.programs().is_some_and(|it| it.in_flight == Some(false))
    {
        move_after_workloads(config, plan);
    }
}

/// Moves the outage of `plan` to the end of its fault phase, where it waits for the workloads.
fn move_after_workloads(config: &Config, plan: &mut Plan) {
    let Some(outage) = plan.outage().cloned() else { return };
    // The scripted faults keep their times.
    let is_scripted = |fault: &Fault| config.scripted_faults.contains(fault);
    let (scripted, random) = std::mem::take(&mut plan.faults).into_iter().partition(is_scripted);
    plan.faults = random;
    plan.faults.retain(|fault| !fault.is_outage);
    plan.cut_interval(outage.at_ms, outage.duration_ms);
    let at_ms = plan.fault_phase_ms;
    plan.fault_phase_ms += outage.duration_ms;
    plan.faults.push(Fault { at_ms, ..outage });
    plan.faults.extend::<Vec<Fault>>(scripted);
    plan.overlap = Overlap::Never;
}

#[cfg(all(test, feature = "programs"))]
mod tests {
    use super::*;
    use crate::description::commands::{Command, Stage};
    use crate::description::test_file;

    /// The configuration and the first plan with an outage of a test whose host `user` has a workload.
    fn drawn(settings: &str) -> (Config, Plan) {
        let text = format!(
            "{settings}\n[[hosts]]\nname = 'db'\ncommand = 'db'\n[[hosts]]\nname = 'user'\nexempt = true\nworkload = 'w'"
        );
        let commands = vec![Command {
            role: "user".to_owned(),
            stage: Stage::Parallel,
            name: String::new(),
            template: None,
        }];
        let config =
            test_file::parse(&text).ok().and_then(|test| test.config("test", commands).ok()).unwrap();
        let plan = swarm::plan(&config, |_, _| None, 1);
        (config, plan)
    }

    #[test]
    fn outage_waits_for_the_workloads_only_if_the_test_asks() {
        let overlaps = ["", "in_flight = true", "in_flight = false"].map(|it| drawn(it).1.overlap);
        assert_eq!(overlaps, [Overlap::Always, Overlap::Always, Overlap::Never]);
    }

    #[test]
    fn move_after_workloads_keeps_every_invocation_and_scripted_fault_before_the_outage() {
        let inject = "[[inject]]\nfault = 'node.kill'\nhosts = ['db']\nat = '9s'\nduration = '1s'";
        let (config, before) = drawn(inject);
        let mut plan = before.clone();
        move_after_workloads(&config, &mut plan);

        let outage = plan.outage().unwrap();
        assert_eq!(plan.validate(), Ok(()));
        assert_eq!(plan.size(), before.size());
        assert_eq!(outage.at_ms + outage.duration_ms, before.fault_phase_ms);
        assert!(plan.invocations.iter().all(|it| it.at_us / 1_000 <= outage.at_ms));
        assert!(plan.faults.contains(&config.scripted_faults[0]));
    }
}
