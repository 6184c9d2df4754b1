//! Classifies faults and buggify points by the parties whose unavailability they excuse.
//!
//! A fault or buggify point that is not listed here excuses everything, so adding one cannot cause a false alarm.

use std::time::Duration;

use eraft_base::limits::Limit;
use eraft_env::buggify::Point;
use eraft_env::link::Party;
use eraft_sim_pure::exemptions::Exemption;

use super::bounds::Bounds;
use super::disturbances::{Disturbances, NEVER, Subject};
use crate::scenario::oracles::{RESOURCE_IDLE, RESOURCE_LOG, RESOURCE_SESSIONS};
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
    Point::ShortSlice,
    Point::LargeEntry,
    Point::ShortAppend,
    Point::StaleRoute,
    Point::ForgottenGroup,
    Point::HastyClient,
    Point::EarlyDeadline,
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
        K::ClockSetBack | K::OpsTransfer | K::OpsMembers | K::OpsStall => Impact::Nobody,
        K::OpsJoin | K::OpsLeave | K::OpsMove | K::OpsUnpin | K::OpsRollback => Impact::Nobody,
        K::NetLoss | K::NetDelay | K::NetReorder | K::NetDuplicate | K::NetSlow => Impact::Targets,
        K::NetReset | K::NetForgotten | K::NetStale | K::ClockSkew | K::ClockJump => Impact::Targets,
        K::NodeKill | K::NodeRestart | K::NodeCrash | K::NodeCrashAll | K::NodePause => Impact::Targets,
        K::DiskTorn | K::DiskSlow | K::DiskStall | K::DiskFull | K::DiskIoError => Impact::Targets,
        K::ClientCrash | K::ClientPause => Impact::Targets,
        K::NetPartition | K::NetRefuse | K::NetCutLink => Impact::Links,
        K::NetBadLink | K::NetDegraded | K::DiskDegraded => Impact::Targets,
        K::DiskBitrot | K::DiskReplaced => Impact::TargetsPermanently,
        K::ClientGateway | K::ClientTransactions | K::ClientIdle => Impact::Nobody,
        K::OpsOtherList | K::OpsNoMount | K::OpsOtherGroup | K::OpsOtherCluster | K::OpsRecover => {
            Impact::ClusterPermanently
        }
        // A disk keeps its capacity, and whenever clients fill it, its node exits.
        K::DiskSmall => Impact::ClusterPermanently,
        // These faults wait for their message, so they may take effect at any later time.
        K::NetLoseOne | K::NetDuplicateOne | K::NetReorderOne => Impact::ClusterPermanently,
        // These faults start separate nodes.
        K::OpsBadStart | K::OpsDirectories | K::OpsRestoreGroup => Impact::Nobody,
        K::ClientApi | K::ClientApplication | K::DiskLow => Impact::ClientsPermanently,
        // These operations outlast their faults, and their drills stop nodes and change timeouts.
        K::OpsBackup | K::OpsInspect | K::OpsCompare | K::OpsSettings => Impact::ClusterPermanently,
        K::OpsShutdown | K::OpsDrain | K::OpsReplace | K::OpsOldDisk => Impact::ClusterPermanently,
        _ => Impact::Unknown,
    }
}

/// Whether a fault invalidates the assumptions of a resource oracle other than resource.flow_control.
fn invalidates(kind: FaultKind, oracle: &str) -> bool {
    use FaultKind as K;
    match kind {
        K::OpsSettings => matches!(oracle, RESOURCE_LOG | RESOURCE_IDLE),
        // API clients misuse sessions on purpose, and kv.model checks those instead.
        K::ClientApi | K::ClientApplication => matches!(oracle, RESOURCE_SESSIONS | RESOURCE_IDLE),
        // These clients keep their connections and long polls.
        K::ClientTransactions | K::ClientGateway => oracle == RESOURCE_IDLE,
        // The clients of availability.progress leave a lease and their sessions behind.
        K::NetDegraded | K::DiskDegraded => oracle == RESOURCE_IDLE,
        // The operator keeps its connections and sessions, and periodic consistency checks write to the log.
        K::OpsBackup | K::OpsInspect | K::OpsCompare | K::OpsDrain => oracle == RESOURCE_IDLE,
        K::OpsShutdown | K::OpsReplace | K::OpsOldDisk => oracle == RESOURCE_IDLE,
        _ => impact_of(kind) == Impact::Unknown,
    }
}

/// Whether the resource oracle `oracle` is sound with all faults and limits of the plan.
pub fn applies_to(plan: &Plan, oracle: &str) -> bool {
    let compares = plan.configuration.buggify.contains_key(Limit::CompareInterval.id());
    let is_invalidated = plan.faults.iter().any(|fault| invalidates(fault.kind(), oracle));
    !Exemption::Resources.applies(is_invalidated || (compares && oracle == RESOURCE_IDLE))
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
    Exemption::WholeCluster.applies(first_ms.is_some());
    let mut disturbances = Disturbances::new(first_ms.map_or(NEVER, Duration::from_millis));
    for id in plan.configuration.buggify.keys() {
        let is_in = |points: &[Point]| points.iter().any(|point| point.id() == id);
        if Exemption::WholeCluster.applies(!is_in(HARMLESS_POINTS)) {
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
            Action::NetDegraded { latency_ms } | Action::DiskDegraded { latency_ms } => {
                DELAY_FACTOR * Duration::from_millis(latency_ms)
            }
            _ => Duration::ZERO,
        };
    let targets = hit.iter().copied().map(Subject::Party);
    let impact = impact_of(fault.kind());
    Exemption::FaultTargets
        .applies(!matches!(impact, Impact::Nobody | Impact::ClusterPermanently | Impact::Unknown));
    match impact {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use crate::scenario::oracles::RESOURCE_DISK;

    #[test]
    fn applies_to_turns_off_only_the_oracles_that_a_fault_invalidates() {
        let enabled = |action: &str, rest: &str| {
            let text = format!("[[faults]]\nat_ms = 1\naction = \"{action}\"\n{rest}");
            let plan = Plan::new(&Scenario::parse("s.toml", &text).unwrap(), 1);
            [RESOURCE_LOG, RESOURCE_SESSIONS, RESOURCE_DISK, RESOURCE_IDLE]
                .map(|oracle| applies_to(&plan, oracle))
        };
        assert_eq!(enabled("ops.directories", ""), [true; 4]);
        assert_eq!(enabled("ops.backup", ""), [true, true, true, false]);
        assert_eq!(enabled("ops.settings", "target = \"n1\"\nduration_ms = 5"), [false, true, true, false]);
        assert_eq!(enabled("client.api", "target = \"c1\""), [true, false, true, false]);
    }
}
