//! Reads the logs of several workers as one history whose events are ordered by time.
//!
//! The entries are sorted and joined as text, so that every format and model is read as usual. Positions are then translated
//! back to the lines of the files. [`Merged::check`] accounts for equal times and for clock error.

mod check;
mod clocks;
mod entries;
mod order;
mod positions;
mod survey;

use std::collections::BTreeMap;
use std::io::BufRead;
use std::time::Duration;

use crate::history::HistoryBuilder;
use crate::models::event::EventType;
use crate::models::kv::Kv;
use crate::read::encoding::decoded;
use crate::read::header::{Subject, read_header};
use crate::read::lines::{Line, Lines, Malformed, TEXT_BYTES_MAX};
use crate::read::transactions::Recording;
use crate::read::{AnyHistory, Format, Source, json};
use crate::survey::{NANOSECOND, Time};
pub use check::Merged;
pub use clocks::{fractional_times, times_of_lines};
use entries::{Entry, Kind, Syntax};
use order::Log;
pub use survey::{survey, uses_order};

/// An error in one of the merged files.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{file}:{malformed}")]
#[non_exhaustive]
pub struct MergeError {
    /// The name of the file.
    pub file: String,
    /// The place and the cause.
    pub malformed: Malformed,
}

/// The source of a process of a merged history.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// The name of the file.
    pub file: String,
    /// The number that the process has in that file.
    pub process: u64,
}

/// Collects the files of one history.
pub struct Merge {
    source: Source,
    clock_error: Time,
    is_tolerant: bool,
    files: Vec<String>,
    logs: Vec<Log>,
    syntax: Option<Syntax>,
    header: Option<Header>,
    empty_file: Option<usize>,
}

/// The first header, with which all others must agree.
struct Header {
    file: usize,
    line: Line,
    subject: Subject,
}

/// The source of a line of the joined text.
#[derive(Clone, Copy, Default)]
struct JoinedLine {
    file: usize,
    /// The bytes that precede it in its line of the file.
    before: usize,
    time: Time,
}

/// The joined text, and the source of each of its lines by line number.
struct Joined {
    text: String,
    lines: Vec<JoinedLine>,
    file_lines: Vec<usize>,
}

const JOINED_MARK: &str = "\n\u{feff}";

const UNKNOWN_BALANCES: &str = "with --clock-error, the first read may follow a transfer, so the initial balances are unknown; \
                                specify them, for example with --initial '{\"0\":10,\"1\":0}'";

impl Merge {
    /// Starts a history whose clocks differ by at most `clock_error`.
    pub fn new(source: Source, clock_error: Duration) -> Merge {
        let clock_error = clock_error.as_nanos() as Time * NANOSECOND;
        Merge {
            source,
            clock_error,
            is_tolerant: false,
            files: Vec::new(),
            logs: Vec::new(),
            syntax: None,
            header: None,
            empty_file: None,
        }
    }

    /// Starts a history without clock error, which accepts missing times and processes whose times run backwards. Its verdict is
    /// a second opinion on the order of the lines.
    pub fn tolerant(source: Source) -> Merge {
        Merge { is_tolerant: true, ..Merge::new(source, Duration::ZERO) }
    }

    /// The allowance for clock error.
    pub fn clock_error(&self) -> Duration {
        duration(self.clock_error)
    }

    /// Quotes the times of the files so far, if they have a gap that suggests different units or origins.
    pub fn gap(&self) -> Option<String> {
        clocks::gap(&self.logs, &self.files)
    }

    /// The name of the first file that has no line, not even a header.
    pub fn empty_file(&self) -> Option<&str> {
        self.empty_file.map(|file| &*self.files[file])
    }

    /// Adds the file `name`.
    pub fn add(&mut self, name: &str, reader: &mut dyn BufRead) -> Result<(), MergeError> {
        self.files.push(name.to_owned());
        let file = self.files.len() - 1;
        self.read(file, reader).map_err(|malformed| self.error(file, malformed))
    }

    fn error(&self, file: usize, malformed: Malformed) -> MergeError {
        MergeError { file: self.files.get(file).cloned().unwrap_or_default(), malformed }
    }

    fn read(&mut self, file: usize, reader: &mut dyn BufRead) -> Result<(), Malformed> {
        let mut lines = Lines::new(decoded(reader)?);
        if lines.peek()?.is_none() {
            self.empty_file.get_or_insert(file);
            return Ok(());
        }
        if matches!(self.source.format_of(&mut lines)?, Format::JepsenLog | Format::PorcupineKv) {
            return Err(Malformed::new(
                1,
                1,
                "this format has no times; check the file without --order-by-time",
            ));
        }
        let (mut text, line) = lines.rest(TEXT_BYTES_MAX)?;
        // Each of the files that `cat` has joined may begin with a byte order mark.
        if text.contains(JOINED_MARK) {
            text = text.replace(JOINED_MARK, "\n");
        }
        let syntax = if json::recognises(&text) { Syntax::Json } else { Syntax::Edn };
        let entries = entries::split(&text, line, syntax)?;
        if !entries.is_empty() && *self.syntax.get_or_insert(syntax) != syntax {
            return Err(Malformed::new(line, 1, "cannot merge JSON with EDN; write all files in one format"));
        }
        let mut starts_log = true;
        for entry in entries {
            if entry.kind == Kind::Header {
                self.add_header(file, entry.line)?;
                starts_log = true;
                continue;
            }
            match self.logs.last_mut() {
                Some(log) if !starts_log => log.entries.push(entry),
                _ => self.logs.push(Log { file, entries: vec![entry] }),
            }
            starts_log = false;
        }
        Ok(())
    }

    fn add_header(&mut self, file: usize, line: Line) -> Result<(), Malformed> {
        let subject = read_header(&mut Lines::given(vec![line.clone()]), &self.source)?;
        match &self.header {
            None => self.header = Some(Header { file, line, subject }),
            Some(first) if first.subject != subject => {
                let message = format!(
                    "the header has another model or initial state than the one at {}:{}; merge only the logs of one run",
                    self.files[first.file], first.line.number
                );
                return Err(line.malformed(1, message));
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Returns the history. With `as_transactions`, it is read as by [`Source::read_transactions`].
    pub fn finish(mut self, as_transactions: bool) -> Result<Merged, MergeError> {
        if self.logs.is_empty() && self.header.is_none() {
            // Without events, the model does not matter.
            let recording =
                Recording::Operations(AnyHistory::Kv(Kv::new(), HistoryBuilder::new().finish()).into(), None);
            return Ok(Merged::new(recording, BTreeMap::new(), &[], self.clock_error, Duration::ZERO));
        }
        let spans = clocks::spans(&self.logs);
        let end = spans.iter().map(|(_, end, _)| *end).max();
        let length = end.map_or(Duration::ZERO, |end| duration(end - spans[0].0));
        if self.is_tolerant {
            self.logs = self.logs.drain(..).flat_map(clocks::untangle).collect();
        }
        let numbers = order::process_numbers(&self.logs);
        let mut origins = BTreeMap::new();
        for ((log, process), number) in &numbers {
            origins.insert(
                *number,
                Origin { file: self.files[self.logs[*log].file].clone(), process: *process },
            );
        }
        let Joined { text, lines, file_lines } = self.join(&numbers)?;
        self.logs = Vec::new();
        let read = self.source.read_joined(&mut text.as_bytes(), as_transactions, &file_lines);
        drop(text);
        let mut recording = read.map_err(|malformed| {
            let line = lines.get(malformed.line).copied().unwrap_or_default();
            let number = file_lines.get(malformed.line).copied().unwrap_or(1);
            self.error(
                line.file,
                Malformed { line: number, column: line.before + malformed.column, ..malformed },
            )
        })?;
        let is_bank = matches!(&recording, Recording::Operations(history, _) if matches!(**history, AnyHistory::Bank(..)));
        if is_bank && self.clock_error > 0 && self.header.is_none() && self.source.initial.is_none() {
            return Err(self.error(0, Malformed::new(1, 1, UNKNOWN_BALANCES)));
        }
        if let Recording::Operations(any, _) = &mut recording
            && let AnyHistory::Store(model, history) = &mut **any
        {
            (*model, *history) =
                model.with_clock_error(u64::try_from(self.clock_error / NANOSECOND).unwrap_or(u64::MAX));
        }
        let mut events = Vec::new();
        recording.each_position(&mut |position, is_completion| {
            if events.len() <= position.event {
                events.resize(position.event + 1, None);
            }
            events[position.event] = Some(check::Stamp { time: lines[position.line].time, is_completion });
            position.line = file_lines[position.line];
        });
        recording.notes_mut().iter_mut().for_each(|note| note.line = file_lines[note.line]);
        Ok(Merged::new(recording, origins, &events, self.clock_error, length))
    }

    fn join(&self, process_numbers: &BTreeMap<(usize, u64), u64>) -> Result<Joined, MergeError> {
        let entries = || self.logs.iter().flat_map(|log| &log.entries);
        let is_invocation = |entry: &Entry| entry.kind == Kind::Event(EventType::Invoke);
        let has_invocations = entries().any(is_invocation);
        let mut slots = Vec::new();
        for (number, log) in self.logs.iter().enumerate() {
            let more = order::slots(&self.logs, number, has_invocations, self.clock_error);
            slots.extend(more.map_err(|malformed| self.error(log.file, malformed))?);
        }
        slots.sort_unstable();
        // Jepsen's index numbers the events and must increase. The native one is a log index, which only completions have.
        let index_numbers_events = self.header.is_none()
            && (self.syntax == Some(Syntax::Edn)
                || !has_invocations
                || entries().any(|entry| is_invocation(entry) && entry.index.is_some()));
        // There is no line 0.
        let mut joined =
            Joined { text: String::new(), lines: vec![JoinedLine::default()], file_lines: vec![0] };
        if let Some(Header { file, line, .. }) = &self.header {
            joined.text = format!("{}\n", line.text);
            joined.add_lines(*file, line, 0);
        }
        for (position, slot) in (0..).zip(slots) {
            let log = &self.logs[slot.log];
            let entry = &log.entries[slot.entry];
            let process = entry.process.as_ref().map(|(own, _)| process_numbers[&(slot.log, *own)]);
            order::append(&mut joined.text, entry, process, index_numbers_events.then_some(position));
            joined.add_lines(log.file, &entry.line, slot.time);
        }
        Ok(joined)
    }
}

/// Rounds up to a nanosecond.
fn duration(time: Time) -> Duration {
    Duration::from_nanos(u64::try_from((time + NANOSECOND - 1) / NANOSECOND).unwrap_or(u64::MAX))
}

impl Joined {
    /// Records the source of each line of `entry`.
    fn add_lines(&mut self, file: usize, entry: &Line, time: Time) {
        for later in 0..=entry.text.matches('\n').count() {
            self.lines.push(JoinedLine { file, before: if later == 0 { entry.before } else { 0 }, time });
            self.file_lines.push(entry.number + later);
        }
    }
}
