//! Generates random histories for tests and benchmarks. Simulated clients use a linearizable object, so every
//! history is linearizable unless a stale read is injected.
//!
//! The same shape and seed produce the same history on every machine.

mod objects;
mod store;

use crate::generate::objects::{
    TestBank, TestController, TestCounter, TestLists, TestQueues, TestSet, TestWholeSet,
};
use crate::history::{History, HistoryBuilder, Outcome};
use crate::models::ModelKind;
use crate::models::bank::Bank;
use crate::models::controller::{Controller, SHARDS_DEFAULT};
use crate::models::counter::Counter;
use crate::models::list::ListAppend;
use crate::models::queue::Queue;
use crate::models::register::Register;
use crate::models::set::{Set, WholeSet};
use crate::read::AnyHistory;

/// Percentage of the operations without an answer that take effect, at some later time.
const LATE_EFFECT_PERCENT: u64 = 50;

/// An operation without an answer takes effect about once in this many steps.
const LATE_EFFECT_PERIOD: u64 = 20;

/// The parameters of a generated history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The number of operations.
    pub operations: usize,
    /// The number of concurrent clients.
    pub clients: u64,
    /// The number of keys; 0 generates a single register.
    pub keys: u64,
    /// The number of distinct values written; 0 makes every value unique.
    pub values: u64,
    /// The percentage of reads.
    pub reads: u64,
    /// The percentage of appends. Not used for a register.
    pub appends: u64,
    /// The percentage of deletes. Not used for a register.
    pub deletes: u64,
    /// The percentage of compare-and-swap operations.
    pub cas: u64,
    /// The number of operations with an unknown outcome, per thousand.
    pub unknown_permille: u64,
    /// Whether to inject a stale read near the end. With unique values, a read gets the value of a much
    /// earlier read, which is a violation. With repeated values, the history ends with a write and a read of
    /// a different value; this is a violation if all outcomes are known, but may not be otherwise.
    pub stale: bool,
    /// Whether results carry the index at which the operation took effect, as a log-based system can report.
    pub index: bool,
}

impl Default for Shape {
    fn default() -> Shape {
        Shape {
            operations: 1_000,
            clients: 5,
            keys: 10,
            values: 0,
            reads: 50,
            appends: 0,
            deletes: 0,
            cas: 0,
            unknown_permille: 0,
            stale: false,
            index: false,
        }
    }
}

/// A small generator of random numbers (splitmix64).
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)) % bound.max(1)
    }
}

enum Client<T: Object> {
    Idle,
    Asked(T::Op),
    Executed(T::Ret, u64),
}

/// An object that clients ask: what makes the answers.
trait Object {
    type Op: Clone + PartialEq;
    type Ret: Clone + PartialEq;

    /// What is asked next, after `asked` requests.
    fn request(&self, shape: &Shape, rng: &mut Rng, asked: usize) -> Self::Op;

    /// Takes effect, and says what is answered.
    fn execute(&mut self, op: &Self::Op) -> Self::Ret;

    /// Whether an answer shows what the object holds.
    fn shows(ret: &Self::Ret) -> bool;
}

type HistoryOf<T> = History<<T as Object>::Op, <T as Object>::Ret>;

/// Generates a key-value history, or a register history if `shape` has no keys.
#[cfg_attr(not(feature = "cli"), inline)]
pub fn generate(shape: &Shape, seed: u64) -> AnyHistory {
    store::generate(shape, seed)
}

/// Generates a history for any model. Models without keys ignore `keys`, and a bank uses it as the number of
/// accounts. For numeric arguments such as amounts, `values` is the number of distinct numbers.
#[cfg_attr(not(feature = "cli"), inline)]
pub fn generate_model(kind: ModelKind, shape: &Shape, seed: u64) -> AnyHistory {
    match kind {
        ModelKind::Kv => generate(&Shape { keys: shape.keys.max(1), ..*shape }, seed),
        ModelKind::Register => generate(&Shape { keys: 0, cas: 0, ..*shape }, seed),
        ModelKind::CasRegister => match generate(&Shape { keys: 0, ..*shape }, seed) {
            AnyHistory::Register(_, history) => AnyHistory::Register(Register::with_cas(), history),
            other => other,
        },
        ModelKind::Counter => AnyHistory::Counter(Counter, ask(TestCounter::default(), shape, seed)),
        ModelKind::ListAppend => {
            AnyHistory::List(ListAppend::new(), ask(TestLists::new(shape.keys), shape, seed))
        }
        ModelKind::Set => AnyHistory::Set(Set, ask(TestSet::default(), shape, seed)),
        ModelKind::WholeSet => AnyHistory::WholeSet(WholeSet, ask(TestWholeSet::default(), shape, seed)),
        ModelKind::Queue => AnyHistory::Queue(Queue::new(), ask(TestQueues::new(shape.keys), shape, seed)),
        ModelKind::Bank => {
            let bank = TestBank::new(shape.keys);
            AnyHistory::Bank(Bank::new(bank.balances()), ask(bank, shape, seed))
        }
        ModelKind::Ctrler => {
            let controller = Controller::new(SHARDS_DEFAULT);
            AnyHistory::Controller(controller, ask(TestController::new(), shape, seed))
        }
    }
}

/// Clients ask `object`.
fn ask<T: Object>(object: T, shape: &Shape, seed: u64) -> HistoryOf<T> {
    let mut history = run(object, shape, &mut Rng(seed), |_| {});
    if shape.stale {
        plant_stale_read::<T>(&mut history);
    }
    history
}

fn run<T: Object>(
    mut object: T,
    shape: &Shape,
    rng: &mut Rng,
    end: impl FnOnce(&mut HistoryBuilder<T::Op, T::Ret>),
) -> HistoryOf<T> {
    let mut builder = HistoryBuilder::new();
    let mut clients: Vec<Client<T>> = (0..shape.clients.max(1)).map(|_| Client::Idle).collect();
    let mut late: Vec<T::Op> = Vec::new();
    let (mut asked, mut busy, mut index) = (0, 0, 0);
    let fits = "the generator keeps to the order of events";
    while asked < shape.operations || busy > 0 {
        if !late.is_empty() && rng.below(LATE_EFFECT_PERIOD) == 0 {
            let chosen = rng.below(late.len() as u64) as usize;
            object.execute(&late.swap_remove(chosen));
        }
        let process = rng.below(clients.len() as u64);
        let client = &mut clients[process as usize];
        *client = match std::mem::replace(client, Client::Idle) {
            Client::Idle if asked == shape.operations => Client::Idle,
            Client::Idle => {
                let op = object.request(shape, rng, asked);
                (asked, busy) = (asked + 1, busy + 1);
                builder.invoke(process, op.clone(), 0, None).expect(fits);
                Client::Asked(op)
            }
            Client::Asked(op) if rng.below(1_000) < shape.unknown_permille => {
                builder.info(process).expect(fits);
                busy -= 1;
                if rng.below(100) < LATE_EFFECT_PERCENT {
                    late.push(op);
                }
                Client::Idle
            }
            Client::Asked(op) => {
                index += 1;
                Client::Executed(object.execute(&op), index)
            }
            Client::Executed(ret, index) => {
                busy -= 1;
                builder.ok(process, ret, shape.index.then_some(index), 0, None).expect(fits);
                Client::Idle
            }
        };
    }
    end(&mut builder);
    builder.finish()
}

/// Plants a stale read: the last read that can gets the answer of the first earlier, equal read that returned something else.
fn plant_stale_read<T: Object>(history: &mut HistoryOf<T>) {
    let is_read = |number: &usize| history.operations[*number].ret().is_some_and(T::shows);
    let reads: Vec<usize> = (0..history.operations.len()).filter(is_read).collect();
    for stale in reads.iter().rev() {
        let operation = &history.operations[*stale];
        let before = reads.iter().map(|number| &history.operations[*number]);
        let old = before
            .filter(|other| other.op == operation.op && other.ret() != operation.ret())
            .find(|other| other.returned().is_some_and(|returned| returned.event < operation.invoked.event));
        let Some(old_ret) = old.and_then(|old| old.ret().cloned()) else { continue };
        if let Outcome::Ok { ret, .. } = &mut history.operations[*stale].outcome {
            *ret = old_ret;
        }
        return;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Options;
    use crate::report::Verdict;

    #[test]
    #[ignore = "slow"]
    fn what_is_generated_is_what_it_says() {
        let options = Options { confirm: false, ..Options::default() };
        for seed in 0..20 {
            for keys in [0, 3] {
                let good = Shape { operations: 300, keys, unknown_permille: 10, ..Shape::default() };
                let shapes = [
                    good,
                    Shape { cas: 10, values: 4, ..good },
                    Shape { appends: 20, deletes: 10, index: true, ..good },
                ];
                for shape in shapes {
                    let report = generate(&shape, seed).check(&options);
                    assert_eq!(
                        report.verdict,
                        Verdict::Linearizable,
                        "{shape:?}, {seed}: {:?}",
                        report.reason
                    );
                    assert_eq!(report.operations, 300);
                }
                let known = Shape { unknown_permille: 0, ..good };
                for values in [0, 2, 5] {
                    let shape = Shape { stale: true, values, ..if values == 0 { good } else { known } };
                    let bad = generate(&shape, seed).check(&options);
                    assert_eq!(
                        (bad.verdict, bad.operations),
                        (Verdict::Violation, 300),
                        "seed {seed}, {values} values"
                    );
                }
            }
        }
    }
}
