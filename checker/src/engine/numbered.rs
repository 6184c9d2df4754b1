//! Interns a model's states and operations as integers.
//!
//! Operations with the same request and result are of the same *kind*. Equal states get the same number.

use std::hash::{BuildHasher, Hash};
use std::ops::Deref;

use hashbrown::HashTable;
use rustc_hash::FxBuildHasher;

use crate::engine::OperationOf;
use crate::engine::states::{AnyStates, KindId, Machine, STATES_END, StateId, States, WrongHint};
use crate::model::{Class, Model, Reveal};

/// About what one state costs besides what it holds: table entries with their slack.
const STATE_OVERHEAD_BYTES: usize = 32;

/// Whether the search may believe the model's hints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hints {
    /// Use the hints, and validate them during the search.
    Trusted,
    /// One of them was wrong: every operation is general and the model is not focused.
    Ignored,
}

/// An operation that the search may keep: a reference, or something that shares it.
pub(crate) trait Handle<M: Model>: Clone + Deref<Target = OperationOf<M>> {}

impl<M: Model, H: Clone + Deref<Target = OperationOf<M>>> Handle<M> for H {}

#[derive(Clone)]
pub(crate) struct Numbered<M: Model, H> {
    /// The model that the search uses.
    model: M,
    hints: Hints,
    states: Vec<M::State>,
    numbers: HashTable<StateId>,
    /// An operation of each kind.
    kinds: Vec<H>,
    kind_numbers: HashTable<KindId>,
    bytes: usize,
}

fn hash_of(value: impl Hash) -> u64 {
    FxBuildHasher.hash_one(value)
}

impl<M: Model, H: Handle<M>> Numbered<M, H> {
    fn new(model: M, hints: Hints) -> Self {
        let initial = model.init();
        let mut numbered = Numbered {
            model,
            hints,
            states: Vec::new(),
            numbers: HashTable::new(),
            kinds: Vec::new(),
            kind_numbers: HashTable::new(),
            bytes: 0,
        };
        numbered.number(initial);
        numbered
    }

    fn number(&mut self, state: M::State) -> StateId {
        let hash = hash_of(&state);
        let known = self.numbers.find(hash, |number| self.states[*number as usize] == state);
        if let Some(number) = known {
            return *number;
        }
        let number = StateId::try_from(self.states.len()).ok().filter(|number| *number < STATES_END);
        let number = number.expect("memory ends before the numbers do");
        self.bytes += self.model.state_bytes(&state) + STATE_OVERHEAD_BYTES;
        self.states.push(state);
        let states = &self.states;
        self.numbers.insert_unique(hash, number, |number| hash_of(&states[*number as usize]));
        number
    }

    fn class_of(&self, operation: &OperationOf<M>) -> Class {
        match self.hints {
            Hints::Trusted => self.model.class(&operation.op, operation.ret()),
            Hints::Ignored => Class::General,
        }
    }

    /// The kind of an operation.
    fn kind_of(&mut self, operation: &H) -> KindId {
        let hash = |operation: &H| hash_of((&operation.op, operation.ret()));
        let own_hash = hash(operation);
        let known = self.kind_numbers.find(own_hash, |kind| {
            let example = &self.kinds[*kind as usize];
            example.op == operation.op && example.ret() == operation.ret()
        });
        if let Some(kind) = known {
            return *kind;
        }
        let kind = KindId::try_from(self.kinds.len()).expect("memory ends before the numbers do");
        self.kinds.push(operation.clone());
        let kinds = &self.kinds;
        self.kind_numbers.insert_unique(own_hash, kind, |kind| hash(&kinds[*kind as usize]));
        kind
    }
}

impl<M: Model, H: Handle<M>> Machine for Numbered<M, H> {
    fn step(&mut self, state: StateId, kind: KindId) -> Option<StateId> {
        let asked = &self.kinds[kind as usize];
        let next = self.model.step(&self.states[state as usize], &asked.op, asked.ret())?;
        Some(self.number(next))
    }

    fn class(&self, kind: KindId) -> Class {
        self.class_of(&self.kinds[kind as usize])
    }

    fn is_total(&self, kind: KindId) -> bool {
        let operation = &self.kinds[kind as usize];
        let appends = || matches!(self.model.reveal(&operation.op, operation.ret()), Reveal::Appends(_));
        match self.class(kind) {
            Class::BlindWrite => true,
            Class::ReadOnly => false,
            Class::General => self.hints == Hints::Trusted && appends(),
        }
    }

    fn known(&self) -> (usize, usize) {
        (self.states.len(), self.kinds.len())
    }

    fn forget(&mut self, states: &mut [&mut StateId], kinds: &mut [&mut KindId]) {
        let fresh = Numbered::new(self.model.clone(), self.hints);
        let old = std::mem::replace(self, fresh);
        for state in states {
            **state = self.number(old.states[**state as usize].clone());
        }
        for kind in kinds {
            **kind = self.kind_of(&old.kinds[**kind as usize]);
        }
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The states of a model.
pub(crate) type StatesOf<M, H> = States<Numbered<M, H>>;

impl<M: Model, H: Handle<M>> StatesOf<M, H> {
    pub(crate) fn new(model: M, hints: Hints) -> Self {
        States::of(Numbered::new(model, hints))
    }

    /// The same, for the search.
    pub(crate) fn any(&mut self) -> &mut AnyStates<'_> {
        self
    }

    pub(crate) fn state(&self, number: StateId) -> &M::State {
        &self.machine.states[number as usize]
    }

    /// An operation of this kind.
    pub(crate) fn example(&self, kind: KindId) -> &H {
        &self.machine.kinds[kind as usize]
    }

    /// What the search believes that an operation does.
    pub(crate) fn class_of(&self, operation: &OperationOf<M>) -> Class {
        self.machine.class_of(operation)
    }

    /// Whether the operation constrains anything. A read without a known answer does not.
    pub(crate) fn constrains(&self, operation: &OperationOf<M>) -> bool {
        operation.ret().is_some() || self.class_of(operation) != Class::ReadOnly
    }

    /// The kind of an operation.
    pub(crate) fn kind_of(&mut self, operation: &H) -> Result<KindId, WrongHint> {
        let known = self.machine.kinds.len();
        let kind = self.machine.kind_of(operation);
        if kind as usize == known {
            self.any().learn_kinds()?;
        }
        Ok(kind)
    }
}
