//! Renders a history of transactions with the page of the linearizability checker.

use std::collections::BTreeSet;

use serde_json::json;

use super::consistency::listed;
use super::history::{History, Outcome};
use super::report::{Finding, Member, Report, Verdict};
use crate::history::{self, Operation, Optional};
use crate::picture::Caption;
use crate::picture::isolation::{self, Label};
use crate::report::{self, Evidence, Role};

impl History {
    /// Renders the history as a self-contained HTML page with a diagram of each cycle and a timeline. `report` must come
    /// from this history.
    pub fn picture(&self, report: &Report, caption: impl Into<Caption>) -> String {
        let first = report.anomalies.first().map_or(&[][..], |finding| &finding.transactions);
        let (mut operations, mut core) = (Vec::new(), Vec::new());
        // The row of each transaction among `operations`, which omit the failed ones.
        let mut rows = vec![-1; self.transactions.len()];
        for (number, transaction) in
            (0..).zip(&self.transactions).filter(|(_, one)| one.outcome != Outcome::Fail)
        {
            let (process, invoked) = (transaction.process, transaction.invoked);
            let member = first.iter().find(|member| member.number == number);
            let text = match member {
                Some(member) => format!("{}: {}", member.name, member.operations),
                None => self.shown_ops(transaction, &BTreeSet::new()),
            };
            core.extend(member.map(|member| Evidence {
                role: Role::Conflict,
                process,
                operation: text.clone(),
                invoked_event: invoked.event,
                invoked_line: member.invoked_line,
                returned_line: member.returned_line,
                invoked_ns: None,
                returned_ns: None,
            }));
            let op = Label { text, writes: transaction.ops.clone().any(|op| self.op(op).is_write) };
            let outcome = match transaction.completed.filter(|_| transaction.outcome == Outcome::Ok) {
                Some(returned) => history::Outcome::Ok { ret: (), returned },
                None => history::Outcome::Unknown,
            };
            rows[number as usize] = operations.len() as i64;
            operations.push(Operation { process, op, invoked, outcome, index: Optional::NONE });
        }
        let (verdict, heading) = match report.verdict {
            Verdict::Valid => {
                (report::Verdict::Linearizable, format!("Valid under {}", listed(&report.consistency)))
            }
            Verdict::Violation => {
                let violated = report.consistency.iter().filter(|model| report.violated.contains(model));
                (report::Verdict::Violation, format!("Violates {}", listed(violated)))
            }
            Verdict::Undecided => (report::Verdict::Undecided, "Undecided".to_owned()),
        };
        let reason =
            Some([report.reason.clone()].into_iter().chain(report.remarks()).collect::<Vec<_>>().join("; "));
        let counts = report::Report::linearizable(report.transactions, report.unknown, report.failed, 1);
        let member =
            |one: &Member| json!({ "text": one.to_string(), "operation": rows.get(one.number as usize) });
        let finding = |finding: &Finding| {
            json!({
                "title": format!("{}: {}", finding.anomaly, finding.definition),
                "members": finding.transactions.iter().map(member).collect::<Vec<_>>(),
                "cycle": finding.cycle,
                "constraints": finding.constraints,
                "conclusion": finding.conclusion,
            })
        };
        let findings: Vec<_> = report.anomalies.iter().map(finding).collect();
        let history = history::History { operations, failed: Vec::new(), notes: self.notes.clone() };
        let summary = report::Report { verdict, core, reason, ..counts };
        isolation::page(
            &history,
            &summary,
            &caption.into(),
            &heading,
            json!({ "keys": report.keys, "findings": findings }),
        )
    }
}
