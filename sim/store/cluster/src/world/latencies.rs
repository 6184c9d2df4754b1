//! Turns the settings of the network and the disks into the distributions of their latencies.

use std::time::Duration;

use eraft_env::link::Party;
use eraft_sim_plan::scenario::{Disk, Fractions, Model, Network, places};
use eraft_sim_plan::schedule::{Configuration, Plan};

use super::CLIENT_ATTEMPT_MS_MAX;
use crate::disk::DiskConfig;
use crate::net::{LinkConfig, NoticeConfig};
use crate::timing::Spread;

/// A write without any latency would complete before its caller has yielded.
const WRITE_MIN: Duration = Duration::from_micros(50);

fn spread(min: Duration, jitter: Duration) -> Spread {
    Spread { min, mean: min + jitter / 2, max: min + 10 * jitter }
}

/// The minimum latency and the jitter.
fn exact(latency_ms: u64, jitter_ms: u64, fractions: Fractions) -> (Duration, Duration) {
    let ms = Duration::from_millis;
    (fractions.latency.unwrap_or(ms(latency_ms)), fractions.jitter.unwrap_or(ms(jitter_ms)))
}

/// A link without faults. `latency` replaces the minimum of `network`.
pub(super) fn link(network: &Network, model: &Model, latency: Option<Duration>) -> LinkConfig {
    let (min, jitter) = exact(network.latency_ms, network.jitter_ms, model.network);
    LinkConfig {
        latency: spread(latency.unwrap_or(min), jitter),
        loss: network.loss,
        duplicate: network.duplicate,
        reorder: network.reorder,
        extra: Spread::millis(1, 5 + network.jitter_ms, 50 + 10 * network.jitter_ms),
        buffer_bytes: usize::try_from(network.buffer_bytes).unwrap_or(usize::MAX),
        ..LinkConfig::default()
    }
}

pub(super) fn notice(model: &Model) -> NoticeConfig {
    let usual = NoticeConfig::default();
    NoticeConfig {
        process_death: model.reset.map_or(usual.process_death, |reset| spread(reset, Duration::ZERO)),
        connect_timeout: Spread::millis(300, 800, 2_000),
        ..usual
    }
}

/// A disk without faults. `own` has the settings of its node.
pub(super) fn disk(disk: &Disk, model: &Model, own: Fractions) -> DiskConfig {
    let (min, jitter) = exact(disk.latency_ms, disk.jitter_ms, model.disk);
    let write = spread(own.latency.unwrap_or(min).max(WRITE_MIN), own.jitter.unwrap_or(jitter));
    DiskConfig { write, ..DiskConfig::default() }
}

/// Adds the links of the nodes that have their own latency to `model`. If several settings name a link, the longest latency applies.
pub(super) fn add_links_of_nodes(model: &mut Model, configuration: &Configuration) {
    let nodes = places::of(&configuration.cluster).into_iter().flat_map(|(_, nodes)| nodes);
    let parties: Vec<Party> = nodes.map(Party::Node).chain(configuration.clients()).collect();
    for (node, own) in &model.nodes {
        let Some(latency) = own.link_latency else { continue };
        let node = Party::Node(*node);
        for other in parties.iter().filter(|other| **other != node) {
            for link in [(node, *other), (*other, node)] {
                let longest = model.links.entry(link).or_insert(latency);
                *longest = latency.max(*longest);
            }
        }
    }
}

/// `plan` with its slowest link, its slowest disk and its shortest election timeout, from which oracles derive their bounds.
pub(super) fn with_extremes(plan: &Plan, model: &Model) -> Option<Plan> {
    if model.links.is_empty() && model.nodes.is_empty() {
        return None;
    }
    let whole_ms = |time: Duration| time.as_micros().div_ceil(1_000) as u64;
    let mut plan = plan.clone();
    let Configuration { cluster, network, disk, .. } = &mut plan.configuration;
    network.latency_ms = model.links.values().copied().map(whole_ms).fold(network.latency_ms, u64::max);
    for own in model.nodes.values() {
        disk.latency_ms = disk.latency_ms.max(own.disk.latency.map_or(0, whole_ms));
        disk.jitter_ms = disk.jitter_ms.max(own.disk.jitter.map_or(0, whole_ms));
        cluster.election_timeout_ms =
            cluster.election_timeout_ms.min(own.election_timeout_ms.unwrap_or(u64::MAX));
    }
    Some(plan)
}

/// Says why a liveness violation may come from settings that last after the faults, if they are too slow for the timers.
pub(super) fn liveness_caveat(configuration: &Configuration) -> Option<String> {
    let Configuration { cluster, network, disk, .. } = configuration;
    // The mean of a jitter is half of its setting, and a round trip has two of them.
    let round_trip_ms = 2 * network.latency_ms + network.jitter_ms;
    let write_ms = disk.latency_ms + disk.jitter_ms / 2;
    let timer_ms = cluster.election_timeout_ms.min(cluster.peer_silence_ms).min(CLIENT_ATTEMPT_MS_MAX);
    (round_trip_ms + write_ms > timer_ms).then(|| {
        format!(
            "the scenario's latencies last after the faults, and a round trip of {round_trip_ms} ms with a write of {write_ms} ms \
             exceeds the shortest timeout of {timer_ms} ms, so correct code may miss this bound too"
        )
    })
}
