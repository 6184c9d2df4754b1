//! `replay --seeds` and `replay --check-fix`, which run an artifact's plan under many seeds.

use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use clap::Args;
use eraft_testbed_core::seeds::Seeds;
use serde::Serialize;

use super::Failure;
use super::output::{self, Output};
use super::records::Records;
use super::until::Until;
use crate::artifact::Artifact;
use crate::artifact::finding::{AnyArtifact, Finding};
use crate::fuzz::replay_command;
use crate::parallel;
use crate::plural::count;
use crate::recurrence::{Conclusion, Ending, Trial, Variant};
use crate::runner::{RunOptions, Simulate};

/// The seeds of `--check-fix` without `--seeds`. A scheduler's seeds are cheap, and share nothing with the recorded steps.
const CLUSTER_SEEDS: Range<u64> = 0..200;
const SCHEDULER_SEEDS: Range<u64> = 0..1_000;
/// The results of all seeds are kept in memory.
const SEEDS_MAX: u64 = 1_000_000;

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

/// Reads a range of seeds that has an end.
pub(super) fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let Seeds { first, end, .. } = text.parse::<Seeds>().map_err(|error| error.to_string())?;
    match end {
        Some(end) if end - first <= SEEDS_MAX => Ok(first..end),
        _ => Err(format!("`{text}` has more than {SEEDS_MAX} seeds; use a range such as 0..100")),
    }
}

/// What `-o json` prints.
#[derive(Debug, Serialize)]
struct Report {
    bug: Conclusion,
    /// The parts of the plan that this build does not know.
    unmatched: Vec<String>,
    runs: Vec<Trial>,
    /// Whether Ctrl-C or SIGTERM has ended the command before all runs.
    interrupted: bool,
}

impl Report {
    fn new((runs, interrupted): (Vec<Trial>, bool), unmatched: Vec<String>) -> Self {
        Self {
            bug: Conclusion::of(&runs, unmatched.is_empty() && !interrupted),
            unmatched,
            runs,
            interrupted,
        }
    }
}

impl Options {
    pub(super) fn is_requested(&self) -> bool {
        self.check_fix || self.seeds.is_some()
    }

    pub(super) fn execute(
        &self,
        path: &Path,
        records: &Records,
        simulate: Simulate,
        output: Output,
        out: &mut impl Write,
    ) -> Result<u8, Failure> {
        let report = match AnyArtifact::read(path) {
            Ok(AnyArtifact::Cluster(artifact)) => self.run_cluster(path, &artifact, records, simulate),
            Ok(AnyArtifact::Finding(finding)) => self.run_finding(path, &finding, records),
            Err(error) => Err(error.into()),
        };
        // With the usual exit codes, `git bisect run` would blame a commit that cannot run the artifact.
        let report = report.map_err(|failure| match self.check_fix {
            true => Failure { code: Conclusion::Unknown.exit_code(), ..failure },
            false => failure,
        })?;
        match output {
            Output::Json => output::json(out, &report)?,
            Output::Table | Output::Plain => output::facts(out, &self.facts(path, &report))?,
        }
        Ok(report.bug.exit_code())
    }

    fn run_cluster(
        &self,
        path: &Path,
        artifact: &Artifact,
        records: &Records,
        simulate: Simulate,
    ) -> Result<Report, Failure> {
        let request = super::request_of(path, artifact)?;
        check_moments(&self.from, artifact)?;
        let moments: Vec<Option<u64>> = match &self.from[..] {
            // Some failures need the recorded targets and calls, and others need new ones once the code has changed.
            [] if self.check_fix => vec![None, Some(0)],
            [] => vec![None],
            moments => moments.iter().copied().map(Some).collect(),
        };
        let seeds = self.seeds.clone().unwrap_or(CLUSTER_SEEDS).map(Some);
        let variants: Vec<Variant> =
            seeds.flat_map(|seed| moments.iter().map(move |&from_ms| Variant { seed, from_ms })).collect();
        if records.is_requested() && variants.len() > 1 {
            return Err(Failure::usage(
                "--trace and --history record a single run; pass one seed, such as --seeds 7, and at most one time",
            ));
        }
        records.check(path)?;
        let options = RunOptions { trace: records.trace.clone(), ..RunOptions::default() };
        let runs = self.run_all(variants, |variant| {
            let outcome = variant.run(simulate, &request, &options)?;
            records.write_history(&outcome)?;
            Ok(Trial::of_cluster(artifact, variant, &outcome))
        })?;
        Ok(Report::new(runs, artifact.foreign()))
    }

    fn run_finding(&self, path: &Path, finding: &Finding, records: &Records) -> Result<Report, Failure> {
        let refused = |why: &str| Failure::usage(format!("{}: {why}", path.display()));
        if !self.from.is_empty() || records.is_requested() {
            return Err(refused("--from, --trace and --history apply only to simulated clusters; omit them"));
        }
        let seeds = match finding.seed {
            Some(_) => self.seeds.clone().unwrap_or(SCHEDULER_SEEDS),
            None if self.seeds.is_some() => return Err(refused("a model has no seeds; omit --seeds")),
            None => Range::default(),
        };
        let original_seed = finding.seed.filter(|_| self.check_fix);
        let variants =
            original_seed.into_iter().chain(seeds).map(|seed| Variant { seed: Some(seed), from_ms: None });
        let mutants = super::finding::mutants_of(path, finding)?;
        let runs =
            self.run_all(variants.collect(), |variant| Ok(Trial::of_finding(finding, variant, mutants)))?;
        Ok(Report::new(runs, Vec::new()))
    }

    /// Runs the variants. `--check-fix` begins with the recorded run and ends at the first recurrence, for any number of jobs.
    /// Also returns whether a signal has interrupted the runs.
    fn run_all(
        &self,
        mut variants: Vec<Variant>,
        run: impl Fn(Variant) -> Result<Trial, Failure> + Sync,
    ) -> Result<(Vec<Trial>, bool), Failure> {
        let stop = Arc::<AtomicBool>::default();
        super::end_on_interrupt(&stop)?;
        if self.check_fix {
            variants.insert(0, Variant::default());
        }
        let end = AtomicUsize::new(variants.len());
        let results = parallel::map(variants.len(), super::jobs(self.jobs), |place| {
            let is_due = place < end.load(Ordering::Relaxed) && !stop.load(Ordering::Relaxed);
            let result = is_due.then(|| run(variants[place]))?;
            let continues =
                result.as_ref().is_ok_and(|trial| !self.check_fix || trial.ending != Ending::Recurs);
            if !continues {
                end.fetch_min(place + 1, Ordering::Relaxed);
            }
            Some(result)
        });
        let due = end.into_inner();
        let trials: Vec<Trial> = results.into_iter().take(due).flatten().collect::<Result<_, _>>()?;
        let is_interrupted = trials.len() < due;
        Ok((trials, is_interrupted))
    }

    fn facts(&self, path: &Path, report: &Report) -> Vec<(&'static str, String)> {
        let mut facts = Vec::new();
        if self.from.is_empty() {
            facts.push(("recurs in", share(report.runs.iter())));
        }
        for &from_ms in &self.from {
            let runs = report.runs.iter().filter(|trial| trial.variant.from_ms == Some(from_ms));
            facts.push(reseeded_fact(from_ms, runs));
        }
        for (name, ending) in [("violation", Ending::Recurs), ("other violation", Ending::Other)] {
            let first = report.runs.iter().find(|trial| trial.ending == ending);
            if let Some(Trial { variant, violation: Some(violation), .. }) = first {
                facts.push((name, format!("{}: {}", violation.oracle, violation.message)));
                facts.push(("reproduce", command(path, *variant)));
            }
        }
        facts.extend(report.unmatched.iter().map(|what| ("no longer matches", what.clone())));
        if report.interrupted {
            facts.push(interrupted_fact());
        }
        // Runs that share the recorded start locate a cause, and say little about the bug if they pass.
        if !self.from.is_empty() {
            return facts;
        }
        let conclusion = match report.bug {
            Conclusion::Present => "present",
            Conclusion::Absent => "absent from these runs",
            Conclusion::Unknown if report.interrupted => "unknown",
            Conclusion::Unknown => {
                "unknown: the failure did not recur, but runs failed otherwise or missed a part of the plan"
            }
        };
        facts.push(("bug", conclusion.to_owned()));
        if report.bug == Conclusion::Absent {
            facts.extend(escape_note(&report.runs).map(|note| ("note", note)));
        }
        facts
    }
}

/// Says how rare a failure must be to escape the seeds of `runs`: the upper end of the 95% confidence interval of its rate.
fn escape_note(runs: &[Trial]) -> Option<String> {
    let passed = runs.iter().filter(|trial| trial.ending == Ending::Pass);
    let seeds = passed.filter_map(|trial| trial.variant.seed).collect::<BTreeSet<u64>>().len();
    let percent = 100.0 * (1.0 - 0.05_f64.powf(1.0 / seeds as f64));
    (seeds > 0).then(|| {
        format!("a failure that recurs under fewer than {percent:.1}% of seeds can escape these runs; pass more --seeds to rule it out")
    })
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

/// The line that follows the results of an interrupted command.
pub(super) fn interrupted_fact() -> (&'static str, String) {
    ("interrupted", "the remaining runs were skipped".to_owned())
}

/// The line about the runs that were reseeded at one moment.
pub(super) fn reseeded_fact<'a>(
    from_ms: u64,
    runs: impl Iterator<Item = &'a Trial>,
) -> (&'static str, String) {
    ("reseeded at", format!("{:.3} s: recurs in {}", from_ms as f64 / 1_000.0, share(runs)))
}

/// Counts the recurrences, as in `7 of 20 runs; 1 failed otherwise`.
fn share<'a>(runs: impl Iterator<Item = &'a Trial>) -> String {
    let endings: Vec<Ending> = runs.map(|trial| trial.ending).collect();
    let number = |ending| endings.iter().filter(|it| **it == ending).count();
    let mut parts = vec![format!("{} of {}", number(Ending::Recurs), count(endings.len() as u64, "run"))];
    for (ending, words) in [(Ending::Other, "failed otherwise"), (Ending::Vacuous, "missed a fault or step")]
    {
        parts.extend((number(ending) > 0).then(|| format!("{} {words}", number(ending))));
    }
    parts.join("; ")
}

/// The command that repeats one variant.
fn command(path: &Path, variant: Variant) -> String {
    let seed = variant.seed.map(|seed| format!(" --seeds {seed}")).unwrap_or_default();
    let from = variant.from_ms.map(|ms| format!(" --from {ms}ms")).unwrap_or_default();
    format!("{}{seed}{from}", replay_command(path))
}
