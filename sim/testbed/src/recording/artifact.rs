//! The file of a failed run. It contains the plan as well as the seed, so it still describes the same faults and operations
//! after the test's settings have changed.

use std::collections::BTreeSet;
use std::path::Path;

use eraft_testbed_core::Case;
use eraft_testbed_core::files::{self, ArtifactError};
use eraft_testbed_core::verdict::Violation;
use serde::{Deserialize, Serialize};

use crate::plan::Plan;
use crate::recording::environment::Environment;
use crate::recording::outcome::{Events, Outcome};
use crate::secrets;
use crate::stored;

const FORMAT: &str = "eraft-testbed 1";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Artifact {
    format: String,
    /// The release of the testbed that has recorded the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The name of the test.
    pub test: String,
    /// The seed that found the violation. Shrinking may change the seed of the case.
    pub found_by: u64,
    pub violation: Option<Violation>,
    pub case: Case<Plan>,
    pub events: Events,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<Environment>,
    /// The names of the variables that the run has used. A replay reads their values again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub variables: BTreeSet<String>,
}

impl Artifact {
    pub fn new(test: &str, found_by: u64, case: &Case<Plan>, outcome: &Outcome) -> Self {
        let (violation, events) = (outcome.violation.clone(), outcome.events.clone());
        Self {
            format: FORMAT.to_owned(),
            release: Some(stored::RELEASE.to_owned()),
            test: test.to_owned(),
            found_by,
            violation,
            case: case.clone(),
            events,
            environment: Environment::of(&outcome.files),
            variables: secrets::names(),
        }
    }

    /// A name such as `paxos-17-agreement.json`.
    pub fn file_name(&self) -> String {
        let oracle = self.violation.as_ref().map_or("pass", |violation| &violation.oracle);
        // A test of programs has the path of its file as its name.
        let test = self.test.strip_suffix(".toml").unwrap_or(&self.test);
        files::file_word(&format!("{test}-{}-{oracle}", self.found_by)) + ".json"
    }

    pub fn write(&self, path: &Path) -> Result<(), ArtifactError> {
        path.parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .map_or(Ok(()), files::create_directory)?;
        files::write_text(path, &files::json_text(self)?)
    }

    pub fn read(path: &Path) -> Result<Self, ArtifactError> {
        let text = files::read_text(path)
            .map_err(|error| ArtifactError::Io(format!("{}: {error}", path.display())))?;
        Self::parse(&text).map_err(|why| ArtifactError::Malformed(format!("{}{why}", path.display())))
    }

    fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Head {
            format: serde_json::Value,
        }
        let Head { format } = serde_json::from_slice(text.as_bytes()).map_err(files::malformed_at)?;
        if format != FORMAT {
            return Err(format!(
                ": the format is {format}, not \"{FORMAT}\"; use the program that wrote the file"
            ));
        }
        let mut artifact: Self = serde_json::from_slice(text.as_bytes()).map_err(files::malformed_at)?;
        if artifact.release.is_none() {
            let fields = serde_json::from_slice(text.as_bytes()).map_err(files::malformed_at)?;
            artifact.release = stored::release_of(&fields).map(str::to_owned);
        }
        Ok(artifact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::description::config::Config;
    use crate::execution::faults::Faults;
    use crate::generation::swarm;
    use crate::recording::story;
    use crate::rng::Rng;

    #[test]
    fn artifact_with_random_edits_is_rejected_or_usable() {
        let config = Config::example();
        let case = Case { seed: 3, plan: swarm::plan(&config, |_, id| Some(id.into()), 3) };
        let artifact = Artifact::new("test", 3, &case, &Outcome::default());
        let text = serde_json::to_string(&artifact).unwrap();
        assert_eq!(Artifact::parse(&text), Ok(artifact));
        let (mut rng, mut accepted) = (Rng::new(1, "edits"), 0);
        for _ in 0..2_000 {
            let at = rng.below(text.len() as u64) as usize;
            let edited =
                [&text[..at], rng.pick(&["", "0", "-", "99999999999999999", "\"", "é"]), &text[at + 1..]]
                    .concat();
            let plan = Artifact::parse(&edited).map(|artifact| artifact.case.plan);
            if let Some(plan) = plan.ok().filter(|plan| plan.validate().is_ok()) {
                Faults::new(&config, &plan, 3).schedule(0);
                assert!(!story::of(&plan, &Outcome::default()).is_empty());
                accepted += 1;
            }
        }
        assert!((50..1_500).contains(&accepted), "{accepted}");
    }
}
