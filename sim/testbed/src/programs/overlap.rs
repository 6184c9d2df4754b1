//! Executes the plan's [`Overlap`](crate::plan::Overlap), which keeps unknown outcomes away from checks that may not allow for them.

use super::runner::Runner;
use super::supervisor::Programs;
use crate::description::workload::Workload;
use crate::hosts::{Driver, Sessions};
use crate::lock::lock;
use crate::plan::MS;

/// The interval at which a waiting outage looks whether the workloads have ended.
const WORKLOAD_POLL: u64 = 20 * MS;
const ENDLESS_WORKLOAD_HINT: &str = "; with `in_flight = false`, an outage waits for all workloads, so remove that key if one is meant to keep running";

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
}
