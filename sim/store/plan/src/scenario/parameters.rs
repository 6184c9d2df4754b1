//! The types that define a scenario key with its description, allowed values and default, and the keys that all faults
//! share.

use std::ops::RangeInclusive;

use eraft_env::random::Draws;

use super::error::Invalid;
use super::fault::{CallFailure, CallKind, Direction, MessageKind, RotStore, Shape, Stores};
use super::reader::Section;
use super::setting::{Number, Setting};

/// The longest time in a scenario.
pub(super) const TIME_MS_MAX: u64 = 36_000_000;

/// A key whose value is a number, a range or a list of choices.
pub(super) struct Parameter<T> {
    pub(super) key: &'static str,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the schema generator reads it"))]
    pub(super) about: &'static str,
    pub(super) bounds: RangeInclusive<T>,
    pub(super) default: Setting<T>,
}

/// A key whose value is one name or a list of names.
pub(super) struct Choice<T: 'static> {
    pub(super) key: &'static str,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the schema generator reads it"))]
    pub(super) about: &'static str,
    pub(super) words: &'static [(&'static str, T)],
    /// The default in `[[faults]]`. With `None`, and always in `[random_faults]`, the default is a random value.
    pub(super) default: Option<T>,
}

/// A boolean key. The default is false in `[[faults]]` and random in `[random_faults]`.
pub(super) struct Flag {
    pub(super) key: &'static str,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the schema generator reads it"))]
    pub(super) about: &'static str,
}

/// The random choices of one action of a plan. Each has an ordinal, and does not depend on the others.
#[derive(Clone, Copy)]
pub struct Sampler<'a> {
    pub(crate) draws: &'a Draws,
    pub(crate) site: &'a str,
    pub(crate) number: u64,
}

impl Sampler<'_> {
    pub(crate) fn number<T: Number>(self, setting: &Setting<T>, ordinal: u64) -> T {
        setting.draw(self.draws, self.site, self.number, ordinal)
    }

    pub(crate) fn pick<T: Clone>(self, choices: &[T], ordinal: u64) -> T {
        let mut draw = self.draws.draw(self.site, self.number, ordinal);
        draw.pick(choices).expect("a scenario's choices are never empty").clone()
    }
}

/// The ordinal of the random choice of the parameter `key`.
pub(super) fn ordinal_of(key: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key.as_bytes())
}

/// The type of a parameter.
pub trait Sampled: Sized {
    /// The set of values that a plan samples from.
    type Values;

    fn sample(values: &Self::Values, sampler: Sampler<'_>, ordinal: u64) -> Self;
}

impl<T: Number> Sampled for T {
    type Values = Setting<T>;

    fn sample(values: &Setting<T>, sampler: Sampler<'_>, ordinal: u64) -> T {
        sampler.number(values, ordinal)
    }
}

macro_rules! listed {
    ($($type:ty),*) => { $(
        impl Sampled for $type {
            type Values = Vec<Self>;

            fn sample(values: &Vec<Self>, sampler: Sampler<'_>, ordinal: u64) -> Self {
                sampler.pick(values, ordinal)
            }
        }
    )* };
}

listed!(bool, CallFailure, CallKind, Direction, MessageKind, RotStore, Shape, Stores);

/// The definition of a fault parameter whose sampled value is a `T`.
pub(super) trait FaultParameter<T: Sampled> {
    fn key(&self) -> &'static str;

    /// Reads the key from `section`. Returns `None` if it is absent.
    fn values(&self, section: &Section<'_>) -> Result<Option<T::Values>, Invalid>;

    /// Returns the default in `[random_faults]` if `is_random` is set, and otherwise the default in `[[faults]]`.
    fn default_values(&self, is_random: bool) -> T::Values;

    fn values_or_default(&self, section: &Section<'_>, is_random: bool) -> Result<T::Values, Invalid> {
        Ok(self.values(section)?.unwrap_or_else(|| self.default_values(is_random)))
    }
}

impl<T: Number> Parameter<T> {
    /// Checks the `written` value, or returns the default if there is none.
    pub(super) fn or_default(self, written: Option<Setting<T>>) -> Result<Setting<T>, Invalid> {
        let setting = written.unwrap_or(self.default);
        setting.check(&self.bounds, false).map(|()| setting).map_err(|invalid| invalid.within(self.key))
    }
}

impl<T: Number> FaultParameter<T> for Parameter<T> {
    fn key(&self) -> &'static str {
        self.key
    }

    fn values(&self, section: &Section<'_>) -> Result<Option<Setting<T>>, Invalid> {
        section.setting(self.key, self.bounds.clone())
    }

    fn default_values(&self, _is_random: bool) -> Setting<T> {
        self.default.clone()
    }
}

impl<T: Copy + Sampled<Values = Vec<T>>> FaultParameter<T> for Choice<T> {
    fn key(&self) -> &'static str {
        self.key
    }

    fn values(&self, section: &Section<'_>) -> Result<Option<Vec<T>>, Invalid> {
        section.texts(self.key)?.map(|words| meanings(section, self.key, &words, self.words)).transpose()
    }

    fn default_values(&self, is_random: bool) -> Vec<T> {
        match self.default {
            Some(default) if !is_random => vec![default],
            _ => self.words.iter().map(|(_, value)| *value).collect(),
        }
    }
}

impl FaultParameter<bool> for Flag {
    fn key(&self) -> &'static str {
        self.key
    }

    fn values(&self, section: &Section<'_>) -> Result<Option<Vec<bool>>, Invalid> {
        Ok(section.get(self.key)?.map(|value| vec![value]))
    }

    fn default_values(&self, is_random: bool) -> Vec<bool> {
        if is_random { vec![false, true] } else { vec![false] }
    }
}

/// Looks up `words`, the value of `key`, in `known`.
pub(super) fn meanings<T: Copy>(
    section: &Section<'_>,
    key: &str,
    words: &[String],
    known: &[(&str, T)],
) -> Result<Vec<T>, Invalid> {
    if words.is_empty() {
        return Err(section.error(key, "the list is empty"));
    }
    words.iter().map(|word| section.meaning(key, word, known)).collect()
}

pub(super) const AT_MS: Parameter<u64> = Parameter {
    key: "at_ms",
    about: "When the fault fires, in milliseconds from the start. With `after`, when it starts waiting for the \
            trigger.",
    bounds: 0..=TIME_MS_MAX,
    default: Setting::Fixed(0),
};
pub(super) const WITHIN_MS: Parameter<u64> = Parameter {
    key: "within_ms",
    about: "The delay from the `after` trigger to the fault, in milliseconds.",
    bounds: 0..=TIME_MS_MAX,
    default: Setting::Fixed(0),
};
pub(super) const MEAN_INTERVAL_MS: Parameter<u64> = Parameter {
    key: "mean_interval_ms",
    about: "The mean time between two faults of a kind; sampled once per run.",
    bounds: 1..=TIME_MS_MAX,
    default: Setting::Range(1_000, 6_000),
};
pub(super) const TWICE: Parameter<f64> = Parameter {
    key: "twice",
    about: "The fraction of these faults that fire again within 20 ms, with the same target, so that both compete.",
    bounds: 0.0..=1.0,
    default: Setting::Fixed(0.0),
};
pub(super) const DURATION_MS: Parameter<u64> = Parameter {
    key: "duration_ms",
    about: "How long the fault lasts. For some faults, omitting this makes them last until the fault phase ends.",
    bounds: 1..=TIME_MS_MAX,
    default: Setting::Range(50, 2_000),
};
