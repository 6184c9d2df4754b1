//! The machine-readable result of one run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use eraft_sim_plan::schedule::is_zero;
pub use eraft_sim_pure::invocation::{replay_command, shrink_command};
use eraft_sim_pure::oracles::violation::optional_keys;
use eraft_sim_pure::outcome::{Outcome, Verdict, Violation};
use eraft_testbed_core::digest::hex;
use serde::{Deserialize, Serialize};

use crate::artifact::{Artifact, RunRequest};

/// One line of `fuzz -o json`, and the result of `run`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's path, as given by the user.
    #[serde(default)]
    pub scenario_file: String,
    /// The seed.
    pub seed: u64,
    /// The digest of all events.
    #[serde(with = "hex")]
    pub digest: u64,
    /// The verdict.
    pub verdict: Verdict,
    /// Simulated time.
    pub sim_seconds: f64,
    /// Wall-clock time.
    pub wall_seconds: f64,
    /// Client operations.
    pub operations: u64,
    /// The number of faults that had an effect, by kind.
    pub faults: BTreeMap<String, u64>,
    /// The number of times each buggify point fired.
    #[serde(default)]
    pub buggify: BTreeMap<String, u64>,
    /// The number of completed shard migrations.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub migrations: u64,
    /// The reason, if the run did not pass.
    #[serde(flatten, with = "optional_keys")]
    pub violation: Option<Violation>,
    /// The faults that never fired in a vacuous run. Only `run` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_shown: Option<String>,
    /// The path of the artifact.
    pub artifact: Option<PathBuf>,
    /// The error, if the artifact could not be written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact_error: Option<String>,
    /// For a failing run of a scenario, the command that reproduces it without an artifact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub again: Option<String>,
    /// The time from the end of the faults until there was a leader.
    pub leader_after_ms: Option<u64>,
}

impl Line {
    /// Whether the run gets its own report. A vacuous run does not, because only the whole campaign has to exercise its scenarios.
    pub fn is_finding(&self) -> bool {
        matches!(self.verdict, Verdict::Fail | Verdict::Undecided)
    }

    /// The commands that reproduce a failing run, starting with the one that uses its artifact.
    pub fn commands(&self) -> Vec<String> {
        let replay = self.artifact.as_deref().map(replay_command);
        replay.into_iter().chain(self.again.clone()).collect()
    }

    /// Builds the result of a scenario's run and, if it is a finding, writes its artifact to `out`. The result
    /// is returned even if the write fails.
    pub fn with_artifact(request: &RunRequest, outcome: &Outcome, out: &Path) -> Self {
        let line = Self::new(request, outcome);
        if !line.is_finding() {
            return line;
        }
        let (artifact, artifact_error) = match Artifact::new(request, outcome).write_into(out) {
            Ok(path) => (Some(path), None),
            Err(error) => (None, Some(error.to_string())),
        };
        Self { artifact, artifact_error, again: Some(request.command()), ..line }
    }

    /// Builds the result of a run without writing an artifact.
    pub fn new(request: &RunRequest, outcome: &Outcome) -> Self {
        Self {
            scenario: request.scenario.clone(),
            scenario_file: request.scenario_file.clone(),
            seed: request.seed,
            digest: outcome.digest,
            verdict: outcome.verdict,
            sim_seconds: outcome.sim_seconds,
            wall_seconds: outcome.wall_seconds,
            operations: outcome.operations,
            faults: outcome.faults.clone(),
            buggify: outcome.buggify.clone(),
            migrations: outcome.migrations,
            violation: outcome.violation.clone(),
            not_shown: None,
            again: None,
            artifact: None,
            artifact_error: None,
            leader_after_ms: outcome.leader_after_ms,
        }
    }
}
