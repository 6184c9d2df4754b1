//! A simulated database with several isolation levels, which generates histories.

use std::collections::BTreeMap;

use eraft_checker::transactions::{History, HistoryBuilder, MicroOp, Outcome};

use crate::common::Rng;

/// The value of each key. A register is a list of one value.
pub type State = BTreeMap<u64, Vec<u64>>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Level {
    /// A transaction runs at its commit.
    Serial,
    /// It reads a snapshot from its start, and the first committer wins.
    Snapshot,
    /// It reads any earlier snapshot, and always commits.
    Stale,
    /// It reads the writes of any subset of the committed transactions, and always commits.
    Partial,
    /// Each read sees the latest committed state.
    Committed,
    /// Writes are visible immediately, and are never rolled back.
    Dirty,
}

#[derive(Clone, Debug)]
pub struct Transaction {
    pub process: u64,
    /// The operations, with the results of the reads.
    pub ops: Vec<MicroOp>,
    pub outcome: Outcome,
    /// The numbers of its two events.
    pub invoked: usize,
    pub completed: usize,
}

pub fn key_of(op: &MicroOp) -> u64 {
    match op {
        MicroOp::Append(key, _)
        | MicroOp::Write(key, _)
        | MicroOp::Read(key, _)
        | MicroOp::ReadList(key, _) => *key,
        _ => unreachable!(),
    }
}

pub fn is_write(op: &MicroOp) -> bool {
    matches!(op, MicroOp::Append(..) | MicroOp::Write(..))
}

/// Executes `op`, and returns it with its result.
pub fn execute(state: &mut State, op: &MicroOp) -> MicroOp {
    let list = state.entry(key_of(op)).or_default();
    match *op {
        MicroOp::Append(_, element) => list.push(element),
        MicroOp::Write(_, value) => *list = vec![value],
        MicroOp::Read(key, _) => return MicroOp::Read(key, list.last().copied()),
        _ => return MicroOp::ReadList(key_of(op), list.clone()),
    }
    op.clone()
}

/// Runs `count` transactions on three processes.
pub fn run(rng: &mut Rng, level: Level, has_lists: bool, count: usize) -> Vec<Transaction> {
    let (keys, mut values) = (1 + rng.below(3), 1..);
    let (mut versions, mut done) = (vec![State::new()], Vec::new());
    // The operations of each committed transaction.
    let mut commits: Vec<Vec<MicroOp>> = Vec::new();
    // The transaction of each process, the number of its executed operations, and the state at its start.
    let mut running: [Option<(Transaction, usize, State)>; 3] = Default::default();
    for event in 0.. {
        let (process, started) = (rng.below(3), done.len() + running.iter().flatten().count());
        let latest = versions.len() - 1;
        match running[process].take() {
            None if done.len() == count => break,
            None if started == count => {}
            None => {
                let length = 1 + rng.below(4);
                let op = |_| match (rng.below(keys) as u64, rng.percent(50), has_lists) {
                    (key, true, true) => MicroOp::ReadList(key, Vec::new()),
                    (key, true, false) => MicroOp::Read(key, None),
                    (key, false, true) => MicroOp::Append(key, values.next().unwrap()),
                    (key, false, false) => MicroOp::Write(key, values.next().unwrap()),
                };
                let ops = (0..length).map(op).collect();
                let transaction = Transaction {
                    process: process as u64,
                    ops,
                    outcome: Outcome::Ok,
                    invoked: event,
                    completed: 0,
                };
                let mut start =
                    versions[if level == Level::Stale { rng.below(versions.len()) } else { latest }].clone();
                if level == Level::Partial {
                    start.clear();
                    commits
                        .iter()
                        .filter(|_| rng.percent(60))
                        .flatten()
                        .for_each(|op| drop(execute(&mut start, op)));
                }
                running[process] = Some((transaction, 0, start));
            }
            Some((mut transaction, next, start)) if next < transaction.ops.len() => {
                let has_snapshot = matches!(level, Level::Snapshot | Level::Stale | Level::Partial);
                let mut view = if has_snapshot { &start } else { &versions[latest] }.clone();
                if level == Level::Dirty {
                    transaction.ops[next] = execute(&mut versions[latest], &transaction.ops[next]);
                } else {
                    let results = transaction.ops[..=next].iter().map(|op| execute(&mut view, op));
                    transaction.ops[next] = results.collect::<Vec<_>>().remove(next);
                }
                running[process] = Some((transaction, next + 1, start));
            }
            Some((mut transaction, _, start)) => {
                let value = |state: &State, op| state.get(&key_of(op)).cloned().unwrap_or_default();
                let conflicts = transaction
                    .ops
                    .iter()
                    .any(|op| is_write(op) && value(&start, op) != value(&versions[latest], op));
                let is_committed = !(rng.percent(10) || (level == Level::Snapshot && conflicts));
                if is_committed && level != Level::Dirty {
                    let mut state = versions[latest].clone();
                    let results = transaction.ops.iter().map(|op| execute(&mut state, op)).collect();
                    if level == Level::Serial {
                        transaction.ops = results;
                    }
                    versions.push(state);
                    commits.push(transaction.ops.clone());
                }
                let known = if is_committed { Outcome::Ok } else { Outcome::Fail };
                (transaction.outcome, transaction.completed) =
                    (if rng.percent(15) { Outcome::Info } else { known }, event);
                done.push(transaction);
            }
        }
    }
    done
}

pub fn history(transactions: &[Transaction]) -> History {
    let mut events: Vec<_> =
        transactions.iter().flat_map(|one| [(one.invoked, one), (one.completed, one)]).collect();
    events.sort_by_key(|(event, _)| *event);
    let mut builder = HistoryBuilder::new();
    for (line, (event, Transaction { process, ops, outcome, invoked, .. })) in (2..).zip(events) {
        let added = match outcome {
            _ if event == *invoked => builder.invoke(*process, ops, line, None),
            Outcome::Ok => builder.ok(*process, ops, line, None),
            Outcome::Fail => builder.fail(*process, line, None),
            _ => builder.info(*process, line, None),
        };
        added.unwrap();
    }
    builder.finish().unwrap()
}
