//! Infers the dependency graph of a history, and the anomalies that are not cycles.
//!
//! Invariant: an edge exists only if every execution that could have produced the history has a path between the same
//! transactions with no more anti-dependencies, or has a worse anomaly. A failed transaction has no edges. A transaction
//! with an unknown outcome precedes another only if a read shows that it committed.

use std::collections::BTreeMap;

use rustc_hash::FxHashMap;

use super::consistency::{AnomalyKind, Order};
use super::graph::{Dependency, Edge, Graph};
use super::history::{Groups, History, NIL, Outcome, Workload};

/// Up to this many writers get a direct edge from each reader. More are reached through hubs.
const DIRECT_WRITERS_MAX: usize = 4;

/// An anomaly that is not a cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fact {
    /// The read that shows the anomaly.
    pub read: u32,
    /// The other operations involved, or [`NIL`].
    pub others: [u32; 2],
    /// The value involved, or [`NIL`].
    pub value: u32,
}

/// The reason why `write` is later than the register's `version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Successor {
    pub version: u32,
    pub write: u32,
    pub order: Order,
    /// If the reason is an order: an operation with the old value, and a later one with the new value.
    pub witnesses: [u32; 2],
}

pub(super) struct Inference<'h> {
    pub history: &'h History,
    /// Whether each transaction is known to have committed.
    pub committed: Vec<bool>,
    edges: Vec<Edge>,
    nodes: u32,
    /// The number of dependencies through keys. All that a reader has through hubs count as one.
    pub dependencies: usize,
    /// The earliest example of each kind.
    pub facts: BTreeMap<AnomalyKind, Fact>,
    /// The successors that rely on an order.
    pub successors: Vec<Successor>,
}

/// Infers everything from `history`.
pub(super) fn infer(history: &History) -> (Inference<'_>, Graph) {
    let transactions = history.transactions.len() as u32;
    let (edges, dependencies, facts, successors) = Default::default();
    let committed = committed(history);
    let mut inference =
        Inference { history, committed, edges, nodes: transactions, dependencies, facts, successors };
    for key in 0..history.keys.len() as u32 {
        match history.workload {
            Workload::ListAppend => inference.list(key),
            Workload::RwRegister => inference.register(key),
        }
        inference.missed_own_write(key);
        inference.lost_update(key);
    }
    inference.orders();
    let (edges, nodes) = (std::mem::take(&mut inference.edges), inference.nodes);
    let edges = Groups::new(nodes as usize, edges.iter().map(|edge| (edge.from, *edge)));
    (inference, Graph { transactions, nodes, edges })
}

/// Finds the transactions that were acknowledged, or that have an unknown outcome and a write that was read.
fn committed(history: &History) -> Vec<bool> {
    let mut committed: Vec<bool> =
        history.transactions.iter().map(|one| one.outcome == Outcome::Ok).collect();
    for key in 0..history.keys.len() as u32 {
        let accesses = history.accesses.of(key);
        if accesses.iter().all(|op| history.outcome(*op) != Outcome::Info) {
            continue;
        }
        let reads = accesses.iter().filter(|op| !history.op(**op).is_write);
        let longest = history.longest_read(key).map_or(&[][..], |read| history.list(read));
        for value in reads.map(|read| history.version(*read)).chain(longest.iter().copied()) {
            let write = history.writer(key, value);
            if write != NIL && history.outcome(write) == Outcome::Info {
                committed[history.op(write).transaction as usize] = true;
            }
        }
    }
    committed
}

impl Inference<'_> {
    pub fn is_committed(&self, op: u32) -> bool {
        op != NIL && self.committed[self.history.op(op).transaction as usize]
    }

    pub fn fact(&mut self, kind: AnomalyKind, read: u32, others: [u32; 2], value: u32) {
        let fact = Fact { read, others, value };
        self.facts.entry(kind).and_modify(|known| *known = fact.min(*known)).or_insert(fact);
    }

    /// Checks the origin of a `value` that `read` returned and that `write` wrote.
    pub fn check_origin(&mut self, read: u32, value: u32, write: u32) {
        if write == NIL {
            self.fact(AnomalyKind::GarbageRead, read, [NIL; 2], value);
        } else if self.history.outcome(write) == Outcome::Fail {
            self.fact(AnomalyKind::G1a, read, [write, NIL], value);
        }
    }

    /// Adds the dependency of `read` on the `write` that produced the version which it returned. Returns whether another
    /// transaction committed that version, so that `read` precedes the next one.
    pub fn read_from(&mut self, read: u32, write: u32) -> bool {
        if !self.is_committed(write) || self.history.owner(read).ops.contains(&write) {
            return false;
        }
        self.depend(Dependency::WriteRead, [write, read], Order::None);
        let written = self.history.op(write);
        if !written.is_final {
            self.fact(AnomalyKind::G1b, read, [write, NIL], written.value);
        }
        written.is_final
    }

    /// Adds a dependency between the transactions of two operations, unless they are the same.
    pub fn depend(&mut self, dependency: Dependency, ops: [u32; 2], order: Order) {
        let [from, to] = ops.map(|op| self.history.op(op).transaction);
        // An edge that relies on an order adds nothing if that order itself leads the same way.
        if from != to && (order == Order::None || self.history.order_between(from, to, order).is_none()) {
            self.edges.push(Edge { from, to, ops, dependency, order });
            self.dependencies += 1;
        }
    }

    /// Adds anti-dependencies from all `reads` to all `writes`, which are sorted and belong to different transactions.
    pub fn precede(&mut self, reads: &[u32], writes: &[u32], order: Order) {
        let dependency = Dependency::ReadWrite;
        if reads.len() <= 1 || writes.len() <= DIRECT_WRITERS_MAX {
            for read in reads {
                writes.iter().for_each(|write| self.depend(dependency, [*read, *write], order));
            }
            return;
        }
        // A reader may be one of the writers, and must not reach itself. So each writer has two hubs: one leads to it and
        // to all writers before it, and the other to it and to all writers after it.
        let (history, count) = (self.history, writes.len() as u32);
        let (down, up) = (self.nodes, self.nodes + count);
        self.nodes += 2 * count;
        let mut link = |from, to, ops| self.edges.push(Edge { from, to, ops, dependency, order });
        for (place, write) in (0..).zip(writes) {
            link(down + place, history.op(*write).transaction, [NIL, *write]);
            link(up + place, history.op(*write).transaction, [NIL, *write]);
            if place > 0 {
                link(down + place, down + place - 1, [NIL; 2]);
                link(up + place - 1, up + place, [NIL; 2]);
            }
        }
        for read in reads {
            let reader = history.op(*read).transaction;
            let own = writes.binary_search_by_key(&reader, |write| history.op(*write).transaction).ok();
            let after = own.map_or(0, |own| own as u32 + 1);
            if after > 1 {
                link(reader, down + after - 2, [*read, NIL]);
            }
            if after < count {
                link(reader, up + after, [*read, NIL]);
            }
        }
        self.dependencies += reads.len();
    }

    /// Looks for a read of `key` that follows a write of its own transaction, and returns another version.
    fn missed_own_write(&mut self, key: u32) {
        let history = self.history;
        for ops in history.visits(key) {
            let mut write = NIL;
            for op in ops.iter().copied() {
                let returned = match history.workload {
                    Workload::ListAppend => history.version(op),
                    Workload::RwRegister => history.op(op).value,
                };
                if history.op(op).is_write {
                    write = op;
                } else if write != NIL && returned != history.op(write).value {
                    self.fact(AnomalyKind::MissedOwnWrite, op, [write; 2], NIL);
                }
            }
        }
    }

    /// Looks for two transactions that read the same version of `key` and then write it.
    fn lost_update(&mut self, key: u32) {
        let history = self.history;
        let is_write = |op: &u32| history.op(*op).is_write;
        let updates = history.visits(key).filter(|ops| !is_write(&ops[0]) && ops.iter().any(is_write));
        let mut updates: Vec<(u32, u32)> = updates.map(|ops| (history.version(ops[0]), ops[0])).collect();
        updates.sort_unstable();
        for pair in updates.windows(2).filter(|pair| pair[0].0 == pair[1].0) {
            self.fact(AnomalyKind::LostUpdate, pair[0].1, [pair[1].1, NIL], NIL);
        }
    }

    /// Adds the process order, and the real-time order as a chain of hubs with one hub for each run of commits.
    fn orders(&mut self) {
        let history = self.history;
        let transactions = || (0..).zip(&history.transactions);
        let mut commits: Vec<(usize, u32)> =
            transactions().map(|(number, one)| (one.committed_at(), number)).collect();
        commits.sort_unstable();
        let mut commits = commits.into_iter().peekable();
        let (mut previous, mut hub) = (FxHashMap::default(), NIL);
        for (number, transaction) in transactions().filter(|(number, _)| self.committed[*number as usize]) {
            if let Some(before) = previous.get(&transaction.process).filter(|_| history.has_processes) {
                self.edges.push(Edge::ordering(*before, number, Order::Process));
            }
            if transaction.outcome == Outcome::Ok {
                previous.insert(transaction.process, number);
            }
            let is_earlier =
                |(at, _): &(usize, u32)| history.has_invocations && *at < transaction.invoked.event;
            let mut link = |from, to| self.edges.push(Edge::ordering(from, to, Order::Realtime));
            if commits.peek().is_some_and(is_earlier) {
                if hub != NIL {
                    link(hub, self.nodes);
                }
                (hub, self.nodes) = (self.nodes, self.nodes + 1);
                while let Some((_, before)) = commits.next_if(is_earlier) {
                    link(before, hub);
                }
            }
            if hub != NIL {
                link(hub, number);
            }
        }
    }
}
