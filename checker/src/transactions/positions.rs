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

    pub(crate) fn processes(&self) -> impl Iterator<Item = u64> {
        self.transactions.iter().map(|transaction| transaction.process)
    }

    /// Whether the verdict for `models` can depend on the order of the events. Without a model, it is strict serializability.
    pub(crate) fn uses_order(&self, models: &[Consistency]) -> bool {
        self.has_invocations && (models.is_empty() || models.iter().any(|model| model.order() != Order::None))
    }
}
