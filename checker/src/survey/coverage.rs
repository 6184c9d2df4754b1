//! Recognizes a history that is linearizable only because it observes nothing.
//!
//! A *read* is a request whose purpose is its result, including a dequeue. Every other request is a *write*. A write can have a
//! result too, as a compare-and-set has. A history checks something if all of these hold:
//!
//! - Some operation has a result.
//! - If reads were attempted after a write of their key, one of them succeeded.
//! - If writes were attempted, one of them succeeded or was observed.
//!
//! A single key without a read is normal in a random workload, so these conditions apply to the history as a whole.

use std::collections::BTreeMap;

use crate::history::{History, Position};
use crate::model::{Class, Model, Passage, Touch};
use crate::models::event::{Event, EventType, Wire};
use crate::models::store::{Store, StoreHistory, StoreOp, StoreRet};

/// What a history must observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demand {
    AnyResult,
    /// For a history whose first reads give the initial values, and so cannot be wrong.
    ResultAfterWrite,
    /// For sets that are read as a whole. As in Jepsen, each one is a test of its own.
    ReadOfEachKey,
}

/// The number of an event, and its line.
type At = (usize, usize);

#[derive(Default)]
struct Key {
    first_write: Option<At>,
    last_attempted_read: Option<At>,
    last_read: Option<At>,
    last_result: Option<At>,
}

impl Key {
    fn is_written_before(&self, event: Option<At>) -> bool {
        self.first_write.is_some() && self.first_write < event
    }
}

/// Accepts the events in any order.
pub(crate) struct Coverage<M: Model> {
    demand: Demand,
    keys: BTreeMap<Option<M::Key>, Key>,
    invoked: usize,
    succeeded: usize,
    has_effect: bool,
    /// Whether no further event can leave the history unchecked.
    is_complete: bool,
}

/// A model whose requests and results can be classified.
pub(crate) trait Covered: Model {
    fn is_read(&self, op: &Self::Op) -> bool;
    fn has_result(&self, op: &Self::Op, ret: &Self::Ret) -> bool;
}

impl<M: Wire> Covered for M {
    fn is_read(&self, op: &M::Op) -> bool {
        self.class(op, None) == Class::ReadOnly || self.passage(op, None) == Some(Passage::MayLeave)
    }

    fn has_result(&self, _op: &M::Op, ret: &M::Ret) -> bool {
        let mut event = Event::new(0, EventType::Ok);
        self.encode_ret(ret, &mut event);
        event != Event::new(0, EventType::Ok)
    }
}

impl Covered for Store {
    fn is_read(&self, op: &StoreOp) -> bool {
        op.is_read()
    }

    fn has_result(&self, op: &StoreOp, _ret: &StoreRet) -> bool {
        op.has_result()
    }
}

impl<M: Covered> Coverage<M> {
    /// Says why a history that is in memory checks nothing, if that is so.
    pub(crate) fn of(model: &M, history: &History<M::Op, M::Ret>, demand: Demand) -> Option<String> {
        let mut coverage = Coverage::new(demand);
        for operation in &history.operations {
            coverage.invoke(model, &operation.op, (operation.invoked.event, operation.invoked.line));
            if let Some((ret, returned)) = operation.ret().zip(operation.returned()) {
                coverage.ok(model, &operation.op, ret, (returned.event, returned.line));
            }
        }
        for failed in &history.failed {
            coverage.invoke(model, &failed.op, (failed.invoked.event, failed.invoked.line));
        }
        coverage.unchecked(model, history.failed.len())
    }

    pub(crate) fn new(demand: Demand) -> Self {
        Coverage {
            demand,
            keys: BTreeMap::new(),
            invoked: 0,
            succeeded: 0,
            has_effect: false,
            is_complete: false,
        }
    }

    pub(crate) fn invoke(&mut self, model: &M, op: &M::Op, at: At) {
        if self.is_complete {
            return;
        }
        self.invoked += 1;
        let key = self.keys.entry(model.key(op)).or_default();
        if model.is_read(op) {
            key.last_attempted_read = key.last_attempted_read.max(Some(at));
        } else {
            key.first_write = Some(key.first_write.map_or(at, |first| first.min(at)));
        }
    }

    pub(crate) fn ok(&mut self, model: &M, op: &M::Op, ret: &M::Ret, at: At) {
        if self.is_complete {
            return;
        }
        self.succeeded += 1;
        let key = self.keys.entry(model.key(op)).or_default();
        let is_read = model.is_read(op);
        if is_read {
            key.last_read = key.last_read.max(Some(at));
        }
        if is_read || model.has_result(op, ret) {
            key.last_result = key.last_result.max(Some(at));
        }
        self.has_effect = self.has_effect || !is_read || model.step(&model.init(), op, Some(ret)).is_none();
        self.is_complete =
            self.demand != Demand::ReadOfEachKey && self.has_effect && key.is_written_before(key.last_read);
    }

    /// Says why the history checks nothing, if that is so.
    pub(crate) fn unchecked(&self, model: &M, failed: usize) -> Option<String> {
        if self.is_complete {
            return None;
        }
        if self.invoked == 0 {
            return Some(NO_OPERATIONS.to_owned());
        }
        if self.succeeded == 0 {
            return Some(format!(
                "no operation succeeded ({failed} failed, {} with unknown outcome), so nothing was checked; make sure that \
                 the clients can reach the system",
                self.invoked - failed
            ));
        }
        let keys = || self.keys.values();
        let (_, first_write) = keys().filter_map(|key| key.first_write).min()?;
        if !self.has_effect {
            return Some(unwritten(first_write));
        }
        let attempt = |key: &Key| key.last_attempted_read.filter(|at| key.is_written_before(Some(*at)));
        let is_read_back = |key: &Key| key.is_written_before(key.last_read);
        if self.demand == Demand::ReadOfEachKey {
            let (name, key) =
                self.keys.iter().find(|(_, key)| key.first_write.is_some() && !is_read_back(key))?;
            let name = name.as_ref().map(|name| format!(" of {}", model.describe_key(name)));
            return Some(unread(&name.unwrap_or_default(), key.first_write?.1, attempt(key)));
        }
        let last_attempt = keys().filter_map(attempt).max();
        let is_observed = keys().any(|key| match (last_attempt, self.demand) {
            (Some(_), _) => is_read_back(key),
            (None, Demand::AnyResult) => key.last_result.is_some(),
            (None, _) => key.is_written_before(key.last_result),
        });
        (!is_observed).then(|| unread("", first_write, last_attempt))
    }
}

impl Coverage<Store> {
    /// Like [`Coverage::of`]. The initial state of a [`Store`] has no values, so it cannot tell whether a read shows a write.
    pub(crate) fn of_calls(model: &Store, history: &StoreHistory) -> Option<String> {
        Coverage::of(model, history, Demand::ResultAfterWrite)
            .or_else(|| model.first_futile_write().map(unwritten))
            .or_else(|| unobserved(model, history))
    }
}

/// Requires a result that depends on another call's write. A first read cannot be wrong, and the other results only repeat it.
fn unobserved(model: &Store, history: &StoreHistory) -> Option<String> {
    let mut writes_of = BTreeMap::new();
    for it in history.operations.iter().filter(|it| !it.op.is_read()) {
        for (key, _) in
            model.touches(&it.op, it.ret()).into_iter().filter(|(_, touch)| *touch != Touch::Reads)
        {
            writes_of.entry(key).or_insert(Vec::new()).push(it.invoked);
        }
    }
    let is_observed = history.operations.iter().filter(|it| it.op.has_result()).any(|it| {
        let precedes =
            |write: &Position| *write != it.invoked && it.returned().is_some_and(|at| write.event < at.event);
        let keys = model.touches(&it.op, it.ret());
        keys.iter()
            .filter_map(|(key, _)| writes_of.get(key))
            .any(|writes| writes.iter().take(2).any(precedes))
    });
    (!is_observed).then(|| match writes_of.values().map(|writes| writes[0].line).min() {
        Some(line) => unread("", line, None),
        None => "no call has written a key, so the reads checked only the initial state; also record the clients that write".to_owned(),
    })
}

fn unwritten(first_write: usize) -> String {
    format!(
        "no write succeeded or was observed, so the reads checked only the initial state; the first write is at line \
         {first_write}; make sure that writes can succeed"
    )
}

/// The reason why an empty history is undecided.
pub const NO_OPERATIONS: &str = "the history contains no operations, so nothing was checked; make sure that the test \
                                 runs and records its clients";

fn unread(of_key: &str, first_write: usize, last_attempt: Option<At>) -> String {
    let remedy = match last_attempt {
        Some((_, line)) => format!("retry the read at line {line} until it succeeds"),
        None => "end the test with a read of what it has written".to_owned(),
    };
    format!(
        "no read{of_key} succeeded after a write, such as the one at line {first_write}, so a lost write would go unnoticed; \
         {remedy}"
    )
}
