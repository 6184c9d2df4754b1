//! A type-erased model, so that the engine is compiled only once for all test models whose speed does not matter.

use std::sync::{Arc, Mutex};

use eraft_checker::{History, Model, Operation, Outcome};

/// A model's step function, with requests, results and states interned as numbers.
trait Steps: Send + Sync {
    fn step(&self, state: u32, op: u32, ret: Option<u32>) -> Option<u32>;
}

/// The interned values.
struct Table<M: Model> {
    model: M,
    ops: Vec<M::Op>,
    rets: Vec<M::Ret>,
    states: Mutex<Vec<M::State>>,
}

impl<M: Model> Steps for Table<M> {
    fn step(&self, state: u32, op: u32, ret: Option<u32>) -> Option<u32> {
        let mut states = self.states.lock().unwrap();
        let ret = ret.map(|ret| &self.rets[ret as usize]);
        let next = self.model.step(&states[state as usize], &self.ops[op as usize], ret)?;
        Some(number(&mut states, &next))
    }
}

/// Interns `item` and returns its number.
fn number<T: Clone + PartialEq>(known: &mut Vec<T>, item: &T) -> u32 {
    let place = known.iter().position(|other| other == item).unwrap_or_else(|| {
        known.push(item.clone());
        known.len() - 1
    });
    place as u32
}

/// A model without hints and with one partition.
#[derive(Clone)]
pub struct Erased(Arc<dyn Steps>);

impl Model for Erased {
    type State = u32;
    type Op = u32;
    type Ret = u32;
    type Key = ();

    fn init(&self) -> u32 {
        0
    }

    fn step(&self, state: &u32, op: &u32, ret: Option<&u32>) -> Option<u32> {
        self.0.step(*state, *op, ret.copied())
    }
}

/// Converts a model and its history to the type-erased form.
pub fn erased<M: Model + 'static>(model: M, history: &History<M::Op, M::Ret>) -> (Erased, History<u32, u32>) {
    let (mut ops, mut rets) = (Vec::new(), Vec::new());
    let operations = history.operations.iter().map(|operation| Operation {
        process: operation.process,
        op: number(&mut ops, &operation.op),
        invoked: operation.invoked,
        outcome: match &operation.outcome {
            Outcome::Ok { ret, returned } => Outcome::Ok { ret: number(&mut rets, ret), returned: *returned },
            Outcome::Unknown => Outcome::Unknown,
        },
        index: operation.index,
    });
    let history = History { operations: operations.collect(), failed: Vec::new(), notes: Vec::new() };
    let states = Mutex::new(vec![model.init()]);
    (Erased(Arc::new(Table { model, ops, rets, states })), history)
}
