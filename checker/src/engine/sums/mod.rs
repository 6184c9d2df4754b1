//! Counters from which nothing is taken away: a search made for sums.
//!
//! Where nothing is taken away a sum only rises, so the order of the reads is known: it is that of what they show. What
//! is not known is which additions come between two reads, and that is a question of numbers. It is hard in general
//! (to fill all gaps exactly is to solve *3-partition*), but not for what clients record. Two answers are tried:
//!
//! - [`ones`]: if every addition could be taken apart into ones, would there be an order? That is decided in one go
//!   over the events, without a choice. Whatever has an order keeps it when its additions are taken apart, so if there
//!   is none, the history has none either. If all amounts are equal this is the whole truth, for all are divided by
//!   what divides them all.
//! - [`fill`]: a search for the additions between each read and the next. It ends with an order, or has tried
//!   everything.
//!
//! # The search
//!
//! It walks over the events with a sum, and places an operation only when one returns that has no place yet (*just in
//! time*, see the documentation of the crate). Let `x` be that one, and `next` the least value of an open read without
//! a place; all of less value have one. A linearization goes on in one of two ways:
//!
//! - `x` is an addition before the read of `next`. Between two reads the order of additions is free, so `x` is placed
//!   first.
//! - Otherwise the additions up to that read are open, are not `x`, and make up the difference exactly. They are
//!   placed, and then every open read of `next`. Then `x` is looked at again.
//!
//! A sum never passes what a read shows that is invoked later. And additions of unknown outcome cannot make up more by
//! now than any read leaves room for that is still to come: what it shows, less the additions that had returned when it
//! was invoked.
//!
//! Of the sets that make up a difference, these are enough, because in a linearization with another one two sides can
//! be exchanged, which leaves all sums at all reads as they are:
//!
//! - of equal additions the ones that return first, and those of unknown outcome last: one that returns later can have
//!   the place of one that returns earlier;
//! - of additions of unknown outcome no two for which there is another one of their sum: where the linearization has
//!   that one later, or nowhere, it can have the two.
//!
//! Each exchange makes the first set that differs smaller, or exchanges one addition for one that comes before it in a
//! fixed order, so there is a linearization that no exchange changes, and the search finds it. What was tried is
//! remembered by the event, the sum, and how many additions of each amount are left: additions of unknown outcome and
//! equal amount are one.

mod fill;
mod ones;
mod subsets;
mod tape;

use crate::engine::budget::{Budget, Exhausted};
use crate::engine::first::first_dead_end;
use crate::engine::part::Part;
use crate::engine::search::{Failure, Found};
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
