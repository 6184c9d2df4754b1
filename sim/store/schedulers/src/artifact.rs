//! The artifact of a violation that a pure scheduler or the model checker found.

use std::path::{Path, PathBuf};

use eraft_base::mutants::Mutants;
use eraft_sim_pure::counterexample::{Counterexample, Replay};
use eraft_sim_pure::oracles::violation::keys;
use eraft_sim_pure::outcome::Violation;
use eraft_sim_pure::scope::Scope;
use eraft_testbed_core::digest::hex;
use eraft_testbed_core::files::{self, ArtifactError, file_word, malformed_at};
use serde::{Deserialize, Serialize};

use crate::versions::{ARTIFACT_FORMAT, Versions};

/// A counterexample with the violation that it causes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepArtifact {
    /// [`ARTIFACT_FORMAT`].
    pub format: u32,
    /// The build that wrote the artifact.
    pub versions: Versions,
    /// The seed that found the violation. Models have no seeds.
    pub seed: Option<u64>,
    /// The ID of the enabled mutant.
    pub mutant: Option<String>,
    /// The value of `--knob`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub knob: u32,
    /// The violation that the steps cause.
    #[serde(flatten, with = "keys")]
    pub violation: Violation,
    /// The digest of the replay.
    #[serde(with = "hex")]
    pub digest: u64,
    /// The number of steps before the first shrinking, if the counterexample was shrunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrunk_from: Option<usize>,
    /// The initial state and the steps.
    pub counterexample: Counterexample,
    /// Why an experiment on it cannot find its violation again.
    #[serde(skip)]
    pub obstacle: Option<String>,
}

fn is_zero(knob: &u32) -> bool {
    *knob == 0
}

impl StepArtifact {
    /// Runs its steps with only the oracles in `scope`.
    pub fn restrict(&mut self, scope: Scope) {
        let recorded = self.counterexample.scope();
        self.obstacle =
            self.violation.obstacle(|oracle| recorded.includes(oracle) && !scope.includes(oracle));
        self.counterexample.restrict(scope);
    }

    /// Replays `counterexample` and returns its artifact together with the replay, or `None` if it does not fail.
    /// `mutant` is the ID of the mutant in `mutants`.
    pub fn new(
        counterexample: Counterexample,
        seed: Option<u64>,
        mutant: Option<String>,
        mutants: Mutants,
    ) -> Option<(Self, Replay)> {
        let replay = counterexample.replay(mutants);
        let finding = Self {
            format: ARTIFACT_FORMAT,
            versions: Versions::current(),
            seed,
            mutant,
            knob: mutants.knob(),
            violation: replay.violation.clone()?,
            digest: replay.digest(),
            shrunk_from: None,
            obstacle: None,
            counterexample,
        };
        Some((finding, replay))
    }

    /// Writes the artifact of `counterexample` into `directory`. Returns it with its path, or the reason why there is none.
    pub fn save(
        counterexample: Counterexample,
        seed: Option<u64>,
        mutant: Option<String>,
        mutants: Mutants,
        directory: &Path,
    ) -> Result<(PathBuf, Self), String> {
        let (finding, _) = Self::new(counterexample, seed, mutant, mutants)
            .ok_or("the recorded steps do not reproduce the violation; rerun this command instead")?;
        let path = finding.write_into(directory).map_err(|error| error.to_string())?;
        Ok((path, finding))
    }

    /// The scheduler and seed, or the model.
    pub fn title(&self) -> String {
        let seed = self.seed.map(|seed| format!(", seed {seed}")).unwrap_or_default();
        format!("{}{seed}", self.counterexample.source())
    }

    /// Writes the artifact into `directory`, under a name such as `core-raft-17-raft-vote-once.json`.
    pub fn write_into(&self, directory: &Path) -> Result<PathBuf, ArtifactError> {
        let parts = [
            Some(self.counterexample.source()),
            self.seed.map(|seed| seed.to_string()),
            self.mutant.clone(),
            self.counterexample.scope().file_word(),
            Some(self.violation.oracle.clone()),
        ];
        let name = parts.into_iter().flatten().collect::<Vec<_>>().join("-");
        let path = directory.join(file_word(&name) + ".json");
        files::create_directory(directory)?;
        self.write(&path)?;
        Ok(path)
    }

    /// Writes the artifact to `path`.
    pub fn write(&self, path: &Path) -> Result<(), ArtifactError> {
        files::write_text(path, &files::json_text(self)?)
    }

    /// Parses an artifact. The text of an error continues the name of the file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let finding: Self = serde_json::from_str(text).map_err(malformed_at)?;
        finding.counterexample.check().map_err(|invalid| {
            format!(": counterexample: {invalid}; use the build that wrote the artifact, or record it again")
        })?;
        Ok(finding)
    }
}
