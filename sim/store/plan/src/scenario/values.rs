//! The types of the values in a scenario file, other than [`Setting`](super::Setting).

use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::setting::{Number, check_bounds};

/// Declares a table of a scenario file, for both the parser and the schema. The doc comments are the descriptions that editors show.
macro_rules! table {
    ($(
        $(#[$attribute:meta])* $visibility:vis struct $name:ident {
            $( $(#[$field_attribute:meta])* $field:ident: $type:ty $([$($schema:tt)*])?, )*
        }
    )*) => { $(
        #[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        #[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
        $(#[$attribute])*
        $visibility struct $name {
            $( $(#[$field_attribute])* $(#[cfg_attr(test, schemars($($schema)*))])? $visibility $field: $type, )*
        }
    )* };
}

pub(super) use table;

fn read_within<'de, T: Number, D: Deserializer<'de>>(
    reader: D,
    bounds: &RangeInclusive<T>,
) -> Result<T, D::Error> {
    let number = T::deserialize(reader)?;
    check_bounds(number, bounds).map(|()| number).map_err(D::Error::custom)
}

/// A whole number that is the same in all runs.
#[derive(Clone, Copy, Debug, PartialEq)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline, description = ""))]
pub(super) struct Within<const LOW: u64, const HIGH: u64>(
    #[cfg_attr(test, schemars(range(min = LOW, max = HIGH)))] pub u64,
);

impl<'de, const LOW: u64, const HIGH: u64> Deserialize<'de> for Within<LOW, HIGH> {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        read_within(reader, &(LOW..=HIGH)).map(Self)
    }
}

/// Milliseconds, which may be a fraction.
#[derive(Clone, Copy, Debug, PartialEq)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline, description = ""))]
pub(super) struct Latency(#[cfg_attr(test, schemars(range(min = 0, max = Latency::MS_MAX)))] pub f64);

impl Latency {
    const MS_MAX: f64 = 10_000.0;

    pub(super) fn duration(self) -> Duration {
        Duration::from_nanos((self.0 * 1e6).round() as u64)
    }
}

impl<'de> Deserialize<'de> for Latency {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        read_within(reader, &(0.0..=Self::MS_MAX)).map(Self)
    }
}

/// Events per second.
#[derive(Clone, Copy, Debug, PartialEq)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline, description = ""))]
pub(super) struct Rate(#[cfg_attr(test, schemars(range(min = Rate::MIN, max = Rate::MAX)))] pub f64);

impl Rate {
    const MIN: f64 = 0.01;
    const MAX: f64 = 1e6;
}

impl<'de> Deserialize<'de> for Rate {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        read_within(reader, &(Self::MIN..=Self::MAX)).map(Self)
    }
}

/// A list of texts, or a single text in its place.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct OneOrMany(pub Vec<String>);

impl<'de> Deserialize<'de> for OneOrMany {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        reader.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for OneOrMany {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text or a list of texts")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self, E> {
        Ok(Self(vec![text.to_owned()]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items)).map(Self)
    }
}

/// A value with the schema of `T`, which is read later, because a catalogue defines some of its keys.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Later<T>(PhantomData<T>);

impl<'de, T> Deserialize<'de> for Later<T> {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        IgnoredAny::deserialize(reader).map(|_| Self(PhantomData))
    }
}
