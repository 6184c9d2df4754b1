//! The options of `replay` that change an artifact's run, or write its plan as a scenario.

use std::path::{Path, PathBuf};

use clap::Args;
use eraft_sim_plan::scenario::Exported;
use eraft_sim_schedulers::checks::Premises;
use eraft_testbed_core::files::{create_directory, write_text};
use xxhash_rust::xxh3::xxh3_64;

use super::Failure;
use super::output::{self, Stream};
use super::overrides::Overrides;
use crate::artifact::any::{AnyArtifact, StepArtifact};

/// The value of `--mutant` that stands for the correct code.
const NO_MUTANT: &str = "none";

#[derive(Debug, Args)]
#[command(next_help_heading = "Experiments")]
pub(super) struct Experiment {
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    premises: Premises,
    /// Enable this mutant instead of the artifact's, or `none`.
    #[arg(long, value_name = "ID")]
    mutant: Option<String>,
    /// Write the plan as a scenario for `run`, `fuzz` and `sweep`, instead of running it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["until", "check_fix", "seeds", "trace", "history", "mutant"])]
    pub scenario: Option<PathBuf>,
    /// Directory for the artifact if a changed run fails.
    #[arg(long, value_name = "DIR", default_value = "artifacts", env = "ERAFT_OUT")]
    pub out: PathBuf,
}

impl Experiment {
    /// Whether the run is another one than the artifact has recorded.
    pub fn changes_run(&self) -> bool {
        !self.flags().is_empty()
    }

    /// The options that change the run, for the end of a command line.
    pub fn flags(&self) -> String {
        let words = self.overrides.words().chain(self.mutant.iter().map(|id| format!("--mutant {id}")));
        words.map(|word| format!(" {word}")).collect::<String>() + &self.premises.scope().flags()
    }

    /// Keeps the artifact of the changed run from replacing the original, or that of another experiment.
    fn suffix(&self) -> String {
        format!("_changed_{:04x}", xxh3_64(self.flags().as_bytes()) as u16)
    }

    /// Writes an artifact if the `changed` steps of the one at `path` fail.
    pub fn keep(&self, path: &Path, changed: &StepArtifact) -> Result<(), Failure> {
        let mutants = eraft_sim_schedulers::replay::mutants_of(path, changed)?;
        let steps = changed.counterexample.clone();
        let Some((artifact, _)) = StepArtifact::new(steps, changed.seed, changed.mutant.clone(), mutants)
        else {
            return Ok(());
        };
        let file = self.out.join(format!(
            "{}{}.json",
            path.file_stem().unwrap_or_default().display(),
            self.suffix()
        ));
        create_directory(&self.out)?;
        artifact.write(&file)?;
        output::line(
            &mut Stream(std::io::stderr()),
            format!("eraft-sim: the changed run's artifact is {}", file.display()),
        )
    }

    /// Reads the artifact at `path`, and makes the changes. Its verdict stays the recorded one.
    pub fn read(&self, path: &Path) -> Result<AnyArtifact, Failure> {
        let refused = |why: String| Failure::usage(format!("{}: {why}", path.display()));
        let mutant = self.mutant.clone().map(|id| Some(id).filter(|id| id != NO_MUTANT));
        super::check_mutant(mutant.clone().flatten().as_deref())?;
        let (mut any, scope) = (AnyArtifact::read(path)?, self.premises.scope());
        match &mut any {
            AnyArtifact::Steps(_) if !self.overrides.set.is_empty() || self.scenario.is_some() => {
                return Err(refused(
                    "--set and --scenario apply only to simulated clusters; omit them".to_owned(),
                ));
            }
            AnyArtifact::Steps(artifact) if artifact.seed.is_none() && !scope.skipped().is_empty() => {
                return Err(refused("--skip does not apply to a model; omit it".to_owned()));
            }
            AnyArtifact::Steps(artifact) => {
                artifact.mutant = mutant.unwrap_or(artifact.mutant.take());
                artifact.restrict(scope);
            }
            AnyArtifact::Cluster(artifact) => {
                artifact.mutant = mutant.unwrap_or(artifact.mutant.take());
                let recorded = artifact.plan.configuration.checks.clone();
                if !self.overrides.set.is_empty() {
                    let exported =
                        Exported::new(&artifact.plan, &artifact.scenario_file, &artifact.scenario_text);
                    let changed =
                        exported.and_then(|it| it.change(&artifact.plan, &self.overrides.set, artifact.seed));
                    (artifact.plan, artifact.scenario_text) = changed.map_err(refused)?;
                    let faults = &artifact.plan.faults;
                    artifact.hits.retain(|hit| faults.iter().any(|fault| fault.id == hit.fault));
                }
                if self.changes_run() && self.scenario.is_none() {
                    artifact.scenario += &self.suffix();
                }
                artifact.scope = artifact.scope.and(scope);
                artifact.plan.configuration.checks.retain(|id| scope.includes(id));
                let skips =
                    |oracle: &str| recorded.iter().any(|id| id == oracle) && !artifact.plan.checks(oracle);
                artifact.obstacle =
                    artifact.violation.as_ref().and_then(|violation| violation.obstacle(skips));
            }
        }
        Ok(any)
    }
}

/// Writes the plan of the `artifact` at `path` to `file`.
pub(super) fn write_scenario(
    artifact: &crate::artifact::Artifact,
    path: &Path,
    file: &Path,
) -> Result<(), Failure> {
    if file.exists() {
        return Err(Failure::usage(format!(
            "{}: the file exists; delete it, or choose another name",
            file.display()
        )));
    }
    let exported = Exported::new(&artifact.plan, &artifact.scenario_file, &artifact.scenario_text);
    let exported = exported.map_err(|why| Failure::usage(format!("{}: {why}", path.display())))?;
    Ok(write_text(file, &exported.text)?)
}
