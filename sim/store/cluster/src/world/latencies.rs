//! Turns the settings of the network and the disks into the distributions of their latencies.

use std::time::Duration;

use crate::disk::DiskConfig;
use crate::net::{LinkConfig, NoticeConfig};
use crate::scenario::{Disk, Fractions, Model, Network};
use crate::schedule::Plan;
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

pub(super) fn disk(disk: &Disk, model: &Model) -> DiskConfig {
    let (min, jitter) = exact(disk.latency_ms, disk.jitter_ms, model.disk);
    DiskConfig { write: spread(min.max(WRITE_MIN), jitter), ..DiskConfig::default() }
}

/// `plan` with the latency of its slowest link, from which the availability oracles derive their bounds.
pub(super) fn with_slowest_link(plan: &Plan, model: &Model) -> Option<Plan> {
    let slowest_ms = model.links.values().max()?.as_micros().div_ceil(1_000) as u64;
    let mut plan = plan.clone();
    let network = &mut plan.configuration.network;
    network.latency_ms = network.latency_ms.max(slowest_ms);
    Some(plan)
}
