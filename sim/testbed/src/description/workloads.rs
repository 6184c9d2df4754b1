//! Workloads that are ready to use. Each type is also a state machine that executes its operations.

use std::collections::BTreeMap;

use eraft_checker::models::list;
use eraft_checker::models::register::{self, Register};
pub use eraft_checker::transactions::{Consistency, MicroOp};
use eraft_checker::{AnyHistory, Value};
use serde::{Deserialize, Serialize};

pub use crate::description::transactions::{ListAppend, RwRegister, TransactionSettings, Transactions};
use crate::description::workload::{Checked, History, Workload};
use crate::plan::RequestId;
use crate::rng::Rng;

/// Few keys make operations conflict often.
const KEYS: u64 = 3;

pub(crate) fn value(number: u64) -> Value {
    Value::from(number.to_string().as_str())
}

/// No client operations, for protocols such as membership and failure detection.
#[derive(Clone, Copy, Debug)]
pub struct NoOperations;

impl Workload for NoOperations {
    type Op = ();
    type Ret = ();

    fn generate(_: &mut Rng, _: RequestId) -> Option<()> {
        None
    }
}

/// Reads and writes of a few registers, checked for linearizability.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registers(BTreeMap<u64, u64>);

/// A request to [`Registers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields explain themselves")]
pub enum RegisterOp {
    Read { key: u64 },
    Write { key: u64, value: u64 },
}

/// The result of a [`RegisterOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterRet {
    /// The result of a read; `None` if the register has never been written.
    Value(Option<u64>),
    /// The result of a write.
    Done,
}

impl Registers {
    /// Executes an operation.
    pub fn apply(&mut self, op: &RegisterOp) -> RegisterRet {
        match *op {
            RegisterOp::Read { key } => RegisterRet::Value(self.0.get(&key).copied()),
            RegisterOp::Write { key, value } => {
                self.0.insert(key, value);
                RegisterRet::Done
            }
        }
    }
}

impl Workload for Registers {
    type Op = RegisterOp;
    type Ret = RegisterRet;

    fn generate(rng: &mut Rng, id: RequestId) -> Option<RegisterOp> {
        let key = rng.below(KEYS);
        Some(if rng.percent(50) { RegisterOp::Read { key } } else { RegisterOp::Write { key, value: id } })
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        let op = |op: &RegisterOp| match *op {
            RegisterOp::Read { key } => register::RegisterOp::Read { key: Some(value(key)) },
            RegisterOp::Write { key, value: new } => {
                register::RegisterOp::Write { key: Some(value(key)), value: value(new) }
            }
        };
        let ret = |_: &RegisterOp, ret: &RegisterRet| match *ret {
            RegisterRet::Value(read) => register::RegisterRet::Value(read.map(value)),
            RegisterRet::Done => register::RegisterRet::Done,
        };
        Some(history.linearizable(&Register::plain(), op, ret))
    }

    fn describe_request(op: &RegisterOp) -> String {
        match op {
            RegisterOp::Read { key } => format!("read key {key}"),
            RegisterOp::Write { key, value } => format!("write {value} to key {key}"),
        }
    }

    fn describe_result(_: &RegisterOp, ret: &RegisterRet) -> String {
        match ret {
            RegisterRet::Value(read) => serde_json::json!(read).to_string(),
            RegisterRet::Done => "ok".to_owned(),
        }
    }
}

/// Appends to a few lists and reads of them, checked for linearizability. Nothing is overwritten, so a later read reveals a
/// lost or repeated operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lists(BTreeMap<u64, Vec<u64>>);

/// A request to [`Lists`]. A read returns `Some` list, and an append returns `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields explain themselves")]
pub enum ListOp {
    Read { key: u64 },
    Append { key: u64, element: u64 },
}

impl Lists {
    /// Executes an operation.
    pub fn apply(&mut self, op: &ListOp) -> Option<Vec<u64>> {
        match *op {
            ListOp::Read { key } => Some(self.0.get(&key).cloned().unwrap_or_default()),
            ListOp::Append { key, element } => {
                self.0.entry(key).or_default().push(element);
                None
            }
        }
    }
}

impl Workload for Lists {
    type Op = ListOp;
    type Ret = Option<Vec<u64>>;

    fn generate(rng: &mut Rng, id: RequestId) -> Option<ListOp> {
        let key = rng.below(KEYS);
        Some(if rng.percent(40) { ListOp::Read { key } } else { ListOp::Append { key, element: id } })
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        let op = |op: &ListOp| match *op {
            ListOp::Read { key } => list::ListOp::Read { key: value(key) },
            ListOp::Append { key, element } => {
                list::ListOp::Append { key: value(key), element: value(element) }
            }
        };
        let ret =
            |_: &ListOp, ret: &Self::Ret| ret.as_ref().map(|list| list.iter().copied().map(value).collect());
        Some(history.linearizable_as(AnyHistory::List, list::ListAppend::new(), op, ret))
    }

    fn describe_request(op: &ListOp) -> String {
        match op {
            ListOp::Read { key } => format!("read key {key}"),
            ListOp::Append { key, element } => format!("append {element} to key {key}"),
        }
    }

    fn describe_result(_: &ListOp, ret: &Self::Ret) -> String {
        ret.as_ref().map_or_else(|| "ok".to_owned(), |list| format!("{list:?}"))
    }
}
