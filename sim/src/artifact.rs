//! An artifact is a JSON file from which a failed run can be replayed on any machine.
//!
//! It contains the full plan as well as the seed, because the plan that a seed generates can change between commits.

#[cfg(madsim)]
pub(crate) mod any;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use eraft_base::untrusted::excerpt;
use eraft_sim_plan::scenario::{self, Model};
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::invocation::program;
use eraft_sim_pure::oracles::violation::optional_keys;
use eraft_sim_pure::outcome::{Hit, Outcome, Verdict, Violation};
use eraft_sim_pure::scope::Scope;
#[doc(inline)]
pub use eraft_sim_schedulers::versions::{ARTIFACT_FORMAT, Versions};
use eraft_testbed_core::digest::{Checkpoint, Trail, hex};
pub(crate) use eraft_testbed_core::files::file_word;
pub use eraft_testbed_core::files::{ArtifactError, shell_word};
use eraft_testbed_core::files::{create_directory, json_text, malformed_at, read_text, write_text};
use eraft_testbed_core::trace::Record;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::stored;

/// The maximum number of history lines in an artifact.
const HISTORY_LINES_MAX: usize = 400;

/// A run that did not pass, with everything that is needed to replay it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Artifact {
    /// [`ARTIFACT_FORMAT`].
    pub format: u32,
    /// Build information of the simulator.
    pub versions: Versions,
    /// The scenario's file name as the user gave it.
    pub scenario_file: String,
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's text.
    pub scenario_text: String,
    /// The oracles that `--no-premises` and `--skip` have left.
    #[serde(default)]
    pub scope: Scope,
    /// The seed.
    pub seed: u64,
    /// The seed that found the violation, if shrinking has replaced `seed` by another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_seed: Option<u64>,
    /// The active mutant, if any.
    pub mutant: Option<String>,
    /// The plan that was executed.
    pub plan: Plan,
    /// The verdict of the run.
    pub verdict: Verdict,
    /// The violation, if the run did not pass.
    #[serde(flatten, with = "optional_keys")]
    pub violation: Option<Violation>,
    /// The digest of all events.
    #[serde(with = "hex")]
    pub digest: u64,
    /// The number of events.
    pub records: u64,
    /// Intermediate digests.
    pub checkpoints: Vec<Checkpoint>,
    /// Two bytes of the digest after each event, which locate the first event at which a replay diverges.
    #[serde(default, skip_serializing_if = "Trail::is_empty")]
    pub trail: Trail,
    /// Simulated time, in seconds.
    pub sim_seconds: f64,
    /// The number of injected faults, by kind.
    pub faults: BTreeMap<String, u64>,
    /// When each fault fired, and the nodes or clients that it hit.
    #[serde(default)]
    pub hits: Vec<Hit>,
    /// The size of the plan before it was shrunk, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrunk_from: Option<Size>,
    /// The last lines of the clients' history.
    pub history_tail: Vec<String>,
    /// The last events.
    pub trace_tail: Vec<Record>,
    /// Plan settings in the file that this build does not recognize, with their values.
    #[serde(skip)]
    pub unknown: Vec<String>,
    /// One sentence for each kind of fault in the file that no longer exists, and that `plan` therefore lacks.
    #[serde(skip)]
    pub retired: Vec<String>,
    /// Why an experiment on it cannot find its violation again.
    #[serde(skip)]
    pub obstacle: Option<String>,
}

/// The size of a run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Size {
    /// The number of scheduled faults.
    pub faults: usize,
    /// The maximum number of operations and commands in all phases, including the final reads.
    pub operations: usize,
    /// The number of nodes in all groups.
    pub nodes: u64,
    /// The number of clients.
    pub clients: u64,
    /// Simulated time up to the verdict.
    pub sim_seconds: f64,
}

/// The inputs of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct RunRequest {
    /// The scenario's file name as the user gave it.
    pub scenario_file: String,
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's text.
    pub scenario_text: String,
    /// Whether the scenario is scripted: such a run has no random faults, and fails if a fault is not delivered.
    pub is_scripted: bool,
    /// Whether the seed has composed `scenario_text` from the file.
    pub is_composed: bool,
    /// The scenario's settings that are not part of the plan.
    pub model: Model,
    /// The oracles that `--no-premises` and `--skip` leave. The plan has no others.
    pub scope: Scope,
    /// The seed.
    pub seed: u64,
    /// The active mutant, if any.
    pub mutant: Option<String>,
    /// The plan to execute.
    pub plan: Plan,
}

impl RunRequest {
    /// Returns the command that reruns this seed from the scenario file.
    pub fn command(&self) -> String {
        let mutant = self.mutant.as_ref().map(|mutant| format!(" --mutant {mutant}")).unwrap_or_default();
        let scope = self.scope.flags();
        let overrides = scenario::Override::recorded_in(&self.scenario_text);
        let overrides: String = overrides.map(|it| format!(" --set {}", shell_word(it))).collect();
        format!(
            "{} run {} --seed {}{overrides}{mutant}{scope}",
            program(),
            shell_word(&self.scenario_file),
            self.seed
        )
    }
}

/// Returns the prefix of a scenario's artifact names: the scenario name, plus the file stem if it differs. Copies of a
/// scenario often keep the original name.
pub(crate) fn scenario_words(name: &str, file: &str) -> String {
    let stem = scenario::stem(file);
    // A name may include the file's directory, to differ from a file with the same stem elsewhere.
    let directory = Path::new(file).parent().and_then(Path::file_name).unwrap_or_default();
    let is_named_after_file = name == stem || name == format!("{}_{stem}", directory.display());
    if is_named_after_file { name.to_owned() } else { format!("{name}-{stem}") }
}

impl Artifact {
    /// Creates the artifact of a run.
    pub fn new(request: &RunRequest, outcome: &Outcome) -> Self {
        let history = String::from_utf8_lossy(&outcome.history);
        let lines: Vec<&str> = history.lines().collect();
        let tail = &lines[lines.len().saturating_sub(HISTORY_LINES_MAX)..];
        Self {
            format: ARTIFACT_FORMAT,
            versions: Versions::current(),
            scenario_file: request.scenario_file.clone(),
            scenario: request.scenario.clone(),
            scenario_text: request.scenario_text.clone(),
            scope: request.scope,
            seed: request.seed,
            original_seed: None,
            mutant: request.mutant.clone(),
            plan: request.plan.clone(),
            verdict: outcome.verdict,
            violation: outcome.violation.clone(),
            digest: outcome.digest,
            records: outcome.records,
            checkpoints: outcome.checkpoints.clone(),
            trail: outcome.trail.clone(),
            sim_seconds: outcome.sim_seconds,
            faults: outcome.faults.clone(),
            hits: outcome.hits.clone(),
            shrunk_from: None,
            history_tail: tail.iter().map(|line| (*line).to_owned()).collect(),
            trace_tail: outcome.trace_tail.clone(),
            unknown: Vec::new(),
            retired: Vec::new(),
            obstacle: None,
        }
    }

    /// Returns the request that replays this artifact.
    pub fn request(&self) -> Result<RunRequest, ArtifactError> {
        let (file, text) = (&self.scenario_file, &self.scenario_text);
        let malformed = |error| ArtifactError::Malformed(format!("embedded scenario: {error}"));
        Ok(RunRequest {
            scenario_file: self.scenario_file.clone(),
            scenario: self.scenario.clone(),
            scenario_text: self.scenario_text.clone(),
            is_scripted: scenario::is_scripted(file, text).map_err(malformed)?,
            is_composed: false,
            model: Model::of(file, text).map_err(malformed)?,
            scope: self.scope,
            seed: self.seed,
            mutant: self.mutant.clone(),
            plan: self.plan.clone(),
        })
    }

    /// Returns the seed that originally found the violation. Shrinking may have changed `seed`.
    pub fn found_by(&self) -> u64 {
        self.original_seed.unwrap_or(self.seed)
    }

    /// Describes the original seed, and the shrunk plan's seed if it differs.
    pub fn seed_in_words(&self) -> String {
        match self.original_seed {
            Some(original) => format!("{original}, shrunk plan run with seed {}", self.seed),
            None => self.seed.to_string(),
        }
    }

    /// Returns a descriptive file name, such as `kv-17-kv-no-dedup-kv-exactly-once.json`, or `kv-17-sim-liveness.json`
    /// without a mutant.
    pub fn file_name(&self) -> String {
        let oracle = self.violation.as_ref().map_or(self.verdict.word(), |violation| &violation.oracle);
        let parts = [
            Some(scenario_words(&self.scenario, &self.scenario_file)),
            Some(self.found_by().to_string()),
            self.mutant.clone(),
            self.scope.file_word(),
            Some(oracle.to_owned()),
        ];
        let name = parts.into_iter().flatten().collect::<Vec<_>>().join("-");
        file_word(&name) + ".json"
    }

    /// Writes the artifact into `directory` under [`Self::file_name`].
    pub fn write_into(&self, directory: &Path) -> Result<PathBuf, ArtifactError> {
        let path = directory.join(self.file_name());
        create_directory(directory)?;
        self.write(&path)?;
        Ok(path)
    }

    /// Writes the artifact to `path`.
    pub fn write(&self, path: &Path) -> Result<(), ArtifactError> {
        write_text(path, &self.text()?)
    }

    /// Serializes the artifact as JSON.
    pub fn text(&self) -> Result<String, ArtifactError> {
        json_text(self)
    }

    /// Reads an artifact.
    pub fn read(path: &Path) -> Result<Self, ArtifactError> {
        read_with(path, Self::parse)
    }

    fn parse(text: &str) -> Result<Self, String> {
        if Head::parse(text)?.counterexample.is_some() {
            return Err(
                ": this artifact comes from `cargo sim core` or `cargo sim model`, not from a simulated \
                        cluster; only `replay`, `shrink` and `explain` accept it"
                    .to_owned(),
            );
        }
        let (text, retired) = stored::without_retired_ids(text);
        let mut artifact = Self { retired, ..serde_json::from_str(&text).map_err(malformed_at)? };
        artifact.plan.configuration.check().map_err(|why| format!(": {why}"))?;
        scenario::check_repeats(&artifact.plan.steps).map_err(|why| format!(": steps: {why}"))?;
        let written: Value = serde_json::from_str(&text).map_err(malformed_at)?;
        if written.get("scope").is_none() {
            let checks = &artifact.plan.configuration.checks;
            artifact.scope = stored::scope_of(&artifact.scenario_file, &artifact.scenario_text, checks);
        }
        let understood = serde_json::to_value(&artifact.plan).map_err(malformed_at)?;
        ignored(&written["plan"], &understood, "", &mut artifact.unknown);
        Ok(artifact)
    }
}

/// The keys that determine how the rest of an artifact is read.
#[derive(Deserialize)]
struct Head {
    format: u32,
    /// Present in the artifacts of the pure schedulers and the model checker.
    counterexample: Option<IgnoredAny>,
}

impl Head {
    fn parse(text: &str) -> Result<Self, String> {
        if let Some(advice) = scenario::advice_for_history(text) {
            return Err(format!(": {advice}"));
        }
        let head: Self = serde_json::from_str(text).map_err(malformed_at)?;
        if head.format != ARTIFACT_FORMAT {
            let found = head.format;
            return Err(format!(
                ": format {found}, but this eraft-sim reads {ARTIFACT_FORMAT}; use the version that wrote it"
            ));
        }
        Ok(head)
    }
}

/// Reads the file at `path` and parses it. An error from `parse` is appended to the file's name.
fn read_with<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, ArtifactError> {
    let file = path.display();
    let text = read_text(path).map_err(|error| {
        let place = scenario::elsewhere(path).filter(|_| !path.exists());
        let place = place.map_or_else(String::new, |place| format!("; did you mean {}?", place.display()));
        ArtifactError::Io(format!("{file}: {error}{place}"))
    })?;
    parse(&text).map_err(|reason| {
        let is_scenario = path.extension().is_some_and(|extension| extension == "toml");
        let note = if is_scenario { "; to run a scenario, use `cargo sim run`" } else { "" };
        ArtifactError::Malformed(format!("{file}{reason}{note}"))
    })
}

/// Adds to `found` the settings that are in `written` but not in `understood`, which is the same plan as serialized by
/// this build. Empty values are skipped, because this build omits them.
fn ignored(written: &Value, understood: &Value, name: &str, found: &mut Vec<String>) {
    let says_nothing = |value: &Value| match value {
        Value::Null | Value::Bool(false) => true,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::Array(list) => list.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };
    match (written, understood) {
        (Value::Object(written), Value::Object(understood)) => {
            for (key, value) in written {
                // Use the scenario's key syntax, such as `cluster.nodes`.
                let name = match name {
                    "" | "configuration" => key.clone(),
                    name => format!("{name}.{key}"),
                };
                match understood.get(key) {
                    Some(known) => ignored(value, known, &name, found),
                    None if says_nothing(value) => {}
                    None => found.push(excerpt(&format!("{name} = {value}"))),
                }
            }
        }
        (Value::Array(written), Value::Array(understood)) => {
            for (place, (value, known)) in written.iter().zip(understood).enumerate() {
                ignored(value, known, &format!("{name}[{place}]"), found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::RunOptions;
    use crate::shrink::tests::{fake, request};

    fn artifact() -> Artifact {
        Artifact::new(&request(), &fake(&request(), &RunOptions::default()).unwrap())
    }

    /// Regression: `corpus add` overwrote a regression that had the same scenario, seed and oracle.
    #[test]
    fn other_findings_have_other_names() {
        let found = artifact();
        assert_eq!(found.file_name(), "fake-7-raft-monotonic.json");
        let planted = Artifact { mutant: Some("kv.no_dedup".to_owned()), ..found.clone() };
        assert_eq!(planted.file_name(), "fake-7-kv-no-dedup-raft-monotonic.json");
        let copied = Artifact { scenario_file: "mine/small one.toml".to_owned(), ..found.clone() };
        assert_eq!(copied.file_name(), "fake-small-one-7-raft-monotonic.json");
        let foreign = Artifact { scenario: "-- é.ü".to_owned(), ..found.clone() };
        assert_eq!(foreign.file_name(), "é-ü-fake-7-raft-monotonic.json");
        let shrunk = Artifact { original_seed: Some(3), ..found };
        assert_eq!(shrunk.file_name(), "fake-3-raft-monotonic.json");
    }

    #[test]
    fn an_artifact_outlives_the_rules_for_its_scenario() {
        for (text, is_scripted) in [("[weather]\nrain = 1\n", true), ("[random_faults]\nrain = 1\n", false)] {
            let old = Artifact { scenario_text: text.to_owned(), ..artifact() };
            assert_eq!(old.request().unwrap().is_scripted, is_scripted);
        }
        let damaged = Artifact { scenario_text: "[weather".to_owned(), ..artifact() };
        assert!(damaged.request().unwrap_err().to_string().starts_with("embedded scenario: fake.toml:1:"));
    }

    #[test]
    fn artifact_without_a_scope_gets_it_from_its_scenario_and_checks() {
        let scope = Scope::NO_PREMISES.skipping("kv.durability").unwrap();
        let mut old = artifact();
        old.plan.configuration.checks.retain(|id| scope.includes(id));
        old.scenario_text += "\n# --skip admin.runbook,kv.durability\n";
        assert_eq!(Artifact::parse(&old.text().unwrap()).unwrap().scope, Scope::ALL, "the key counts");
        let mut written = serde_json::to_value(&old).unwrap();
        written.as_object_mut().unwrap().remove("scope");
        assert_eq!(Artifact::parse(&written.to_string()).unwrap().scope, scope);
    }

    #[test]
    fn an_artifact_asks_for_no_more_than_a_scenario_may() {
        let mut found = artifact();
        // A shrunk plan has no final reads.
        found.plan.configuration.workload.keys = 0;
        assert!(Artifact::parse(&found.text().unwrap()).is_ok());
        found.plan.configuration.cluster.nodes = 1_000_000;
        let error = Artifact::parse(&found.text().unwrap()).unwrap_err();
        assert_eq!(error, ": cluster.nodes: 1000000 is not within 1 to 9");
    }

    #[test]
    fn settings_that_nobody_knows_are_named_and_those_that_say_nothing_are_not() {
        let understood = serde_json::json!({
            "configuration": {"cluster": {"nodes": 3}},
            "faults": [{"id": "a"}, {"id": "b"}],
        });
        let written = serde_json::json!({
            "configuration": {"cluster": {"nodes": 3, "nodez": 5, "quiet": 0}, "weather": {"rain": true}},
            "faults": [{"id": "a"}, {"id": "b", "colour": "red", "after": null}],
        });
        let mut found = Vec::new();
        ignored(&written, &understood, "", &mut found);
        found.sort();
        assert_eq!(found, ["cluster.nodez = 5", "faults[1].colour = \"red\"", "weather = {\"rain\":true}"]);
    }

    #[test]
    fn artifact_read_rejects_an_oversized_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(eraft_testbed_core::files::FILE_BYTES_MAX as u64 + 1).unwrap();
        let error = Artifact::read(file.path()).unwrap_err().to_string();
        assert!(error.ends_with("size limit of 1 GiB"), "{error}");
    }

    #[test]
    fn artifact_parse_rejects_an_endless_repeat() {
        let mut found = artifact();
        found.plan.steps = vec![scenario::Step::Repeat { times: u64::MAX, steps: Vec::new() }];
        assert!(
            Artifact::parse(&found.text().unwrap()).unwrap_err().starts_with(": steps: `repeat` would run")
        );
    }
}
