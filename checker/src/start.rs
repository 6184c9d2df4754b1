//! Counts the times in a report or on a page from the start of its history.

use std::collections::BTreeMap;

use crate::engine::words::when;
use crate::history::{History, Position};
use crate::model::Model;
use crate::report::Evidence;

/// The invocation and the completion of an operation.
type Span = (Position, Option<Position>);

pub(crate) struct Start {
    /// The earliest time in the history.
    pub(crate) start_ns: u64,
}

impl Start {
    pub(crate) fn of<M: Model>(model: &M, history: &History<M::Op, M::Ret>) -> Self {
        let positions = spans(history).flat_map(|(invoked, returned)| [Some(invoked), returned]).flatten();
        let times = positions.filter_map(|position| position.time_ns.get());
        Self { start_ns: times.chain(model.start_ns()).min().unwrap_or(0) }
    }

    pub(crate) fn relative(&self, position: Position) -> Position {
        Position {
            time_ns: position.time_ns.get().map(|time| time.saturating_sub(self.start_ns)).into(),
            ..position
        }
    }

    /// Replaces the times of the operations that the reason of a report names.
    pub(crate) fn reason(&self, reason: &str, spans: impl Iterator<Item = Span>) -> String {
        let mut reason = reason.to_owned();
        if self.start_ns == 0 || !reason.contains(" ms") {
            return reason;
        }
        let mut edits = BTreeMap::new();
        // A reason may name an operation as it was before its return.
        for (invoked, returned) in spans.flat_map(|span| [span, (span.0, None)]) {
            let old = when(invoked, returned);
            for (at, _) in reason.match_indices(&old).filter(|_| old.ends_with(" ms")) {
                let new = when(self.relative(invoked), returned.map(|returned| self.relative(returned)));
                edits.insert(at, (old.len(), new));
            }
        }
        for (at, (length, new)) in edits.into_iter().rev() {
            reason.replace_range(at..at + length, &new);
        }
        reason
    }
}

/// The invocation and the completion of each operation, failed or not.
pub(crate) fn spans<O, R>(history: &History<O, R>) -> impl Iterator<Item = Span> {
    let failed = history.failed.iter().map(|failed| (failed.invoked, Some(failed.returned)));
    history.operations.iter().map(|operation| (operation.invoked, operation.returned())).chain(failed)
}

/// The span that `evidence` cites. The number of its completion event is not known, and is not shown.
pub(crate) fn span_of(evidence: &Evidence) -> Span {
    let at = |line, time_ns: Option<u64>| Position {
        event: evidence.invoked_event,
        line,
        time_ns: time_ns.into(),
    };
    (
        at(evidence.invoked_line, evidence.invoked_ns),
        evidence.returned_line.map(|line| at(line, evidence.returned_ns)),
    )
}
