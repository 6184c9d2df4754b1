//! Histories: the operations that processes invoked, with their timing and results.
//!
//! Invariants:
//! - Real-time order is the order of events: an operation precedes another if its return event comes before
//!   the other's invocation event. Intervals are closed, and the check does not use timestamps.
//! - A process has at most one pending operation, not counting abandoned operations with an unknown outcome,
//!   which stay open indefinitely.
//! - Operations that definitely did not take effect are stored separately from the others.

use std::collections::BTreeMap;

/// An optional `u64` packed into eight bytes, with `u64::MAX` meaning none. A check scans the history several
/// times, so its size dominates the cost of checking a long one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Optional(u64);

impl Optional {
    /// No number.
    pub const NONE: Optional = Optional(u64::MAX);

    /// The number, if there is one.
    pub fn get(self) -> Option<u64> {
        (self != Optional::NONE).then_some(self.0)
    }
}

impl From<Option<u64>> for Optional {
    fn from(number: Option<u64>) -> Optional {
        number.map_or(Optional::NONE, Optional)
    }
}

impl std::fmt::Debug for Optional {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.get().fmt(f)
    }
}

/// The position of an event in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The event's unique sequence number.
    pub event: usize,
    /// The 1-based line from which the event was read; 0 if it did not come from a file.
    pub line: usize,
    /// The recorder's clock, in nanoseconds.
    pub time_ns: Optional,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<R> {
    /// The operation completed.
    Ok {
        /// The result.
        ret: R,
        /// The position of the return event.
        returned: Position,
    },
    /// The operation may take effect at any time after its invocation, or never.
    Unknown,
}

/// One operation of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<O, R> {
    /// The invoking process.
    pub process: u64,
    /// The request.
    pub op: O,
    /// The position of the invocation event.
    pub invoked: Position,
    /// The outcome.
    pub outcome: Outcome<R>,
    /// The log index at which the operation took effect, if the system reports it. This is an untrusted hint.
    /// An operation with an unknown outcome may also have an index, if it was found in the log.
    pub index: Optional,
}

impl<O, R> Operation<O, R> {
    /// The result, if the operation completed.
    pub fn ret(&self) -> Option<&R> {
        match &self.outcome {
            Outcome::Ok { ret, .. } => Some(ret),
            Outcome::Unknown => None,
        }
    }

    /// The position of the return event, if the operation completed.
    pub fn returned(&self) -> Option<Position> {
        match &self.outcome {
            Outcome::Ok { returned, .. } => Some(*returned),
            Outcome::Unknown => None,
        }
    }
}

/// An annotation in the history, kept for visualization.
#[derive(Clone, Debug, PartialEq)]
pub struct Note {
    /// The number of events before it.
    pub event: usize,
    /// The line that it was read from.
    pub line: usize,
    /// The whole note.
    pub content: serde_json::Value,
}

/// An operation that definitely did not take effect, according to its response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed<O> {
    /// The invoking process.
    pub process: u64,
    /// The request.
    pub op: O,
    /// The position of the invocation event.
    pub invoked: Position,
    /// The position of the failure event.
    pub returned: Position,
}

/// A complete history, with operations in invocation order.
#[derive(Clone, Debug, PartialEq)]
pub struct History<O, R> {
    /// The operations that were executed or may have been.
    pub operations: Vec<Operation<O, R>>,
    /// The operations that were not executed.
    pub failed: Vec<Failed<O>>,
    /// The annotations.
    pub notes: Vec<Note>,
}

/// An event that is inconsistent with the preceding events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    /// The process has an open operation already.
    #[error("process {process} invokes an operation while its operation from line {line} is still pending")]
    StillOpen {
        /// The process.
        process: u64,
        /// The line at which it invoked the open operation.
        line: usize,
    },
    /// The process has no open operation.
    #[error("process {process} completes an operation, but has no pending operation")]
    NothingOpen {
        /// The process.
        process: u64,
    },
}

/// Builds a history one event at a time.
#[derive(Debug)]
pub struct HistoryBuilder<O, R> {
    /// `None` in the place of an operation that failed.
    operations: Vec<Option<Operation<O, R>>>,
    /// The open operation of each process.
    open: BTreeMap<u64, usize>,
    events: usize,
    failed: Vec<Failed<O>>,
    notes: Vec<Note>,
}

impl<O, R> Default for HistoryBuilder<O, R> {
    fn default() -> Self {
        HistoryBuilder {
            operations: Vec::new(),
            open: BTreeMap::new(),
            events: 0,
            failed: Vec::new(),
            notes: Vec::new(),
        }
    }
}

impl<O, R> HistoryBuilder<O, R> {
    /// Creates a builder with an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    fn position(&mut self, line: usize, time_ns: Option<u64>) -> Position {
        self.events += 1;
        Position { event: self.events - 1, line, time_ns: time_ns.into() }
    }

    fn close(&mut self, process: u64) -> Result<usize, Misfit> {
        self.open.remove(&process).ok_or(Misfit::NothingOpen { process })
    }

    /// The open operation of `process`.
    pub fn open(&self, process: u64) -> Result<&O, Misfit> {
        let slot = self.open.get(&process).ok_or(Misfit::NothingOpen { process })?;
        let operation = self.operations[*slot].as_ref().expect("an open operation has not failed");
        Ok(&operation.op)
    }

    /// Adds the invocation of `op` by `process`.
    pub fn invoke(&mut self, process: u64, op: O, line: usize, time_ns: Option<u64>) -> Result<(), Misfit> {
        if let Some(slot) = self.open.get(&process) {
            let line = self.operations[*slot].as_ref().map_or(0, |operation| operation.invoked.line);
            return Err(Misfit::StillOpen { process, line });
        }
        let invoked = self.position(line, time_ns);
        self.open.insert(process, self.operations.len());
        self.operations.push(Some(Operation {
            process,
            op,
            invoked,
            outcome: Outcome::Unknown,
            index: Optional::NONE,
        }));
        Ok(())
    }

    /// Completes the open operation of `process` with the result `ret`. `index` is the log index at which it
    /// took effect, if known.
    pub fn ok(
        &mut self,
        process: u64,
        ret: R,
        index: Option<u64>,
        line: usize,
        time_ns: Option<u64>,
    ) -> Result<(), Misfit> {
        let slot = self.close(process)?;
        let returned = self.position(line, time_ns);
        if let Some(operation) = &mut self.operations[slot] {
            operation.outcome = Outcome::Ok { ret, returned };
            operation.index = index.into();
        }
        Ok(())
    }

    /// Records that the open operation of `process` definitely did not take effect.
    pub fn fail(&mut self, process: u64, line: usize, time_ns: Option<u64>) -> Result<(), Misfit> {
        let slot = self.close(process)?;
        let returned = self.position(line, time_ns);
        if let Some(Operation { process, op, invoked, .. }) = self.operations[slot].take() {
            self.failed.push(Failed { process, op, invoked, returned });
        }
        Ok(())
    }

    /// Records the log index at which the system reports that the open operation of `process` took effect.
    /// The operation's outcome may still be unknown.
    pub fn took_effect_at(&mut self, process: u64, index: u64) -> Result<(), Misfit> {
        let slot = self.open.get(&process).ok_or(Misfit::NothingOpen { process })?;
        if let Some(operation) = &mut self.operations[*slot] {
            operation.index = Some(index).into();
        }
        Ok(())
    }

    /// Records that the open operation of `process` has an unknown outcome. The process may then invoke
    /// another operation.
    pub fn info(&mut self, process: u64) -> Result<(), Misfit> {
        self.close(process)?;
        self.events += 1;
        Ok(())
    }

    /// Adds an annotation.
    pub fn note(&mut self, line: usize, content: serde_json::Value) {
        self.notes.push(Note { event: self.events, line, content });
    }

    /// Returns the history. Operations that are still open get an unknown outcome.
    pub fn finish(self) -> History<O, R> {
        History {
            operations: self.operations.into_iter().flatten().collect(),
            failed: self.failed,
            notes: self.notes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_may_go_on_after_an_unknown_outcome_only() {
        let mut builder = HistoryBuilder::<&str, u8>::new();
        builder.invoke(1, "a", 1, None).unwrap();
        assert_eq!(builder.invoke(1, "b", 2, None), Err(Misfit::StillOpen { process: 1, line: 1 }));
        builder.info(1).unwrap();
        builder.invoke(1, "b", 3, None).unwrap();
        builder.ok(1, 7, None, 4, None).unwrap();
        assert_eq!(builder.ok(1, 7, None, 5, None), Err(Misfit::NothingOpen { process: 1 }));
        let history = builder.finish();
        assert_eq!(history.operations[0].outcome, Outcome::Unknown);
        assert_eq!(history.operations[1].ret(), Some(&7));
    }

    #[test]
    fn what_failed_is_not_there_and_what_is_open_is_unknown() {
        let mut builder = HistoryBuilder::<&str, u8>::new();
        builder.invoke(1, "a", 1, None).unwrap();
        builder.invoke(2, "b", 2, None).unwrap();
        builder.fail(1, 3, None).unwrap();
        let history = builder.finish();
        assert_eq!((history.operations.len(), history.failed.len()), (1, 1));
        assert_eq!(history.operations[0].outcome, Outcome::Unknown);
        assert_eq!(history.operations[0].invoked.event, 1);
    }
}
