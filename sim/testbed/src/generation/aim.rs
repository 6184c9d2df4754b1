//! Moves operations and commands close to faults. Most are over within milliseconds, so at random times they would meet few.

use crate::description::commands::Stage;
use crate::description::config::Config;
use crate::plan::{Fault, Plan};
use crate::rng::Rng;

/// The number of message latencies that an operation usually takes at most.
const OPERATION_LATENCIES: u64 = 6;
/// The same for a command, until a campaign has measured it.
pub(crate) const COMMAND_LATENCIES: u64 = 32;

#[derive(Clone, Copy)]
pub(crate) struct Aim {
    /// The share of the operations and commands that are moved.
    pub percent: u64,
    /// The usual duration of a command.
    pub command_latencies: u64,
}

/// Moves operations and commands of `plan` to one of `faults` each.
pub(crate) fn at_faults(config: &Config, plan: &mut Plan, faults: &[Fault], aim: Aim, rng: &mut Rng) {
    let Aim { percent, command_latencies } = aim;
    if faults.is_empty() {
        return;
    }
    let latency_us = plan.latency_us;
    let phase_us = plan.fault_phase_ms * 1_000;
    let mut move_start = |at_us: &mut u64, latencies: u64| {
        let fault = rng.pick(faults);
        let begin = fault.at_ms * 1_000;
        let end = (begin + fault.duration_ms * 1_000).min(phase_us);
        let distance = rng.below((latency_us * latencies).min(phase_us / 4));
        let near = match rng.below(100) {
            // The request is in flight when the fault begins.
            0..70 => begin.saturating_sub(distance),
            70..84 => begin + rng.below(end.saturating_sub(begin)),
            // The request meets a node that has not recovered yet.
            84..92 => end.saturating_sub(distance),
            _ => end + distance,
        };
        if rng.percent(percent) {
            *at_us = near.min(phase_us - 1);
        }
    };
    for operation in plan.operations.iter_mut().filter(|it| !it.is_final) {
        move_start(&mut operation.at_us, OPERATION_LATENCIES);
    }
    let workloads = config.kind.programs().map(|it| it.workloads()).unwrap_or_default();
    for invocation in
        plan.invocations.iter_mut().filter(|it| workloads[it.workload].1.stage != Stage::Singleton)
    {
        move_start(&mut invocation.at_us, command_latencies);
    }
    plan.operations.sort_by_key(|it| (it.is_final, it.at_us));
    plan.invocations.sort_by_key(|it| it.at_us);
    plan.invocations.iter_mut().zip(1..).for_each(|(invocation, id)| invocation.id = id);
}
