//! Tells a violation from a result that only facts outside the history could explain.
//!
//! A history is first checked as if there were no such facts. If that fails, it is checked again with the benefit of every doubt.
//! Only a violation in the second check is certain.

use std::collections::BTreeSet;

use super::{Store, StoreHistory};
use crate::history::Outcome;
use crate::model::Model;
use crate::report::{Report, Verdict};

/// A fact that the history lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Doubt {
    UsedKey,
    ForgottenKey,
    UnrecordedLease,
    ClockSetBack,
    NoTimes,
    OldRecording,
}

impl Doubt {
    /// The missing fact, and how to supply it.
    fn explanation(self) -> &'static str {
        match self {
            Doubt::UsedKey => {
                "a write is lost unless its idempotency key was used before the recording; if none was, add \
                 \"fresh_idempotency_keys\":true to each header"
            }
            Doubt::ForgottenKey => {
                "a write repeats an idempotency key after more than 9 minutes, when the store may or may not execute it \
                 again; use a new key for each write, and stop repeating it earlier"
            }
            Doubt::UnrecordedLease => {
                "a value may have expired early, but the history has no grant or renewal of its lease; also record the client \
                 that keeps the lease"
            }
            Doubt::ClockSetBack => {
                "a value may have expired early, but the recorder's clock was set back meanwhile; record again with a steady \
                 clock, or pass --order-by-time if the lines are not in the order of their times"
            }
            Doubt::NoTimes => {
                "a value may have expired early, but not all events have times; add \"time\" to each invoke and ok event"
            }
            Doubt::OldRecording => {
                "a value may have expired early, a lock may have had two holders, or a write with an idempotency key may be \
                 lost, but this recording lacks the deadlines and results that would tell; record again with a current \
                 client, whose header has \"calls\":true"
            }
        }
    }
}

impl Store {
    /// Returns the model and the history with the benefit of every doubt, or `None` if there is no doubt.
    pub(crate) fn lenient(&self, history: &StoreHistory) -> Option<(Store, StoreHistory)> {
        history.operations.iter().flat_map(|operation| operation.op.doubts()).next()?;
        let mut history = history.clone();
        let doubtful = history.operations.iter().filter(|operation| operation.op.doubt.is_some());
        let groups: BTreeSet<_> = doubtful.map(|operation| operation.op.group.clone()).collect();
        for operation in history.operations.iter_mut().filter(|it| groups.contains(&it.op.group)) {
            (operation.op.group.has_optional_calls, operation.op.group.is_ambiguous) = (true, true);
            if operation.op.doubt.is_some() {
                operation.op.ends_by = operation.ret().map(|ret| ret.end);
                operation.outcome = Outcome::Unknown;
            }
        }
        Some((Store { is_lenient: true, ..self.clone() }, history))
    }

    /// Turns the violation in `report`, which the benefit of the doubt removes, into an undecided verdict.
    pub(crate) fn leave_undecided(&self, history: &StoreHistory, report: &mut Report) {
        let in_core = report.core.iter().filter_map(|evidence| evidence.find(&history.operations));
        let mut doubts: BTreeSet<_> =
            in_core.flat_map(|number| history.operations[number].op.doubts()).collect();
        if doubts.is_empty() {
            let requests = history.operations.iter().map(|operation| &operation.op);
            let is_concerned =
                |group| report.partition.as_ref().is_none_or(|name| *name == self.describe_key(group));
            doubts.extend(requests.filter(|op| is_concerned(&op.group)).flat_map(|op| op.doubts()));
        }
        let explanations: Vec<_> = doubts.into_iter().map(Doubt::explanation).collect();
        let partition = report.partition.as_deref().unwrap_or("the history");
        report.reason = Some(format!("{partition} is undecided: {}", explanations.join("; or ")));
        report.verdict = Verdict::Undecided;
        report.prefix = None;
    }
}
