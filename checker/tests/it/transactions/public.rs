//! Checks public histories against the verdicts of their sources. The test prints a notice if the data is missing.

use std::fs::{self, File};
use std::io::BufReader;

use eraft_checker::transactions::{Consistency, Verdict};
use eraft_checker::{Options, Source};

use super::names;
use crate::common::public_data;

/// The index names either models, or the anomalies that a test of Elle looked for.
fn models(column: &str) -> Vec<Consistency> {
    let model = |name: &str| match name.trim_start_matches("anomalies=") {
        "G0" => Consistency::ReadUncommitted,
        "G1" | "G1a" | "G1b" | "G1c" => Consistency::ReadCommitted,
        "G-single" => Consistency::ConsistentView,
        "G2" | "G2-item" => Consistency::RepeatableRead,
        "internal" => Consistency::ReadAtomic,
        name => name.parse().expect(name),
    };
    column.split(',').map(model).collect()
}

#[test]
fn public_histories_get_the_verdicts_of_their_sources() {
    let Some(folder) = public_data("transactions") else { return };
    let index = fs::read_to_string(folder.join("index.tsv")).unwrap();
    assert!(index.lines().count() > 1);
    for row in index.lines().skip(1) {
        let cells: Vec<&str> = row.split('\t').collect();
        let [file, workload, model, verdict, anomalies, ..] = cells[..] else { panic!("{row}") };
        let mut reader = BufReader::new(File::open(folder.join(file)).unwrap());
        let history = Source::default().read_transactions(&mut reader).expect(file);
        let report = history.check(&models(model), &Options::default());
        let context = format!("{file}: {report}{}", report.explanation());
        println!("{file}: {} {:?}; the source: {verdict} {anomalies}", report.verdict, names(&report));
        assert_eq!(report.workload.name(), workload, "{context}");
        // The source accepts this history, although it reads 3 and its only write is 2.
        if file.starts_with("ellecli-rw-register.") {
            assert_eq!(names(&report), ["garbage-read"], "{context}");
            continue;
        }
        assert_eq!(
            report.verdict,
            if verdict == "valid" { Verdict::Valid } else { Verdict::Violation },
            "{context}"
        );
        assert_eq!(report.unproved, [], "{context}");
        // After a timeout, the source lists whichever cycles it had found.
        if !["none", "not stated"].contains(&anomalies) && !anomalies.contains("timeout") {
            assert!(anomalies.split(',').all(|name| names(&report).contains(&name.to_owned())), "{context}");
        }
    }
}
