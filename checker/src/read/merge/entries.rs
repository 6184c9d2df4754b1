//! Splits a log into its entries, and finds the fields that order them. The usual readers interpret everything else.

use std::ops::Range;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::models::event::EventType;
use crate::read::edn::{Datum, Form, Reader};
use crate::read::jepsen_edn::each_entry;
use crate::read::jepsen_edn::entry::field;
use crate::read::lines::{Line, Malformed, offset};
use crate::read::{json, jsonl};
use crate::survey::{NANOSECOND, Time};

/// Larger times are rejected, so that sums and differences of times cannot overflow.
const NANOSECONDS_MAX: f64 = 1e27;

/// The syntax of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    Json,
    Edn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Header,
    /// A note, or an event of a process without a number, such as the nemesis.
    Note,
    Event(EventType),
}

/// One object or map of a log.
pub(super) struct Entry {
    pub(super) line: Line,
    pub(super) kind: Kind,
    /// The process number, and its position in the text.
    pub(super) process: Option<(u64, Range<usize>)>,
    pub(super) time: Option<Time>,
    /// The position of the index in the text.
    pub(super) index: Option<Range<usize>>,
}

/// The positions of the values of an entry's fields.
#[derive(Default)]
struct Fields {
    is_header: bool,
    kind: Option<Range<usize>>,
    process: Option<Range<usize>>,
    time: Option<Range<usize>>,
    index: Option<Range<usize>>,
}

/// Splits `text`, which starts at `line`.
pub(super) fn split(text: &str, line: usize, syntax: Syntax) -> Result<Vec<Entry>, Malformed> {
    let mut entries = Vec::new();
    match syntax {
        Syntax::Json => {
            for mut object in json::objects(text, line)? {
                // The native reader needs one object per line. In JSON, a line break is always white space.
                if object.text.contains('\n') {
                    object.text = object.text.replace('\n', " ");
                }
                let fields = json_fields(&object)?;
                entries.push(entry(object, fields)?);
            }
        }
        Syntax::Edn => each_entry(text, line, |reader| {
            let place = reader.place();
            let rest = reader.rest();
            let form = reader.form()?;
            let text = rest[..rest.len() - reader.rest().len()].to_owned();
            let line = Line { number: place.line, before: place.column - 1, text, ended: true };
            let fields = edn_fields(&form, &line)?;
            entries.push(entry(line, fields)?);
            Ok(())
        })?,
    }
    Ok(entries)
}

fn json_fields(object: &Line) -> Result<Fields, Malformed> {
    #[derive(Deserialize)]
    struct Raw<'a> {
        #[serde(borrow)]
        format: Option<&'a RawValue>,
        #[serde(borrow, rename = "type")]
        kind: Option<&'a RawValue>,
        #[serde(borrow)]
        process: Option<&'a RawValue>,
        #[serde(borrow)]
        time: Option<&'a RawValue>,
        #[serde(borrow)]
        index: Option<&'a RawValue>,
    }
    let raw: Raw<'_> = jsonl::parse(object)?;
    let position = |value: &RawValue| {
        let start = offset(&object.text, value.get());
        start..start + value.get().len()
    };
    Ok(Fields {
        is_header: raw.format.is_some() && raw.kind.is_none(),
        kind: raw.kind.map(position),
        process: raw.process.map(position),
        time: raw.time.map(position),
        index: raw.index.map(position),
    })
}

fn edn_fields(form: &Form, line: &Line) -> Result<Fields, Malformed> {
    let untagged = match &form.datum {
        Datum::Tagged(_, inner) => &inner.datum,
        datum => datum,
    };
    let Datum::Map(fields) = untagged else {
        return Err(form
            .place
            .malformed("expected a map with a :time; other entries cannot be ordered by time"));
    };
    let position = |name: &str| -> Result<Option<Range<usize>>, Malformed> {
        let Some(value) = field(fields, name)?.filter(|value| value.datum != Datum::Nil) else {
            return Ok(None);
        };
        let start = match value.place.line - line.number {
            0 => value.place.column - 1 - line.before,
            earlier_lines => {
                let earlier = line.text.split_inclusive('\n').take(earlier_lines);
                earlier.map(str::len).sum::<usize>() + value.place.column - 1
            }
        };
        let mut reader = Reader::new(&line.text[start..], value.place.line);
        reader.form()?;
        Ok(Some(start..line.text.len() - reader.rest().len()))
    };
    Ok(Fields {
        is_header: false,
        kind: position("type")?,
        process: position("process")?,
        time: position("time")?,
        index: position("index")?,
    })
}

fn entry(line: Line, fields: Fields) -> Result<Entry, Malformed> {
    // A string or a keyword, without its punctuation.
    let word =
        |position: &Range<usize>| line.text[position.clone()].trim_matches('"').trim_start_matches(':');
    let mut kind = match fields.kind.as_ref().map(word) {
        None if fields.is_header => Kind::Header,
        Some("note") => Kind::Note,
        Some("invoke") => Kind::Event(EventType::Invoke),
        Some("ok") => Kind::Event(EventType::Ok),
        Some("fail") => Kind::Event(EventType::Fail),
        Some("info") => Kind::Event(EventType::Info),
        _ => return Err(line.malformed(1, "expected an event whose type is invoke, ok, fail or info")),
    };
    let mut process = None;
    if let (Kind::Event(_), Some(position)) = (kind, fields.process) {
        match process_number(&line.text[position.clone()]) {
            Some(number) => process = Some((number, position)),
            // The readers reject this entry unless it is a note.
            None => kind = Kind::Note,
        }
    }
    let time = fields.time.and_then(|position| time(&line.text[position]));
    Ok(Entry { line, kind, process, time, index: fields.index })
}

/// Parses the spellings of a process number that the readers accept: `3`, `3N`, `"3"` and `3.0`.
fn process_number(spelling: &str) -> Option<u64> {
    let number = spelling.trim_matches('"').trim_end_matches('N');
    number.parse().ok().or_else(|| number.parse::<f64>().ok()?.to_string().parse().ok())
}

/// Parses a number of nanoseconds. Handwritten histories use -1 for an unknown time.
fn time(spelling: &str) -> Option<Time> {
    let number = spelling.strip_suffix('N').unwrap_or(spelling);
    let approximate: f64 = number.parse().ok()?;
    if !approximate.is_finite() || approximate.abs() > NANOSECONDS_MAX || number == "-1" {
        return None;
    }
    // An integer of 19 digits, such as the nanoseconds since 1970, does not fit into an `f64`.
    Some(match number.parse::<Time>() {
        Ok(exact) => exact * NANOSECOND,
        Err(_) => approximate as Time * NANOSECOND + (approximate.fract() * NANOSECOND as f64) as Time,
    })
}
