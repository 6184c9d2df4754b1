//! The fixes that a failed crash test suggests, for its check and for its command.

use eraft_testbed_core::{Case, RunError};

use crate::execution::request::Attachment;
use crate::execution::test::{AsSubject, Test};
use crate::plan::crash::{Crash, is_disk_error};
use crate::plan::{Fault, FaultKind, Plan};
use crate::recording::outcome::Outcome;
use crate::search;

/// The time for which the host is down.
pub(crate) const DOWN_MS: u64 = 10;
pub(crate) const REJECTS_OLD_STATE: &str = "the check also fails before the command has run; a fault can leave that state, so the check must accept it";

/// A run of the check on the state from before the command, which a kill at point 0 leaves.
pub(crate) struct OldState {
    pub outcome: Outcome,
    /// The kind of the test's faults.
    kind: FaultKind,
}

impl OldState {
    /// Returns `None` if the run would say nothing about a test with faults of this `kind`. `has_server` tells whether a process
    /// is still running when the check of a run without a fault begins.
    pub fn check(
        (test, case): (&Test, &Case<Plan>),
        kind: FaultKind,
        has_server: bool,
        check_limit_ms: u64,
    ) -> Result<Option<Self>, RunError> {
        // A check after a disk error may count on the setup's server.
        if has_server && is_disk_error(kind) {
            return Ok(None);
        }
        let kill = Fault::new(FaultKind::Kill, 0, DOWN_MS, case.plan.members.clone());
        let outcome = run_with(test, case, vec![kill], Crash { check_limit_ms, ..Crash::default() })?;
        Ok(Some(Self { outcome, kind }))
    }

    pub fn is_rejected(&self) -> bool {
        // After a disk error the command always ends, so such a check may need its status.
        let needs_status = self.outcome.crash.has_read_progress && is_disk_error(self.kind);
        self.outcome.violation.is_some() && !needs_status
    }
}

/// Runs the check as if the command had printed its usual `output` and had succeeded, but had changed nothing.
pub(crate) fn claim_success(
    (test, case): (&Test, &Case<Plan>),
    output: &[u8],
    check_limit_ms: u64,
) -> Result<Outcome, RunError> {
    let crash = Crash { check_limit_ms, claimed_output: Some(output.to_vec()), ..Crash::default() };
    run_with(test, case, Vec::new(), crash)
}

/// Runs `case` with other faults, which come at point 0.
fn run_with(test: &Test, case: &Case<Plan>, faults: Vec<Fault>, crash: Crash) -> Result<Outcome, RunError> {
    let plan = Plan { faults, crash: Some(crash), ..case.plan.clone() };
    test.execute(&Case { seed: case.seed, plan }, &Attachment::None)
}

/// The advice for a stored `case`, if it is a run of a crash test that has failed after its fault.
pub(crate) fn of_run(test: &Test, case: &Case<Plan>, outcome: &Outcome) -> Result<Option<String>, RunError> {
    let (Some(crash), Some(fault)) = (&case.plan.crash, case.plan.faults.first()) else { return Ok(None) };
    if outcome.violation.is_none() || outcome.is_cut_short() {
        return Ok(None);
    }
    // `outcome` cannot tell, because the host restarts after a failed sync.
    let has_server =
        is_disk_error(fault.kind) && run_with(test, case, Vec::new(), Crash::default())?.crash.has_server;
    let old_state = OldState::check((test, case), fault.kind, has_server, crash.check_limit_ms)?;
    let for_check = old_state.filter(OldState::is_rejected).map(|_| REJECTS_OLD_STATE.to_owned());
    let for_command = search::crash::advice(&AsSubject(test), case, outcome)?;
    Ok(for_check
        .into_iter()
        .chain(for_command)
        .reduce(|first, second| format!("{first}. In addition, {second}")))
}
