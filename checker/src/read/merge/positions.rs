//! Visits the positions of the events of any history.

use crate::history::{History, Note, Outcome, Position};
use crate::read::AnyHistory;
use crate::read::transactions::Recording;

/// Evaluates `$body` for the history of any model.
macro_rules! any_model {
    ($any:expr, $history:ident => $body:expr) => {
        match $any {
            AnyHistory::Kv(_, $history) => $body,
            AnyHistory::ExpiringKv(_, $history) => $body,
            AnyHistory::Store(_, $history) => $body,
            AnyHistory::Register(_, $history) => $body,
            AnyHistory::Counter(_, $history) => $body,
            AnyHistory::List(_, $history) => $body,
            AnyHistory::Set(_, $history) => $body,
            AnyHistory::WholeSet(_, $history) => $body,
            AnyHistory::Queue(_, $history) => $body,
            AnyHistory::Bank(_, $history) => $body,
            AnyHistory::Controller(_, $history) => $body,
            AnyHistory::KeyedCounter(_, $history) => $body,
            AnyHistory::KeyedWholeSet(_, $history) => $body,
        }
    };
}

impl Recording {
    /// Calls `visit` with the position of each event, and with whether the event is a completion.
    pub(super) fn each_position(&mut self, visit: &mut dyn FnMut(&mut Position, bool)) {
        match self {
            Recording::Operations(any, _) => any_model!(&mut **any, history => each_position(history, visit)),
            Recording::Transactions(history) => history.each_position(visit),
        }
    }

    /// Calls `visit` with the process of each operation that may have been executed.
    pub(super) fn each_process(&self, visit: &mut dyn FnMut(u64)) {
        match self {
            Recording::Operations(any, _) => {
                any_model!(&**any, history => history.operations.iter().for_each(|operation| visit(operation.process)));
            }
            Recording::Transactions(history) => history.processes().for_each(visit),
        }
    }

    pub(super) fn notes_mut(&mut self) -> &mut [Note] {
        match self {
            Recording::Operations(any, _) => any_model!(&mut **any, history => &mut history.notes),
            Recording::Transactions(history) => history.notes_mut(),
        }
    }
}

fn each_position<O, R>(history: &mut History<O, R>, visit: &mut dyn FnMut(&mut Position, bool)) {
    for operation in &mut history.operations {
        visit(&mut operation.invoked, false);
        if let Outcome::Ok { returned, .. } = &mut operation.outcome {
            visit(returned, true);
        }
    }
    for failed in &mut history.failed {
        visit(&mut failed.invoked, false);
        visit(&mut failed.returned, true);
    }
}
