//! Compares the fast paths with brute force on small random histories of each supported kind, and checks their
//! explanations.

use eraft_checker::models::kv::Kv;
use eraft_checker::{Options, Report, Verdict, check};

use crate::common::generate::{Shape, corrupt, legal};
use crate::common::oracle::brute_force;
use crate::common::{KvHistory, Rng, assert_engines_agree, histories};

/// The default number of histories per kind. `ERAFT_CROSSCHECK` can raise it.
const HISTORIES: u64 = 8_000;

fn shape(rng: &mut Rng, gets: usize, appends: usize, values: usize) -> Shape {
    let operations = 2 + rng.below(8);
    let unknown = rng.below(operations.min(4));
    Shape {
        operations,
        clients: 1 + rng.below(4),
        keys: 1,
        values,
        unknown,
        gets,
        appends,
        deletes: 0,
        cas: 0,
    }
}

fn sample(seed: u64, gets: usize, appends: usize, values: usize) -> KvHistory {
    let mut rng = Rng(seed);
    let shape = shape(&mut rng, gets, appends, values);
    let mut history = legal(&mut rng, &shape);
    for _ in 0..[0, 1, 1, 2][rng.below(4)] {
        corrupt(&mut rng, &mut history);
    }
    history
}

/// The fast paths cost one step for each operation, the search more.
fn was_fast(report: &Report) -> bool {
    report.steps == report.operations as u64
}

fn compare(name: &str, gets: usize, appends: usize, values: usize, fast_percent_min: u64) {
    let (mut seen, mut fast) = ([0; 2], 0);
    let histories = histories(HISTORIES);
    for seed in 0..histories {
        let history = sample(seed, gets, appends, values);
        let expected = brute_force(&history);
        // Disable the confirming search, which would mask bugs.
        let report = check(&Kv::new(), &history, &Options { confirm: false, ..Options::default() });
        let verdict = if expected { Verdict::Linearizable } else { Verdict::Violation };
        assert_eq!(report.verdict, verdict, "{name}, seed {seed}: {report:#?} {history:#?}");
        assert_engines_agree(name, &Kv::new(), &history, verdict);
        seen[usize::from(expected)] += 1;
        fast += u64::from(was_fast(&report));
    }
    println!("{name}: illegal, legal: {seen:?}, fast: {fast}");
    assert!(seen.iter().all(|count| *count > 1_000), "{name}: {seen:?}");
    assert!(fast * 100 >= histories * fast_percent_min, "{name}: {fast} of {histories}");
}

#[test]
#[ignore = "nightly, optimized"]
fn unique_writes() {
    compare("unique writes", 50, 0, 0, 99);
}

#[test]
#[ignore = "nightly, optimized"]
fn repeated_writes() {
    compare("repeated writes", 50, 0, 3, 10);
}

#[test]
#[ignore = "nightly, optimized"]
fn unique_appends() {
    compare("unique appends", 40, 60, 0, 99);
}

#[test]
#[ignore = "nightly, optimized"]
fn repeated_appends() {
    compare("repeated appends", 40, 60, 3, 10);
}

#[test]
#[ignore = "nightly, optimized"]
fn writes_and_appends() {
    compare("writes and appends", 40, 30, 0, 80);
}

#[test]
#[ignore = "nightly, optimized"]
fn repeated_writes_and_appends() {
    compare("repeated writes and appends", 40, 30, 4, 10);
}
