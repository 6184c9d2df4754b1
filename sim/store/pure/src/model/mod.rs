//! Bounded model checking of the production code. Where the scheduler samples executions at random, this
//! explores all of them within bounds.
//!
//! Each [`spec`](specs) is a small system with bounds on its events. Stateright visits every reachable state
//! and checks its properties. Safety properties are `always` properties named after their oracle, and
//! `sometimes` properties guard against vacuous models. The models include [`founding`] (group bootstrap),
//! [`group`] (Raft cores, disks and messages) and [`sessions`] (the key-value machine with clients, retries
//! and eviction).
//!
//! The models use no tasks, clocks or async runtime, only the model checker's own threads.

pub mod bounds;
pub mod founding;
pub mod group;
mod judge;
pub mod reached;
pub mod sessions;
pub mod shards;
mod shared;
pub mod specs;
mod state;
pub(crate) mod steps;
mod story;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use eraft_base::mutants::Mutants;
use serde::Serialize;
use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::core::quiet;
use crate::core::seeds::PANIC;
use crate::diagnosis::Statement;
use crate::outcome::Verdict;
use crate::scope::Scope;
use steps::Narrate;

/// Options for a model checking run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The names of the models to check; empty means all.
    pub only: Vec<String>,
    /// The number of models to check in parallel.
    pub jobs: usize,
    /// The time limit per model, after which it is left incomplete.
    pub time_max: Option<Duration>,
    /// Overrides for the bounds of the group models, by name.
    pub bounds: Vec<(String, u8)>,
    /// The enabled mutant, if any.
    pub mutants: Mutants,
}

/// Stops a model early when its time is up or another model has found a violation.
#[derive(Clone, Debug, Default)]
pub struct Brake {
    until: Option<Instant>,
    is_pulled: Arc<AtomicBool>,
    is_noticed: Arc<AtomicBool>,
    /// Set once the states have been visited: the steps to a violation may then be followed without a brake.
    is_over: Arc<AtomicBool>,
    /// Restricts the model to one execution. A [`specs::Check`] hides its model's type and accepts only options and a
    /// brake, so a replay reaches the model through this field.
    replay: Option<Arc<steps::Request>>,
    /// Whether the premises are checked. It reaches the model in the same way.
    scope: Scope,
}

impl Brake {
    /// Whether the model must stop. Its states then have no successors.
    pub fn is_on(&self) -> bool {
        let is_late = self.until.is_some_and(|until| Instant::now() >= until);
        let is_on = is_late || self.is_pulled.load(Ordering::Relaxed);
        if self.is_over.load(Ordering::Relaxed) {
            return false;
        }
        if is_on {
            self.is_noticed.store(true, Ordering::Relaxed);
        }
        is_on
    }
}

/// A violation, with its counterexample.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ModelViolation {
    /// The property that does not hold.
    pub oracle: String,
    /// A description of the violation, with the values involved.
    pub message: String,
    /// The steps of the counterexample.
    pub steps: Vec<String>,
}

/// The result of one model.
#[derive(Clone, Debug, Serialize)]
pub struct ModelReport {
    /// Its name.
    pub model: String,
    /// A short description.
    pub about: String,
    /// The bounds that were used.
    pub bounds: BTreeMap<String, u64>,
    /// The number of transitions explored.
    pub steps: u64,
    /// Distinct states.
    pub distinct: u64,
    /// The length of the longest execution.
    pub depth: u64,
    /// Wall-clock time.
    pub seconds: f64,
    /// Whether every state within the bounds was visited.
    pub is_complete: bool,
    /// The states that the model has to reach, and whether it did.
    pub reached: BTreeMap<String, bool>,
    /// The first violation.
    pub violation: Option<ModelViolation>,
    /// The outcome.
    pub verdict: Verdict,
}

/// The result of all models.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The result of each model. After one finds a violation, running models are left undecided and no more
    /// are started.
    pub models: Vec<ModelReport>,
    /// Distinct states, over all models.
    pub distinct: u64,
    /// Wall-clock time.
    pub seconds: f64,
    /// The outcome.
    pub verdict: Verdict,
}

impl Report {
    /// The first violation found, if any.
    pub fn violation(&self) -> Option<&ModelViolation> {
        self.models.iter().find_map(|model| model.violation.as_ref())
    }
}

/// A model, with what its report needs.
pub(crate) struct Spec<M: Model> {
    pub model: M,
    pub name: &'static str,
    pub about: &'static str,
    pub bounds: BTreeMap<String, u64>,
    /// The maximum number of steps in one execution; 0 means unlimited.
    pub depth_max: usize,
    /// Describes a state that violates a property.
    pub explain: fn(&M, &<M as Model>::State) -> Statement,
}

impl<M: Model> Spec<M> {
    /// A report without the results of an exploration.
    fn unexplored(&self, started: Instant, violation: Option<ModelViolation>) -> ModelReport {
        ModelReport {
            model: self.name.to_owned(),
            about: self.about.to_owned(),
            bounds: self.bounds.clone(),
            steps: 0,
            distinct: 0,
            depth: 0,
            seconds: started.elapsed().as_secs_f64(),
            is_complete: false,
            reached: BTreeMap::new(),
            verdict: if violation.is_some() { Verdict::Fail } else { Verdict::Undecided },
            violation,
        }
    }
}

/// Checks the models in parallel. Each model is single-threaded, so its states and first violation are the
/// same on every run. Once a model finds a violation, such as a mutant, no further model is started.
pub fn run(options: &Options) -> Report {
    run_within(options, Scope::ALL)
}

/// Like [`run`], but checks the premises only if they are in `scope`.
pub fn run_within(options: &Options, scope: Scope) -> Report {
    let started = Instant::now();
    let is_pulled = Arc::new(AtomicBool::new(false));
    let is_wanted = |name| options.only.is_empty() || options.only.iter().any(|only| only == name);
    let checks: Vec<_> = specs::all().into_iter().filter(|check| is_wanted(check.name)).collect();
    let next = AtomicUsize::new(0);
    let work = || {
        let mut done = Vec::new();
        while !is_pulled.load(Ordering::Relaxed) {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(check) = checks.get(at) else { break };
            let until = options.time_max.map(|time_max| Instant::now() + time_max);
            let brake = Brake { until, is_pulled: is_pulled.clone(), scope, ..Brake::default() };
            let report = (check.run)(options, brake);
            is_pulled.fetch_or(report.verdict == Verdict::Fail, Ordering::Relaxed);
            done.push((at, report));
        }
        done
    };
    let jobs = options.jobs.clamp(1, checks.len().max(1));
    let mut models: Vec<(usize, ModelReport)> = std::thread::scope(|threads| {
        let handles: Vec<_> = (0..jobs).map(|_| threads.spawn(work)).collect();
        let done = handles.into_iter().map(|thread| thread.join().expect("a model's panic is caught inside"));
        done.flatten().collect()
    });
    models.sort_by_key(|(at, _)| *at);
    let models: Vec<ModelReport> = models.into_iter().map(|(_, report)| report).collect();
    let any = |verdict| models.iter().any(|report| report.verdict == verdict);
    let order = [Verdict::Fail, Verdict::Vacuous, Verdict::Undecided];
    let verdict = order.into_iter().find(|verdict| any(*verdict)).unwrap_or(Verdict::Pass);
    let distinct = models.iter().map(|report| report.distinct).sum();
    Report { models, distinct, seconds: started.elapsed().as_secs_f64(), verdict }
}

/// Visits every state of a model.
fn check<M>(spec: Spec<M>, brake: &Brake) -> ModelReport
where
    M: Narrate + Clone + Send + Sync + 'static,
    M::State: Clone + Debug + PartialEq + Hash + Send + Sync,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let started = Instant::now();
    if let Some(request) = &brake.replay {
        request.answer(&spec);
        return spec.unexplored(started, None);
    }
    let (model, explain) = (spec.model.clone(), spec.explain);
    let properties: Vec<_> =
        model.properties().into_iter().map(|property| (property.name, property.expectation)).collect();
    // The checker's depth counts states, which are one more than the steps, and the last state is not expanded.
    let states_max = if spec.depth_max > 0 { spec.depth_max + 2 } else { 0 };
    let builder = model.checker().finish_when(HasDiscoveries::AnyFailures).target_max_depth(states_max);
    let checker = quiet::catch(|| builder.spawn_bfs().join());
    brake.is_over.store(true, Ordering::Relaxed);
    let checker = match checker {
        Ok(checker) => checker,
        Err(message) => {
            let found = steps::find_panic(spec.model.clone(), states_max);
            let unlocated = ModelViolation { oracle: PANIC.to_owned(), message, steps: Vec::new() };
            return spec.unexplored(started, Some(found.unwrap_or(unlocated)));
        }
    };
    let is_left = brake.is_noticed.load(Ordering::Relaxed);
    let discoveries = checker.discoveries();
    // A model that was stopped early has incomplete executions, so `eventually` properties cannot be checked.
    let judges = |expectation: &Expectation| match expectation {
        Expectation::Always => true,
        Expectation::Eventually => !is_left,
        Expectation::Sometimes => false,
    };
    let violation = properties
        .iter()
        .filter(|(_, expectation)| judges(expectation))
        .find_map(|(oracle, _)| discoveries.get(oracle).map(|path| (oracle, path.clone())))
        .map(|(oracle, path)| ModelViolation {
            oracle: (*oracle).to_owned(),
            message: explain(checker.model(), path.last_state()).to_string(),
            steps: path.into_actions().iter().map(|action| checker.model().format_action(action)).collect(),
        });
    let reached: BTreeMap<String, bool> = properties
        .iter()
        .filter(|(_, expectation)| *expectation == Expectation::Sometimes)
        .map(|(name, _)| ((*name).to_owned(), discoveries.contains_key(name)))
        .collect();
    let is_complete = violation.is_none() && !is_left;
    let verdict = match () {
        () if violation.is_some() => Verdict::Fail,
        () if is_left => Verdict::Undecided,
        () if reached.values().any(|reached| !reached) => Verdict::Vacuous,
        () => Verdict::Pass,
    };
    ModelReport {
        steps: checker.state_count() as u64,
        distinct: checker.unique_state_count() as u64,
        depth: checker.max_depth() as u64,
        is_complete,
        reached,
        verdict,
        ..spec.unexplored(started, violation)
    }
}
