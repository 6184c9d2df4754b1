//! Replays a model's counterexample, and finds the steps that lead to a panic.
//!
//! A step is named by the model's description of its action. That text includes the content of a message, so it
//! selects the same message after other steps have been removed.

use std::hash::Hash;
use std::sync::Arc;

use eraft_base::mutants::Mutants;
use parking_lot::Mutex;
use stateright::{Checker, Expectation, Model, Property};

use super::{Brake, ModelViolation, Options, Spec, specs};
use crate::core::quiet;
use crate::core::replay::{Replayed, Step};
use crate::core::seeds::{PANIC, panic_violation};
use crate::core::story::Story;
use crate::oracles::Violation;
use crate::scope::Scope;

/// Describes a model's executions for people. The defaults put every action into a single lane.
pub(crate) trait Narrate: Model<Action: std::fmt::Debug> {
    /// Creates the story with its lanes and the initial state.
    fn begin_story(&self, _first: &Self::State) -> Story {
        Story::new(String::new(), Vec::new(), vec!["model".to_owned()])
    }

    /// Adds the step in which `action` leads from `before` to `after`. `after` is `before` if the step panics.
    fn narrate(&self, story: &mut Story, _before: &Self::State, action: &Self::Action, _after: &Self::State) {
        story.step(story.lane.clone(), self.format_action(action));
        story.mark("step", Vec::new());
    }
}

/// Asks a model to execute these steps instead of exploring its states.
#[derive(Debug)]
pub(super) struct Request {
    steps: Vec<Step<String>>,
    narrates: bool,
    result: Mutex<Option<Replayed<String>>>,
}

impl Request {
    pub(super) fn answer<M: Narrate<Action: Clone>>(&self, spec: &Spec<M>) {
        let replayed = execute(spec, &self.steps, self.narrates);
        *self.result.lock() = Some(replayed);
    }
}

/// Replays `steps` in the model `name`. Returns `None` if there is no such model.
pub(crate) fn replay(
    name: &str,
    bounds: &[(String, u8)],
    steps: &[Step<String>],
    mutants: Mutants,
    scope: Scope,
    narrates: bool,
) -> Option<Replayed<String>> {
    let check = specs::all().into_iter().find(|check| check.name == name)?;
    let request = Arc::new(Request { steps: steps.to_vec(), narrates, result: Mutex::default() });
    let options = Options { only: Vec::new(), jobs: 1, time_max: None, bounds: bounds.to_vec(), mutants };
    (check.run)(&options, Brake { replay: Some(request.clone()), scope, ..Brake::default() });
    request.result.lock().take()
}

/// A state, or the message of the panic that occurred instead.
type Outcome<M> = Result<<M as Model>::State, String>;

/// Creates a state and calls everything that the checker would call on it, so that later calls cannot panic.
fn guarded<M: Model>(model: &M, create: impl FnOnce() -> Option<M::State>) -> Option<Outcome<M>> {
    let inspect = |state: &M::State| {
        model.actions(state, &mut Vec::new());
        for property in model.properties() {
            (property.condition)(model, state);
        }
    };
    quiet::catch(|| create().inspect(inspect)).transpose()
}

/// The initial state. Every model has exactly one.
fn initial<M: Model>(model: &M) -> Option<Outcome<M>> {
    guarded(model, || model.init_states().pop())
}

fn enabled<M: Model>(model: &M, state: &M::State) -> Vec<M::Action> {
    let mut actions = Vec::new();
    model.actions(state, &mut actions);
    actions
}

fn execute<M: Narrate<Action: Clone>>(
    spec: &Spec<M>,
    steps: &[Step<String>],
    narrates: bool,
) -> Replayed<String> {
    let model = &spec.model;
    let story = narrates.then(Story::default);
    let mut replayed = Replayed { steps: Vec::new(), skipped: Vec::new(), violation: None, story };
    let mut state = match initial(model) {
        Some(Ok(state)) => state,
        other => return Replayed { violation: other.and_then(Result::err).map(panic_violation), ..replayed },
    };
    if let Some(story) = &mut replayed.story {
        *story = model.begin_story(&state);
        story.setup = format!("model {}: {}", spec.name, spec.about);
    }
    let of_kind = |kind: Expectation| -> Vec<_> {
        model.properties().into_iter().filter(|property| property.expectation == kind).collect()
    };
    let (always, mut awaited) = (of_kind(Expectation::Always), of_kind(Expectation::Eventually));
    let violation = |oracle: &str, state: &M::State| match (spec.explain)(model, state) {
        statement if oracle == PANIC => panic_violation(statement.to_string()),
        statement => Violation::new(oracle, statement).with_fingerprint(oracle),
    };
    let mut steps = steps.iter();
    loop {
        if let Some(broken) = always.iter().find(|property| !(property.condition)(model, &state)) {
            return Replayed { violation: Some(violation(broken.name, &state)), ..replayed };
        }
        awaited.retain(|property| !(property.condition)(model, &state));
        let Some(step) = steps.next() else { break };
        let named =
            enabled(model, &state).into_iter().filter(|action| model.format_action(action) == step.action);
        let mut taken = named.filter_map(|action| {
            Some((guarded(model, || model.next_state(&state, action.clone()))?, action))
        });
        let Some((next, action)) = taken.next() else {
            replayed.skipped.push(step.id);
            continue;
        };
        replayed.steps.push(step.clone());
        if let Some(story) = &mut replayed.story {
            model.narrate(story, &state, &action, next.as_ref().unwrap_or(&state));
        }
        match next {
            Ok(next) => state = next,
            Err(message) => return Replayed { violation: Some(panic_violation(message)), ..replayed },
        }
    }
    // An `eventually` property is violated only by an execution that cannot continue.
    let is_stuck = || {
        let mut actions = enabled(model, &state).into_iter();
        actions.all(|action| guarded(model, || model.next_state(&state, action)).is_none())
    };
    let missed = awaited.first().filter(|_| is_stuck());
    Replayed { violation: missed.map(|property| violation(property.name, &state)), ..replayed }
}

/// A model with the same transitions as `M`, whose only property is that none of them panics.
struct Panics<M>(M);

impl<M: Model> Model for Panics<M> {
    type State = Outcome<M>;
    type Action = M::Action;

    fn init_states(&self) -> Vec<Self::State> {
        Vec::from_iter(initial(&self.0))
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        if let Ok(state) = state {
            self.0.actions(state, actions);
        }
    }

    fn next_state(&self, last: &Self::State, action: Self::Action) -> Option<Self::State> {
        let last = last.as_ref().ok()?;
        guarded(&self.0, || self.0.next_state(last, action))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(PANIC, |_, state: &Self::State| state.is_ok())]
    }
}

/// Explores a model again after it has panicked, and returns an execution that panics. `states_max` limits
/// the states on one path; 0 means unlimited.
pub(super) fn find_panic<M>(model: M, states_max: usize) -> Option<ModelViolation>
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + PartialEq + Hash + Send + Sync,
    M::Action: Clone + PartialEq + std::fmt::Debug + Send + Sync,
{
    let checker = Panics(model).checker().target_max_depth(states_max).spawn_bfs().join();
    let path = checker.discovery(PANIC)?;
    let message = path.last_state().as_ref().err()?.clone();
    let steps = path.into_actions().iter().map(|action| checker.model().0.format_action(action)).collect();
    Some(ModelViolation { oracle: PANIC.to_owned(), message, steps })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Verdict;

    /// Adds 1 or 3 to a counter, and panics at 7.
    #[derive(Clone)]
    struct Counter;

    impl Model for Counter {
        type State = u8;
        type Action = u8;

        fn init_states(&self) -> Vec<u8> {
            vec![0]
        }

        fn actions(&self, _: &u8, actions: &mut Vec<u8>) {
            actions.extend([1, 3]);
        }

        fn next_state(&self, last: &u8, action: u8) -> Option<u8> {
            assert!(last + action != 7, "the counter reached 7");
            Some(last + action).filter(|next| *next < 10)
        }

        fn properties(&self) -> Vec<Property<Self>> {
            vec![Property::always("small", |_, state| *state < 10)]
        }
    }

    impl Narrate for Counter {}

    #[test]
    fn model_panic_is_a_violation_whose_steps_replay() {
        let spec = || Spec {
            model: Counter,
            name: "counter",
            about: "counts",
            bounds: Default::default(),
            depth_max: 0,
            explain: |_, _| Default::default(),
        };
        let report = super::super::check(spec(), &Brake::default());
        let found = report.violation.expect("the panic is reported");
        assert_eq!((report.verdict, found.oracle.as_str(), found.steps.len()), (Verdict::Fail, PANIC, 3));
        let steps: Vec<_> =
            (1..).zip(found.steps).map(|(id, action)| Step { id, action, message: None }).collect();
        let replayed = execute(&spec(), &steps, true);
        assert_eq!(replayed.violation.unwrap().message, "the counter reached 7");
        assert_eq!(replayed.story.unwrap().lines.len(), 3);
        assert_eq!(execute(&spec(), &steps[1..], false).violation, None);
    }
}
