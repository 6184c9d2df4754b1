//! Fuzzing campaigns, which run many seeds in parallel, each on its own thread, and report results in seed
//! order.
//!
//! Neither the result of a seed nor the output depends on the number of jobs or on which job runs the seed.

mod build;
mod findings;
#[cfg(madsim)]
pub(crate) mod layers;
mod line;
mod lock;
mod overlaps;
pub mod results;
#[cfg(madsim)]
pub(crate) mod schedulers;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use eraft_env::random::Draws;
use eraft_sim_pure::scope::Scope;
use eraft_sim_pure::watchdog;
use eraft_testbed_core::campaign;
use serde::{Deserialize, Deserializer, Serialize};

pub(crate) use build::Build;
#[cfg(test)]
pub(crate) use findings::FINDINGS_MAX;
pub use findings::{Finding, Findings};
pub use line::{Line, replay_command, shrink_command};
pub use results::{Head, ResultsError, Run, Writer, merge};
#[cfg_attr(
    not(madsim),
    allow(unused_imports, reason = "used only by the commands of the simulation build")
)]
pub(crate) use {eraft_testbed_core::results::is_written, lock::claim};

use eraft_sim_plan::scenario::{self, Composed, Scenario};
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::coverage::Coverage;
use eraft_sim_pure::outcome::{Outcome, Verdict};

use crate::artifact::RunRequest;
use crate::runner::{self, RunError, RunOptions, Simulate};

/// A campaign with at least this many runs of a scenario is vacuous unless it exercises every enabled fault
/// kind and oracle.
pub const VACUITY_RUNS_MIN: u64 = 100;
/// With this many runs that enable faults, a campaign is vacuous unless some fault has an effect, and each scripted one fires.
const FAULTLESS_RUNS_MIN: u64 = 10;

/// A scenario together with its source text, which is embedded in artifacts.
#[derive(Clone, Debug)]
pub struct Source {
    /// The path, as given by the user.
    pub file: String,
    /// The file's text.
    pub text: String,
    /// The parsed scenario.
    pub scenario: Scenario,
}

impl Source {
    /// Reads and parses a scenario file. Errors include the path.
    pub fn read(path: &Path) -> Result<Self, String> {
        let file = path.display().to_string();
        let text = scenario::read_text(path)?;
        let scenario = Scenario::parse(&file, &text).map_err(|error| error.to_string())?;
        Ok(Self { file, text, scenario })
    }

    /// Removes the oracles that are outside of `scope`.
    pub fn within(mut self, scope: Scope) -> Self {
        self.scenario.checks.retain(|id| scope.includes(id));
        self.scenario.scope = self.scenario.scope.and(scope);
        self
    }

    /// Builds the request to run this scenario with `seed`.
    pub fn request(&self, seed: u64, mutant: Option<&str>) -> RunRequest {
        if self.scenario.is_composed {
            let Composed { text, scenario } = Composed::new(&self.scenario, &self.file, &self.text, seed);
            let source = Self { file: self.file.clone(), text, scenario }.within(self.scenario.scope);
            return RunRequest { is_composed: true, ..source.request(seed, mutant) };
        }
        RunRequest {
            is_composed: false,
            scenario_file: self.file.clone(),
            scenario: self.scenario.name.clone(),
            scenario_text: self.text.clone(),
            is_scripted: self.scenario.is_scripted(),
            model: self.scenario.model.clone(),
            scope: self.scenario.scope,
            seed,
            mutant: mutant.map(str::to_owned),
            plan: Plan::new(&self.scenario, seed),
        }
    }
}

/// The configuration of a campaign.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The scenarios; each seed is run in each.
    pub sources: Vec<Source>,
    /// The first seed.
    pub first_seed: u64,
    /// The exclusive end of the seed range; `None` runs until the time limit.
    pub end_seed: Option<u64>,
    /// The time after which no new run is started.
    pub time: Option<Duration>,
    /// The number of threads.
    pub jobs: usize,
    /// The slice of the seeds to run, as (zero-based index, number of slices).
    pub shard: (u64, u64),
    /// The enabled mutant, if any.
    pub mutant: Option<String>,
    /// The percentage of seeds that are run twice to check determinism.
    pub check_determinism_percent: u64,
    /// Whether to continue after a failure.
    pub keep_going: bool,
    /// The directory for artifacts.
    pub out: PathBuf,
    /// The runs already completed, when resuming an interrupted campaign.
    pub done: Vec<Run>,
    /// A flag that another thread sets to stop new runs from starting.
    pub stop: Arc<AtomicBool>,
}

/// Reads counts of verdicts back, for a campaign that is resumed.
fn by_word<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<&'static str, u64>, D::Error> {
    let counts = BTreeMap::<Verdict, u64>::deserialize(deserializer)?;
    Ok(counts.into_iter().map(|(verdict, count)| (verdict.word(), count)).collect())
}

/// The summary of a campaign.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// The number of finished runs.
    pub runs: u64,
    /// The number of requested runs, if the seed range is bounded. Fewer may have run because of the time
    /// limit, a failure or an interruption.
    pub planned: Option<u64>,
    /// The number of runs with each verdict, keyed by [`Verdict::word`].
    #[serde(deserialize_with = "by_word")]
    pub verdicts: BTreeMap<&'static str, u64>,
    /// The runs that did not pass.
    #[serde(flatten)]
    pub findings: Findings,
    /// Simulated time.
    pub sim_seconds: f64,
    /// The campaign's wall-clock time.
    pub wall_seconds: f64,
    /// Client operations.
    pub operations: u64,
    /// The number of faults that had an effect, by kind.
    pub faults: BTreeMap<String, u64>,
    /// The number of times each buggify point fired.
    pub buggify: BTreeMap<String, u64>,
    /// The number of seeds that were run twice to check determinism.
    pub determinism_checked: u64,
    /// Seeds that had different digests in their two runs.
    pub nondeterministic: Vec<u64>,
    /// The enabled faults, buggify points and oracles that were never exercised, as `scenario: id`. A sentence replaces
    /// the IDs if all runs of the scenario were vacuous, or if no fault had an effect.
    pub vacuous: Vec<String>,
    /// The time from the end of the faults until there was a leader, as (p50, p99, maximum).
    pub leader_after_ms: Option<(u64, u64, u64)>,
    /// Completed shard migrations, as (runs with a migration, runs counted, median per run, total).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migrations: Option<(u64, u64, u64, u64)>,
    /// The protocol states that were reached. The JSON form lists their counts and the names of unreached
    /// states, and is never deserialized.
    #[serde(serialize_with = "coverage_in_words", skip_deserializing)]
    pub coverage: Coverage,
    /// Whether the campaign was stopped early by something other than its time limit or a failure.
    pub is_interrupted: bool,
}

impl Summary {
    /// Formats the number of runs as `14`, or as `14 of 500` if more were requested.
    pub fn runs_of_planned(&self) -> String {
        match self.planned.filter(|planned| *planned > self.runs) {
            Some(planned) => format!("{} of {planned}", self.runs),
            None => self.runs.to_string(),
        }
    }
}

fn coverage_in_words<S: serde::Serializer>(coverage: &Coverage, serializer: S) -> Result<S::Ok, S::Error> {
    serde::Serialize::serialize(&coverage.report(), serializer)
}

/// The faults and oracles that a scenario's runs enabled and exercised, for the vacuity check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Counts {
    runs: u64,
    enabled: BTreeMap<String, u64>,
    delivered: BTreeMap<String, u64>,
    checks: BTreeMap<String, u64>,
    judged: BTreeMap<String, u64>,
    /// The runs that enabled faults, and those in which a fault had an effect.
    #[serde(default)]
    fault_runs: (u64, u64),
    /// The message of the first run, as long as all runs have been vacuous.
    #[serde(default)]
    vacuous: Option<String>,
    /// The scenario's own faults that have fired in no run.
    #[serde(default)]
    unfired: Vec<String>,
}

impl Counts {
    /// Lists what the scenario declares and no run has exercised, as far as there were enough runs to expect it.
    fn never_exercised(&self) -> Vec<String> {
        if let Some(message) = &self.vacuous {
            return vec![message.clone()];
        }
        if self.runs >= FAULTLESS_RUNS_MIN && !self.unfired.is_empty() {
            let faults = self.unfired.join(", ");
            return vec![format!(
                "{faults} never fired; change its `at_ms`, `after` or `target`, or remove it"
            )];
        }
        if self.runs >= VACUITY_RUNS_MIN {
            let never = |wanted: &BTreeMap<String, u64>, seen: &BTreeMap<String, u64>| -> Vec<String> {
                wanted.keys().filter(|id| seen.get(*id).copied().unwrap_or(0) == 0).cloned().collect()
            };
            return [never(&self.enabled, &self.delivered), never(&self.checks, &self.judged)].concat();
        }
        match self.fault_runs {
            (runs @ FAULTLESS_RUNS_MIN.., 0) => vec![format!(
                "no fault had an effect in {runs} runs; raise phases.safety_ms, or change or remove [random_faults]"
            )],
            _ => Vec::new(),
        }
    }
}

/// A run that has ended. Given the earlier findings and the output directory, it writes its artifact, if it gets one, and returns its result. A run after the
/// failure that ends a campaign is dropped instead, so the files do not depend on the number of jobs.
pub(crate) type Finished = Box<dyn FnOnce(&Findings, &Path) -> Run + Send>;

/// Runs a campaign and calls `each` with every result, in seed order, and with whether it is the first of a finding.
pub fn fuzz(
    simulate: Simulate,
    campaign: &Campaign,
    each: impl FnMut(&Run, bool),
) -> Result<Summary, RunError> {
    drive(campaign, &Head::of(campaign), |position| run_at(simulate, campaign, position), each)
}

/// Makes the run at `position` of the campaign, unless that is beyond its end.
pub(crate) fn run_at(
    simulate: Simulate,
    campaign: &Campaign,
    position: u64,
) -> Option<Result<Finished, RunError>> {
    let (source, seed) = campaign.at(position)?;
    Some(run_scenario(simulate, campaign, &campaign.sources[source], seed))
}

/// Returns the earlier runs of a resumed campaign. `work` repeats those whose artifact was deleted or could not be written.
#[cfg(any(madsim, test))]
pub(crate) fn with_artifacts(
    campaign: &Campaign,
    work: impl Fn(u64) -> Option<Result<Finished, RunError>>,
) -> Result<Vec<Run>, RunError> {
    let restore = |(position, run): (u64, &Run)| {
        let Line { artifact, artifact_error, .. } = &run.line;
        let is_missing = artifact_error.is_some() || artifact.as_ref().is_some_and(|path| !path.exists());
        let again = is_missing.then(|| work(position)).flatten().transpose()?;
        Ok(again.map_or_else(|| run.clone(), |finished| finished(&Findings::default(), &campaign.out)))
    };
    (0..).zip(&campaign.done).map(restore).collect()
}

fn run_scenario(
    simulate: Simulate,
    campaign: &Campaign,
    source: &Source,
    seed: u64,
) -> Result<Finished, RunError> {
    let request = source.request(seed, campaign.mutant.as_deref());
    let (outcome, same_twice) = run(simulate, campaign, &request)?;
    Ok(Box::new(move |findings, out| {
        let mut line = Line::new(&request, &outcome);
        if findings.wants_artifact(&line) {
            line = Line::with_artifact(&request, &outcome, out);
        } else if line.is_finding() {
            line.again = Some(request.command());
        }
        Run::new(&request, outcome, line, same_twice)
    }))
}

/// Calls `work` with each position that the campaign has not done yet, until it returns `None` or the campaign must stop.
pub(crate) fn drive(
    campaign: &Campaign,
    head: &Head,
    work: impl Fn(u64) -> Option<Result<Finished, RunError>> + Sync,
    mut each: impl FnMut(&Run, bool),
) -> Result<Summary, RunError> {
    let begun = Instant::now();
    let mut tally = Tally::default();
    campaign.done.iter().for_each(|run| _ = tally.count(run));
    let is_stopped = || campaign.is_over(begun);
    campaign::run(campaign.jobs, campaign.done.len() as u64, is_stopped, work, |finished| {
        let run = finished(tally.findings(), &campaign.out);
        each(&run, tally.count(&run));
        let is_over = run.line.is_finding() && !campaign.keep_going;
        if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    let mut summary = tally.summary_of(head, watchdog::earlier_time() + begun.elapsed());
    let is_through = summary.planned == Some(summary.runs);
    summary.is_interrupted = campaign.stop.load(Ordering::SeqCst) && !is_through;
    Ok(summary)
}

/// One run of a campaign, and whether it was the same when it was made a second time, if it was.
pub(crate) fn run(
    simulate: Simulate,
    campaign: &Campaign,
    request: &RunRequest,
) -> Result<(Outcome, Option<bool>), RunError> {
    let mut outcome = runner::run(simulate, request, &RunOptions::default())?;
    if !campaign.runs_twice(request.seed) {
        return Ok((outcome, None));
    }
    let second = runner::run(simulate, request, &RunOptions::default())?;
    let violation = campaign::nondeterminism(request.seed, &outcome, &second);
    let is_same = violation.is_none();
    if let Some(violation) = violation {
        outcome.verdict = Verdict::Fail;
        outcome.violation.get_or_insert(violation.into());
    }
    Ok((outcome, Some(is_same)))
}

impl Campaign {
    /// Whether no further run should start, if this process has `begun` its runs then.
    pub(crate) fn is_over(&self, begun: Instant) -> bool {
        let is_late = self.time.is_some_and(|time| watchdog::earlier_time() + begun.elapsed() >= time);
        (is_late || self.stop.load(Ordering::SeqCst)) && !watchdog::is_report_due()
    }

    /// The oracles that `--no-premises` and `--skip` leave.
    pub(crate) fn scope(&self) -> Scope {
        self.sources.iter().map(|source| source.scenario.scope).fold(Scope::ALL, Scope::and)
    }

    /// The scenario and the seed at `position` of this shard's sequence.
    pub(crate) fn at(&self, position: u64) -> Option<(usize, u64)> {
        let sources = self.sources.len() as u64;
        Some(((position % sources) as usize, self.seed(position / sources)?))
    }

    /// This shard's seed after `earlier` others, unless that is beyond the end of the range.
    fn seed(&self, earlier: u64) -> Option<u64> {
        let (part, parts) = self.shard;
        let offset = earlier.checked_mul(parts)?.checked_add(part)?;
        let seed = self.first_seed.checked_add(offset)?;
        self.end_seed.is_none_or(|end| seed < end).then_some(seed)
    }

    fn runs_twice(&self, seed: u64) -> bool {
        Draws::new(seed, "check-determinism").draw("run", 0, 0).below(100) < self.check_determinism_percent
    }
}

/// Computes a campaign's summary from its results.
pub fn summarise(head: &Head, runs: &[Run]) -> Summary {
    let mut tally = Tally::default();
    runs.iter().for_each(|run| _ = tally.count(run));
    let wall_seconds = runs.iter().map(|run| run.line.wall_seconds).sum();
    tally.summary_of(head, Duration::from_secs_f64(wall_seconds))
}

/// Counts the runs of a campaign, in memory that does not grow with their number.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    summary: Summary,
    pub(crate) coverage: Coverage,
    scenarios: BTreeMap<String, Counts>,
    /// How many runs had a leader after so many milliseconds.
    leader_after_ms: BTreeMap<u64, u64>,
    /// In how many runs so many shards arrived at another group.
    migrations: BTreeMap<u64, u64>,
}

/// The value at `place` of all values in order, which are given with how often each is there.
fn value_at(counts: &BTreeMap<u64, u64>, place: u64) -> Option<u64> {
    let mut before = 0;
    let mut reaches = |count: &u64| {
        before += count;
        place < before
    };
    counts.iter().find(|(_, count)| reaches(count)).map(|(value, _)| *value)
}

impl Tally {
    pub(crate) fn findings(&self) -> &Findings {
        &self.summary.findings
    }

    pub(crate) fn findings_mut(&mut self) -> &mut Findings {
        &mut self.summary.findings
    }

    /// Returns whether the run is the first of a finding.
    pub(crate) fn count(&mut self, run: &Run) -> bool {
        let add = |counts: &mut BTreeMap<String, u64>, id: &str, number: u64| {
            *counts.entry(id.to_owned()).or_default() += number;
        };
        let summary = &mut self.summary;
        let line = &run.line;
        summary.runs += 1;
        let is_new = summary.findings.add(line);
        *summary.verdicts.entry(line.verdict.word()).or_default() += 1;
        summary.sim_seconds += line.sim_seconds;
        summary.operations += line.operations;
        self.coverage.add(&run.coverage);
        if let Some(is_same) = run.same_twice {
            summary.determinism_checked += 1;
            summary.nondeterministic.extend((!is_same).then_some(line.seed));
        }
        if let Some(after_ms) = line.leader_after_ms {
            *self.leader_after_ms.entry(after_ms).or_default() += 1;
        }
        *self.migrations.entry(line.migrations).or_default() += 1;
        let counts = self.scenarios.entry(line.scenario.clone()).or_default();
        if line.verdict != Verdict::Vacuous {
            counts.vacuous = None;
        } else if counts.runs == 0 {
            counts.vacuous = line.violation.as_ref().map(|missing| missing.message.clone());
        }
        if counts.runs == 0 {
            counts.unfired.clone_from(&run.unfired);
        }
        counts.unfired.retain(|fault| run.unfired.contains(fault));
        counts.runs += 1;
        counts.fault_runs.0 += u64::from(!run.kinds.is_empty());
        counts.fault_runs.1 += u64::from(line.faults.values().any(|delivered| *delivered > 0));
        // A composed scenario names nothing that its runs must exercise.
        if !run.is_composed {
            run.kinds.iter().chain(&run.points).for_each(|kind| add(&mut counts.enabled, kind, 1));
            run.checks.iter().for_each(|check| add(&mut counts.checks, check, 1));
        }
        for (kind, delivered) in &line.faults {
            add(&mut summary.faults, kind, *delivered);
            add(&mut counts.delivered, kind, *delivered);
        }
        for (point, forced) in &line.buggify {
            add(&mut summary.buggify, point, *forced);
            add(&mut counts.delivered, point, *forced);
        }
        for (oracle, judged) in &run.judged {
            add(&mut counts.judged, oracle, *judged);
        }
        is_new
    }

    fn summary_of(mut self, head: &Head, elapsed: Duration) -> Summary {
        if head.is_default_campaign() {
            // The user has not chosen these scenarios, and a short campaign would by chance miss one of their rare events. The
            // summary shows what each layer covered, and `scripts/test/campaigns scenarios` checks each
            // scenario for vacuity. A scenario without random faults must still have a run that is not vacuous.
            self.scenarios.retain(|_, counts| counts.vacuous.is_some());
        }
        Summary { planned: head.planned(), ..self.summary(elapsed) }
    }

    pub(crate) fn summary(mut self, elapsed: Duration) -> Summary {
        self.summary.wall_seconds = elapsed.as_secs_f64();
        self.summary.coverage = self.coverage;
        // A violation ends its run early, and outweighs whatever was not exercised.
        if !self.summary.verdicts.contains_key(Verdict::Fail.word()) {
            for (name, counts) in &self.scenarios {
                self.summary
                    .vacuous
                    .extend(counts.never_exercised().iter().map(|it| format!("{name}: {it}")));
            }
        }
        let runs: u64 = self.migrations.values().sum();
        let some = runs - self.migrations.get(&0).copied().unwrap_or(0);
        let all = self.migrations.iter().map(|(shards, runs)| shards * runs).sum();
        let median = value_at(&self.migrations, runs / 2).unwrap_or(0);
        self.summary.migrations = (some > 0).then_some((some, runs, median, all));
        let last = self.leader_after_ms.values().sum::<u64>().saturating_sub(1);
        let at = |percent: u64| value_at(&self.leader_after_ms, last * percent / 100);
        self.summary.leader_after_ms = at(50).zip(at(99)).zip(at(100)).map(|((a, b), c)| (a, b, c));
        self.summary
    }
}

#[cfg(test)]
pub(crate) mod tests;
