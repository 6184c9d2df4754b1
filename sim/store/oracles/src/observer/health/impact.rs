//! Turns the impact of a plan's actions and buggify points into disturbances, which excuse unavailability.

use std::time::Duration;

use eraft_base::limits::Limit;
use eraft_env::buggify::Point;
use eraft_env::link::Party;
use eraft_sim_plan::scenario::{ActionKind, Impact};
use eraft_sim_plan::schedule::{FaultEvent, Plan};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::RESOURCE_IDLE;

use super::bounds::Bounds;
use super::disturbances::{Disturbances, NEVER, Subject};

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
    Point::Metrics,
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

/// Whether the resource oracle `oracle` is sound with all faults and limits of the plan.
pub fn applies_to(plan: &Plan, oracle: &str) -> bool {
    let compares = plan.configuration.buggify.contains_key(Limit::CompareInterval.id());
    let is_invalidated = plan.faults.iter().any(|fault| fault.kind().invalidated_oracles().contains(&oracle));
    !Exemption::Resources.applies(is_invalidated || (compares && oracle == RESOURCE_IDLE))
}

/// Whether a node's wall clock may be ahead of the true time.
pub(super) fn has_clock_faults(plan: &Plan) -> bool {
    plan.faults.iter().any(|fault| matches!(fault.kind(), ActionKind::ClockSkew | ActionKind::ClockJump))
}

/// Returns the time until which nothing in the plan can prolong the freeze of a migrating shard.
pub(super) fn handovers_undisturbed_until(plan: &Plan) -> Duration {
    let is_harmless = |id: &String| {
        let mut points =
            HARMLESS_POINTS.iter().filter(|point| ![Point::LostChunk, Point::OldProtocol].contains(point));
        points.any(|point| point.id() == id)
    };
    if !plan.steps.is_empty() || !plan.configuration.buggify.keys().all(is_harmless) {
        return Duration::ZERO;
    }
    let disturbs = |fault: &&FaultEvent| !fault.kind().is_placement_change();
    plan.faults.iter().filter(disturbs).map(|fault| Duration::from_millis(fault.at_ms)).min().unwrap_or(NEVER)
}

/// Returns the disturbances that follow from the plan alone.
pub(super) fn initial_disturbances(plan: &Plan) -> Disturbances {
    let excuses_all = |fault: &&FaultEvent| fault.kind().impact() == Impact::ClusterPermanently;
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
    let aftermath = bounds.round + DELAY_FACTOR * Duration::from_millis(fault.action.delay_ms());
    let targets = hit.iter().copied().map(Subject::Party);
    let impact = fault.kind().impact();
    Exemption::FaultTargets.applies(!matches!(impact, Impact::Nobody | Impact::ClusterPermanently));
    match impact {
        Impact::Targets => targets.for_each(|target| disturbances.add(target, end, aftermath)),
        Impact::Links => {
            cut()
                .into_iter()
                .for_each(|(from, to)| disturbances.add(Subject::link(from, to), end, aftermath));
        }
        Impact::TargetsPermanently => targets.for_each(|target| disturbances.disturb_permanently(target)),
        Impact::ClientsPermanently => disturbances.disturb_permanently(Subject::Clients),
        Impact::Nobody | Impact::ClusterPermanently => {}
    }
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::Scenario;
    use eraft_sim_pure::oracles::{RESOURCE_DISK, RESOURCE_LOG, RESOURCE_SESSIONS};

    use super::*;

    #[test]
    fn applies_to_turns_off_only_the_oracles_that_a_fault_invalidates() {
        let enabled = |action: &str, rest: &str| {
            let text = format!("[[faults]]\nat_ms = 1\naction = \"{action}\"\n{rest}");
            let plan = Plan::new(&Scenario::parse("s.toml", &text).unwrap(), 1);
            [RESOURCE_LOG, RESOURCE_SESSIONS, RESOURCE_DISK, RESOURCE_IDLE]
                .map(|oracle| applies_to(&plan, oracle))
        };
        assert_eq!(enabled("ops.directories", ""), [true; 4]);
        assert_eq!(enabled("disk.read_error", "target = \"n1\"\nduration_ms = 5"), [true; 4]);
        assert_eq!(enabled("ops.backup", ""), [true, true, true, false]);
        assert_eq!(enabled("ops.settings", "target = \"n1\"\nduration_ms = 5"), [false, true, true, false]);
        assert_eq!(enabled("client.api", "target = \"c1\""), [true, false, true, false]);
    }
}
