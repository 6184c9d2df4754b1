//! Adapts a Stateright sequential specification to a [`Model`]. The adapter has one partition and no hints, so a
//! dedicated model for the same object will be faster.
//!
//! Results are validated with [`SequentialSpec::is_valid_step`], as in Stateright's own tester. If the object allows
//! several results, an operation with unknown outcome has the effect that [`SequentialSpec::invoke`] gives it.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::semantics::SequentialSpec;

use crate::model::Model;

/// The model of an object whose initial state is an `S`.
#[derive(Clone, Debug)]
pub struct FromStateright<S>(pub S);

impl<S> Model for FromStateright<S>
where
    S: SequentialSpec + Clone + Eq + Hash + Debug + Send + Sync,
    S::Op: Clone + Eq + Hash + Debug + Send + Sync,
    S::Ret: Clone + Eq + Hash + Debug + Send + Sync,
{
    type State = S;
    type Op = S::Op;
    type Ret = S::Ret;
    type Key = ();

    fn init(&self) -> S {
        self.0.clone()
    }

    fn step(&self, state: &S, op: &S::Op, ret: Option<&S::Ret>) -> Option<S> {
        let mut next = state.clone();
        match ret {
            // Do not compare with the result of `invoke`, because the object may allow several results.
            Some(ret) => next.is_valid_step(op, ret).then_some(next),
            None => {
                next.invoke(op);
                Some(next)
            }
        }
    }
}
