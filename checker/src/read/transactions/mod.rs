//! Reads histories of transactions, and tells them from histories of single operations.
//!
//! Invariant: a file that the linearizability readers accept goes to them, unless the caller asks for transactions.

mod events;
mod lifted;
mod quick;

use std::io::BufRead;

use crate::read::encoding::decoded;
use crate::read::header::read_header;
use crate::read::jsonl::Probe;
use crate::read::lines::{Lines, Malformed, TEXT_BYTES_MAX};
use crate::read::source::{Guess, Source, first_event};
use crate::read::{AnyHistory, Format, json};
use crate::transactions::History;
use events::Events;

/// The contents of a history file.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Recording {
    /// Single operations, and their model if it was inferred.
    Operations(Box<AnyHistory>, Option<Guess>),
    /// Transactions.
    Transactions(Box<History>),
}

impl Source {
    /// Reads a history of single operations or of transactions. Jepsen's transactions count as single operations if each
    /// has exactly one.
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn recognise_any(&self, reader: &mut dyn BufRead) -> Result<Recording, Malformed> {
        self.read_recording(reader, false, &[])
    }

    /// Reads a history of transactions. Each single operation on a list or a register counts as one transaction.
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn read_transactions(&self, reader: &mut dyn BufRead) -> Result<History, Malformed> {
        match self.read_recording(reader, true, &[])? {
            Recording::Transactions(history) => Ok(*history),
            Recording::Operations(history, _) => lifted::transactions(&history, &[]),
        }
    }

    /// Reads a text that joins several files. `file_lines` has the number that each of its lines has in its file.
    #[cfg(feature = "cli")]
    pub(super) fn read_joined(
        &self,
        reader: &mut dyn BufRead,
        as_transactions: bool,
        file_lines: &[usize],
    ) -> Result<Recording, Malformed> {
        match self.read_recording(reader, as_transactions, file_lines)? {
            Recording::Operations(history, _) if as_transactions => {
                Ok(Recording::Transactions(Box::new(lifted::transactions(&history, file_lines)?)))
            }
            recording => Ok(recording),
        }
    }

    #[cfg_attr(not(feature = "cli"), inline)]
    fn read_recording(
        &self,
        reader: &mut dyn BufRead,
        prefers_transactions: bool,
        file_lines: &[usize],
    ) -> Result<Recording, Malformed> {
        let operations = |(history, guess)| Recording::Operations(Box::new(history), guess);
        let mut lines = Lines::new(decoded(reader)?);
        let (text, line) = match self.format_of(&mut lines)? {
            Format::Jsonl => return self.read_native(&mut lines, file_lines),
            Format::JepsenEdn => lines.rest(TEXT_BYTES_MAX)?,
            format => return self.read_as(format, &mut lines).map(operations),
        };
        drop(lines);
        if starts_with_header(&text) {
            return self.read_native(&mut Lines::given(json::objects(&text, line)?), file_lines);
        }
        let mut events = Events::citing(file_lines);
        let read = events.read_text(&text, line);
        let longest = events.longest;
        let history = read.and_then(|()| events.finish(self.model, self.initial.clone()));
        if longest > 1 || (longest == 1 && prefers_transactions) {
            return history.map(Recording::Transactions);
        }
        match (self.read_text(&text, line), history) {
            (Err(_), Ok(history)) if longest == 1 => Ok(Recording::Transactions(history)),
            // The history mixes transactions with other operations.
            (Err(_), Err(error)) if prefers_transactions && text.contains("txn") => Err(error),
            (read, _) => read.map(operations),
        }
    }

    fn read_native<R: BufRead>(
        &self,
        lines: &mut Lines<R>,
        file_lines: &[usize],
    ) -> Result<Recording, Malformed> {
        let subject = read_header(lines, self)?;
        if first_transaction(lines)?.is_none() {
            return Ok(Recording::Operations(Box::new(Source::read_events(subject, lines)?), None));
        }
        let mut events = Events::citing(file_lines);
        while let Some(line) = lines.next()? {
            events.read_line(line)?;
        }
        events.finish(Some(subject.model), subject.initial).map(Recording::Transactions)
    }
}

/// Whether `text` is JSON whose first object is the header of the native format.
fn starts_with_header(text: &str) -> bool {
    let text = text.trim_start();
    let mut objects =
        serde_json::Deserializer::from_str(text.strip_prefix('[').unwrap_or(text)).into_iter::<Probe>();
    json::recognises(text)
        && objects.next().is_some_and(|first| first.is_ok_and(|first| first.format.is_some()))
}

/// Returns the line number of the first event of the native format, if that event is a transaction.
pub(super) fn first_transaction<R: BufRead>(lines: &mut Lines<R>) -> Result<Option<usize>, Malformed> {
    let found = first_event(lines, |line| {
        let event: serde_json::Value = serde_json::from_str(&line.text).unwrap_or_default();
        let is_transaction = event["f"] == "txn" || event["value"][0].is_array();
        (event["type"] != "note").then_some(is_transaction.then_some(line.number))
    });
    found.map(Option::flatten)
}
