//! Parses the overall structure of each input format. Parsing is streamed, so a file may be larger than memory.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{BufRead, BufReader, Read};

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Unexpected, Visitor};

use super::json::{Field, FieldSeed, Position, Tracked};
use super::records::{self, Fields, Record};
use super::{Escape, Format, input, strings};
use crate::text::{on_a_line, shown};

/// The maximum number of fields in a record.
const FIELDS_MAX: usize = 256;
/// The maximum number of distinct ignored fields that are reported.
const IGNORED_MAX: usize = 10;
/// An etcd dump that starts with this many keys without values is assumed to have no values at all.
const VALUELESS_MAX: usize = 100_000;
/// The maximum length of a message from the JSON parser, which may quote the input.
const EXCERPT_CHARS: usize = 200;

/// The size of the read buffer. A line that crosses its end is parsed more slowly.
const BUFFER_BYTES: usize = 1 << 20;

/// The hint for input that has the wrong structure.
const CHECK_FROM: &str = "check that --from matches the tool that wrote the file";

pub(super) struct Options {
    pub form: Format,
    pub escape: Option<Escape>,
    pub allow_empty: bool,
    pub allow_partial: bool,
    /// Whether to continue after an invalid record, in order to find further errors.
    pub keep_going: bool,
    pub record_bytes_max: u64,
    /// The name of the input in suggested commands.
    pub file: String,
}

#[derive(Debug, PartialEq)]
pub(super) enum Event {
    Record(Record),
    /// An error in the input. The message is safe to print.
    Invalid(String),
    /// The quoted name of an unknown field, when it first occurs.
    IgnoredField(String),
}

/// Receives the events, and returns false to stop the parser.
type Sink<'a> = dyn FnMut(Event) -> bool + 'a;

/// Parses `input` and passes its records and errors to `sink`. Returns false if parsing stopped before the end.
pub(super) fn read(input: impl Read, options: &Options, sink: &mut Sink<'_>) -> bool {
    let input = match input::open(input, options.form, &options.file) {
        Ok(input) => BufReader::with_capacity(BUFFER_BYTES, input),
        Err(problem) => {
            sink(Event::Invalid(problem));
            return false;
        }
    };
    let position = &Position::default();
    let mut parser = Parser { options, position, sink, state: State::default() };
    parser.parse(Tracked::new(input, position, options.record_bytes_max)).is_ok()
}

/// A line as `eraft export` writes it.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct PlainRecord {
    key: Field,
    value: Field,
}

/// Parsing has stopped, and the reason has been reported.
struct Stopped;

struct Parser<'a, 'b> {
    options: &'a Options,
    position: &'a Position,
    sink: &'a mut Sink<'b>,
    state: State,
}

#[derive(Default)]
struct State {
    is_stopped: bool,
    /// The quoted key of the record being parsed, for syntax errors.
    key: Option<String>,
    ignored: BTreeSet<String>,
    /// The Redis database of the first record.
    database: Option<i128>,
    /// The number of database objects seen in the output of redis-rdb-tools.
    databases: i128,
    /// The Redis keys that a dump tool may have altered, which are accepted only with `--escape none`.
    ambiguous: BTreeSet<Vec<u8>>,
    /// The number of keys in the current etcd response.
    kvs: i128,
    /// The number of keys that the previous etcd response contained and that it announced, if it was partial.
    partial: Option<(i128, i128)>,
    /// The leading etcd records without values. They are held back until a value shows that the dump is not keys-only.
    valueless: Vec<Record>,
    has_values: bool,
    /// Whether the first line of `eraft data dump` has occurred.
    is_dump: bool,
}

impl Parser<'_, '_> {
    fn parse(&mut self, mut input: Tracked<'_, impl BufRead>) -> Result<(), Stopped> {
        let shape = match self.options.form {
            Format::Eraft | Format::Redis => Shape::Records,
            Format::Etcd => Shape::Response,
            Format::Rdbtools => Shape::Databases,
        };
        let mut is_empty = true;
        while let Some((first, line)) = input.next_value().map_err(|error| self.fatal(&error.to_string()))? {
            is_empty = false;
            self.position.start_record();
            if (self.options.form, first) == (Format::Eraft, b'{')
                && let Some(PlainRecord { key, value }) = input.parse_line()
            {
                self.record([("key".to_owned(), key), ("value".to_owned(), value)].into())?;
                continue;
            }
            let parsed =
                Node(self, shape).deserialize(&mut serde_json::Deserializer::from_reader(&mut input));
            let Err(error) = parsed else { continue };
            if self.state.is_stopped {
                return Err(Stopped);
            }
            if self.position.line() > line && !error.is_eof() {
                input.unread_line_start();
            }
            let is_single_record = shape == Shape::Records && first != b'[';
            let problem = self.describe(&error, is_single_record.then_some(line));
            if error.is_io() || !is_single_record {
                return Err(self.fatal(&problem));
            }
            self.invalid(&problem)?;
            input.skip_to_next_object().map_err(|error| self.fatal(&error.to_string()))?;
        }
        if is_empty && !self.options.allow_empty {
            let problem = "the input is empty; check the command that produced it, or add --allow-empty";
            self.emit(Event::Invalid(problem.to_owned()))?;
        }
        self.check_values()?;
        self.check_complete(None)
    }

    /// Describes an error of the JSON parser in the record that starts on `first_line`, if that is known.
    fn describe(&mut self, error: &serde_json::Error, first_line: Option<u64>) -> String {
        // The parser's own position is relative to the current top-level value.
        let text = error.to_string();
        let text = text
            .strip_suffix(&format!(" at line {} column {}", error.line(), error.column()))
            .unwrap_or(&text);
        let mut problem = self.state.key.take().map(|key| format!("key {key}: ")).unwrap_or_default();
        let excerpt: String = text.chars().take(EXCERPT_CHARS).collect();
        problem += &on_a_line(excerpt.as_bytes());
        if excerpt.len() < text.len() {
            problem.push('…');
        }
        if error.is_io() {
            return problem;
        }
        problem += &format!(" at column {}", self.position.column());
        if let Some(line) = first_line.filter(|line| *line != self.position.line()) {
            problem += &format!(", in the record that starts on line {line}");
        }
        let hint = match error.classify() {
            serde_json::error::Category::Eof => "the input is truncated",
            serde_json::error::Category::Data => CHECK_FROM,
            _ => "the input must be valid JSON in UTF-8 or UTF-16",
        };
        format!("{problem}; {hint}")
    }

    fn emit(&mut self, event: Event) -> Result<(), Stopped> {
        let is_last = matches!(event, Event::Invalid(_)) && !self.options.keep_going;
        self.state.is_stopped |= !(self.sink)(event) || is_last;
        if self.state.is_stopped { Err(Stopped) } else { Ok(()) }
    }

    /// Reports an error that affects only the current record.
    fn invalid(&mut self, problem: &str) -> Result<(), Stopped> {
        self.emit(Event::Invalid(format!("line {}: {problem}", self.position.line())))
    }

    /// Reports an error after which parsing cannot usefully continue.
    fn fatal(&mut self, problem: &str) -> Stopped {
        self.state.is_stopped = true;
        self.invalid(problem).err().unwrap_or(Stopped)
    }

    /// Checks and emits the record with these fields.
    fn record(&mut self, fields: Fields) -> Result<(), Stopped> {
        let Options { form, escape, .. } = *self.options;
        self.position.start_record();
        self.state.key = None;
        let is_dumped_key = records::is_dumped_key(&fields, form);
        if form == Format::Eraft && !is_dumped_key && self.skips_line_of_dump(&fields)? {
            return Ok(());
        }
        if let Some(problem) = records::foreign_field(&fields, form, &self.options.file) {
            return Err(self.fatal(&problem));
        }
        self.check_database(&fields)?;
        let unknown: Vec<String> = fields
            .keys()
            .filter(|name| !(records::is_known(name, form) || (is_dumped_key && records::is_of_dump(name))))
            .map(|name| shown(name.as_bytes()))
            .collect();
        let may_be_altered = escape == Some(Escape::None)
            && matches!(fields.get("key"), Some(Field::Text(key)) if strings::ambiguity(key, form).is_some());
        self.state.has_values |= fields.contains_key("value");
        let record = match records::convert(fields, form, escape, self.position.line()) {
            Ok(record) => record,
            Err(problem) => return self.invalid(&problem),
        };
        if record.value.is_ok() {
            if may_be_altered && !self.state.ambiguous.insert(record.key.clone()) {
                let key = shown(&record.key);
                return self.invalid(&format!(
                    "the key {key} occurs twice, so the dump tool has merged distinct binary keys; dump them with `rdb \
                     --command json --escape raw` from redis-rdb-tools"
                ));
            }
            for name in unknown {
                if self.state.ignored.len() < IGNORED_MAX && self.state.ignored.insert(name.clone()) {
                    self.emit(Event::IgnoredField(name))?;
                }
            }
        }
        if form == Format::Etcd && !self.state.has_values && !self.options.allow_partial {
            self.state.valueless.push(record);
            return if self.state.valueless.len() < VALUELESS_MAX { Ok(()) } else { self.check_values() };
        }
        for held in std::mem::take(&mut self.state.valueless) {
            self.emit(Event::Record(held))?;
        }
        self.emit(Event::Record(record))
    }

    /// Whether these fields are a line of `eraft data dump` that is not an application's key.
    fn skips_line_of_dump(&mut self, fields: &Fields) -> Result<bool, Stopped> {
        let Some(Field::Text(what)) = fields.get("what") else { return Ok(false) };
        if !fields.contains_key("key") {
            self.state.is_dump |= what == "node";
            return Ok(self.state.is_dump);
        }
        match what == "key" && fields.get("internal") == Some(&Field::Bool(true)) {
            false if self.state.is_dump => Err(self.fatal(
                "this dump does not mark internal records; run `eraft data dump` of this version on the same directory",
            )),
            is_internal => Ok(is_internal),
        }
    }

    /// Rejects keys from a second Redis database, which could overwrite keys of the same name from the first.
    fn check_database(&mut self, fields: &Fields) -> Result<(), Stopped> {
        let (database, problem) = match (self.options.form, fields.get("db")) {
            (Format::Rdbtools, _) => (self.state.databases, "select one with `rdb --db`"),
            (Format::Redis, None) => (0, "import one database at a time"),
            (Format::Redis, Some(Field::Integer(database))) => (*database, "import one database at a time"),
            (Format::Redis, Some(_)) => return Err(self.fatal("the field `db` must be an integer")),
            _ => return Ok(()),
        };
        if *self.state.database.get_or_insert(database) == database {
            return Ok(());
        }
        Err(self.fatal(&format!("the dump contains more than one database; {problem}")))
    }

    /// Rejects an etcd dump in which no key has a value.
    fn check_values(&mut self) -> Result<(), Stopped> {
        let Some(first) = self.state.valueless.first() else { return Ok(()) };
        Err(self.fatal(&format!(
            "the input has no values from key {} to its end; run etcdctl without --keys-only, or add \
             --allow-partial to import these keys with empty values",
            shown(&first.key)
        )))
    }

    /// Rejects a partial etcd response unless the next response, which announces `next_count` keys, is its next page.
    fn check_complete(&mut self, next_count: Option<i128>) -> Result<(), Stopped> {
        let Some((kvs, count)) = self.state.partial.take() else { return Ok(()) };
        // The next page starts either after the last key or with it.
        if self.options.allow_partial
            || next_count.is_some_and(|next| (0..=1).contains(&(next - (count - kvs))))
        {
            return Ok(());
        }
        let extent = if count > kvs {
            format!("{kvs} of {count} keys")
        } else {
            format!("{kvs} keys and \"more\":true")
        };
        self.invalid(&format!(
            "the etcd dump is partial: it has {extent}; run etcdctl without --limit and --count-only, or add \
             --allow-partial"
        ))
    }

    /// Parses a field value. Redis collections are discarded as they are read, so they may exceed the size limit.
    fn field<'de, A: MapAccess<'de>>(&self, map: &mut A) -> Result<Field, A::Error> {
        let is_redis = matches!(self.options.form, Format::Redis | Format::Rdbtools);
        map.next_value_seed(FieldSeed(is_redis.then_some(self.position)))
    }

    fn parse_record<'de, A: MapAccess<'de>>(&mut self, mut map: A) -> Result<(), A::Error> {
        let mut fields = Fields::new();
        let mut repeated = None;
        let mut bytes = 0;
        while let Some(name) = map.next_key::<String>()? {
            if ["header", "kvs"].contains(&&name[..])
                && !fields.contains_key("key")
                && self.options.form != Format::Etcd
            {
                let file = &self.options.file;
                let problem = format!("this is output of etcdctl; run: eraft import {file} --from etcd");
                return Err(abort(self.fatal(&problem)));
            }
            let field = self.field(&mut map)?;
            // Collections restart the reader's count, so the retained fields need their own.
            bytes += name.len()
                + match &field {
                    Field::Text(text) => text.len(),
                    Field::Tagged(tag, text) => tag.len() + text.len(),
                    _ => 0,
                };
            if fields.len() == FIELDS_MAX || bytes as u64 > self.options.record_bytes_max {
                let problem =
                    format!("the object is too large or has more than {FIELDS_MAX} fields; {CHECK_FROM}");
                return Err(abort(self.fatal(&problem)));
            }
            if let ("key", Field::Text(key)) = (&name[..], &field) {
                self.state.key = Some(shown(key.as_bytes()));
            }
            if fields.contains_key(&name) {
                repeated = Some(shown(name.as_bytes()));
            }
            fields.insert(name, field);
        }
        let Some(name) = repeated else { return self.record(fields).map_err(abort) };
        let key = self.state.key.take().map(|key| format!("key {key}: ")).unwrap_or_default();
        self.position.start_record();
        self.invalid(&format!("{key}the field {name} occurs twice; write one object per key")).map_err(abort)
    }

    fn parse_response<'de, A: MapAccess<'de>>(&mut self, mut map: A) -> Result<(), A::Error> {
        let (mut is_response, mut more, mut count) = (false, false, None);
        self.state.kvs = 0;
        while let Some(name) = map.next_key::<String>()? {
            is_response = ["header", "kvs", "more", "count"].contains(&&name[..]);
            if !is_response {
                break;
            }
            if name == "kvs" {
                map.next_value_seed(Node(self, Shape::Kvs))?;
                continue;
            }
            match (&name[..], self.field(&mut map)?) {
                ("more", field) => more = field == Field::Bool(true),
                ("count", Field::Integer(number)) => count = Some(number),
                // The HTTP gateway of etcd prints 64-bit integers as strings.
                ("count", Field::Text(number)) => count = number.parse::<i64>().ok().map(i128::from),
                _ => {}
            }
        }
        if !is_response {
            return Err(abort(
                self.fatal(&format!("this is not output of `etcdctl get -w json`; {CHECK_FROM}")),
            ));
        }
        let kvs = self.state.kvs;
        let count = count.unwrap_or(kvs);
        self.check_complete(Some(count).filter(|count| *count > 0)).map_err(abort)?;
        self.state.partial = (more || count > kvs).then_some((kvs, count));
        Ok(())
    }

    fn parse_database<'de, A: MapAccess<'de>>(&mut self, mut map: A) -> Result<(), A::Error> {
        self.state.databases += 1;
        while let Some(key) = map.next_key::<String>()? {
            self.state.key = Some(shown(key.as_bytes()));
            let fields = [("key".to_owned(), Field::Text(key)), ("value".to_owned(), self.field(&mut map)?)];
            self.record(fields.into()).map_err(abort)?;
        }
        Ok(())
    }
}

/// Unwinds the JSON parser. The message is never shown.
fn abort<E: de::Error>(_: Stopped) -> E {
    E::custom("stopped")
}

/// The JSON value that is expected next.
#[derive(Clone, Copy, PartialEq)]
enum Shape {
    /// A record or an array of records.
    Records,
    Record,
    /// An etcd range response.
    Response,
    /// The array of records in an etcd response.
    Kvs,
    /// The array of databases that redis-rdb-tools prints.
    Databases,
    /// An object with one field per key.
    Database,
}

/// Parses one value of the given shape.
struct Node<'p, 'a, 'b>(&'p mut Parser<'a, 'b>, Shape);

impl<'de> DeserializeSeed<'de> for Node<'_, '_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        value.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Node<'_, '_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.1 {
            Shape::Records | Shape::Record => "an object with a key and a value",
            Shape::Response => "an object with \"kvs\"",
            Shape::Kvs => "an array of keys and values",
            Shape::Databases => "an array with one object per database",
            Shape::Database => "an object with the keys of a database",
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        match self.1 {
            Shape::Records | Shape::Record => self.0.parse_record(map),
            Shape::Response => self.0.parse_response(map),
            Shape::Database => self.0.parse_database(map),
            Shape::Kvs | Shape::Databases => Err(de::Error::invalid_type(Unexpected::Other("object"), &self)),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let element = match self.1 {
            Shape::Records | Shape::Kvs => Shape::Record,
            Shape::Databases => Shape::Database,
            _ => return Err(de::Error::invalid_type(Unexpected::Other("array"), &self)),
        };
        while elements.next_element_seed(Node(self.0, element))?.is_some() {
            self.0.state.kvs += i128::from(self.1 == Shape::Kvs);
        }
        Ok(())
    }
}
