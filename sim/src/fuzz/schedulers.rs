//! Runs the random schedulers as layers of the default campaign.
//!
//! A schedule takes milliseconds, so one seed of the campaign stands for a batch of a scheduler's own seeds.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use eraft_base::mutants::{MutantId, Mutants};
use eraft_sim_pure::core::Options;
use eraft_sim_pure::counterexample::Counterexample;
use eraft_sim_pure::invocation::program;
use eraft_sim_pure::outcome::{Verdict, Violation};
use eraft_sim_pure::scheduler::Scheduler;
use eraft_sim_pure::scope::Scope;
use eraft_testbed_core::campaign::DETERMINISM;
use xxhash_rust::xxh3::xxh3_64;

use super::{Campaign, Findings, Finished, Line, Run};
use crate::artifact::any::StepArtifact;
use crate::runner::{self, RunError};

/// A scheduler as a layer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Batches {
    scheduler: Scheduler,
    /// The name in results.
    pub(super) name: &'static str,
    /// The directory of the tested code, which stands for the scenario file in a result.
    directory: &'static str,
    /// The schedules in one batch.
    size: u64,
}

impl Batches {
    /// The names of a batch's counts of all schedules, and of those that a skipped oracle has ended.
    pub(crate) const SCHEDULES: &str = "schedules";
    pub(crate) const ENDED_EARLY: &str = "ended early";

    pub(super) const RAFT: Self =
        Self { scheduler: Scheduler::Raft, name: "raft_scheduler", directory: "src/raft", size: 20 };
    pub(super) const SHARD: Self =
        Self { scheduler: Scheduler::Shard, name: "shard_scheduler", directory: "src/machine", size: 5 };
    pub(super) const TRANSACTIONS: Self = Self {
        scheduler: Scheduler::Transactions,
        name: "txn_scheduler",
        directory: "src/machine/src/txn",
        size: 40,
    };

    /// Whether `line` is the result of a batch. The run's `judged` then has the batch's counts.
    pub(crate) fn has_produced(line: &Line) -> bool {
        [Self::RAFT, Self::SHARD, Self::TRANSACTIONS]
            .iter()
            .any(|layer| layer.directory == line.scenario_file)
    }

    /// Runs the batch of one seed of the campaign.
    pub(super) fn run(self, campaign: &Campaign, seed: u64, scope: Scope) -> Result<Finished, RunError> {
        let mutant = campaign.mutant.clone();
        let id = mutant.as_deref().map(str::parse::<MutantId>).transpose();
        let mutants =
            id.map_err(|error| RunError::Internal(error.to_string()))?.map(Mutants::with).unwrap_or_default();
        let options = Options {
            seed: seed.wrapping_mul(self.size),
            seeds_max: self.size,
            mutants,
            ..Options::default()
        };
        let run_batch = || runner::in_thread(seed, || Ok(self.scheduler.search(&options, scope)));

        let begun = Instant::now();
        let batch = run_batch()?;
        let wall_seconds = begun.elapsed().as_secs_f64();
        let same_twice = if campaign.runs_twice(seed) { Some(run_batch()? == batch) } else { None };

        // With another --out, the command does not replace the results of this campaign.
        let mut again = format!("{} fuzz --seeds {seed} --out artifacts/seed-{seed}", program());
        again.extend(mutant.iter().map(|id| format!(" --mutant {id}")));
        again += &scope.flags();
        let mut violation = batch.violation.as_ref().map(|found| found.violation.clone());
        if same_twice == Some(false) {
            violation
                .get_or_insert(Violation::new(DETERMINISM, format!("seed {seed} run twice has two results")));
            again += " --check-determinism 100";
        }
        let mut line = Line {
            scenario: self.name.to_owned(),
            scenario_file: self.directory.to_owned(),
            seed,
            digest: xxh3_64(format!("{batch:?}").as_bytes()),
            verdict: if violation.is_some() { Verdict::Fail } else { Verdict::Pass },
            sim_seconds: 0.0,
            wall_seconds,
            operations: 0,
            faults: BTreeMap::new(),
            buggify: BTreeMap::new(),
            migrations: 0,
            again: violation.is_some().then_some(again),
            violation,
            not_shown: None,
            artifact: None,
            artifact_error: None,
            leader_after_ms: None,
        };
        let ended_early = (batch.ended_early > 0).then_some((Self::ENDED_EARLY, batch.ended_early));
        let counts = [(Self::SCHEDULES, batch.schedules)].into_iter().chain(ended_early).chain(batch.counts);
        let judged = counts.map(|(name, count)| (name.to_owned(), count)).collect();
        Ok(Box::new(move |findings: &Findings, out: &Path| {
            if let Some(found) = batch.violation.filter(|_| findings.wants_artifact(&line)) {
                let counterexample = Counterexample::of_seed(self.scheduler, found.seed, mutants, scope);
                match StepArtifact::save(counterexample, Some(found.seed), mutant, mutants, out) {
                    Ok((path, _)) => line.artifact = Some(path),
                    Err(why) => line.artifact_error = Some(why),
                }
            }
            Run { judged, same_twice, ..Run::from(line) }
        }))
    }
}
