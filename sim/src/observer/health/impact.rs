//! Classifies faults and buggify points by the parties whose unavailability they excuse.
//!
//! A fault or buggify point that is not listed here excuses everything, so adding one cannot cause a false alarm.

use std::time::Duration;

use eraft::env::buggify::Point;
use eraft::env::link::Party;

use super::bounds::Bounds;
use super::disturbances::{Disturbances, NEVER, Subject};
use crate::scenario::{Action, FaultKind};
use crate::schedule::{FaultEvent, Plan};

/// A delayed message takes at most this multiple of the fault's `delay_ms`.
const DELAY_FACTOR: u32 = 3;

/// Buggify points that delay neither heartbeats nor operations.
const HARMLESS_POINTS: &[Point] = &[
    Point::ShortBatch,
    Point::GatheredProposals,
    Point::AnswerFromLoop,
    Point::EagerCompaction,
    Point::ShortCompaction,
    Point::EagerFlush,
    Point::TinyChunk,
    Point::AbandonedSnapshot,
    Point::ShortPull,
    Point::LostChunk,
    Point::FullPulls,
    Point::RepeatedConfirm,
    Point::LateConfig,
    Point::OldMember,
    Point::OldProtocol,
    Point::RepeatedChunk,
    Point::BootstrapWithoutId,
];

/// Buggify points that delay operations, but not heartbeats.
const CLIENT_POINTS: &[Point] = &[
    Point::FullInbox,
    Point::FullStream,
    Point::ShortWrite,
    Point::SlowFlush,
    Point::SlowApply,
    Point::ShortAppend,
    Point::StaleRoute,
    Point::ForgottenGroup,
    Point::HastyClient,
    Point::ForgetfulClient,
];

/// The parties that a fault excuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Impact {
    Nobody,
    /// The targets, while the fault lasts.
    Targets,
    /// The links that are partitioned, while the fault lasts.
    Links,
    /// The targets, for the rest of the run.
    TargetsPermanently,
    /// All clients, for the rest of the run.
    ClientsPermanently,
    /// The whole cluster, for the rest of the run.
    ClusterPermanently,
    /// Like `ClusterPermanently`, and the fault may also change settings or replace data.
    Unknown,
}

#[allow(unreachable_patterns, reason = "the last arm is for faults that are added to the catalogue later")]
fn impact_of(kind: FaultKind) -> Impact {
    use FaultKind as K;
    match kind {
        // Timers do not use the wall clock. Transfers and membership changes are recognized by the leader's inputs.
        K::ClockSetBack | K::OpsTransfer | K::OpsMembers => Impact::Nobody,
        K::OpsJoin | K::OpsLeave | K::OpsMove | K::OpsUnpin | K::OpsRollback => Impact::Nobody,
        K::NetLoss | K::NetDelay | K::NetReorder | K::NetDuplicate | K::NetSlow => Impact::Targets,
        K::NetReset | K::NetForgotten | K::ClockSkew | K::ClockJump => Impact::Targets,
        K::NodeKill | K::NodeRestart | K::NodeCrash | K::NodeCrashAll | K::NodePause => Impact::Targets,
        K::DiskTorn | K::DiskSlow | K::DiskStall | K::DiskFull | K::DiskIoError => Impact::Targets,
        K::ClientCrash | K::ClientPause => Impact::Targets,
        K::NetPartition | K::NetRefuse => Impact::Links,
        K::DiskBitrot | K::DiskReplaced => Impact::TargetsPermanently,
        K::ClientGateway => Impact::ClientsPermanently,
        K::OpsOtherList | K::OpsNoMount | K::OpsOtherGroup | K::OpsOtherCluster | K::OpsRecover => {
            Impact::ClusterPermanently
        }
        // These faults wait for their message, so they may take effect at any later time.
        K::NetLoseOne | K::NetDuplicateOne | K::NetReorderOne => Impact::ClusterPermanently,
        _ => Impact::Unknown,
    }
}

/// Whether the nodes are known to use the plan's settings for the whole run.
pub(crate) fn has_fixed_settings(plan: &Plan) -> bool {
    plan.faults.iter().all(|fault| impact_of(fault.kind()) != Impact::Unknown)
}

/// Whether a node's wall clock may be ahead of the true time.
pub(super) fn has_clock_faults(plan: &Plan) -> bool {
    plan.faults.iter().any(|fault| matches!(fault.kind(), FaultKind::ClockSkew | FaultKind::ClockJump))
}

/// Returns the time until which nothing in the plan can prolong the freeze of a migrating shard.
pub(super) fn handovers_undisturbed_until(plan: &Plan) -> Duration {
    use FaultKind as K;
    let is_harmless = |id: &String| {
        let mut points =
            HARMLESS_POINTS.iter().filter(|point| ![Point::LostChunk, Point::OldProtocol].contains(point));
        points.any(|point| point.id() == id)
    };
    if !plan.steps.is_empty() || !plan.configuration.buggify.keys().all(is_harmless) {
        return Duration::ZERO;
    }
    let disturbs = |fault: &&FaultEvent| {
        !matches!(fault.kind(), K::OpsJoin | K::OpsLeave | K::OpsMove | K::OpsUnpin | K::OpsRollback)
    };
    plan.faults.iter().filter(disturbs).map(|fault| Duration::from_millis(fault.at_ms)).min().unwrap_or(NEVER)
}

/// Returns the disturbances that follow from the plan alone.
pub(super) fn initial_disturbances(plan: &Plan) -> Disturbances {
    let excuses_all =
        |fault: &&FaultEvent| matches!(impact_of(fault.kind()), Impact::ClusterPermanently | Impact::Unknown);
    let first_ms = plan.faults.iter().filter(excuses_all).map(|fault| fault.at_ms).min();
    // A script's steps change the network and the nodes directly, so their impact is not known.
    let first_ms = if plan.steps.is_empty() { first_ms } else { Some(0) };
    let mut disturbances = Disturbances::new(first_ms.map_or(NEVER, Duration::from_millis));
    for id in plan.configuration.buggify.keys() {
        let is_in = |points: &[Point]| points.iter().any(|point| point.id() == id);
        if !is_in(HARMLESS_POINTS) {
            let subject = if is_in(CLIENT_POINTS) { Subject::Clients } else { Subject::Cluster };
            disturbances.add(subject, NEVER, Duration::ZERO);
        }
    }
    disturbances
}

/// Records a fault that starts `now`. `cut` returns the links that are partitioned.
pub(super) fn record(
    disturbances: &mut Disturbances,
    now: Duration,
    fault: &FaultEvent,
    hit: &[Party],
    cut: impl FnOnce() -> Vec<(Party, Party)>,
    bounds: &Bounds,
) {
    let end = match fault.duration_ms {
        Some(duration_ms) => now + Duration::from_millis(duration_ms),
        None if fault.kind().stays_active() => NEVER,
        None => now,
    };
    // The fault's own timer may fire slightly late, and the messages and writes that it has delayed are still in flight.
    let aftermath = bounds.round
        + match fault.action {
            Action::NetDelay { delay_ms } | Action::NetReorder { delay_ms, .. } => {
                DELAY_FACTOR * Duration::from_millis(delay_ms)
            }
            _ => Duration::ZERO,
        };
    let targets = hit.iter().copied().map(Subject::Party);
    match impact_of(fault.kind()) {
        Impact::Targets => targets.for_each(|target| disturbances.add(target, end, aftermath)),
        Impact::Links => {
            cut()
                .into_iter()
                .for_each(|(from, to)| disturbances.add(Subject::link(from, to), end, aftermath));
        }
        Impact::TargetsPermanently => targets.for_each(|target| disturbances.disturb_permanently(target)),
        Impact::ClientsPermanently => disturbances.disturb_permanently(Subject::Clients),
        Impact::Nobody | Impact::ClusterPermanently | Impact::Unknown => {}
    }
}
