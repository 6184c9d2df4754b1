//! The commands that a test of programs runs beside its main programs, and the part of a plan that starts them.
#![cfg_attr(not(feature = "programs"), allow(dead_code, reason = "only test files have commands"))]

use crate::Rng;
use crate::config::Config;
use crate::events::Event;
use crate::plan::{Fault, Invocation, Plan, Trigger};

/// The time for which the host of a crash test is down.
const CRASH_MS: u64 = 10;

/// When a command runs. `docs/testbed/APPLICATIONS.md` has the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Prepare,
    Setup,
    Ready,
    First,
    /// A template's command of which each run has exactly one, after those of [`Self::First`].
    OneFirst,
    Parallel,
    Serial,
    Singleton,
    Anytime,
    AfterRestart,
    Check,
    Eventually,
    Finally,
}

impl Stage {
    /// The key of the test file, which is also the name of the oracle.
    pub fn word(self) -> &'static str {
        match self {
            Self::Prepare => "prepare",
            Self::Setup => "setup",
            Self::Ready => "ready",
            Self::First | Self::OneFirst => "first",
            Self::Parallel | Self::Serial | Self::Singleton | Self::Anytime => "workload",
            Self::AfterRestart => "after_restart",
            Self::Check | Self::Eventually | Self::Finally => "check",
        }
    }

    pub fn is_workload(self) -> bool {
        self.is_driver() || self == Self::Anytime
    }

    pub fn is_driver(self) -> bool {
        matches!(self, Self::Parallel | Self::Serial | Self::Singleton)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Command {
    /// The role of the hosts that have it.
    pub role: String,
    pub stage: Stage,
    /// The start of its command line, or the name of its file.
    pub name: String,
}

/// The positions in [`Config::commands`] of those that plans invoke.
pub(crate) fn workloads(config: &Config) -> Vec<usize> {
    (0..config.commands.len()).filter(|place| config.commands[*place].stage.is_workload()).collect()
}

/// Adds the invocations of the workload commands to a plan.
pub(crate) fn invoke(config: &Config, plan: &mut Plan, rng: &mut Rng) {
    let all: Vec<_> = workloads(config).into_iter().map(|place| &config.commands[place]).collect();
    let with =
        |stages: &[Stage]| (0..all.len()).filter(|it| stages.contains(&all[*it].stage)).collect::<Vec<_>>();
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
    let count =
        if repeated.is_empty() { 0 } else { rng.spread(config.invocations_max / 4, config.invocations_max) };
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
}

/// Makes a plan run the first workload command once, and crash its host after one of its `points` file operations.
pub(crate) fn crash(config: &Config, plan: &mut Plan, points: u64, seed: u64) {
    let Some(first) = workloads(config).first().map(|place| &config.commands[*place]) else { return };
    let node = plan.with_role(&first.role)[0];
    // The fault waits for its trigger before the command starts.
    plan.invocations = vec![Invocation { id: 1, at_us: 1_000, node, workload: 0 }];
    plan.fault_phase_ms = config.fault_phase.as_millis() as u64;
    let fault = config.fault_kinds().first().zip(seed.checked_rem(points)).map(|(kind, skipped)| Fault {
        trigger: Some(Trigger { event: Event::any_disk_operation(), skipped, hits_source: true }),
        ..Fault::new(*kind, 0, CRASH_MS, vec![node])
    });
    plan.faults = fault.into_iter().collect();
}
