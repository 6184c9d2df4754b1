//! Tests of the checker of transactions.

mod anomalies;
mod command;
mod crosscheck;
mod database;
mod definitions;
mod proofs;
mod public;
mod reading;

use eraft_checker::transactions::{Consistency, History, Report};
use eraft_checker::{Malformed, Options, Source};

/// The reader sees one key of each writer, although both wrote both keys.
const TORN_READ: &str = "[:w :x 1] [:w :y 1] | [:w :x 2] [:w :y 2] | [:r :x 2] [:r :y 1]";

fn read(text: &str) -> Result<History, Malformed> {
    Source::default().read_transactions(&mut text.as_bytes())
}

fn check(history: &History, model: Consistency) -> Report {
    history.check(&[model], &Options::default())
}

/// The names of the forbidden anomalies.
fn names(report: &Report) -> Vec<String> {
    report.anomalies.iter().map(|finding| finding.anomaly.to_string()).collect()
}

fn written(history: &History) -> String {
    let mut bytes = Vec::new();
    history.write(&mut bytes).unwrap();
    String::from_utf8(bytes).unwrap()
}

/// Expands a short notation to EDN. `|` separates concurrent transactions, and `;` separates groups that run one after the
/// other. Each transaction has its own process unless it starts with a number, and commits unless it ends in `fail` or
/// `info`.
fn edn(short: &str) -> String {
    let (mut text, mut processes) = (String::new(), 100..);
    for group in short.split(';') {
        let mut completions = String::new();
        for transaction in group.split('|') {
            let (start, end) = (transaction.find('[').unwrap(), transaction.rfind(']').unwrap() + 1);
            let process = transaction[..start].trim().parse().unwrap_or_else(|_| processes.next().unwrap());
            let outcome = Some(transaction[end..].trim()).filter(|word| !word.is_empty()).unwrap_or("ok");
            let ops = &transaction[start..end];
            let event = |kind| format!("{{:type :{kind}, :process {process}, :f :txn, :value [{ops}]}}\n");
            text += &event("invoke");
            completions += &event(outcome);
        }
        text += &completions;
    }
    text
}
