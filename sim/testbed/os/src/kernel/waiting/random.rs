//! A seeded random number generator.

use crate::ambient::split_mix;

#[derive(Clone, Copy)]
pub(crate) struct Random(pub u64);

impl Random {
    /// An independent generator for each `number`.
    pub fn at(self, number: u64) -> Self {
        Self(split_mix(&mut (self.0 ^ number)))
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(split_mix(&mut self.0)) * u128::from(bound)) >> 64) as u64
    }

    pub fn percent(&mut self, percent: u64) -> bool {
        percent > 0 && self.below(100) < percent
    }
}
