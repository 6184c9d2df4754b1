//! Executes the plan's [`Overlap`], which keeps unknown outcomes away from checks that may not allow for them.

use super::runner::Runner;
use super::supervisor::Programs;
use crate::description::commands::Stage;
use crate::description::workload::Workload;
use crate::hosts::{Driver, Excuse, Sessions};
use crate::lock::lock;
use crate::plan::{MS, Overlap};
use crate::recording::observer::Observer;

/// The interval at which a waiting outage looks whether the workloads have ended.
const WORKLOAD_POLL: u64 = 20 * MS;
const ENDLESS_WORKLOAD_HINT: &str = "; with `in_flight = false`, an outage waits for all workloads, so remove that key if one is meant to keep running";
const REPETITION_HINT: &str = "; the testbed has repeated it to see whether the programs have recovered; \
     if it cannot be repeated, set `in_flight = false`";
const UNKNOWN_OUTCOME_HINT: &str = "; a workload has given up during a long outage, so its write may exist without an \
     acknowledgement; if the check cannot allow for that, set `in_flight = false`";

impl Driver<'_, Programs<'_>> {
    /// Runs the plan. If its outage waits for the workloads, all that follows the outage is later by that wait.
    pub(super) fn run_plan_with_outage<W: Workload>(
        &mut self,
        sessions: &mut Sessions<W>,
    ) -> Result<(), String> {
        let origin = self.start_plan(sessions);
        let Some(place) = self.plan.waiting_outage() else { return self.complete_plan(sessions, origin) };
        lock(&self.supervisor.run.inbox).periods.await_outage();
        let due = origin + self.plan.faults[place].at_ms.min(self.plan.fault_phase_ms) * MS;
        let mut wait = 0;
        // This ends, because a workload fails the run after `command_timeout`.
        while self.run_until(due + wait)?
            && self.supervisor.runner.as_ref().is_some_and(Runner::has_workloads)
        {
            wait += WORKLOAD_POLL;
            lock(&sessions.clients).postpone(WORKLOAD_POLL);
        }
        self.faults.schedule_outage(place, due + wait, wait);
        self.supervisor.set_origin(self.config, self.plan, origin + wait);
        self.supervisor.runner.iter_mut().for_each(|runner| runner.postpone(wait));
        let timeout = self.supervisor.run.installation.command_timeout();
        let has_waited_in_vain = u128::from(wait) >= timeout.as_nanos();
        self.shared.observe(|observer| {
            if has_waited_in_vain && let Some(violation) = &mut observer.outcome.violation {
                violation.message += ENDLESS_WORKLOAD_HINT;
            }
            observer.fault_phase.end += wait;
            observer.outcome.outage_wait_ms = wait / MS;
        });
        self.complete_plan(sessions, origin + wait)
    }

    fn has_given_up(&self) -> bool {
        self.supervisor.runner.as_ref().is_some_and(Runner::has_given_up)
    }

    /// Whether the checks must not start, because a workload has left an unknown outcome for which they may not allow.
    /// `Test::execute` then draws the plan again, and the checks of that run decide.
    pub(super) fn defers_checks(&self) -> bool {
        let is_eventual = self.supervisor.runner.as_ref().is_some_and(Runner::is_eventual);
        let is_deferred = self.plan.overlap == Overlap::UnlessGivingUp && self.has_given_up() && !is_eventual;
        if is_deferred {
            self.shared.observe(|observer| observer.excuse(Excuse::UnknownOutcome));
        }
        is_deferred
    }

    /// Says that a failed check or a repeated workload may have met an unknown outcome. This does not enter the digest.
    pub(super) fn add_unknown_outcome_hint(&self, observer: &mut Observer) {
        let Some(violation) = &mut observer.outcome.violation else { return };
        if !self.has_given_up() {
            return;
        }
        // Only the invocations of the plan have an ID.
        let is_repetition =
            violation.oracle == Stage::Parallel.word() && observer.outcome.failed_invocation.is_none();
        if violation.oracle == Stage::Check.word() {
            violation.message += UNKNOWN_OUTCOME_HINT;
        } else if is_repetition {
            violation.message += REPETITION_HINT;
        }
    }
}
