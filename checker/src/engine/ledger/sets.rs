//! Finds sets of changes that turn the current balances into those that a read returned.

use rustc_hash::FxHashMap;

use crate::engine::ledger::book::{Book, KindId};
use crate::engine::ledger::order::{Order, Scene};

/// The most kinds of changes that sets are made of. Kinds with a change that returns are kept before the others.
const AVAILABLE_MAX: usize = 96;

/// Sets that are found for one read; each failure at the same spot doubles them.
const SETS_MAX: usize = 4;

/// A difference of more than this many times the largest change is first reduced with the largest changes.
const NEAR_CHANGES: i64 = 3;

/// With more differences or pairs than this all are forgotten.
const DIFFERENCES_KNOWN_MAX: usize = 1 << 16;
const PAIRS_KNOWN_MAX: usize = 1 << 20;

/// So many sums cost as much as placing an operation.
const SUMS_PER_STEP: usize = 64;

/// Changes that can be placed together.
pub(super) type Set = Vec<KindId>;

/// Two changes, and how many of them have an unknown outcome.
#[derive(Clone, Copy)]
struct Pair {
    kinds: [KindId; 2],
    unknown: u32,
    key: i64,
}

/// A kind that is available, and of how many of its changes the outcome is unknown if one or two are taken.
#[derive(Clone, Copy)]
struct Supply {
    kind: KindId,
    count: usize,
    unknown: [u32; 2],
}

/// Finds sets.
#[derive(Default)]
pub(super) struct Sets {
    /// The pairs of kinds that make up a difference, for each that was asked for.
    pairs: FxHashMap<i64, Vec<[KindId; 2]>>,
    /// How many pairs there is room for in them.
    known: usize,
    /// What was done since the last time that it was asked for.
    sums: usize,
}

impl Sets {
    /// What was done since the last time, in steps.
    pub(super) fn take_steps(&mut self) -> u64 {
        let steps = self.sums / SUMS_PER_STEP;
        self.sums %= SUMS_PER_STEP;
        steps as u64
    }

    /// Counts a walk over so many kinds.
    pub(super) fn walked(&mut self, kinds: usize) {
        self.sums += kinds;
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        self.pairs.capacity() * size_of::<(i64, Vec<[KindId; 2]>)>() + self.known * size_of::<[KindId; 2]>()
    }

    /// Sets of one or two changes that lead to `key`.
    pub(super) fn small(
        &mut self,
        order: &Order,
        key: i64,
        is_wanted: bool,
        scene: &Scene<'_>,
        found: &mut Vec<Set>,
    ) {
        let difference = key.wrapping_sub(order.key);
        let one = scene.book.kind_of_key.get(&difference).filter(|kind| order.available(**kind, scene) > 0);
        found.extend(one.map(|kind| vec![*kind]));
        if one.is_some() && !is_wanted {
            return;
        }
        if self.pairs.len() > DIFFERENCES_KNOWN_MAX || self.known > PAIRS_KNOWN_MAX {
            self.pairs.clear();
            self.known = 0;
        }
        let (sums, known) = (&mut self.sums, &mut self.known);
        let pairs = self.pairs.entry(difference).or_insert_with(|| {
            *sums += scene.book.kinds.len();
            let pairs = pairs(scene.book, difference);
            *known += pairs.capacity();
            pairs
        });
        let is_available = |[one, other]: &&[KindId; 2]| match one == other {
            true => order.available(*one, scene) > 1,
            false => order.available(*one, scene) > 0 && order.available(*other, scene) > 0,
        };
        found.extend(pairs.iter().filter(is_available).map(|pair| pair.to_vec()));
    }

    /// The likeliest sets of more changes that lead to what is `shown`.
    pub(super) fn large(&mut self, order: &Order, shown: &[i64], effort: u32, scene: &Scene<'_>) -> Vec<Set> {
        let (mut key, mut first) = (super::book::key_of(shown).wrapping_sub(order.key), Set::new());
        let mut missing: Vec<i64> = shown.iter().zip(&order.held).map(|(shown, held)| shown - held).collect();
        self.walked(scene.book.kinds.len());
        let supplies = supplies(order, scene);
        approach(&mut missing, &supplies, scene.book, |kind| {
            key = key.wrapping_sub(scene.book.kind_at(kind).key);
            first.push(kind);
        });
        if key == 0 {
            return vec![first];
        }
        let mut found = self.exact(&supplies, key, effort, scene.book);
        found.sort_by_key(|(unknown, set)| (*unknown, set.len()));
        found.truncate(SETS_MAX << effort);
        found.into_iter().map(|(_, set)| [&first[..], &set].concat()).collect()
    }

    /// Sets of two to five changes that make up a difference, and how many of them have an unknown outcome. Larger ones
    /// are only looked for where smaller ones need more of those.
    fn exact(&mut self, supplies: &[Supply], difference: i64, effort: u32, book: &Book) -> Vec<(u32, Set)> {
        let key = |kind: KindId| book.kind_at(kind).key;
        let mut pairs = Vec::with_capacity(supplies.len() * (supplies.len() + 1) / 2);
        for (number, one) in supplies.iter().enumerate() {
            if one.count > 1 {
                let unknown = one.unknown[0] + one.unknown[1];
                pairs.push(Pair { kinds: [one.kind; 2], unknown, key: key(one.kind).wrapping_mul(2) });
            }
            pairs.extend(supplies[number + 1..].iter().map(|other| Pair {
                kinds: [one.kind, other.kind],
                unknown: one.unknown[0] + other.unknown[0],
                key: key(one.kind).wrapping_add(key(other.kind)),
            }));
        }
        let mut best: FxHashMap<i64, Pair> = FxHashMap::default();
        for pair in &pairs {
            let known = best.entry(pair.key).or_insert(*pair);
            if pair.unknown < known.unknown {
                *known = *pair;
            }
        }
        self.sums += 2 * pairs.len() + supplies.len();
        let mut found: Vec<(u32, Set)> = Vec::new();
        found.extend(best.get(&difference).map(|pair| (pair.unknown, pair.kinds.to_vec())));
        for one in supplies {
            if let Some(pair) = best.get(&difference.wrapping_sub(key(one.kind))) {
                found.push((one.unknown[0] + pair.unknown, vec![one.kind, pair.kinds[0], pair.kinds[1]]));
            }
        }
        let is_found = |found: &[(u32, Set)], unknown: u32| found.iter().any(|(other, _)| *other <= unknown);
        if effort > 0 || !is_found(&found, 0) {
            self.sums += pairs.len();
            for pair in &pairs {
                if let Some(other) =
                    best.get(&difference.wrapping_sub(pair.key)).filter(|other| other.kinds >= pair.kinds)
                {
                    found.push((pair.unknown + other.unknown, [pair.kinds, other.kinds].concat()));
                }
            }
        }
        if effort > 1 || !is_found(&found, 1) {
            for one in supplies.iter().filter(|one| one.unknown[0] == 0 || effort > 1) {
                self.sums += pairs.len();
                let left = difference.wrapping_sub(key(one.kind));
                for pair in &pairs {
                    let other =
                        best.get(&left.wrapping_sub(pair.key)).filter(|other| other.kinds >= pair.kinds);
                    found.extend(other.filter(|_| pair.kinds[0] >= one.kind).map(|other| {
                        let unknown = one.unknown[0] + pair.unknown + other.unknown;
                        (unknown, [&[one.kind][..], &pair.kinds, &other.kinds].concat())
                    }));
                }
            }
        }
        found
    }
}

/// The pairs of kinds that make up a difference.
fn pairs(book: &Book, difference: i64) -> Vec<[KindId; 2]> {
    let other = |(one, kind): (KindId, &super::book::Kind)| {
        let other = *book.kind_of_key.get(&difference.wrapping_sub(kind.key))?;
        (kind.key != 0 && one <= other).then_some([one, other])
    };
    (0..).zip(&book.kinds).filter_map(other).collect()
}

/// What is available: what returns, and then what does not.
fn supplies(order: &Order, scene: &Scene<'_>) -> Vec<Supply> {
    let supply = |kind: KindId| {
        let (returning, count) = (order.returning(kind, scene.book), order.available(kind, scene));
        let is_unknown = |number: usize| u32::from(returning < number);
        Supply { kind, count, unknown: [is_unknown(1), is_unknown(2)] }
    };
    let all = 0..scene.book.kinds.len() as KindId;
    let mut supplies: Vec<Supply> = all.map(supply).filter(|supply| supply.count > 0).collect();
    supplies.sort_by_key(|supply| supply.unknown[0]);
    supplies.truncate(AVAILABLE_MAX);
    supplies.sort_unstable_by_key(|supply| supply.kind);
    supplies
}

/// Takes the largest changes that go the right way until little is missing.
fn approach(missing: &mut [i64], supplies: &[Supply], book: &Book, mut take: impl FnMut(KindId)) {
    let largest = supplies.iter().map(|supply| book.kind_at(supply.kind).amount).max().unwrap_or(0);
    let mut largest_first: Vec<(KindId, usize)> =
        supplies.iter().map(|supply| (supply.kind, supply.count)).collect();
    largest_first.sort_by_key(|(kind, _)| std::cmp::Reverse(book.kind_at(*kind).amount));
    let gained = |missing: &[i64]| missing.iter().filter(|missing| **missing > 0).sum::<i64>();
    let lost = |missing: &[i64]| -missing.iter().filter(|missing| **missing < 0).sum::<i64>();
    while gained(missing).max(lost(missing)) > NEAR_CHANGES.saturating_mul(largest) {
        let fits = |(kind, count): &&mut (KindId, usize)| {
            let kind = book.kind_at(*kind);
            *count > 0
                && kind.from.is_none_or(|from| missing[from as usize] <= -kind.amount)
                && kind.to.is_none_or(|to| missing[to as usize] >= kind.amount)
        };
        let Some((kind, count)) = largest_first.iter_mut().find(fits) else { return };
        *count -= 1;
        let change = book.kind_at(*kind);
        if let Some(from) = change.from {
            missing[from as usize] += change.amount;
        }
        if let Some(to) = change.to {
            missing[to as usize] -= change.amount;
        }
        take(*kind);
    }
}
