//! A cache of transitions between interned states.
//!
//! The search refers to states and operation kinds only by number, so it is independent of the model and is
//! compiled once. A [`Machine`] maps the numbers to the model's values.
//!
//! Invariants:
//! - Equal states have equal numbers, so the search compares only numbers. State 0 is the initial state.
//! - Each transition is computed once unless it is evicted from the cache, and is used to validate its
//!   operation's class hint.

use rustc_hash::FxHashMap as HashMap;

use crate::model::Class;

/// About what one kind and one step cost: table entries with their slack.
const KIND_BYTES: usize = 64;
const STEP_BYTES: usize = 32;

/// Forgetting takes time in what is known, so it is done when twice as much is known as after the last time. What is less
/// than this stays in the processor's caches.
const FORGET_MIN: usize = 1 << 11;

/// The steps from the first states by operations of the first kinds are found by number, all others in a table.
const NEAR_KINDS_MAX: usize = 64;
const NEAR_STATES_MAX: usize = 512;

/// A step from one state by one kind.
const UNASKED: StateId = StateId::MAX;
const IMPOSSIBLE: StateId = StateId::MAX - 1;

/// The number of a state.
pub(crate) type StateId = u32;

/// No state has this number or a higher one.
pub(crate) const STATES_END: StateId = IMPOSSIBLE;

/// The number of a kind of operations.
pub(crate) type KindId = u32;

/// The model gave a hint that one of its own steps contradicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongHint;

/// The model behind the numbers: it knows the states and kinds that they stand for.
pub(crate) trait Machine {
    /// The state after an operation of this kind, `None` if it is impossible in `state`.
    fn step(&mut self, state: StateId, kind: KindId) -> Option<StateId>;

    /// What the model says of this kind.
    fn class(&self, kind: KindId) -> Class;

    /// Whether the model says that it is legal in every state.
    fn is_total(&self, kind: KindId) -> bool;

    /// How many states and kinds have numbers.
    fn known(&self) -> (usize, usize);

    /// Forgets all but these states and kinds, and gives them their new numbers.
    fn forget(&mut self, states: &mut [&mut StateId], kinds: &mut [&mut KindId]);

    /// About how much memory the states take.
    fn bytes(&self) -> usize;
}

#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pub(crate) class: Class,
    /// Whether it is legal in every state.
    pub(crate) is_total: bool,
    /// The first of the kinds that have the same effect.
    pub(crate) twin: KindId,
    /// The state after a blind write.
    effect: Option<StateId>,
}

#[derive(Clone)]
pub(crate) struct States<A: ?Sized> {
    kinds: Vec<Kind>,
    /// The first kind of blind writes that leads to a state.
    effects: HashMap<StateId, KindId>,
    /// The state after each of the first kinds, from each of the first states.
    near_steps: Vec<StateId>,
    steps: HashMap<(StateId, KindId), Option<StateId>>,
    /// How many steps are known.
    step_count: usize,
    /// How many states are known, and about how much memory everything takes.
    state_count: usize,
    bytes: usize,
    forget_at: usize,
    pub(super) machine: A,
}

/// The states of any machine.
pub(crate) type AnyStates<'m> = States<dyn Machine + 'm>;

impl<A: Machine> States<A> {
    /// Nothing has been asked yet.
    pub(crate) fn of(machine: A) -> Self {
        States {
            kinds: Vec::new(),
            effects: HashMap::default(),
            near_steps: Vec::new(),
            steps: HashMap::default(),
            step_count: 0,
            state_count: machine.known().0,
            bytes: machine.bytes(),
            forget_at: FORGET_MIN,
            machine,
        }
    }
}

impl AnyStates<'_> {
    pub(crate) fn kind(&self, number: KindId) -> &Kind {
        &self.kinds[number as usize]
    }

    /// Learns what is new: the machine has given a number to more kinds.
    pub(crate) fn learn_kinds(&mut self) -> Result<(), WrongHint> {
        for kind in self.kinds.len() as KindId..self.machine.known().1 as KindId {
            let class = self.machine.class(kind);
            let is_total = self.machine.is_total(kind);
            self.kinds.push(Kind { class, is_total, twin: kind, effect: None });
            if class == Class::BlindWrite {
                let effect = self.step(0, kind)?.ok_or(WrongHint)?;
                self.kinds[kind as usize].twin = *self.effects.entry(effect).or_insert(kind);
            }
        }
        self.measure();
        Ok(())
    }

    /// Where in `near_steps` a step is, if it is there.
    fn near(&self, state: StateId, kind: KindId) -> Option<usize> {
        let place = state as usize * NEAR_KINDS_MAX + kind as usize;
        ((kind as usize) < NEAR_KINDS_MAX && place < self.near_steps.len()).then_some(place)
    }

    /// The state after an operation of this kind, `None` if it is impossible in `state`.
    pub(crate) fn step(&mut self, state: StateId, kind: KindId) -> Result<Option<StateId>, WrongHint> {
        match self.near(state, kind).map(|place| self.near_steps[place]) {
            Some(UNASKED) => {}
            Some(IMPOSSIBLE) => return Ok(None),
            Some(next) => return Ok(Some(next)),
            None => {
                if let Some(next) = self.steps.get(&(state, kind)) {
                    return Ok(*next);
                }
            }
        }
        self.ask(state, kind)
    }

    /// Asks the machine for a step that is not known yet.
    #[cold]
    fn ask(&mut self, state: StateId, kind: KindId) -> Result<Option<StateId>, WrongHint> {
        let next = self.machine.step(state, kind);
        let Kind { class, is_total, effect, .. } = &mut self.kinds[kind as usize];
        let hint_holds = match class {
            Class::General => !*is_total || next.is_some(),
            Class::ReadOnly => next.is_none_or(|next| next == state),
            Class::BlindWrite => next.is_some_and(|next| *effect.get_or_insert(next) == next),
        };
        self.step_count += 1;
        let near_states = (state as usize + 1).min(NEAR_STATES_MAX);
        if self.near_steps.len() < near_states * NEAR_KINDS_MAX {
            self.near_steps.resize(near_states * NEAR_KINDS_MAX, UNASKED);
        }
        match self.near(state, kind) {
            Some(place) => self.near_steps[place] = next.unwrap_or(IMPOSSIBLE),
            None => {
                self.steps.insert((state, kind), next);
            }
        }
        self.measure();
        if hint_holds { Ok(next) } else { Err(WrongHint) }
    }

    fn measure(&mut self) {
        self.state_count = self.machine.known().0;
        self.bytes = self.machine.bytes() + self.kinds.len() * KIND_BYTES + self.step_count * STEP_BYTES;
    }

    fn known(&self) -> usize {
        self.state_count + self.kinds.len() + self.step_count
    }

    pub(crate) fn wants_forgetting(&self) -> bool {
        self.known() >= self.forget_at
    }

    /// Forgets all but these states and kinds, and gives them their new numbers.
    pub(crate) fn forget(
        &mut self,
        states: &mut [&mut StateId],
        kinds: &mut [&mut KindId],
    ) -> Result<(), WrongHint> {
        self.machine.forget(states, kinds);
        self.kinds.clear();
        self.effects.clear();
        self.near_steps.clear();
        (self.steps, self.step_count) = (HashMap::default(), 0);
        self.learn_kinds()?;
        self.forget_at = (2 * self.known()).max(FORGET_MIN);
        Ok(())
    }

    /// About how much memory the states and steps take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
