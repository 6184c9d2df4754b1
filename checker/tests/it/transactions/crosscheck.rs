//! Compares the checker with a brute-force search for a serial order. `ERAFT_CROSSCHECK=100000` sets the number of histories.

use eraft_checker::Options;
use eraft_checker::transactions::{AnomalyKind, Consistency, Finding, MicroOp, Outcome, Verdict};

use super::database::{Level, State, Transaction, execute, history, run};
use super::{check, written};
use crate::common::{Rng, histories};

type Precedes = fn(&Transaction, &Transaction) -> bool;

const MODELS: [(Consistency, Precedes); 3] = [
    (Consistency::Serializable, |_, _| false),
    (Consistency::StrongSessionSerializable, |one, other| {
        one.process == other.process && one.completed < other.invoked
    }),
    (Consistency::StrictSerializable, |one, other| one.completed < other.invoked),
];

/// Whether all committed transactions in `left`, and any of those with an unknown outcome, can run in some order.
fn has_serial_order(left: &[&Transaction], state: &State, precedes: Precedes) -> bool {
    let committed = || left.iter().filter(|one| one.outcome == Outcome::Ok);
    let can_be_first = |(place, first): (usize, &&Transaction)| {
        if first.outcome == Outcome::Fail || committed().any(|other| precedes(other, first)) {
            return false;
        }
        let mut state = state.clone();
        let results: Vec<MicroOp> = first.ops.iter().map(|op| execute(&mut state, op)).collect();
        (first.outcome == Outcome::Info || results == first.ops)
            && has_serial_order(&[&left[..place], &left[place + 1..]].concat(), &state, precedes)
    };
    committed().next().is_none() || left.iter().enumerate().any(can_be_first)
}

/// Changes the result of one operation, if it is a read.
fn corrupt(rng: &mut Rng, transactions: &mut [Transaction]) {
    let ops = &mut transactions[rng.below(transactions.len())].ops;
    let (place, value) = (rng.below(ops.len()), rng.below(6) as u64);
    match &mut ops[place] {
        MicroOp::Read(_, read) => *read = Some(value).filter(|value| *value > 0),
        MicroOp::ReadList(_, list) => match rng.below(4) {
            0 => list.insert(rng.below(list.len() + 1), value),
            1 => list.reverse(),
            2 => list.retain(|element| *element != value),
            _ => list.truncate(rng.below(3)),
        },
        _ => {}
    }
}

fn compare(has_lists: bool) {
    // For each model: the histories with an order, the violations that the graph shows, and those that need a search.
    let mut counts = [[0_u64; 3]; 3];
    for seed in 0..histories(1_500) {
        let rng = &mut Rng(seed);
        let level =
            [Level::Serial, Level::Snapshot, Level::Stale, Level::Committed, Level::Dirty][rng.below(5)];
        let count = 2 + rng.below(6);
        let mut transactions = run(rng, level, has_lists, count);
        if rng.percent(40) {
            corrupt(rng, &mut transactions);
        }
        let history = history(&transactions);
        for ((model, precedes), counts) in MODELS.into_iter().zip(&mut counts) {
            let has_order =
                has_serial_order(&transactions.iter().collect::<Vec<_>>(), &State::new(), precedes);
            let report = check(&history, model);
            let is_violation = report.verdict == Verdict::Violation;
            let is_hidden =
                |finding: &Finding| finding.anomaly.kind == AnomalyKind::G2Item && finding.cycle.is_empty();
            let needs_search = is_violation && report.anomalies.iter().all(is_hidden);
            let context = || format!("seed {seed}, {report}{}\n{}", report.explanation(), written(&history));
            assert_eq!(is_violation, !has_order, "{}", context());
            counts[usize::from(is_violation) + usize::from(needs_search)] += 1;
            for cycle in
                report.anomalies.iter().map(|finding| &finding.cycle).filter(|cycle| !cycle.is_empty())
            {
                let is_simple = (1..).zip(cycle).all(|(place, step)| step.from == format!("T{place}"));
                assert!(is_simple && cycle.len() > 1 && cycle[cycle.len() - 1].to == "T1", "{}", context());
            }
            if is_violation && seed % 20 == 0 {
                let small = history.minimize(&[model], &Options::default()).unwrap();
                assert_eq!(check(&small, model).verdict, Verdict::Violation, "{}", context());
            }
        }
    }
    for ((model, _), [ordered, found, searched]) in MODELS.into_iter().zip(counts) {
        println!(
            "lists: {has_lists}, {model}: {ordered} with a serial order, {found} violations in the graph, {searched} by search"
        );
        assert!(4 * ordered.min(found) > ordered.max(found) && 20 * searched < found);
    }
}

#[test]
fn lists_agree_with_brute_force() {
    compare(true);
}

#[test]
fn registers_agree_with_brute_force() {
    compare(false);
}

#[test]
fn database_satisfies_its_level_and_not_the_next() {
    for (level, satisfied, violated) in [
        (Level::Serial, Consistency::StrictSerializable, None),
        (Level::Snapshot, Consistency::StrongSnapshotIsolation, Some(Consistency::Serializable)),
        (Level::Committed, Consistency::StrongReadCommitted, Some(Consistency::SnapshotIsolation)),
    ] {
        for has_lists in [true, false] {
            let mut reports = Vec::new();
            for seed in 0..histories(1_500) / 50 {
                let mut transactions = run(&mut Rng(seed), level, has_lists, 60);
                // Without locks, the place of an append is not known before its commit.
                if level == Level::Committed {
                    for ops in transactions.iter_mut().map(|one| &mut one.ops) {
                        let first =
                            ops.iter().position(|op| matches!(op, MicroOp::Append(..))).unwrap_or(ops.len());
                        let appends: Vec<_> =
                            ops.drain(first..).filter(|op| matches!(op, MicroOp::Append(..))).collect();
                        ops.extend(appends);
                    }
                }
                let report = check(&history(&transactions), satisfied);
                assert_eq!(report.verdict, Verdict::Valid, "{level:?}, seed {seed}{}", report.explanation());
                reports.push(report);
            }
            assert!(
                violated.is_none_or(|model| reports.iter().any(|report| report.violated.contains(&model)))
            );
        }
    }
}
