//! Detects results that no reachable state allows, such as a value that was never written even if every
//! timed-out operation took effect.
//!
//! A search would first have to try every order of the timed-out operations. Instead, the operations invoked
//! so far are applied to all known states until no new state appears. This over-approximates the states of
//! all orders, so a result that none of them allows is a violation. The analysis is then repeated from the
//! states after the first change, because earlier states may have become permanently unreachable.

use rustc_hash::{FxHashMap, FxHashSet};

use crate::engine::OperationOf;
use crate::engine::part::Part;
use crate::model::{Class, Model};

/// Steps of the model that are taken for each operation; where there are more states than that, the answer is for the search.
const STEPS_PER_OPERATION: usize = 64;

/// Memory for the states. Some grow with each step, such as a queue into which equal elements come.
const STATES_BYTES_MAX: usize = 1 << 24;

/// A return that no state allows: its place and its event. `None` if there is none, or if that costs too much.
pub(crate) fn impossible_return<M: Model>(model: &M, part: Part<'_, '_, M>) -> Option<(u32, usize)> {
    let returned = |(place, operation): (u32, _)| Some((returned_at::<M>(operation)?, place));
    let mut returns: Vec<(usize, u32)> = (0..).zip(part.iter()).filter_map(returned).collect();
    returns.sort_unstable();
    let mut reached = Reached::new(model, vec![model.init()], part.len().saturating_mul(STEPS_PER_OPERATION));
    let mut invoked = 0;
    for (event, place) in &returns {
        while invoked < part.len() && part.get(invoked).invoked.event < *event {
            reached.add(part.get(invoked))?;
            invoked += 1;
        }
        if !reached.allows(part.get(*place as usize)) {
            return Some((*place, *event));
        }
    }
    reached.impossible_after_a_change(part, &returns)
}

fn returned_at<M: Model>(operation: &OperationOf<M>) -> Option<usize> {
    operation.returned().map(|returned| returned.event)
}

/// A request and its answer, if that is known.
type Kind<'a, M> = (&'a <M as Model>::Op, Option<&'a <M as Model>::Ret>);

/// The states that the operations so far lead to.
struct Reached<'m, 'a, M: Model> {
    model: &'m M,
    states: Vec<M::State>,
    known: FxHashSet<M::State>,
    /// What was applied to all of them, and whether one of them allows it.
    kinds: Vec<(Kind<'a, M>, bool)>,
    numbers: FxHashMap<Kind<'a, M>, usize>,
    steps_left: usize,
    bytes_left: usize,
}

impl<'m, 'a, M: Model> Reached<'m, 'a, M> {
    fn new(model: &'m M, states: Vec<M::State>, steps_left: usize) -> Self {
        let known = states.iter().cloned().collect();
        Reached {
            model,
            states,
            known,
            kinds: Vec::new(),
            numbers: FxHashMap::default(),
            steps_left,
            bytes_left: STATES_BYTES_MAX,
        }
    }

    /// Finds the first return that only a state made unreachable by the first change (usually the initial
    /// state) allows. An operation invoked after that change returned sees either a state that the change
    /// produced, or one derived from it by operations that had not returned when the change was invoked.
    fn impossible_after_a_change(
        mut self,
        part: Part<'_, 'a, M>,
        returns: &[(usize, u32)],
    ) -> Option<(u32, usize)> {
        let changes = |(_, place): &&(usize, u32)| {
            let operation = part.get(*place as usize);
            self.model.class(&operation.op, operation.ret()) != Class::ReadOnly
        };
        let (changed, place) = *returns.iter().find(changes)?;
        let change = part.get(place as usize);
        self.steps_left = self.steps_left.checked_sub(self.states.len())?;
        let after = |state: &M::State| self.model.step(state, &change.op, change.ret());
        let left: FxHashSet<M::State> = self.states.iter().filter_map(after).collect();
        let mut reached = Reached::new(self.model, left.into_iter().collect(), self.steps_left);
        for operation in part.iter() {
            if returned_at::<M>(operation).is_none_or(|event| event > change.invoked.event) {
                reached.add(operation)?;
            }
        }
        let is_impossible = |(_, place): &&(usize, u32)| {
            let operation = part.get(*place as usize);
            operation.invoked.event > changed && !reached.allows(operation)
        };
        returns.iter().find(is_impossible).map(|(event, place)| (*place, *event))
    }

    /// Applies an operation to all states. Returns `None` if there are too many states, or if they are too large.
    fn add(&mut self, operation: &'a OperationOf<M>) -> Option<()> {
        let kind = (&operation.op, operation.ret());
        if self.numbers.contains_key(&kind) {
            return Some(());
        }
        let number = self.kinds.len();
        self.numbers.insert(kind, number);
        self.kinds.push((kind, false));
        let mut fresh = self.states.len();
        for state in 0..fresh {
            self.apply(number, state)?;
        }
        while fresh < self.states.len() {
            // The states that wait have to be tried with every kind: if that is too much, it is known before it is done.
            if (self.states.len() - fresh).saturating_mul(self.kinds.len()) > self.steps_left {
                return None;
            }
            for kind in 0..self.kinds.len() {
                self.apply(kind, fresh)?;
            }
            fresh += 1;
        }
        Some(())
    }

    fn apply(&mut self, kind: usize, state: usize) -> Option<()> {
        self.steps_left = self.steps_left.checked_sub(1)?;
        let ((op, ret), is_allowed) = &mut self.kinds[kind];
        if let Some(next) = self.model.step(&self.states[state], op, *ret) {
            *is_allowed = true;
            if !self.known.contains(&next) {
                self.bytes_left = self.bytes_left.checked_sub(self.model.state_bytes(&next))?;
                self.known.insert(next.clone());
                self.states.push(next);
            }
        }
        Some(())
    }

    fn allows(&self, operation: &'a OperationOf<M>) -> bool {
        self.numbers.get(&(&operation.op, operation.ret())).is_none_or(|number| self.kinds[*number].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::HistoryBuilder;
    use crate::models::queue::{Queue, QueueOp};

    #[test]
    fn too_many_states_are_given_up_before_the_steps_are_spent() {
        let mut history = HistoryBuilder::new();
        for (client, element) in (0..).zip(["a", "b", "c", "d"]) {
            history.invoke(client, QueueOp::Enqueue { key: None, element: element.into() }, 0, None).unwrap();
        }
        let operations = history.finish().operations;
        let (model, steps) = (Queue::new(), 1_000);
        let mut reached = Reached::new(&model, vec![model.init()], steps);
        // Three kinds are known already, so that each state leads to four more.
        reached.kinds.extend(operations[1..].iter().map(|operation| ((&operation.op, None), false)));
        assert!(reached.add(&operations[0]).is_none());
        assert!(reached.steps_left > steps / 2, "{} steps are left", reached.steps_left);
    }

    #[test]
    fn states_that_grow_with_each_step_take_little_memory() {
        let mut history = HistoryBuilder::new();
        history.invoke(0, QueueOp::Enqueue { key: None, element: "x".into() }, 0, None).unwrap();
        let operations = history.finish().operations;
        let model = Queue::new();
        let mut reached = Reached::new(&model, vec![model.init()], 3_000);
        assert!(reached.add(&operations[0]).is_none(), "there is always a longer one");
        assert!(reached.states.len() < 2_000, "{} queues", reached.states.len());
    }
}
