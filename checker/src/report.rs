//! The verdict for a history, with its evidence. Without a timeout, the same history and options always produce an
//! identical report.

use std::fmt;

use serde::Serialize;

use crate::history::Operation;

/// Whether a history is linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// A valid linearization exists.
    Linearizable,
    /// No valid linearization exists.
    Violation,
    /// The search reached a limit, or the history lacks a fact that would decide. [`Report::reason`] says which.
    Undecided,
}

/// A limit that has left a history undecided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Limit {
    /// The timeout.
    Time,
    /// The memory limit.
    Memory,
    /// The step limit.
    Steps,
    /// The number of operations that are pending, or of events that are buffered behind one.
    Pending,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Verdict::Linearizable => "linearizable",
            Verdict::Violation => "violation",
            Verdict::Undecided => "undecided",
        })
    }
}

/// The role of an operation in a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The operation's result is impossible in every reachable state.
    Unplaceable,
    /// The operation cannot be linearized together with the other listed operations.
    Conflict,
    /// The operation produced a state that is inconsistent with the impossible result.
    Before,
    /// The operation was concurrent with the impossible one. The search tried every order of these operations, using
    /// their eventual results.
    Concurrent,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Unplaceable => "unplaceable",
            Role::Conflict => "conflict",
            Role::Before => "before",
            Role::Concurrent => "concurrent",
        })
    }
}

/// An operation that is involved in a violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Evidence {
    /// The operation's role.
    pub role: Role,
    /// The process that invoked the operation.
    pub process: u64,
    /// A human-readable description of the request and its result.
    pub operation: String,
    /// The position of the invocation among the history's events. It identifies the operation.
    #[serde(skip)]
    pub invoked_event: usize,
    /// The line number of the invocation, or 0 if the history was not read from a file.
    pub invoked_line: usize,
    /// The line number of the completion, or `None` if the outcome is unknown.
    pub returned_line: Option<usize>,
    /// The invocation time in nanoseconds, if the history has timestamps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invoked_ns: Option<u64>,
    /// The completion time in nanoseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub returned_ns: Option<u64>,
}

impl Evidence {
    /// Returns the index of this operation in `operations`.
    pub(crate) fn find<O, R>(&self, operations: &[Operation<O, R>]) -> Option<usize> {
        operations.binary_search_by_key(&self.invoked_event, |operation| operation.invoked.event).ok()
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Evidence { role, process, operation, invoked_line, returned_line, .. } = self;
        write!(f, "{role}: process {process}, {operation}")?;
        match returned_line {
            // There are no line numbers. The reason gives the times instead.
            Some(0) => Ok(()),
            Some(returned) => write!(f, " (lines {invoked_line}-{returned})"),
            None if *invoked_line == 0 => f.write_str(" (never returned)"),
            None => write!(f, " (line {invoked_line}, never returned)"),
        }
    }
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// The number of operations that were or may have been executed.
    pub operations: usize,
    /// How many of `operations` have an unknown outcome.
    pub unknown: usize,
    /// The number of operations that definitely were not executed.
    pub failed: usize,
    /// The number of independently checked partitions.
    pub partitions: usize,
    /// The number of search steps used.
    pub steps: u64,
    /// The partition that has the violation or is undecided.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<String>,
    /// For a violation, the number of operations in the partition that completed before the first impossible result.
    /// The partition is linearizable up to that point. If locating the point took too long, this is a lower bound or
    /// absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<usize>,
    /// For a violation, the states that are possible just before the impossible result.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<String>,
    /// The operations involved in the violation.
    pub core: Vec<Evidence>,
    /// Why the verdict is not "linearizable".
    pub reason: Option<String>,
    /// The limit that has left the history undecided, if any.
    #[serde(skip)]
    pub limit: Option<Limit>,
}

impl Report {
    /// Creates the report for a linearizable history.
    pub(crate) fn linearizable(
        operations: usize,
        unknown: usize,
        failed: usize,
        partitions: usize,
    ) -> Report {
        Report {
            verdict: Verdict::Linearizable,
            operations,
            unknown,
            failed,
            partitions,
            steps: 0,
            partition: None,
            prefix: None,
            states: Vec::new(),
            core: Vec::new(),
            reason: None,
            limit: None,
        }
    }

    /// Formats the reason and the evidence as indented lines, each preceded by a line break. Empty for a linearizable
    /// history.
    pub fn explanation(&self) -> String {
        let reason = self.reason.iter().cloned();
        let evidence = self.core.iter().map(Evidence::to_string);
        reason.chain(evidence).map(|line| format!("\n  {}", crate::text::escaped(&line))).collect()
    }
}

/// Formats the verdict and the counts on one line.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { verdict, operations, unknown, partitions, steps, .. } = self;
        write!(f, "{verdict}: {} ({unknown} of unknown outcome), ", counted(*operations, "operation"))?;
        write!(f, "{}, {}", counted(*partitions, "partition"), counted(*steps, "step"))
    }
}

/// Formats a count with the singular noun `what`, pluralized as needed.
pub(crate) fn counted(count: impl fmt::Display, what: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {what}{ending}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_sentences() {
        assert_eq!(
            [counted(0, "step"), counted(1, "step"), counted(2, "step")],
            ["0 steps", "1 step", "2 steps"]
        );
    }
}
