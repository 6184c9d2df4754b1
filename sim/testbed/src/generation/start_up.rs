//! The start-up of a test of programs: the time until its hosts are ready and its warm-up is over.
//!
//! It often takes half of a run, so it has a seed of its own, which many plans share. A run knows nothing else of its plan until the
//! start-up is over. It therefore has the same events whether it begins at time 0 or continues from a snapshot.

use eraft_testbed_core::Case;

use crate::description::config::{Config, ProgramSettings};
use crate::generation::swarm;
use crate::generation::switches::{HOLDING_PERCENT, WORKERS};
use crate::plan::{Overlap, Plan, StartUp};
use crate::rng::Rng;

/// This many consecutive seeds share a start-up, except that one in every `OWN_PERIOD` has its own.
const SHARING_SEEDS: u64 = 64;
const OWN_PERIOD: u64 = 11;
/// The timer ticks that seeds choose from. Runtimes such as Go's poll in steps of microseconds, which a tick turns into one step.
const TICKS_US: [u64; 10] = [0, 1_000, 1_000, 4_000, 4_000, 4_000, 4_000, 4_000, 4_000, 4_000];

pub(super) const LONGEST_TICK_US: u64 = TICKS_US[TICKS_US.len() - 1];

/// Chooses the start-up of a plan, and its timer tick.
pub(super) fn add(config: &Config, settings: &ProgramSettings, plan: &mut Plan, seed: u64) {
    let tick = |rng: &mut Rng| if settings.has_precise_timers { 0 } else { rng.pick(&TICKS_US) };
    let mut rng = Rng::new(seed, "start-up");
    plan.timer_tick_us = tick(&mut rng);
    if seed % OWN_PERIOD != OWN_PERIOD - 1 {
        rng = Rng::new(seed / SHARING_SEEDS, "shared start-up");
    }
    plan.start_up = config.has_script.then(|| StartUp {
        seed: rng.below(1 << 40),
        latency_us: swarm::latency_us(config, &mut rng),
        timer_tick_us: tick(&mut rng),
        workers: if settings.has_holds && rng.percent(HOLDING_PERCENT) { WORKERS } else { 0 },
    });
}

/// The case that determines the start-up of another one, besides the number of clients.
pub(crate) fn case(case: &Case<Plan>) -> Option<Case<Plan>> {
    let StartUp { seed, latency_us, timer_tick_us, workers } = case.plan.start_up?;
    let plan = Plan {
        latency_us,
        timer_tick_us,
        workers,
        settings_seed: seed,
        fault_phase_ms: 0,
        faults: Vec::new(),
        operations: Vec::new(),
        actions: Vec::new(),
        invocations: Vec::new(),
        awaits_drivers: false,
        switching: None,
        holding: None,
        tcp_backs_off: false,
        switches: Vec::new(),
        overlap: Overlap::Always,
        crash: None,
        ..case.plan.clone()
    };
    Some(Case { seed, plan })
}

/// A hash that is equal for the cases with the same start-up.
pub(crate) fn key(whole: &Case<Plan>) -> Option<u64> {
    let text = serde_json::to_vec(&case(whole)?).ok()?;
    Some(xxhash_rust::xxh3::xxh3_64_with_seed(&text, whole.plan.clients()))
}
