//! Describes operations as the page shows them: with times that count from the start of the history, and with first reads as reads.

use std::collections::BTreeMap;

use crate::engine::words::{name, when};
use crate::history::{History, Operation, Position};
use crate::model::{Class, Model};

/// A read that has given its key's initial value. The reader of `initial_from_reads` turns it into a failed read and a put.
struct FirstRead {
    text: String,
    /// The invocation of the read.
    invoked: Position,
}

pub(super) struct Wording<'a, M: Model> {
    model: &'a M,
    history: &'a History<M::Op, M::Ret>,
    /// The earliest time in the history.
    start_ns: u64,
    /// By the place of the put in the history.
    first_reads: BTreeMap<usize, FirstRead>,
}

impl<'a, M: Model> Wording<'a, M> {
    pub(super) fn new(model: &'a M, history: &'a History<M::Op, M::Ret>) -> Self {
        let positions = spans(history).flat_map(|(invoked, returned)| [Some(invoked), returned]).flatten();
        let start_ns = positions.filter_map(|position| position.time_ns.get()).min().unwrap_or(0);
        Self { model, history, start_ns, first_reads: first_reads(model, history) }
    }

    /// The places of the operations that stand for first reads.
    pub(super) fn first_reads(&self) -> Vec<usize> {
        self.first_reads.keys().copied().collect()
    }

    /// The request and the result of the operation at `place`.
    pub(super) fn text(&self, place: usize) -> String {
        let operation = &self.history.operations[place];
        match self.first_reads.get(&place) {
            Some(read) => read.text.clone(),
            None => self.model.describe(&operation.op, operation.ret()),
        }
    }

    /// The invocation and the return of the operation at `place`.
    pub(super) fn span(&self, place: usize) -> (Position, Option<Position>) {
        let operation = &self.history.operations[place];
        let invoked = self.first_reads.get(&place).map_or(operation.invoked, |read| read.invoked);
        let invoked = Position { event: operation.invoked.event, ..invoked };
        (self.relative(invoked), operation.returned().map(|returned| self.relative(returned)))
    }

    fn relative(&self, position: Position) -> Position {
        Position { time_ns: position.time_ns.get().map(|time| time - self.start_ns).into(), ..position }
    }

    /// Rewords the operations that the reason of a report names.
    pub(super) fn reason(&self, reason: &str) -> String {
        let mut reason = reason.to_owned();
        for (place, read) in &self.first_reads {
            let put = &self.history.operations[*place];
            let real = when(read.invoked, put.returned());
            let read = format!("{} (the initial value; process {}{real})", read.text, put.process);
            reason = reason.replace(&name(self.model, put), &read);
        }
        if self.start_ns == 0 || !reason.contains(" ms") {
            return reason;
        }
        let mut edits = BTreeMap::new();
        // A reason may name an operation as it was before its return.
        for (invoked, returned) in spans(self.history).flat_map(|span| [span, (span.0, None)]) {
            let old = when(invoked, returned);
            for (at, _) in reason.match_indices(&old).filter(|_| old.ends_with(" ms")) {
                let new = when(self.relative(invoked), returned.map(|returned| self.relative(returned)));
                edits.insert(at, (old.len(), new));
            }
        }
        for (at, (length, new)) in edits.into_iter().rev() {
            reason.replace_range(at..at + length, &new);
        }
        reason
    }
}

/// The invocation and the completion of each operation, failed or not.
fn spans<O, R>(history: &History<O, R>) -> impl Iterator<Item = (Position, Option<Position>)> {
    let failed = history.failed.iter().map(|failed| (failed.invoked, Some(failed.returned)));
    history.operations.iter().map(|operation| (operation.invoked, operation.returned())).chain(failed)
}

/// Finds the writes that are invoked and completed on the line on which a read of their process and key fails.
fn first_reads<M: Model>(model: &M, history: &History<M::Op, M::Ret>) -> BTreeMap<usize, FirstRead> {
    let reads = history.failed.iter().filter(|failed| {
        failed.invoked.line != failed.returned.line && model.class(&failed.op, None) == Class::ReadOnly
    });
    let reads: BTreeMap<_, _> = reads.map(|read| ((read.process, read.returned.line), read)).collect();
    let first_read = |put: &Operation<M::Op, M::Ret>| {
        let line = put.returned().map(|returned| returned.line).filter(|line| *line == put.invoked.line)?;
        let read = reads.get(&(put.process, line))?;
        let key = model.describe_key(&model.key(&read.op)?);
        let (request, written) = (model.describe(&read.op, None), model.describe(&put.op, put.ret()));
        let value = written.split_once(&format!(" {key} "))?.1.strip_suffix(" -> ok")?;
        Some(FirstRead {
            text: format!("{}{value}", request.strip_suffix("unknown")?),
            invoked: read.invoked,
        })
    };
    history.operations.iter().enumerate().filter_map(|(place, put)| Some((place, first_read(put)?))).collect()
}
