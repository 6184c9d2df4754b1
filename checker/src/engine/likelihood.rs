//! A cost function that estimates how unlikely a candidate order is.
//!
//! An operation may take effect at any point between its invocation and return. One that was invoked long ago
//! and is about to return has probably taken effect already, so an order that has not placed it is unlikely.
//!
//! Costs are integers, so the search behaves identically on every machine.

/// What is likely is measured in sixteenths of a bit.
pub(crate) const BIT: u32 = 16;

/// How unlikely it is that an operation took effect within `part` of `all` its instants.
pub(crate) fn surprise(part: usize, all: usize) -> u32 {
    logarithm(2 * all + 1) - logarithm(2 * part.min(all) + 1)
}

/// The logarithm of a number above 0. Between powers of two it is a line. It is asked for all the time, so nothing is
/// multiplied or divided: the bits right behind the first one tell the part of a bit.
fn logarithm(number: usize) -> u32 {
    let (bits, fraction) = (number.ilog2(), BIT.ilog2());
    let first = if bits >= fraction { number >> (bits - fraction) } else { number << (fraction - bits) };
    BIT * bits + first as u32 % BIT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logarithm_is_a_line_between_powers_of_two() {
        let line = |number: usize| {
            let bits = number.ilog2();
            BIT * bits + (((number as u128) << BIT.ilog2() >> bits) - u128::from(BIT)) as u32
        };
        let large = (0..usize::BITS).flat_map(|bits| [1 << bits, usize::MAX >> bits]);
        for number in (1..2_000).chain(large) {
            assert_eq!(logarithm(number), line(number), "{number}");
        }
    }

    #[test]
    fn what_has_few_instants_left_is_unlikely() {
        assert_eq!((surprise(9, 9), surprise(10, 9)), (0, 0));
        let surprises: Vec<u32> = (0..=100).rev().map(|left| surprise(left, 100)).collect();
        assert!(surprises.is_sorted() && surprises[100] > 7 * BIT, "{surprises:?}");
    }
}
