//! Tests whether an artifact's failure recurs under other seeds, for `replay --seeds` and `replay --check-fix`.
//!
//! Almost any change of the code shifts the timing of a run, so a single passing replay says little about a bug.

#![allow(missing_docs, reason = "the fields and variants without a comment need none")]

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use eraft_base::mutants::Mutants;
use eraft_sim_pure::outcome::Violation;
use eraft_sim_pure::watchdog;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::parallel;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::seeds::Seeds;
use serde::Serialize;

use crate::artifact::StepArtifact;
use crate::replay::mutants_of;

/// The results of all seeds are kept in memory.
const SEEDS_MAX: u64 = 1_000_000;
/// This many runs that deliver a cluster's faults are evidence, however many others miss one.
const PASSES_MIN: usize = 60;
/// A scheduler's seeds share nothing with the recorded steps, so a rare bug needs a search that is this many times as long as the
/// one that has found it. The bug escapes one in 21 of those.
const SEARCH_FACTOR: u64 = 20;
/// The least and the most seeds of such a search without `--seeds`.
const SCHEDULER_SEEDS: (u64, u64) = (1_000, 100_000);

/// How a run differs from the recorded one. The default is the recorded run itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Variant {
    pub seed: Option<u64>,
    /// The moment from which `seed` decides the timing. Without it, `seed` replaces the recorded seed entirely.
    pub from_ms: Option<u64>,
}

/// What a run says about the recorded failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// The same oracle gave the same verdict. Messages are not compared, because they vary with the seed and the commit.
    Recurs,
    /// Another violation or an undecided check, either of which may hide the recorded failure.
    Other,
    /// A recorded fault or step did not happen, or the recorded oracle had nothing to check.
    Vacuous,
    Pass,
}

/// The result of one variant.
#[derive(Clone, Debug, Serialize)]
pub struct Trial {
    #[serde(flatten)]
    pub variant: Variant,
    pub ending: Ending,
    pub violation: Option<Violation>,
}

impl Trial {
    /// Runs the recorded steps of `artifact`, or the variant's seed of its scheduler.
    fn of_steps(artifact: &StepArtifact, variant: Variant, mutants: Mutants) -> Self {
        let reseeded = variant.seed.and_then(|seed| artifact.counterexample.with_seed(seed));
        let mut replay = reseeded.as_ref().unwrap_or(&artifact.counterexample).replay(mutants);
        let is_skipped =
            replay.violation.take_if(|it| !artifact.counterexample.scope().includes(&it.oracle)).is_some();
        let ending = match &replay.violation {
            Some(violation) if violation.oracle == artifact.violation.oracle => Ending::Recurs,
            Some(_) => Ending::Other,
            None if replay.skipped.is_empty() && !is_skipped => Ending::Pass,
            None => Ending::Vacuous,
        };
        Self { variant, ending, violation: replay.violation }
    }
}

/// Whether the bug is still there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Conclusion {
    Present,
    Absent,
    Unknown,
}

impl Conclusion {
    /// The codes by which `git bisect run` calls a commit bad or good, or skips it.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Present => 1,
            Self::Absent => 0,
            Self::Unknown => 125,
        }
    }
}

/// Reads a range of seeds that has an end.
pub fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let Seeds { first, end, .. } = text.parse::<Seeds>().map_err(|error| error.to_string())?;
    match end {
        Some(end) if end - first <= SEEDS_MAX => Ok(first..end),
        _ => Err(format!("`{text}` has more than {SEEDS_MAX} seeds; use a range such as 0..100")),
    }
}

/// The runs of an artifact, and what they show. `-o json` prints this.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Whether the bug is still there.
    pub bug: Conclusion,
    /// The parts of the plan that this build does not know.
    unmatched: Vec<String>,
    /// In the order of their variants.
    pub runs: Vec<Trial>,
    /// Whether Ctrl-C or SIGTERM has ended the command before all runs.
    interrupted: bool,
    /// The number of runs that have to pass.
    #[serde(skip)]
    passes_min: usize,
    /// Whether there are no other seeds to try.
    #[serde(skip)]
    is_of_model: bool,
}

/// How the runs are made.
pub struct Search {
    /// Whether they begin with the recorded run, and end at the first recurrence.
    pub checks_fix: bool,
    /// The seeds that the user has chosen.
    pub seeds: Option<Range<u64>>,
    /// The number of threads, on which no result depends.
    pub jobs: usize,
    /// Ends the search early once it is set.
    pub stop: Arc<AtomicBool>,
}

impl Search {
    /// Gives an error of `--check-fix` the code by which `git bisect run` skips a commit, because it cannot run the artifact.
    pub fn with_exit_code(&self, failure: Failure) -> Failure {
        if self.checks_fix { Failure { code: Conclusion::Unknown.exit_code(), ..failure } } else { failure }
    }

    /// Runs the artifact at `path` under the seeds of its scheduler.
    pub fn run_steps(&self, path: &Path, artifact: &StepArtifact) -> Result<Report, Failure> {
        if artifact.seed.is_none() && self.seeds.is_some() {
            return Err(Failure::usage(format!("{}: a model has no seeds; omit --seeds", path.display())));
        }
        let mutants = mutants_of(path, artifact)?;
        let run = |variant| Trial::of_steps(artifact, variant, mutants);
        // Steps that all still happen are evidence enough. A search may have begun at a later seed, so this is an upper bound.
        let needed = artifact.seed.map_or(1, |seed| seed.saturating_add(1).saturating_mul(SEARCH_FACTOR));
        let is_shown = !self.checks_fix || run(Variant::default()).ending != Ending::Vacuous;
        let needed = if is_shown { 1 } else { needed };
        let usual =
            0..if needed > SCHEDULER_SEEDS.1 { SCHEDULER_SEEDS.0 } else { needed.max(SCHEDULER_SEEDS.0) };
        let seeds = self.seeds.clone().or(artifact.seed.map(|_| usual)).unwrap_or_default();
        let seeds = artifact.seed.filter(|_| self.checks_fix).into_iter().chain(seeds);
        let variants = seeds.map(|seed| Variant { seed: Some(seed), from_ms: None }).collect();
        let report =
            self.run(variants, needed as usize, Vec::from_iter(artifact.obstacle.clone()), |variant| {
                Ok(run(variant))
            })?;
        Ok(Report { is_of_model: artifact.seed.is_none(), ..report })
    }

    /// Runs the `variants` of a cluster's artifact. `unmatched` lists the parts of its plan that this build does not know.
    pub fn run_cluster(
        &self,
        variants: Vec<Variant>,
        unmatched: Vec<String>,
        run: impl Fn(Variant) -> Result<Trial, Failure> + Sync,
    ) -> Result<Report, Failure> {
        let passes_min = PASSES_MIN.min(variants.len().div_ceil(2));
        self.run(variants, passes_min, unmatched, run)
    }

    fn run(
        &self,
        mut variants: Vec<Variant>,
        passes_min: usize,
        unmatched: Vec<String>,
        run: impl Fn(Variant) -> Result<Trial, Failure> + Sync,
    ) -> Result<Report, Failure> {
        if self.checks_fix {
            variants.insert(0, Variant::default());
        }
        let end = AtomicUsize::new(variants.len());
        let results = parallel::map(variants.len(), self.jobs, |place| {
            let is_stopped = self.stop.load(Ordering::Relaxed) && !watchdog::is_report_due();
            let result =
                (place < end.load(Ordering::Relaxed) && !is_stopped).then(|| run(variants[place]))?;
            if !result.as_ref().is_ok_and(|trial| !self.checks_fix || trial.ending != Ending::Recurs) {
                end.fetch_min(place + 1, Ordering::Relaxed);
            }
            Some(result)
        });
        let due = end.into_inner();
        let runs: Vec<Trial> = results.into_iter().take(due).flatten().collect::<Result<_, _>>()?;
        let interrupted = runs.len() < due;
        let number = |ending| runs.iter().filter(|trial| trial.ending == ending).count();
        let has_evidence = number(Ending::Pass) >= passes_min.max(1) && unmatched.is_empty() && !interrupted;
        let bug = match (number(Ending::Recurs), number(Ending::Other)) {
            (1.., _) => Conclusion::Present,
            (0, 0) if has_evidence => Conclusion::Absent,
            (0, _) => Conclusion::Unknown,
        };
        Ok(Report { bug, unmatched, runs, interrupted, passes_min, is_of_model: false })
    }
}

impl Report {
    /// Describes the first run that failed, and how to repeat it with the command `replay`.
    pub fn first_failure(&self, replay: &str) -> Option<String> {
        let trial = self.runs.iter().find(|trial| [Ending::Recurs, Ending::Other].contains(&trial.ending))?;
        let violation = trial.violation.as_ref().map(|it| format!("{}: {}; ", it.oracle, it.message));
        Some(format!("{}reproduce: {}", violation.unwrap_or_default(), command(replay, trial.variant)))
    }

    /// Says how far the passing runs fall short of evidence.
    pub fn shortfall(&self) -> String {
        let passes = self.runs.iter().filter(|trial| trial.ending == Ending::Pass).count();
        let runs = count(self.runs.len() as u64, "run");
        format!("{passes} of {runs} under other seeds had all its faults, and {} are needed", self.passes_min)
    }

    /// The output rows. `replay` is the command that replays the artifact, and `from` has the moments of `--from`.
    pub fn facts(&self, replay: &str, from: &[u64]) -> Vec<(&'static str, String)> {
        let mut facts = Vec::new();
        if from.is_empty() {
            facts.push(("recurs in", share(self.runs.iter())));
        }
        for &from_ms in from {
            let runs = self.runs.iter().filter(|trial| trial.variant.from_ms == Some(from_ms));
            facts.push(reseeded_fact(from_ms, runs));
        }
        for (name, ending) in [("violation", Ending::Recurs), ("other violation", Ending::Other)] {
            let first = self.runs.iter().find(|trial| trial.ending == ending);
            if let Some(Trial { variant, violation: Some(violation), .. }) = first {
                facts.push((name, format!("{}: {}", violation.oracle, violation.message)));
                facts.push(("reproduce", command(replay, *variant)));
            }
        }
        facts.extend(self.unmatched.iter().map(|what| ("no longer matches", what.clone())));
        if self.interrupted {
            facts.push(interrupted_fact());
        }
        // Runs that share the recorded start locate a cause, and say little about the bug if they pass.
        if !from.is_empty() {
            return facts;
        }
        let has_other = self.runs.iter().any(|trial| trial.ending == Ending::Other);
        let conclusion = match self.bug {
            Conclusion::Present => "present".to_owned(),
            Conclusion::Absent => "absent from these runs".to_owned(),
            Conclusion::Unknown if self.interrupted => "unknown".to_owned(),
            Conclusion::Unknown if has_other || !self.unmatched.is_empty() => {
                "unknown: the failure did not recur, but runs failed otherwise, or missed a part of the plan or of its checks"
                    .to_owned()
            }
            Conclusion::Unknown if self.is_of_model => {
                "unknown: the recorded steps no longer all happen; check the model again with `cargo sim model`".to_owned()
            }
            Conclusion::Unknown => format!(
                "unknown: the recorded faults, steps or checks no longer all happen, so {} would have to pass; pass more --seeds, use the \
                 artifact from before shrinking, or search for the failure again",
                count(self.passes_min as u64, "complete run")
            ),
        };
        facts.push(("bug", conclusion));
        if self.bug == Conclusion::Absent {
            facts.extend(escape_note(&self.runs).map(|note| ("note", note)));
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

/// The line that follows the results of an interrupted command.
pub fn interrupted_fact() -> (&'static str, String) {
    ("interrupted", "the remaining runs were skipped".to_owned())
}

/// The line about the runs that were reseeded at one moment.
pub fn reseeded_fact<'a>(from_ms: u64, runs: impl Iterator<Item = &'a Trial>) -> (&'static str, String) {
    ("reseeded at", format!("{:.3} s: recurs in {}", from_ms as f64 / 1_000.0, share(runs)))
}

/// Counts the recurrences, as in `7 of 20 runs; 1 failed otherwise`.
fn share<'a>(runs: impl Iterator<Item = &'a Trial>) -> String {
    let endings: Vec<Ending> = runs.map(|trial| trial.ending).collect();
    let number = |ending| endings.iter().filter(|it| **it == ending).count();
    let mut parts = vec![format!("{} of {}", number(Ending::Recurs), count(endings.len() as u64, "run"))];
    for (ending, words) in [
        (Ending::Other, "failed otherwise"),
        (Ending::Vacuous, "missed a fault or a step, or gave the oracle nothing to check"),
    ] {
        parts.extend((number(ending) > 0).then(|| format!("{} {words}", number(ending))));
    }
    parts.join("; ")
}

/// The command that repeats one variant.
fn command(replay: &str, variant: Variant) -> String {
    let seed = variant.seed.map(|seed| format!(" --seeds {seed}")).unwrap_or_default();
    let from = variant.from_ms.map(|ms| format!(" --from {ms}ms")).unwrap_or_default();
    format!("{replay}{seed}{from}")
}
