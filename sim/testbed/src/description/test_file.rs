//! Reads and writes the description of a test of programs as TOML.

use std::io::{self, Read};
use std::path::Path;

use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table, Value};

use super::programs::{Hosts, Invalid, ProgramTest};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads UTF-8, or UTF-16 with a byte order mark. Lines then end with a line feed, as the programs' own files need.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("the file exceeds the limit of 1 MiB; name large files under `copy`"));
    }
    Ok(eraft_testbed_core::text::decode(&bytes)?.replace("\r\n", "\n"))
}

/// An error in a file.
pub(crate) struct Mistake {
    offset: usize,
    message: String,
}

impl Mistake {
    /// Finds the value that an error names, or else the closest table around it.
    pub fn locate(Invalid { place, message }: Invalid, text: &str) -> Self {
        let (top, mut offset) = (DeTable::parse(text).map(|it| DeValue::Table(it.into_inner())), 0);
        place.0.iter().fold(top.as_ref().ok(), |value, step| {
            let value = value?.get(step.as_str()).or_else(|| value?.get(step.parse::<usize>().ok()?))?;
            offset = value.span().start;
            Some(value.get_ref())
        });
        Self { offset, message }
    }

    pub fn describe(&self, path: &str, text: &str) -> String {
        let before = String::from_utf8_lossy(&text.as_bytes()[..self.offset.min(text.len())]);
        let (line, column) =
            (before.split('\n').count(), before.chars().rev().take_while(|it| *it != '\n').count());
        format!("{path}:{line}:{}: {}", column + 1, self.message.trim_end())
    }
}

pub(crate) fn parse(text: &str) -> Result<ProgramTest, Mistake> {
    toml::from_str(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let start = text.get(..offset).and_then(|before| before.rfind('\n')).map_or(0, |end| end + 1);
        let line = text[start..].lines().next().unwrap_or_default();
        let is_in_table = || text[..start].lines().any(|line| line.trim_start().starts_with('['));
        let is_setting = || {
            text.get(start..offset).is_some_and(|it| it.trim().is_empty())
                && line.contains('=')
                && toml::from_str::<ProgramTest>(line).is_ok()
        };
        let message = match error.message() {
            _ if line.contains('\u{a0}') => "this line has a non-breaking space; replace it with a plain one",
            _ if line.contains('\0') => {
                "this line has a NUL byte, as in UTF-16 without a byte order mark; save the file as UTF-8"
            }
            _ if is_in_table() && is_setting() => {
                "this is a setting of the whole test; move it above the first [[hosts]]"
            }
            message => message,
        };
        Mistake { offset, message: message.to_owned() }
    })
}

/// A value as it is written, for the reader of Compose files.
pub(crate) struct Outline {
    pub line: usize,
    pub column: usize,
    pub shape: Shape,
}

pub(crate) enum Shape {
    Scalar(String),
    List(Vec<Outline>),
    Table(Vec<(String, Outline)>),
}

impl Outline {
    /// The outline of a file that [`parse`] accepts.
    pub fn new(text: &str) -> Self {
        let starts: Vec<usize> =
            [0].into_iter().chain(text.match_indices('\n').map(|(end, _)| end + 1)).collect();
        Self::of(
            &DeValue::Table(DeTable::parse(text).map(|it| it.into_inner()).unwrap_or_default()),
            0,
            &starts,
        )
    }

    /// `starts` has the offset of each line.
    fn of(value: &DeValue<'_>, offset: usize, starts: &[usize]) -> Self {
        let child = |it: &Spanned<DeValue<'_>>| Self::of(it.get_ref(), it.span().start, starts);
        let shape = match value {
            DeValue::Array(items) => Shape::List(items.iter().map(child).collect()),
            DeValue::Table(table) => {
                Shape::Table(table.iter().map(|(key, it)| (key.get_ref().to_string(), child(it))).collect())
            }
            DeValue::Integer(it) => {
                Shape::Scalar(i64::from_str_radix(it.as_str(), it.radix()).unwrap_or(i64::MAX).to_string())
            }
            DeValue::Boolean(it) => Shape::Scalar(it.to_string()),
            DeValue::Datetime(it) => Shape::Scalar(it.to_string()),
            other => Shape::Scalar(other.as_str().unwrap_or_default().to_owned()),
        };
        let line = starts.partition_point(|start| *start <= offset);
        Self { line, column: offset - starts[line - 1] + 1, shape }
    }
}

/// The text of a file with the keys that do not have their default.
pub(crate) fn write(test: &ProgramTest) -> Result<String, toml::ser::Error> {
    let (mut top, of_hosts) = (Table::try_from(test)?, Table::try_from(Hosts::default())?);
    let trim =
        |table: &mut Table, defaults: &Table| table.retain(|key, value| defaults.get(key) != Some(value));
    trim(&mut top, &Table::try_from(ProgramTest::default())?);
    for (_, value) in &mut top {
        let values = if let Value::Array(all) = value { all } else { std::slice::from_mut(value) };
        values.iter_mut().filter_map(Value::as_table_mut).for_each(|table| trim(table, &of_hosts));
    }
    toml::to_string(&top)
}
