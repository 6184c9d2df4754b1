//! Nondeterministic objects, where one request and result can lead to several states.
//!
//! A state of [`Nondeterministic`] is the set of all possible states of the object. A step maps it to every state that
//! is reachable from one of its members, and fails if there is none. A sequence of operations is valid for some series
//! of choices exactly when none of these sets is empty, so the construction is sound and complete.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::Hash;

use crate::model::{Class, Model};

/// A nondeterministic sequential specification.
pub trait Choices: Clone + Send + Sync {
    /// One possible state.
    type State: Clone + Ord + Hash + Debug + Send + Sync;
    /// A request.
    type Op: Clone + Eq + Hash + Debug + Send + Sync;
    /// A result.
    type Ret: Clone + Eq + Hash + Debug + Send + Sync;
    /// The name of a partition.
    type Key: Clone + Ord + Hash + Debug + Send + Sync;

    /// Returns the possible initial states.
    fn init(&self) -> Vec<Self::State>;

    /// Returns the possible states after `op` returned `ret` in `state`, or none if that result is impossible. `ret` is
    /// `None` if the outcome is unknown.
    fn step(&self, state: &Self::State, op: &Self::Op, ret: Option<&Self::Ret>) -> Vec<Self::State>;

    /// The partition that `op` accesses, as in [`Model::key`].
    fn key(&self, _op: &Self::Op) -> Option<Self::Key> {
        None
    }
}

/// Adapts [`Choices`] to a [`Model`].
#[derive(Clone, Copy, Debug)]
pub struct Nondeterministic<C>(pub C);

impl<C: Choices> Model for Nondeterministic<C> {
    type State = BTreeSet<C::State>;
    type Op = C::Op;
    type Ret = C::Ret;
    type Key = C::Key;

    fn init(&self) -> BTreeSet<C::State> {
        self.0.init().into_iter().collect()
    }

    fn step(
        &self,
        state: &BTreeSet<C::State>,
        op: &C::Op,
        ret: Option<&C::Ret>,
    ) -> Option<BTreeSet<C::State>> {
        let next: BTreeSet<C::State> = state.iter().flat_map(|state| self.0.step(state, op, ret)).collect();
        (!next.is_empty()).then_some(next)
    }

    fn key(&self, op: &C::Op) -> Option<C::Key> {
        self.0.key(op)
    }

    /// A read can eliminate states from the set, so it is not [`Class::ReadOnly`].
    fn class(&self, _op: &C::Op, _ret: Option<&C::Ret>) -> Class {
        Class::General
    }

    fn state_bytes(&self, state: &BTreeSet<C::State>) -> usize {
        state.len() * size_of::<C::State>()
    }
}
