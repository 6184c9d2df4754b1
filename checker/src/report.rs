//! The verdict on a history, with its evidence. The same history and options always give the same report, byte for byte,
//! unless a timeout is set.

use std::fmt;

use serde::Serialize;

use crate::history::Operation;

/// Whether a history is linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Some order of the operations explains all answers.
    Linearizable,
    /// No order does.
    Violation,
    /// The search gave up before it knew.
    Undecided,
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

/// The part that an operation plays in the evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// No state explains its answer.
    Unplaceable,
    /// Together with the others it leaves no order.
    Conflict,
    /// It made a state that does not explain the answer.
    Before,
    /// It was open at the time: every order of these was tried, with the answers that came later.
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

/// An operation in the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Evidence {
    /// Its part.
    pub role: Role,
    /// The process that asked.
    pub process: u64,
    /// What was asked and answered, for people.
    pub operation: String,
    /// The number of its invocation among the events of the history, which no other operation has.
    #[serde(skip)]
    pub invoked_event: usize,
    /// The line of its invocation; 0 if the history is not from a file.
    pub invoked_line: usize,
    /// The line of its return, unless its outcome is unknown.
    pub returned_line: Option<usize>,
    /// The time of its invocation in nanoseconds, if the history has times.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invoked_ns: Option<u64>,
    /// The time of its return.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub returned_ns: Option<u64>,
}

impl Evidence {
    /// Its place among the operations of the history.
    pub(crate) fn find<O, R>(&self, operations: &[Operation<O, R>]) -> Option<usize> {
        operations.binary_search_by_key(&self.invoked_event, |operation| operation.invoked.event).ok()
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Evidence { role, process, operation, invoked_line, returned_line, .. } = self;
        write!(f, "{role}: process {process}, {operation}")?;
        match returned_line {
            // Not from a file: the reason says when it was.
            Some(0) => Ok(()),
            Some(returned) => write!(f, " (lines {invoked_line}-{returned})"),
            None if *invoked_line == 0 => f.write_str(" (never returned)"),
            None => write!(f, " (line {invoked_line}, never returned)"),
        }
    }
}

/// What a check found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// Operations that were executed or may have been.
    pub operations: usize,
    /// How many of them have an unknown outcome.
    pub unknown: usize,
    /// Operations that certainly were not executed.
    pub failed: usize,
    /// Partitions, each checked by itself.
    pub partitions: usize,
    /// What the check cost, in steps of the search.
    pub steps: u64,
    /// The partition that the evidence is about, or that was not decided.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<String>,
    /// For a violation: so many operations of the partition returned before the first answer that nothing explains. Up to
    /// there the partition is linearizable. If finding it took too long it may be so a little longer, or this is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<usize>,
    /// For a violation: the states that explain everything before that answer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<String>,
    /// The operations that the reason is about.
    pub core: Vec<Evidence>,
    /// Why the verdict is not "linearizable".
    pub reason: Option<String>,
}

impl Report {
    /// Nothing is wrong with this.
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
        }
    }

    /// The reason and the evidence for people, each on a line of its own, with the line break before it; empty for a
    /// history that is linearizable.
    pub fn explanation(&self) -> String {
        let reason = self.reason.iter().cloned();
        let evidence = self.core.iter().map(Evidence::to_string);
        reason.chain(evidence).map(|line| format!("\n  {}", crate::text::escaped(&line))).collect()
    }
}

/// The verdict and the numbers, on one line.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { verdict, operations, unknown, partitions, steps, .. } = self;
        write!(f, "{verdict}: {} ({unknown} of unknown outcome), ", counted(*operations, "operation"))?;
        write!(f, "{}, {}", counted(*partitions, "partition"), counted(*steps, "step"))
    }
}

/// A number of things; `what` is the word for one of them.
pub(crate) fn counted(count: impl fmt::Display, what: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {what}{ending}")
}

/// Bytes in the largest unit that tells them exactly.
pub(crate) fn sized(bytes: usize) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let fits = |(shift, _): &(u32, &str)| bytes > 0 && bytes.trailing_zeros() >= *shift;
    let (shift, unit) = units.into_iter().find(fits).unwrap_or((0, "B"));
    format!("{} {unit}", bytes >> shift)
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
        assert_eq!(
            [0, 1, 64 << 10, 3 << 29, 1 << 30].map(sized),
            ["0 B", "1 B", "64 KiB", "1536 MiB", "1 GiB"]
        );
    }
}
