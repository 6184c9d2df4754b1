//! Runs the random schedulers as layers of the default campaign.
//!
//! A schedule takes milliseconds, so one seed of the campaign stands for a batch of a scheduler's own seeds.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use eraft::mutants::{MutantId, Mutants};
use eraft_sim_plan::invocation::program;
use eraft_sim_pure::counterexample::Counterexample;
use eraft_sim_pure::scope::Scope;
use eraft_sim_pure::transactions;
use eraft_testbed_core::campaign::DETERMINISM;
use xxhash_rust::xxh3::xxh3_64;

use super::{Campaign, Finished, Line, Run};
use crate::artifact::finding::Finding;
use crate::core::{self, CoreViolation, Options};
use crate::outcome::{Verdict, Violation};
use crate::runner::{self, RunError};
use crate::shards;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Scheduler {
    Raft,
    Shard,
    Transactions,
}

/// The result of a batch, which ends at its first violation.
#[derive(Debug, PartialEq)]
struct Batch {
    /// The events that the summary shows, by name.
    counts: [(&'static str, u64); 3],
    violation: Option<CoreViolation>,
}

impl Scheduler {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft_scheduler",
            Self::Shard => "shard_scheduler",
            Self::Transactions => "txn_scheduler",
        }
    }

    /// The directory of the tested code, which stands for the scenario file in a result.
    fn directory(self) -> &'static str {
        match self {
            Self::Raft => "src/raft",
            Self::Shard => "src/machine",
            Self::Transactions => "src/machine/src/txn",
        }
    }

    /// Whether `line` is the result of a batch. The run's `judged` then has the batch's counts.
    pub(crate) fn has_produced(line: &Line) -> bool {
        [Self::Raft, Self::Shard, Self::Transactions]
            .iter()
            .any(|scheduler| scheduler.directory() == line.scenario_file)
    }

    fn batch(self, seed: u64, mutants: Mutants, scope: Scope) -> Batch {
        let options = |seeds_max| Options {
            seed: seed.wrapping_mul(seeds_max),
            seeds_max,
            mutants,
            ..Options::default()
        };
        match self {
            Self::Raft => {
                let report = core::run_within(&options(20), scope);
                let counts = [
                    ("schedules", report.seeds),
                    ("elections", report.elections),
                    ("commits", report.commits),
                ];
                Batch { counts, violation: report.violation }
            }
            Self::Transactions => {
                let (total, violation) = transactions::run(&options(40), scope);
                let counts = [
                    ("schedules", total.schedules),
                    ("entries", total.entries),
                    ("prepares", total.prepares),
                ];
                Batch { counts, violation }
            }
            Self::Shard => {
                let report = shards::run_within(&options(5), scope);
                let counts = [
                    ("schedules", report.seeds),
                    ("migrations", report.counts["arrived"]),
                    ("configs", report.counts["configs"]),
                ];
                Batch { counts, violation: report.violation }
            }
        }
    }

    /// Runs the batch of one seed of the campaign.
    pub(super) fn run(self, campaign: &Campaign, seed: u64, scope: Scope) -> Result<Finished, RunError> {
        let mutant = campaign.mutant.clone();
        let id = mutant.as_deref().map(str::parse::<MutantId>).transpose();
        let mutants =
            id.map_err(|error| RunError::Internal(error.to_string()))?.map(Mutants::with).unwrap_or_default();
        let run_batch = || runner::in_thread(seed, || Ok(self.batch(seed, mutants, scope)));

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
            scenario: self.name().to_owned(),
            scenario_file: self.directory().to_owned(),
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
        let judged = batch.counts.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect();
        Ok(Box::new(move |out: &Path| {
            if let Some(found) = batch.violation {
                let counterexample = match self {
                    Self::Raft => Counterexample::of_raft_seed(found.seed, mutants, scope),
                    Self::Shard => Counterexample::of_shard_seed(found.seed, mutants, scope),
                    Self::Transactions => Counterexample::of_transaction_seed(found.seed, mutants),
                };
                match Finding::save(counterexample, Some(found.seed), mutant, mutants, out) {
                    Ok((path, _)) => line.artifact = Some(path),
                    Err(why) => line.artifact_error = Some(why),
                }
            }
            Run { judged, same_twice, ..Run::from(line) }
        }))
    }
}
