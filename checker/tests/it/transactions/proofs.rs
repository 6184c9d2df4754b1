//! Tests of the search for a commit order: long histories, limits, and the explanation of its violations.

use eraft_checker::Options;
use eraft_checker::transactions::Consistency::{self, *};
use eraft_checker::transactions::Verdict;

use super::database::{Level, history, run};
use super::{TORN_READ, check, edn, names, read, written};
use crate::common::{Rng, histories};

/// Two writers of key 1 and two of key 2. Each of the four pairs of orders has a cycle, but no order is forced.
const NEEDS_CHOICES: &str = "[:w 1 1] [:w :a 1] | [:w 1 2] [:w :b 1] | [:w 2 1] [:w :c 1] | [:w 2 2] [:w :d 1] \
    | [:r 1 1] [:r :c 1] [:r :d 1] | [:r 1 2] [:r :c 1] [:r :d 1] | [:r 2 1] [:r :a 1] [:r :b 1] | [:r 2 2] [:r :a 1] [:r :b 1]";

/// A strictly serializable history of registers or lists whose keys and processes no other test uses.
fn unrelated(has_lists: bool, count: usize) -> Vec<String> {
    let write = if has_lists { "append" } else { "w" };
    let transaction = |number: usize| {
        let (process, key) = (50 + number % 20, 100 + number / 4);
        match number % 4 {
            1 if has_lists => format!("{process} [:r {key} [{}]] [:r {} nil]", number - 1, key + 1),
            1 => format!("{process} [:r {key} {}] [:r {} nil]", number - 1, key + 1),
            _ => format!("{process} [:{write} {key} {number}]"),
        }
    };
    (0..count).map(transaction).collect()
}

#[test]
#[ignore = "nightly, optimized"]
fn search_finds_a_violation_among_unrelated_transactions() {
    let conflict = "[:r :x nil] [:append :y 1] [:append :z 1] | [:r :y nil] [:append :x 1] [:append :z 2]";
    for (short, model, anomaly, members) in [
        (TORN_READ, Serializable, "fractured-read", 3),
        (TORN_READ, StrictSerializable, "fractured-read", 3),
        ("[:append :x 1] [:append :y 1] | [:r :x [1]] [:r :y nil]", ReadAtomic, "OTV", 2),
        ("[:w :x 1] | [:w :x 2] | [:r :x 1] [:r :x 2]", RepeatableRead, "G-single-item", 3),
        (conflict, SnapshotIsolation, "G-single-item", 2),
        (NEEDS_CHOICES, Serializable, "G-nonadjacent-item", 8),
    ] {
        let mut groups = unrelated(short.contains("append"), 10_000);
        groups.insert(7_001, short.to_owned());
        let report = check(&read(&edn(&groups.join(";"))).unwrap(), model);
        assert!(names(&report).contains(&anomaly.to_owned()), "{short}{}", report.explanation());
        let lines = report.anomalies[0].transactions.iter().map(|member| member.invoked_line);
        assert!(lines.eq(14_003..14_003 + members), "{short}{}", report.explanation());
    }
}

/// The order of the completions is the search's first guess, so this test takes it away.
#[test]
#[ignore = "nightly, optimized"]
fn search_proves_valid_histories_in_any_order() {
    for seed in 0..histories(1_500) / 25 {
        let rng = &mut Rng(seed);
        let (level, model) =
            [(Level::Serial, Serializable), (Level::Snapshot, SnapshotIsolation)][rng.below(2)];
        let mut transactions = run(rng, level, false, 60);
        for (process, one) in (0..).zip(&mut transactions) {
            (one.process, one.invoked, one.completed) = (process, process as usize, 100 + rng.below(1_000));
        }
        let history = history(&transactions);
        let report = check(&history, model);
        assert!(
            report.satisfied.contains(&model),
            "seed {seed}{}\n{}",
            report.explanation(),
            written(&history)
        );
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn search_that_reaches_a_limit_leaves_its_model_unproved() {
    let history = read(&edn(NEEDS_CHOICES)).unwrap();
    let default = Options::default();
    for (options, cause) in [
        (Options { steps_max: 20, ..default }, "the step limit of 20 steps"),
        (Options { memory_bytes_max: 100, ..default }, "the memory limit"),
        (Options { timeout: Some(std::time::Duration::ZERO), ..default }, "the timeout expired"),
    ] {
        let report = history.check(&[ReadCommitted, Serializable], &options);
        assert_eq!((report.verdict, &report.unproved[..]), (Verdict::Undecided, &[Serializable][..]));
        assert!(
            report.reason.contains(&format!("serializable remains unproved, because {cause}")),
            "{}",
            report.reason
        );
        assert!(report.satisfied.contains(&ReadCommitted) && !report.satisfied.contains(&SnapshotIsolation));
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn explanation_claims_no_strongest_model_while_a_search_is_unfinished() {
    let skew = read(&edn("[:r :x nil] [:w :y 1] | [:r :y nil] [:w :x 1]; [:r :x 1] [:r :y 1]")).unwrap();
    let complete = check(&skew, Serializable);
    assert_eq!(complete.unfinished, []);
    assert!(complete.explanation().contains("still satisfies: strong-snapshot-isolation"));

    let report = skew.check(&[Serializable], &Options { steps_max: 1, ..Options::default() });
    let text = report.explanation();
    assert!(report.unfinished.contains(&SnapshotIsolation) && !text.contains("strongest"), "{text}");
    assert!(text.contains("neither proved nor refuted, up to strong-snapshot-isolation"), "{text}");
}

#[test]
#[ignore = "nightly, optimized"]
fn search_takes_the_smallest_independent_part_first() {
    let mut transactions = run(&mut Rng(1), Level::Serial, false, 300);
    for (process, one) in (0..).zip(&mut transactions) {
        (one.process, one.invoked, one.completed) = (process, process as usize, 1_000 - process as usize);
    }
    let events = |text: String| text.split_once('\n').unwrap().1.to_owned();
    let hard = events(written(&history(&transactions)));
    let small = read(&edn(&NEEDS_CHOICES.replace(" 1 ", " :x ").replace(" 2 ", " :y "))).unwrap();
    let options = Options { steps_max: 5_000, ..Options::default() };
    assert!(read(&hard).unwrap().check(&[Serializable], &options).is_unproved());
    let both = read(&(hard + &events(written(&small)))).unwrap();
    assert_eq!(both.check(&[Serializable], &options).verdict, Verdict::Violation);
}

#[test]
#[ignore = "nightly, optimized"]
fn partly_checked_model_is_proved_only_through_a_stronger_one() {
    let verdict = |short, model: Consistency| check(&read(&edn(short)).unwrap(), model);
    assert!(verdict("[:w 1 1]; [:r 1 1]", Prefix).satisfied.contains(&Prefix));
    let report = verdict("[:r 1 nil] [:w 1 1] | [:r 1 nil] [:w 1 2]", Prefix);
    assert!(
        report.is_unproved() && report.reason.contains("only through snapshot-isolation"),
        "{}",
        report.reason
    );
    assert_eq!(verdict(TORN_READ, Prefix).verdict, Verdict::Violation);
}
