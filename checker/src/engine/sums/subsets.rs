//! Enumerates the subsets of additions that make up a difference, skipping redundant ones. See
//! [`sums`](super) for the rules.

use crate::engine::budget::{Budget, Exhausted};

/// Additions of one amount that may be taken, the first ones first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Supply {
    pub(super) amount: i64,
    pub(super) count: u32,
}

/// All ways to take a number of each supply that together make up a difference.
#[derive(Debug)]
pub(super) struct Subsets {
    /// Those of unknown outcome, in the order of their amounts; then the others.
    supplies: Vec<Supply>,
    unknown: usize,
    /// What all supplies from each one on have together.
    together: Vec<i64>,
    taken: Vec<u32>,
    /// What is missing before each supply of which it is decided how many are taken, and before the next one.
    missing: Vec<i64>,
    begun: bool,
}

impl Subsets {
    /// The first `unknown` of the supplies have an unknown outcome, and amounts that rise. The counts of the last
    /// supplies change first, and of unknown outcome as few as possible are taken first: mostly what a read saw had an
    /// answer.
    pub(super) fn new(supplies: Vec<Supply>, unknown: usize, difference: i64) -> Subsets {
        let mut together = vec![0; supplies.len() + 1];
        for (number, supply) in supplies.iter().enumerate().rev() {
            together[number] = together[number + 1] + supply.amount * i64::from(supply.count);
        }
        let taken = vec![0; supplies.len()];
        Subsets { supplies, unknown, together, taken, missing: vec![difference], begun: false }
    }

    /// Advances to the next subset. Returns `false` if there is none.
    pub(super) fn advance(&mut self, budget: &mut Budget, bytes: usize) -> Result<bool, Exhausted> {
        let mut goes_on = !std::mem::replace(&mut self.begun, true) || self.change_last();
        while goes_on {
            budget.spend(1, bytes)?;
            let next = self.missing.len() - 1;
            let missing = self.missing[next];
            if missing == 0 {
                self.taken[next..].fill(0);
                if !self.is_replaceable() {
                    return Ok(true);
                }
            }
            if missing == 0 || missing > self.together[next] {
                goes_on = self.change_last();
            } else {
                let first = if next < self.unknown { 0 } else { self.count_max(next) };
                self.take(next, first);
            }
        }
        Ok(false)
    }

    /// How many are taken of each supply.
    pub(super) fn taken(&self) -> &[u32] {
        &self.taken
    }

    fn take(&mut self, supply: usize, count: u32) {
        self.taken[supply] = count;
        self.missing.push(self.missing[supply] - self.supplies[supply].amount * i64::from(count));
    }

    fn count_max(&self, supply: usize) -> u32 {
        let Supply { amount, count } = self.supplies[supply];
        u32::try_from(self.missing[supply] / amount).map_or(count, |fitting| fitting.min(count))
    }

    /// Takes another number of the last supply of which that is possible. Says `false` if there is none.
    fn change_last(&mut self) -> bool {
        while self.missing.len() > 1 {
            self.missing.pop();
            let last = self.missing.len() - 1;
            let taken = self.taken[last];
            let next = if last < self.unknown {
                Some(taken + 1).filter(|count| *count <= self.count_max(last))
            } else {
                taken.checked_sub(1)
            };
            if let Some(count) = next {
                self.take(last, count);
                return true;
            }
        }
        false
    }

    fn is_left(&self, supply: usize) -> bool {
        self.taken[supply] < self.supplies[supply].count
    }

    /// Whether an addition of unknown outcome is taken where an equal one that returns is left, or two where one of
    /// their sum is.
    fn is_replaceable(&self) -> bool {
        let taken: Vec<usize> = (0..self.unknown).filter(|supply| self.taken[*supply] > 0).collect();
        let amount = |supply: usize| self.supplies[supply].amount;
        let returning = self.unknown..self.supplies.len();
        let is_equal_left =
            |one: usize| returning.clone().any(|other| amount(other) == amount(one) && self.is_left(other));
        let unknown = &self.supplies[..self.unknown];
        let is_sum_left = |sum: i64| {
            unknown.binary_search_by_key(&sum, |supply| supply.amount).is_ok_and(|one| self.is_left(one))
        };
        taken.iter().enumerate().any(|(number, one)| {
            let others = if self.taken[*one] > 1 { &taken[number..] } else { &taken[number + 1..] };
            is_equal_left(*one) || others.iter().any(|other| is_sum_left(amount(*one) + amount(*other)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sets(supplies: &[(i64, u32)], unknown: usize, difference: i64) -> Vec<Vec<u32>> {
        let supplies = supplies.iter().map(|(amount, count)| Supply { amount: *amount, count: *count });
        let mut subsets = Subsets::new(supplies.collect(), unknown, difference);
        let mut budget = Budget::new(u64::MAX, usize::MAX, None);
        let mut next = || subsets.advance(&mut budget, 0).unwrap().then(|| subsets.taken().to_vec());
        std::iter::from_fn(&mut next).collect()
    }

    #[test]
    fn every_set_is_found_once() {
        // 5 = 2 + 3 = 2 + 2 + 1 = 3 + 1 + 1, of what returns.
        assert_eq!(sets(&[(2, 2), (1, 2), (3, 1)], 0, 5), [[2, 1, 0], [1, 0, 1], [0, 2, 1]]);
        assert_eq!(sets(&[(2, 9)], 0, 5), Vec::<Vec<u32>>::new());
        assert_eq!(sets(&[], 0, 1), Vec::<Vec<u32>>::new());
    }

    #[test]
    fn sets_that_another_one_is_as_good_as_are_left_out() {
        // Of unknown outcome: 1, 1, 2, 3. The sum 3 is there, so it is not made of others.
        assert_eq!(sets(&[(1, 2), (2, 1), (3, 1)], 3, 3), [[0, 0, 1]]);
        // 3 is not there: 1 + 2, but not 1 + 1 + 1, as long as 2 is left.
        assert_eq!(sets(&[(1, 3), (2, 1)], 2, 3), [[1, 1]]);
        // An equal one that returns goes first.
        assert_eq!(sets(&[(3, 1), (3, 1)], 1, 3), [[0, 1]]);
        assert_eq!(sets(&[(3, 1), (3, 1)], 1, 6), [[1, 1]]);
    }
}
