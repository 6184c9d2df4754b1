//! A counter's operations and results, as known at a given event.
//!
//! Invariants:
//! - Amounts are positive, except for completed additions of 0, and their total does not overflow.
//! - Items are ordered with additions first, by amount, and then reads, by value. Ties are broken by earliest
//!   return, so a sorted list of items keeps equal ones adjacent with the most urgent first.

use crate::engine::OperationOf;
use crate::engine::part::Part;
use crate::model::{Model, Tally};

/// An operation that returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item {
    pub(super) is_read: bool,
    /// What it adds, or shows.
    pub(super) value: i64,
    pub(super) returned: usize,
    pub(super) invoked: usize,
    pub(super) place: u32,
}

/// The additions of one amount and of unknown outcome, in the order of their invocations.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pool {
    pub(super) amount: i64,
    /// The event of each invocation, and its place.
    pub(super) offers: Vec<(usize, u32)>,
}

/// An event: an item or a pool by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Invoked(u32),
    Returned(u32),
    /// There is one more addition in a pool.
    Offered(u32),
}

#[derive(Debug)]
pub(super) struct Tape {
    pub(super) items: Vec<Item>,
    pub(super) pools: Vec<Pool>,
    pub(super) events: Vec<(usize, Event)>,
}

impl Tape {
    /// What was known when event `limit` was about to happen. `None` if something is taken away, or if it is no
    /// counter.
    pub(super) fn new<M: Model>(model: &M, part: Part<'_, '_, M>, limit: usize) -> Option<Tape> {
        let mut items = Vec::new();
        let mut unknown: Vec<(i64, usize, u32)> = Vec::new();
        for (place, operation) in (0..).zip(part.invoked_before(limit).iter()) {
            let operation: &OperationOf<M> = operation;
            let invoked = operation.invoked.event;
            let returned = operation.returned().map(|at| at.event).filter(|event| *event < limit);
            let tally = model.tally(&operation.op, operation.ret().filter(|_| returned.is_some()))?;
            match (tally, returned) {
                (Tally::Moves(_), _) | (Tally::Checks, Some(_)) => return None,
                (Tally::Adds(value), Some(returned)) => {
                    items.push(Item { is_read: false, value, returned, invoked, place });
                }
                (Tally::Shows(value), Some(returned)) => {
                    items.push(Item { is_read: true, value, returned, invoked, place });
                }
                (Tally::Adds(amount), None) if amount != 0 => unknown.push((amount, invoked, place)),
                (Tally::Adds(_) | Tally::Shows(_) | Tally::Checks, None) => {}
            }
        }
        let amounts = items.iter().filter(|item| !item.is_read).map(|item| item.value);
        let mut amounts = amounts.chain(unknown.iter().map(|(amount, ..)| *amount));
        amounts.try_fold(0_i64, |total, amount| total.checked_add(amount).filter(|_| amount >= 0))?;
        items.sort_unstable();
        unknown.sort_unstable();
        let mut pools: Vec<Pool> = Vec::new();
        for (amount, invoked, place) in unknown {
            match pools.last_mut().filter(|pool| pool.amount == amount) {
                Some(pool) => pool.offers.push((invoked, place)),
                None => pools.push(Pool { amount, offers: vec![(invoked, place)] }),
            }
        }
        let mut tape = Tape { items, pools, events: Vec::new() };
        tape.divide();
        tape.sort_events();
        Some(tape)
    }

    /// Divides all amounts by their greatest common divisor. A read of a sum that is no multiple of it gets `i64::MAX`,
    /// which is just as unreachable.
    fn divide(&mut self) {
        let added = self.items.iter().filter(|item| !item.is_read).map(|item| item.value);
        let amounts = added.chain(self.pools.iter().map(|pool| pool.amount));
        let divisor = amounts.fold(0, common_divisor);
        if divisor < 2 {
            return;
        }
        self.pools.iter_mut().for_each(|pool| pool.amount /= divisor);
        for item in &mut self.items {
            item.value = if item.value % divisor == 0 { item.value / divisor } else { i64::MAX };
        }
        self.items.sort_unstable();
    }

    fn sort_events(&mut self) {
        for (number, item) in (0..).zip(&self.items) {
            self.events.push((item.invoked, Event::Invoked(number)));
            self.events.push((item.returned, Event::Returned(number)));
        }
        for (number, pool) in (0..).zip(&self.pools) {
            self.events.extend(pool.offers.iter().map(|(event, _)| (*event, Event::Offered(number))));
        }
        self.events.sort_unstable_by_key(|(event, _)| *event);
    }

    pub(super) fn item(&self, number: u32) -> &Item {
        &self.items[number as usize]
    }

    /// For each event the least sum that is shown by a read which is invoked then or later: no sum goes beyond it
    /// before.
    pub(super) fn ceilings(&self) -> Vec<i64> {
        self.least_to_come(|read| self.item(read).value)
    }

    /// For each event the least `room` of a read that is invoked then or later; one more entry for the end.
    pub(super) fn least_to_come(&self, room: impl Fn(u32) -> i64) -> Vec<i64> {
        let mut least = vec![i64::MAX; self.events.len() + 1];
        for at in (0..self.events.len()).rev() {
            least[at] = match self.events[at].1 {
                Event::Invoked(number) if self.item(number).is_read => least[at + 1].min(room(number)),
                _ => least[at + 1],
            };
        }
        least
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        self.items.len() * size_of::<Item>() + self.events.len() * size_of::<(usize, Event)>()
    }
}

/// The greatest number that divides both; 0 is divided by all.
fn common_divisor(one: i64, other: i64) -> i64 {
    if other == 0 { one } else { common_divisor(other, one % other) }
}
