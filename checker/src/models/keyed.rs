//! Turns a single-object model into a model with one object per key.

use std::collections::BTreeMap;

use crate::model::{Class, Content, Entry, Model, Passage, Reveal, Tally};
use crate::models::event::{Event, FieldError, Wire};
use crate::value::Value;

/// A model of independent objects. A request is a key paired with a request of the inner model.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keyed<M>(pub M);

/// A request and a result of the inner model.
type Seen<'a, M> = (&'a <M as Model>::Op, Option<&'a <M as Model>::Ret>);

impl<M: Model> Model for Keyed<M> {
    type State = M::State;
    type Op = (Value, M::Op);
    type Ret = M::Ret;
    type Key = Value;

    fn init(&self) -> M::State {
        self.0.init()
    }

    fn step(&self, state: &M::State, (_, op): &Self::Op, ret: Option<&M::Ret>) -> Option<M::State> {
        self.0.step(state, op, ret)
    }

    fn apply(&self, state: &mut M::State, (_, op): &Self::Op, ret: Option<&M::Ret>) -> bool {
        self.0.apply(state, op, ret)
    }

    fn key(&self, (key, _): &Self::Op) -> Option<Value> {
        Some(key.clone())
    }

    fn with_key<L>(&self, (key, _): &Self::Op, look: impl FnOnce(Option<&Value>) -> L) -> L {
        look(Some(key))
    }

    fn class(&self, (_, op): &Self::Op, ret: Option<&M::Ret>) -> Class {
        self.0.class(op, ret)
    }

    fn reveal<'a>(&self, (_, op): &'a Self::Op, ret: Option<&'a M::Ret>) -> Reveal<'a> {
        self.0.reveal(op, ret)
    }

    fn tally(&self, (_, op): &Self::Op, ret: Option<&M::Ret>) -> Option<Tally> {
        self.0.tally(op, ret)
    }

    fn opening(&self) -> Option<&BTreeMap<u32, i64>> {
        self.0.opening()
    }

    fn entry<'a>(&self, (_, op): &'a Self::Op, ret: Option<&'a M::Ret>) -> Option<Entry<'a>> {
        self.0.entry(op, ret)
    }

    fn passage<'a>(&self, (_, op): &'a Self::Op, ret: Option<&'a M::Ret>) -> Option<Passage<'a>> {
        self.0.passage(op, ret)
    }

    fn initial(&self) -> Option<Content<'_>> {
        self.0.initial()
    }

    fn starting_at(&self, state: &M::State) -> Option<Self> {
        self.0.starting_at(state).map(Keyed)
    }

    fn focus<'a>(&self, operations: impl Iterator<Item = (&'a Self::Op, Option<&'a M::Ret>)>) -> Self
    where
        Self: 'a,
    {
        let seen = |((_, op), ret): (&'a Self::Op, Option<&'a M::Ret>)| -> Seen<'a, M> { (op, ret) };
        Keyed(self.0.focus(operations.map(seen)))
    }

    /// The key follows the operation name, as in the other models.
    fn describe(&self, (key, op): &Self::Op, ret: Option<&M::Ret>) -> String {
        let text = self.0.describe(op, ret);
        let (request, rest) = text.split_once(' ').unwrap_or((&text, ""));
        format!("{request} {key} {rest}")
    }

    fn describe_state(&self, state: &M::State) -> String {
        self.0.describe_state(state)
    }

    fn describe_key(&self, key: &Value) -> String {
        key.to_string()
    }

    fn state_bytes(&self, state: &M::State) -> usize {
        self.0.state_bytes(state)
    }
}

/// Uses the inner model's events, with an added `key`.
impl<M: Wire> Wire for Keyed<M> {
    fn decode_op(&self, event: &Event) -> Result<Self::Op, FieldError> {
        let without_key = Event { key: None, ..event.clone() };
        Ok((event.key()?, self.0.decode_op(&without_key)?))
    }

    fn decode_ret(&self, (_, op): &Self::Op, event: &Event) -> Result<M::Ret, FieldError> {
        self.0.decode_ret(op, event)
    }

    fn encode_op(&self, (key, op): &Self::Op, event: &mut Event) {
        self.0.encode_op(op, event);
        event.key = Some(key.clone());
    }

    fn encode_ret(&self, ret: &M::Ret, event: &mut Event) {
        self.0.encode_ret(ret, event);
    }
}
