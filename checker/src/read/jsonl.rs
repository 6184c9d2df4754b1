//! The events of the JSON Lines format, read and written; [`super::header`] reads the first line. `docs/HISTORIES.md`
//! describes it all.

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

/// The name of the format in a header.
pub const FORMAT_NAME: &str = "eraft-history";

/// The version of the format.
pub const FORMAT_VERSION: u64 = 1;

/// Enough of a line to know what it is.
#[derive(Debug, Deserialize)]
pub(super) struct Probe {
    #[serde(default)]
    pub(super) format: Option<serde_json::Value>,
    #[serde(default)]
    pub(super) version: Option<serde_json::Value>,
    #[serde(default, rename = "type")]
    kind: Option<serde_json::Value>,
}

pub(super) fn parse<T: for<'de> Deserialize<'de>>(line: &Line) -> Result<T, Malformed> {
    // An array would do for the parser, as fields without names.
    if !line.text.trim_start().starts_with('{') {
        return Err(line.malformed(1, "expected a JSON object"));
    }
    serde_json::from_str(&line.text).map_err(|error| {
        // The parser's own words end with its position, in which the line is always 1.
        let message = error.to_string();
        let message = message.split(" at line 1 column").next().unwrap_or(&message);
        line.malformed(error.column(), message)
    })
}

/// Reads the events after the header.
pub(crate) fn read_events<M: Wire, R: BufRead>(
    model: &M,
    lines: &mut Lines<R>,
) -> Result<History<M::Op, M::Ret>, Malformed> {
    let mut builder = HistoryBuilder::new();
    while let Some(line) = lines.next()? {
        add_line(model, &mut builder, line)?;
    }
    Ok(builder.finish())
}

/// Follows the events after the header, up to the first violation.
///
/// Whenever nothing more is there to be read as yet, the events so far are checked; otherwise they are checked from
/// time to time, because each check costs as much as several events. So a violation in a history that is written line
/// by line is reported at the very return, and a file is read fast.
pub(crate) fn follow<M: Wire, R: Read>(
    model: M,
    lines: &mut Lines<BufReader<R>>,
    options: OnlineOptions,
) -> Result<Report, Malformed> {
    let mut online = Online::new(model.clone(), options);
    let mut end = Ok(());
    loop {
        if !lines.has_line() {
            online.probe_all();
        }
        if let Some(violation) = online.violation() {
            return Ok(violation.clone());
        }
        match lines.next().and_then(|line| line.map(|line| add_line(&model, &mut online, line)).transpose()) {
            Ok(Some(())) => {}
            Ok(None) => break,
            Err(malformed) => {
                end = Err(malformed);
                break;
            }
        }
    }
    // A violation before a broken line is one all the same.
    let report = online.report();
    if report.verdict == Verdict::Violation { Ok(report.clone()) } else { end.map(|()| report.clone()) }
}

/// What events are fed to.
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

impl<M: Model> Sink<M> for Online<M> {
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
        _index: Option<u64>,
        (line, time_ns): (usize, Option<u64>),
    ) -> Result<(), Misfit> {
        self.ok(process, ret, line, time_ns).map(|_| ())
    }

    fn fail(&mut self, process: u64, _at: (usize, Option<u64>)) -> Result<(), Misfit> {
        self.fail(process)
    }

    fn info(&mut self, process: u64) -> Result<(), Misfit> {
        self.info(process)
    }

    /// The order is searched as it goes on, without the hint.
    fn took_effect_at(&mut self, _process: u64, _index: u64) -> Result<(), Misfit> {
        Ok(())
    }

    /// There is no picture of a history that is not kept.
    fn note(&mut self, _line: usize, _content: serde_json::Value) {}
}

fn add_line<M: Wire>(model: &M, sink: &mut impl Sink<M>, line: &Line) -> Result<(), Malformed> {
    // Nearly all lines are events, so what else one may be is only asked if it is none.
    let added = match &plain::event(&line.text) {
        Some(event) => add(model, sink, event, line.number),
        None => match parse(line) {
            Ok(event) => add(model, sink, &event, line.number),
            Err(no_event) => return add_other(sink, line, no_event),
        },
    };
    added.map_err(|problem| match problem {
        Problem::Field(error) => line.malformed(column_of(&line.text, error.field), error.message),
        Problem::Misfit(misfit) => line.malformed(column_of(&line.text, "process"), misfit.to_string()),
    })
}

/// A line that is no event, for the reason `no_event`: an annotation, or a mistake.
fn add_other<M: Wire>(sink: &mut impl Sink<M>, line: &Line, no_event: Malformed) -> Result<(), Malformed> {
    let probe: Probe = parse(line)?;
    if probe.format.is_some() {
        return Err(
            line.malformed(column_of(&line.text, "format"), "a header is allowed only on the first line")
        );
    }
    if probe.kind.as_ref().is_some_and(|kind| kind == "note") {
        sink.note(line.number, parse(line)?);
        return Ok(());
    }
    Err(no_event)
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

/// A completion need not repeat the request, but must not name another one.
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

/// Where a field's name is in a line. A quote inside a string is escaped, so only a name is followed by a colon like this.
pub(super) fn column_of(text: &str, field: &str) -> usize {
    let name = format!("\"{field}\"");
    text.match_indices(&name)
        .find(|(at, _)| text[at + name.len()..].trim_start().starts_with(':'))
        .map_or(1, |(at, _)| at + 1)
}

/// Writes a history. It reads back as it was, with other line numbers.
pub fn write_jsonl<M: Wire>(
    model: &M,
    kind: ModelKind,
    history: &History<M::Op, M::Ret>,
    out: &mut impl Write,
) -> io::Result<()> {
    write_header(kind, "", out)?;
    write_events(model, history, out)
}

/// `more`: further fields, each behind a comma.
pub(crate) fn write_header(kind: ModelKind, more: &str, out: &mut impl Write) -> io::Result<()> {
    let name = kind.name();
    writeln!(out, "{{\"format\":\"{FORMAT_NAME}\",\"version\":{FORMAT_VERSION},\"model\":\"{name}\"{more}}}")
}

/// What a process asked.
enum Request<'a, M: Model> {
    Executed(&'a Operation<M::Op, M::Ret>),
    Failed(&'a Failed<M::Op>),
}

impl<'a, M: Model> Request<'a, M> {
    /// The process that asked, its request, and when.
    fn asked(&self) -> (u64, &'a M::Op, Position) {
        match self {
            Request::Executed(operation) => (operation.process, &operation.op, operation.invoked),
            Request::Failed(failed) => (failed.process, &failed.op, failed.invoked),
        }
    }
}

/// Everything but the header.
pub(crate) fn write_events<M: Wire>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    out: &mut impl Write,
) -> io::Result<()> {
    // Lines are sorted by event. For one event, lines that close an earlier operation come first, then the notes before
    // the event.
    let [closes, notes, happens] = [0, 1, 2];
    let mut lines: Vec<(usize, u8, String)> =
        history.notes.iter().map(|note| (note.event, notes, note.content.to_string())).collect();
    // Each process's operation of unknown outcome, with its log index if that is known. It gets an `info` line if the
    // process goes on, or to record the index.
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
        lines.push((invoked.event, happens, serde_json::to_string(&invoke)?));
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
        lines.push((returned.event, happens, serde_json::to_string(&end)?));
    }
    for (process, index) in left_open.into_iter().filter(|(_, index)| index.is_some()) {
        lines.push((usize::MAX, closes, info(process, index)?));
    }
    by_rank(&mut lines, |(event, order, _)| [*event, usize::from(*order)]);
    lines.iter().try_for_each(|(_, _, line)| writeln!(out, "{line}"))
}
