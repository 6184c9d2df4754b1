//! Calm runs, in which the premises of the availability oracles hold.
//!
//! In a swarm over many kinds of faults, nearly every run has a setting, a buggify point or enough faults to excuse any outage.
//! Some runs therefore get the mildest settings that the scenario allows, no buggify point, and fewer kinds of faults.

use eraft_env::random::Draws;
use eraft_sim_pure::oracles::AVAILABILITY_CLIENTS;

use super::Configuration;
use crate::scenario::Scenario;

/// The share of the runs that are calm.
const SHARE: f64 = 0.125;
/// A scenario with fewer kinds of faults aims at one situation, and has no calm runs.
const KINDS_MIN: usize = 16;
/// The share of the kinds of faults that a calm run has.
pub(super) const KINDS_SHARE: f64 = 0.1;

pub(super) fn is_drawn(scenario: &Scenario, swarm: &Draws) -> bool {
    scenario.random_faults.as_ref().is_some_and(|random| random.subset && random.kinds.len() >= KINDS_MIN)
        && scenario.checks.iter().any(|id| id == AVAILABILITY_CLIENTS)
        && swarm.draw("calm", 0, 0).chance(SHARE)
}

pub(super) fn apply(scenario: &Scenario, configuration: &mut Configuration) {
    let Configuration { cluster, workload, network, disk, buggify, .. } = configuration;
    buggify.clear();
    network.jitter_ms = scenario.network.jitter_ms.low();
    network.loss = scenario.network.loss.low();
    network.duplicate = scenario.network.duplicate.low();
    network.reorder = scenario.network.reorder.low();
    network.buffer_bytes = scenario.network.buffer_bytes.high();
    disk.jitter_ms = scenario.disk.jitter_ms.low();
    workload.deadline_ms = scenario.workload.deadline_ms.high();
    workload.pipeline = scenario.workload.pipeline.low();
    cluster.peer_silence_ms = scenario.cluster.peer_silence_ms.low();
    cluster.append_entries_max = scenario.cluster.append_entries_max.high();
    cluster.append_bytes_max = scenario.cluster.append_bytes_max.high();
    cluster.apply_overlay_bytes_max = scenario.cluster.apply_overlay_bytes_max.high();
}
