//! Searches a short history of registers for a serial order.
//!
//! The graph has only the order of writes that the history reveals, so it can be acyclic although every complete order of
//! the writes has a cycle. Deciding that is NP-complete, which is why the search has limits.
//!
//! Values are unique, so the set of transactions that have run determines which can run next: one whose reads have been
//! written, and that overwrites no version which a remaining transaction reads.

use std::collections::BTreeMap;

use rustc_hash::FxHashSet;

use super::consistency::Order;
use super::history::NIL;
use super::infer::Inference;

/// A set of committed transactions. Its width limits the length of the history.
type Set = u128;

/// A search gives up after it has tried this many sets.
const SETS_MAX: usize = 20_000;

/// The conditions under which a transaction can run.
#[derive(Clone, Default)]
struct Conditions {
    /// The transactions that must have run.
    after: Set,
    /// The versions of the keys that it writes, as their writer and their other readers. An initial value has no writer.
    overwritten: BTreeMap<Set, Set>,
}

impl Inference<'_> {
    /// Returns a minimal set of transactions that has no serial order which respects `order`, if the search proves that there
    /// is one. The history must have no anomaly that serializability forbids.
    pub(super) fn unserializable(&self, order: Order) -> Option<Vec<u32>> {
        let history = self.history;
        let is_committed = |number: &u32| self.committed[*number as usize];
        let numbers: Vec<u32> = (0..history.transactions.len() as u32).filter(is_committed).collect();
        let mut kept = Set::MAX.checked_shr(Set::BITS.checked_sub(numbers.len() as u32)?)?;
        let place = |op: u32| numbers.binary_search(&history.op(op).transaction).ok();
        let mut conditions = vec![Conditions::default(); numbers.len()];
        for (own, after) in conditions.iter_mut().zip(&numbers) {
            let earlier = (0..)
                .zip(&numbers)
                .filter(|(_, before)| history.order_between(**before, *after, order).is_some());
            own.after = earlier.map(|(place, _)| (1 as Set) << place).sum();
        }
        for key in 0..history.keys.len() as u32 {
            let mut readers: BTreeMap<Set, Set> = BTreeMap::new();
            for read in history.visits(key).map(|ops| ops[0]).filter(|op| !history.op(*op).is_write) {
                let write = history.writer(key, history.version(read));
                let writer = if write == NIL { 0 } else { 1 << place(write)? };
                conditions[place(read)?].after |= writer;
                *readers.entry(writer).or_default() |= 1 << place(read)?;
            }
            for own in history
                .accesses
                .of(key)
                .iter()
                .filter(|op| history.op(**op).is_final)
                .filter_map(|op| place(*op))
            {
                for (writer, all) in &readers {
                    *conditions[own].overwritten.entry(*writer).or_default() |= all & !(1 << own);
                }
            }
        }
        if !has_no_order(&conditions, kept) {
            return None;
        }
        for place in 0..numbers.len() {
            if has_no_order(&conditions, kept & !(1 << place)) {
                kept &= !(1 << place);
            }
        }
        Some(
            (0..)
                .zip(numbers)
                .filter(|(place, _)| kept >> place & 1 == 1)
                .map(|(_, number)| number)
                .collect(),
        )
    }
}

/// Whether the search proves that the transactions in `all` cannot run in any order.
fn has_no_order(conditions: &[Conditions], all: Set) -> bool {
    let (mut open, mut seen) = (vec![0], FxHashSet::default());
    while let Some(done) = open.pop() {
        let left = all & !done;
        if left == 0 || seen.len() > SETS_MAX {
            return false;
        }
        let is_needed = |(writer, readers): (&Set, &Set)| writer & !done == 0 && readers & left != 0;
        for (place, own) in conditions.iter().enumerate().rev().filter(|(place, _)| left >> place & 1 == 1) {
            let next = done | 1 << place;
            if own.after & left == 0 && !own.overwritten.iter().any(is_needed) && seen.insert(next) {
                open.push(next);
            }
        }
    }
    true
}
