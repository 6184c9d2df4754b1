//! Reads a scenario's TOML and tracks each value's position, so that errors give the file, line, column and key.
//!
//! A [`Section`] is opened with its allowed keys. It rejects any other key and suggests the closest match, so a typo
//! never silently selects a default.

use std::fmt;
use std::ops::{Range, RangeInclusive};

use eraft_base::untrusted::{self, excerpt};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::hint::{nearest_or_all, plain, suggestion};
use super::model::LATENCY_MS;
use super::setting::{Number, Setting, check_bounds};
use super::{TABLES, text};

/// The settings that are whole numbers in a plan, but may be fractions in a scenario.
const FRACTIONAL: [&str; 4] =
    ["network.latency_ms", "network.jitter_ms", "disk.latency_ms", "disk.jitter_ms"];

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

/// A file's name and text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Document<'t> {
    pub(super) file: &'t str,
    pub(super) text: &'t str,
}

impl Document<'_> {
    /// Creates an error at `span`. Input that the key or the message quotes is escaped and shortened.
    pub(super) fn error(&self, span: Range<usize>, key: &str, message: impl Into<String>) -> ScenarioError {
        let before = self.text.get(..span.start).unwrap_or(self.text);
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        ScenarioError {
            file: self.file.to_owned(),
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            key: excerpt(key),
            message: untrusted::message(&message.into()),
        }
    }

    /// Parses the text as TOML.
    pub(super) fn parse(&self) -> Result<Spanned<DeTable<'_>>, ScenarioError> {
        if self.text.len() > text::BYTES_MAX {
            return Err(self.error(
                0..0,
                "",
                untrusted::too_large("the scenario", text::BYTES_MAX).to_string(),
            ));
        }
        DeTable::parse(self.text).map_err(|error| {
            let span = error.span().unwrap_or(0..0);
            let message = error.message().replace('\n', "; ");
            let cause = text::lookalike(self.text, span.start).map(str::to_owned);
            let cause = cause.or_else(|| text::number(self.text, span.start));
            let cause = cause.map_or_else(String::new, |why| format!("; {why}"));
            self.error(span, "", format!("not TOML: {message}{cause}"))
        })
    }
}

/// One table of the file. A missing table is treated as empty, so every key has its default.
#[derive(Clone)]
pub(super) struct Section<'t> {
    source: Document<'t>,
    path: String,
    span: Range<usize>,
    table: Option<&'t DeTable<'t>>,
}

impl<'t> Section<'t> {
    /// Opens the root table, which may contain only `keys`.
    pub(super) fn root(
        source: Document<'t>,
        table: &'t Spanned<DeTable<'t>>,
        keys: &[&str],
    ) -> Result<Self, ScenarioError> {
        Self::unchecked_root(source, table).refuse_unknown(keys)
    }

    /// Opens the root table without checking its keys.
    pub(super) fn unchecked_root(source: Document<'t>, table: &'t Spanned<DeTable<'t>>) -> Self {
        Self { source, path: String::new(), span: table.span(), table: Some(table.get_ref()) }
    }

    /// The keys in this table.
    pub(super) fn keys(&self) -> impl Iterator<Item = &'t str> + use<'t> {
        self.table.into_iter().flat_map(|table| table.keys()).map(|key| key.get_ref().as_ref())
    }

    /// Returns the dotted path of `key` in this section.
    fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    /// Returns the section, or an error if it has a key that is not in `keys`.
    pub(super) fn refuse_unknown(self, keys: &[&str]) -> Result<Self, ScenarioError> {
        let unknown = self
            .table
            .iter()
            .flat_map(|table| table.keys())
            .filter(|key| !keys.contains(&key.get_ref().as_ref()))
            .min_by_key(|key| key.span().start);
        let Some(key) = unknown else { return Ok(self) };
        let name = key.get_ref().as_ref();
        let mut hint = self.home(name).or_else(|| self.unquoted(name, keys)).unwrap_or_default();
        if hint.is_empty() {
            hint = suggestion(name, keys.iter().copied());
        }
        if hint.is_empty() {
            hint = format!("; known here: {}", keys.join(", "));
        }
        Err(self.source.error(
            key.span(),
            &self.path_of(name),
            format!("unknown key `{}`{hint}", excerpt(name)),
        ))
    }

    /// For a key in the wrong table, returns a hint that names the tables it belongs in.
    fn home(&self, name: &str) -> Option<String> {
        // Keys of faults and steps are unrelated to settings of the same name.
        if self.path.contains(['[', '.']) {
            return None;
        }
        let homes = TABLES.iter().filter(|(_, keys)| keys.contains(&name));
        let homes: Vec<String> = homes.map(|(table, _)| format!("[{table}]")).collect();
        (!homes.is_empty()).then(|| format!("; it is a key of {}", homes.join(" and ")))
    }

    /// Returns a hint for an unquoted dotted name. TOML parses `[random_faults.net.loss]` as a table `loss` inside a
    /// table `net`.
    fn unquoted(&self, name: &str, keys: &[&str]) -> Option<String> {
        let inner = self.value(name)?.get_ref().as_table()?;
        let is_meant = |known: &str| {
            known.split_once('.').is_some_and(|(first, rest)| first == name && inner.get(rest).is_some())
        };
        let meant = keys.iter().find(|known| is_meant(known))?;
        Some(format!("; a name with a dot stands in quotes: {}", self.path_of(&format!("\"{meant}\""))))
    }

    fn value(&self, key: &str) -> Option<&'t Spanned<DeValue<'t>>> {
        self.table.and_then(|table| table.get(key))
    }

    /// Whether `key` is present.
    pub(super) fn has(&self, key: &str) -> bool {
        self.value(key).is_some()
    }

    /// Creates an error at `key`, or at the section if the key is absent.
    pub(super) fn error(&self, key: &str, message: impl Into<String>) -> ScenarioError {
        let span = self.value(key).map_or(self.span.clone(), Spanned::span);
        self.source.error(span, &self.path_of(key), message)
    }

    fn wrong_type(&self, key: &str, value: &DeValue<'_>, expected: &str) -> ScenarioError {
        self.error(key, format!("expected {expected}, found {}", described(value)))
    }

    /// Opens the table `key`, which may contain only `keys`.
    pub(super) fn section(&self, key: &str, keys: &[&str]) -> Result<Self, ScenarioError> {
        self.open(key)?.refuse_unknown(keys)
    }

    /// Opens the table `key` without checking its keys.
    pub(super) fn open(&self, key: &str) -> Result<Self, ScenarioError> {
        let path = self.path_of(key);
        let Some(value) = self.value(key) else {
            return Ok(Self { source: self.source, path, span: self.span.clone(), table: None });
        };
        self.table_at(value, path)
    }

    fn table_at(&self, value: &'t Spanned<DeValue<'t>>, path: String) -> Result<Self, ScenarioError> {
        let Some(table) = value.get_ref().as_table() else {
            let message = format!("expected a table, found {}", described(value.get_ref()));
            return Err(self.source.error(value.span(), &path, message));
        };
        Ok(Self { source: self.source, path, span: value.span(), table: Some(table) })
    }

    /// Opens the tables `[[key]]` in order. Each may contain only `keys`.
    pub(super) fn sections(&self, key: &str, keys: &[&str]) -> Result<Vec<Self>, ScenarioError> {
        self.tables(key)?.into_iter().map(|section| section.refuse_unknown(keys)).collect()
    }

    /// Opens the tables `[[key]]` in order, without checking their keys.
    pub(super) fn tables(&self, key: &str) -> Result<Vec<Self>, ScenarioError> {
        let Some(value) = self.value(key) else { return Ok(Vec::new()) };
        let Some(array) = value.get_ref().as_array() else {
            let expected = format!("a list of tables, `[[{key}]]` above each or `{key} = [{{ … }}, …]`");
            return Err(self.wrong_type(key, value.get_ref(), &expected));
        };
        let path = self.path_of(key);
        let numbered = array.iter().enumerate();
        numbered.map(|(number, value)| self.table_at(value, format!("{path}[{number}]"))).collect()
    }

    /// Reads a number, a range `[low, high]` or `{ choices = […] }`.
    pub(super) fn setting<T: Number>(
        &self,
        key: &str,
        bounds: RangeInclusive<T>,
    ) -> Result<Option<Setting<T>>, ScenarioError> {
        let Some(value) = self.value(key) else { return Ok(None) };
        // The model has the exact value. The bounds of the oracles use the whole number above it.
        let may_be_fraction = FRACTIONAL.contains(&self.path_of(key).as_str());
        if may_be_fraction && let Some(ms) = self.fraction(key, LATENCY_MS)? {
            let whole =
                DeValue::parse(&ms.ceil().to_string()).ok().and_then(|whole| T::read(whole.get_ref()));
            return Ok(whole.map(Setting::Fixed));
        }
        let kind = if may_be_fraction { "milliseconds without a unit" } else { T::KIND };
        let whole = if may_be_fraction { " of whole numbers" } else { "" };
        let expected = format!("{kind}, a range [low, high] or {{ choices = [..] }}{whole}");
        let one = |value: &Spanned<DeValue<'_>>| self.number(key, value, &bounds, &expected);
        let setting = match value.get_ref() {
            DeValue::Array(items) if items.len() == 2 => {
                let (low, high) = (one(&items[0])?, one(&items[1])?);
                if low > high {
                    return Err(
                        self.error(key, format!("the range starts at {low} and ends below, at {high}"))
                    );
                }
                Setting::Range(low, high)
            }
            DeValue::Array(items) => {
                let message = format!(
                    "a range has two numbers, [low, high], not {}; several alternatives are {{ choices = [..] }}",
                    items.len()
                );
                return Err(self.error(key, message));
            }
            DeValue::Table(table) => {
                let inner = Self {
                    source: self.source,
                    path: self.path_of(key),
                    span: value.span(),
                    table: Some(table),
                }
                .refuse_unknown(&["choices"])?;
                Setting::Choices(inner.choices(&bounds)?)
            }
            _ => Setting::Fixed(one(value)?),
        };
        Ok(Some(setting))
    }

    /// Reads a single number.
    pub(super) fn single<T: Number>(
        &self,
        key: &str,
        bounds: RangeInclusive<T>,
    ) -> Result<Option<T>, ScenarioError> {
        self.value(key).map(|value| self.number(key, value, &bounds, T::KIND)).transpose()
    }

    /// Reads a number that is written with a decimal point. Returns `None` for any other value.
    pub(super) fn fraction(
        &self,
        key: &str,
        bounds: RangeInclusive<f64>,
    ) -> Result<Option<f64>, ScenarioError> {
        match self.value(key).map(Spanned::get_ref) {
            Some(DeValue::Float(_)) => self.single(key, bounds),
            _ => Ok(None),
        }
    }

    fn choices<T: Number>(&self, bounds: &RangeInclusive<T>) -> Result<Vec<T>, ScenarioError> {
        let list = self.value("choices").map(Spanned::get_ref).and_then(DeValue::as_array);
        let Some(list) = list.filter(|list| !list.is_empty()) else {
            return Err(self.error("choices", "expected a list with a number at least, as in [3, 5]"));
        };
        list.iter().map(|value| self.number("choices", value, bounds, T::KIND)).collect()
    }

    fn number<T: Number>(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        bounds: &RangeInclusive<T>,
        expected: &str,
    ) -> Result<T, ScenarioError> {
        let path = self.path_of(key);
        let fail = |message: String| self.source.error(value.span(), &path, message);
        let Some(number) = T::read(value.get_ref()) else {
            let instead = value.get_ref().as_str().and_then(|text| {
                plain(&path, text, T::JSON == "integer" && !FRACTIONAL.contains(&path.as_str()))
            });
            let mut instead = instead.map_or_else(String::new, |number| format!(": write {number}"));
            if path == "cluster.election_timeout_ms" && instead.contains('[') {
                instead += " to sample the shortest timeout of each run, or set both ends with election_timeout_ms and election_timeout_max_ms";
            }
            return Err(fail(format!("expected {expected}, found {}{instead}", described(value.get_ref()))));
        };
        check_bounds(number, bounds).map_err(fail)?;
        Ok(number)
    }

    /// Reads a string.
    pub(super) fn text(&self, key: &str) -> Result<Option<&'t str>, ScenarioError> {
        let Some(value) = self.value(key) else { return Ok(None) };
        let text = value.get_ref().as_str();
        text.map(Some).ok_or_else(|| self.wrong_type(key, value.get_ref(), "a text"))
    }

    /// Reads a string that must be one of `words`, and returns the associated value.
    pub(super) fn word<T>(&self, key: &str, words: &[(&str, T)]) -> Result<Option<T>, ScenarioError>
    where
        T: Clone,
    {
        let Some(text) = self.text(key)? else { return Ok(None) };
        match words.iter().find(|(word, _)| *word == text) {
            Some((_, meaning)) => Ok(Some(meaning.clone())),
            None => {
                let known: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
                Err(self
                    .error(key, format!("unknown value `{}`{}", excerpt(text), nearest_or_all(text, &known))))
            }
        }
    }

    /// Reads a boolean.
    pub(super) fn flag(&self, key: &str) -> Result<Option<bool>, ScenarioError> {
        let Some(value) = self.value(key) else { return Ok(None) };
        let flag = value.get_ref().as_bool();
        flag.map(Some).ok_or_else(|| self.wrong_type(key, value.get_ref(), "true or false"))
    }

    /// Reads a list of strings. A single string is treated as a list of one.
    pub(super) fn texts(&self, key: &str) -> Result<Option<Vec<&'t str>>, ScenarioError> {
        let Some(value) = self.value(key) else { return Ok(None) };
        if let Some(text) = value.get_ref().as_str() {
            return Ok(Some(vec![text]));
        }
        let texts = value
            .get_ref()
            .as_array()
            .and_then(|array| array.iter().map(|item| item.get_ref().as_str()).collect::<Option<Vec<_>>>());
        texts.map(Some).ok_or_else(|| self.wrong_type(key, value.get_ref(), "a text or a list of texts"))
    }
}

fn described(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => format!("the text \"{}\"", excerpt(text)),
        DeValue::Integer(number) => format!("the number {}", excerpt(number.as_str())),
        DeValue::Float(number) => format!("the number {}", excerpt(number.as_str())),
        DeValue::Boolean(flag) => format!("{flag}"),
        DeValue::Datetime(_) => "a date".to_owned(),
        DeValue::Array(_) => "a list".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    }
}
