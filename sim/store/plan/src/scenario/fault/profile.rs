//! The values that a scenario allows for an action's target, time and parameters.

use super::catalogue::{ActionKind, DIRECTION, Ranges};
use super::values::{Direction, Trigger};
use crate::scenario::error::Invalid;
use crate::scenario::parameters::{DURATION_MS, FaultParameter, WITHIN_MS};
use crate::scenario::reader::Section;
use crate::scenario::{Setting, Target};

/// The possible forms of a fault of one kind. In `[[faults]]` most parameters have a single value, in `[random_faults]`
/// a set.
#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    /// The kind.
    pub kind: ActionKind,
    /// The possible targets.
    pub targets: Vec<Target>,
    /// The triggers that the fault may wait for. With `None`, it fires at its scheduled time.
    pub after: Vec<Option<Trigger>>,
    /// The time from the trigger to the fault.
    pub within_ms: Setting<u64>,
    /// How long the fault lasts. With `None`, it lasts until another event ends it.
    pub duration_ms: Option<Setting<u64>>,
    /// For faults that affect links.
    pub directions: Vec<Direction>,
    /// The entry's own parameters.
    pub ranges: Ranges,
}

impl Profile {
    /// Reads the parameters of a fault from its table. `is_random` selects the defaults of `[random_faults]`.
    pub(in crate::scenario) fn read(
        section: &Section<'_>,
        kind: ActionKind,
        targets: &[String],
        within_ms: Option<Setting<u64>>,
        is_random: bool,
    ) -> Result<Self, Invalid> {
        for key in ActionKind::all_parameters() {
            if section.has(key) && !kind.parameters().contains(&key) {
                let known = [&["target"], kind.parameters()].concat().join(", ");
                return Err(section.error(key, format!("is not a key of {kind}; its keys are: {known}")));
            }
        }
        let target = |word: &String| Target::parse(word).map_err(|why| section.error("target", why));
        Ok(Self {
            kind,
            targets: targets.iter().map(target).collect::<Result<_, _>>()?,
            after: vec![None],
            within_ms: WITHIN_MS.or_default(within_ms).map_err(|invalid| section.place(invalid))?,
            duration_ms: DURATION_MS.values(section)?,
            ranges: kind.read_ranges(section, is_random)?,
            directions: DIRECTION.values_or_default(section, is_random && kind.has_direction())?,
        })
    }

    /// Returns the target of an entry of `[[faults]]` that names none, or `None` if the target is required.
    pub(in crate::scenario) fn default_target(&self) -> Option<Target> {
        (self.kind.rules().default_target)(&self.ranges)
    }
}
