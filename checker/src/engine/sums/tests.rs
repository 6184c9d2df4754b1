//! Tests the counter search against brute force.

use super::*;
use crate::engine::{OperationOf, known_after, witness};
use crate::generate::{Rng, Shape, generate_model};
use crate::history::Outcome;
use crate::models::ModelKind;
use crate::models::counter::{Counter, CounterOp};
use crate::read::AnyHistory;

const HISTORIES: u64 = 3_000;

/// Tries all orders of `left` behind operations that add up to `sum`.
fn has_order(left: &[&OperationOf<Counter>], sum: i64) -> bool {
    let first_return = left.iter().filter_map(|operation| operation.returned()).map(|at| at.event).min();
    let Some(first_return) = first_return else { return true };
    (0..left.len()).any(|number| {
        let operation = left[number];
        let after = match (&operation.op, operation.ret()) {
            _ if operation.invoked.event > first_return => return false,
            (CounterOp::Add(amount), _) => sum + amount,
            (CounterOp::Read, Some(Some(shown))) if *shown != sum => return false,
            (CounterOp::Read, _) => sum,
        };
        let rest = [&left[..number], &left[number + 1..]].concat();
        has_order(&rest, after)
    })
}

fn is_possible(operations: &[OperationOf<Counter>]) -> bool {
    let constrains =
        |operation: &&OperationOf<Counter>| operation.op != CounterOp::Read || operation.ret().is_some();
    has_order(&operations.iter().filter(constrains).collect::<Vec<_>>(), 0)
}

/// A few clients with many timeouts; perhaps one read shows something else. All amounts may have a divisor.
fn sample(seed: u64) -> Vec<OperationOf<Counter>> {
    let mut rng = Rng(seed);
    let shape = Shape {
        operations: 2 + rng.below(8) as usize,
        clients: 1 + rng.below(5),
        values: 1 + rng.below(5),
        reads: 40,
        unknown_permille: [0, 300, 500][rng.below(3) as usize],
        ..Shape::default()
    };
    let AnyHistory::Counter(_, history) = generate_model(ModelKind::Counter, &shape, seed) else {
        unreachable!("a counter was asked for")
    };
    let mut operations = history.operations;
    let (chosen, factor) = (rng.below(shape.operations as u64) as usize, 1 + rng.below(2) as i64);
    for operation in &mut operations {
        if let CounterOp::Add(amount) = &mut operation.op {
            *amount *= factor;
        }
        if let Outcome::Ok { ret: Some(sum), .. } = &mut operation.outcome {
            *sum *= factor;
        }
    }
    if let Outcome::Ok { ret: Some(sum), .. } = &mut operations[chosen].outcome {
        *sum += [0, 1, -1, 2][rng.below(4) as usize];
    }
    operations
}

#[test]
fn a_search_for_sums_finds_what_brute_force_finds() {
    let (mut possible, mut impossible, mut by_trying) = (0, 0, 0);
    for seed in 0..HISTORIES {
        let operations = sample(seed);
        let part = Part::<Counter>::whole(&operations);
        let mut budget = Budget::new(u64::MAX, usize::MAX, None);
        let found = search(&Counter, part, &mut budget).expect("nothing is taken away");
        match found.ok().expect("there is no bound") {
            Found::Order(order) => {
                assert!(
                    witness::replay(&Counter, part, &order).is_ok(),
                    "seed {seed}: {order:?} {operations:#?}"
                );
                possible += 1;
            }
            Found::DeadEnd { event, is_first, .. } => {
                assert!(
                    is_first && !is_possible(&known_after(operations.iter().cloned(), event)),
                    "seed {seed}"
                );
                let before = known_after(operations.iter().cloned(), event - 1);
                assert!(is_possible(&before), "seed {seed}, event {event}: {operations:#?}");
                impossible += 1;
                let tape = Tape::new(&Counter, part, NEVER).unwrap();
                by_trying += usize::from(ones::is_possible(&tape));
            }
        }
    }
    assert!(possible > 1_000 && impossible > 300 && by_trying > 20, "{possible}, {impossible}, {by_trying}");
}

/// Where all additions are equal there is nothing to choose, so taking them apart answers everything.
#[test]
fn equal_additions_need_no_search() {
    let mut seen = [0; 2];
    for seed in 0..HISTORIES {
        let operations = sample(seed);
        let mut amounts = operations.iter().filter_map(|operation| match operation.op {
            CounterOp::Add(amount) => Some(amount),
            CounterOp::Read => None,
        });
        let first = amounts.next();
        if !amounts.all(|amount| Some(amount) == first) {
            continue;
        }
        let tape = Tape::new(&Counter, Part::<Counter>::whole(&operations), NEVER).unwrap();
        let expected = is_possible(&operations);
        assert_eq!(ones::is_possible(&tape), expected, "seed {seed}: {operations:#?}");
        seen[usize::from(expected)] += 1;
    }
    assert!(seen.iter().all(|count| *count > 100), "{seen:?}");
}

/// Where something is taken away, or sums go around, a sum does not only rise.
#[test]
fn other_sums_are_for_other_searches() {
    let operation = |amount: i64| {
        let mut operations = sample(1);
        operations.truncate(1);
        operations[0].op = CounterOp::Add(amount);
        operations[0].outcome = Outcome::Unknown;
        operations.remove(0)
    };
    let is_taken = |amounts: &[i64]| {
        let operations: Vec<_> = amounts.iter().map(|amount| operation(*amount)).collect();
        Tape::new(&Counter, Part::<Counter>::whole(&operations), NEVER).is_some()
    };
    assert!(is_taken(&[3, 5]) && is_taken(&[i64::MAX]));
    assert!(!is_taken(&[3, -5]) && !is_taken(&[i64::MAX, 1]));
}
