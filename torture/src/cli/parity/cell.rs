//! One cell of the parity table: a scenario or mutant, run either in the simulator or on real processes.

use std::path::PathBuf;
use std::time::Duration;

use eraft_base::mutants::MutantId;
use eraft_sim::fuzz::{Line, Source};
use eraft_sim_pure::outcome::{Verdict, Violation};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::timeout;

use super::super::kept::{self, Made};
use super::super::run::Job;
use super::super::{Failure, program};
use super::Arguments;
use crate::cluster::process::eraft;

/// Seeds that the simulator gets for a planted bug.
const SIM_SEEDS: &str = "0..500";

/// Where something is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum World {
    Simulated,
    Real,
}

impl World {
    fn word(self) -> &'static str {
        match self {
            World::Simulated => "simulated",
            World::Real => "real",
        }
    }
}

/// What is run.
pub(super) struct Cell<'a> {
    pub(super) source: &'a Source,
    /// The planted bug that is looked for.
    pub(super) mutant: Option<MutantId>,
    pub(super) world: World,
}

/// What came of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Seen {
    /// The verdict; `None` if the run itself went wrong.
    pub(super) verdict: Option<Verdict>,
    /// The same in the words of the table.
    pub(super) words: String,
    /// What real processes did not get of the scenario.
    pub(super) missing: Vec<String>,
}

fn with_oracle(words: String, violation: Option<&Violation>) -> String {
    violation.map_or(words.clone(), |found| format!("{words}: {}", found.oracle))
}

impl Cell<'_> {
    /// Its name, for people.
    pub(super) fn name(&self) -> String {
        let what = self.mutant.map_or_else(|| self.source.file.clone(), |id| id.to_string());
        format!("{what}, {}", self.world.word())
    }

    /// Returns the result that is kept in the folder of `table`, or else runs the cell and keeps its result. The flag is true
    /// for a result that was kept before.
    pub(super) async fn seen(&self, table: &Arguments) -> Result<(Seen, bool), Failure> {
        let minutes = if self.mutant.is_some() { table.minutes } else { 0 };
        let made = Made::by(&self.program(table)?, self.source, table.seed, minutes)?;
        let file = kept::file(&table.keep, &self.name());
        if let Some(seen) = kept::read(&file, &made) {
            return Ok((seen, true));
        }
        let seen = self.run(table).await;
        if seen.verdict.is_some() {
            kept::write(&file, &made, &seen)?;
        }
        Ok((seen, false))
    }

    fn program(&self, table: &Arguments) -> Result<PathBuf, Failure> {
        match self.world {
            World::Simulated => Ok(table.sim.clone()),
            World::Real => program(table.eraft.as_deref(), self.mutant),
        }
    }

    async fn run(&self, table: &Arguments) -> Seen {
        let more = if self.mutant.is_some() { table.minutes } else { 0 };
        let most = Duration::from_secs(60 * (table.limit + more));
        let running = async {
            match self.world {
                World::Simulated => self.simulate(table).await,
                World::Real => self.really(table).await,
            }
        };
        let went_wrong = |words| Seen { verdict: None, words, missing: Vec::new() };
        match timeout(most, running).await {
            Ok(Ok(seen)) => seen,
            Ok(Err(failure)) => went_wrong(format!("error: {}", failure.message)),
            Err(_) => went_wrong(format!("did not finish within {} min", most.as_secs() / 60)),
        }
    }

    async fn simulate(&self, table: &Arguments) -> Result<Seen, Failure> {
        let internal = |error: std::io::Error| Failure::internal(error.to_string());
        let out = tempfile::tempdir().map_err(internal)?;
        let mut command = Command::from(eraft(&table.sim));
        match &self.mutant {
            None => command.args(["run", &self.source.file, "--seed", &table.seed.to_string()]),
            Some(id) => command
                .args(["fuzz", &self.source.file, "--seeds", SIM_SEEDS])
                .args(["--mutant", &id.to_string()]),
        };
        command.arg("--out").arg(out.path()).args(["-o", "json"]).kill_on_drop(true);
        let output = command.output().await.map_err(internal)?;
        let text = String::from_utf8_lossy(&output.stdout);
        let lines: Vec<Line> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let Some(first) = lines.first() else {
            let said = String::from_utf8_lossy(&output.stderr);
            let said = said.lines().last().unwrap_or("nothing");
            return Err(Failure::internal(format!("the simulator failed: {said} ({})", output.status)));
        };
        let (verdict, words) = match self.mutant {
            None => (first.verdict, with_oracle(first.verdict.word().to_owned(), first.violation.as_ref())),
            Some(_) => match lines.iter().find(|line| line.verdict == Verdict::Fail) {
                Some(line) => {
                    let words = format!("after {} seeds", line.seed + 1);
                    (Verdict::Fail, with_oracle(words, line.violation.as_ref()))
                }
                None => (Verdict::Pass, format!("not found in {} seeds", lines.len())),
            },
        };
        Ok(Seen { verdict: Some(verdict), words, missing: Vec::new() })
    }

    async fn really(&self, table: &Arguments) -> Result<Seen, Failure> {
        let job = Job {
            source: self.source.clone(),
            seed: table.seed,
            time: self.mutant.map(|_| Duration::from_secs(60 * table.minutes)),
            patience: table.patience,
            eraft: self.program(table)?,
            mutant: self.mutant,
            only: Vec::new(),
            has_deletions: false,
        };
        let mut arena = job.arena()?;
        let (summary, _) = job.run(&mut arena).await?;
        let words = match (self.mutant, summary.verdict) {
            (None, verdict) => verdict.word().to_owned(),
            (Some(_), Verdict::Fail) => format!("after {:.0} s", summary.wall_seconds),
            (Some(_), _) => format!("not found in {:.0} s", summary.wall_seconds),
        };
        let missing = summary.not_delivered.iter();
        Ok(Seen {
            verdict: Some(summary.verdict),
            words: with_oracle(words, summary.violation.as_ref()),
            missing: missing
                .map(|missing| missing.split(" (").next().unwrap_or(missing).to_owned())
                .collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::Parser as _;
    use eraft_sim_plan::scenario::Scenario;

    use super::*;

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        table: Arguments,
    }

    /// A stand-in for the simulator: it notes each call, and says what one run of it would.
    const SIM: &str = r#"#!/bin/sh
echo called >>"$0.calls"
echo '{"scenario":"s","seed":0,"digest":"0000000000000001","verdict":"pass","sim_seconds":1,"wall_seconds":1,"operations":1,"faults":{},"violation":null,"artifact":null,"leader_after_ms":null}'
"#;

    #[tokio::test]
    async fn a_cell_is_run_once_and_again_only_if_something_has_changed() {
        let home = tempfile::tempdir().unwrap();
        let (sim, keep) = (home.path().join("sim"), home.path().join("keep"));
        crate::cli::executable::write_script(&sim, SIM);
        let words = ["parity", "--sim", sim.to_str().unwrap(), "--keep", keep.to_str().unwrap()];
        let mut table = Cli::parse_from(words).table;
        let source = Source {
            file: "s.toml".to_owned(),
            text: String::new(),
            scenario: Scenario::parse("s.toml", "").unwrap(),
        };
        let cell = Cell { source: &source, mutant: None, world: World::Simulated };
        for (seed, is_kept, calls) in [(0, false, 1), (0, true, 1), (1, false, 2)] {
            table.seed = seed;
            let (seen, was_kept) = cell.seen(&table).await.unwrap();
            assert_eq!((seen.verdict, &*seen.words, was_kept), (Some(Verdict::Pass), "pass", is_kept));
            let called = fs::read_to_string(home.path().join("sim.calls")).unwrap();
            assert_eq!(called.lines().count(), calls);
        }
    }
}
