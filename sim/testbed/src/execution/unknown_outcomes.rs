//! Tells lost data from the effects of workloads that have given up.
//!
//! Such a workload may have been executed without its acknowledgement. A test that has not asked for long outages cannot expect
//! that, and its check may count on every workload having succeeded. The check's failure therefore counts only if it recurs
//! without those workloads.

use eraft_testbed_core::Case;

use crate::description::commands::Stage;
use crate::plan::Plan;
use crate::recording::outcome::Outcome;
use crate::warnings::{Id, Level};

fn is_in_doubt(outcome: &Outcome) -> bool {
    !outcome.given_up.is_empty()
        && outcome.violation.as_ref().is_some_and(|it| it.oracle == Stage::Check.word())
}

/// Turns the failure in `outcome` into a warning if `case` passes without the workloads that have given up. `execute` runs a case.
pub(super) fn review<E>(
    case: &Case<Plan>,
    outcome: &mut Outcome,
    execute: impl Fn(&Case<Plan>) -> Result<Outcome, E>,
) -> Result<(), E> {
    if !is_in_doubt(outcome) || outcome.levels.of(Id::UnknownOutcome) == Level::Deny {
        return Ok(());
    }
    let (mut case, mut given_up) = (case.clone(), outcome.given_up.clone());
    // Each round removes an invocation, so this ends.
    let other = loop {
        case.plan.invocations.retain(|it| !given_up.contains(&it.id));
        let other = execute(&case)?;
        outcome.core_seconds += other.core_seconds;
        if !is_in_doubt(&other) {
            break other;
        }
        given_up = other.given_up;
    };
    if let Some(failure) = outcome.violation.take_if(|_| other.violation.is_none()) {
        let text = format!(
            "the check fails only if a workload has given up during a long outage, so it should allow for writes that were not acknowledged: {}",
            failure.message
        );
        outcome.warnings.insert(Id::UnknownOutcome.with(text));
        (outcome.properties, outcome.outage_ms) = (other.properties, None);
    }
    Ok(())
}
