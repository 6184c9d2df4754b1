//! `replay --seeds` and `replay --check-fix`, which run an artifact's plan under many seeds.

use std::io::Write;
use std::ops::Range;
use std::path::Path;

use clap::Args;
use eraft_sim_schedulers::recurrence::{Report, Search, parse_seeds};

use super::Failure;
use super::output::{self, Output};
use super::records::Records;
use super::until::Until;
use crate::artifact::Artifact;
use crate::artifact::any::AnyArtifact;
use crate::fuzz::replay_command;
use crate::recurrence::{self, FIX_MOMENTS};
use crate::runner::{RunOptions, Simulate};

/// The seeds of `--check-fix` without `--seeds`.
const CLUSTER_SEEDS: Range<u64> = 0..200;

#[derive(Debug, Args)]
#[command(next_help_heading = "Other seeds")]
pub(super) struct Options {
    /// Test whether the bug is still there: run the recorded seed, and then others until the failure recurs.
    #[arg(long, conflicts_with_all = ["until", "from", "trace", "history"])]
    check_fix: bool,
    /// Run the plan under these seeds, such as 0..100, and count the failures.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, conflicts_with = "until")]
    seeds: Option<Range<u64>>,
    /// Repeat the recorded run up to this simulated time, and only then change the seed. Takes a list, such as 0s,1s,1.5s.
    #[arg(long, value_name = "TIME", value_parser = parse_millis, value_delimiter = ',', requires = "seeds")]
    from: Vec<u64>,
    /// Number of parallel runs [default: the number of CPUs].
    #[arg(short, long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
}

/// Reads a time, and returns it in milliseconds.
pub(super) fn parse_millis(text: &str) -> Result<u64, String> {
    Until::parse(text).map(Until::millis)
}

impl Options {
    pub(super) fn is_requested(&self) -> bool {
        self.check_fix || self.seeds.is_some()
    }

    /// `artifact` comes from `path`, and `changes` are the options that have changed it.
    pub(super) fn execute(
        &self,
        (path, artifact, changes): (&Path, Result<AnyArtifact, Failure>, &str),
        records: &Records,
        simulate: Simulate,
        output: Output,
        out: &mut impl Write,
    ) -> Result<u8, Failure> {
        let search = Search {
            checks_fix: self.check_fix,
            seeds: self.seeds.clone(),
            jobs: super::jobs(self.jobs),
            stop: Default::default(),
        };
        super::end_on_interrupt(&search.stop)?;
        let report = artifact.and_then(|artifact| match artifact {
            AnyArtifact::Cluster(artifact) => self.run_cluster(&search, path, &artifact, records, simulate),
            AnyArtifact::Steps(_) if !self.from.is_empty() || records.is_requested() => {
                Err(Failure::usage(format!(
                    "{}: --from, --trace and --history apply only to simulated clusters; omit them",
                    path.display()
                )))
            }
            AnyArtifact::Steps(artifact) => search.run_steps(path, &artifact),
        });
        let report = report.map_err(|failure| search.with_exit_code(failure))?;
        match output {
            Output::Json => output::json(out, &report)?,
            Output::Table | Output::Plain => {
                output::facts(out, &report.facts(&(replay_command(path) + changes), &self.from))?
            }
        }
        Ok(report.bug.exit_code())
    }

    fn run_cluster(
        &self,
        search: &Search,
        path: &Path,
        artifact: &Artifact,
        records: &Records,
        simulate: Simulate,
    ) -> Result<Report, Failure> {
        let request = super::request_of(path, artifact)?;
        check_moments(&self.from, artifact)?;
        let moments: Vec<Option<u64>> = match &self.from[..] {
            [] if self.check_fix => FIX_MOMENTS.into(),
            [] => vec![None],
            moments => moments.iter().copied().map(Some).collect(),
        };
        let variants = recurrence::variants(self.seeds.clone().unwrap_or(CLUSTER_SEEDS), &moments);
        if records.is_requested() && variants.len() > 1 {
            return Err(Failure::usage(
                "--trace and --history record a single run; pass one seed, such as --seeds 7, and at most one time",
            ));
        }
        records.check(path)?;
        let options = RunOptions { trace: records.trace.clone(), ..RunOptions::default() };
        let obstacles = artifact.obstacle.iter().cloned().chain(artifact.foreign());
        search.run_cluster(variants, obstacles.collect(), |variant| {
            let outcome = recurrence::run(simulate, &request, variant, &options)?;
            records.write_history(&outcome)?;
            Ok(recurrence::trial(artifact, variant, &outcome))
        })
    }
}

/// Refuses a moment after the end of the recorded run, at which a new seed would change nothing.
pub(super) fn check_moments(moments_ms: &[u64], artifact: &Artifact) -> Result<(), Failure> {
    let end = artifact.sim_seconds;
    match moments_ms.iter().find(|ms| **ms as f64 > (end * 1_000.0).ceil()) {
        Some(ms) => Err(Failure::usage(format!(
            "--from {ms}ms: the recorded run ends at {end:.3} s; choose an earlier time"
        ))),
        None => Ok(()),
    }
}
