//! Scenario settings: a fixed number or a set that each run samples from, and the sections made of such settings.

use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use eraft_env::random::Draws;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{DeserializeOwned, Error, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

use super::error::Invalid;

/// The settings that are whole numbers in a plan, but may be fractions in a scenario.
pub(super) const FRACTIONAL: [&str; 4] =
    ["network.latency_ms", "network.jitter_ms", "disk.latency_ms", "disk.jitter_ms"];

/// A number that a scenario sets.
#[derive(Clone, Debug, PartialEq)]
pub enum Setting<T> {
    /// Always this.
    Fixed(T),
    /// Uniform between the two, both included.
    Range(T, T),
    /// One of these.
    Choices(Vec<T>),
    /// A fraction in place of a whole number. A plan has the number above it, from which the oracles derive their bounds.
    Fraction(f64),
}

impl<T: Number> Setting<T> {
    /// Draws the value at (`site`, `number`, `ordinal`). Other draws do not change it.
    pub fn draw(&self, draws: &Draws, site: &str, number: u64, ordinal: u64) -> T {
        let mut draw = draws.draw(site, number, ordinal);
        match self {
            Setting::Fixed(value) => *value,
            Setting::Fraction(exact) => T::at_least(*exact),
            Setting::Range(low, high) => T::between(&mut draw, *low, *high),
            Setting::Choices(values) => *draw.pick(values).expect("a list of choices is never empty"),
        }
    }

    /// The smallest value that can be drawn.
    pub fn low(&self) -> T {
        self.extreme(|left, right| left < right)
    }

    /// The largest value that can be drawn.
    pub fn high(&self) -> T {
        self.extreme(|left, right| left > right)
    }

    /// Checks that all of its values are within `bounds`.
    pub(super) fn check(&self, bounds: &RangeInclusive<T>, may_be_fraction: bool) -> Result<(), Invalid> {
        let one = |number| check_bounds(number, bounds).map_err(Invalid::new);
        let all = |numbers: &[T]| {
            (0..)
                .zip(numbers)
                .try_for_each(|(index, it): (usize, _)| one(*it).map_err(|why| why.within(index)))
        };
        match self {
            Setting::Fixed(number) => one(*number),
            Setting::Fraction(_) if !may_be_fraction => Err(Invalid::expected_number(T::SETTING)),
            Setting::Fraction(exact)
                if exact.is_nan() || *exact < 0.0 || !bounds.contains(&T::at_least(*exact)) =>
            {
                Err(Invalid::new(format!("{exact} is not within {} to {}", bounds.start(), bounds.end())))
            }
            Setting::Fraction(_) => Ok(()),
            Setting::Range(low, high) if low > high => {
                Err(Invalid::new(format!("the range starts at {low} and ends below, at {high}")))
            }
            Setting::Range(low, high) => all(&[*low, *high]),
            Setting::Choices(numbers) if numbers.is_empty() => {
                Err(Invalid::at(&["choices"], "expected a list with a number at least, as in [3, 5]"))
            }
            Setting::Choices(numbers) => all(numbers).map_err(|why| why.within("choices")),
        }
    }

    fn extreme(&self, wins: impl Fn(T, T) -> bool) -> T {
        let of_two = |left, right| if wins(right, left) { right } else { left };
        match self {
            Setting::Fixed(value) => *value,
            Setting::Fraction(exact) => T::at_least(*exact),
            Setting::Range(low, high) => of_two(*low, *high),
            Setting::Choices(values) => {
                values.iter().copied().reduce(of_two).expect("a list of choices is never empty")
            }
        }
    }
}

impl<'de, T: Number> Deserialize<'de> for Setting<T> {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        reader.deserialize_newtype_struct(T::SETTING.type_name(), Forms(PhantomData))
    }
}

/// Reads the forms of a [`Setting`].
struct Forms<T>(PhantomData<T>);

impl<'de, T: Number> Visitor<'de> for Forms<T> {
    type Value = Setting<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", T::SETTING)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Setting<T>, E> {
        T::of_integer(number)
            .map(Setting::Fixed)
            .ok_or_else(|| E::invalid_type(Unexpected::Signed(number), &self))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Setting<T>, E> {
        Ok(T::of_float(number))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Setting<T>, A::Error> {
        match Vec::<T>::deserialize(SeqAccessDeserializer::new(items))?[..] {
            [low, high] => Ok(Setting::Range(low, high)),
            ref others => Err(A::Error::custom(format!(
                "a range has two numbers, [low, high], not {}; several alternatives are {{ choices = [..] }}",
                others.len()
            ))),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<Setting<T>, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Listed<T> {
            choices: Option<Vec<T>>,
        }
        let listed = Listed::deserialize(MapAccessDeserializer::new(entries))?;
        Ok(Setting::Choices(listed.choices.unwrap_or_default()))
    }
}

/// The types of numeric values in a scenario.
#[derive(Clone, Copy, Debug)]
pub enum Numeric {
    Whole,
    Real,
    WholeSetting,
    RealSetting,
}

impl Numeric {
    /// The forms of a setting besides a single number.
    pub(super) const FORMS: &str = "a range [low, high] or { choices = [..] }";

    pub(super) fn is_whole(self) -> bool {
        matches!(self, Self::Whole | Self::WholeSetting)
    }

    /// The name under which the type announces itself to a deserializer.
    pub(super) fn type_name(self) -> &'static str {
        match self {
            Self::Whole => "u64",
            Self::Real => "f64",
            Self::WholeSetting => "Setting<u64>",
            Self::RealSetting => "Setting<f64>",
        }
    }
}

impl fmt::Display for Numeric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole => f.write_str("a whole number"),
            Self::Real => f.write_str("a number"),
            Self::WholeSetting => write!(f, "{}, {}", Self::Whole, Self::FORMS),
            Self::RealSetting => write!(f, "{}, {}", Self::Real, Self::FORMS),
        }
    }
}

/// A type of number that a setting may hold.
pub trait Number: Copy + PartialOrd + fmt::Display + DeserializeOwned {
    /// The type of a setting that holds it.
    const SETTING: Numeric;
    /// Its name in a JSON schema.
    const JSON: &'static str = "number";
    fn of_integer(number: i64) -> Option<Self>;
    fn of_float(number: f64) -> Setting<Self>;
    /// The smallest number of this type that is not below `number`.
    fn at_least(number: f64) -> Self;
    /// Uniform between the two.
    fn between(draw: &mut eraft_env::random::Draw, low: Self, high: Self) -> Self;
}

impl Number for u64 {
    const SETTING: Numeric = Numeric::WholeSetting;
    const JSON: &'static str = "integer";

    fn of_integer(number: i64) -> Option<Self> {
        number.try_into().ok()
    }

    fn of_float(number: f64) -> Setting<Self> {
        Setting::Fraction(number)
    }

    fn at_least(number: f64) -> Self {
        number.ceil() as u64
    }

    fn between(draw: &mut eraft_env::random::Draw, low: Self, high: Self) -> Self {
        draw.between(low, high)
    }
}

impl Number for f64 {
    const SETTING: Numeric = Numeric::RealSetting;

    fn of_integer(number: i64) -> Option<Self> {
        Some(number as f64)
    }

    fn of_float(number: f64) -> Setting<Self> {
        Setting::Fixed(number)
    }

    fn at_least(number: f64) -> Self {
        number
    }

    fn between(draw: &mut eraft_env::random::Draw, low: Self, high: Self) -> Self {
        let uniform = (draw.bits() >> 11) as f64 / (1u64 << 53) as f64;
        // Six digits: people can read them, and every JSON reader gives them back exactly.
        (((low + (high - low) * uniform) * 1e6).round() / 1e6).clamp(low, high)
    }
}

/// Refuses a number outside of its bounds.
pub(super) fn check_bounds<T: Number>(number: T, bounds: &RangeInclusive<T>) -> Result<(), String> {
    if bounds.contains(&number) {
        return Ok(());
    }
    let is_percentage = T::of_integer(1) == Some(*bounds.end())
        && !T::SETTING.is_whole()
        && (*bounds.end()..=T::at_least(100.0)).contains(&number);
    let hint = if is_percentage { "; it is a fraction, so divide a percentage by 100" } else { "" };
    Err(format!("{number} is not within {} to {}{hint}", bounds.start(), bounds.end()))
}

/// Declares a section of a scenario. Each option states its type, default and bounds once. The macro generates the
/// struct of sampled values and the struct of settings, with its parser, sampler and schema. The keys under `fixed` are not sampled.
macro_rules! section {
    (
        $(#[$doc:meta])*
        $name:ident, $settings:ident, $path:literal {
            $( $(#[doc = $field_doc:literal])* $field:ident: $type:ty = $default:expr, $low:expr => $high:expr; )*
        } $(fixed {
            $( $(#[doc = $fixed_doc:literal])* $fixed:ident: $fixed_type:ty; )*
        })?
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        // An artifact that is older than an option gets the option's default.
        #[serde(default)]
        pub struct $name {
            $( $(#[doc = $field_doc])* pub $field: $type, )*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $( $field: $default, )* }
            }
        }

        impl $name {
            /// Refuses numbers that no scenario may have, because an artifact can contain anything.
            pub fn check(&self) -> Result<(), String> {
                $( $crate::scenario::setting::check_bounds(self.$field, &($low..=$high))
                    .map_err(|why| format!("{}.{}: {why}", $path, stringify!($field)))?; )*
                Ok(())
            }
        }

        #[doc = concat!("What the section `", $path, "` of a scenario says.")]
        #[derive(Clone, Debug, PartialEq, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        #[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
        pub struct $settings { $(
            $(#[doc = $field_doc])*
            #[cfg_attr(test, schemars(transform = $crate::scenario::schema::transforms::bounded::<$type>(
                $low..=$high,
                Some($crate::scenario::setting::Setting::Fixed($default)),
                $crate::scenario::setting::FRACTIONAL.contains(&concat!($path, ".", stringify!($field))),
            )))]
            pub $field: $crate::scenario::setting::Setting<$type>,
        )* $($(
            $(#[doc = $fixed_doc])*
            pub(super) $fixed: $fixed_type,
        )*)? }

        impl Default for $settings {
            fn default() -> Self {
                Self { $( $field: $crate::scenario::setting::Setting::Fixed($default), )* $($( $fixed: Default::default(), )*)? }
            }
        }

        impl $settings {
            pub(super) fn check(&self) -> Result<(), $crate::scenario::error::Invalid> {
                use $crate::scenario::setting::FRACTIONAL;
                $( self.$field
                    .check(&($low..=$high), FRACTIONAL.contains(&concat!($path, ".", stringify!($field))))
                    .map_err(|invalid| invalid.within(stringify!($field)).within($path))?; )*
                Ok(())
            }

            /// The numbers of one run.
            pub fn draw(&self, draws: &eraft_env::random::Draws) -> $name {
                $name {
                    $( $field: self.$field.draw(draws, concat!($path, ".", stringify!($field)), 0, 0), )*
                }
            }
        }
    };
}

pub(super) use section;
