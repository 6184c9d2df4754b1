//! Finds the reasons to distrust the metrics of a run, and the metrics that must not enter the statistics.

use std::time::Duration;

use eraft_sim_plan::scenario::{ActionKind, Catalogue, Target};
use eraft_sim_plan::schedule::{FaultEvent, Plan};
use eraft_sim_pure::outcome::{Measurements, Outcome, Verdict};
use serde::{Deserialize, Serialize};

use super::course::{Fired, Recovery};

/// The faults that replace the ordinary client with one that is made to test an interface.
const TESTING_CLIENTS: [ActionKind; 4] = [
    ActionKind::ClientApi,
    ActionKind::ClientApplication,
    ActionKind::ClientGateway,
    ActionKind::ClientTransactions,
];

/// The metrics that a run did not measure as its scenario intends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Missed {
    #[default]
    Nothing,
    /// Those that describe the loss of a leader.
    Failover,
    Everything,
}

#[derive(Debug, Default)]
pub(super) struct Warnings {
    reasons: Vec<String>,
    pub missed: Missed,
}

/// Whether the scenario's author has chosen the time of `fault`, and it disturbs the cluster.
fn is_timed(fault: &FaultEvent) -> bool {
    !fault.is_random() && fault.kind().catalogue() != Catalogue::Workload
}

/// Whether the plan enables faults, and none had an effect.
pub(super) fn is_faultless(plan: &Plan, outcome: &Outcome) -> bool {
    !plan.kinds.is_empty() && outcome.faults.values().all(|delivered| *delivered == 0)
}

impl Warnings {
    pub fn of_unmeasured(outcome: &Outcome) -> Self {
        let why = match outcome.verdict {
            Verdict::Fail => "an oracle stopped the run",
            _ => "the fault phase ended before the cluster was ready; raise phases.safety_ms",
        };
        Self { reasons: vec![format!("not measured, because {why}")], missed: Missed::Everything }
    }

    pub fn of(
        plan: &Plan,
        outcome: &Outcome,
        found: &Measurements,
        fired: &[Fired<'_>],
        recovery: Option<Recovery>,
    ) -> Self {
        let mut warnings = Self::default();
        if let Some(it) = fired.iter().find(|it| TESTING_CLIENTS.contains(&it.fault.kind())) {
            let kind = it.fault.kind().id();
            warnings.add(format!(
                "the clients of {kind} misbehave on purpose, and not all of their requests are measured"
            ));
        }
        warnings.check_early_faults(found, fired);
        if let Some(vacuous) = outcome.violation.as_ref().filter(|_| outcome.verdict == Verdict::Vacuous) {
            warnings.add(&vacuous.message);
        } else if is_faultless(plan, outcome) {
            warnings
                .add("no fault had an effect; raise phases.safety_ms, or change or remove [random_faults]");
        }
        // A fault that fired without an effect is a valid point of a sweep, which may begin at a rate of zero.
        let has_fired = |fault: &&FaultEvent| fired.iter().any(|it| it.fault.id == fault.id);
        if let Some(fault) = plan.faults.iter().filter(|it| is_timed(it)).find(|it| !has_fired(it)) {
            let why = format!(
                "the fault {} did not fire in time; change its at_ms or after, or raise phases.safety_ms",
                fault.id
            );
            warnings.omit(Missed::Everything, why);
        }
        if (1..=found.most_started).contains(&plan.configuration.workload.operations) {
            warnings.add(
                "a client ran out of operations before the measured period ended; raise workload.operations",
            );
        }
        if recovery.is_some_and(|it| !it.is_complete) {
            warnings.add("the store had not recovered from the faults when the measured period ended");
        }
        if found.is_censored {
            warnings.add(
                "an outage or an operation outlasted the measured period, so its length is a lower bound",
            );
        }
        warnings
    }

    /// Warns if the cluster was ready so long after `measure_from` that a tenth of the intended period is missing.
    pub fn check_start(&mut self, found: &Measurements, measure_from: Duration) {
        let missing = found.start.saturating_sub(measure_from);
        if !measure_from.is_zero() && 9 * missing > found.duration {
            self.add("the cluster was not ready at phases.measure_from_ms, so the measured period is shorter; raise that setting");
        }
    }

    fn check_early_faults(&mut self, found: &Measurements, fired: &[Fired<'_>]) {
        let period_end = found.start + found.duration;
        let timed = || fired.iter().filter(|it| is_timed(it.fault));
        // A lasting fault on parties that no election chooses has the same effect however early it starts.
        let is_condition = |it: &&Fired<'_>| {
            let is_named = matches!(it.fault.target, Target::Nodes(_) | Target::Clients(_) | Target::All);
            is_named && it.end().is_none_or(|end| end >= period_end)
        };
        let has_failover = found.failovers.iter().any(|failover| failover.start >= found.start);
        if let Some(it) = timed().filter(|it| it.at <= found.ready_at).min_by_key(is_condition) {
            let why = format!(
                "the fault {} was due before the first leader or the first acknowledgement; raise its at_ms",
                it.fault.id
            );
            if !is_condition(&it) {
                return self.omit(Missed::Everything, why);
            }
            // With a later at_ms, the author may have expected a leader there.
            if it.fault.at_ms > 0 && !has_failover {
                return self.omit(Missed::Failover, why);
            }
            self.add(why);
        }
        if has_failover {
            return;
        }
        // An operator's action, such as a transfer, sets the experiment up.
        let disturbances = || timed().filter(|it| !it.fault.kind().id().starts_with("ops."));
        // A failover that lasts for the whole period is measured as a lower bound.
        let missed = found.failovers.iter().filter(|failover| failover.end < period_end);
        // The time of a hit is rounded down to a millisecond.
        let cause = missed
            .map(|failover| failover.start + Duration::from_millis(1))
            .max()
            .and_then(|start| disturbances().rfind(|it| it.at <= start));
        let is_over = |it: &Fired<'_>| it.end().is_some_and(|end| end <= found.start);
        let what = match (cause, disturbances().next_back()) {
            (Some(it), _) => format!("the leader was lost to the fault {}", it.fault.id),
            (None, Some(it)) if disturbances().all(is_over) => format!("the fault {} ended", it.fault.id),
            _ => return,
        };
        self.omit(Missed::Failover, format!("{what} before phases.measure_from_ms; raise its at_ms"));
    }

    fn add(&mut self, reason: impl Into<String>) {
        self.reasons.push(reason.into());
    }

    fn omit(&mut self, missed: Missed, why: String) {
        self.missed = self.missed.max(missed);
        let what = if missed == Missed::Failover { "outages and elections not" } else { "not" };
        self.add(format!("{what} measured, because {why}"));
    }

    pub fn text(&self) -> Option<String> {
        (!self.reasons.is_empty()).then(|| self.reasons.join(". Also, "))
    }
}
