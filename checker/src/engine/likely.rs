//! Runs only the heuristic search for likely orders, on a dedicated thread; see `check/race.rs`.
//!
//! It either finds an order, which the caller verifies by replay, or gives up, which proves nothing.

use super::found::{Failure, Found};
use crate::engine::beam::Beam;
use crate::engine::breadth::Stop;
use crate::engine::budget::{Budget, Exhausted};
use crate::engine::ledger::Ledger;
use crate::engine::numbered::Hints;
use crate::engine::part::Part;
use crate::model::Model;

/// Searches a partition, from the start as if other attempts had failed so often.
pub(crate) fn search<'a, M: Model + 'a>(
    part: Part<'_, 'a, M>,
    focused: &M,
    hints: Hints,
    failed: u32,
    budget: &mut Budget,
) -> Result<Found, Failure> {
    let stopped = |exhausted: Exhausted| Failure::Exhausted { exhausted, returned: 0 };
    // Without hints it cannot tell what is likely.
    if hints == Hints::Ignored {
        return Err(stopped(Exhausted::Likely));
    }
    let order = if let Some(ledger) = Ledger::new(focused, part) {
        ledger.with_care(failed).run(budget).map_err(stopped)?
    } else {
        Beam::new(focused, part)?.with_care(failed).run(budget).map_err(|stop| match stop {
            Stop::Exhausted(exhausted) => stopped(exhausted),
            Stop::WrongHint | Stop::Full => Failure::WrongHint,
        })?
    };
    order.flatten().map(Found::Order).ok_or_else(|| stopped(Exhausted::Likely))
}
