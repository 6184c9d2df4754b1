//! Saves the failure of a scheduler or a model, and reports the artifact.

use std::path::{Path, PathBuf};

use eraft_base::mutants::Mutants;
use eraft_sim_pure::counterexample::Counterexample;
use eraft_sim_pure::diagnosis::{Diagnosis, report};
use eraft_sim_pure::invocation::{draw_command, replay_command, shrink_command};
use serde::Serialize;

use crate::artifact::StepArtifact;

/// The artifact of a failed `core` or `model` command, or the reason why there is none.
#[derive(Debug, Default, Serialize)]
pub struct Saved {
    #[serde(skip_serializing_if = "Option::is_none")]
    artifact: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    artifact_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    diagnosis: Option<Diagnosis>,
}

/// A report with the keys of [`Saved`] added.
#[derive(Serialize)]
pub struct WithArtifact<'a, R> {
    #[serde(flatten)]
    /// The report of the command.
    pub report: &'a R,
    #[serde(flatten)]
    /// Its artifact.
    pub saved: &'a Saved,
}

impl Saved {
    /// Writes the artifact of `counterexample` into `directory`.
    pub fn new(
        counterexample: Counterexample,
        seed: Option<u64>,
        mutant: Option<String>,
        mutants: Mutants,
        directory: &Path,
    ) -> Self {
        let written = StepArtifact::save(counterexample, seed, mutant, mutants, directory);
        match written {
            Ok((path, finding)) => Self {
                artifact: Some(path),
                artifact_error: None,
                diagnosis: Some(*finding.violation.diagnosis),
            },
            Err(why) => Self { artifact_error: Some(why), ..Self::default() },
        }
    }

    /// The output rows with the diagnosis, the artifact and the commands that take it.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let commands = self.artifact.iter().flat_map(|path| {
            [
                ("artifact", path.display().to_string()),
                ("reproduce", replay_command(path)),
                ("shrink", shrink_command(path)),
                ("timeline", draw_command(path)),
            ]
        });
        let error = self.artifact_error.iter().map(|error| ("no artifact", error.clone()));
        self.diagnosis.iter().flat_map(report::lines).chain(commands).chain(error).collect()
    }
}
