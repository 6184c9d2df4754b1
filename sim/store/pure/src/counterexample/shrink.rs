//! Minimizes a counterexample by delta debugging (Zeller and Hildebrandt, 2002).
//!
//! A candidate is kept if it fails with the same fingerprint and is smaller. It is kept as it was executed, so removing
//! one step also removes all steps that depended on it. The search has no random choices.

use std::ops::ControlFlow;

use eraft_base::mutants::Mutants;

use super::{Counterexample, Recorded, raft, shard};
use crate::core::replay::{Matching, Step};

/// Removing every pair of steps takes a quadratic number of runs, so it is tried only up to this many steps.
const PAIRS_STEPS_MAX: usize = 120;

/// The result of shrinking.
#[derive(Debug)]
#[non_exhaustive]
pub struct Shrunk {
    /// The smallest counterexample found.
    pub counterexample: Counterexample,
    /// The number of candidates tried.
    pub runs: u64,
    /// Whether the search ended because no candidate was left, rather than because it was stopped.
    pub is_complete: bool,
}

/// Receives the number of candidates tried and the current number of steps, and decides whether to continue.
type Progress<'a> = &'a dyn Fn(u64, usize) -> ControlFlow<()>;

struct Search<'a> {
    best: Counterexample,
    mutants: Mutants,
    fingerprint: &'a str,
    runs: u64,
    progress: Progress<'a>,
}

impl Counterexample {
    /// Searches for a smaller counterexample that fails with `fingerprint`. Returns `None` if this one does not.
    ///
    /// Before each candidate, `progress` receives the number of candidates tried and the current number of steps.
    pub fn shrink(&self, mutants: Mutants, fingerprint: &str, progress: Progress<'_>) -> Option<Shrunk> {
        let replay = self.execute(mutants, Matching::Exact, false);
        replay.violation.filter(|violation| violation.fingerprint == fingerprint)?;
        let mut search = Search { best: replay.executed, mutants, fingerprint, runs: 0, progress };
        let is_complete = search.run().is_continue();
        Some(Shrunk { counterexample: search.best, runs: search.runs, is_complete })
    }

    /// A copy without the steps at the positions that `is_removed` selects.
    pub(super) fn without(&self, mut is_removed: impl FnMut(usize) -> bool) -> Self {
        let mut copy = self.clone();
        let mut positions = 0..;
        let mut is_kept = || !positions.next().is_some_and(&mut is_removed);
        match &mut copy.0 {
            Recorded::Raft { steps, .. } => steps.retain(|_| is_kept()),
            Recorded::Shard { steps, .. } => steps.retain(|_| is_kept()),
            Recorded::Transactions { steps, .. } => steps.retain(|_| is_kept()),
            Recorded::Store { steps, .. } | Recorded::Model { steps, .. } => steps.retain(|_| is_kept()),
            Recorded::Seed { .. } => {}
        }
        copy
    }

    /// Every accepted candidate has a lower cost than its predecessor, so the search ends.
    fn cost(&self) -> (usize, usize) {
        let complexity = match &self.0 {
            Recorded::Raft { setup, steps } => setup.complexity(steps),
            Recorded::Shard { setup, steps } => setup.complexity(steps),
            Recorded::Transactions { steps, .. } => steps.iter().map(|step| step.action.complexity()).sum(),
            Recorded::Store { .. } | Recorded::Model { .. } | Recorded::Seed { .. } => 0,
        };
        (self.steps(), complexity)
    }

    /// Variants with a smaller setup, without the steps that no longer fit it.
    fn simpler_setups(&self) -> Vec<Self> {
        match &self.0 {
            Recorded::Raft { setup, steps } => raft::simpler_setups(setup, steps)
                .into_iter()
                .filter(|(setup, _)| setup.check().is_ok())
                .map(|(setup, mut steps)| {
                    steps.retain(|step| setup.check_step(step, true).is_ok());
                    Self(Recorded::Raft { setup, steps })
                })
                .collect(),
            Recorded::Shard { setup, steps } => shard::simpler_setups(setup)
                .into_iter()
                .filter(|setup| setup.check().is_ok())
                .map(|setup| {
                    let steps = steps.iter().filter(|step| setup.check_step(step, true).is_ok());
                    Self(Recorded::Shard { steps: steps.cloned().collect(), setup })
                })
                .collect(),
            Recorded::Transactions { .. }
            | Recorded::Store { .. }
            | Recorded::Model { .. }
            | Recorded::Seed { .. } => Vec::new(),
        }
    }

    /// Variants with a simpler action at position `at`.
    fn simpler_actions(&self, at: usize) -> Vec<Self> {
        fn replaced<A: Clone>(steps: &[Step<A>], at: usize, action: A) -> Vec<Step<A>> {
            let mut steps = steps.to_vec();
            steps[at].action = action;
            steps
        }
        match &self.0 {
            Recorded::Raft { setup, steps } => raft::simpler_action(&steps[at].action)
                .into_iter()
                .map(|action| {
                    Self(Recorded::Raft { setup: setup.clone(), steps: replaced(steps, at, action) })
                })
                .collect(),
            Recorded::Shard { setup, steps } => shard::simpler_actions(&steps[at].action)
                .into_iter()
                .map(|action| {
                    Self(Recorded::Shard { setup: setup.clone(), steps: replaced(steps, at, action) })
                })
                .collect(),
            Recorded::Transactions { setup, steps } => steps[at]
                .action
                .simpler()
                .into_iter()
                .map(|action| {
                    Self(Recorded::Transactions { setup: *setup, steps: replaced(steps, at, action) })
                })
                .collect(),
            Recorded::Store { .. } | Recorded::Model { .. } | Recorded::Seed { .. } => Vec::new(),
        }
    }
}

impl Search<'_> {
    fn run(&mut self) -> ControlFlow<()> {
        loop {
            let before = self.best.cost();
            self.remove_chunks()?;
            self.simplify()?;
            if self.best.cost() == before && self.best.steps() <= PAIRS_STEPS_MAX {
                self.remove_pairs()?;
            }
            if self.best.cost() == before {
                return ControlFlow::Continue(());
            }
        }
    }

    /// Runs `candidate` and keeps it if it is an improvement. Returns whether it was kept.
    fn attempt(&mut self, candidate: &Counterexample) -> ControlFlow<(), bool> {
        (self.progress)(self.runs, self.best.steps())?;
        self.runs += 1;
        for matching in [Matching::Exact, Matching::Similar] {
            let replay = candidate.execute(self.mutants, matching, false);
            let is_same = replay.violation.is_some_and(|violation| violation.fingerprint == self.fingerprint);
            if is_same && replay.executed.cost() < self.best.cost() {
                self.best = replay.executed;
                return ControlFlow::Continue(true);
            }
            if replay.skipped.is_empty() {
                break;
            }
        }
        ControlFlow::Continue(false)
    }

    /// Attempts the candidates until one is kept. Returns whether one was.
    fn attempt_any(&mut self, candidates: Vec<Counterexample>) -> ControlFlow<(), bool> {
        for candidate in candidates {
            if self.attempt(&candidate)? {
                return ControlFlow::Continue(true);
            }
        }
        ControlFlow::Continue(false)
    }

    /// Removes consecutive steps, in chunks that halve in size down to a single step.
    fn remove_chunks(&mut self) -> ControlFlow<()> {
        let mut size = self.best.steps();
        while size > 0 {
            let mut start = 0;
            while start < self.best.steps() {
                if !self.attempt(&self.best.without(|at| (start..start + size).contains(&at)))? {
                    start += size;
                }
            }
            size = size.min(self.best.steps()) / 2;
        }
        ControlFlow::Continue(())
    }

    fn simplify(&mut self) -> ControlFlow<()> {
        while self.attempt_any(self.best.simpler_setups())? {}
        let mut at = 0;
        while at < self.best.steps() {
            if !self.attempt_any(self.best.simpler_actions(at))? {
                at += 1;
            }
        }
        ControlFlow::Continue(())
    }

    /// Removes two steps together, with or without the steps between them. This finds steps that cancel each other,
    /// such as a crash and a restart, or a whole election.
    fn remove_pairs(&mut self) -> ControlFlow<()> {
        let mut first = 0;
        while first < self.best.steps() {
            let mut last = first + 1;
            while last < self.best.steps() {
                let range = self.best.without(|at| (first..=last).contains(&at));
                let pair = self.best.without(|at| at == first || at == last);
                last = if self.attempt_any(vec![range, pair])? { first + 1 } else { last + 1 };
            }
            first += 1;
        }
        ControlFlow::Continue(())
    }
}
