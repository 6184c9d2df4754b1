//! Waits for the events that begin and end faults.

use std::collections::VecDeque;

use crate::plan::NodeId;
use crate::plan::events::{Class, Event};

/// What happens to the fault at a position when its event occurs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Begin(usize),
    End(usize),
}

#[derive(Default)]
pub(crate) struct Triggers {
    /// Each awaited event, with the number of occurrences that are still to be ignored.
    watched: Vec<(Event, u64, Purpose)>,
    fired: VecDeque<(Purpose, NodeId)>,
    /// The event for which a script waits, and the node on which it has occurred.
    pub awaited: Option<(Event, Option<NodeId>)>,
}

impl Triggers {
    pub fn watch(&mut self, event: &Event, skipped: u64, purpose: Purpose) {
        self.watched.push((event.clone(), skipped, purpose));
    }

    pub fn notice(&mut self, node: NodeId, class: Class, name: &str) {
        if let Some((_, source)) = self.awaited.as_mut().filter(|(event, _)| event.is(class, name)) {
            source.get_or_insert(node);
        }
        self.watched.retain_mut(|(event, skipped, purpose)| {
            if !event.is(class, name) {
                return true;
            }
            self.fired.extend((*skipped == 0).then_some((*purpose, node)));
            skipped.checked_sub(1).inspect(|left| *skipped = *left).is_some()
        });
    }

    /// Whether the driver must react before the run continues.
    #[inline]
    pub fn has_fired(&self) -> bool {
        !self.fired.is_empty() || matches!(self.awaited, Some((_, Some(_))))
    }

    pub fn take_fired(&mut self) -> Option<(Purpose, NodeId)> {
        self.fired.pop_front()
    }
}
