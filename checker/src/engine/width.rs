//! Runs the frontier search with the smallest sufficient bit sets. Most partitions have few concurrent
//! operations, and small sets are faster.

use crate::engine::breadth::{Breadth, Returned, Stop};
use crate::engine::budget::{Budget, Exhausted};
use crate::engine::numbered::{Handle, StatesOf};
use crate::engine::slots::Slots;
use crate::engine::states::{AnyStates, KindId, StateId, WrongHint};
use crate::engine::trail::{StepId, Trail};
use crate::engine::window::Open;
use crate::model::Model;

/// The number of operations that may be open at the same time.
pub(crate) const OPEN_MAX: usize = Slots::<128>::CAPACITY;

/// A frontier search with sets that grow.
#[derive(Clone)]
pub(crate) enum Frontier {
    W1(Box<Breadth<1>>),
    W2(Box<Breadth<2>>),
    W4(Box<Breadth<4>>),
    W16(Box<Breadth<16>>),
    W128(Box<Breadth<128>>),
}

/// Runs the same code for every width.
macro_rules! each {
    ($frontier:expr, $breadth:ident => $body:expr) => {
        match $frontier {
            Frontier::W1($breadth) => $body,
            Frontier::W2($breadth) => $body,
            Frontier::W4($breadth) => $body,
            Frontier::W16($breadth) => $body,
            Frontier::W128($breadth) => $body,
        }
    };
}

impl Frontier {
    /// See [`Breadth::new`].
    pub(crate) fn new(keep_order: bool) -> Self {
        Frontier::W1(Box::new(Breadth::new(keep_order)))
    }

    /// Changes to the next larger width.
    fn widen(&mut self) -> Result<(), Exhausted> {
        if matches!(self, Frontier::W128(_)) {
            return Err(Exhausted::Open { open_max: OPEN_MAX });
        }
        let narrow = std::mem::replace(self, Frontier::new(false));
        *self = match narrow {
            Frontier::W1(breadth) => Frontier::W2(Box::new(breadth.widen())),
            Frontier::W2(breadth) => Frontier::W4(Box::new(breadth.widen())),
            Frontier::W4(breadth) => Frontier::W16(Box::new(breadth.widen())),
            Frontier::W16(breadth) => Frontier::W128(Box::new(breadth.widen())),
            widest @ Frontier::W128(_) => widest,
        };
        Ok(())
    }

    /// The operation at `place` of the partition is invoked; it will return at event `returned`. Says its slot, or `None` if
    /// it constrains nothing.
    pub(crate) fn invoke<M: Model, H: Handle<M>>(
        &mut self,
        states: &mut StatesOf<M, H>,
        (place, operation): (u32, &H),
        returned: usize,
        budget: &mut Budget,
    ) -> Result<Option<u16>, Stop> {
        if !states.constrains(operation) {
            return Ok(None);
        }
        // Tidy before the kind gets a number: no configuration needs that number yet, so it would be forgotten.
        self.tidy(states.any())?;
        let kind = states.kind_of(operation)?;
        self.open(states.any(), (place, kind), returned, budget).map(Some)
    }

    /// See [`Breadth::invoke`]; makes room if there is none.
    fn open(
        &mut self,
        states: &mut AnyStates<'_>,
        operation: (u32, KindId),
        returned: usize,
        budget: &mut Budget,
    ) -> Result<u16, Stop> {
        loop {
            match each!(&mut *self, breadth => breadth.invoke(states, operation, returned, budget)) {
                Err(Stop::Full) => self.widen()?,
                slot => return slot,
            }
        }
    }

    /// See [`Breadth::finish`].
    pub(crate) fn finish(
        &mut self,
        states: &mut AnyStates<'_>,
        slot: u16,
        budget: &mut Budget,
    ) -> Result<Returned, Stop> {
        each!(self, breadth => breadth.finish(states, slot, budget))
    }

    /// See [`Breadth::resume`].
    pub(crate) fn resume(
        &mut self,
        states: &mut AnyStates<'_>,
        budget: &mut Budget,
    ) -> Result<Returned, Stop> {
        each!(self, breadth => breadth.resume(states, budget))
    }

    /// See [`Breadth::dead_ends`].
    pub(crate) fn dead_ends(&self) -> (Vec<(StateId, StepId)>, bool) {
        each!(self, breadth => breadth.dead_ends())
    }

    /// See [`Breadth::into_order`].
    pub(crate) fn into_order(self) -> Vec<u32> {
        each!(self, breadth => breadth.into_order())
    }

    pub(crate) fn trail(&self) -> &Trail {
        each!(self, breadth => breadth.trail())
    }

    /// See [`Breadth::open_changes`].
    pub(crate) fn open_changes(&self) -> Vec<Open> {
        each!(self, breadth => breadth.open_changes().copied().collect())
    }

    /// See [`Breadth::bytes_in_use`].
    pub(crate) fn bytes(&self, states: &AnyStates<'_>) -> usize {
        each!(self, breadth => breadth.bytes_in_use(states))
    }

    /// See [`Breadth::tidy`].
    pub(crate) fn tidy(&mut self, states: &mut AnyStates<'_>) -> Result<(), WrongHint> {
        each!(self, breadth => breadth.tidy(states))
    }

    /// See [`Breadth::push_mark`].
    pub(crate) fn push_mark(&mut self) {
        each!(self, breadth => breadth.push_mark());
    }

    /// See [`Breadth::pop_mark`].
    pub(crate) fn pop_mark(&mut self, go_back: bool) {
        each!(self, breadth => breadth.pop_mark(go_back));
    }
}
