//! Gives the command access to the order of a history's events.

use super::consistency::{Consistency, Order};
use super::history::History;
use crate::history::{Note, Position};

impl History {
    /// Calls `visit` with the position of each event, and with whether the event is a completion.
    pub(crate) fn each_position(&mut self, visit: &mut dyn FnMut(&mut Position, bool)) {
        for transaction in &mut self.transactions {
            visit(&mut transaction.invoked, false);
            if let Some(completed) = &mut transaction.completed {
                visit(completed, true);
            }
        }
    }

    pub(crate) fn notes_mut(&mut self) -> &mut [Note] {
        &mut self.notes
    }

    /// Whether the verdict for `models` can depend on the order of the events of different processes.
    #[doc(hidden)] // shared with the `eraft-check` binary
    pub fn depends_on_real_time(&self, models: &[Consistency]) -> bool {
        self.has_invocations && models.iter().any(|model| model.order() == Order::Realtime)
    }
}
