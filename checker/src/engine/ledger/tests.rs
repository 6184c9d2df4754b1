//! Tests the balance bounds against brute force, and that the ledger search succeeds where other searches
//! blow up.

use std::collections::BTreeMap;

use super::*;
use crate::engine::OperationOf;
use crate::engine::witness::replay;
use crate::generate::{Rng, Shape, generate_model};
use crate::history::{History, HistoryBuilder, Outcome};
use crate::models::ModelKind;
use crate::models::bank::{Bank, BankOp, BankRet};
use crate::models::counter::Counter;
use crate::read::AnyHistory;

const SMALL_HISTORIES: u64 = 3_000;
const LARGER_HISTORIES: u64 = 40;

/// Tries all orders of `left`.
fn has_order<M: Model>(model: &M, left: &[&OperationOf<M>], state: &M::State) -> bool {
    let first_return = left.iter().filter_map(|operation| operation.returned()).map(|at| at.event).min();
    let Some(first_return) = first_return else { return true };
    (0..left.len()).any(|number| {
        let operation = left[number];
        let rest = || [&left[..number], &left[number + 1..]].concat();
        operation.invoked.event < first_return
            && model
                .step(state, &operation.op, operation.ret())
                .filter(|after| operation.ret().is_some() || after != state)
                .is_some_and(|after| has_order(model, &rest(), &after))
    })
}

fn small(seed: u64) -> Shape {
    let mut rng = Rng(seed);
    Shape {
        operations: 3 + rng.below(6) as usize,
        clients: 1 + rng.below(4),
        keys: 2 + rng.below(2),
        values: 1 + rng.below(20),
        reads: 50,
        deletes: 25,
        unknown_permille: [0, 200, 400][rng.below(3) as usize],
        ..Shape::default()
    }
}

/// What the search says of a small history: whether the bounds refute it, and whether an order was found.
fn judge<M: Model>(model: &M, history: &History<M::Op, M::Ret>, seen: &mut [u32; 3]) {
    let part = Part::<M>::whole(&history.operations);
    let mut budget = Budget::new(u64::MAX, usize::MAX, None);
    let mut ledger = Ledger::new(model, part).expect("there are accounts");
    let refuted = ledger.impossible_return(&mut budget).expect("there is no limit").is_some();
    let order = ledger.run(&mut budget).expect("there is no limit").flatten();
    let is_possible = has_order(model, &history.operations.iter().collect::<Vec<_>>(), &model.init());
    assert!(!(refuted && is_possible), "{history:#?}");
    if let Some(order) = &order {
        assert!(replay(model, part, order).is_ok(), "{order:?} {history:#?}");
    }
    seen[0] += u32::from(refuted);
    seen[1] += u32::from(order.is_some());
    seen[2] += u32::from(is_possible);
}

#[test]
fn bounds_refute_nothing_that_is_possible() {
    let (mut banks, mut counters) = ([0; 3], [0; 3]);
    for seed in 0..SMALL_HISTORIES {
        let mut rng = Rng(!seed);
        let AnyHistory::Bank(model, mut history) = generate_model(ModelKind::Bank, &small(seed), seed) else {
            unreachable!("a bank was asked for")
        };
        // Some money goes from one account to another behind the back of the bank.
        let chosen = rng.below(history.operations.len() as u64) as usize;
        if let Outcome::Ok { ret: BankRet::Balances(read), .. } = &mut history.operations[chosen].outcome {
            let amount = rng.below(8) as i64;
            read.entry(0).and_modify(|held| *held += amount);
            read.entry(1).and_modify(|held| *held -= amount);
        }
        judge::<Bank>(&model, &history, &mut banks);
        let AnyHistory::Counter(model, mut history) = generate_model(ModelKind::Counter, &small(seed), seed)
        else {
            unreachable!("a counter was asked for")
        };
        let chosen = rng.below(history.operations.len() as u64) as usize;
        if let Outcome::Ok { ret: Some(sum), .. } = &mut history.operations[chosen].outcome {
            *sum += rng.below(8) as i64 - 4;
        }
        judge::<Counter>(&model, &history, &mut counters);
    }
    for [refuted, ordered, possible] in [banks, counters] {
        let impossible = SMALL_HISTORIES as u32 - possible;
        assert!(impossible > 300 && refuted * 2 > impossible, "{banks:?}, {counters:?}");
        assert!(ordered * 20 > possible * 19, "{banks:?}, {counters:?}");
    }
}

/// Two transfers have timed out, and a read shows one of them. Such amounts leave little of what tells accounts apart.
#[test]
fn transfers_of_large_amounts_are_told_apart() {
    const AMOUNT: u64 = 1 << 60;
    let accounts = 0..3_u32;
    let pairs = || accounts.clone().flat_map(|from| (0..3).map(move |to| (from, to)));
    let (mut seen, mut histories) = ([0; 3], 0);
    for (one, other) in pairs().flat_map(|one| pairs().map(move |other| (one, other))) {
        let mut history = HistoryBuilder::new();
        for (client, (from, to)) in (0..).zip([one, other]) {
            history.invoke(client, BankOp::Transfer { from, to, amount: AMOUNT }, 0, None).unwrap();
        }
        let opening: BTreeMap<u32, i64> = accounts.clone().map(|account| (account, AMOUNT as i64)).collect();
        let mut shown = opening.clone();
        *shown.get_mut(&other.0).unwrap() -= AMOUNT as i64;
        *shown.get_mut(&other.1).unwrap() += AMOUNT as i64;
        history.invoke(2, BankOp::Read, 0, None).unwrap();
        history.ok(2, BankRet::Balances(shown), None, 0, None).unwrap();
        judge::<Bank>(&Bank::new(opening), &history.finish(), &mut seen);
        histories += 1;
    }
    let [refuted, _, possible] = seen;
    assert_eq!((refuted, possible), (0, histories));
}

/// Whether an order is found. If there is one, it is a linearization.
fn is_explained<M: Model>(model: &M, history: &History<M::Op, M::Ret>) -> bool {
    let part = Part::<M>::whole(&history.operations);
    let mut budget = Budget::new(100_000, usize::MAX, None);
    let found =
        Ledger::new(model, part).and_then(|mut ledger| ledger.run(&mut budget).ok().flatten().flatten());
    found.is_some_and(|order| {
        assert!(replay(model, part, &order).is_ok(), "{order:?} {history:#?}");
        true
    })
}

#[test]
#[ignore = "slow"]
fn most_accounts_are_explained_in_spite_of_many_timeouts() {
    let mut explained = [0; 2];
    for seed in 0..LARGER_HISTORIES {
        let shape = Shape {
            operations: 400,
            clients: 5 + seed % 10,
            keys: 4,
            values: 5,
            deletes: 25,
            unknown_permille: 50 + 10 * (seed % 30),
            ..Shape::default()
        };
        for (number, kind) in [ModelKind::Counter, ModelKind::Bank].into_iter().enumerate() {
            explained[number] += u64::from(match generate_model(kind, &shape, seed) {
                AnyHistory::Counter(model, history) => is_explained(&model, &history),
                AnyHistory::Bank(model, history) => is_explained(&model, &history),
                other => panic!("{other:?} was not asked for"),
            });
        }
    }
    assert!(explained.iter().all(|count| count * 5 >= LARGER_HISTORIES * 4), "{explained:?}");
}
