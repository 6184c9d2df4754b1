//! Checks txn.serializable: the isolation checker accepts the history of the lists of `client.transactions`.

use eraft_checker::Options;
use eraft_checker::transactions::{Consistency, Error, History, HistoryBuilder, MicroOp, Report, Verdict};
use eraft_sim_oracles::observer::wording;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{TXN_SERIALIZABLE, TXN_UNPROVED};
use eraft_sim_pure::statement;
use eraft_sim_workloads::{ListCall, ListOp};

use super::Checks;

impl Checks<'_> {
    /// `name` describes the call with a number.
    pub(crate) fn check_serializable(&self, calls: &[ListCall], name: impl Fn(usize) -> Statement) {
        if self.world.watcher.checks(TXN_SERIALIZABLE) {
            let report = check(calls);
            if is_unproved(&report) {
                // If few transactions commit, none depends on another. Such a run has not exercised the oracle.
                return self.world.judged(TXN_UNPROVED, 1);
            }
            self.world
                .judged(TXN_SERIALIZABLE, calls.iter().filter(|it| !it.operations.is_empty()).count() as u64);
            if report.verdict == Verdict::Violation {
                self.world.watcher.report(wording::violation(TXN_SERIALIZABLE, describe(&report, name)));
            }
        }
    }
}

/// Whether the checker has found no anomaly, but no proof either.
fn is_unproved(report: &Report) -> bool {
    Exemption::Unproved.applies(report.verdict != Verdict::Violation && !report.unproved.is_empty())
}

/// The number of calls that a message names, and of the lines of the checker's explanation that it keeps.
const SHOWN_CALLS_MAX: usize = 3;
const SHOWN_LINES_MAX: usize = 24;

fn describe(report: &Report, name: impl Fn(usize) -> Statement) -> Statement {
    let first = report.anomalies.first();
    let members = first.into_iter().flat_map(|finding| &finding.transactions).take(SHOWN_CALLS_MAX);
    let calls: Vec<_> = members.map(|member| name(member.process as usize)).collect();
    let anomaly =
        first.map_or_else(|| report.reason.clone(), |it| format!("{} ({})", it.anomaly, it.definition));
    let explanation = report.explanation();
    let lines = explanation.lines().map(str::trim).filter(|line| !line.is_empty()).take(SHOWN_LINES_MAX);
    statement!(
        "the transactions are not strictly serializable: the anomaly {anomaly} involves {calls}",
        calls
    )
    .evidence(["The isolation checker writes the number of a call as its process.".to_owned()])
    .evidence(lines.map(str::to_owned))
}

fn check(calls: &[ListCall]) -> Report {
    let options = Options { timeout: None, jobs: 1, ..Options::default() };
    history(calls)
        .expect("the workload's history is well formed")
        .check(&[Consistency::StrictSerializable], &options)
}

fn history(calls: &[ListCall]) -> Result<History, Error> {
    let numbered = (0..).zip(calls).filter(|(_, call)| !call.operations.is_empty());
    let events = numbered.flat_map(|(process, call)| {
        let end = call.end.map(|(at, is_executed)| (at, Some(is_executed), process, call));
        [(call.begun, None, process, call)].into_iter().chain(end)
    });
    let mut events: Vec<_> = events.collect();
    events.sort_by_key(|(at, is_executed, process, _)| (*at, *is_executed, *process));
    let mut history = HistoryBuilder::new();
    for (at, is_executed, process, call) in events {
        let operations = call.operations.iter().map(|operation| match operation {
            ListOp::Append(key, element) => MicroOp::Append(key, element),
            ListOp::Read(key, _) if is_executed.is_none() => MicroOp::Read(key, None),
            ListOp::Read(key, list) => MicroOp::ReadList(key, list.iter().collect()),
        });
        let (operations, time_ns): (Vec<_>, _) = (operations.collect(), u64::try_from(at.as_nanos()).ok());
        match is_executed {
            None => history.invoke(process, &operations, 0, time_ns),
            Some(true) => history.ok(process, &operations, 0, time_ns),
            Some(false) => history.fail(process, 0, time_ns),
        }?;
    }
    history.finish()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Violates txn.serializable.
    #[test]
    fn check_finds_a_read_that_misses_an_acknowledged_append() {
        let call = |operation, begun, ended| ListCall {
            operations: vec![operation],
            begun: Duration::from_secs(begun),
            end: Some((Duration::from_secs(ended), true)),
        };
        let append = || call(ListOp::Append("x".into(), "1".into()), 1, 3);
        let read = |begun| call(ListOp::Read("x".into(), Vec::new()), begun, 5);
        let outcome = |calls: &[ListCall]| {
            let report = check(calls);
            (report.verdict, report.unproved.is_empty())
        };
        assert_eq!(outcome(&[append()]), (Verdict::Undecided, false));
        assert_eq!(outcome(&[append(), read(2)]), (Verdict::Valid, true));
        assert_eq!(outcome(&[append(), read(4)]), (Verdict::Violation, true));
    }

    #[test]
    fn check_finds_an_anomaly_beside_an_append_that_stays_unproved() {
        let call = |operation, second| ListCall {
            operations: vec![operation],
            begun: Duration::from_secs(second),
            end: Some((Duration::from_secs(second + 1), true)),
        };
        let mut calls = vec![
            call(ListOp::Append("unread".into(), "1".into()), 1),
            call(ListOp::Append("x".into(), "2".into()), 3),
        ];
        assert!(Exemption::Unproved.is_used_by(|| assert!(is_unproved(&check(&calls)))));
        calls.push(call(ListOp::Read("x".into(), Vec::new()), 5));
        assert_eq!(check(&calls).verdict, Verdict::Violation);
    }
}
