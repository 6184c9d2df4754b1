//! Disables partitioning, so that the search orders the operations of all partitions together.
//!
//! Partitions are independent, so this is never necessary and is much slower. It exists to test partitioning and the
//! search, and to benchmark objects that cannot be partitioned.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::{Class, Model};

/// The focused model of each partition, by key.
type Focused<M> = BTreeMap<Option<<M as Model>::Key>, M>;

/// A model that combines all partitions of another model into one.
#[derive(Clone, Debug)]
pub struct Whole<M: Model> {
    model: M,
    focused: Arc<Focused<M>>,
}

impl<M: Model> Whole<M> {
    /// Wraps `model` so that it has a single partition.
    pub fn new(model: M) -> Whole<M> {
        Whole { model, focused: Arc::default() }
    }

    fn of_part(&self, key: &Option<M::Key>) -> &M {
        self.focused.get(key).unwrap_or(&self.model)
    }
}

impl<M: Model> Model for Whole<M> {
    /// The state of each partition that differs from its initial state.
    type State = BTreeMap<Option<M::Key>, M::State>;
    type Op = M::Op;
    type Ret = M::Ret;
    type Key = ();

    fn init(&self) -> Self::State {
        BTreeMap::new()
    }

    fn step(&self, state: &Self::State, op: &M::Op, ret: Option<&M::Ret>) -> Option<Self::State> {
        let key = self.model.key(op);
        let model = self.of_part(&key);
        let initial = model.init();
        let before = state.get(&key).unwrap_or(&initial);
        let after = model.step(before, op, ret)?;
        let mut next = state.clone();
        if after == initial {
            next.remove(&key);
        } else if after != *before {
            next.insert(key, after);
        }
        Some(next)
    }

    /// A blind write to one partition is not blind for the whole object, because the other partitions keep their state.
    fn class(&self, op: &M::Op, ret: Option<&M::Ret>) -> Class {
        match self.of_part(&self.model.key(op)).class(op, ret) {
            Class::ReadOnly => Class::ReadOnly,
            Class::BlindWrite | Class::General => Class::General,
        }
    }

    fn focus<'a>(&self, operations: impl Iterator<Item = (&'a M::Op, Option<&'a M::Ret>)>) -> Self
    where
        Self: 'a,
    {
        let mut parts: BTreeMap<Option<M::Key>, Vec<_>> = BTreeMap::new();
        for (op, ret) in operations {
            parts.entry(self.model.key(op)).or_default().push((op, ret));
        }
        let focus = |(key, part): (_, Vec<_>)| (key, self.model.focus(part.into_iter()));
        Whole { model: self.model.clone(), focused: Arc::new(parts.into_iter().map(focus).collect()) }
    }

    fn describe(&self, op: &M::Op, ret: Option<&M::Ret>) -> String {
        self.model.describe(op, ret)
    }

    fn describe_state(&self, state: &Self::State) -> String {
        let part = |(key, state): (&Option<M::Key>, &M::State)| {
            let name = key.as_ref().map(|key| format!("{}: ", self.model.describe_key(key)));
            name.unwrap_or_default() + &self.model.describe_state(state)
        };
        format!("{{{}}}", state.iter().map(part).collect::<Vec<_>>().join(", "))
    }

    fn state_bytes(&self, state: &Self::State) -> usize {
        let part = |(_, part)| size_of::<Option<M::Key>>() + self.model.state_bytes(part);
        state.iter().map(part).sum()
    }
}
