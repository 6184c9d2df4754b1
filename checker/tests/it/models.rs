//! Compares every model, and the Stateright adapter, with brute force over an independent implementation. The histories
//! are small and random, and include unknown outcomes.
//!
//! Regression: `Online` and `eraft-check --follow` reported false violations or panicked when they reused a
//! search that had exhausted its step budget.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::Hash;

use eraft_checker::models::bank::{Bank, BankOp, BankRet};
use eraft_checker::models::counter::{Counter, CounterOp};
use eraft_checker::models::kv::{Kv, KvOp, KvRet};
use eraft_checker::models::list::{ListAppend, ListOp};
use eraft_checker::models::queue::{Queue, QueueOp, QueueRet};
use eraft_checker::models::register::{Register, RegisterOp, RegisterRet};
use eraft_checker::models::set::{Set, SetOp, WholeSet, WholeSetOp, WholeSetRet};
use eraft_checker::models::stateright::FromStateright;
use eraft_checker::models::whole::Whole;
use eraft_checker::{
    History, Model, Online, OnlineOptions, Options, Report, Tally, Value, Verdict, check, minimize,
};
use stateright::semantics::SequentialSpec;

use crate::common::erased::erased;
use crate::common::generate::sample;
use crate::common::oracle::brute_force_of;
use crate::common::{Rng, assert_engines_agree, histories};

/// The default number of histories per model. `ERAFT_CROSSCHECK` can raise it.
const HISTORIES: u64 = 3_000;

/// Returns the online checker's result after feeding it the history event by event.
fn followed<M: Model>(model: &M, history: &History<M::Op, M::Ret>, options: OnlineOptions) -> Report {
    let mut events: Vec<(usize, usize)> = Vec::new();
    for (number, operation) in history.operations.iter().enumerate() {
        events.push((operation.invoked.event, number));
        events.extend(operation.returned().map(|returned| (returned.event, number)));
    }
    events.sort_unstable();
    let mut online = Online::new(model.clone(), options);
    for (event, number) in events {
        // Use one process per operation, so that operations with unknown outcome can stay pending.
        let (process, operation) = (number as u64, &history.operations[number]);
        if event == operation.invoked.event {
            online.invoke(process, operation.op.clone(), 0, None).unwrap();
        } else if let Some(ret) = operation.ret() {
            online.ok(process, ret.clone(), 0, None).unwrap();
        }
    }
    online.report().clone()
}

/// Checks that the in-place `apply` gives the same state as `step`.
fn assert_applies_as_it_steps<M: Model>(model: &M, history: &History<M::Op, M::Ret>) {
    let mut state = model.init();
    for operation in &history.operations {
        for ret in [operation.ret(), None] {
            let stepped = model.step(&state, &operation.op, ret);
            let mut applied = state.clone();
            let possible = model.apply(&mut applied, &operation.op, ret);
            assert_eq!(possible.then_some(applied), stepped, "{:?} -> {ret:?} in {state:?}", operation.op);
            state = stepped.unwrap_or(state);
            model.with_key(&operation.op, |key| assert_eq!(key, model.key(&operation.op).as_ref()));
        }
    }
}

/// Checks that a model's tally hints add up to the results of its reads.
fn assert_adds_up<M: Model>(model: &M, history: &History<M::Op, M::Ret>) {
    let (mut state, mut sum) = (model.init(), 0_i64);
    for operation in &history.operations {
        let after = model.step(&state, &operation.op, operation.ret());
        match model.tally(&operation.op, operation.ret()) {
            Some(Tally::Adds(amount)) => sum = sum.wrapping_add(amount),
            Some(Tally::Moves(amount)) if after.as_ref().is_some_and(|after| *after != state) => {
                sum = sum.wrapping_add(amount);
            }
            Some(Tally::Shows(shown)) => {
                assert_eq!(shown == sum, after.is_some(), "{operation:?} in {state:?}")
            }
            Some(Tally::Moves(_) | Tally::Checks) | None => {}
        }
        state = after.unwrap_or(state);
    }
}

fn compare<M, S>(name: &str, model: &M, object: &S, request: impl Fn(&mut Rng, usize) -> S::Op)
where
    M: Model<Op = S::Op, Ret = S::Ret> + 'static,
    S: SequentialSpec + Clone + Eq + Hash + Debug + Send + Sync + 'static,
    S::Op: Clone + Eq + Hash + Debug + Send + Sync,
    S::Ret: Clone + Eq + Hash + Debug + Send + Sync,
{
    // Disable the confirming search, which would mask bugs.
    let options = Options { confirm: false, ..Options::default() };
    let often = OnlineOptions { probe_every: 3, confirm: false, ..OnlineOptions::default() };
    let mut seen = [0; 2];
    for seed in 0..histories(HISTORIES) {
        let history = sample(&mut Rng(seed), object.clone(), &request);
        let expected = brute_force_of(&history, object);
        let verdict = if expected { Verdict::Linearizable } else { Verdict::Violation };
        let report = check(model, &history, &options);
        assert_eq!(report.verdict, verdict, "{name}, seed {seed}: {report:#?} {history:#?}");
        let online = followed(model, &history, often);
        assert_eq!(online.verdict, verdict, "{name}, seed {seed}, online: {online:#?} {history:#?}");
        // A check that reaches its step limit may be undecided, but never wrong.
        let steps_max = 1 + seed % 40;
        let starved = followed(model, &history, OnlineOptions { steps_max, probe_every: 2, ..often }).verdict;
        assert!([verdict, Verdict::Undecided].contains(&starved), "{name}, seed {seed}, {steps_max} steps");
        let (adapted, numbers) = erased(FromStateright(object.clone()), &history);
        let adapted = check(&adapted, &numbers, &options);
        assert_eq!(adapted.verdict, verdict, "{name}, seed {seed}, adapted: {history:#?}");
        let (whole, numbers) = erased(Whole::new(model.clone()), &history);
        let in_one_piece = check(&whole, &numbers, &options);
        assert_eq!(in_one_piece.verdict, verdict, "{name}, seed {seed}, in one piece: {history:#?}");
        assert_engines_agree(name, model, &history, verdict);
        assert_engines_agree(name, &whole, &numbers, verdict);
        assert_applies_as_it_steps(model, &history);
        assert_adds_up(model, &history);
        if let Some(small) = minimize(model, &history, &options) {
            assert!(!brute_force_of(&small, object), "{name}, seed {seed}: {small:#?} of {history:#?}");
        }
        seen[usize::from(expected)] += 1;
    }
    println!("{name}: illegal, legal: {seen:?}");
    assert!(seen.iter().all(|count| *count > 300), "{name}: {seen:?}");
}

fn value(number: usize) -> Value {
    Value::from(number.to_string().as_str())
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct TestRegister(Option<Value>);

impl SequentialSpec for TestRegister {
    type Op = RegisterOp;
    type Ret = RegisterRet;

    fn invoke(&mut self, op: &RegisterOp) -> RegisterRet {
        match op {
            RegisterOp::Read { .. } => RegisterRet::Value(self.0.clone()),
            RegisterOp::Write { value, .. } => {
                self.0 = Some(value.clone());
                RegisterRet::Done
            }
            RegisterOp::Cas { expected, new, .. } => {
                let swapped = self.0 == *expected;
                if swapped {
                    self.0 = Some(new.clone());
                }
                RegisterRet::Swapped(swapped)
            }
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn register_model_matches_brute_force() {
    let request = |values: usize, cas: usize| {
        move |rng: &mut Rng, asked: usize| {
            let new = if values == 0 { value(asked) } else { value(rng.below(values)) };
            match rng.below(100) {
                dice if dice < cas => RegisterOp::Cas { key: None, expected: Some(value(rng.below(4))), new },
                dice if dice < 50 + cas / 2 => RegisterOp::Read { key: None },
                _ => RegisterOp::Write { key: None, value: new },
            }
        }
    };
    let object = TestRegister::default();
    compare("register", &Register::plain(), &object, request(0, 0));
    compare("register, repeated", &Register::plain(), &object, request(3, 0));
    compare("cas-register", &Register::with_cas(), &object, request(3, 30));
}

/// One key of a store whose deletes do not report whether the key existed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TestKey(Option<Value>);

impl SequentialSpec for TestKey {
    type Op = KvOp;
    type Ret = KvRet;

    fn invoke(&mut self, op: &KvOp) -> KvRet {
        match op {
            KvOp::Get { .. } => return KvRet::Value(self.0.clone()),
            KvOp::Put { value, .. } => self.0 = Some(value.clone()),
            KvOp::Append { value, .. } => {
                let longer = self.0.as_ref().map(|held| held.concat(value));
                self.0 = longer.or_else(|| Some(value.clone()));
            }
            KvOp::Delete { .. } => self.0 = None,
            KvOp::Cas { expected, new, .. } => {
                let swapped = self.0 == *expected;
                if swapped {
                    self.0 = Some(new.clone());
                }
                return KvRet::Swapped(swapped);
            }
        }
        KvRet::Done
    }
}

/// Uses values that are empty or prefixes of each other, and sometimes an initial value.
#[test]
#[ignore = "nightly, optimized"]
fn store_model_matches_brute_force() {
    let text = |rng: &mut Rng| Value::from(["", "a", "b", "ab"][rng.below(4)]);
    for initial in [None, Some(Value::from("a"))] {
        compare("store", &Kv::starting_with(initial.clone()), &TestKey(initial), |rng, _| {
            let key = Value::from("k");
            match rng.below(10) {
                0..4 => KvOp::Get { key },
                4 | 5 => KvOp::Put { key, value: text(rng) },
                6 | 7 => KvOp::Append { key, value: text(rng) },
                8 => KvOp::Delete { key },
                _ => KvOp::Cas { key, expected: rng.percent(70).then(|| text(rng)), new: text(rng) },
            }
        });
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct TestCounter(i64);

impl SequentialSpec for TestCounter {
    type Op = CounterOp;
    type Ret = Option<i64>;

    fn invoke(&mut self, op: &CounterOp) -> Option<i64> {
        match op {
            CounterOp::Add(amount) => {
                self.0 = self.0.wrapping_add(*amount);
                None
            }
            CounterOp::Read => Some(self.0),
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn counter_model_matches_brute_force() {
    for (name, amounts) in [
        ("counter", [-1, 0, 1]),
        ("counter that only rises", [0, 1, 2]),
        ("counter that goes around", [i64::MAX, i64::MIN, 1]),
    ] {
        compare(name, &Counter, &TestCounter::default(), |rng, _| match rng.below(2) {
            0 => CounterOp::Read,
            _ => CounterOp::Add(amounts[rng.below(amounts.len())]),
        });
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct TestSet(BTreeSet<Value>);

impl SequentialSpec for TestSet {
    type Op = SetOp;
    type Ret = Option<bool>;

    fn invoke(&mut self, op: &SetOp) -> Option<bool> {
        match op {
            SetOp::Add(element) => Some(self.0.insert(element.clone())),
            SetOp::Remove(element) => Some(self.0.remove(element)),
            SetOp::Contains(element) => Some(self.0.contains(element)),
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn set_model_matches_brute_force() {
    compare("set", &Set, &TestSet::default(), |rng, _| {
        let element = value(rng.below(2));
        match rng.below(3) {
            0 => SetOp::Add(element),
            1 => SetOp::Remove(element),
            _ => SetOp::Contains(element),
        }
    });
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct TestWholeSet(Vec<Value>);

impl SequentialSpec for TestWholeSet {
    type Op = WholeSetOp;
    type Ret = WholeSetRet;

    fn invoke(&mut self, op: &WholeSetOp) -> WholeSetRet {
        match op {
            WholeSetOp::Add(element) => {
                self.0.push(element.clone());
                WholeSetRet::Done
            }
            WholeSetOp::Read => WholeSetRet::Elements(self.0.iter().cloned().collect()),
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn whole_set_model_matches_brute_force() {
    compare("whole set", &WholeSet, &TestWholeSet::default(), |rng, _| match rng.below(2) {
        0 => WholeSetOp::Add(value(rng.below(4))),
        _ => WholeSetOp::Read,
    });
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct TestLists(BTreeMap<Value, Vec<Value>>);

impl SequentialSpec for TestLists {
    type Op = ListOp;
    type Ret = Option<Vec<Value>>;

    fn invoke(&mut self, op: &ListOp) -> Option<Vec<Value>> {
        match op {
            ListOp::Append { key, element } => {
                self.0.entry(key.clone()).or_default().push(element.clone());
                None
            }
            ListOp::Read { key } => Some(self.0.get(key).cloned().unwrap_or_default()),
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn list_append_model_matches_brute_force() {
    for elements in [0, 3] {
        compare("list-append", &ListAppend::new(), &TestLists::default(), |rng, asked| {
            let key = value(rng.below(2));
            let element = value(if elements == 0 { asked } else { rng.below(elements) });
            if rng.percent(50) { ListOp::Append { key, element } } else { ListOp::Read { key } }
        });
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct TestQueue(Vec<Value>);

impl SequentialSpec for TestQueue {
    type Op = QueueOp;
    type Ret = QueueRet;

    fn invoke(&mut self, op: &QueueOp) -> QueueRet {
        match op {
            QueueOp::Enqueue { element, .. } => {
                self.0.push(element.clone());
                QueueRet::Done
            }
            QueueOp::Dequeue { .. } if self.0.is_empty() => QueueRet::Element(None),
            QueueOp::Dequeue { .. } => QueueRet::Element(Some(self.0.remove(0))),
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn queue_model_matches_brute_force() {
    for elements in [0, 2] {
        compare("queue", &Queue::new(), &TestQueue::default(), |rng, asked| {
            let element = value(if elements == 0 { asked } else { rng.below(elements) });
            let key = None;
            if rng.percent(50) { QueueOp::Enqueue { key, element } } else { QueueOp::Dequeue { key } }
        });
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TestBank([i64; 3]);

impl SequentialSpec for TestBank {
    type Op = BankOp;
    type Ret = BankRet;

    fn invoke(&mut self, op: &BankOp) -> BankRet {
        match op {
            BankOp::Transfer { from, to, amount } => {
                let (from, to, amount) = (*from as usize, *to as usize, *amount as i64);
                let enough = self.0[from] >= amount;
                if enough {
                    self.0[from] -= amount;
                    self.0[to] += amount;
                }
                BankRet::Moved(enough)
            }
            BankOp::Read => BankRet::Balances((0..).zip(self.0).collect()),
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn bank_model_matches_brute_force() {
    let balances = [3, 1, 0];
    let model = Bank::new((0..).zip(balances).collect());
    compare("bank", &model, &TestBank(balances), |rng, _| match rng.below(2) {
        0 => BankOp::Read,
        _ => BankOp::Transfer {
            from: rng.below(3) as u32,
            to: rng.below(3) as u32,
            amount: 1 + rng.below(2) as u64,
        },
    });
}
