//! Building blocks for parsing JSON in bounded memory while tracking the position in the input.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, Read};

use bytesize::ByteSize;
use serde::de::{
    Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor,
};

/// The byte order mark in UTF-8.
const BOM: &[u8] = "\u{feff}".as_bytes();

/// The position of the parser, shared between the reader that advances it and the visitors that report it.
#[derive(Default)]
pub(super) struct Position {
    newlines: Cell<u64>,
    column: Cell<u64>,
    is_at_line_end: Cell<bool>,
    record_bytes: Cell<u64>,
}

impl Position {
    /// The line of the last byte that was read, counted from 1.
    pub(super) fn line(&self) -> u64 {
        self.newlines.get() + 1
    }

    pub(super) fn column(&self) -> u64 {
        self.column.get()
    }

    /// Restarts the count for the size limit.
    pub(super) fn start_record(&self) {
        self.record_bytes.set(0);
    }
}

/// Hands out one byte at a time, so that the position is exact, and fails when a record exceeds the size limit.
pub(super) struct Tracked<'a, R> {
    input: R,
    position: &'a Position,
    record_bytes_max: u64,
    /// The last byte read and the length of the line before it, if that byte started a line.
    line_start: Option<(u8, u64)>,
    unread: Option<u8>,
}

impl<'a, R: BufRead> Tracked<'a, R> {
    pub(super) fn new(input: R, position: &'a Position, record_bytes_max: u64) -> Self {
        Self { input, position, record_bytes_max, line_start: None, unread: None }
    }

    /// Puts back the last byte if it started a line. After an error at the end of a line, the JSON parser has already
    /// looked ahead at the first byte of the next record.
    pub(super) fn unread_line_start(&mut self) {
        let Some((byte, column)) = self.line_start.take() else { return };
        self.unread = Some(byte);
        self.position.newlines.set(self.position.newlines.get() - 1);
        self.position.column.set(column);
        self.position.is_at_line_end.set(true);
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        if self.unread.is_some() {
            return Ok(self.unread);
        }
        Ok(self.input.fill_buf()?.first().copied())
    }

    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        let Some(byte) = self.peek()? else { return Ok(None) };
        if self.unread.take().is_none() {
            self.input.consume(1);
        }
        self.line_start = None;
        let Position { newlines, column, is_at_line_end, record_bytes } = self.position;
        if is_at_line_end.replace(byte == b'\n') {
            newlines.set(newlines.get() + 1);
            self.line_start = Some((byte, column.replace(0)));
        }
        column.set(column.get() + 1);
        record_bytes.set(record_bytes.get() + 1);
        if record_bytes.get() > self.record_bytes_max {
            let limit = ByteSize(self.record_bytes_max);
            return Err(io::Error::other(format!(
                "the record exceeds the limit of {limit}; shorten or remove it"
            )));
        }
        Ok(Some(byte))
    }

    /// Skips whitespace and the byte order marks between concatenated files. Returns the first byte of the
    /// next value and its line, or `None` at the end of the input.
    pub(super) fn next_value(&mut self) -> io::Result<Option<(u8, u64)>> {
        loop {
            match self.peek()? {
                Some(b' ' | b'\t' | b'\r' | b'\n') => drop(self.next_byte()?),
                Some(0xef) => {
                    for expected in BOM {
                        if self.next_byte()? != Some(*expected) {
                            return Err(io::Error::other("expected a JSON object or array"));
                        }
                    }
                }
                byte => {
                    let line = self.position.line() + u64::from(self.position.is_at_line_end.get());
                    return Ok(byte.map(|byte| (byte, line)));
                }
            }
        }
    }

    /// Parses the next line in one piece if it is already buffered, which is faster than reading single bytes.
    /// If that is not possible or the line is not a `T`, consumes nothing and returns `None`.
    pub(super) fn parse_line<T: DeserializeOwned>(&mut self) -> Option<T> {
        // Inside a line that holds many records, each of them would search for the same line end.
        if self.unread.is_some() || !self.position.is_at_line_end.get() {
            return None;
        }
        let buffered = self.input.fill_buf().ok()?;
        let length =
            memchr::memchr(b'\n', buffered).filter(|length| (*length as u64) < self.record_bytes_max)?;
        let parsed = serde_json::from_slice(&buffered[..length]).ok()?;
        // The first byte advances the line number.
        self.next_byte().ok()?;
        self.input.consume(length - 1);
        self.position.column.set(self.position.column.get() + length as u64 - 1);
        self.line_start = None;
        Some(parsed)
    }

    /// Skips to the next line that starts with an object, to continue after a syntax error.
    pub(super) fn skip_to_next_object(&mut self) -> io::Result<()> {
        while self.peek()?.is_some_and(|byte| byte != b'{' || !self.position.is_at_line_end.get()) {
            self.next_byte()?;
        }
        Ok(())
    }
}

impl<R: BufRead> Read for Tracked<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(first) = buffer.first_mut() else { return Ok(0) };
        let Some(byte) = self.next_byte()? else { return Ok(0) };
        *first = byte;
        Ok(1)
    }
}

/// A JSON value without the contents of collections, which import never needs and which can be very large.
#[derive(Debug, PartialEq)]
pub(super) enum Field {
    Null,
    Bool(bool),
    Integer(i128),
    /// A number whose original digits may have been lost in parsing.
    Float(f64),
    Text(String),
    /// An object with exactly one field, whose value is a string.
    Tagged(String, String),
    Object,
    Array,
}

impl<'de> Deserialize<'de> for Field {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        FieldSeed(None).deserialize(value)
    }
}

/// Parses a [`Field`]. If it has a position, the size limit applies to each element of a collection separately.
#[derive(Clone, Copy)]
pub(super) struct FieldSeed<'a>(pub Option<&'a Position>);

impl FieldSeed<'_> {
    fn start_element(self) {
        if let Some(position) = self.0 {
            position.start_record();
        }
    }
}

impl<'de> DeserializeSeed<'de> for FieldSeed<'_> {
    type Value = Field;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<Field, D::Error> {
        value.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldSeed<'_> {
    type Value = Field;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Field, E> {
        Ok(Field::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Field, E> {
        Ok(Field::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Field, E> {
        Ok(Field::Integer(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Field, E> {
        Ok(Field::Integer(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Field, E> {
        Ok(Field::Float(value))
    }

    fn visit_str<E>(self, text: &str) -> Result<Field, E> {
        Ok(Field::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Field, A::Error> {
        while elements.next_element::<IgnoredAny>()?.is_some() {
            self.start_element();
        }
        Ok(Field::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Field, A::Error> {
        let Some(name) = fields.next_key::<String>()? else { return Ok(Field::Object) };
        let mut field = match fields.next_value_seed(self)? {
            Field::Text(text) => Field::Tagged(name, text),
            _ => Field::Object,
        };
        while fields.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            self.start_element();
            field = Field::Object;
        }
        Ok(field)
    }
}
