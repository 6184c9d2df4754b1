//! The verdict for a history of transactions, with its evidence. Without a timeout, the same history and options always
//! produce an identical report.

use std::fmt;

use serde::Serialize;

use super::consistency::{Anomaly, Consistency, Proof, listed};
use super::graph::Dependency;
use super::history::{Outcome, Workload};
use crate::report::{Limit, counted};
use crate::text::escaped;

/// Whether a history satisfies the requested consistency models.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    /// The history is proved to satisfy the models.
    Valid,
    /// The history has a forbidden anomaly.
    Violation,
    /// No transaction depends on another, or a model is neither proved nor refuted.
    Undecided,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Verdict::Valid => "valid",
            Verdict::Violation => "violation",
            Verdict::Undecided => "undecided",
        })
    }
}

/// A transaction that a [`Finding`] mentions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Member {
    /// Its name within the finding, such as `T1`.
    pub name: String,
    /// The process that invoked it.
    pub process: u64,
    /// Its outcome.
    pub outcome: Outcome,
    /// Its operations. A long transaction is shortened to those that the finding cites.
    pub operations: String,
    /// The line of the invocation, or 0 if the history was not read from a file.
    pub invoked_line: usize,
    /// The line of the completion, if there is one.
    pub returned_line: Option<usize>,
    #[serde(skip)]
    pub(super) number: u32,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = process {}", self.name, self.process)?;
        match (self.invoked_line, self.returned_line) {
            (0, _) => {}
            (first, Some(last)) if first != last => write!(f, ", lines {first}-{last}")?,
            (line, _) => write!(f, ", line {line}")?,
        }
        let outcome = match self.outcome {
            Outcome::Ok => "",
            Outcome::Fail => ", failed",
            Outcome::Info => ", unknown outcome",
        };
        write!(f, "{outcome}: {}", self.operations)
    }
}

/// One dependency of a cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Step {
    /// The name of the transaction that must come first.
    pub from: String,
    /// The name of the transaction that must come second.
    pub to: String,
    /// The kind of dependency.
    pub dependency: Dependency,
    /// The key, unless the dependency is an order.
    pub key: Option<String>,
    /// The observations that prove the dependency.
    pub text: String,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} precedes {} ({}): {}", self.from, self.to, self.dependency, self.text)
    }
}

/// An example of an anomaly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// The anomaly.
    pub anomaly: Anomaly,
    /// A short definition of the anomaly.
    pub definition: &'static str,
    /// The transactions that `cycle`, `constraints` and `conclusion` mention. Those of the cycle come first.
    pub transactions: Vec<Member>,
    /// The first 50 dependencies of the cycle. Empty if the anomaly is not a cycle, or if the cycle depends on an
    /// order of writes that the history does not reveal.
    pub cycle: Vec<Step>,
    /// For an anomaly that a search found: the first 50 observations, which no order of the transactions explains together.
    pub constraints: Vec<String>,
    /// A sentence that states the contradiction.
    pub conclusion: String,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// The kind of object that the transactions access.
    pub workload: Workload,
    /// The requested models.
    pub consistency: Vec<Consistency>,
    /// The number of transactions that committed or may have.
    pub transactions: usize,
    /// How many of `transactions` have an unknown outcome.
    pub unknown: usize,
    /// The number of transactions that definitely did not commit.
    pub failed: usize,
    /// The number of keys.
    pub keys: usize,
    /// The number of dependencies through keys that were inferred. If it is 0, the verdict is not `Valid`.
    pub dependencies: usize,
    /// The number of steps of the searches for cycles and for proofs.
    pub steps: u64,
    /// An example of each anomaly that a requested model forbids, the most serious first.
    pub anomalies: Vec<Finding>,
    /// The anomalies that were found, but that the requested models allow.
    pub allowed: Vec<Anomaly>,
    /// The models that the history is proved to satisfy.
    pub satisfied: Vec<Consistency>,
    /// The models that forbid one of the anomalies found.
    pub violated: Vec<Consistency>,
    /// The requested models that are neither satisfied nor violated.
    pub unproved: Vec<Consistency>,
    /// The models, requested or not, that are neither satisfied nor violated because their search did not finish.
    pub unfinished: Vec<Consistency>,
    /// A one-line explanation of the verdict.
    pub reason: String,
    /// The limit that has left a requested model unproved, if [`Report::reason`] names one.
    #[serde(skip)]
    pub limit: Option<Limit>,
}

impl Report {
    /// Whether the verdict is [`Verdict::Undecided`] although transactions depend on each other. [`Report::reason`] says why
    /// there is no proof.
    pub fn is_unproved(&self) -> bool {
        self.verdict == Verdict::Undecided && self.dependencies > 0
    }

    /// Sentences about the other models and anomalies.
    pub(super) fn remarks(&self) -> impl Iterator<Item = String> {
        let (strongest, open) = (strongest(&self.satisfied), strongest(&self.unfinished));
        let satisfied = match self.verdict {
            _ if self.violated.is_empty() && self.unproved.is_empty() => None,
            _ if self.violated.len() == Consistency::ALL.len() => {
                Some("the history satisfies no model".to_owned())
            }
            _ if strongest.is_empty() => None,
            _ if !open.is_empty() => Some(format!(
                "the history satisfies at least {strongest}; stronger models were neither proved nor refuted, up to {open}"
            )),
            Verdict::Violation => {
                Some(format!("strongest models that the history still satisfies: {strongest}"))
            }
            _ => Some(format!("strongest models that the history satisfies: {strongest}")),
        };
        let allowed =
            (!self.allowed.is_empty()).then(|| format!("found, but allowed: {}", listed(&self.allowed)));
        allowed.into_iter().chain(satisfied)
    }

    /// Formats the reason and the evidence as indented lines, each preceded by a line break.
    pub fn explanation(&self) -> String {
        let mut lines: Vec<String> = [self.reason.clone()].into_iter().chain(self.remarks()).collect();
        for Finding { anomaly, definition, transactions, cycle, constraints, conclusion } in &self.anomalies {
            lines.push(format!("{anomaly} ({definition}):"));
            lines.extend(transactions.iter().map(|member| format!("  {member}")));
            lines.extend(cycle.iter().map(|step| format!("  {step}")));
            lines.extend(constraints.iter().chain([conclusion]).map(|sentence| format!("  {sentence}")));
        }
        lines.iter().map(|line| format!("\n  {}", escaped(line))).collect()
    }
}

/// Lists the completely decided models among `models` that no other one implies.
fn strongest(models: &[Consistency]) -> String {
    let decided = || models.iter().filter(|model| !matches!(model.proof(), Proof::Through(_)));
    listed(decided().filter(|model| !decided().any(|other| other != *model && other.implies(**model))))
}

/// Formats the verdict and the counts on one line.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { verdict, workload, transactions, unknown, failed, keys, .. } = self;
        let transactions = counted(transactions, &format!("{} transaction", workload.name()));
        write!(
            f,
            "{verdict}: {transactions} ({unknown} of unknown outcome), {failed} failed, {}",
            counted(keys, "key")
        )
    }
}
