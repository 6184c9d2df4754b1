//! The checker's set, queue, counter and bank as workloads of external programs. Their histories must be linearizable.

use std::collections::{BTreeMap, BTreeSet};

use eraft_checker::AnyHistory;
use eraft_checker::models::{bank, counter, queue, set};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::models::{Model, integer, numbers, register};
use crate::description::workload::{Checked, History, Workload};
use crate::description::workloads::value;
use crate::plan::RequestId;
use crate::rng::Rng;

const ACCOUNTS: u32 = 4;
const OPENING_BALANCE: i64 = 100;

/// An operation, as a client reads it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "lowercase")]
pub(super) enum Op {
    Read,
    Add { value: u64 },
    Enqueue { value: u64 },
    Dequeue,
    Transfer { from: u32, to: u32, amount: u64 },
}

/// The parts that the four workloads do not share.
pub(super) trait Object: Sized + 'static {
    fn generate(rng: &mut Rng, id: RequestId) -> Op;

    /// Returns the value of a result in its plain form, in which `null` means that it has none.
    fn result(op: &Op, value: &Value) -> Result<Value, &'static str>;

    fn check(history: &History<Linearizable<Self>>) -> Checked;
}

pub(super) struct Linearizable<O>(O);

impl<O: Object> Workload for Linearizable<O> {
    type Op = Op;
    type Ret = Value;

    fn generate(rng: &mut Rng, id: RequestId) -> Option<Op> {
        Some(O::generate(rng, id))
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        Some(O::check(history))
    }

    fn describe_request(op: &Op) -> String {
        match op {
            Op::Read => "read".to_owned(),
            Op::Add { value } => format!("add {value}"),
            Op::Enqueue { value } => format!("enqueue {value}"),
            Op::Dequeue => "dequeue".to_owned(),
            Op::Transfer { from, to, amount } => format!("transfer {amount} from account {from} to {to}"),
        }
    }

    fn describe_result(op: &Op, result: &Value) -> String {
        match (op, result) {
            (Op::Dequeue, Value::Null) => "empty".to_owned(),
            (_, Value::Null | Value::Bool(true)) => "ok".to_owned(),
            (_, Value::Bool(false)) => "insufficient funds".to_owned(),
            _ => result.to_string(),
        }
    }
}

impl<O: Object> Model for Linearizable<O> {
    fn reads_of(op: &Op) -> Vec<Op> {
        // A dequeue is no read: if its outcome is unknown, it cannot be repeated.
        if let Op::Add { .. } | Op::Transfer { .. } = op { vec![Op::Read] } else { Vec::new() }
    }

    fn request(op: &Op) -> Value {
        json!(op)
    }

    fn result(op: &Op, value: &Value) -> Result<Value, &'static str> {
        if let Op::Add { .. } | Op::Enqueue { .. } = op { Ok(Value::Null) } else { O::result(op, value) }
    }
}

pub(super) struct Set;

impl Object for Set {
    fn generate(rng: &mut Rng, id: RequestId) -> Op {
        if rng.percent(40) { Op::Read } else { Op::Add { value: id } }
    }

    fn result(_: &Op, value: &Value) -> Result<Value, &'static str> {
        numbers(value).map(Value::from).ok_or("a list of added numbers")
    }

    fn check(history: &History<Linearizable<Self>>) -> Checked {
        let op = |op: &Op| {
            if let Op::Add { value: it } = op {
                set::WholeSetOp::Add(value(*it))
            } else {
                set::WholeSetOp::Read
            }
        };
        let ret = |_: &Op, result: &Value| {
            let Some(all) = result.as_array() else { return set::WholeSetRet::Done };
            let elements = || all.iter().filter_map(Value::as_u64).map(value);
            match elements().collect::<BTreeSet<_>>() {
                distinct if distinct.len() == all.len() => set::WholeSetRet::Elements(distinct),
                _ => set::WholeSetRet::Repeated(elements().collect()),
            }
        };
        history.linearizable_as(AnyHistory::WholeSet, set::WholeSet, op, ret)
    }
}

pub(super) struct Queue;

impl Object for Queue {
    fn generate(rng: &mut Rng, id: RequestId) -> Op {
        // A lost element shows only at a dequeue, so the queue should stay short.
        if rng.percent(55) { Op::Dequeue } else { Op::Enqueue { value: id } }
    }

    fn result(_: &Op, value: &Value) -> Result<Value, &'static str> {
        register(value).map(Value::from)
    }

    fn check(history: &History<Linearizable<Self>>) -> Checked {
        let op = |op: &Op| match op {
            Op::Enqueue { value: it } => queue::QueueOp::Enqueue { key: None, element: value(*it) },
            _ => queue::QueueOp::Dequeue { key: None },
        };
        let ret = |op: &Op, result: &Value| match op {
            Op::Enqueue { .. } => queue::QueueRet::Done,
            _ => queue::QueueRet::Element(result.as_u64().map(value)),
        };
        history.linearizable_as(AnyHistory::Queue, queue::Queue::new(), op, ret)
    }
}

pub(super) struct Counter;

impl Object for Counter {
    fn generate(rng: &mut Rng, _: RequestId) -> Op {
        if rng.percent(40) { Op::Read } else { Op::Add { value: 1 + rng.below(5) } }
    }

    fn result(_: &Op, value: &Value) -> Result<Value, &'static str> {
        integer(value).or(value.is_null().then_some(0)).map(Value::from).ok_or("the sum")
    }

    fn check(history: &History<Linearizable<Self>>) -> Checked {
        let op = |op: &Op| {
            if let Op::Add { value } = op {
                counter::CounterOp::Add(*value as i64)
            } else {
                counter::CounterOp::Read
            }
        };
        history.linearizable_as(AnyHistory::Counter, counter::Counter, op, |_, result| result.as_i64())
    }
}

pub(super) struct Bank;

impl Object for Bank {
    fn generate(rng: &mut Rng, _: RequestId) -> Op {
        let [from, step] = [ACCOUNTS, ACCOUNTS - 1].map(|count| rng.below(count.into()) as u32);
        let transfer = Op::Transfer { from, to: (from + 1 + step) % ACCOUNTS, amount: 1 + rng.below(60) };
        if rng.percent(40) { Op::Read } else { transfer }
    }

    fn result(op: &Op, value: &Value) -> Result<Value, &'static str> {
        if let Op::Transfer { .. } = op {
            return value.as_bool().map(Value::from).ok_or("true, or false if the funds are insufficient");
        }
        let balance =
            |account: usize| integer(value.get(account).or_else(|| value.get(account.to_string()))?);
        let balances: Option<Vec<i64>> = (0..ACCOUNTS as usize).map(balance).collect();
        balances.map(Value::from).ok_or("a list of the balances of the accounts 0 to 3")
    }

    fn check(history: &History<Linearizable<Self>>) -> Checked {
        let op = |op: &Op| match *op {
            Op::Transfer { from, to, amount } => bank::BankOp::Transfer { from, to, amount },
            _ => bank::BankOp::Read,
        };
        let ret = |_: &Op, result: &Value| match result.as_array() {
            Some(all) => bank::BankRet::Balances((0..).zip(all.iter().filter_map(Value::as_i64)).collect()),
            None => bank::BankRet::Moved(*result == true),
        };
        let accounts: BTreeMap<_, _> = (0..ACCOUNTS).map(|account| (account, OPENING_BALANCE)).collect();
        history.linearizable_as(AnyHistory::Bank, bank::Bank::new(accounts), op, ret)
    }
}
