//! The values of a description that can be written in several ways: durations, dates, sizes and commands.

use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::plan::{DATES, DURATION_MAX};

/// The words that only a shell understands.
const SHELL_OPERATORS: [&str; 9] = ["|", "||", "&", "&&", ";", "<", ">", ">>", "2>&1"];

#[derive(Deserialize)]
#[serde(untagged)]
enum Strings {
    One(String),
    Several(Vec<String>),
}

/// Shell commands.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Lines(pub Vec<String>);

impl<'de> Deserialize<'de> for Lines {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Strings::deserialize(deserializer) {
            Ok(Strings::One(line)) => Ok(Self(vec![line])),
            Ok(Strings::Several(lines)) => Ok(Self(lines)),
            Err(_) => {
                Err(D::Error::custom("expected a shell command as a string, or a list of several commands"))
            }
        }
    }
}

impl Serialize for Lines {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let [line] = &self.0[..] { line.serialize(serializer) } else { self.0.serialize(serializer) }
    }
}

/// A program and its arguments.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Words(pub Vec<String>);

impl<'de> Deserialize<'de> for Words {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let line = match Strings::deserialize(deserializer) {
            Ok(Strings::One(line)) => line,
            Ok(Strings::Several(words)) => return Ok(Self(words)),
            Err(_) => {
                return Err(D::Error::custom("expected a command line as a string, or a list of its words"));
            }
        };
        Self::parse(&line).map_err(D::Error::custom)
    }
}

impl Words {
    /// Splits a command line that needs no shell.
    pub fn parse(line: &str) -> Result<Self, String> {
        let words = shlex::split(line).ok_or("the command has an open quote; close it")?;
        match words.iter().find(|word| SHELL_OPERATORS.contains(&word.as_str())) {
            Some(operator) => Err(format!("`{operator}` needs a shell; write sh -c '…', or a list of words")),
            None => Ok(Self(words)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Time<const MIN_MS: u64 = 1>(pub Duration);

impl<'de, const MIN_MS: u64> Deserialize<'de> for Time<MIN_MS> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let time =
            String::deserialize(deserializer).ok().and_then(|text| humantime::parse_duration(&text).ok());
        let time = time.filter(|time| (Duration::from_millis(MIN_MS)..=DURATION_MAX).contains(time));
        time.map(Self).ok_or_else(|| {
            D::Error::custom(format!(
                r#"expected a duration from {MIN_MS} ms to one day, such as "5s" or "200ms""#
            ))
        })
    }
}

impl<const MIN_MS: u64> Serialize for Time<MIN_MS> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(self.0))
    }
}

/// A time in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Date(pub u64);

impl std::str::FromStr for Date {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let pieces = Pieces::parse(text.trim()).ok().filter(|it| it.time_zone_annotation().is_none());
        let seconds = pieces.and_then(|it| {
            let time = it.date().to_datetime(it.time().unwrap_or_default());
            u64::try_from(it.to_numeric_offset().unwrap_or(Offset::UTC).to_timestamp(time).ok()?.as_second())
                .ok()
        });
        seconds.filter(|it| DATES.contains(it)).map(Self).ok_or(
            r#"expected a date from 1980 to 2199 in UTC, such as "2027-03-01" or "2027-03-01T12:00:00Z""#,
        )
    }
}

impl std::fmt::Display for Date {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(self.0)).fmt(f)
    }
}

impl<'de> Deserialize<'de> for Date {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        // A date without quotes in TOML arrives as a map with one text.
        let only = value.as_object().filter(|map| map.len() == 1).and_then(|map| map.values().next());
        only.unwrap_or(&value).as_str().unwrap_or_default().parse().map_err(D::Error::custom)
    }
}

impl Serialize for Date {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Size(pub usize);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = match Value::deserialize(deserializer)? {
            Value::String(text) => text.parse().ok().map(|ByteSize(bytes)| bytes),
            other => other.as_u64(),
        };
        let bytes = bytes.filter(|bytes| (bytesize::MB..=2 * bytesize::TB).contains(bytes));
        bytes.map(|bytes| Self(bytes as usize)).ok_or_else(|| {
            D::Error::custom(r#"expected a size from 1 MB to 2 TB, such as "512MiB" or "8GB""#)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn date_has_the_same_value_in_each_spelling() {
        let parse = |text: &str| text.parse().ok().map(|Date(seconds)| seconds);
        assert_eq!(parse("2027-03-01"), Some(1_803_859_200));
        for time in ["T12:00:00Z", "T12:00:00", " 12:00:00", " 12:00", "T12:00:00.5+00:00", "T14:00:00+02:00"]
        {
            assert_eq!(parse(&format!("2027-03-01{time}")), Some(1_803_902_400), "{time}");
        }
        for text in ["", "é", "1969-12-31", "2200-01-01", "2027-02-30", "2027-03-01T12:00[Asia/Tokyo]"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn size_has_the_value_of_its_unit_and_survives_random_edits() {
        let (parse, mut rng) = (|text: &str| serde_json::from_value(text.into()).ok(), Rng::new(1, "sizes"));
        for _ in 0..2_000 {
            let (unit, bytes) =
                rng.pick(&[("MB", 1_000_000), ("mib", 1 << 20), (" GiB", 1 << 30), ("G", 1_000_000_000)]);
            let number = 1 + rng.below(1_000) as usize;
            let mut text = format!("{number}{unit}");
            assert_eq!(parse(&text), Some(Size(number * bytes)), "{text}");
            text.insert_str(
                rng.below(text.len() as u64) as usize,
                rng.pick(&["-", "é", "e99", ".", "999999", "inf"]),
            );
            assert!(parse(&text).is_none_or(|it| (1_000_000..=2_000_000_000_000).contains(&it.0)), "{text}");
        }
    }
}
