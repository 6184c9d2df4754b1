//! Sorting for generic code, without monomorphization bloat.
//!
//! A sort instantiates about thirty functions for each item type and closure, and a closure in generic code
//! is a distinct type for each model. The helpers here let all callers share one sort over a list of numbers.

/// What items are sorted by: first by the first number.
pub(crate) type Rank = [usize; 2];

/// Sorts the items by rank; those of equal rank stay in their order.
pub(crate) fn by_rank<T>(items: &mut [T], rank: impl Fn(&T) -> Rank) {
    let mut order = Vec::with_capacity(items.len());
    for (place, item) in items.iter().enumerate() {
        order.push((rank(item), place));
    }
    arrange(order, &mut |one, other| items.swap(one, other));
}

/// Exchanges items until each stands where its rank belongs. `order` has the rank and the place of each item.
fn arrange(mut order: Vec<(Rank, usize)>, swap: &mut dyn FnMut(usize, usize)) {
    order.sort_unstable();
    for first in 0..order.len() {
        // The items that have to change places with each other form a ring.
        let mut place = first;
        while order[place].1 != first {
            let from = order[place].1;
            swap(place, from);
            order[place].1 = place;
            place = from;
        }
        order[place].1 = place;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::by_rank;

    proptest! {
        #[test]
        fn sorts_as_a_stable_sort_does(items in prop::collection::vec((0..4_usize, 0..3_usize, any::<u8>()), 0..40)) {
            let (mut ours, mut expected) = (items.clone(), items);
            by_rank(&mut ours, |(first, second, _)| [*first, *second]);
            expected.sort_by_key(|(first, second, _)| (*first, *second));
            prop_assert_eq!(ours, expected);
        }
    }
}
