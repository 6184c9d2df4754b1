//! Derives a candidate order from the log indexes reported by the system under test.
//!
//! The indexes are only a hint. The caller replays the order in linear time and discards it on failure, so a
//! wrong index costs time but never changes the verdict.
//!
//! Operations that share an index are one write and the reads that directly followed it. An operation with an
//! unknown outcome may have no index; it is inserted where the next operation would otherwise be illegal.

use crate::engine::part::Part;
use crate::history::Outcome;
use crate::model::{Class, Model};

/// Steps for finding the places of operations of unknown outcome, for each operation.
const TRIES_PER_OPERATION: usize = 4;

/// The operations in the order of their indexes, if all that matter have one.
pub(crate) fn order<M: Model>(model: &M, part: Part<'_, '_, M>) -> Option<Vec<u32>> {
    let mut known = Vec::new();
    let mut unknown = Vec::new();
    for (place, operation) in (0_u32..).zip(part.iter()) {
        match (operation.index.get(), &operation.outcome) {
            (Some(index), _) => {
                let is_read = model.class(&operation.op, operation.ret()) == Class::ReadOnly;
                known.push((index, is_read, operation.invoked.event, place));
            }
            (None, Outcome::Ok { .. }) => return None,
            (None, Outcome::Unknown) => unknown.push(place),
        }
    }
    if known.is_empty() {
        return None;
    }
    known.sort_unstable();
    let known: Vec<u32> = known.into_iter().map(|(.., place)| place).collect();
    if unknown.is_empty() { Some(known) } else { insert(model, part, &known, unknown) }
}

fn insert<M: Model>(
    model: &M,
    part: Part<'_, '_, M>,
    known: &[u32],
    mut unknown: Vec<u32>,
) -> Option<Vec<u32>> {
    let mut order = Vec::with_capacity(part.len());
    let mut state = model.init();
    let mut tries = part.len() * TRIES_PER_OPERATION;
    for place in known {
        let operation = part.get(*place as usize);
        let step = |state: &M::State| model.step(state, &operation.op, operation.ret());
        if let Some(next) = step(&state) {
            state = next;
        } else {
            let returned = operation.returned().map_or(usize::MAX, |returned| returned.event);
            let found = unknown.iter().enumerate().find_map(|(at, other)| {
                let other = part.get(*other as usize);
                if other.invoked.event > returned || tries == 0 {
                    return None;
                }
                tries -= 1;
                let between = model.step(&state, &other.op, None)?;
                Some((at, step(&between)?))
            });
            let (at, next) = found?;
            order.push(unknown.remove(at));
            state = next;
        }
        order.push(*place);
    }
    Some(order)
}
