//! A dedicated search for counters that only increase.
//!
//! The reads of such a counter are ordered by their values, so the only unknown is which additions fall
//! between consecutive reads. That problem is hard in general (filling all gaps exactly solves
//! *3-partition*), but not for typical client histories. Two algorithms are tried:
//!
//! - [`ones`] checks a relaxation in which every addition is split into increments of one, in a single pass
//!   without choices. Splitting preserves linearizability, so a violation of the relaxation is a violation of
//!   the history. Amounts are first divided by their greatest common divisor, which makes the relaxation
//!   exact if all amounts are equal.
//! - [`fill`] searches for the additions between consecutive reads. It either finds an order or exhausts all
//!   possibilities.
//!
//! # The search
//!
//! The search tracks the sum while processing events, and places operations only when an unplaced operation
//! `x` returns (*just in time*; see the crate documentation). Let `next` be the smallest value of a pending,
//! unplaced read; all reads of smaller values are already placed. A linearization can continue in two ways:
//!
//! - `x` is an addition that precedes the read of `next`. Additions between two reads commute, so `x` is
//!   placed first.
//! - Otherwise, pending additions other than `x` make up exactly the difference to `next`. They are placed,
//!   followed by every pending read of `next`, and then `x` is reconsidered.
//!
//! Two bounds prune the search. The sum never exceeds the value of a read that is invoked later. The total of
//! the placed unknown-outcome additions never exceeds the slack of any future read: its value minus the
//! additions that had returned before its invocation.
//!
//! Of the subsets that make up a difference, only the following need to be tried, because any other can be
//! converted by exchanges that leave the sum at every read unchanged:
//!
//! - Among equal additions, use those that return first, and those with an unknown outcome last. An addition
//!   that returns later can take the position of one that returns earlier.
//! - Never use two unknown-outcome additions if another one equal to their sum is available. Wherever a
//!   linearization uses that one later, or not at all, it can use the two instead.
//!
//! Each exchange either shrinks the first subset that differs or replaces an addition with one that is
//! earlier in a fixed order. Some linearization therefore admits no further exchange, and the search finds
//! it. Visited configurations are memoized by event, sum and the number of remaining additions of each
//! amount, so unknown-outcome additions of equal amount are interchangeable.

mod fill;
mod ones;
mod subsets;
mod tape;

use super::found::{Failure, Found};
use crate::engine::budget::{Budget, Exhausted};
use crate::engine::first::first_dead_end;
use crate::engine::part::Part;
use crate::engine::sums::fill::Fill;
use crate::engine::sums::tape::Tape;
use crate::engine::window::NEVER;
use crate::model::Model;

/// Searches a partition whose content is a sum that only rises. `None` if it is anything else.
pub(crate) fn search<M: Model>(
    model: &M,
    part: Part<'_, '_, M>,
    budget: &mut Budget,
) -> Option<Result<Found, Failure>> {
    let tape = Tape::new(model, part, NEVER)?;
    let mut returned = 0;
    let found = order_of(&tape, budget, &mut returned).map(|order| match order {
        Some(order) => Found::Order(order),
        None => first_dead_end(part, budget.wanted, |limit| match Tape::new(model, part, limit) {
            Some(tape) => order_of(&tape, budget, &mut 0),
            None => Ok(None),
        }),
    });
    Some(found.map_err(|exhausted| Failure::Exhausted { exhausted, returned }))
}

/// An order that explains everything, `None` if there is none. `returned` becomes the number of returns that were
/// explained.
fn order_of(tape: &Tape, budget: &mut Budget, returned: &mut usize) -> Result<Option<Vec<u32>>, Exhausted> {
    budget.spend(tape.events.len() as u64, tape.bytes())?;
    if !ones::is_possible(tape) {
        return Ok(None);
    }
    let mut fill = Fill::new(tape);
    let order = fill.run(budget);
    *returned = fill.returned();
    order
}

#[cfg(test)]
mod tests;
