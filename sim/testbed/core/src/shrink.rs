//! The search for the smallest plan that fails in the same way. The subject proposes the candidates.
//!
//! Candidates run in parallel, but the first failing one in a fixed order is chosen. The result therefore does not depend on
//! the number of threads or the machine, unless the progress callback ends the search early.

use std::ops::{ControlFlow, Range};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{Case, RunError, RunResult, Subject, parallel};

/// The maximum number of rounds. They are repeated for as long as the case gets smaller.
const ROUNDS_MAX: usize = 6;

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

/// Called after every candidate with the number of candidates and the smallest plan so far. A `Break` ends the search with
/// that plan.
pub type Progress<'a, P> = &'a (dyn Fn(u64, &P) -> ControlFlow<()> + Sync);

/// The state of a search.
#[non_exhaustive]
pub struct Search<'a, S: Subject> {
    /// The simulator that runs the candidates.
    pub subject: &'a S,
    /// The smallest failing case so far.
    pub best: Case<S::Plan>,
    /// The outcome of `best`.
    pub outcome: S::Outcome,
    /// The number of candidates that were run.
    pub runs: u64,
    /// Whether the budget of candidates ended the search.
    pub is_out_of_runs: bool,
    /// Whether the progress callback ended the search.
    pub is_ended: bool,
    fingerprint: &'a str,
    effort: Effort,
    progress: Progress<'a, S::Plan>,
}

impl<'a, S: Subject> Search<'a, S> {
    /// Runs `case`, and starts a search from it if it fails with `fingerprint`.
    pub fn new(
        subject: &'a S,
        case: Case<S::Plan>,
        fingerprint: &'a str,
        effort: Effort,
        progress: Progress<'a, S::Plan>,
    ) -> Result<Self, ShrinkError> {
        let outcome = subject.run(&case)?;
        if outcome.fingerprint() != Some(fingerprint) {
            return Err(ShrinkError::Another { wanted: fingerprint.to_owned(), found: ending(&outcome) });
        }
        let (runs, is_out_of_runs, is_ended) = (0, false, false);
        Ok(Self {
            subject,
            best: case,
            outcome,
            runs,
            is_out_of_runs,
            is_ended,
            fingerprint,
            effort,
            progress,
        })
    }

    /// Repeats `round` until it no longer changes the best case.
    pub fn repeat(&mut self, round: impl Fn(&mut Self) -> Result<(), RunError>) -> Result<(), RunError> {
        for _ in 0..ROUNDS_MAX {
            let before = self.best.clone();
            round(self)?;
            if before == self.best || self.is_over() {
                break;
            }
        }
        Ok(())
    }

    /// Runs the best case to its end, and checks that it still fails in the same way.
    pub fn confirm(&mut self) -> Result<(), RunError> {
        self.outcome = self.subject.run(&self.best)?;
        if self.outcome.fingerprint() == Some(self.fingerprint) {
            return Ok(());
        }
        let (found, wanted) = (ending(&self.outcome), self.fingerprint);
        Err(RunError::Internal(format!(
            "the shrunk plan ends in `{found}` when it is run again, not in `{wanted}`"
        )))
    }

    /// Whether no more candidates may be run.
    pub fn is_over(&self) -> bool {
        self.is_out_of_runs || self.is_ended
    }

    /// Tries `candidates` in order, and keeps the first one that fails in the same way. Returns its position.
    pub fn try_first(&mut self, candidates: &[Case<S::Plan>]) -> Result<Option<usize>, RunError> {
        let left = self.effort.runs_max.saturating_sub(self.runs);
        let tried = candidates.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        self.is_out_of_runs |= tried < candidates.len();
        let is_ended = AtomicBool::new(self.is_ended);
        let fails = |case: &Case<S::Plan>| -> Result<Option<S::Outcome>, RunError> {
            if is_ended.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let outcome = self.subject.run_candidate(case, &self.outcome)?;
            if (self.progress)(self.runs, &self.best.plan).is_break() {
                is_ended.store(true, Ordering::Relaxed);
            }
            Ok((outcome.fingerprint() == Some(self.fingerprint)).then_some(outcome))
        };
        let found = parallel::first(&candidates[..tried], self.effort.jobs, fails)?;
        self.is_ended = is_ended.into_inner();
        // Count the candidates that one thread would have run, so that the budget does not depend on the number of threads.
        self.runs += found.as_ref().map_or(tried, |(place, _)| place + 1) as u64;
        let Some((place, outcome)) = found else { return Ok(None) };
        self.best = candidates[place].clone();
        self.outcome = outcome;
        Ok(Some(place))
    }

    /// Removes ranges of parts, long ranges first. `len` counts the parts, and `without` returns a plan without some of
    /// them. Each plan is tried with the current seed, or with `other_seeds` others if that is not 0.
    pub fn remove(
        &mut self,
        other_seeds: u64,
        len: impl Fn(&S::Plan) -> usize,
        without: impl Fn(&S::Plan, Range<usize>) -> S::Plan,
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
                        candidates.push(Case { seed: *seed, plan: plan.clone() });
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
    pub fn each(&mut self, plans: impl Fn(&S::Plan, &S::Outcome) -> Vec<S::Plan>) -> Result<(), RunError> {
        let mut skip = 0;
        while !self.is_over() {
            let of = |plan| Case { seed: self.best.seed, plan };
            let candidates: Vec<Case<S::Plan>> =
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

/// The fingerprint of an outcome, or its verdict if it has none.
fn ending(outcome: &impl RunResult) -> String {
    outcome.fingerprint().unwrap_or(outcome.verdict().word()).to_owned()
}
