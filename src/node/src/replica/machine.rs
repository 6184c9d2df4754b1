//! Erases the type of a state machine, so that the replica is compiled once instead of once per machine and crate.
//!
//! Queries, answers and replies pass through the replica in boxes. Only a typed handle and the machine itself open them, and both
//! come from the same [`Setup`](super::setup::Setup), so a box always has the expected type.

use std::any::Any;
use std::sync::Arc;

use eraft_base::types::Position;
use eraft_machine::StateMachine;
use eraft_machine::view::{Batch, View, ViewError};

pub(crate) type AnyQuery = Erased;
pub(crate) type AnyAnswer = Erased;
pub(crate) type AnyReply = Erased;

/// A value of one of a machine's associated types.
#[derive(Debug)]
pub(crate) struct Erased(Box<dyn Any + Send>);

const SAME_MACHINE: &str = "a replica and its handles have the same state machine";

impl Erased {
    pub fn new(value: impl Any + Send) -> Self {
        Self(Box::new(value))
    }

    pub fn downcast<T: Any>(self) -> T {
        *self.0.downcast().expect(SAME_MACHINE)
    }

    pub fn downcast_ref<T: Any>(&self) -> &T {
        self.0.downcast_ref().expect(SAME_MACHINE)
    }
}

/// The methods of [`StateMachine`] on erased values.
pub(crate) trait DynMachine: Send + Sync {
    fn apply(&self, view: &dyn View, at: Position, command: &[u8]) -> Result<(Batch, AnyReply), ViewError>;
    fn apply_if_small(
        &self,
        view: &dyn View,
        at: Position,
        command: &[u8],
    ) -> Result<Option<(Batch, AnyReply)>, ViewError>;
    fn read(&self, view: &dyn View, query: &AnyQuery) -> Result<AnyAnswer, ViewError>;
    fn is_own(&self) -> fn(&[u8]) -> bool;
    fn is_write_once(&self) -> fn(&[u8]) -> bool;
    fn own_prefixes_in(&self, view: &dyn View) -> Result<Vec<Vec<u8>>, ViewError>;
}

/// A state machine of any type. As the default parameter of a handle or a service, it marks the form that this crate uses.
#[derive(Clone)]
pub struct AnyMachine(pub(crate) Arc<dyn DynMachine>);

impl AnyMachine {
    pub(crate) fn new(machine: impl StateMachine) -> Self {
        Self(Arc::new(Typed(machine)))
    }
}

/// Implements the erased traits for `M`.
pub(crate) struct Typed<M>(pub M);

impl<M: StateMachine> DynMachine for Typed<M> {
    fn apply(&self, view: &dyn View, at: Position, command: &[u8]) -> Result<(Batch, AnyReply), ViewError> {
        let (batch, reply) = self.0.apply(view, at, command)?;
        Ok((batch, Erased::new(reply)))
    }

    fn apply_if_small(
        &self,
        view: &dyn View,
        at: Position,
        command: &[u8],
    ) -> Result<Option<(Batch, AnyReply)>, ViewError> {
        let applied = self.0.apply_if_small(view, at, command)?;
        Ok(applied.map(|(batch, reply)| (batch, Erased::new(reply))))
    }

    fn read(&self, view: &dyn View, query: &AnyQuery) -> Result<AnyAnswer, ViewError> {
        self.0.read(view, query.downcast_ref()).map(Erased::new)
    }

    fn is_own(&self) -> fn(&[u8]) -> bool {
        M::is_own
    }

    fn is_write_once(&self) -> fn(&[u8]) -> bool {
        M::is_write_once
    }

    fn own_prefixes_in(&self, view: &dyn View) -> Result<Vec<Vec<u8>>, ViewError> {
        M::own_prefixes_in(view)
    }
}
