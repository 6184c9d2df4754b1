//! Reads and writes the events of the JSON Lines format, which `docs/check/HISTORIES.md` describes. [`super::header`] reads
//! the first line.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};

use serde::Deserialize;

use crate::history::{Failed, History, HistoryBuilder, Misfit, Operation, Outcome, Position};
use crate::model::Model;
use crate::models::ModelKind;
use crate::models::event::{Event, EventType, FieldError, Wire};
use crate::online::{Online, OnlineOptions};
use crate::read::lines::{Line, Lines, Malformed};
use crate::read::plain;
use crate::report::{Report, Verdict};
use crate::sorted::by_rank;
use crate::start::{Start, span_of};
use crate::survey::{Coverage, Demand, NANOSECOND, Survey, Time, Times};

/// The name of the format in a header.
pub const FORMAT_NAME: &str = "eraft-history";

/// The version of the format.
pub const FORMAT_VERSION: u64 = 1;

/// The error for a header after the first line.
pub(super) const LATE_HEADER: &str =
    "a header is allowed only on the first line; to check logs that were joined, pass --order-by-time";

/// The fields that distinguish headers, notes and events.
#[derive(Debug, Deserialize)]
pub(super) struct Probe {
    #[serde(default)]
    pub(super) format: Option<serde_json::Value>,
    #[serde(default)]
    pub(super) version: Option<serde_json::Value>,
    #[serde(default, rename = "type")]
    pub(super) kind: Option<serde_json::Value>,
}

pub(super) fn parse<'a, T: Deserialize<'a>>(line: &'a Line) -> Result<T, Malformed> {
    // Serde would also accept an array as a struct with positional fields.
    if !line.text.trim_start().starts_with('{') {
        return Err(line.malformed(1, "expected a JSON object"));
    }
    serde_json::from_str(&line.text).map_err(|error| {
        // Strip the position from serde's message, because its line number is always 1.
        let message = error.to_string();
        let message = message.split(" at line 1 column").next().unwrap_or(&message);
        line.malformed(error.column(), message)
    })
}

/// A function that parses the line of an event.
pub(crate) type Parser<'a> = &'a mut dyn FnMut(&Line) -> Result<Event, Malformed>;

pub(super) fn parse_event(line: &Line) -> Result<Event, Malformed> {
    plain::event(&line.text).map_or_else(|| parse(line), Ok)
}

/// Reads the events after the header.
pub(crate) fn read_events<M: Wire, R: BufRead>(
    model: &M,
    lines: &mut Lines<R>,
) -> Result<History<M::Op, M::Ret>, Malformed> {
    read_events_with(model, lines, &mut parse_event)
}

/// Like [`read_events`], with another parser.
pub(crate) fn read_events_with<M: Wire, R: BufRead>(
    model: &M,
    lines: &mut Lines<R>,
    parser: Parser<'_>,
) -> Result<History<M::Op, M::Ret>, Malformed> {
    let mut builder = HistoryBuilder::new();
    while let Some(line) = lines.next()? {
        add_line(model, &mut builder, parser, line)?;
    }
    Ok(builder.finish())
}

/// Checks the events after the header as they arrive, and stops at the first violation.
///
/// A check costs as much as reading several events, so checks are batched while input is buffered, and run immediately
/// when it is not. A live history thus reports a violation without delay, and a complete file is still read quickly.
pub(crate) fn follow<M: Wire, R: Read>(
    model: M,
    lines: &mut Lines<BufReader<R>>,
    parser: Parser<'_>,
    options: OnlineOptions,
    demand: Demand,
) -> Result<(Report, Survey), Malformed> {
    let online = Online::new(model.clone(), options);
    let mut sink = Surveyed {
        model: &model,
        online,
        coverage: Coverage::new(demand),
        times: Times::default(),
        events: 0,
    };
    let mut end = Ok(());
    loop {
        if !lines.has_line() {
            sink.online.probe_all();
        }
        if sink.online.violation().is_some() {
            break;
        }
        let add = |line: &Line| add_line(&model, &mut sink, parser, line);
        match lines.next().and_then(|line| line.map(add).transpose()) {
            Ok(Some(())) => {}
            Ok(None) => break,
            Err(malformed) => {
                end = Err(malformed);
                break;
            }
        }
    }
    let mut report = sink.online.report().clone();
    if let (Some(reason), Some((start, _))) = (&mut report.reason, sink.times.span()) {
        let start = Start { start_ns: u64::try_from(start / NANOSECOND).unwrap_or(0) };
        *reason = start.reason(reason, report.core.iter().map(span_of));
    }
    // A violation takes precedence over a later malformed line.
    if report.verdict != Verdict::Violation {
        end?;
    }
    let unchecked = sink.coverage.unchecked(&model, report.failed);
    Ok((report, Survey { times: sink.times, unchecked }))
}

/// The online checker, and a survey of the events that it has consumed.
struct Surveyed<'m, M: Model> {
    model: &'m M,
    online: Online<M>,
    coverage: Coverage<M>,
    times: Times,
    events: usize,
}

impl<M: Model> Surveyed<'_, M> {
    /// Returns the number of the event, and its line.
    fn count(&mut self, line: usize, time_ns: Option<u64>, is_completion: bool) -> (usize, usize) {
        self.times.add(line, time_ns.map(|time| Time::from(time) * NANOSECOND), is_completion);
        self.events += 1;
        (self.events, line)
    }
}

/// A consumer of events: a history builder or the online checker.
trait Sink<M: Model> {
    fn open(&self, process: u64) -> Result<&M::Op, Misfit>;
    fn invoke(&mut self, process: u64, op: M::Op, line: usize, time_ns: Option<u64>) -> Result<(), Misfit>;
    fn ok(
        &mut self,
        process: u64,
        ret: M::Ret,
        index: Option<u64>,
        at: (usize, Option<u64>),
    ) -> Result<(), Misfit>;
    fn fail(&mut self, process: u64, at: (usize, Option<u64>)) -> Result<(), Misfit>;
    fn info(&mut self, process: u64) -> Result<(), Misfit>;
    fn took_effect_at(&mut self, process: u64, index: u64) -> Result<(), Misfit>;
    fn note(&mut self, line: usize, content: serde_json::Value);
}

impl<M: Model> Sink<M> for HistoryBuilder<M::Op, M::Ret> {
    fn open(&self, process: u64) -> Result<&M::Op, Misfit> {
        self.open(process)
    }

    fn invoke(&mut self, process: u64, op: M::Op, line: usize, time_ns: Option<u64>) -> Result<(), Misfit> {
        self.invoke(process, op, line, time_ns)
    }

    fn ok(
        &mut self,
        process: u64,
        ret: M::Ret,
        index: Option<u64>,
        (line, time_ns): (usize, Option<u64>),
    ) -> Result<(), Misfit> {
        self.ok(process, ret, index, line, time_ns)
    }

    fn fail(&mut self, process: u64, (line, time_ns): (usize, Option<u64>)) -> Result<(), Misfit> {
        self.fail(process, line, time_ns)
    }

    fn info(&mut self, process: u64) -> Result<(), Misfit> {
        self.info(process)
    }

    fn took_effect_at(&mut self, process: u64, index: u64) -> Result<(), Misfit> {
        self.took_effect_at(process, index)
    }

    fn note(&mut self, line: usize, content: serde_json::Value) {
        self.note(line, content);
    }
}

impl<M: Wire> Sink<M> for Surveyed<'_, M> {
    fn open(&self, process: u64) -> Result<&M::Op, Misfit> {
        self.online.open(process)
    }

    fn invoke(&mut self, process: u64, op: M::Op, line: usize, time_ns: Option<u64>) -> Result<(), Misfit> {
        let at = self.count(line, time_ns, false);
        self.times.add_process(process);
        self.coverage.invoke(self.model, &op, at);
        self.online.invoke(process, op, line, time_ns)
    }

    fn ok(
        &mut self,
        process: u64,
        ret: M::Ret,
        _index: Option<u64>,
        (line, time_ns): (usize, Option<u64>),
    ) -> Result<(), Misfit> {
        let at = self.count(line, time_ns, true);
        self.coverage.ok(self.model, self.online.open(process)?, &ret, at);
        self.online.ok(process, ret, line, time_ns).map(|_| ())
    }

    fn fail(&mut self, process: u64, _at: (usize, Option<u64>)) -> Result<(), Misfit> {
        self.online.fail(process)
    }

    fn info(&mut self, process: u64) -> Result<(), Misfit> {
        self.online.info(process)
    }

    /// The online checker does not use index hints.
    fn took_effect_at(&mut self, _process: u64, _index: u64) -> Result<(), Misfit> {
        Ok(())
    }

    /// Notes are only for the HTML timeline, which needs the complete history.
    fn note(&mut self, _line: usize, _content: serde_json::Value) {}
}

fn add_line<M: Wire>(
    model: &M,
    sink: &mut impl Sink<M>,
    parser: Parser<'_>,
    line: &Line,
) -> Result<(), Malformed> {
    // Nearly all lines are events, so try that first.
    let event = match parser(line) {
        Ok(event) => event,
        Err(no_event) => {
            sink.note(line.number, note(line, no_event)?);
            return Ok(());
        }
    };
    add(model, sink, &event, line.number).map_err(|problem| match problem {
        Problem::Field(error) => line.malformed(column_of(&line.text, error.field), error.message),
        Problem::Misfit(misfit) => line.malformed(column_of(&line.text, "process"), misfit.to_string()),
    })
}

/// Returns the note in a line that failed to parse as an event. The error is `no_event` unless the line is a misplaced header.
pub(super) fn note(line: &Line, no_event: Malformed) -> Result<serde_json::Value, Malformed> {
    let probe: Probe = parse(line)?;
    if probe.format.is_some() {
        return Err(line.malformed(column_of(&line.text, "format"), LATE_HEADER));
    }
    if probe.kind.is_some_and(|kind| kind == "note") { parse(line) } else { Err(no_event) }
}

enum Problem {
    Field(FieldError),
    Misfit(Misfit),
}

impl From<FieldError> for Problem {
    fn from(error: FieldError) -> Problem {
        Problem::Field(error)
    }
}

impl From<Misfit> for Problem {
    fn from(misfit: Misfit) -> Problem {
        Problem::Misfit(misfit)
    }
}

fn add<M: Wire>(model: &M, sink: &mut impl Sink<M>, event: &Event, line: usize) -> Result<(), Problem> {
    let process = event.process;
    if matches!(event.kind, EventType::Invoke | EventType::Fail) && event.index.is_some() {
        return Err(FieldError::new("index", "\"index\" is allowed only in ok and info events").into());
    }
    if matches!(event.kind, EventType::Invoke | EventType::Ok) && event.error.is_some() {
        return Err(FieldError::new("error", "\"error\" is allowed only in fail and info events").into());
    }
    match event.kind {
        EventType::Invoke => {
            let op = model.decode_op(event)?;
            sink.invoke(process, op, line, event.time)?;
        }
        EventType::Ok => {
            let op = sink.open(process)?;
            same_request(model, op, event)?;
            let ret = model.decode_ret(op, event)?;
            sink.ok(process, ret, event.index, (line, event.time))?;
        }
        EventType::Fail | EventType::Info => {
            same_request(model, sink.open(process)?, event)?;
            event.allow(&[])?;
            if let Some(index) = event.index {
                sink.took_effect_at(process, index)?;
            }
            match event.kind {
                EventType::Fail => sink.fail(process, (line, event.time))?,
                _ => sink.info(process)?,
            }
        }
    }
    Ok(())
}

/// Checks that a completion's `f` and `key`, if present, match the pending operation.
fn same_request<M: Wire>(model: &M, op: &M::Op, event: &Event) -> Result<(), FieldError> {
    if event.f.is_none() && event.key.is_none() {
        return Ok(());
    }
    let mut asked = Event::new(event.process, EventType::Invoke);
    model.encode_op(op, &mut asked);
    if event.f.is_some() && event.f != asked.f {
        let name = asked.f.unwrap_or_default();
        return Err(FieldError::new(
            "f",
            format!("the pending operation of process {} is {name:?}", event.process),
        ));
    }
    if event.key.is_some() && event.key != asked.key {
        let key = asked.key.map_or_else(|| "without a key".to_owned(), |key| format!("on key {key}"));
        return Err(FieldError::new(
            "key",
            format!("the pending operation of process {} is {key}", event.process),
        ));
    }
    Ok(())
}

/// Returns the column of a field name. Quotes inside strings are escaped, so only a field name can match.
pub(super) fn column_of(text: &str, field: &str) -> usize {
    let name = format!("\"{field}\"");
    text.match_indices(&name)
        .find(|(at, _)| text[at + name.len()..].trim_start().starts_with(':'))
        .map_or(1, |(at, _)| at + 1)
}

/// Writes a history as JSON Lines. Reading it back gives the same history, apart from line numbers.
pub fn write_jsonl<M: Wire>(
    model: &M,
    kind: ModelKind,
    history: &History<M::Op, M::Ret>,
    out: &mut impl Write,
) -> io::Result<()> {
    write_header(kind, "", out)?;
    write_events(model, history, out)
}

/// Writes the header. `more` holds additional fields, each with a leading comma.
pub(crate) fn write_header(kind: ModelKind, more: &str, out: &mut impl Write) -> io::Result<()> {
    let name = kind.name();
    writeln!(out, "{{\"format\":\"{FORMAT_NAME}\",\"version\":{FORMAT_VERSION},\"model\":\"{name}\"{more}}}")
}

/// An operation to write, either executed or failed.
enum Request<'a, M: Model> {
    Executed(&'a Operation<M::Op, M::Ret>),
    Failed(&'a Failed<M::Op>),
}

impl<'a, M: Model> Request<'a, M> {
    /// Returns the process, the request and the position of the invocation.
    fn asked(&self) -> (u64, &'a M::Op, Position) {
        match self {
            Request::Executed(operation) => (operation.process, &operation.op, operation.invoked),
            Request::Failed(failed) => (failed.process, &failed.op, failed.invoked),
        }
    }
}

/// Writes all events and notes, without the header.
pub(crate) fn write_events<M: Wire>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    out: &mut impl Write,
) -> io::Result<()> {
    write_events_with(model, history, &serde_json::to_string, out)
}

/// Like [`write_events`], with `text` to serialize an event.
pub(crate) fn write_events_with<M: Wire>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    text: &dyn Fn(&Event) -> serde_json::Result<String>,
    out: &mut impl Write,
) -> io::Result<()> {
    // Lines are sorted by event number. Within one event, `info` lines for earlier operations come first, then notes,
    // then the event itself.
    let [closes, notes, happens] = [0, 1, 2];
    let mut lines: Vec<(usize, u8, String)> =
        history.notes.iter().map(|note| (note.event, notes, note.content.to_string())).collect();
    // Each process's operation with unknown outcome, and its log index if known. An `info` line is written only if the
    // process continues or the index must be recorded.
    let mut left_open: BTreeMap<u64, Option<u64>> = BTreeMap::new();
    let info =
        |process, index| serde_json::to_string(&Event { index, ..Event::new(process, EventType::Info) });
    let executed = history.operations.iter().map(Request::<M>::Executed);
    let mut requests: Vec<_> = executed.chain(history.failed.iter().map(Request::Failed)).collect();
    by_rank(&mut requests, |request| [request.asked().2.event, 0]);
    for request in requests {
        let (process, op, invoked) = request.asked();
        if let Some(index) = left_open.remove(&process) {
            lines.push((invoked.event, closes, info(process, index)?));
        }
        let mut invoke = Event::new(process, EventType::Invoke);
        model.encode_op(op, &mut invoke);
        invoke.time = invoked.time_ns.get();
        lines.push((invoked.event, happens, text(&invoke)?));
        let mut end = Event { f: invoke.f, ..Event::new(process, EventType::Fail) };
        let returned = match request {
            Request::Failed(failed) => failed.returned,
            Request::Executed(operation) => {
                let Outcome::Ok { ret, returned } = &operation.outcome else {
                    left_open.insert(process, operation.index.get());
                    continue;
                };
                (end.kind, end.index) = (EventType::Ok, operation.index.get());
                model.encode_ret(ret, &mut end);
                *returned
            }
        };
        end.time = returned.time_ns.get();
        lines.push((returned.event, happens, text(&end)?));
    }
    for (process, index) in left_open.into_iter().filter(|(_, index)| index.is_some()) {
        lines.push((usize::MAX, closes, info(process, index)?));
    }
    by_rank(&mut lines, |(event, order, _)| [*event, usize::from(*order)]);
    lines.iter().try_for_each(|(_, _, line)| writeln!(out, "{line}"))
}
