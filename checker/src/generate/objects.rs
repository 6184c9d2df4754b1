//! Reference objects for generating histories of models other than key-value stores and registers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::generate::{Object, Rng, Shape};
use crate::models::bank::{BankOp, BankRet};
use crate::models::controller::{Configuration, ControllerOp, ControllerRet, GroupId, SHARDS_DEFAULT};
use crate::models::counter::CounterOp;
use crate::models::list::ListOp;
use crate::models::queue::{QueueOp, QueueRet};
use crate::models::set::{SetOp, WholeSetOp, WholeSetRet};
use crate::value::Value;

/// Different amounts and groups, unless the shape says how many values there are.
const NUMBERS_DEFAULT: u64 = 5;

/// What every account of a bank has at first.
const BALANCE: i64 = 20;

fn value(shape: &Shape, rng: &mut Rng, asked: usize) -> Value {
    let number = if shape.values == 0 { asked as u64 } else { rng.below(shape.values) };
    Value::from(number.to_string().as_str())
}

/// A number from 1.
fn number(shape: &Shape, rng: &mut Rng) -> u64 {
    1 + rng.below(if shape.values == 0 { NUMBERS_DEFAULT } else { shape.values })
}

#[derive(Default)]
pub(super) struct TestCounter(i64);

impl Object for TestCounter {
    type Op = CounterOp;
    type Ret = Option<i64>;

    fn request(&self, shape: &Shape, rng: &mut Rng, _: usize) -> CounterOp {
        let amount = number(shape, rng) as i64;
        match rng.below(100) {
            dice if dice < shape.reads => CounterOp::Read,
            dice if dice < shape.reads + shape.deletes => CounterOp::Add(-amount),
            _ => CounterOp::Add(amount),
        }
    }

    fn execute(&mut self, op: &CounterOp) -> Option<i64> {
        match op {
            CounterOp::Add(amount) => {
                self.0 += amount;
                None
            }
            CounterOp::Read => Some(self.0),
        }
    }

    fn shows(ret: &Option<i64>) -> bool {
        ret.is_some()
    }
}

pub(super) struct TestLists(Vec<(Value, Vec<Value>)>);

impl TestLists {
    pub(super) fn new(keys: u64) -> TestLists {
        let list = |key: u64| (Value::from(format!("k{key}").as_str()), Vec::new());
        TestLists((0..keys.max(1)).map(list).collect())
    }
}

impl Object for TestLists {
    type Op = ListOp;
    type Ret = Option<Vec<Value>>;

    fn request(&self, shape: &Shape, rng: &mut Rng, asked: usize) -> ListOp {
        let key = self.0[rng.below(self.0.len() as u64) as usize].0.clone();
        let element = value(shape, rng, asked);
        if rng.below(100) < shape.reads { ListOp::Read { key } } else { ListOp::Append { key, element } }
    }

    fn execute(&mut self, op: &ListOp) -> Option<Vec<Value>> {
        let (ListOp::Append { key, .. } | ListOp::Read { key }) = op;
        let (_, list) = self.0.iter_mut().find(|(name, _)| name == key)?;
        match op {
            ListOp::Append { element, .. } => {
                list.push(element.clone());
                None
            }
            ListOp::Read { .. } => Some(list.clone()),
        }
    }

    fn shows(ret: &Option<Vec<Value>>) -> bool {
        ret.is_some()
    }
}

#[derive(Default)]
pub(super) struct TestSet(BTreeSet<Value>);

impl Object for TestSet {
    type Op = SetOp;
    type Ret = Option<bool>;

    fn request(&self, shape: &Shape, rng: &mut Rng, asked: usize) -> SetOp {
        let element = value(shape, rng, asked);
        match rng.below(100) {
            dice if dice < shape.reads => SetOp::Contains(element),
            dice if dice < shape.reads + shape.deletes => SetOp::Remove(element),
            _ => SetOp::Add(element),
        }
    }

    fn execute(&mut self, op: &SetOp) -> Option<bool> {
        Some(match op {
            SetOp::Add(element) => self.0.insert(element.clone()),
            SetOp::Remove(element) => self.0.remove(element),
            SetOp::Contains(element) => self.0.contains(element),
        })
    }

    fn shows(ret: &Option<bool>) -> bool {
        ret.is_some()
    }
}

#[derive(Default)]
pub(super) struct TestWholeSet(BTreeSet<Value>);

impl Object for TestWholeSet {
    type Op = WholeSetOp;
    type Ret = WholeSetRet;

    fn request(&self, shape: &Shape, rng: &mut Rng, asked: usize) -> WholeSetOp {
        let element = value(shape, rng, asked);
        if rng.below(100) < shape.reads { WholeSetOp::Read } else { WholeSetOp::Add(element) }
    }

    fn execute(&mut self, op: &WholeSetOp) -> WholeSetRet {
        match op {
            WholeSetOp::Add(element) => {
                self.0.insert(element.clone());
                WholeSetRet::Done
            }
            WholeSetOp::Read => WholeSetRet::Elements(self.0.clone()),
        }
    }

    fn shows(ret: &WholeSetRet) -> bool {
        *ret != WholeSetRet::Done
    }
}

pub(super) struct TestQueues(Vec<(Value, VecDeque<Value>)>);

impl TestQueues {
    pub(super) fn new(keys: u64) -> TestQueues {
        let queue = |key: u64| (Value::from(format!("k{key}").as_str()), VecDeque::new());
        TestQueues((0..keys.max(1)).map(queue).collect())
    }
}

impl Object for TestQueues {
    type Op = QueueOp;
    type Ret = QueueRet;

    fn request(&self, shape: &Shape, rng: &mut Rng, asked: usize) -> QueueOp {
        let key = Some(self.0[rng.below(self.0.len() as u64) as usize].0.clone());
        let element = value(shape, rng, asked);
        if rng.below(100) < shape.reads {
            QueueOp::Dequeue { key }
        } else {
            QueueOp::Enqueue { key, element }
        }
    }

    fn execute(&mut self, op: &QueueOp) -> QueueRet {
        let queue = self.0.iter_mut().find(|(name, _)| Some(name) == op.key()).map(|(_, queue)| queue);
        match (op, queue) {
            (QueueOp::Dequeue { .. }, queue) => QueueRet::Element(queue.and_then(VecDeque::pop_front)),
            (QueueOp::Enqueue { element, .. }, queue) => {
                queue.into_iter().for_each(|queue| queue.push_back(element.clone()));
                QueueRet::Done
            }
        }
    }

    fn shows(ret: &QueueRet) -> bool {
        *ret != QueueRet::Done
    }
}

pub(super) struct TestBank(BTreeMap<u32, i64>);

impl TestBank {
    /// Money can only go somewhere if there are two accounts.
    pub(super) fn new(accounts: u64) -> TestBank {
        TestBank((0..accounts.max(2) as u32).map(|account| (account, BALANCE)).collect())
    }

    pub(super) fn balances(&self) -> BTreeMap<u32, i64> {
        self.0.clone()
    }
}

impl Object for TestBank {
    type Op = BankOp;
    type Ret = BankRet;

    fn request(&self, shape: &Shape, rng: &mut Rng, _: usize) -> BankOp {
        let accounts = self.0.len() as u64;
        let from = rng.below(accounts);
        let to = (from + 1 + rng.below(accounts - 1)) % accounts;
        let amount = number(shape, rng);
        let is_read = rng.below(100) < shape.reads;
        if is_read { BankOp::Read } else { BankOp::Transfer { from: from as u32, to: to as u32, amount } }
    }

    fn execute(&mut self, op: &BankOp) -> BankRet {
        let BankOp::Transfer { from, to, amount } = op else { return BankRet::Balances(self.0.clone()) };
        let enough = self.0[from] >= *amount as i64;
        if enough {
            self.0.entry(*from).and_modify(|held| *held -= *amount as i64);
            self.0.entry(*to).and_modify(|held| *held += *amount as i64);
        }
        BankRet::Moved(enough)
    }

    fn shows(ret: &BankRet) -> bool {
        matches!(ret, BankRet::Balances(_))
    }
}

/// A controller that spreads the shards in turn.
pub(super) struct TestController(Vec<Configuration>);

impl TestController {
    pub(super) fn new() -> TestController {
        let shards = vec![0; SHARDS_DEFAULT];
        TestController(vec![Configuration { number: 0, groups: BTreeSet::new(), shards }])
    }

    fn last(&self) -> &Configuration {
        &self.0[self.0.len() - 1]
    }
}

fn spread(groups: &BTreeSet<GroupId>) -> Vec<GroupId> {
    let in_turn = groups.iter().copied().cycle().take(SHARDS_DEFAULT);
    if groups.is_empty() { vec![0; SHARDS_DEFAULT] } else { in_turn.collect() }
}

impl Object for TestController {
    type Op = ControllerOp;
    type Ret = ControllerRet;

    fn request(&self, shape: &Shape, rng: &mut Rng, _: usize) -> ControllerOp {
        let group = number(shape, rng) as GroupId;
        let shard = rng.below(SHARDS_DEFAULT as u64) as usize;
        match (rng.below(100) < shape.reads, rng.below(4)) {
            (true, _) => ControllerOp::Query(None),
            (false, 0) => ControllerOp::Leave(BTreeSet::from([group])),
            (false, 1) => ControllerOp::Move { shard, group },
            (false, _) => ControllerOp::Join(BTreeSet::from([group])),
        }
    }

    fn execute(&mut self, op: &ControllerOp) -> ControllerRet {
        let mut next = self.last().clone();
        next.number += 1;
        let made = match op {
            ControllerOp::Query(number) => {
                let last = self.0.len() as u64 - 1;
                let asked = number.map_or(last, |number| number.min(last));
                return ControllerRet::Config(self.0[asked as usize].clone());
            }
            ControllerOp::Join(groups) => {
                let are_new = next.groups.is_disjoint(groups);
                next.groups.extend(groups);
                next.shards = spread(&next.groups);
                are_new
            }
            ControllerOp::Leave(groups) => {
                let are_there = groups.is_subset(&next.groups);
                next.groups.retain(|group| !groups.contains(group));
                next.shards = spread(&next.groups);
                are_there
            }
            ControllerOp::Move { shard, group } => {
                next.shards[*shard] = *group;
                next.groups.contains(group)
            }
        };
        if made {
            self.0.push(next);
            ControllerRet::Done
        } else {
            ControllerRet::Refused
        }
    }

    fn shows(ret: &ControllerRet) -> bool {
        matches!(ret, ControllerRet::Config(_))
    }
}
