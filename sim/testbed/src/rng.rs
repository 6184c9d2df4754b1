//! The random number generator of plans and runs.

use eraft_testbed_os::ambient::split_mix;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A small seeded random number generator. It is not suitable for cryptography.
#[derive(Clone, Debug)]
pub struct Rng(pub(crate) u64);

impl Rng {
    /// Creates the generator for one purpose. Generators with different purposes are independent, so that removing a part of a
    /// plan does not change the random choices of the other parts.
    pub(crate) fn new(seed: u64, purpose: &str) -> Self {
        Self(xxh3_64_with_seed(purpose.as_bytes(), seed))
    }

    /// Derives an independent generator for each `number`.
    #[inline]
    pub(crate) fn at(&self, number: u64) -> Self {
        Self(split_mix(&mut (self.0 ^ number)))
    }

    /// Returns 64 uniform bits.
    #[inline]
    pub fn bits(&mut self) -> u64 {
        split_mix(&mut self.0)
    }

    /// Returns a uniform number in `0..bound`, or 0 if `bound` is 0.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns true in `percent` of 100 cases.
    #[inline]
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns one of `items`.
    ///
    /// # Panics
    ///
    /// Panics if `items` is empty.
    #[track_caller]
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize].clone()
    }

    /// Returns a number in `low..=high`, with each power of two about equally likely.
    pub(crate) fn spread(&mut self, low: u64, high: u64) -> u64 {
        let (low, high) = (low.clamp(1, high.max(1)), high.max(1));
        let top = high >> self.below(u64::from((high / low).ilog2().max(1)));
        let bottom = (top / 2).max(low);
        bottom + self.below(top - bottom + 1)
    }

    /// Returns `count` of `items`, in their original order.
    pub(crate) fn subset<T: Clone>(&mut self, items: &[T], count: usize) -> Vec<T> {
        let mut items = items.to_vec();
        while items.len() > count {
            items.remove(self.below(items.len() as u64) as usize);
        }
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_stays_within_its_bounds() {
        let mut rng = Rng::new(1, "test");
        for (low, high) in [(1, 1), (0, 0), (5, 6), (10, 10_000), (9, 3)] {
            let range = low.clamp(1, high.max(1))..=high.max(1);
            assert!((0..1_000).all(|_| range.contains(&rng.spread(low, high))), "{low}..={high}");
        }
        let values: Vec<u64> = (0..1_000).map(|_| rng.spread(10, 10_000)).collect();
        assert!(values.iter().any(|value| *value < 40) && values.iter().any(|value| *value > 5_000));
    }
}
