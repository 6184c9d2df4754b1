//! The reference store for generating key-value and register histories.

use std::collections::BTreeMap;

use crate::generate::{Object, Rng, Shape, plant_stale_read, run};
use crate::history::{History, HistoryBuilder, Operation, Outcome};
use crate::models::kv::{Kv, KvOp, KvRet};
use crate::models::register::{Register, RegisterOp, RegisterRet};
use crate::read::AnyHistory;
use crate::value::Value;

/// See [`generate`](crate::generate::generate).
#[cfg_attr(not(feature = "cli"), inline)]
pub(super) fn generate(shape: &Shape, seed: u64) -> AnyHistory {
    let known_and_repeated = shape.values > 1 && shape.unknown_permille == 0;
    let store = Store::new(shape.keys);
    let history = if shape.stale && known_and_repeated {
        let operations = shape.operations.saturating_sub(CONTRADICTION_OPERATIONS);
        run(store, &Shape { operations, ..*shape }, &mut Rng(seed), end_in_contradiction)
    } else {
        let mut history = run(store, shape, &mut Rng(seed), |_| {});
        if shape.stale {
            plant_stale_read::<Store>(&mut history);
        }
        history
    };
    if shape.keys > 0 {
        return AnyHistory::Kv(Kv::new(), history);
    }
    let register = if shape.cas > 0 { Register::with_cas() } else { Register::plain() };
    AnyHistory::Register(register, as_register(history))
}

/// The operations of [`end_in_contradiction`].
const CONTRADICTION_OPERATIONS: usize = 2;

/// When everything else has returned, one value is written and then another one read.
fn end_in_contradiction(builder: &mut HistoryBuilder<KvOp, KvRet>) {
    let (key, value) = (Value::from("k0"), |number: u64| Value::from(format!("p{number} ").as_str()));
    let put = (KvOp::Put { key: key.clone(), value: value(0) }, KvRet::Done);
    for (op, ret) in [put, (KvOp::Get { key }, KvRet::Value(Some(value(1))))] {
        let answered = builder.invoke(0, op, 0, None).and_then(|()| builder.ok(0, ret, None, 0, None));
        answered.expect("no client is busy");
    }
}

struct Store {
    keys: Vec<Value>,
    held: BTreeMap<Value, Value>,
}

impl Store {
    fn new(keys: u64) -> Store {
        let key = |key: u64| Value::from(format!("k{key}").as_str());
        Store { keys: (0..keys.max(1)).map(key).collect(), held: BTreeMap::new() }
    }
}

impl Object for Store {
    type Op = KvOp;
    type Ret = KvRet;

    fn request(&self, shape: &Shape, rng: &mut Rng, asked: usize) -> KvOp {
        let key = self.keys[rng.below(self.keys.len() as u64) as usize].clone();
        let mut value = |tag: char| {
            let number = if shape.values == 0 { asked as u64 } else { rng.below(shape.values) };
            Value::from(format!("{tag}{number} ").as_str())
        };
        let (put, appended) = (value('p'), value('a'));
        match rng.below(100) {
            dice if dice < shape.reads => KvOp::Get { key },
            dice if dice < shape.reads + shape.appends && shape.keys > 0 => {
                KvOp::Append { key, value: appended }
            }
            dice if dice < shape.reads + shape.appends + shape.deletes && shape.keys > 0 => {
                KvOp::Delete { key }
            }
            dice if dice >= 100 - shape.cas.min(100) => {
                let held = self.held.get(&key).cloned();
                let expected = held.filter(|_| rng.below(2) == 0).or(Some(appended));
                KvOp::Cas { key, expected, new: put }
            }
            _ => KvOp::Put { key, value: put },
        }
    }

    fn execute(&mut self, op: &KvOp) -> KvRet {
        let held = &mut self.held;
        match op {
            KvOp::Get { key } => KvRet::Value(held.get(key).cloned()),
            KvOp::Put { key, value } => {
                held.insert(key.clone(), value.clone());
                KvRet::Done
            }
            KvOp::Append { key, value } => {
                let longer = held.get(key).map_or_else(|| value.clone(), |held| held.concat(value));
                held.insert(key.clone(), longer);
                KvRet::Done
            }
            KvOp::Delete { key } => KvRet::Deleted(held.remove(key).is_some()),
            KvOp::Cas { key, expected, new } => {
                let swapped = held.get(key) == expected.as_ref();
                if swapped {
                    held.insert(key.clone(), new.clone());
                }
                KvRet::Swapped(swapped)
            }
        }
    }

    fn shows(ret: &KvRet) -> bool {
        matches!(ret, KvRet::Value(Some(_)))
    }
}

fn as_register(history: History<KvOp, KvRet>) -> History<RegisterOp, RegisterRet> {
    let op = |op: KvOp| match op {
        KvOp::Put { value, .. } | KvOp::Append { value, .. } => RegisterOp::Write { key: None, value },
        KvOp::Cas { expected, new, .. } => RegisterOp::Cas { key: None, expected, new },
        KvOp::Get { .. } | KvOp::Delete { .. } => RegisterOp::Read { key: None },
    };
    let ret = |ret: KvRet| match ret {
        KvRet::Value(value) => RegisterRet::Value(value),
        KvRet::Swapped(swapped) => RegisterRet::Swapped(swapped),
        KvRet::Done | KvRet::Deleted(_) => RegisterRet::Done,
    };
    let operations = history.operations.into_iter().map(|operation| Operation {
        process: operation.process,
        op: op(operation.op),
        invoked: operation.invoked,
        outcome: match operation.outcome {
            Outcome::Ok { ret: answer, returned } => Outcome::Ok { ret: ret(answer), returned },
            Outcome::Unknown => Outcome::Unknown,
        },
        index: operation.index,
    });
    // Nothing fails in what is made here.
    History { operations: operations.collect(), failed: Vec::new(), notes: history.notes }
}
