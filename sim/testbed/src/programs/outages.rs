//! What programs may do while faults last: give up during a long outage, and be restarted with growing pauses.

use std::process::ExitStatus;
use std::time::Duration;

use eraft_testbed_os::kernel::{self, Host};

use super::periods::{START_TIME, WAIT_MIN};
use super::run::Run;
use super::runner::Runner;
use super::supervisor::Programs;
use crate::description::commands::Stage;
use crate::description::workload::Workload;
use crate::hosts::{Driver, Excuse, Sessions, is_crash};
use crate::lock::lock;
use crate::plan::{MS, Overlap};
use crate::recording::observer::Observer;
use crate::warnings::Id;

/// The shortest pause before a restart. A longer one is checked at this interval.
pub(super) const RESTART_DELAY: Duration = Duration::from_millis(200);
/// The interval at which a waiting outage looks whether the workloads have ended.
const WORKLOAD_POLL: u64 = 20 * MS;
const REDRAWN: &str = "a workload has given up during a long outage, so the checks have followed an outage without requests in flight; \
     if they accept writes that were not acknowledged, set `in_flight = true` to find more bugs";
const UNKNOWN_OUTCOME_HINT: &str = "; a workload has given up during a long outage, so its write may exist without an \
     acknowledgement; if the check cannot allow for that, set `in_flight = false`";

impl Run {
    /// Whether `status` may only mean that work has given up on a long outage. A main program's work has `began` now.
    pub(super) fn may_have_given_up(&self, began: u64, status: ExitStatus) -> bool {
        let has_failed = !status.success() && !is_crash(status);
        has_failed && lock(&self.inbox).periods.excuse(began, kernel::now())
    }

    /// Whether a command that `began` at some time and has just failed can have run out of patience.
    ///
    /// A command that fails immediately would fail in a short fault too, so it has probably seen a wrong result. That does not hold
    /// once a program has exited, as a proxy may in a long outage, and refuses connections until its restart.
    pub(super) fn may_have_waited(&self, began: u64) -> bool {
        let has_lost_program = self.shared.observe(|observer| {
            [Excuse::StaysDown, Excuse::Restart].iter().any(|it| observer.outcome.excuses.contains_key(it))
        });
        kernel::now() - began >= WAIT_MIN || has_lost_program || !self.shared.plan.refines_verdicts
    }

    /// Reports that a command has given up. `failure` says how it has ended, and `tail` quotes its output.
    pub(super) fn warn_of_command_giving_up(&self, host: Host, began: u64, failure: &str, tail: &str) {
        let id = lock(&self.inbox).periods.warning_about(began, kernel::now());
        let when = if id == Id::GaveUp { "during" } else { "during or soon after" };
        let text = format!("{failure} {when} a long outage{tail}");
        self.shared.observe(|observer| self.shared.warn_of_excuse(observer, host, id, Excuse::GaveUp, &text));
    }
}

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
        self.shared.observe(|observer| {
            observer.fault_phase.end += wait;
            observer.outcome.outage_wait_ms = wait / MS;
        });
        self.complete_plan(sessions, origin + wait)
    }

    fn has_given_up(&self) -> bool {
        self.supervisor.runner.as_ref().is_some_and(Runner::has_given_up)
    }

    /// Whether the checks must not start, because a workload has left an unknown outcome for which they may not allow.
    /// [`Test::execute`](crate::Test::execute) then draws the plan again, and the checks of that run decide.
    pub(super) fn defers_checks(&self) -> bool {
        let is_deferred = self.plan.overlap == Overlap::UnlessGivingUp && self.has_given_up();
        if is_deferred {
            self.shared.observe(|observer| {
                observer.warn(Id::UnknownOutcome.with(REDRAWN));
                observer.excuse(Excuse::UnknownOutcome);
            });
        }
        is_deferred
    }

    /// Says that a failed check may have met an unknown outcome. This does not enter the digest.
    pub(super) fn add_unknown_outcome_hint(&self, observer: &mut Observer) {
        if let Some(violation) = &mut observer.outcome.violation
            && violation.oracle == Stage::Check.word()
            && self.has_given_up()
        {
            violation.message += UNKNOWN_OUTCOME_HINT;
        }
    }
}

/// The pauses between the starts of one program.
#[derive(Default)]
pub(super) struct Backoff {
    /// The first and the last of its consecutive failures.
    failures: Option<(u64, u64)>,
}

impl Backoff {
    /// Notes that the program has just exited. As in Docker, a start that has lasted for a while resets the pauses.
    pub fn note_exit(&mut self, started_at: u64, has_failed: bool) {
        let now = kernel::now();
        let first = self.failures.filter(|_| now - started_at < START_TIME).map_or(now, |(first, _)| first);
        self.failures = has_failed.then_some((first, now));
    }

    /// Whether the program must wait further. The end of any fault resets the pauses, because it may have removed the cause.
    pub fn is_pending(&self, run: &Run) -> bool {
        let (Some((first, last)), periods) = (self.failures, lock(&run.inbox).periods) else { return false };
        let is_pending = |since| kernel::now() < periods.pause_end(since, last);
        let healed_us =
            || run.shared.observe(|it| it.outcome.hits.values().filter_map(|hit| hit.ended).max());
        is_pending(first) && healed_us().is_none_or(|us| is_pending(us * 1_000))
    }
}
