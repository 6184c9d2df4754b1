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

    pub(super) fn notes_mut(&mut self) -> &mut [Note] {
        match self {
            Recording::Operations(any, _) => any_model!(&mut **any, history => &mut history.notes),
            Recording::Transactions(history) => history.notes_mut(),
        }
    }

    /// Calls `visit` with the line and the time of each event that has a time, in the order of the events.
    #[doc(hidden)] // shared with the `eraft-check` binary
    pub fn each_time(&mut self, visit: &mut dyn FnMut(usize, u64)) {
        // An event without a time keeps line 0.
        let mut events = Vec::new();
        self.each_position(&mut |position, _| {
            let Some(time) = position.time_ns.get() else { return };
            if events.len() <= position.event {
                events.resize(position.event + 1, (0, 0));
            }
            events[position.event] = (position.line, time);
        });
        events.into_iter().filter(|(line, _)| *line > 0).for_each(|(line, time)| visit(line, time));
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
