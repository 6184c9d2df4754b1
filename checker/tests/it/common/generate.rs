//! Generates random histories. Running clients against a [`Store`] always gives a linearizable history. `corrupt` then
//! changes a result, which may or may not cause a violation.

use eraft_checker::models::kv::{KvOp, KvRet};
use eraft_checker::{History, HistoryBuilder, Outcome, Value};
use stateright::semantics::SequentialSpec;

use super::{KvHistory, Rng, Store};

/// The parameters of a generated history.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub operations: usize,
    pub clients: usize,
    pub keys: usize,
    /// The number of distinct values to write, or 0 to make every value unique.
    pub values: usize,
    /// The number of operations with unknown outcome.
    pub unknown: usize,
    /// Percent of the operations.
    pub gets: usize,
    pub appends: usize,
    pub deletes: usize,
    pub cas: usize,
}

impl Shape {
    /// Parameters for a history that is small enough for the brute-force oracles.
    pub fn small(rng: &mut Rng) -> Shape {
        let operations = 2 + rng.below(7);
        Shape {
            operations,
            clients: 1 + rng.below(4),
            keys: 1 + rng.below(2),
            values: 1 + rng.below(3),
            unknown: rng.below(operations.min(4)),
            gets: 40,
            appends: 15,
            deletes: 10,
            cas: 15,
        }
    }
}

/// Runs clients against `object`, and then possibly swaps two results.
pub fn sample<S>(
    rng: &mut Rng,
    mut object: S,
    request: impl Fn(&mut Rng, usize) -> S::Op,
) -> History<S::Op, S::Ret>
where
    S: SequentialSpec,
    S::Op: Clone,
    S::Ret: Clone,
{
    let (operations, clients) = (2 + rng.below(7), 1 + rng.below(4));
    let mut builder = HistoryBuilder::new();
    let mut open = vec![None::<(S::Op, Option<S::Ret>)>; clients];
    let mut asked = 0;
    while asked < operations || open.iter().any(Option::is_some) {
        let client = rng.below(clients);
        open[client] = match open[client].take() {
            None if asked < operations => {
                let op = request(rng, asked);
                asked += 1;
                builder.invoke(client as u64, op.clone(), 0, None).unwrap();
                Some((op, None))
            }
            None => None,
            Some((op, None)) if rng.percent(12) => {
                builder.info(client as u64).unwrap();
                if rng.percent(50) {
                    object.invoke(&op);
                }
                None
            }
            Some((op, None)) => {
                let ret = object.invoke(&op);
                Some((op, Some(ret)))
            }
            Some((_, Some(ret))) => {
                builder.ok(client as u64, ret, None, 0, None).unwrap();
                None
            }
        };
    }
    let mut history = builder.finish();
    if rng.percent(60) && !history.operations.is_empty() {
        let (one, other) = (rng.below(history.operations.len()), rng.below(history.operations.len()));
        if let (Some(ret), Outcome::Ok { ret: changed, .. }) =
            (history.operations[other].ret().cloned(), &mut history.operations[one].outcome)
        {
            *changed = ret;
        }
    }
    history
}

enum Client {
    Idle,
    Asked(KvOp),
    Executed(KvRet),
}

/// Runs clients against one store, which gives a linearizable history.
pub fn legal(rng: &mut Rng, shape: &Shape) -> KvHistory {
    let mut builder = HistoryBuilder::new();
    let mut store = Store::default();
    let mut clients: Vec<Client> = (0..shape.clients).map(|_| Client::Idle).collect();
    // Requests that have timed out but may still be executed.
    let mut adrift: Vec<KvOp> = Vec::new();
    let (mut asked, mut unknown_left) = (0, shape.unknown);
    // Give every event its own line number.
    let mut line = 0;
    while asked < shape.operations || clients.iter().any(|client| !matches!(client, Client::Idle)) {
        if !adrift.is_empty() && rng.percent(10) {
            let late = adrift.swap_remove(rng.below(adrift.len()));
            store.invoke(&late);
        }
        let number = rng.below(clients.len());
        let process = number as u64;
        let remaining = shape.operations - asked + 1;
        clients[number] = match std::mem::replace(&mut clients[number], Client::Idle) {
            Client::Idle if asked == shape.operations => Client::Idle,
            Client::Idle => {
                let op = request(rng, shape, &store, asked);
                asked += 1;
                line += 1;
                builder.invoke(process, op.clone(), line, None).unwrap();
                Client::Asked(op)
            }
            Client::Asked(op) if unknown_left > 0 && rng.below(remaining) < unknown_left => {
                unknown_left -= 1;
                line += 1;
                builder.info(process).unwrap();
                if rng.percent(60) {
                    adrift.push(op);
                }
                Client::Idle
            }
            Client::Asked(op) => Client::Executed(store.invoke(&op)),
            Client::Executed(ret) => {
                line += 1;
                builder.ok(process, ret, None, line, None).unwrap();
                Client::Idle
            }
        };
    }
    builder.finish()
}

fn request(rng: &mut Rng, shape: &Shape, store: &Store, number: usize) -> KvOp {
    let key = Value::from(format!("k{}", rng.below(shape.keys)).as_str());
    let value = |rng: &mut Rng| {
        let number = if shape.values == 0 { number } else { rng.below(shape.values) };
        Value::from(format!("{number};").as_str())
    };
    let held = store.0.get(&key).map(|bytes| Value::new(bytes));
    match rng.below(100) {
        dice if dice < shape.gets => KvOp::Get { key },
        dice if dice < shape.gets + shape.appends => KvOp::Append { key, value: value(rng) },
        dice if dice < shape.gets + shape.appends + shape.deletes => KvOp::Delete { key },
        dice if dice < shape.gets + shape.appends + shape.deletes + shape.cas => {
            let expected = if rng.percent(50) { held } else { Some(value(rng)) };
            KvOp::Cas { key, expected, new: value(rng) }
        }
        _ => KvOp::Put { key, value: value(rng) },
    }
}

/// Changes one result, or swaps the results of two gets.
pub fn corrupt(rng: &mut Rng, history: &mut KvHistory) {
    let read: Vec<usize> = (0..history.operations.len())
        .filter(|number| history.operations[*number].ret().is_some_and(|ret| !matches!(ret, KvRet::Done)))
        .collect();
    if read.is_empty() {
        return;
    }
    let other = history.operations[read[rng.below(read.len())]].ret().cloned();
    let chosen = &mut history.operations[read[rng.below(read.len())]];
    let Outcome::Ok { ret, .. } = &mut chosen.outcome else { return };
    *ret = match (&*ret, other) {
        (KvRet::Value(_), Some(KvRet::Value(other))) if rng.percent(70) => KvRet::Value(other),
        (KvRet::Value(Some(value)), _) if rng.percent(50) => KvRet::Value(Some(value.concat(value))),
        (KvRet::Value(_), _) => KvRet::Value(rng.percent(50).then(|| Value::from("0;"))),
        (KvRet::Deleted(deleted), _) => KvRet::Deleted(!deleted),
        (KvRet::Swapped(swapped), _) => KvRet::Swapped(!swapped),
        (KvRet::Done, _) => KvRet::Done,
    };
}

/// Injects a stale read: a get returns the result of an earlier get, although a get between them returned something
/// else. With unique values this is always a violation. Returns the changed operation.
pub fn plant_stale_read(rng: &mut Rng, history: &mut KvHistory) -> usize {
    let gets: Vec<usize> = (0..history.operations.len())
        .filter(|number| matches!(history.operations[*number].ret(), Some(KvRet::Value(Some(_)))))
        .collect();
    loop {
        let mut chosen = [(); 3].map(|()| gets[rng.below(gets.len())]);
        chosen.sort_unstable();
        let [old, between, stale] = chosen.map(|number| &history.operations[number]);
        let after = |first: &eraft_checker::Operation<KvOp, KvRet>,
                     second: &eraft_checker::Operation<KvOp, KvRet>| {
            first.returned().is_some_and(|returned| returned.event < second.invoked.event)
        };
        let same_key = old.op == between.op && between.op == stale.op;
        if same_key && old.ret() != between.ret() && after(old, between) && after(between, stale) {
            let old_ret = old.ret().cloned();
            if let (Outcome::Ok { ret, .. }, Some(old_ret)) =
                (&mut history.operations[chosen[2]].outcome, old_ret)
            {
                *ret = old_ret;
                return chosen[2];
            }
        }
    }
}
