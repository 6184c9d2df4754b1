//! Combines the less common models into one enum.
//!
//! The engine is monomorphized for each model, which dominates this crate's build time. It is therefore instantiated
//! only for [`Kv`](super::kv::Kv) and [`Register`](super::register::Register), which must be fast, and once for all
//! other models together.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::marker::PhantomData;

use crate::history::{Failed, History, Operation, Outcome};
use crate::model::{Class, Content, Entry, Model, Passage, Reveal, Tally, Touch};
use crate::models::bank::Bank;
use crate::models::controller::Controller;
use crate::models::counter::Counter;
use crate::models::event::{Event, FieldError, Wire};
use crate::models::expiring::ExpiringKv;
use crate::models::keyed::Keyed;
use crate::models::list::ListAppend;
use crate::models::queue::Queue;
use crate::models::set::{Set, WholeSet};
use crate::models::store::Store;
use crate::value::Value;

/// One of several models. Requests and results are owned during online checking, and otherwise borrowed for `'h` from
/// the original history.
#[derive(Clone, Debug)]
pub(crate) struct Mixed<'h> {
    model: Which,
    borrows: PhantomData<&'h ()>,
}

macro_rules! models {
    ($($name:ident($model:ty)),+ $(,)?) => {
        #[derive(Clone, Debug)]
        enum Which {
            $($name($model),)+
        }

        /// A request.
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum MixedOp<'h> {
            $($name(Cow<'h, <$model as Model>::Op>),)+
        }

        /// A result.
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum MixedRet<'h> {
            $($name(Cow<'h, <$model as Model>::Ret>),)+
        }

        /// The state of a partition.
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum MixedState {
            $($name(<$model as Model>::State),)+
        }

        /// The name of a partition.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) enum MixedKey {
            $($name(<$model as Model>::Key),)+
        }

        $(impl Part for $model {
            fn mixed(self) -> Mixed<'static> {
                Mixed { model: Which::$name(self), borrows: PhantomData }
            }

            fn mixed_op(op: &Self::Op) -> MixedOp<'_> {
                MixedOp::$name(Cow::Borrowed(op))
            }

            fn mixed_ret(ret: &Self::Ret) -> MixedRet<'_> {
                MixedRet::$name(Cow::Borrowed(ret))
            }

            fn own_op(op: MixedOp<'_>) -> Option<Self::Op> {
                if let MixedOp::$name(op) = op { Some(op.into_owned()) } else { None }
            }

            fn own_ret(ret: MixedRet<'_>) -> Option<Self::Ret> {
                if let MixedRet::$name(ret) = ret { Some(ret.into_owned()) } else { None }
            }
        })+

        /// A history never mixes values of different models. Such a combination is treated as impossible.
        ///
        /// The methods are not inlined, because every loop of the engine would then contain the code of all models.
        impl<'h> Model for Mixed<'h> {
            type State = MixedState;
            type Op = MixedOp<'h>;
            type Ret = MixedRet<'h>;
            type Key = MixedKey;

            #[inline(never)]
            fn init(&self) -> MixedState {
                match &self.model {
                    $(Which::$name(model) => MixedState::$name(model.init()),)+
                }
            }

            #[inline(never)]
            fn step(&self, state: &MixedState, op: &MixedOp<'h>, ret: Option<&MixedRet<'h>>) -> Option<MixedState> {
                match (&self.model, state, op, ret) {
                    $((Which::$name(model), MixedState::$name(state), MixedOp::$name(op), None) => {
                        model.step(state, op, None).map(MixedState::$name)
                    }
                    (
                        Which::$name(model),
                        MixedState::$name(state),
                        MixedOp::$name(op),
                        Some(MixedRet::$name(ret)),
                    ) => model.step(state, op, Some(&**ret)).map(MixedState::$name),)+
                    _ => None,
                }
            }

            #[inline(never)]
            fn apply(&self, state: &mut MixedState, op: &MixedOp<'h>, ret: Option<&MixedRet<'h>>) -> bool {
                match (&self.model, state, op, ret) {
                    $((Which::$name(model), MixedState::$name(state), MixedOp::$name(op), None) => {
                        model.apply(state, op, None)
                    }
                    (
                        Which::$name(model),
                        MixedState::$name(state),
                        MixedOp::$name(op),
                        Some(MixedRet::$name(ret)),
                    ) => model.apply(state, op, Some(&**ret)),)+
                    _ => false,
                }
            }

            #[inline(never)]
            fn key(&self, op: &MixedOp<'h>) -> Option<MixedKey> {
                match (&self.model, op) {
                    $((Which::$name(model), MixedOp::$name(op)) => model.key(op).map(MixedKey::$name),)+
                    _ => None,
                }
            }

            #[inline(never)]
            fn class(&self, op: &MixedOp<'h>, ret: Option<&MixedRet<'h>>) -> Class {
                match (&self.model, op, ret) {
                    $((Which::$name(model), MixedOp::$name(op), None) => model.class(op, None),
                    (Which::$name(model), MixedOp::$name(op), Some(MixedRet::$name(ret))) => {
                        model.class(op, Some(&**ret))
                    })+
                    _ => Class::General,
                }
            }

            #[inline(never)]
            fn reveal<'a>(&self, op: &'a MixedOp<'h>, ret: Option<&'a MixedRet<'h>>) -> Reveal<'a> {
                match (&self.model, op, ret) {
                    $((Which::$name(model), MixedOp::$name(op), None) => model.reveal(op, None),
                    (Which::$name(model), MixedOp::$name(op), Some(MixedRet::$name(ret))) => {
                        model.reveal(op, Some(&**ret))
                    })+
                    _ => Reveal::Nothing,
                }
            }

            #[inline(never)]
            fn tally(&self, op: &MixedOp<'h>, ret: Option<&MixedRet<'h>>) -> Option<Tally> {
                match (&self.model, op, ret) {
                    $((Which::$name(model), MixedOp::$name(op), None) => model.tally(op, None),
                    (Which::$name(model), MixedOp::$name(op), Some(MixedRet::$name(ret))) => {
                        model.tally(op, Some(&**ret))
                    })+
                    _ => None,
                }
            }

            #[inline(never)]
            fn opening(&self) -> Option<&BTreeMap<u32, i64>> {
                match &self.model {
                    $(Which::$name(model) => model.opening(),)+
                }
            }

            #[inline(never)]
            fn entry<'a>(&self, op: &'a MixedOp<'h>, ret: Option<&'a MixedRet<'h>>) -> Option<Entry<'a>> {
                match (&self.model, op, ret) {
                    $((Which::$name(model), MixedOp::$name(op), None) => model.entry(op, None),
                    (Which::$name(model), MixedOp::$name(op), Some(MixedRet::$name(ret))) => {
                        model.entry(op, Some(&**ret))
                    })+
                    _ => None,
                }
            }

            #[inline(never)]
            fn passage<'a>(
                &self,
                op: &'a MixedOp<'h>,
                ret: Option<&'a MixedRet<'h>>,
            ) -> Option<Passage<'a>> {
                match (&self.model, op, ret) {
                    $((Which::$name(model), MixedOp::$name(op), None) => model.passage(op, None),
                    (Which::$name(model), MixedOp::$name(op), Some(MixedRet::$name(ret))) => {
                        model.passage(op, Some(&**ret))
                    })+
                    _ => None,
                }
            }

            #[inline(never)]
            fn initial(&self) -> Option<Content<'_>> {
                match &self.model {
                    $(Which::$name(model) => model.initial(),)+
                }
            }

            #[inline(never)]
            fn touches<'a>(&self, op: &'a MixedOp<'h>, ret: Option<&MixedRet<'h>>) -> Vec<(&'a Value, Touch)> {
                match (&self.model, op, ret) {
                    $((Which::$name(model), MixedOp::$name(op), None) => model.touches(op, None),
                    (Which::$name(model), MixedOp::$name(op), Some(MixedRet::$name(ret))) => {
                        model.touches(op, Some(&**ret))
                    })+
                    _ => Vec::new(),
                }
            }

            #[inline(never)]
            fn starting_at(&self, state: &MixedState) -> Option<Self> {
                match (&self.model, state) {
                    $((Which::$name(model), MixedState::$name(state)) => {
                        model.starting_at(state).map(Part::mixed)
                    })+
                    _ => None,
                }
            }

            #[inline(never)]
            fn focus<'a>(
                &self,
                operations: impl Iterator<Item = (&'a MixedOp<'h>, Option<&'a MixedRet<'h>>)>,
            ) -> Self
            where
                Self: 'a,
            {
                match &self.model {
                    $(Which::$name(model) => {
                        let own = |(op, ret): (&'a MixedOp<'h>, Option<&'a MixedRet<'h>>)| match (op, ret) {
                            (MixedOp::$name(op), None) => Some((&**op, None)),
                            (MixedOp::$name(op), Some(MixedRet::$name(ret))) => Some((&**op, Some(&**ret))),
                            _ => None,
                        };
                        model.focus(operations.filter_map(own)).mixed()
                    })+
                }
            }

            fn start_ns(&self) -> Option<u64> {
                match &self.model {
                    $(Which::$name(model) => model.start_ns(),)+
                }
            }

            #[inline(never)]
            fn describe(&self, op: &MixedOp<'h>, ret: Option<&MixedRet<'h>>) -> String {
                match (&self.model, op, ret) {
                    $((Which::$name(model), MixedOp::$name(op), None) => model.describe(op, None),
                    (Which::$name(model), MixedOp::$name(op), Some(MixedRet::$name(ret))) => {
                        model.describe(op, Some(&**ret))
                    })+
                    _ => format!("{op:?} -> {ret:?}"),
                }
            }

            #[inline(never)]
            fn describe_state(&self, state: &MixedState) -> String {
                match (&self.model, state) {
                    $((Which::$name(model), MixedState::$name(state)) => model.describe_state(state),)+
                    _ => format!("{state:?}"),
                }
            }

            #[inline(never)]
            fn describe_key(&self, key: &MixedKey) -> String {
                match (&self.model, key) {
                    $((Which::$name(model), MixedKey::$name(key)) => model.describe_key(key),)+
                    _ => format!("{key:?}"),
                }
            }

            #[inline(never)]
            fn state_bytes(&self, state: &MixedState) -> usize {
                match (&self.model, state) {
                    $((Which::$name(model), MixedState::$name(state)) => model.state_bytes(state),)+
                    _ => 0,
                }
            }
        }
    };
}

/// Implements [`Wire`] for the models whose lines are an [`Event`].
macro_rules! wire {
    ($($name:ident),+) => {
        impl<'h> Wire for Mixed<'h> {
            fn decode_op(&self, event: &Event) -> Result<MixedOp<'h>, FieldError> {
                match &self.model {
                    $(Which::$name(model) => Ok(MixedOp::$name(Cow::Owned(model.decode_op(event)?))),)+
                    Which::Store(_) => Err(event.unknown_request("another model")),
                }
            }

            fn decode_ret(&self, op: &MixedOp<'h>, event: &Event) -> Result<MixedRet<'h>, FieldError> {
                match (&self.model, op) {
                    $((Which::$name(model), MixedOp::$name(op)) => {
                        Ok(MixedRet::$name(Cow::Owned(model.decode_ret(op, event)?)))
                    })+
                    _ => Err(event.unknown_request("another model")),
                }
            }

            fn encode_op(&self, op: &MixedOp<'h>, event: &mut Event) {
                match (&self.model, op) {
                    $((Which::$name(model), MixedOp::$name(op)) => model.encode_op(op, event),)+
                    _ => {}
                }
            }

            fn encode_ret(&self, ret: &MixedRet<'h>, event: &mut Event) {
                match (&self.model, ret) {
                    $((Which::$name(model), MixedRet::$name(ret)) => model.encode_ret(ret, event),)+
                    _ => {}
                }
            }
        }
    };
}

models! {
    Counter(Counter),
    List(ListAppend),
    Set(Set),
    WholeSet(WholeSet),
    Queue(Queue),
    Bank(Bank),
    Controller(Controller),
    KeyedCounter(Keyed<Counter>),
    KeyedWholeSet(Keyed<WholeSet>),
    ExpiringKv(ExpiringKv),
    Store(Store),
}

wire!(Counter, List, Set, WholeSet, Queue, Bank, Controller, KeyedCounter, KeyedWholeSet, ExpiringKv);

/// A model that is part of [`Mixed`].
pub(crate) trait Part: Model {
    /// Wraps this model in [`Mixed`].
    fn mixed(self) -> Mixed<'static>;
    /// Wraps a borrowed request.
    fn mixed_op(op: &Self::Op) -> MixedOp<'_>;
    /// Wraps a borrowed result.
    fn mixed_ret(ret: &Self::Ret) -> MixedRet<'_>;
    /// Returns the request if it belongs to this model.
    fn own_op(op: MixedOp<'_>) -> Option<Self::Op>;
    /// Returns the result if it belongs to this model.
    fn own_ret(ret: MixedRet<'_>) -> Option<Self::Ret>;
}

/// A history of any of these models.
pub(crate) type MixedHistory<'h> = History<MixedOp<'h>, MixedRet<'h>>;

/// Converts a history to the [`Mixed`] model by borrowing its requests and results.
pub(crate) fn borrowed<M: Part>(history: &History<M::Op, M::Ret>) -> MixedHistory<'_> {
    let mut operations = Vec::with_capacity(history.operations.len());
    for operation in &history.operations {
        let Operation { process, op, invoked, outcome, index } = operation;
        let outcome = match outcome {
            Outcome::Ok { ret, returned } => Outcome::Ok { ret: M::mixed_ret(ret), returned: *returned },
            Outcome::Unknown => Outcome::Unknown,
        };
        let (process, op, invoked, index) = (*process, M::mixed_op(op), *invoked, *index);
        operations.push(Operation { process, op, invoked, outcome, index });
    }
    let failed = history.failed.iter().map(|failed| {
        let Failed { process, op, invoked, returned } = failed;
        Failed { process: *process, op: M::mixed_op(op), invoked: *invoked, returned: *returned }
    });
    History { operations, failed: failed.collect(), notes: history.notes.clone() }
}

/// Converts a mixed history back to an owned history of `M`. Operations of other models, which cannot occur, are
/// dropped.
pub(crate) fn owned<M: Part>(history: MixedHistory<'_>) -> History<M::Op, M::Ret> {
    let operation = |operation: Operation<MixedOp<'_>, MixedRet<'_>>| {
        let Operation { process, op, invoked, outcome, index } = operation;
        let outcome = match outcome {
            Outcome::Ok { ret, returned } => Outcome::Ok { ret: M::own_ret(ret)?, returned },
            Outcome::Unknown => Outcome::Unknown,
        };
        Some(Operation { process, op: M::own_op(op)?, invoked, outcome, index })
    };
    let failed = |failed: Failed<MixedOp<'_>>| {
        let Failed { process, op, invoked, returned } = failed;
        Some(Failed { process, op: M::own_op(op)?, invoked, returned })
    };
    History {
        operations: history.operations.into_iter().filter_map(operation).collect(),
        failed: history.failed.into_iter().filter_map(failed).collect(),
        notes: history.notes,
    }
}
