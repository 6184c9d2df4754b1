//! Deserializes the values of a scenario, with errors that name their key. An unknown key is an error, so a typo never selects a default.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use eraft_base::untrusted;
use serde::de::value::StrDeserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use toml::{Table, Value};

use super::error::{Invalid, ScenarioError, Segment};
use super::hint::nearest_or_all;
use super::setting::{Number, Numeric, Setting};
use super::text;
use super::values::OneOrMany;

/// Parses `text` as TOML, and passes its root table to `read`. `file` is named in errors.
pub(super) fn with_root<T>(
    file: &str,
    text: &str,
    read: impl FnOnce(&Section<'_>) -> Result<T, Invalid>,
) -> Result<T, ScenarioError> {
    if text.len() > text::BYTES_MAX {
        let message = untrusted::too_large("the scenario", text::BYTES_MAX).to_string();
        return Err(ScenarioError::new(file, text, 0..0, "", &message));
    }
    let table = text.parse::<Table>().map_err(|error| {
        let span = error.span().unwrap_or(0..0);
        let message = error.message().replace('\n', "; ");
        let cause = text::lookalike(text, span.start).map(str::to_owned);
        let cause =
            cause.or_else(|| text::number(text, span.start)).or_else(|| text::unquoted(text, span.start));
        let cause = cause.map_or_else(|| text::quoted(text, &span), |why| format!("; {why}"));
        ScenarioError::new(file, text, span, "", &format!("not TOML: {message}{cause}"))
    })?;
    read(&Section::root(&table.into())).map_err(|invalid| invalid.locate(file, text))
}

/// What a table may contain besides the fields of the type as which it is read.
#[derive(Clone, Copy)]
pub(super) enum Others<'a> {
    Keys(&'a [&'a str]),
    /// Any key, also in the tables below.
    Anything,
}

/// The deserializer of one value.
#[derive(Clone, Copy)]
struct Reader<'a> {
    value: &'a Value,
    others: Others<'a>,
}

impl<'a> Reader<'a> {
    fn below(self, value: &'a Value) -> Self {
        Self {
            value,
            others: if let Others::Anything = self.others { Others::Anything } else { Others::Keys(&[]) },
        }
    }

    fn only_if<'de, V: Visitor<'de>>(
        self,
        fits: bool,
        refusal: impl FnOnce() -> Invalid,
        visitor: V,
    ) -> Result<V::Value, Invalid> {
        if fits { self.deserialize_any(visitor) } else { Err(refusal()) }
    }
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Invalid;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        match self.value {
            Value::String(text) => visitor.visit_str(text),
            Value::Integer(number) => visitor.visit_i64(*number),
            Value::Float(number) => visitor.visit_f64(*number),
            Value::Boolean(flag) => visitor.visit_bool(*flag),
            Value::Datetime(_) => Err(Invalid::expected(&visitor as &dyn serde::de::Expected)),
            Value::Array(items) => visitor.visit_seq(Items(self, items.iter().enumerate())),
            Value::Table(table) => {
                visitor.visit_map(Entries { reader: self, rest: table.iter(), current: None })
            }
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Invalid> {
        let table = self.value.as_table().ok_or_else(|| Invalid::expected("a table"))?;
        if let Others::Keys(others) = self.others {
            refuse_unknown(table, &[fields, others].concat())?;
        }
        let rest = table.iter().filter(|(key, _)| fields.contains(&key.as_str()));
        visitor.visit_map(Entries { reader: self, rest, current: None })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Invalid> {
        visitor
            .visit_enum(StrDeserializer::new(self.value.as_str().ok_or_else(|| Invalid::expected("a text"))?))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        visitor.visit_some(self)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        self.only_if(self.value.is_bool(), || Invalid::expected("true or false"), visitor)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        self.only_if(self.value.as_integer() >= Some(0), || Invalid::expected_number(Numeric::Whole), visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        self.only_if(
            self.value.is_integer() || self.value.is_float(),
            || Invalid::expected_number(Numeric::Real),
            visitor,
        )
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        self.only_if(self.value.is_str(), || Invalid::expected("a text"), visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        self.only_if(self.value.is_array(), || Invalid::expected("a list"), visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        self.only_if(self.value.is_table(), || Invalid::expected("a table"), visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Invalid> {
        let setting = [u64::SETTING, f64::SETTING].into_iter().find(|setting| setting.type_name() == name);
        self.deserialize_any(visitor).map_err(|invalid| setting.into_iter().fold(invalid, Invalid::of_number))
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 f32 char str bytes byte_buf unit unit_struct tuple tuple_struct identifier
    }
}

struct Items<'a, I>(Reader<'a>, I);

impl<'a, 'de, I: Iterator<Item = (usize, &'a Value)>> SeqAccess<'de> for Items<'a, I> {
    type Error = Invalid;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Invalid> {
        let Some((index, item)) = self.1.next() else { return Ok(None) };
        seed.deserialize(self.0.below(item)).map(Some).map_err(|invalid| invalid.within(index))
    }
}

struct Entries<'a, I> {
    reader: Reader<'a>,
    rest: I,
    current: Option<(&'a String, &'a Value)>,
}

impl<'a, 'de, I: Iterator<Item = (&'a String, &'a Value)>> MapAccess<'de> for Entries<'a, I> {
    type Error = Invalid;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Invalid> {
        self.current = self.rest.next();
        self.current.map(|(key, _)| seed.deserialize(StrDeserializer::new(key))).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Invalid> {
        let (key, value) = self.current.expect("serde reads a key before its value");
        seed.deserialize(self.reader.below(value)).map_err(|invalid| invalid.within(key.as_str()))
    }
}

fn refuse_unknown(table: &Table, known: &[&str]) -> Result<(), Invalid> {
    table
        .keys()
        .find(|key| !known.contains(&key.as_str()))
        .map_or(Ok(()), |key| Err(Invalid::unknown_key(key, known)))
}

/// A table of the file with its path. Faults and steps are read through it, because their catalogues define their keys.
pub(super) struct Section<'t> {
    path: Vec<Segment>,
    value: &'t Value,
}

impl<'t> Section<'t> {
    pub(super) fn root(value: &'t Value) -> Self {
        Self { path: Vec::new(), value }
    }

    /// Moves an error from this table to the root.
    pub(super) fn place(&self, invalid: Invalid) -> Invalid {
        self.path.iter().cloned().rfold(invalid, Invalid::within)
    }

    /// Creates an error at `key`, or at the table if the key is absent.
    pub(super) fn error(&self, key: &str, message: impl Into<String>) -> Invalid {
        self.place(Invalid::at(&[key], message))
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.value.get(key).is_some()
    }

    /// Reads the whole table.
    pub(super) fn read<T: DeserializeOwned>(&self, others: Others<'_>) -> Result<T, Invalid> {
        T::deserialize(Reader { value: self.value, others }).map_err(|invalid| self.place(invalid))
    }

    pub(super) fn refuse_unknown(&self, known: &[&str]) -> Result<(), Invalid> {
        self.value
            .as_table()
            .map_or(Ok(()), |table| refuse_unknown(table, known))
            .map_err(|it| self.place(it))
    }

    /// The table `key`, or an empty one.
    pub(super) fn table(&self, key: &str) -> Self {
        static EMPTY: LazyLock<Value> = LazyLock::new(|| Table::new().into());
        Self { value: self.value.get(key).unwrap_or(&EMPTY), path: [&self.path[..], &[key.into()]].concat() }
    }

    /// The value of `key`, whose type is checked when it is read.
    pub(super) fn open(&self, key: &str) -> Option<Self> {
        self.has(key).then(|| self.table(key))
    }

    pub(super) fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Invalid> {
        self.open(key).map(|value| value.read(Others::Keys(&[]))).transpose()
    }

    /// Opens the tables `[[key]]` in order.
    pub(super) fn tables(&self, key: &str) -> Result<Vec<Self>, Invalid> {
        let Some(list) = self.open(key) else { return Ok(Vec::new()) };
        let Some(tables) = list.value.as_array().filter(|items| items.iter().all(Value::is_table)) else {
            let expected = format!("a list of tables, `[[{key}]]` above each or `{key} = [{{ … }}, …]`");
            return Err(list.place(Invalid::expected(expected)));
        };
        let open = |(index, value)| Self { value, path: [&list.path[..], &[Segment::Index(index)]].concat() };
        Ok(tables.iter().enumerate().map(open).collect())
    }

    pub(super) fn setting<T: Number>(
        &self,
        key: &str,
        bounds: RangeInclusive<T>,
    ) -> Result<Option<Setting<T>>, Invalid> {
        let Some(setting) = self.get::<Setting<T>>(key)? else { return Ok(None) };
        setting
            .check(&bounds, false)
            .map(|()| Some(setting))
            .map_err(|invalid| self.place(invalid.within(key)))
    }

    /// Reads a list of strings. A single string is treated as a list of one.
    pub(super) fn texts(&self, key: &str) -> Result<Option<Vec<String>>, Invalid> {
        Ok(self.get(key)?.map(|OneOrMany(texts)| texts))
    }

    /// Returns the value that `known` has for `word`, which stands at `key`.
    pub(super) fn meaning<T: Clone>(&self, key: &str, word: &str, known: &[(&str, T)]) -> Result<T, Invalid> {
        known.iter().find(|(name, _)| *name == word).map(|(_, meaning)| meaning.clone()).ok_or_else(|| {
            let hint = nearest_or_all(word, &Vec::from_iter(known.iter().map(|(name, _)| *name)));
            self.error(key, format!("unknown value `{}`{hint}", untrusted::excerpt(word)))
        })
    }
}
