//! Finds the first return that makes a partition non-linearizable, for algorithms that only decide whole
//! partitions.
//!
//! Every prefix of a linearizable history is linearizable, so a binary search finds that return.

use super::found::Found;
use crate::engine::OperationOf;
use crate::engine::budget::{Exhausted, Wanted};
use crate::engine::part::Part;
use crate::model::Model;

/// Finds the first return that makes the partition impossible, and an order of all that was known before it. The partition
/// must be impossible. `order_until` returns an order of what was known just before an event, `None` if there is none. If
/// `order_until` gives up, the result may be a later return, without an order.
pub(crate) fn first_dead_end<M: Model>(
    part: Part<'_, '_, M>,
    wanted: Wanted,
    mut order_until: impl FnMut(usize) -> Result<Option<Vec<u32>>, Exhausted>,
) -> Found {
    let returned = |(place, operation): (u32, &OperationOf<M>)| Some((operation.returned()?.event, place));
    let mut returns: Vec<(usize, u32)> = (0..).zip(part.iter()).filter_map(returned).collect();
    returns.sort_unstable();
    let (mut low, mut high) = (0, returns.len() - 1);
    let mut before = Vec::new();
    while low < high && wanted > Wanted::Verdict {
        let middle = low.midpoint(high);
        match order_until(returns[middle].0 + 1) {
            Ok(None) => high = middle,
            Ok(Some(order)) => (low, before) = (middle + 1, order),
            Err(_) => break,
        }
    }
    let (event, place) = returns[high];
    let is_first = low == high;
    Found::DeadEnd { place, event, orders: Vec::from_iter(is_first.then_some(before)), more: true, is_first }
}
