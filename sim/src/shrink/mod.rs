//! Shrinks a failing plan to the smallest one that produces the same violation.
//!
//! A plan is plain data and all randomness is counter-based, so removing one part leaves the rest unchanged.
//! Random message loss is an exception, because it counts messages, so it is replaced by explicit decisions.
//! Faults, operations, clients, nodes, groups, settings and time are removed or simplified as long as the run
//! still fails with the same fingerprint. Candidates run in parallel, but the first failing one in a fixed
//! order is chosen. The result therefore depends only on the artifact and the run budget, not on the thread
//! count or the machine, unless the user or the time limit stops the search early.

mod cluster;
mod decisions;
mod passes;
mod simpler;
mod timed;
mod work;

use std::ops::{ControlFlow, Range};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::artifact::RunRequest;
pub use crate::artifact::Size;
use crate::outcome::{Outcome, Verdict};
use crate::parallel;
use crate::runner::{self, RunError, RunOptions, Simulate};
use crate::scenario::places;
use crate::scene::{Scene, Stage};
use crate::schedule::Plan;

pub use work::operations_of;

/// A candidate may fail this much later than the plan it is made from: a factor and a constant.
const LATER_FACTOR: u64 = 2;
const LATER_MS: u64 = 2_000;
/// Rounds of all passes at most; they are repeated while they find something.
const ROUNDS_MAX: usize = 6;
/// While more faults than this are left, other seeds are tried too, which have other latencies.
const FAULTS_ENOUGH: usize = 3;
/// The number of other seeds that each of those candidates is run with.
const OTHER_SEEDS: u64 = 4;
/// Steps of the search that explains a candidate's operations, if they were enough for the run itself. The whole budget
/// of a judgement takes some seconds, and shrinking needs hundreds of runs.
const CHECK_STEPS_MAX: u64 = 1 << 20;

/// The default maximum number of candidates to run.
pub const RUNS_MAX: u64 = 2_000;

/// The default time limit for shrinking, in seconds.
pub const SECONDS_MAX: u64 = 120;

/// The resources available for shrinking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effort {
    /// The number of threads.
    pub jobs: usize,
    /// The maximum number of candidates to run. The budget is a count rather than a duration, so that the
    /// result does not depend on the machine.
    pub runs_max: u64,
}

impl Size {
    /// The size of a plan that was run.
    pub fn of(plan: &Plan, outcome: &Outcome) -> Self {
        Self {
            faults: plan.faults.len(),
            operations: operations_of(plan),
            nodes: places::of(&plan.configuration.cluster).iter().map(|(_, nodes)| nodes.len() as u64).sum(),
            clients: plan.configuration.workload.clients,
            sim_seconds: outcome.sim_seconds,
        }
    }
}

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest failing run.
    pub request: RunRequest,
    /// The outcome of that run, executed without an early cutoff.
    pub outcome: Outcome,
    /// The size before shrinking.
    pub before: Size,
    /// The size after shrinking.
    pub after: Size,
    /// Candidates that were run.
    pub runs: u64,
    /// Whether the budget of candidates ended the search.
    pub is_out_of_runs: bool,
    /// Whether `progress` ended the search.
    pub is_ended: bool,
}

/// An error that prevents shrinking.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShrinkError {
    /// The run passes, or fails in another way.
    #[error("the artifact's run no longer ends in `{wanted}` but in `{found}`: nothing to shrink")]
    Another {
        /// The artifact's fingerprint.
        wanted: String,
        /// The fingerprint or verdict of the replayed run.
        found: String,
    },
    /// The simulator failed.
    #[error(transparent)]
    Run(#[from] RunError),
}

/// Called after every candidate with the number of candidates and the smallest plan so far. A `Break` ends the search
/// with that plan.
pub type Progress<'a> = &'a (dyn Fn(u64, &Plan) -> ControlFlow<()> + Sync);

/// Shrinks `request`, which fails with `fingerprint`. `progress` is called after every candidate, and may end the
/// search.
pub fn shrink(
    simulate: Simulate,
    request: &RunRequest,
    fingerprint: &str,
    effort: Effort,
    progress: Progress<'_>,
) -> Result<Shrunk, ShrinkError> {
    let first = runner::run(simulate, request, &RunOptions::default())?;
    let found = fingerprint_of(&first);
    if found != Some(fingerprint) {
        let found = found.unwrap_or(first.verdict.word()).to_owned();
        return Err(ShrinkError::Another { wanted: fingerprint.to_owned(), found });
    }
    let before = Size::of(&request.plan, &first);
    let frugal = RunOptions { check_steps_max: Some(CHECK_STEPS_MAX), ..RunOptions::default() };
    let is_cheap =
        !first.is_complete || fingerprint_of(&runner::run(simulate, request, &frugal)?) == Some(fingerprint);
    let mut shrinker = Shrinker {
        simulate,
        fingerprint,
        effort,
        progress,
        best: request.clone(),
        outcome: first,
        check_steps_max: is_cheap.then_some(CHECK_STEPS_MAX),
        runs: 0,
        is_out_of_runs: false,
        is_ended: false,
    };
    shrinker.all_passes()?;
    let plan = &mut shrinker.best.plan;
    let is_left = |kind: &String| plan.faults.iter().any(|fault| fault.kind().id() == kind);
    plan.kinds.retain(is_left);
    let outcome = runner::run(simulate, &shrinker.best, &RunOptions::default())?;
    if fingerprint_of(&outcome) != Some(fingerprint) {
        let found = fingerprint_of(&outcome).unwrap_or(outcome.verdict.word());
        let why = format!("the shrunk plan ends in `{found}` when it is run again, not in `{fingerprint}`");
        return Err(RunError::Internal(why).into());
    }
    Ok(Shrunk {
        before,
        after: Size::of(&shrinker.best.plan, &outcome),
        request: shrinker.best,
        outcome,
        runs: shrinker.runs,
        is_out_of_runs: shrinker.is_out_of_runs,
        is_ended: shrinker.is_ended,
    })
}

fn fingerprint_of(outcome: &Outcome) -> Option<&str> {
    match outcome.verdict {
        Verdict::Pass => None,
        _ => outcome.violation.as_ref().map(|violation| violation.fingerprint.as_str()),
    }
}

/// The search: the smallest failing run so far, and what may still be tried.
struct Shrinker<'a> {
    simulate: Simulate,
    fingerprint: &'a str,
    effort: Effort,
    progress: Progress<'a>,
    best: RunRequest,
    outcome: Outcome,
    check_steps_max: Option<u64>,
    runs: u64,
    is_out_of_runs: bool,
    is_ended: bool,
}

impl Shrinker<'_> {
    fn all_passes(&mut self) -> Result<(), RunError> {
        for round in 0..ROUNDS_MAX {
            let before = (self.best.seed, self.best.plan.clone());
            self.time()?;
            self.first_operations()?;
            self.forced_points()?;
            self.faults(0)?;
            self.rest()?;
            self.cluster()?;
            self.clients()?;
            self.operators()?;
            if self.best.plan.faults.len() > FAULTS_ENOUGH {
                self.faults(OTHER_SEEDS)?;
            }
            self.quiet_settings()?;
            self.certain_points()?;
            self.explicit_decisions()?;
            self.lost_reply()?;
            self.single_operations()?;
            self.operations_in_place()?;
            self.lowest_keys()?;
            self.simpler_faults()?;
            self.time()?;
            let is_same = before == (self.best.seed, self.best.plan.clone());
            if is_same || self.is_over() || round + 1 == ROUNDS_MAX {
                break;
            }
        }
        Ok(())
    }

    fn is_over(&self) -> bool {
        self.is_out_of_runs || self.is_ended
    }

    /// The time until which a candidate is run: long enough to fail as the best one does, and no longer.
    fn until_ms(&self) -> Option<u64> {
        (!self.outcome.is_complete).then(|| self.failed_at_ms() * LATER_FACTOR + LATER_MS)
    }

    fn failed_at_ms(&self) -> u64 {
        (self.outcome.sim_seconds * 1_000.0) as u64
    }

    /// Runs the best plan again, and returns its scene with the log of messages.
    fn record(&self) -> Result<Scene, RunError> {
        let (nodes, clients) = self.best.plan.configuration.names();
        let stage = Stage::new(Scene::new(nodes.into_iter().chain(clients)));
        stage.lock().sent = Some(Vec::new());
        let options = RunOptions {
            stage: Some(stage.clone()),
            check_steps_max: self.check_steps_max,
            ..RunOptions::default()
        };
        runner::run(self.simulate, &self.best, &options)?;
        Ok(std::mem::take(&mut *stage.lock()))
    }

    /// Tries `candidates` in order, and keeps the first one that fails in the same way. Returns its place.
    fn try_first(&mut self, candidates: &[RunRequest]) -> Result<Option<usize>, RunError> {
        let left = self.effort.runs_max.saturating_sub(self.runs);
        let tried = candidates.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        self.is_out_of_runs |= tried < candidates.len();
        let options = RunOptions {
            until_ms: self.until_ms(),
            check_steps_max: self.check_steps_max,
            ..RunOptions::default()
        };
        let is_ended = AtomicBool::new(self.is_ended);
        let fails = |request: &RunRequest| -> Result<Option<Outcome>, RunError> {
            if is_ended.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let outcome = runner::run(self.simulate, request, &options)?;
            if (self.progress)(self.runs, &self.best.plan).is_break() {
                is_ended.store(true, Ordering::Relaxed);
            }
            Ok((fingerprint_of(&outcome) == Some(self.fingerprint)).then_some(outcome))
        };
        let found = parallel::first(&candidates[..tried], self.effort.jobs, fails)?;
        self.is_ended = is_ended.into_inner();
        // Candidates are counted as one thread would run them, so that the budget means the same for any number of
        // threads.
        self.runs += found.as_ref().map_or(tried, |(place, _)| place + 1) as u64;
        let Some((place, outcome)) = found else { return Ok(None) };
        self.best = candidates[place].clone();
        self.outcome = outcome;
        Ok(Some(place))
    }

    /// Removes series of successive parts, long series first. `len` counts the parts, `without` makes a plan without
    /// some of them. Each plan is tried with the present seed, or with this many other seeds.
    fn remove(
        &mut self,
        other_seeds: u64,
        len: impl Fn(&Plan) -> usize,
        without: impl Fn(&Plan, Range<usize>) -> Plan,
    ) -> Result<(), RunError> {
        let mut size = len(&self.best.plan);
        while size >= 1 {
            // Parts are removed from the end: late ones seldom matter, and their removal does not change what came
            // before.
            let mut end = len(&self.best.plan);
            while end > 0 && !self.is_over() {
                let seeds = self.seeds(other_seeds);
                let mut starts = Vec::new();
                let mut candidates = Vec::new();
                let mut high = end;
                while high > 0 {
                    let low = high.saturating_sub(size);
                    let plan = without(&self.best.plan, low..high);
                    for seed in &seeds {
                        starts.push(low);
                        candidates.push(RunRequest { seed: *seed, plan: plan.clone(), ..self.best.clone() });
                    }
                    high = low;
                }
                match self.try_first(&candidates)? {
                    Some(place) => end = starts[place],
                    None => break,
                }
            }
            size /= 2;
        }
        Ok(())
    }

    fn seeds(&self, others: u64) -> Vec<u64> {
        match others {
            0 => vec![self.best.seed],
            others => (1..=others).map(|more| self.best.seed.wrapping_add(more)).collect(),
        }
    }

    /// Tries plans that are made from the best one, until none of them fails any more.
    fn each(&mut self, plans: impl Fn(&Plan, &Outcome) -> Vec<Plan>) -> Result<(), RunError> {
        let mut skip = 0;
        while !self.is_over() {
            let of = |plan: Plan| RunRequest { plan, ..self.best.clone() };
            let candidates: Vec<RunRequest> =
                plans(&self.best.plan, &self.outcome).into_iter().map(of).collect();
            // Plans that did not fail before the accepted one are only tried again in the next round.
            let rest = candidates.get(skip..).unwrap_or_default();
            match self.try_first(rest)? {
                Some(place) => skip += place,
                None => break,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
