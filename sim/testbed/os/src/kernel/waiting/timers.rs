//! The events that are due at a later time.

use std::any::Any;
use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::{Scheduler, Waiter};

/// The scheduler returns such an event to its caller, for the subsystem that has added it.
pub(crate) enum Due {
    Wake(Waiter),
    /// A packet arrives.
    Arrival(Box<dyn Any>),
    /// An open file description may have reached a deadline.
    Check(usize),
    /// A timer of a program may have expired.
    Alarm(usize),
    /// The disk of a host writes old changes back.
    WriteBack(usize),
}

/// Ordered so that the earliest timer is the greatest.
struct Timer {
    key: (u64, u64),
    due: Due,
}

impl Ord for Timer {
    fn cmp(&self, other: &Self) -> Ordering {
        other.key.cmp(&self.key)
    }
}

impl PartialOrd for Timer {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Timer {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Timer {}

#[derive(Default)]
pub(super) struct Timers {
    heap: BinaryHeap<Timer>,
    added: u64,
}

impl Scheduler {
    #[inline]
    pub fn schedule(&mut self, at: u64, due: Due) {
        self.timers.added += 1;
        self.timers.heap.push(Timer { key: (at, self.timers.added), due });
    }

    /// Advances the time to the next event, or to the driver's limit if there is none before it.
    #[inline]
    pub(super) fn advance(&mut self) -> Option<Due> {
        let is_due = self.timers.heap.peek().is_some_and(|timer| timer.key.0 <= self.limit);
        let timer = if is_due { self.timers.heap.pop() } else { None };
        self.now = timer.as_ref().map_or(self.limit, |timer| timer.key.0);
        timer.map(|timer| timer.due)
    }
}
