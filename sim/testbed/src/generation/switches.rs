//! The part of a plan that preempts the threads of programs.
//!
//! A seed's plan has only a rate. Shrinking replaces it with the list of switches that it has caused, and then removes them.

use eraft_testbed_os::stored::Scope;

use crate::description::config::Config;
use crate::generation::swarm;
use crate::plan::events::{Class, Event};
use crate::plan::{ABRUPT, Fault, FaultKind, Plan, Switching, Trigger};
use crate::rng::Rng;

/// The share of the seeds that have switches, and the share of those that also tie faults to them.
const SWITCHING_PERCENT: u64 = 80;
const TIED_PERCENT: u64 = 50;
/// Such a seed has up to this many more kills, power losses and pauses.
const TIED_MAX: u64 = 6;
/// Holds take at most about this many microseconds for each call, so that programs still make progress.
const DELAY_PER_CALL_US: u64 = 10_000;

/// Chooses how often a plan switches, and for how long. Few long holds resemble the priority changes of PCT (Burckhardt et al.,
/// 2010), and many short ones a random walk.
pub(super) fn add(config: &Config, plan: &mut Plan, rng: &mut Rng) {
    if !rng.percent(SWITCHING_PERCENT) {
        return;
    }
    let calls = rng.pick(&[Scope::Data, Scope::Data, Scope::Data, Scope::Shared, Scope::Shared, Scope::All]);
    let one_in = if rng.percent(80) {
        rng.spread(2, if calls == Scope::Data { 16 } else { 32 })
    } else {
        rng.spread(32, 2_048)
    };
    let longest = (one_in * DELAY_PER_CALL_US).min(plan.fault_phase_ms * 250);
    let shortest = if rng.percent(25) { 1 } else { longest / 16 };
    let hold_us_max = rng.spread(shortest, longest);
    plan.switching = Some(Switching { one_in, hold_us_max, calls });
    // Code takes no simulated time, so a fault at a random time would hardly ever fall between two calls that do not block.
    if rng.percent(TIED_PERCENT) {
        let (mut kinds, nodes) = (config.fault_kinds(), swarm::targets(config, plan));
        kinds.retain(|kind| matches!(kind, FaultKind::Kill | FaultKind::Crash | FaultKind::Pause));
        for _ in 0..if kinds.is_empty() || nodes.is_empty() { 0 } else { rng.below(TIED_MAX + 1) } {
            let node = rng.pick(&nodes);
            let fault = swarm::fault(rng.pick(&kinds), plan, &[node], rng);
            plan.faults.push(Fault { duration_ms: fault.duration_ms.div_ceil(4), ..fault });
        }
        plan.faults.sort_by_key(|fault| fault.at_ms);
        for fault in plan.faults.iter_mut().filter(|fault| ABRUPT.contains(&fault.kind)) {
            let (event, skipped) = (Event::new(Class::Switch, ""), rng.spread(1, 16) - 1);
            fault.trigger = rng.percent(70).then_some(Trigger { event, skipped, hits_source: true });
        }
    }
}
