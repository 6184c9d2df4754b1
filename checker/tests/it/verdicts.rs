//! Checks histories of real systems that have known verdicts. The data is not in the repository, and the test prints a
//! notice if it is missing. `ERAFT_HISTORY_DATA` names the directory that contains `porcupine/`.

use std::fs;
use std::time::Instant;

use eraft_checker::{AnyHistory, Format, History, Options, Report, Role, Verdict, read_history};

/// Parses table rows such as `| etcd/etcd_000.log | not linearizable |`.
fn expected(readme: &str) -> Vec<(String, Verdict)> {
    let row = |line: &str| {
        let mut cells = line.strip_prefix('|')?.split('|').map(str::trim);
        let (file, verdict) = (cells.next()?, cells.next()?);
        let verdict = match verdict {
            "linearizable" | "empty: no operations" => Verdict::Linearizable,
            "not linearizable" => Verdict::Violation,
            _ => return None,
        };
        Some((file.to_owned(), verdict))
    };
    readme.lines().filter_map(row).collect()
}

/// Reduces the history to the report's core, if the core is a conflicting set.
fn named(history: &AnyHistory, report: &Report) -> Option<AnyHistory> {
    fn keep<O, R>(history: &mut History<O, R>, report: &Report) {
        let is_named = |event: usize| report.core.iter().any(|evidence| evidence.invoked_event == event);
        history.operations.retain(|operation| is_named(operation.invoked.event));
    }
    if !report.core.iter().all(|evidence| matches!(evidence.role, Role::Unplaceable | Role::Conflict)) {
        return None;
    }
    let mut alone = history.clone();
    match &mut alone {
        AnyHistory::Kv(_, history) => keep(history, report),
        AnyHistory::Register(_, history) => keep(history, report),
        other => panic!("no store and no register: {other:?}"),
    }
    Some(alone)
}

#[test]
fn known_verdicts() {
    let Some(folder) = crate::common::public_data("porcupine") else { return };
    let expected = expected(&fs::read_to_string(folder.join("README.md")).unwrap());
    assert!(expected.len() >= 60, "the table of verdicts has {} rows", expected.len());
    let files: usize =
        ["etcd", "kv"].iter().map(|kind| fs::read_dir(folder.join(kind)).unwrap().count()).sum();
    assert_eq!(files, expected.len(), "every file has a verdict");
    let start = Instant::now();
    let options = Options { confirm: false, ..Options::default() };
    let mut operations = 0;
    for (file, verdict) in &expected {
        let content = fs::read(folder.join(file)).unwrap();
        let format = if content.is_empty() { Format::JepsenLog } else { Format::Auto };
        let history =
            read_history(&content[..], format, None).unwrap_or_else(|error| panic!("{file}:{error}"));
        let report = history.check(&options);
        assert_eq!(report.verdict, *verdict, "{file}: {report}{}", report.explanation());
        assert_eq!(report.core.is_empty(), *verdict == Verdict::Linearizable, "{file}");
        if *verdict == Verdict::Violation
            && let Some(alone) = named(&history, &report)
        {
            assert_eq!(alone.check(&options).verdict, Verdict::Violation, "{file}: {}", report.explanation());
        }
        if file.ends_with("c50-bad.txt") {
            assert!(report.core.len() <= 6, "{file}: {}", report.explanation());
            println!("{file}: {}", report.explanation());
        }
        if let Some(small) = history.minimize(&options) {
            let alone = small.check(&options);
            assert_eq!(alone.verdict, Verdict::Violation, "{file}, made small");
            println!("{file}: {} of {} operations are a violation", alone.operations, report.operations);
        }
        operations += report.operations;
    }
    println!("{} files, {operations} operations: all as expected, {:?}", expected.len(), start.elapsed());
}
