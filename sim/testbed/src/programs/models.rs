//! The workloads that external programs can run, and their operations and results as JSON.

use eraft_checker::models::register::{self, Register};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::description::config::ReadBack;
use crate::description::programs::ProgramTest;
use crate::description::workload::{Checked, History, Workload};
use crate::description::workloads::{
    ListOp, Lists, MicroOp, RegisterOp, RegisterRet, Registers, TransactionSettings, Transactions,
    value as text,
};
use crate::plan::RequestId;
use crate::rng::Rng;

pub(super) trait Model: Workload {
    /// An object with the function `f` and its arguments.
    fn request(op: &Self::Op) -> Value;

    /// Reads the value of an operation that has succeeded. An error describes the values that it can have.
    fn result(op: &Self::Op, value: &Value) -> Result<Self::Ret, &'static str>;

    /// The reads of all that `op` writes.
    fn reads_of(op: &Self::Op) -> Vec<Self::Op>;
}

/// Makes the runs of a test end with reads of all that was written.
pub(super) fn read_back<M: Model>(test: &ProgramTest) -> Option<ReadBack> {
    let reads =
        |op: &Value| M::Op::deserialize(op).iter().flat_map(M::reads_of).map(|read| json!(read)).collect();
    Some(ReadBack { reads, limit: test.command_timeout() })
}

/// Many stores return only strings.
fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

pub(super) fn integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

/// A list of numbers. `null` stands for an empty one.
pub(super) fn numbers(value: &Value) -> Option<Vec<u64>> {
    let elements = value.as_array().map(Vec::as_slice).or(value.is_null().then_some(&[]));
    elements?.iter().map(number).collect()
}

pub(super) fn register(value: &Value) -> Result<Option<u64>, &'static str> {
    if value.is_null() { Ok(None) } else { number(value).map(Some).ok_or("a written number, or null") }
}

impl Model for Registers {
    fn reads_of(op: &RegisterOp) -> Vec<RegisterOp> {
        if let RegisterOp::Write { key, .. } = *op { vec![RegisterOp::Read { key }] } else { Vec::new() }
    }

    fn request(op: &RegisterOp) -> Value {
        match op {
            RegisterOp::Read { key } => json!({"f": "read", "key": key}),
            RegisterOp::Write { key, value } => json!({"f": "write", "key": key, "value": value}),
        }
    }

    fn result(op: &RegisterOp, value: &Value) -> Result<RegisterRet, &'static str> {
        if let RegisterOp::Read { .. } = op {
            register(value).map(RegisterRet::Value)
        } else {
            Ok(RegisterRet::Done)
        }
    }
}

impl Model for Lists {
    fn reads_of(op: &ListOp) -> Vec<ListOp> {
        if let ListOp::Append { key, .. } = *op { vec![ListOp::Read { key }] } else { Vec::new() }
    }

    fn request(op: &ListOp) -> Value {
        match op {
            ListOp::Read { key } => json!({"f": "read", "key": key}),
            ListOp::Append { key, element } => json!({"f": "append", "key": key, "value": element}),
        }
    }

    fn result(op: &ListOp, value: &Value) -> Result<Option<Vec<u64>>, &'static str> {
        if let ListOp::Read { .. } = op {
            numbers(value).map(Some).ok_or("a list of appended numbers")
        } else {
            Ok(None)
        }
    }
}

/// Replaces the strings that contain numbers.
fn with_numbers(value: &Value) -> Value {
    match value {
        Value::Array(values) => values.iter().map(with_numbers).collect(),
        _ => number(value).map_or_else(|| value.clone(), Value::from),
    }
}

impl<S: TransactionSettings> Model for Transactions<S> {
    fn reads_of(ops: &Vec<MicroOp>) -> Vec<Vec<MicroOp>> {
        let read = |op: &MicroOp| match *op {
            MicroOp::Append(key, _) | MicroOp::Write(key, _) => Some(vec![MicroOp::Read(key, None)]),
            _ => None,
        };
        ops.iter().filter_map(read).collect()
    }

    fn request(ops: &Vec<MicroOp>) -> Value {
        json!({"f": "txn", "value": ops})
    }

    fn result(_: &Vec<MicroOp>, value: &Value) -> Result<Vec<MicroOp>, &'static str> {
        serde_json::from_value(with_numbers(value))
            .or(Err("the request's value, with the results of its reads"))
    }
}

/// Reads, writes and compare-and-set operations on a few registers.
pub(super) struct CasRegisters;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum CasOp {
    Read { key: u64 },
    Write { key: u64, value: u64 },
    Cas { key: u64, from: u64, to: u64 },
}

#[derive(Clone, Debug)]
pub(super) enum CasRet {
    Value(Option<u64>),
    Done,
    Swapped(bool),
}

impl Workload for CasRegisters {
    type Op = CasOp;
    type Ret = CasRet;

    fn generate(rng: &mut Rng, _: RequestId) -> Option<CasOp> {
        // With few values, a comparison often succeeds.
        let [key, from, to] = [3, 5, 5].map(|count| rng.below(count));
        Some(rng.pick(&[CasOp::Read { key }, CasOp::Write { key, value: to }, CasOp::Cas { key, from, to }]))
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        let op = |op: &CasOp| match *op {
            CasOp::Read { key } => register::RegisterOp::Read { key: Some(text(key)) },
            CasOp::Write { key, value } => {
                register::RegisterOp::Write { key: Some(text(key)), value: text(value) }
            }
            CasOp::Cas { key, from, to } => {
                register::RegisterOp::Cas { key: Some(text(key)), expected: Some(text(from)), new: text(to) }
            }
        };
        let ret = |_: &CasOp, ret: &CasRet| match *ret {
            CasRet::Value(value) => register::RegisterRet::Value(value.map(text)),
            CasRet::Done => register::RegisterRet::Done,
            CasRet::Swapped(is_swapped) => register::RegisterRet::Swapped(is_swapped),
        };
        Some(history.linearizable(&Register::with_cas(), op, ret))
    }

    fn describe_request(op: &CasOp) -> String {
        match *op {
            CasOp::Read { key } => Registers::describe_request(&RegisterOp::Read { key }),
            CasOp::Write { key, value } => Registers::describe_request(&RegisterOp::Write { key, value }),
            CasOp::Cas { key, from, to } => format!("cas key {key} from {from} to {to}"),
        }
    }

    fn describe_result(_: &CasOp, ret: &CasRet) -> String {
        match *ret {
            CasRet::Value(value) => json!(value).to_string(),
            CasRet::Done | CasRet::Swapped(true) => "ok".to_owned(),
            CasRet::Swapped(false) => "not swapped".to_owned(),
        }
    }
}

impl Model for CasRegisters {
    fn reads_of(op: &CasOp) -> Vec<CasOp> {
        match *op {
            CasOp::Write { key, .. } | CasOp::Cas { key, .. } => vec![CasOp::Read { key }],
            CasOp::Read { .. } => Vec::new(),
        }
    }

    fn request(op: &CasOp) -> Value {
        match *op {
            CasOp::Read { key } => Registers::request(&RegisterOp::Read { key }),
            CasOp::Write { key, value } => Registers::request(&RegisterOp::Write { key, value }),
            CasOp::Cas { key, from, to } => json!({"f": "cas", "key": key, "from": from, "to": to}),
        }
    }

    fn result(op: &CasOp, value: &Value) -> Result<CasRet, &'static str> {
        match op {
            CasOp::Read { .. } => register(value).map(CasRet::Value),
            CasOp::Write { .. } => Ok(CasRet::Done),
            CasOp::Cas { .. } => {
                value.as_bool().map(CasRet::Swapped).ok_or("true if it has swapped, and false otherwise")
            }
        }
    }
}
