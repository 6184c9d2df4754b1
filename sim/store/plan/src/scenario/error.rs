//! The errors of a scenario. While it is read, an error knows only the path of its key; the position is looked up at the end.

use std::fmt;
use std::ops::Range;

use eraft_base::untrusted::{self, excerpt};
use serde::de::{Expected, Unexpected};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::hint::{nearest_or_all, plain, suggestion};
use super::setting::{FRACTIONAL, Numeric};

/// An error in a scenario, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScenarioError {
    /// The file name as the user gave it.
    pub file: String,
    /// The 1-based line number.
    pub line: usize,
    /// The 1-based column, in characters.
    pub column: usize,
    /// The dotted key path, such as `cluster.nodes`. Empty if the error concerns the whole file.
    pub key: String,
    /// A description of the problem and its fix.
    pub message: String,
}

impl ScenarioError {
    /// Creates an error at `span` of `text`. Input that the key or the message quotes is escaped and shortened.
    pub(super) fn new(file: &str, text: &str, span: Range<usize>, key: &str, message: &str) -> Self {
        let before = text.get(..span.start).unwrap_or(text);
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        Self {
            file: file.to_owned(),
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            key: excerpt(key),
            message: untrusted::message(message),
        }
    }
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: ", self.file, self.line, self.column)?;
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for ScenarioError {}

/// A step from a table or a list to one of its values.
#[derive(Clone, Debug)]
pub(super) enum Segment {
    Key(String),
    Index(usize),
}

impl From<&str> for Segment {
    fn from(key: &str) -> Self {
        Self::Key(key.to_owned())
    }
}

impl From<usize> for Segment {
    fn from(index: usize) -> Self {
        Self::Index(index)
    }
}

#[derive(Debug)]
enum Problem {
    Message(String),
    /// The value has the wrong type. It should be this.
    Expected(String),
    ExpectedNumber(Numeric),
    /// The table can have only these keys.
    UnknownKey(Vec<String>),
}

/// An error in a scenario, with the path of its key.
#[derive(Debug)]
pub(super) struct Invalid {
    path: Vec<Segment>,
    problem: Problem,
}

impl Invalid {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self { path: Vec::new(), problem: Problem::Message(message.into()) }
    }

    /// An error at a path of keys, such as `cluster.nodes`.
    pub(super) fn at(path: &[&str], message: impl Into<String>) -> Self {
        Self { path: path.iter().map(|key| (*key).into()).collect(), ..Self::new(message) }
    }

    pub(super) fn expected(what: impl fmt::Display) -> Self {
        Self { path: Vec::new(), problem: Problem::Expected(what.to_string()) }
    }

    pub(super) fn expected_number(numeric: Numeric) -> Self {
        Self { path: Vec::new(), problem: Problem::ExpectedNumber(numeric) }
    }

    /// States that the value is a `numeric`, if the error is about the value's own type. Serde passes on only a description.
    pub(super) fn of_number(self, numeric: Numeric) -> Self {
        match self.problem {
            Problem::Expected(_) if self.path.is_empty() => Self::expected_number(numeric),
            _ => self,
        }
    }

    pub(super) fn unknown_key(key: &str, known: &[&str]) -> Self {
        let known = known.iter().map(ToString::to_string).collect();
        Self { path: vec![key.into()], problem: Problem::UnknownKey(known) }
    }

    /// The same error, as seen from the table or list that has the wrong value at `segment`.
    pub(super) fn within(mut self, segment: impl Into<Segment>) -> Self {
        self.path.insert(0, segment.into());
        self
    }

    /// Finds the position in `text`. A missing key has that of its table.
    pub(super) fn locate(self, file: &str, text: &str) -> ScenarioError {
        let root =
            DeTable::parse(text).map(|table| Spanned::new(table.span(), DeValue::Table(table.into_inner())));
        let mut found = root.as_ref().ok();
        let mut key_span = 0..0;
        for segment in &self.path {
            let next = found.and_then(|parent| match (parent.get_ref(), segment) {
                (DeValue::Table(table), Segment::Key(key)) => {
                    table.get_key_value(key.as_str()).map(|(key, value)| (key.span(), value))
                }
                (DeValue::Array(list), Segment::Index(index)) => {
                    list.get(*index).map(|item| (item.span(), item))
                }
                _ => None,
            });
            let Some((span, value)) = next else { break };
            key_span = span;
            found = Some(value);
        }
        let key = dotted(&self.path);
        let value = found.map(Spanned::get_ref);
        let value_span = found.map_or(0..0, Spanned::span);
        let (span, message) = match &self.problem {
            Problem::Message(message) => (value_span, message.clone()),
            Problem::Expected(expected) => {
                (value_span, format!("expected {expected}, found {}", found_instead(value)))
            }
            Problem::ExpectedNumber(numeric) => (value_span, wrong_number(&key, *numeric, value)),
            Problem::UnknownKey(known) => (key_span, unknown_key(&self.path, known, value)),
        };
        ScenarioError::new(file, text, span, &key, &message)
    }
}

/// Writes a path such as `faults[0].target`. The position already shows which item of a list is meant.
fn dotted(path: &[Segment]) -> String {
    let keys = path.iter().rposition(|segment| matches!(segment, Segment::Key(_))).map_or(0, |last| last + 1);
    let written = path[..keys].iter().enumerate().map(|(depth, segment)| match segment {
        Segment::Key(key) if depth == 0 => key.clone(),
        Segment::Key(key) => format!(".{key}"),
        Segment::Index(index) => format!("[{index}]"),
    });
    written.collect()
}

fn found_instead(value: Option<&DeValue<'_>>) -> String {
    match value {
        Some(DeValue::String(text)) => format!("the text \"{}\"", excerpt(text)),
        Some(DeValue::Integer(number)) => format!("the number {}", excerpt(number.as_str())),
        Some(DeValue::Float(number)) => format!("the number {}", excerpt(number.as_str())),
        Some(DeValue::Boolean(flag)) => flag.to_string(),
        Some(DeValue::Datetime(_)) => "a date".to_owned(),
        Some(DeValue::Array(_)) => "a list".to_owned(),
        Some(DeValue::Table(_)) | None => "a table".to_owned(),
    }
}

/// Describes a `value` that is not a `numeric`, and how to write it as one.
fn wrong_number(key: &str, numeric: Numeric, value: Option<&DeValue<'_>>) -> String {
    let may_be_fraction = FRACTIONAL.contains(&key);
    let is_whole = numeric.is_whole() && !may_be_fraction;
    let mut instead = value
        .and_then(DeValue::as_str)
        .and_then(|text| plain(key, text, is_whole))
        .map_or_else(String::new, |it| format!(": write {it}"));
    if key == "cluster.election_timeout_ms" && instead.contains('[') {
        instead += " to sample the shortest timeout of each run, or set both ends with election_timeout_ms and election_timeout_max_ms";
    }
    let expected = match numeric {
        Numeric::WholeSetting if may_be_fraction => {
            format!("milliseconds without a unit, {} of whole numbers", Numeric::FORMS)
        }
        _ => numeric.to_string(),
    };
    format!("expected {expected}, found {}{instead}", found_instead(value))
}

/// Names the key at the end of `path`, and what was probably meant.
fn unknown_key(path: &[Segment], known: &[String], value: Option<&DeValue<'_>>) -> String {
    let Some((Segment::Key(name), table)) = path.split_last() else { unreachable!("a key is in a table") };
    // Keys of faults and steps are unrelated to settings of the same name.
    let homes = if table.len() <= 1 { super::schema::tables_with(name) } else { Vec::new() };
    // TOML parses `[random_faults.net.loss]` as a table `loss` inside a table `net`.
    let is_unquoted = |known: &&String| {
        let inner = known.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix('.'));
        inner.zip(value.and_then(DeValue::as_table)).is_some_and(|(inner, table)| table.contains_key(inner))
    };
    let near = suggestion(name, known.iter().map(String::as_str));
    let hint = if !homes.is_empty() {
        format!("; it is a key of [{}]", homes.join("] and ["))
    } else if let Some(meant) = known.iter().find(is_unquoted) {
        format!("; a name with a dot stands in quotes: {}.\"{meant}\"", dotted(table))
    } else if near.is_empty() {
        format!("; known here: {}", known.join(", "))
    } else {
        near
    };
    format!("unknown key `{}`{hint}", excerpt(name))
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.problem {
            Problem::Message(message) => write!(f, "{}: {message}", dotted(&self.path)),
            Problem::Expected(expected) => write!(f, "{}: expected {expected}", dotted(&self.path)),
            Problem::ExpectedNumber(numeric) => write!(f, "{}: expected {numeric}", dotted(&self.path)),
            Problem::UnknownKey(_) => write!(f, "{}: unknown key", dotted(&self.path)),
        }
    }
}

impl std::error::Error for Invalid {}

impl serde::de::Error for Invalid {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(message.to_string())
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::expected(expected)
    }

    fn unknown_field(key: &str, known: &'static [&'static str]) -> Self {
        Self::unknown_key(key, known)
    }

    fn unknown_variant(text: &str, known: &'static [&'static str]) -> Self {
        Self::new(format!("unknown value `{}`{}", excerpt(text), nearest_or_all(text, known)))
    }
}
