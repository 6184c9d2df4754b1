//! The artifact of a violation that a pure scheduler or the model checker found.

use std::path::{Path, PathBuf};

use eraft::mutants::Mutants;
use eraft_sim_pure::counterexample::{Counterexample, Replay};
use eraft_sim_pure::diagnosis::Diagnosis;
use serde::{Deserialize, Serialize};

use super::{ARTIFACT_FORMAT, Artifact, ArtifactError, Head, Versions, file_word, malformed_at};
use crate::digest::hex;
use crate::outcome::Violation;

/// A counterexample with the violation that it causes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Finding {
    /// [`ARTIFACT_FORMAT`].
    pub format: u32,
    pub versions: Versions,
    /// The seed that found the violation. Models have no seeds.
    pub seed: Option<u64>,
    pub mutant: Option<String>,
    pub violation: Violation,
    #[serde(default)]
    pub diagnosis: Diagnosis,
    /// The digest of the replay.
    #[serde(with = "hex")]
    pub digest: u64,
    /// The number of steps before the first shrinking, if the counterexample was shrunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrunk_from: Option<usize>,
    pub counterexample: Counterexample,
}

/// An artifact of either kind.
pub(crate) enum AnyArtifact {
    Cluster(Box<Artifact>),
    Finding(Box<Finding>),
}

impl AnyArtifact {
    pub fn read(path: &Path) -> Result<Self, ArtifactError> {
        super::read_with(path, |text| match Head::parse(text)?.counterexample {
            Some(_) => Finding::parse(text).map(Box::new).map(Self::Finding),
            None => Artifact::parse(text).map(Box::new).map(Self::Cluster),
        })
    }
}

impl Finding {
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
            violation: replay.violation.clone()?,
            diagnosis: super::diagnosed::of_replay(&replay)?,
            digest: replay.digest(),
            shrunk_from: None,
            counterexample,
        };
        Some((finding, replay))
    }

    /// Writes the artifact of `counterexample` into `directory`. Returns its path, or the reason why there is none.
    pub fn save(
        counterexample: Counterexample,
        seed: Option<u64>,
        mutant: Option<String>,
        mutants: Mutants,
        directory: &Path,
    ) -> Result<PathBuf, String> {
        let (finding, _) = Self::new(counterexample, seed, mutant, mutants)
            .ok_or("the recorded steps do not reproduce the violation; rerun this command instead")?;
        finding.write_into(directory).map_err(|error| error.to_string())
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
        super::create_directory(directory)?;
        self.write(&path)?;
        Ok(path)
    }

    pub fn write(&self, path: &Path) -> Result<(), ArtifactError> {
        super::write_text(path, &super::json_text(self)?)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let finding: Self = serde_json::from_str(text).map_err(malformed_at)?;
        finding.counterexample.check().map_err(|invalid| {
            format!(": counterexample: {invalid}; use the build that wrote the artifact, or record it again")
        })?;
        Ok(finding)
    }
}
