//! The interface between a simulator and the tools.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::verdict::{Verdict, Violation};

/// A deterministic simulator, together with the system that it runs.
pub trait Subject: Sync {
    /// The faults, operations and settings of one run, as plain data. Shrinking edits it and artifacts store it.
    type Plan: Clone + PartialEq + Send + Sync;
    /// The result of a run.
    type Outcome: RunResult + Send + Sync;

    /// Runs a case to its end. The same case must always produce the same digest.
    fn run(&self, case: &Case<Self::Plan>) -> Result<Self::Outcome, RunError>;

    /// Runs a candidate of shrinking. `best` is the outcome of the smallest failing case so far. A simulator can use it to
    /// stop a candidate that has not failed by a similar time.
    fn run_candidate(
        &self,
        case: &Case<Self::Plan>,
        _best: &Self::Outcome,
    ) -> Result<Self::Outcome, RunError> {
        self.run(case)
    }
}

/// The inputs of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Case<P> {
    /// The source of the random choices that the plan leaves open, such as message latencies.
    pub seed: u64,
    /// The plan.
    pub plan: P,
}

/// The parts of an outcome that the tools need.
pub trait RunResult {
    /// The verdict.
    fn verdict(&self) -> Verdict;

    /// The violation, if the run did not pass.
    fn violation(&self) -> Option<&Violation>;

    /// The digest of all events.
    fn digest(&self) -> u64;

    /// The fingerprint of the violation. Two runs with the same fingerprint count as the same failure.
    fn fingerprint(&self) -> Option<&str> {
        let violation = self.violation().filter(|_| self.verdict() != Verdict::Pass);
        violation.map(|violation| violation.fingerprint.as_str())
    }
}

/// Why a run has no outcome. This is never a finding about the simulated code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The simulator itself failed.
    #[error("internal error: {0}")]
    Internal(String),
    /// The trace that was asked for cannot be written.
    #[error("{path}: cannot be written: {reason}")]
    Trace {
        /// The path that was asked for.
        path: String,
        /// The error of the file system.
        reason: String,
    },
}

impl RunError {
    /// The trace at `path` cannot be written.
    pub fn trace(path: &Path, reason: impl fmt::Display) -> Self {
        Self::Trace { path: path.display().to_string(), reason: reason.to_string() }
    }
}
