//! Counts the times on a page from the start of its history.

use std::collections::BTreeMap;

use crate::engine::words::when;
use crate::history::{History, Position};

pub(super) struct Start<'a, O, R> {
    history: &'a History<O, R>,
    /// The earliest time in the history.
    start_ns: u64,
}

impl<'a, O, R> Start<'a, O, R> {
    pub(super) fn of(history: &'a History<O, R>) -> Self {
        let positions = spans(history).flat_map(|(invoked, returned)| [Some(invoked), returned]).flatten();
        let start_ns = positions.filter_map(|position| position.time_ns.get()).min().unwrap_or(0);
        Self { history, start_ns }
    }

    pub(super) fn relative(&self, position: Position) -> Position {
        Position { time_ns: position.time_ns.get().map(|time| time - self.start_ns).into(), ..position }
    }

    /// Replaces the times of the operations that the reason of a report names.
    pub(super) fn reason(&self, reason: &str) -> String {
        let mut reason = reason.to_owned();
        if self.start_ns == 0 || !reason.contains(" ms") {
            return reason;
        }
        let mut edits = BTreeMap::new();
        // A reason may name an operation as it was before its return.
        for (invoked, returned) in spans(self.history).flat_map(|span| [span, (span.0, None)]) {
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
fn spans<O, R>(history: &History<O, R>) -> impl Iterator<Item = (Position, Option<Position>)> {
    let failed = history.failed.iter().map(|failed| (failed.invoked, Some(failed.returned)));
    history.operations.iter().map(|operation| (operation.invoked, operation.returned())).chain(failed)
}
