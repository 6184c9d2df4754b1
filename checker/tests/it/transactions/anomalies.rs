//! Each anomaly in a small history: its name, its explanation, and the models that it separates.

use eraft_checker::Options;
use eraft_checker::transactions::MicroOp::{Append, Read, ReadList};
use eraft_checker::transactions::{Consistency, HistoryBuilder, Verdict};

use super::{TORN_READ, check, edn, names, read, written};

/// A history, its anomaly, a model that allows it, the weakest that forbids it, and a part of the explanation.
const CASES: [[&str; 5]; 38] = [
    ["[:r 1 [7]]", "garbage-read", "", "read-uncommitted", "no transaction wrote 7"],
    [
        "[:append 1 7]; [:r 1 [7 7]]",
        "duplicate-elements",
        "",
        "read-uncommitted",
        "7 is repeated, but T2 appended 7 once",
    ],
    [
        "[:append 1 1] [:append 2 1] | [:append 1 2] [:append 2 2]; [:r 1 [1 2]] [:r 2 [2 1]]",
        "G0",
        "",
        "read-uncommitted",
        "T2 precedes T1 (ww): T2 appended 2 to key 2, T1 appended 1, and T3 read 2 before 1",
    ],
    [
        "[:append 1 1] fail | [:r 1 [1]] | [:append 2 1] | [:r 2 [1]]",
        "G1a",
        "read-uncommitted",
        "read-committed",
        "but T2 appended 1 and failed",
    ],
    [
        "[:w 1 1] fail | [:r 1 1] | [:w 2 1] | [:r 2 1]",
        "G1a",
        "read-uncommitted",
        "read-committed",
        "but T2 wrote 1 and failed",
    ],
    [
        "[:append 1 1] fail | [:append 1 2] | [:r 1 [1 2]]",
        "dirty-update",
        "read-uncommitted",
        "read-committed",
        "T2 appended 2 after T3 appended 1 and failed",
    ],
    [
        "[:append 1 1] [:append 1 2] | [:r 1 [1]]",
        "G1b",
        "read-uncommitted",
        "read-committed",
        "changed the key again",
    ],
    ["[:w 1 1] [:w 1 2] info | [:r 1 1]", "G1b", "read-uncommitted", "read-committed", "T2 wrote 1 and then"],
    [
        "[:r 1 [1]] [:append 1 1] | [:r 1 []]",
        "future-read",
        "read-uncommitted",
        "read-committed",
        "only after that read",
    ],
    [
        "[:append 1 1] | [:append 1 2] | [:r 1 [1]] | [:r 1 [2]]",
        "incompatible-order",
        "read-uncommitted",
        "read-committed",
        "element 1 is 2 in the first list and 1 in the second",
    ],
    [
        "[:append 1 1] [:append 1 2] | [:append 1 3] | [:r 1 [2 1 3]]",
        "incompatible-order",
        "read-uncommitted",
        "read-committed",
        "2 comes before 1, but T2 appended 1 first",
    ],
    [
        "[:w 1 1] [:r 2 1] | [:w 2 1] [:r 1 1]",
        "G1c",
        "read-uncommitted",
        "read-committed",
        "T1 wrote 1 to key 1, and T2 read 1",
    ],
    [
        "[:append 1 1] [:r 1 []] | [:r 1 [1]]",
        "internal",
        "read-uncommitted",
        "read-atomic",
        "T1 read [] from key 1, after it appended 1",
    ],
    ["[:w 1 1] | [:r 1 nil] [:r 1 1]", "internal", "read-committed", "read-atomic", "after it read nil"],
    [
        "[:w 1 1]; [:w 1 2] [:r 1 1]",
        "missed-own-write",
        "read-uncommitted",
        "read-committed",
        "T1 read 1 from key 1, after it wrote 2",
    ],
    [
        "[:w 1 1] [:w 1 2] [:r 1 1] | [:r 1 2]",
        "missed-own-write",
        "read-uncommitted",
        "read-committed",
        "T1 read 1 from key 1, after it wrote 2",
    ],
    [
        "[:append 1 1] [:r 1 [1]] [:r 1 []] | [:r 1 [1]]",
        "missed-own-write",
        "read-uncommitted",
        "read-committed",
        "T1 read [] from key 1, after it appended 1",
    ],
    [
        "[:r 1 nil] [:w 1 1] | [:r 1 nil] [:w 1 2]",
        "lost-update",
        "read-committed",
        "cursor-stability",
        "T2 read nil too",
    ],
    [
        "[:append 1 1] [:append 2 1] | [:r 1 []] [:r 2 [1]]",
        "G-single-item",
        "cursor-stability",
        "consistent-view",
        "T2 read [] from key 1, without the 1 that T1 appended",
    ],
    [
        "[:w 1 1]; [:r 1 1] [:w 1 2] [:w 2 2] | [:r 1 1] [:r 2 2]",
        "G-single-item",
        "read-committed",
        "repeatable-read",
        "which T1 also read and then overwrote with 2",
    ],
    [
        "[:append 1 1] | [:append 2 1] | [:r 1 [1]] [:r 2 []] | [:r 1 []] [:r 2 [1]]",
        "G-nonadjacent-item",
        "consistent-view",
        "snapshot-isolation",
        "T4 precedes T1 (rw)",
    ],
    [
        "[:r 1 nil] [:w 2 1] | [:r 2 nil] [:w 1 1]",
        "G2-item",
        "strong-snapshot-isolation",
        "repeatable-read",
        "the initial value, which T2 overwrote with 1",
    ],
    [
        "0 [:append 1 1]; 0 [:append 1 2]; [:r 1 [2 1]]",
        "G0-process",
        "serializable",
        "strong-session-read-uncommitted",
        "process 0 ran T1 and then T2",
    ],
    [
        "[:append 1 1]; [:append 1 2]; [:r 1 [2]]",
        "G0-realtime",
        "strong-session-serializable",
        "strong-read-uncommitted",
        "T3 read 2 without 1",
    ],
    [
        "[:r 1 [1]]; [:append 1 1]",
        "G1c-realtime",
        "strong-read-uncommitted",
        "strong-read-committed",
        "T1 committed (line 2) before T2 was invoked (line 3)",
    ],
    [
        "0 [:w 1 1]; 0 [:w 1 2]; 0 [:r 2 nil]; 0 [:r 1 1]",
        "G-single-item-process",
        "serializable",
        "strong-session-snapshot-isolation",
        "T3 wrote 1 and committed before the same process ran T1, which wrote 2",
    ],
    [
        "[:w 1 1]; [:w 1 2]; [:r 1 1]",
        "G-single-item-realtime",
        "strong-session-serializable",
        "strong-snapshot-isolation",
        "which is newer",
    ],
    [
        "[:append 1 1] [:append 2 1] info; [:r 1 [1]]; [:r 2 []]",
        "G-single-item-realtime",
        "serializable",
        "strict-serializable",
        "unknown outcome",
    ],
    [
        "[:r 1 []] [:append 1 1] | [:r 1 []] | [:append 1 2] | [:append 1 3] | [:append 1 4] | [:append 1 5]; [:r 1 []]",
        "G-single-item-realtime",
        "strong-session-serializable",
        "strict-serializable",
        "without the 1 that T1 appended",
    ],
    [
        "[:append 1 1] [:append 1 2]; [:r 1 [2]]",
        "incompatible-order",
        "read-uncommitted",
        "read-committed",
        "which lacks 1, but T2 appended 1 before 2",
    ],
    [
        "[:w 1 1] [:w 2 1] | [:r 1 1] [:r 2 nil]",
        "OTV",
        "cursor-stability",
        "monotonic-atomic-view",
        "T2 read nil from key 2; T1 wrote 1, so T1 is not visible to T2",
    ],
    [
        "[:append 1 1] [:append 2 1] | [:r 1 []] [:r 2 [1]]",
        "fractured-read",
        "monotonic-atomic-view",
        "read-atomic",
        "T2 read [1] from key 2, with the 1 that T1 appended",
    ],
    [
        TORN_READ,
        "fractured-read",
        "read-committed",
        "snapshot-isolation",
        "T3 read 2 from key :x, which T2 wrote; T1 wrote 1, so T1 precedes T2 or is not visible to T3",
    ],
    [
        "0 [:w 1 1]; 0 [:r 1 nil]",
        "fractured-read-process",
        "serializable",
        "strong-session-read-atomic",
        "process 0 ran T1 and then T2",
    ],
    [
        "[:w 1 1] | [:r 1 1] [:w 2 1] | [:r 2 1] [:r 1 nil]",
        "causality-violation",
        "read-atomic",
        "causal-cerone",
        "no order of T1, T2, T3 explains their reads if visibility is transitive",
    ],
    [
        "0 [:w 1 1]; 0 [:w 2 1]; [:r 2 1] [:r 1 nil]",
        "causality-violation-process",
        "strong-session-read-atomic",
        "strong-session-causal",
        "that respects the order of each process",
    ],
    [
        "[:r 1 []] [:append 1 2] | [:append 1 1]; [:r 1 [1 2]]",
        "lost-update",
        "causal-cerone",
        "cursor-stability",
        "T2 appended 1, so T2 follows T1",
    ],
    [
        "[:r 1 []] [:append 2 1] [:append 3 1] | [:r 2 []] [:append 1 1] [:append 3 2]",
        "G-single-item",
        "causal-cerone",
        "snapshot-isolation",
        "T1, T2 each changed key 3",
    ],
];

#[test]
#[ignore = "nightly, optimized"]
fn anomaly_is_named_explained_and_forbidden_by_its_models() {
    for [short, anomaly, allowing, forbidding, sentence] in CASES {
        let (history, forbidding) = (read(&edn(short)).unwrap(), forbidding.parse().unwrap());
        let report = check(&history, forbidding);
        let context = format!("{short}: {report}{}", report.explanation());
        assert_eq!(report.verdict, Verdict::Violation, "{context}");
        assert!(names(&report).contains(&anomaly.to_owned()), "{context}");
        assert!(report.explanation().contains(sentence), "{context}");
        if let Ok(allowing) = allowing.parse() {
            assert_eq!(check(&history, allowing).verdict, Verdict::Valid, "{context}");
            assert!(report.satisfied.contains(&allowing), "{context}");
        } else {
            assert_eq!((allowing, &report.violated[..]), ("", Consistency::ALL), "{context}");
        }
        let small = read(&written(&history.minimize(&[forbidding], &Options::default()).unwrap())).unwrap();
        assert!(names(&check(&small, forbidding)).contains(&names(&report)[0]), "{context}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn long_transaction_is_shortened_to_the_cited_operations() {
    let padding: String = (0..20).map(|key| format!("[:r :padding{key} nil] ")).collect();
    for (short, model, operations) in [
        (TORN_READ, "snapshot-isolation", "… 20 more [r :x 2] … 20 more [r :y 1]"),
        ("[:w 1 1] [:w 1 2] | [:r 1 1]", "read-committed", "… 20 more [w 1 1] … 20 more [w 1 2]"),
        (
            "[:w 1 1] [:r 1 nil] [:r 2 nil]",
            "read-committed",
            "… 20 more [w 1 1] … 20 more [r 1 nil] … 21 more",
        ),
        (
            "[:r 1 nil] [:w 1 1] | [:r 1 nil] [:w 1 2]",
            "cursor-stability",
            "… 20 more [r 1 nil] … 20 more [w 1 2]",
        ),
        (
            "[:r 1 nil] [:w 2 1] | [:r 2 nil] [:w 1 1]",
            "serializable",
            "… 20 more [r 2 nil] … 20 more [w 1 1]",
        ),
        (
            "[:w 1 1]; [:r 1 1] [:w 1 2] [:w 2 2] | [:r 1 1] [:r 2 2]",
            "repeatable-read",
            "… 20 more [r 1 1] … 20 more [w 1 2] … 20 more [w 2 2]",
        ),
    ] {
        let history = read(&edn(&short.replace("[:", &format!("{padding}[:")))).unwrap();
        let report = check(&history, model.parse().unwrap());
        let members = &report.anomalies[0].transactions;
        assert!(members.iter().any(|one| one.operations == operations), "{short}{}", report.explanation());
    }
}

/// Each reader of key 1 follows both writers of it, so one reads a stale value. Snapshot isolation allows that.
#[test]
#[ignore = "nightly, optimized"]
fn registers_without_a_serial_order_are_a_violation() {
    let short =
        "[:w 1 1] [:r 2 nil] | [:w 1 2] [:r 3 nil] | [:r 1 1] [:w 3 1] | [:r 1 2] [:w 2 1] | [:r 2 1]";
    let history = read(&edn(short)).unwrap();
    let report = check(&history, Consistency::Serializable);
    assert!(
        report.explanation().contains("no serial order of T1, T2, T3, T4 explains"),
        "{}",
        report.explanation()
    );
    assert_eq!(
        check(&history.minimize(&[], &Options::default()).unwrap(), Consistency::Serializable).transactions,
        4
    );
}

#[test]
#[ignore = "nightly, optimized"]
fn unknown_and_failed_transactions_cause_no_violation() {
    for short in [
        "0 [:append 1 1] info; 0 [:r 1 []]; 0 [:r 1 [1]]",
        "0 [:append 1 1] info; 0 [:append 1 2]; [:r 1 [2]]",
        "0 [:w 1 1] info; 0 [:w 1 2]; [:r 1 2]; [:r 1 1]",
        "[:append 1 1] fail; [:r 1 []]; [:append 1 1]; [:r 1 [1]]",
        "[:append 1 1]; [:r 1 [9]] [:append 1 2] info; [:r 1 []] fail; [:r 1 [1]]",
    ] {
        let report = check(&read(&edn(short)).unwrap(), Consistency::StrictSerializable);
        assert_eq!(report.verdict, Verdict::Valid, "{short}{}", report.explanation());
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn history_without_dependencies_is_undecided() {
    for short in ["[:append 1 1]; [:append 1 2]", "[:r 1 nil]; [:r 2 nil]", "[:w 1 1] info; [:r 1 nil]"] {
        let report = check(&read(&edn(short)).unwrap(), Consistency::Serializable);
        assert_eq!((report.verdict, report.satisfied), (Verdict::Undecided, vec![]), "{short}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn step_limit_leaves_only_g_single_undecided() {
    let fork =
        read(&edn("[:append 1 1] | [:append 2 1] | [:r 1 [1]] [:r 2 []] | [:r 1 []] [:r 2 [1]]")).unwrap();
    let verdict = |model| fork.check(&[model], &Options { steps_max: 0, ..Options::default() }).verdict;
    assert_eq!(verdict(Consistency::ConsistentView), Verdict::Undecided);
    assert_eq!(verdict(Consistency::SnapshotIsolation), Verdict::Violation);
    assert_eq!(verdict(Consistency::ReadCommitted), Verdict::Valid);
}

/// Each transaction misses the append of the next, and the last one misses that of the first.
#[test]
#[ignore = "nightly, optimized"]
fn huge_component_takes_linear_steps_and_its_short_cycle_is_found() {
    const COUNT: u64 = 20_000;
    let ring = |shortcut: bool| {
        let mut events = HistoryBuilder::new();
        for key in 0..COUNT {
            let back = if shortcut && key == COUNT - 5 { key - 1 } else { COUNT };
            let (next, append) = ((key + 1) % COUNT, Append(key, 1));
            events.invoke(0, &[Read(next, None), Read(back, None), append.clone()], 0, None).unwrap();
            events.ok(0, &[ReadList(next, vec![]), ReadList(back, vec![]), append], 0, None).unwrap();
        }
        check(&events.finish().unwrap(), Consistency::Serializable)
    };
    let long = ring(false);
    assert_eq!((names(&long), long.anomalies[0].cycle.len()), (vec!["G2-item".to_owned()], 50));
    assert!(long.anomalies[0].conclusion.starts_with("19950 more"), "{}", long.explanation());
    assert!(long.steps < 200 * COUNT, "{} steps", long.steps);
    assert_eq!(ring(true).anomalies[0].cycle.len(), 2);
}

#[test]
#[ignore = "nightly, optimized"]
fn graph_is_linear_if_no_read_sees_any_append() {
    let groups = (0..2_000).map(|value| format!("[:r 1 []] | [:append 1 {value}]")).collect::<Vec<_>>();
    let report = check(&read(&edn(&groups.join(";"))).unwrap(), Consistency::Serializable);
    assert_eq!((report.verdict, report.dependencies), (Verdict::Valid, 2_000));
}

#[test]
#[ignore = "nightly, optimized"]
fn consistency_is_parsed_in_usual_spellings() {
    for model in Consistency::ALL {
        assert_eq!(model.name().parse(), Ok(*model));
    }
    for text in ["REPEATABLE READ", ":repeatable-read", "repeatable_read", "PL-2.99"] {
        assert_eq!(text.parse(), Ok(Consistency::RepeatableRead));
    }
}
