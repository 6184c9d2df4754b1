//! Shrinks a failing plan to the smallest one that produces the same violation.
//!
//! A plan is plain data and all randomness is counter-based, so removing one part leaves the rest unchanged.
//! Random message loss is an exception, because it counts messages, so it is replaced by explicit decisions.
//! Faults, operations, clients, nodes, groups, settings and time are removed or simplified as long as the run
//! still fails with the same fingerprint. The search itself is in [`eraft_testbed_core::shrink`].
//!
//! A run that violates liveness spends most of its time waiting. Its candidates therefore run with shorter waits, and the result of
//! each pass is confirmed with the plan's own.

mod cluster;
mod decisions;
mod passes;
mod simpler;
mod timed;
mod work;

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use eraft_testbed_core::shrink::Search;
pub use eraft_testbed_core::shrink::{Effort, RUNS_MAX, SECONDS_MAX, ShrinkError};
use eraft_testbed_core::{Case, RunResult, Subject};

use crate::artifact::RunRequest;
pub use crate::artifact::Size;
use eraft_sim_plan::scenario::places;
use eraft_sim_plan::scene::traffic::{Log, Sent};
use eraft_sim_plan::scene::{Scene, Stage};
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::outcome::Outcome;

use crate::runner::{self, RunError, RunOptions, Simulate};

pub use work::operations_of;

/// A candidate may fail this much later than the plan it is made from: a factor and a constant.
const LATER_FACTOR: u64 = 2;
const LATER_MS: u64 = 2_000;
/// While more faults than this are left, other seeds are tried too, which have other latencies.
const FAULTS_ENOUGH: usize = 3;
/// The number of other seeds that each of those candidates is run with.
const OTHER_SEEDS: u64 = 4;
/// Steps of the search that explains a candidate's operations, if they were enough for the run itself. The whole budget
/// of a judgement takes some seconds, and shrinking needs hundreds of runs.
const CHECK_STEPS_MAX: u64 = 1 << 20;
/// The limit of a candidate's waits for progress, while the violation is one of liveness.
const SHORT_WAIT_MS: u64 = 4_000;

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

/// Called after every candidate with the number of candidates and the smallest plan so far. A `Break` ends the search
/// with that plan.
pub type Progress<'a> = eraft_testbed_core::shrink::Progress<'a, Plan>;

/// Shrinks `request`, which fails with `fingerprint`. `progress` is called after every candidate, and may end the
/// search.
pub fn shrink(
    simulate: Simulate,
    request: &RunRequest,
    fingerprint: &str,
    effort: Effort,
    progress: Progress<'_>,
) -> Result<Shrunk, ShrinkError> {
    let cluster = Cluster {
        simulate,
        template: request,
        check_steps_max: OnceLock::new(),
        has_short_waits: AtomicBool::new(false),
    };
    let case = Case { seed: request.seed, plan: request.plan.clone() };
    let mut search = Search::new(&cluster, case, fingerprint, effort, progress)?;
    let before = Size::of(&request.plan, &search.outcome);
    let frugal = RunOptions { check_steps_max: Some(CHECK_STEPS_MAX), ..RunOptions::default() };
    if !search.outcome.is_complete
        || runner::run(simulate, request, &frugal)?.fingerprint() == Some(fingerprint)
    {
        cluster.check_steps_max.get_or_init(|| CHECK_STEPS_MAX);
    }
    if search.outcome.violation.as_ref().is_some_and(|violation| violation.oracle.ends_with("liveness")) {
        cluster.has_short_waits.store(true, Ordering::Relaxed);
        let is_same =
            cluster.run_candidate(&search.best, &search.outcome)?.fingerprint() == Some(fingerprint);
        cluster.has_short_waits.store(is_same, Ordering::Relaxed);
    }
    search.repeat(|search| Shrinker(search).all_passes())?;
    let plan = &mut search.best.plan;
    let is_left = |kind: &String| plan.faults.iter().any(|fault| fault.kind().id() == kind);
    plan.kinds.retain(is_left);
    search.confirm()?;
    Ok(Shrunk {
        before,
        after: Size::of(&search.best.plan, &search.outcome),
        request: cluster.request(&search.best),
        outcome: search.outcome,
        runs: search.runs,
        is_out_of_runs: search.is_out_of_runs,
        is_ended: search.is_ended,
    })
}

/// The simulated cluster as a subject of the testbed.
struct Cluster<'a> {
    simulate: Simulate,
    /// The scenario and the mutant of all runs.
    template: &'a RunRequest,
    /// The reduced budget of the linearizability check in candidates, if it suffices to find the violation.
    check_steps_max: OnceLock<u64>,
    /// Whether candidates wait at most [`SHORT_WAIT_MS`] for progress.
    has_short_waits: AtomicBool,
}

impl Cluster<'_> {
    fn request(&self, case: &Case<Plan>) -> RunRequest {
        RunRequest { seed: case.seed, plan: case.plan.clone(), ..self.template.clone() }
    }

    fn candidate_options(&self) -> RunOptions {
        RunOptions { check_steps_max: self.check_steps_max.get().copied(), ..RunOptions::default() }
    }
}

impl Subject for Cluster<'_> {
    type Plan = Plan;
    type Outcome = Outcome;

    fn run(&self, case: &Case<Plan>) -> Result<Outcome, RunError> {
        runner::run(self.simulate, &self.request(case), &RunOptions::default())
    }

    fn run_candidate(&self, case: &Case<Plan>, best: &Outcome) -> Result<Outcome, RunError> {
        let until_ms = (!best.is_complete).then(|| failed_at_ms(best) * LATER_FACTOR + LATER_MS);
        let mut request = self.request(case);
        if self.has_short_waits.load(Ordering::Relaxed) {
            let phases = &mut request.plan.configuration.phases;
            phases.settle_ms = phases.settle_ms.min(SHORT_WAIT_MS);
            phases.acknowledge_ms = phases.acknowledge_ms.min(SHORT_WAIT_MS);
        }
        runner::run(self.simulate, &request, &RunOptions { until_ms, ..self.candidate_options() })
    }
}

fn failed_at_ms(outcome: &Outcome) -> u64 {
    (outcome.sim_seconds * 1_000.0) as u64
}

type Pass<S> = fn(&mut S) -> Result<(), RunError>;

/// A search with the passes that know the plan of a cluster.
struct Shrinker<'s, 'a>(&'s mut Search<'a, Cluster<'a>>);

impl<'a> Deref for Shrinker<'_, 'a> {
    type Target = Search<'a, Cluster<'a>>;

    fn deref(&self) -> &Self::Target {
        self.0
    }
}

impl DerefMut for Shrinker<'_, '_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.0
    }
}

impl Shrinker<'_, '_> {
    fn all_passes(&mut self) -> Result<(), RunError> {
        let passes: [Pass<Self>; 17] = [
            Self::time,
            Self::first_operations,
            Self::forced_points,
            |shrinker| shrinker.faults(0),
            Self::rest,
            Self::cluster,
            Self::clients,
            Self::operators,
            |shrinker| {
                if shrinker.best.plan.faults.len() > FAULTS_ENOUGH {
                    shrinker.faults(OTHER_SEEDS)
                } else {
                    Ok(())
                }
            },
            Self::quiet_settings,
            Self::certain_points,
            Self::explicit_decisions,
            Self::lost_reply,
            Self::single_operations,
            Self::operations_in_place,
            Self::lowest_keys,
            Self::simpler_faults,
        ];
        passes.into_iter().try_for_each(|pass| self.confirmed(pass))?;
        self.confirmed(Self::time)
    }

    /// Runs `pass`. If short waits have made a plan fail that is only slow, repeats the pass with the plan's own waits.
    fn confirmed(&mut self, pass: Pass<Self>) -> Result<(), RunError> {
        let has_short_waits = &self.0.subject.has_short_waits;
        if !has_short_waits.load(Ordering::Relaxed) {
            return pass(self);
        }
        let (best, outcome) = (self.best.clone(), self.outcome.clone());
        pass(self)?;
        if self.best == best {
            return Ok(());
        }
        // Later passes need the time at which the plan fails with its own waits.
        let confirmed = self.subject.run(&self.best)?;
        if confirmed.fingerprint() == outcome.fingerprint() {
            self.outcome = confirmed;
            return Ok(());
        }
        (self.best, self.outcome) = (best, outcome);
        has_short_waits.store(false, Ordering::Relaxed);
        pass(self)?;
        has_short_waits.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Runs the best plan again, and returns its scene with the log of messages.
    fn record(&self) -> Result<(Scene, Vec<Sent>), RunError> {
        let (nodes, clients) = self.best.plan.configuration.names();
        let log = Arc::new(Log::default());
        let stage = Stage::new(Scene::new(nodes.into_iter().chain(clients))).with_attachment(log.clone());
        let options = RunOptions { stage: Some(stage.clone()), ..self.subject.candidate_options() };
        runner::run(self.subject.simulate, &self.subject.request(&self.best), &options)?;
        Ok((std::mem::take(&mut *stage.lock()), std::mem::take(&mut *log.lock())))
    }
}

#[cfg(test)]
pub(crate) mod tests;
