//! Compares the checker with the brute-force definitions of the models. `ERAFT_CROSSCHECK=100000` sets the number of histories.

use eraft_checker::transactions::{Consistency, MicroOp, Verdict};
use eraft_checker::{Options, Recording};

use super::database::{Level, Transaction, history, is_write, key_of, run};
use super::definitions::DEFINITIONS;
use super::{check, written};
use crate::common::{Rng, histories};
use crate::order_by_time::split_and_merge;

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

/// Generates up to seven transactions. Reads of a transaction's own writes are often removed, because they would make most
/// violations visible without a search.
fn generate(rng: &mut Rng, has_lists: bool) -> Vec<Transaction> {
    use Level::*;
    let level = [Serial, Snapshot, Stale, Partial, Partial, Committed, Dirty][rng.below(7)];
    let count = 2 + rng.below(6);
    let mut transactions = run(rng, level, has_lists, count);
    if rng.percent(30) {
        corrupt(rng, &mut transactions);
    }
    if rng.percent(50) {
        for one in &mut transactions {
            let written: Vec<u64> = one.ops.iter().filter(|op| is_write(op)).map(key_of).collect();
            one.ops.retain(|op| is_write(op) || !written.contains(&key_of(op)));
        }
    }
    transactions
}

fn compare(has_lists: bool) {
    // For each model: the valid histories, the violations that the graph shows, and those that need a search.
    let mut counts = [[0_u64; 3]; DEFINITIONS.len()];
    for seed in 0..histories(1_500) {
        let transactions = generate(&mut Rng(seed), has_lists);
        let history = history(&transactions);
        for (definition, counts) in DEFINITIONS.into_iter().zip(&mut counts) {
            let (model, Some(holds)) = (definition.0, definition.holds(&transactions)) else {
                continue;
            };
            let report = check(&history, model);
            let context =
                || format!("seed {seed}, {model}, {report}{}\n{}", report.explanation(), written(&history));
            let expected = match holds {
                false => Verdict::Violation,
                true if report.dependencies == 0 => Verdict::Undecided,
                true => Verdict::Valid,
            };
            assert_eq!((report.verdict, report.is_unproved()), (expected, false), "{}", context());
            let brief = history.check(&[model], &Options { verdict_only: true, ..Options::default() });
            assert_eq!((brief.verdict, brief.is_unproved()), (expected, false), "{}", context());
            let needs_search =
                !holds && report.anomalies.iter().all(|finding| !finding.constraints.is_empty());
            counts[usize::from(!holds) + usize::from(needs_search)] += 1;
            for cycle in
                report.anomalies.iter().map(|finding| &finding.cycle).filter(|cycle| !cycle.is_empty())
            {
                let is_simple = (1..).zip(cycle).all(|(place, step)| step.from == format!("T{place}"));
                assert!(is_simple && cycle.len() > 1 && cycle[cycle.len() - 1].to == "T1", "{}", context());
            }
            if !holds && seed % 20 == 0 {
                let small = history.minimize(&[model], &Options::default()).unwrap();
                assert_eq!(check(&small, model).verdict, Verdict::Violation, "{}", context());
            }
        }
    }
    for (model, [valid, found, searched]) in DEFINITIONS.map(|one| one.0).into_iter().zip(counts) {
        println!(
            "lists: {has_lists}, {model}: {valid} valid, {found} violations in the graph, {searched} by search"
        );
        assert!(50 * valid.min(found + searched) > valid.max(found + searched));
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn lists_agree_with_brute_force() {
    compare(true);
}

#[test]
#[ignore = "nightly, optimized"]
fn registers_agree_with_brute_force() {
    compare(false);
}

#[test]
#[ignore = "nightly, optimized"]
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
                assert!(
                    report.satisfied.contains(&satisfied),
                    "{level:?}, seed {seed}{}",
                    report.explanation()
                );
                reports.push(report);
            }
            assert!(
                violated.is_none_or(|model| reports.iter().any(|report| report.violated.contains(&model)))
            );
        }
    }
}

/// With a clock error that hides all real-time order, each model is decided by the process order alone.
#[test]
fn merge_keeps_the_process_order_of_transactions() {
    use Consistency::*;
    let mut violations = 0;
    for seed in 0..histories(150) {
        let original = history(&generate(&mut Rng(seed), seed % 2 == 0));
        let verdict = |clock_error, model| {
            let merged = split_and_merge(&written(&original), clock_error, |_, position| position);
            let Recording::Transactions(history) = merged.recording() else {
                panic!("seed {seed}: no transactions")
            };
            check(history, model).verdict
        };
        for (model, without_real_time) in [
            (StrictSerializable, StrongSessionSerializable),
            (StrongSnapshotIsolation, StrongSessionSnapshotIsolation),
            (StrongSessionReadAtomic, StrongSessionReadAtomic),
        ] {
            let [strict, relaxed] = [model, without_real_time].map(|model| check(&original, model).verdict);
            assert_eq!(verdict(0, model), strict, "seed {seed}, {model}");
            assert_eq!(verdict(100, model), relaxed, "seed {seed}, {model}");
            violations += usize::from(strict != relaxed);
        }
    }
    assert!(violations > 0, "no violation depends on real time");
}
