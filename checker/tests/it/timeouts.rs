//! Compares the checker with brute force on small histories of banks, counters, queues and stores, in which up to half
//! of the operations time out.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::hash::Hash;

use eraft_checker::internal::generate::{Shape, generate_model};
use eraft_checker::models::bank::{BankOp, BankRet};
use eraft_checker::models::counter::CounterOp;
use eraft_checker::models::kv::{KvOp, KvRet};
use eraft_checker::models::queue::{QueueOp, QueueRet};
use eraft_checker::{AnyHistory, History, ModelKind, Operation, Options, Outcome, Value, Verdict};

use crate::common::histories;

/// The default number of histories. `ERAFT_CROSSCHECK` can raise it.
const HISTORIES: u64 = 1_000;

/// A few clients with many timeouts.
fn shape(seed: u64) -> Shape {
    Shape {
        operations: 8 + (seed % 7) as usize,
        clients: 3 + seed / 7 % 8,
        keys: 1,
        values: 2 + seed % 4,
        reads: 45,
        appends: 20,
        deletes: 10,
        cas: [0, 15][(seed % 2) as usize],
        unknown_permille: 300 + 50 * (seed % 5),
        ..Shape::default()
    }
}

/// Tries all orders, memoizing on the remaining operations and the state.
fn has_order<S, O, R>(
    operations: &[Operation<O, R>],
    first: S,
    step: impl Fn(&S, &O, Option<&R>) -> Option<S>,
) -> bool
where
    S: Clone + Eq + Hash,
{
    let all = (1_u32 << operations.len()) - 1;
    let mut seen = HashSet::from([(all, first.clone())]);
    let mut untried = vec![(all, first)];
    while let Some((left, state)) = untried.pop() {
        let open = || (0..operations.len()).filter(|number| left >> number & 1 == 1);
        let returns = open().filter_map(|number| operations[number].returned()).map(|at| at.event);
        let Some(first_return) = returns.min() else { return true };
        for number in open().filter(|number| operations[*number].invoked.event < first_return) {
            let operation = &operations[number];
            let Some(after) = step(&state, &operation.op, operation.ret()) else { continue };
            let next = (left & !(1 << number), after);
            if seen.insert(next.clone()) {
                untried.push(next);
            }
        }
    }
    false
}

/// The numbers of illegal and legal histories.
#[derive(Debug, Default)]
struct Seen([u64; 2]);

impl Seen {
    fn compare(&mut self, history: &AnyHistory, expected: bool, seed: u64) {
        let report = history.check(&Options { confirm: false, verdict_only: true, ..Options::default() });
        let verdict = if expected { Verdict::Linearizable } else { Verdict::Violation };
        assert_eq!(report.verdict, verdict, "seed {seed}: {history:#?}");
        self.0[usize::from(expected)] += 1;
    }

    fn assert_enough(&self, name: &str) {
        println!("{name}, illegal, legal: {self:?}");
        assert!(self.0.iter().all(|count| *count * 20 > histories(HISTORIES)), "{name}: {self:?}");
    }
}

/// Swaps two results that contain an observed value.
fn exchange<O, R: Clone>(seed: u64, history: &mut History<O, R>, shows: impl Fn(&R) -> bool) {
    let is_read = |number: &usize| history.operations[*number].ret().is_some_and(&shows);
    let reads: Vec<usize> = (0..history.operations.len()).filter(is_read).collect();
    if reads.len() < 2 || seed.is_multiple_of(3) {
        return;
    }
    let (one, other) = (reads[seed as usize % reads.len()], reads[seed as usize / 3 % reads.len()]);
    let answers = [one, other].map(|number| history.operations[number].ret().cloned());
    for (number, answer) in [other, one].into_iter().zip(answers) {
        if let (Outcome::Ok { ret, .. }, Some(answer)) = (&mut history.operations[number].outcome, answer) {
            *ret = answer;
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn bank_with_timeouts_matches_brute_force() {
    let mut seen = Seen::default();
    for seed in 0..histories(HISTORIES) {
        let shape = Shape { keys: 3, values: 4 + seed % 20, ..shape(seed) };
        let AnyHistory::Bank(model, mut history) = generate_model(ModelKind::Bank, &shape, seed) else {
            unreachable!("a bank was asked for")
        };
        exchange(seed, &mut history, |ret| matches!(ret, BankRet::Balances(_)));
        let step = |held: &BTreeMap<u32, i64>, op: &BankOp, ret: Option<&BankRet>| {
            let mut after = held.clone();
            let answer = match op {
                BankOp::Read => BankRet::Balances(held.clone()),
                BankOp::Transfer { from, to, amount } => {
                    let is_moved = held[from] >= *amount as i64;
                    if is_moved {
                        *after.get_mut(from)? -= *amount as i64;
                        *after.get_mut(to)? += *amount as i64;
                    }
                    BankRet::Moved(is_moved)
                }
            };
            ret.is_none_or(|ret| *ret == answer).then_some(after)
        };
        let expected = has_order(&history.operations, model.accounts().clone(), step);
        seen.compare(&AnyHistory::Bank(model, history), expected, seed);
    }
    seen.assert_enough("banks");
}

#[test]
#[ignore = "nightly, optimized"]
fn counter_with_timeouts_matches_brute_force() {
    let mut seen = Seen::default();
    for seed in 0..histories(HISTORIES) {
        let shape = Shape { deletes: 25, values: 4 + seed % 20, ..shape(seed) };
        let AnyHistory::Counter(model, mut history) = generate_model(ModelKind::Counter, &shape, seed) else {
            unreachable!("a counter was asked for")
        };
        exchange(seed, &mut history, Option::is_some);
        let step = |sum: &i64, op: &CounterOp, ret: Option<&Option<i64>>| match op {
            CounterOp::Add(amount) => Some(sum + amount),
            CounterOp::Read => ret.is_none_or(|ret| *ret == Some(*sum)).then_some(*sum),
        };
        let expected = has_order(&history.operations, 0, step);
        seen.compare(&AnyHistory::Counter(model, history), expected, seed);
    }
    seen.assert_enough("counters");
}

#[test]
#[ignore = "nightly, optimized"]
fn queue_with_timeouts_matches_brute_force() {
    let mut seen = Seen::default();
    for seed in 0..histories(HISTORIES) {
        // A dequeue of unknown outcome may have taken anything, so with many of them nearly everything is possible.
        let shape = Shape { values: 0, unknown_permille: 50 + 50 * (seed % 5), ..shape(seed) };
        let AnyHistory::Queue(model, mut history) = generate_model(ModelKind::Queue, &shape, seed) else {
            unreachable!("a queue was asked for")
        };
        exchange(seed, &mut history, |ret| matches!(ret, QueueRet::Element(_)));
        let step = |waiting: &VecDeque<Value>, op: &QueueOp, ret: Option<&QueueRet>| {
            let mut after = waiting.clone();
            let answer = match op {
                QueueOp::Enqueue { element, .. } => {
                    after.push_back(element.clone());
                    QueueRet::Done
                }
                QueueOp::Dequeue { .. } => QueueRet::Element(after.pop_front()),
            };
            ret.is_none_or(|ret| *ret == answer).then_some(after)
        };
        let expected = has_order(&history.operations, VecDeque::new(), step);
        seen.compare(&AnyHistory::Queue(model, history), expected, seed);
    }
    seen.assert_enough("queues");
}

#[test]
#[ignore = "nightly, optimized"]
fn store_with_timeouts_matches_brute_force() {
    let mut seen = Seen::default();
    for seed in 0..histories(HISTORIES) {
        let AnyHistory::Kv(model, mut history) = generate_model(ModelKind::Kv, &shape(seed), seed) else {
            unreachable!("a store was asked for")
        };
        exchange(seed, &mut history, |ret| matches!(ret, KvRet::Value(_)));
        let step = |held: &Option<Vec<u8>>, op: &KvOp, ret: Option<&KvRet>| {
            let is = |value: &Option<Value>| held.as_deref() == value.as_ref().map(Value::as_bytes);
            let (after, is_possible) = match op {
                KvOp::Get { .. } => {
                    (held.clone(), ret.is_none_or(|ret| matches!(ret, KvRet::Value(value) if is(value))))
                }
                KvOp::Put { value, .. } => (Some(value.as_bytes().to_vec()), true),
                KvOp::Append { value, .. } => {
                    (Some([held.as_deref().unwrap_or_default(), value.as_bytes()].concat()), true)
                }
                KvOp::Delete { .. } => (None, ret.is_none_or(|ret| *ret == KvRet::Deleted(held.is_some()))),
                KvOp::Cas { expected, new, .. } => {
                    let is_swapped = is(expected);
                    let after = if is_swapped { Some(new.as_bytes().to_vec()) } else { held.clone() };
                    (after, ret.is_none_or(|ret| *ret == KvRet::Swapped(is_swapped)))
                }
            };
            is_possible.then_some(after)
        };
        let expected = has_order(&history.operations, None, step);
        seen.compare(&AnyHistory::Kv(model, history), expected, seed);
    }
    seen.assert_enough("stores");
}
