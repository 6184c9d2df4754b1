//! A history of transactions, stored in flat arrays and indexed by key.
//!
//! Invariants:
//! - Transactions are numbered in the order of their invocations, and their operations in program order.
//! - Keys and values are *tokens*, which are equal if their spellings are.
//! - Apart from failed transactions, each value is written to a key at most once.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use serde::Serialize;

use super::consistency::Order;
use crate::history::{Note, Position};
use crate::value::{Value, shown_list};

/// The token of `nil`, and the number of an operation or a node that does not exist.
pub(crate) const NIL: u32 = u32::MAX;

/// A number below this is its own token, which saves a lookup.
pub(crate) const NUMBERS: u32 = 1_000_000_000;

/// Messages show this many characters of a key or a value, and shorten a transaction with more operations than this.
const SHOWN_CHARS_MAX: usize = 64;
const SHOWN_OPS_MAX: usize = 16;

/// The kind of object that transactions access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Workload {
    /// Lists, which are appended to and read as a whole.
    ListAppend,
    /// Registers, which are written and read.
    RwRegister,
}

impl Workload {
    /// The name, such as `list-append`.
    pub fn name(self) -> &'static str {
        match self {
            Workload::ListAppend => "list-append",
            Workload::RwRegister => "rw-register",
        }
    }

    /// The name of a write in a file.
    pub(super) fn write_name(self) -> &'static str {
        if self == Workload::ListAppend { "append" } else { "w" }
    }
}

/// The outcome of a transaction, as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Outcome {
    /// The transaction committed.
    Ok,
    /// The transaction definitely did not commit.
    Fail,
    /// The transaction may have committed at any time after its invocation.
    Info,
}

/// The spellings of the keys and values that are not small numbers.
#[derive(Debug, Default)]
pub(crate) struct Names {
    pub(super) spellings: Vec<Arc<str>>,
    tokens: FxHashMap<Arc<str>, u32>,
}

impl Names {
    /// Returns the token of a key or value, which is spelled as in JSON, or as an EDN keyword or symbol.
    pub(crate) fn token(&mut self, spelling: &str) -> u32 {
        if let Some(number) = spelling.parse().ok().filter(|number| *number < NUMBERS) {
            return number;
        }
        if let Some(token) = self.tokens.get(spelling) {
            return *token;
        }
        let (token, spelling) = (NUMBERS + self.spellings.len() as u32, Arc::<str>::from(spelling));
        self.spellings.push(spelling.clone());
        self.tokens.insert(spelling, token);
        token
    }

    pub(super) fn spelling(&self, token: u32) -> Cow<'_, str> {
        match token {
            NIL => "nil".into(),
            ..NUMBERS => token.to_string().into(),
            _ => (*self.spellings[(token - NUMBERS) as usize]).into(),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Transaction {
    pub process: u64,
    pub outcome: Outcome,
    pub invoked: Position,
    /// `None` if the history ends first.
    pub completed: Option<Position>,
    pub ops: Range<u32>,
}

impl Transaction {
    /// The event at which the client learned of the commit, or `usize::MAX` if it never did.
    pub fn committed_at(&self) -> usize {
        self.completed.filter(|_| self.outcome == Outcome::Ok).map_or(usize::MAX, |at| at.event)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Op {
    pub transaction: u32,
    /// An index into [`History::keys`].
    pub key: u32,
    /// The token that was written or read. For a list that was read, its start in [`History::elements`].
    pub value: u32,
    /// The length of a list that was read.
    pub length: u32,
    pub is_write: bool,
    /// Whether this is the last write of its transaction to its key.
    pub is_final: bool,
}

/// Items in groups that are numbered from 0.
#[derive(Clone, Debug, Default)]
pub(super) struct Groups<T> {
    starts: Vec<u32>,
    pub items: Vec<T>,
}

impl<T: Copy> Groups<T> {
    /// Sorts `items` into `count` groups in linear time, and keeps their order within each group.
    pub fn new(count: usize, items: impl Iterator<Item = (u32, T)> + Clone) -> Self {
        // Each group's entry is one place ahead while it serves as the group's cursor.
        let mut starts = vec![0_u32; count + 2];
        items.clone().for_each(|(group, _)| starts[group as usize + 2] += 1);
        (1..starts.len()).for_each(|group| starts[group] += starts[group - 1]);
        let total = starts[count + 1] as usize;
        let mut sorted = items.clone().next().map_or_else(Vec::new, |(_, filler)| vec![filler; total]);
        for (group, item) in items {
            let cursor = &mut starts[group as usize + 1];
            sorted[*cursor as usize] = item;
            *cursor += 1;
        }
        Groups { starts, items: sorted }
    }

    pub fn range(&self, group: u32) -> Range<usize> {
        self.starts[group as usize] as usize..self.starts[group as usize + 1] as usize
    }

    pub fn of(&self, group: u32) -> &[T] {
        &self.items[self.range(group)]
    }
}

/// A history of transactions. Build it with a [`HistoryBuilder`](super::HistoryBuilder), or read it from a file.
#[derive(Clone, Debug)]
pub struct History {
    pub(super) workload: Workload,
    pub(super) names: Arc<Names>,
    /// The value of a register before its first write, and the tokens that can stand for it.
    pub(super) initial: Option<(Value, [u32; 2])>,
    /// Without invocations, the real-time order is unknown.
    pub(super) has_invocations: bool,
    /// Without process numbers, the process order is unknown.
    pub(super) has_processes: bool,
    pub(super) transactions: Vec<Transaction>,
    pub(super) ops: Vec<Op>,
    pub(super) elements: Vec<u32>,
    /// The token of each key.
    pub(super) keys: Vec<u32>,
    pub(super) notes: Vec<Note>,
    /// For each key, all writes and the reads of committed transactions.
    pub(super) accesses: Groups<u32>,
    /// For each key, its writes as sorted pairs of a value and an operation. Failed writes of a value come last.
    writes: Groups<(u32, u32)>,
}

impl History {
    pub(super) fn new(workload: Workload) -> History {
        History {
            workload,
            names: Arc::default(),
            initial: None,
            has_invocations: true,
            has_processes: true,
            transactions: Vec::new(),
            ops: Vec::new(),
            elements: Vec::new(),
            keys: Vec::new(),
            notes: Vec::new(),
            accesses: Groups::default(),
            writes: Groups::default(),
        }
    }

    /// The kind of object that the transactions access.
    pub fn workload(&self) -> Workload {
        self.workload
    }

    /// Whether the history has invocations. A history of completions alone has no real-time order.
    pub fn has_invocations(&self) -> bool {
        self.has_invocations
    }

    /// Builds the indexes. Returns two writes of the same value to the same key, if there are any.
    pub(super) fn index(&mut self) -> Option<[u32; 2]> {
        let mut last_writers = vec![NIL; self.keys.len()];
        for op in self.ops.iter_mut().rev().filter(|op| op.is_write) {
            op.is_final =
                std::mem::replace(&mut last_writers[op.key as usize], op.transaction) != op.transaction;
        }
        let ops = (0..).zip(&self.ops);
        let known = ops.clone().filter(|(number, op)| op.is_write || self.outcome(*number) == Outcome::Ok);
        self.accesses = Groups::new(self.keys.len(), known.map(|(number, op)| (op.key, number)));
        let written = ops.filter(|(_, op)| op.is_write).map(|(number, op)| (op.key, (op.value, number)));
        let (mut writes, mut repeated) = (Groups::new(self.keys.len(), written), None);
        for key in 0..self.keys.len() as u32 {
            let range = writes.range(key);
            let writes = &mut writes.items[range];
            writes.sort_unstable_by_key(|(value, op)| (*value, self.outcome(*op) == Outcome::Fail, *op));
            let is_repeat =
                |pair: &&[(u32, u32)]| pair[0].0 == pair[1].0 && self.outcome(pair[1].1) != Outcome::Fail;
            repeated = repeated.or(writes.windows(2).find(is_repeat).map(|pair| [pair[0].1, pair[1].1]));
        }
        self.writes = writes;
        repeated
    }

    pub(super) fn op(&self, number: u32) -> &Op {
        &self.ops[number as usize]
    }

    /// The transaction that contains the operation `op`.
    pub(super) fn owner(&self, op: u32) -> &Transaction {
        &self.transactions[self.op(op).transaction as usize]
    }

    pub(super) fn outcome(&self, op: u32) -> Outcome {
        self.owner(op).outcome
    }

    /// The weakest order, up to `strongest`, that puts the transaction `from` before `to`.
    pub(super) fn order_between(&self, from: u32, to: u32, strongest: Order) -> Option<Order> {
        let (before, after) = (&self.transactions[from as usize], &self.transactions[to as usize]);
        let is_process = self.has_processes && before.process == after.process;
        let order = if is_process { Order::Process } else { Order::Realtime };
        let is_known = order <= strongest && (is_process || self.has_invocations);
        // The transactions of one process can overlap if their completions were delayed to allow for clock error.
        let is_earlier = if is_process {
            before.outcome == Outcome::Ok && from < to
        } else {
            before.committed_at() < after.invoked.event
        };
        (is_known && is_earlier).then_some(order)
    }

    /// The list that `read` returned.
    pub(super) fn list(&self, read: u32) -> &[u32] {
        match *self.op(read) {
            Op { length: 0, .. } => &[],
            Op { value, length, .. } => &self.elements[value as usize..][..length as usize],
        }
    }

    /// The last value that `read` returned, or [`NIL`] if it returned the initial state.
    pub(super) fn version(&self, read: u32) -> u32 {
        match (self.workload, self.op(read).value) {
            (Workload::ListAppend, _) => self.list(read).last().copied().unwrap_or(NIL),
            (_, value) if self.initial.as_ref().is_some_and(|(_, tokens)| tokens.contains(&value)) => NIL,
            (_, value) => value,
        }
    }

    /// The operation that wrote `value` to `key`, or [`NIL`].
    pub(super) fn writer(&self, key: u32, value: u32) -> u32 {
        let writes = self.writes.of(key);
        let found = writes.get(writes.partition_point(|(written, _)| *written < value));
        found.filter(|(written, _)| *written == value).map_or(NIL, |(_, op)| *op)
    }

    /// The last write of `transaction` to `key`.
    pub(super) fn final_write(&self, transaction: u32, key: u32) -> Option<u32> {
        let (accesses, ops) = (self.accesses.of(key), &self.transactions[transaction as usize].ops);
        let own = accesses[accesses.partition_point(|op| *op < ops.start)..].iter().copied();
        own.take_while(|op| *op < ops.end).find(|op| self.op(*op).is_final)
    }

    /// The accesses to `key`, in one slice for each transaction.
    pub(super) fn visits(&self, key: u32) -> impl Iterator<Item = &[u32]> {
        self.accesses.of(key).chunk_by(|one, other| self.op(*one).transaction == self.op(*other).transaction)
    }

    /// Formats a token for a message.
    pub(super) fn shown(&self, token: u32) -> String {
        let spelling = self.names.spelling(token);
        match spelling.char_indices().nth(SHOWN_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &spelling[..end]),
            None => spelling.into_owned(),
        }
    }

    pub(super) fn shown_key(&self, op: u32) -> String {
        self.shown(self.keys[self.op(op).key as usize])
    }

    /// Formats the value or the list that `op` wrote or read.
    pub(super) fn shown_value(&self, op: u32) -> String {
        match self.op(op) {
            Op { is_write: false, value, .. } if self.workload == Workload::ListAppend && *value != NIL => {
                shown_list(self.list(op).iter().map(|element| self.shown(*element)))
            }
            Op { value, .. } => self.shown(*value),
        }
    }

    /// Formats the operations of a transaction, as in `[append 1 3] [r 2 [1, 2]]`. A long one is shortened to its
    /// operations in `cited`, or to its first ones if none is cited.
    pub(super) fn shown_ops(&self, transaction: &Transaction, cited: &BTreeSet<u32>) -> String {
        let shown = |op: u32| {
            let name = if self.op(op).is_write { self.workload.write_name() } else { "r" };
            let is_known = self.op(op).is_write || transaction.outcome == Outcome::Ok;
            let value = if is_known { self.shown_value(op) } else { "?".to_owned() };
            format!("[{name} {} {value}]", self.shown_key(op))
        };
        let mut kept: Vec<u32> = cited.range(transaction.ops.clone()).copied().collect();
        if kept.is_empty() || transaction.ops.len() <= SHOWN_OPS_MAX {
            kept = transaction.ops.clone().take(SHOWN_OPS_MAX).collect();
        }
        let gap = |omitted: u32| (omitted > 0).then(|| format!("… {omitted} more"));
        let (mut parts, mut next) = (Vec::new(), transaction.ops.start);
        for op in kept {
            parts.extend(gap(op - next).into_iter().chain([shown(op)]));
            next = op + 1;
        }
        parts.extend(gap(transaction.ops.end - next));
        parts.join(" ")
    }
}
