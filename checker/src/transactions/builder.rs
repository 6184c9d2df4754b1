//! Builds a history from its events, and rejects events that contradict each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use serde::Serialize;

use super::history::{History, NIL, Names, Op, Outcome, Transaction, Workload};
use super::micro_op::MicroOp;
use crate::history::{Misfit, Note, Position};
use crate::value::Value;

/// The limits that keep all indexes within 32 bits.
const OPS_MAX: usize = 100_000_000;
const ELEMENTS_MAX: usize = 2_000_000_000;

/// The reason why events do not form a history of transactions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An event does not fit the pending transaction of its process.
    #[error(transparent)]
    Misfit(#[from] Misfit),
    /// The history has invocations, but starts with a completion.
    #[error("the completion{} has no invocation; record either all invocations or none", at(*.line))]
    MissingInvocation {
        /// The line of the completion.
        line: usize,
    },
    /// A result has other operations than its request.
    #[error("the result must repeat the operations of the invocation{}, which are {invoked}", at(*.line))]
    Mismatch {
        /// The line of the invocation.
        line: usize,
        /// The operations of the invocation.
        invoked: String,
    },
    /// The history uses both lists and registers.
    #[error(
        "the history mixes lists and registers; use either appends and reads of lists, or writes and reads of values"
    )]
    MixedWorkloads,
    /// A read of this value would not identify its writer.
    #[error("{value} is written to key {key}, but {conflict}; write each value at most once per key")]
    RepeatedValue {
        /// The line of the invocation that repeats the value.
        line: usize,
        /// The key.
        key: String,
        /// The value.
        value: String,
        /// The value's other source.
        conflict: String,
    },
    /// A key or a value cannot be serialized as JSON, or is `null`.
    #[error("a key or a written value is null or has no JSON form")]
    Unserializable,
    /// The history exceeds a size limit.
    #[error(
        "the history has more than {OPS_MAX} transactions or operations, or {ELEMENTS_MAX} elements; split it"
    )]
    TooLarge,
}

fn at(line: usize) -> String {
    if line == 0 { String::new() } else { format!(" at line {line}") }
}

/// The operations of the event that is being added.
#[derive(Debug, Default)]
pub(crate) struct Draft {
    /// Their keys are tokens, and their lists are in `elements`.
    ops: Vec<Op>,
    pub(crate) elements: Vec<u32>,
    has_lists: bool,
    has_registers: bool,
}

impl Draft {
    pub(crate) fn clear(&mut self) {
        self.ops.clear();
        self.elements.clear();
        (self.has_lists, self.has_registers) = (false, false);
    }

    pub(crate) fn len(&self) -> usize {
        self.ops.len()
    }

    fn push(&mut self, is_write: bool, key: u32, value: u32, length: usize) {
        self.ops.push(Op { transaction: NIL, key, value, length: length as u32, is_write, is_final: false });
    }

    pub(crate) fn write(&mut self, workload: Workload, key: u32, value: u32) {
        self.has_lists |= workload == Workload::ListAppend;
        self.has_registers |= workload == Workload::RwRegister;
        self.push(true, key, value, 0);
    }

    pub(crate) fn read(&mut self, key: u32, value: u32) {
        self.has_registers |= value != NIL;
        self.push(false, key, value, 0);
    }

    /// Adds a read of the elements from `start` on.
    pub(crate) fn read_list(&mut self, key: u32, start: usize) {
        self.has_lists = true;
        self.push(false, key, start as u32, self.elements.len() - start);
    }
}

/// Builds a [`History`] one event at a time, in the order in which the events happened.
///
/// Keys and values are equal if their JSON forms are. `line` and `time_ns` appear only in reports, and `line` is 0 if
/// there is no file. A history may consist of completions only; it then has no real-time order.
#[derive(Debug)]
pub struct HistoryBuilder {
    history: History,
    pub(crate) names: Names,
    pub(crate) draft: Draft,
    /// `None` until an operation shows it.
    pub(crate) workload: Option<Workload>,
    key_numbers: FxHashMap<u32, u32>,
    /// The pending transaction of each process.
    pending: FxHashMap<u64, usize>,
    events: usize,
    /// For a text that joins several files, the number that each of its lines has in its file. Otherwise empty.
    file_lines: Vec<usize>,
}

impl Default for HistoryBuilder {
    fn default() -> Self {
        let (names, draft, workload, key_numbers, pending, events) = Default::default();
        let history = History::new(Workload::ListAppend);
        HistoryBuilder {
            history,
            names,
            draft,
            workload,
            key_numbers,
            pending,
            events,
            file_lines: Vec::new(),
        }
    }
}

impl HistoryBuilder {
    /// Creates a builder with an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a builder whose error messages cite `file_lines[line]` instead of `line`.
    pub(crate) fn citing(file_lines: &[usize]) -> Self {
        HistoryBuilder { file_lines: file_lines.to_vec(), ..Self::default() }
    }

    /// Adds the invocation of a transaction by `process`.
    pub fn invoke<T: Serialize>(
        &mut self,
        process: u64,
        ops: &[MicroOp<T>],
        line: usize,
        time_ns: Option<u64>,
    ) -> Result<(), Error> {
        self.set_draft(ops)?;
        self.add(None, Some(process), line, time_ns)
    }

    /// Records that the pending transaction of `process` committed. `ops` repeats it, with the results of its reads.
    pub fn ok<T: Serialize>(
        &mut self,
        process: u64,
        ops: &[MicroOp<T>],
        line: usize,
        time_ns: Option<u64>,
    ) -> Result<(), Error> {
        self.set_draft(ops)?;
        self.add(Some(Outcome::Ok), Some(process), line, time_ns)
    }

    /// Records that the pending transaction of `process` definitely did not commit.
    pub fn fail(&mut self, process: u64, line: usize, time_ns: Option<u64>) -> Result<(), Error> {
        self.draft.clear();
        self.add(Some(Outcome::Fail), Some(process), line, time_ns)
    }

    /// Records that the pending transaction of `process` has an unknown outcome.
    pub fn info(&mut self, process: u64, line: usize, time_ns: Option<u64>) -> Result<(), Error> {
        self.draft.clear();
        self.add(Some(Outcome::Info), Some(process), line, time_ns)
    }

    /// Adds an annotation for the HTML timeline.
    pub fn note(&mut self, line: usize, content: serde_json::Value) {
        self.history.notes.push(Note { event: self.events, line, content });
    }

    /// Returns the history. Transactions that are still pending get an unknown outcome.
    pub fn finish(self) -> Result<History, Error> {
        let mut history = self.history;
        (history.names, history.workload) = (Arc::new(self.names), self.workload.unwrap_or(history.workload));
        let (op, conflict) = match history.index() {
            Some([first, second]) => {
                let Transaction { process, invoked, .. } = history.owner(first);
                let line = self.file_lines.get(invoked.line).copied().unwrap_or(invoked.line);
                (Some(second), format!("process {process} also writes it{}", at(line)))
            }
            None => {
                let tokens = history.initial.as_ref().map(|(_, tokens)| tokens);
                let mut writes = (0..).zip(&history.ops).filter(|(_, op)| op.is_write);
                let found = tokens.and_then(|tokens| writes.find(|(_, op)| tokens.contains(&op.value)));
                (found.map(|(number, _)| number), "it is also the initial value".to_owned())
            }
        };
        let Some(op) = op else { return Ok(history) };
        let (line, key, value) =
            (history.owner(op).invoked.line, history.shown_key(op), history.shown_value(op));
        Err(Error::RepeatedValue { line, key, value, conflict })
    }

    /// Sets the initial value of all registers. The text `0` stands for both the number and the string.
    pub(crate) fn set_initial(&mut self, initial: Value) -> Result<(), Error> {
        let tokens = [self.token(&initial)?, self.names.token(&String::from_utf8_lossy(initial.as_bytes()))];
        self.history.initial = Some((initial, tokens));
        Ok(())
    }

    /// Whether the operations of a failed or unknown transaction are already known from its invocation.
    pub(crate) fn is_pending(&self, process: Option<u64>) -> bool {
        self.pending.contains_key(&process.unwrap_or(0))
    }

    pub(crate) fn token(&mut self, value: &impl Serialize) -> Result<u32, Error> {
        let json = serde_json::to_string(value).ok().filter(|json| json != "null");
        Ok(self.names.token(&json.ok_or(Error::Unserializable)?))
    }

    fn set_draft<T: Serialize>(&mut self, ops: &[MicroOp<T>]) -> Result<(), Error> {
        self.draft.clear();
        for op in ops {
            let (MicroOp::Append(key, _)
            | MicroOp::Write(key, _)
            | MicroOp::Read(key, _)
            | MicroOp::ReadList(key, _)) = op;
            let (key, start) = (self.token(key)?, self.draft.elements.len());
            let value = match op {
                MicroOp::Append(_, value) | MicroOp::Write(_, value) | MicroOp::Read(_, Some(value)) => {
                    self.token(value)?
                }
                _ => NIL,
            };
            match op {
                MicroOp::Append(..) => self.draft.write(Workload::ListAppend, key, value),
                MicroOp::Write(..) => self.draft.write(Workload::RwRegister, key, value),
                MicroOp::Read(..) => self.draft.read(key, value),
                MicroOp::ReadList(_, list) => {
                    for element in list {
                        let token = self.token(element)?;
                        self.draft.elements.push(token);
                    }
                    self.draft.read_list(key, start);
                }
            }
        }
        Ok(())
    }

    /// Adds an event with the operations in the draft. An invocation has no `outcome`.
    pub(crate) fn add(
        &mut self,
        outcome: Option<Outcome>,
        process: Option<u64>,
        line: usize,
        time_ns: Option<u64>,
    ) -> Result<(), Error> {
        let is_ignored = matches!(outcome, Some(Outcome::Fail | Outcome::Info)) && self.is_pending(process);
        if !is_ignored {
            self.admit_draft()?;
        }
        self.history.has_processes &= process.is_some();
        let process = process.unwrap_or(0);
        match self.history.transactions.first() {
            None => self.history.has_invocations = outcome.is_none(),
            Some(first) if outcome.is_none() && !self.history.has_invocations => {
                return Err(Error::MissingInvocation { line: first.invoked.line });
            }
            Some(_) => {}
        }
        if outcome.is_none() || !self.history.has_invocations {
            self.begin(process, line, time_ns)?;
        }
        let Some(outcome) = outcome else { return Ok(()) };
        let number = self.pending.remove(&process).ok_or(Misfit::NothingOpen { process })?;
        if outcome == Outcome::Ok {
            self.record_reads(number)?;
        }
        let completed = Some(self.position(line, time_ns));
        let transaction = &mut self.history.transactions[number];
        (transaction.outcome, transaction.completed) = (outcome, completed);
        Ok(())
    }

    /// Checks the draft against the size limits and the workload.
    fn admit_draft(&mut self) -> Result<(), Error> {
        let (history, draft) = (&self.history, &self.draft);
        if history.transactions.len().max(history.ops.len() + draft.ops.len()) > OPS_MAX
            || self.names.spellings.len().max(history.elements.len() + draft.elements.len()) > ELEMENTS_MAX
        {
            return Err(Error::TooLarge);
        }
        for (is_used, workload) in
            [(draft.has_lists, Workload::ListAppend), (draft.has_registers, Workload::RwRegister)]
        {
            if is_used && *self.workload.get_or_insert(workload) != workload {
                return Err(Error::MixedWorkloads);
            }
        }
        Ok(())
    }

    fn position(&mut self, line: usize, time_ns: Option<u64>) -> Position {
        self.events += 1;
        Position { event: self.events - 1, line, time_ns: time_ns.into() }
    }

    fn begin(&mut self, process: u64, line: usize, time_ns: Option<u64>) -> Result<(), Misfit> {
        if let Some(number) = self.pending.get(&process) {
            return Err(Misfit::StillOpen { process, line: self.history.transactions[*number].invoked.line });
        }
        let invoked = self.position(line, time_ns);
        let History { transactions, ops, keys, .. } = &mut self.history;
        let (transaction, start) = (transactions.len() as u32, ops.len() as u32);
        for op in &self.draft.ops {
            let key = *self.key_numbers.entry(op.key).or_insert_with(|| {
                keys.push(op.key);
                keys.len() as u32 - 1
            });
            ops.push(Op {
                transaction,
                key,
                value: if op.is_write { op.value } else { NIL },
                length: 0,
                ..*op
            });
        }
        self.pending.insert(process, transactions.len());
        let ops = start..ops.len() as u32;
        transactions.push(Transaction { process, outcome: Outcome::Info, invoked, completed: None, ops });
        Ok(())
    }

    /// Copies the results of the draft's reads into the transaction `number`.
    fn record_reads(&mut self, number: usize) -> Result<(), Error> {
        let History { transactions, ops, keys, elements, .. } = &mut self.history;
        let range = &transactions[number].ops;
        let invoked = &mut ops[range.start as usize..range.end as usize];
        let is_same = |(one, other): (&Op, &Op)| {
            (keys[one.key as usize], one.is_write) == (other.key, other.is_write)
                && (!one.is_write || one.value == other.value)
        };
        if invoked.len() != self.draft.ops.len() || !invoked.iter().zip(&self.draft.ops).all(is_same) {
            return Err(self.mismatch(number));
        }
        for (op, result) in invoked.iter_mut().zip(&self.draft.ops).filter(|(op, _)| !op.is_write) {
            let offset = if result.length > 0 { elements.len() as u32 } else { 0 };
            (op.value, op.length) = (result.value + offset, result.length);
        }
        elements.extend_from_slice(&self.draft.elements);
        Ok(())
    }

    fn mismatch(&mut self, number: usize) -> Error {
        let history = &mut self.history;
        // The history needs the names only for this message.
        history.names = Arc::new(std::mem::take(&mut self.names));
        history.workload = self.workload.unwrap_or(history.workload);
        let transaction = &history.transactions[number];
        let line = transaction.invoked.line;
        let error = Error::Mismatch {
            line: self.file_lines.get(line).copied().unwrap_or(line),
            invoked: history.shown_ops(transaction, &BTreeSet::new()),
        };
        self.names = Arc::into_inner(std::mem::take(&mut history.names)).unwrap_or_default();
        error
    }
}
