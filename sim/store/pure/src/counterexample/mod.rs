//! The explicit steps that lead to a violation in a scheduler or a model.
//!
//! A campaign records nothing. After a failure the seed is run again with a recorder, and the recorded steps can then
//! be replayed, shrunk and described without the seed. A replay skips any step that the scheduler could not have
//! chosen in the current state, so every subsequence of a counterexample is a legal execution.

mod shrink;

use eraft_base::mutants::Mutants;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use crate::core::replay::{Matching, Replayed, Step};
use crate::core::steps as raft;
pub use crate::core::story::{Event, Label, Line, Story, Transmission};
use crate::model::bounds::Bounds;
use crate::model::{self, ModelReport, specs};
use crate::oracles::Violation;
use crate::scheduler::Scheduler;
use crate::scope::Scope;
use crate::shards::{steps as shard, store};
use crate::transactions;
use crate::watchdog::Watch;
pub use shrink::Shrunk;

/// The maximum number of steps in a counterexample. The longest runs of the schedulers have about 5,000.
const STEPS_MAX: usize = 200_000;

/// An initial state and a list of steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Counterexample(Recorded);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Recorded {
    Raft {
        setup: raft::Setup,
        steps: Vec<Step<raft::Action>>,
    },
    Shard {
        setup: shard::Setup,
        steps: Vec<Step<shard::Action>>,
    },
    /// Some steps of the store's workload of `seed`, which the sharding scheduler runs after its own steps.
    Store {
        seed: u64,
        steps: Vec<Step<String>>,
    },
    Transactions {
        setup: transactions::Setup,
        steps: Vec<Step<transactions::Step>>,
    },
    Model {
        name: String,
        bounds: Vec<(String, u8)>,
        steps: Vec<Step<String>>,
        #[serde(default, skip_serializing_if = "Scope::is_all")]
        scope: Scope,
    },
    /// A whole seed, for a violation that recorded steps do not reproduce.
    Seed {
        scheduler: Scheduler,
        seed: u64,
        #[serde(default, skip_serializing_if = "Scope::is_all")]
        scope: Scope,
    },
}

/// The result of replaying a counterexample.
#[derive(Debug)]
#[non_exhaustive]
pub struct Replay {
    /// The steps as they were executed, up to the violation.
    pub executed: Counterexample,
    /// The IDs of the steps that were skipped because they were not applicable.
    pub skipped: Vec<u32>,
    /// The violation, if any.
    pub violation: Option<Violation>,
    /// The description of the run.
    pub story: Story,
}

/// The reason why a deserialized counterexample cannot be replayed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {reason}")]
#[non_exhaustive]
pub struct Invalid {
    /// The part that is invalid, such as `setup` or `step 17`.
    pub place: String,
    /// The cause.
    pub reason: String,
}

impl Replay {
    fn new<A>(replayed: Replayed<A>, plan: impl FnOnce(Vec<Step<A>>) -> Recorded) -> Self {
        let Replayed { steps, skipped, violation, story } = replayed;
        Self { executed: Counterexample(plan(steps)), skipped, violation, story: story.unwrap_or_default() }
    }

    /// A hash of every step, the state changes that it caused and the messages that it sent.
    ///
    /// It hashes their descriptions, so a stored artifact no longer replays exactly if one is reworded.
    pub fn digest(&self) -> u64 {
        let lines = self.story.lines.iter().flat_map(|line| [&line.text].into_iter().chain(&line.effects));
        let mut hasher = Xxh3Default::new();
        for text in lines.chain(self.story.messages.iter().map(|message| &message.label.text)) {
            hasher.update(text.as_bytes());
            hasher.update(b"\n");
        }
        hasher.digest()
    }
}

impl Counterexample {
    /// Records a seed of any scheduler.
    pub fn of_seed(scheduler: Scheduler, seed: u64, mutants: Mutants, scope: Scope) -> Self {
        if Watch::begin(|| (scheduler.name(), seed, mutants)).violation().is_some() {
            return Self(Recorded::Seed { scheduler, seed, scope });
        }
        match scheduler {
            Scheduler::Raft => Self::of_raft_seed(seed, mutants, scope),
            Scheduler::Shard => Self::of_shard_seed(seed, mutants, scope),
            Scheduler::Transactions => Self::of_transaction_seed(seed, mutants),
        }
    }

    /// Records a seed of the Raft scheduler.
    pub fn of_raft_seed(seed: u64, mutants: Mutants, scope: Scope) -> Self {
        let (setup, recorded) = raft::record(seed, mutants, scope);
        Self::verified(seed, mutants, Replay::new(recorded, |steps| Recorded::Raft { setup, steps }))
    }

    /// Records a seed of the sharding scheduler.
    pub fn of_shard_seed(seed: u64, mutants: Mutants, scope: Scope) -> Self {
        let (setup, recorded) = shard::record(seed, mutants, scope);
        if recorded.violation.is_none()
            && let Some((seed, steps)) = store::record(seed, mutants)
        {
            return Self(Recorded::Store { seed, steps });
        }
        Self::verified(seed, mutants, Replay::new(recorded, |steps| Recorded::Shard { setup, steps }))
    }

    /// Records a seed of the transaction scheduler.
    pub fn of_transaction_seed(seed: u64, mutants: Mutants) -> Self {
        let (setup, steps) = transactions::record(seed, mutants);
        Self(Recorded::Transactions { setup, steps })
    }

    /// The recorded steps if they have the same result as the seed, and otherwise the seed itself.
    fn verified(seed: u64, mutants: Mutants, recorded: Replay) -> Self {
        let whole = recorded.executed.with_seed(seed);
        let differs =
            |whole: &Self| whole.replay(mutants).violation.as_deref() != recorded.violation.as_deref();
        whole.filter(differs).unwrap_or(recorded.executed)
    }

    /// The counterexample in `report`, if it has one. The model was checked with `options` and `scope`.
    pub fn of_model(report: &ModelReport, options: &model::Options, scope: Scope) -> Option<Self> {
        let actions = report.violation.as_ref()?.steps.iter().cloned();
        let steps = (1..).zip(actions).map(|(id, action)| Step { id, action, message: None }).collect();
        Some(Self(Recorded::Model {
            name: report.model.clone(),
            bounds: options.bounds.clone(),
            steps,
            scope,
        }))
    }

    /// The scheduler or model, such as `core raft`, `core shard` or `model election`.
    pub fn source(&self) -> String {
        match self.origin() {
            Ok(scheduler) => format!("core {}", scheduler.name()),
            Err(model) => format!("model {model}"),
        }
    }

    /// The scheduler, or else the name of the model.
    fn origin(&self) -> Result<Scheduler, &str> {
        match &self.0 {
            Recorded::Raft { .. } => Ok(Scheduler::Raft),
            Recorded::Shard { .. } | Recorded::Store { .. } => Ok(Scheduler::Shard),
            Recorded::Transactions { .. } => Ok(Scheduler::Transactions),
            Recorded::Seed { scheduler, .. } => Ok(*scheduler),
            Recorded::Model { name, .. } => Err(name),
        }
    }

    /// A whole seed of the same scheduler, or `None` for a model.
    pub fn with_seed(&self, seed: u64) -> Option<Self> {
        let scheduler = self.origin().ok()?;
        Some(Self(Recorded::Seed { scheduler, seed, scope: self.scope() }))
    }

    /// The rules that a replay checks.
    pub fn scope(&self) -> Scope {
        match &self.0 {
            Recorded::Raft { setup, .. } => setup.scope,
            Recorded::Shard { setup, .. } => setup.scope,
            Recorded::Model { scope, .. } | Recorded::Seed { scope, .. } => *scope,
            Recorded::Store { .. } | Recorded::Transactions { .. } => Scope::ALL,
        }
    }

    /// Makes replays check only the rules that are also in `other`, as far as the scheduler has a choice.
    pub fn restrict(&mut self, other: Scope) {
        let scope = match &mut self.0 {
            Recorded::Raft { setup, .. } => &mut setup.scope,
            Recorded::Shard { setup, .. } => &mut setup.scope,
            Recorded::Model { scope, .. } | Recorded::Seed { scope, .. } => scope,
            Recorded::Store { .. } | Recorded::Transactions { .. } => return,
        };
        *scope = scope.and(other);
    }

    /// The number of steps.
    pub fn steps(&self) -> usize {
        match &self.0 {
            Recorded::Raft { steps, .. } => steps.len(),
            Recorded::Shard { steps, .. } => steps.len(),
            Recorded::Transactions { steps, .. } => steps.len(),
            Recorded::Store { steps, .. } | Recorded::Model { steps, .. } => steps.len(),
            Recorded::Seed { scheduler: Scheduler::Transactions, .. } => transactions::STEPS + 1,
            Recorded::Seed { .. } => 0,
        }
    }

    /// Checks a deserialized counterexample. Only a valid one gives a meaningful replay.
    pub fn check(&self) -> Result<(), Invalid> {
        let at = |place: &'static str| move |reason| Invalid { place: place.to_owned(), reason };
        if self.steps() > STEPS_MAX {
            return Err(at("steps")(format!("{} steps exceed the limit of {STEPS_MAX}", self.steps())));
        }
        match &self.0 {
            Recorded::Raft { setup, steps } => {
                setup.check().map_err(at("setup"))?;
                check_steps(steps, |step, is_last| setup.check_step(step, is_last))
            }
            Recorded::Shard { setup, steps } => {
                setup.check().map_err(at("setup"))?;
                check_steps(steps, |step, is_last| setup.check_step(step, is_last))
            }
            Recorded::Transactions { setup, steps } => {
                setup.check().map_err(at("setup"))?;
                check_steps(steps, |step, is_last| step.check_message(false).and(step.action.check(is_last)))
            }
            Recorded::Model { name, bounds, steps, .. } => {
                if specs::all().iter().all(|check| check.name != name) {
                    return Err(at("name")(format!("this build has no model `{name}`")));
                }
                if let Some((name, _)) =
                    bounds.iter().find(|(name, _)| !Bounds::NAMES.contains(&name.as_str()))
                {
                    return Err(at("bounds")(format!("this build has no bound `{name}`")));
                }
                check_steps(steps, |step, _| step.check_message(false))
            }
            Recorded::Store { steps, .. } => check_steps(steps, |step, _| step.check_message(false)),
            Recorded::Seed { .. } => Ok(()),
        }
    }

    /// Executes the steps until an oracle fails, and describes the run.
    pub fn replay(&self, mutants: Mutants) -> Replay {
        let watch = match &self.0 {
            Recorded::Seed { scheduler, seed, .. } => Watch::begin(|| (scheduler.name(), *seed, mutants)),
            steps => Watch::begin(|| (format!("{steps:?}"), mutants)),
        };
        let Some(violation) = watch.violation() else { return self.execute(mutants, Matching::Exact, true) };
        let setup = "the steps are not listed, because one of them does not return".to_owned();
        let story = Story::new(setup, Vec::new(), vec!["scheduler".to_owned()]);
        Replay { executed: self.clone(), skipped: Vec::new(), violation: Some(violation), story }
    }

    fn execute(&self, mutants: Mutants, matching: Matching, narrates: bool) -> Replay {
        match &self.0 {
            Recorded::Seed { scheduler: Scheduler::Transactions, seed, .. } => {
                Self::of_transaction_seed(*seed, mutants).execute(mutants, matching, narrates)
            }
            Recorded::Transactions { setup, steps } => {
                let replayed = transactions::replay(*setup, steps, mutants, narrates);
                Replay::new(replayed, |steps| Recorded::Transactions { setup: *setup, steps })
            }
            Recorded::Store { seed, steps } => {
                Replay::new(store::replay(*seed, steps, mutants, narrates), |steps| Recorded::Store {
                    seed: *seed,
                    steps,
                })
            }
            Recorded::Seed { scheduler, seed, scope } => {
                let setup =
                    format!("seed {seed} runs as a whole, because the violation has no recorded steps");
                let story = Story::new(setup, Vec::new(), vec!["scheduler".to_owned()]);
                let violation = scheduler.run_seed(*seed, mutants, *scope);
                let replayed =
                    Replayed::<()> { steps: Vec::new(), skipped: Vec::new(), violation, story: Some(story) };
                Replay::new(replayed, |_| self.0.clone())
            }
            Recorded::Raft { setup, steps } => {
                let replayed = raft::replay(setup, steps, mutants, matching, narrates);
                Replay::new(replayed, |steps| Recorded::Raft { setup: setup.clone(), steps })
            }
            Recorded::Shard { setup, steps } => {
                let replayed = shard::replay(setup, steps, mutants, matching, narrates);
                Replay::new(replayed, |steps| Recorded::Shard { setup: setup.clone(), steps })
            }
            Recorded::Model { name, bounds, steps, scope } => {
                let replayed = model::steps::replay(name, bounds, steps, mutants, *scope, narrates)
                    .unwrap_or_else(|| {
                        let skipped = steps.iter().map(|step| step.id).collect();
                        Replayed { steps: Vec::new(), skipped, violation: None, story: None }
                    });
                Replay::new(replayed, |steps| Recorded::Model {
                    name: name.clone(),
                    bounds: bounds.clone(),
                    scope: *scope,
                    steps,
                })
            }
        }
    }
}

/// Checks the order of the IDs, and each step with `check`, whose second argument says whether the step is the last.
fn check_steps<A>(
    steps: &[Step<A>],
    check: impl Fn(&Step<A>, bool) -> Result<(), String>,
) -> Result<(), Invalid> {
    let mut previous = 0;
    for (at, step) in steps.iter().enumerate() {
        let result = match step.id > previous {
            true => check(step, at + 1 == steps.len()),
            false => Err(format!("the ID must be greater than {previous}")),
        };
        result.map_err(|reason| Invalid { place: format!("step {}", step.id), reason })?;
        previous = step.id;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
