//! The numeric parameters of faults, with their descriptions, bounds and defaults.

use std::ops::RangeInclusive;

use super::reader::{ScenarioError, Section};
use super::setting::{Number, Setting};

/// The longest time in a scenario.
const TIME_MS_MAX: u64 = 36_000_000;
/// The most bytes that a slow link carries in a second: more than any link.
const BYTES_PER_SECOND_MAX: u64 = 1 << 40;
/// A disk is at most so many times as slow.
const FACTOR_MAX: u64 = 1_000_000;

/// A number of a fault.
pub(super) struct Parameter<T> {
    pub(super) key: &'static str,
    pub(super) about: &'static str,
    pub(super) bounds: RangeInclusive<T>,
    pub(super) default: Setting<T>,
}

impl<T: Number> Parameter<T> {
    /// What the section says; `None` if it says nothing.
    pub(super) fn said(&self, section: &Section<'_>) -> Result<Option<Setting<T>>, ScenarioError> {
        section.setting(self.key, self.bounds.clone())
    }

    /// What the section says, or the default.
    pub(super) fn read(self, section: &Section<'_>) -> Result<Setting<T>, ScenarioError> {
        Ok(self.said(section)?.unwrap_or(self.default))
    }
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
pub(super) const DURATION_MS: Parameter<u64> = Parameter {
    key: "duration_ms",
    about: "How long the fault lasts. For some faults, omitting this makes them last until the fault phase ends.",
    bounds: 1..=TIME_MS_MAX,
    default: Setting::Range(50, 2_000),
};
pub(super) const RATE: Parameter<f64> = Parameter {
    key: "rate",
    about: "The fraction of messages affected.",
    bounds: 0.0..=1.0,
    default: Setting::Range(0.01, 0.3),
};
pub(super) const DELAY_MS: Parameter<u64> = Parameter {
    key: "delay_ms",
    about: "The approximate extra delay of a message, in milliseconds.",
    bounds: 0..=TIME_MS_MAX,
    default: Setting::Range(5, 200),
};
pub(super) const BYTES_PER_SECOND: Parameter<u64> = Parameter {
    key: "bytes_per_second",
    about: "The bandwidth of a throttled link.",
    bounds: 1..=BYTES_PER_SECOND_MAX,
    default: Setting::Range(1_000, 100_000),
};
pub(super) const FACTOR: Parameter<u64> = Parameter {
    key: "factor",
    about: "The factor by which write latency increases.",
    bounds: 1..=FACTOR_MAX,
    default: Setting::Range(5, 100),
};
pub(super) const SPEED: Parameter<f64> = Parameter {
    key: "speed",
    about: "The clock's speed relative to real time.",
    bounds: 0.5..=2.0,
    default: Setting::Range(0.8, 1.2),
};
/// Deadlines expire immediately if a clock jumps ahead, so the default is a few seconds.
pub(super) const JUMP_MS: Parameter<u64> = Parameter {
    key: "jump_ms",
    about: "The size of the clock step, in milliseconds.",
    bounds: 1..=TIME_MS_MAX,
    default: Setting::Range(20, 3_000),
};
/// Nothing waits for the wall clock, so it may be off by an hour, as after a change of daylight saving time.
pub(super) const SET_BACK_MS: Parameter<u64> = Parameter {
    about: "How far the wall clock is set back, in milliseconds.",
    default: Setting::Range(20, 3_600_000),
    ..JUMP_MS
};
