//! The values that a scenario allows for a fault's parameters, and one sample of them.

use super::catalogue::{Action, DIRECTION, FaultKind};
use super::values::{Direction, RotStore, Shape, Stores, Trigger};
use crate::scenario::parameters::{DURATION_MS, FaultParameter, WITHIN_MS};
use crate::scenario::reader::{ScenarioError, Section};
use crate::scenario::{Setting, Target};

/// The possible forms of a fault of one kind. In `[[faults]]` most parameters have a single value, in `[random_faults]`
/// a set.
#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    /// The kind.
    pub kind: FaultKind,
    /// The possible targets.
    pub targets: Vec<Target>,
    /// The triggers that the fault may wait for. With `None`, it fires at its scheduled time.
    pub after: Vec<Option<Trigger>>,
    /// The time from the trigger to the fault.
    pub within_ms: Setting<u64>,
    /// How long the fault lasts. With `None`, it lasts until another event ends it.
    pub duration_ms: Option<Setting<u64>>,
    /// For net.loss, net.duplicate and net.reorder.
    pub rate: Setting<f64>,
    /// For net.delay and net.reorder.
    pub delay_ms: Setting<u64>,
    /// For net.slow.
    pub bytes_per_second: Setting<u64>,
    /// For disk.slow: every operation takes this many times as long. For client.gateway: the number of watched keys.
    pub factor: Setting<u64>,
    /// For clock.skew: the speed of the clock, 1 being normal.
    pub speed: Setting<f64>,
    /// For clock.jump and clock.set_back.
    pub jump_ms: Setting<u64>,
    /// For disk.bitrot.
    pub rots: Vec<RotStore>,
    /// For disk.full and disk.io_error.
    pub stores: Vec<Stores>,
    /// For faults that affect links.
    pub directions: Vec<Direction>,
    /// For net.partition.
    pub shapes: Vec<Shape>,
    /// For net.partition: whether the target is also partitioned from the clients.
    pub clients: Vec<bool>,
}

/// One sampled value of each parameter. An action uses only the values of its own parameters.
#[derive(Clone, Copy, Debug)]
pub struct Numbers {
    pub rate: f64,
    pub delay_ms: u64,
    pub bytes_per_second: u64,
    pub factor: u64,
    pub speed: f64,
    pub jump_ms: u64,
    pub rot: RotStore,
    pub stores: Stores,
    pub shape: Shape,
    pub clients: bool,
}

impl Profile {
    /// Builds the action from one set of sampled parameters.
    pub fn action(&self, numbers: Numbers) -> Action {
        self.kind.action(numbers)
    }

    /// Reads the targets and parameters of a fault. `is_random` selects the defaults of `[random_faults]`.
    pub(in crate::scenario) fn read(
        section: &Section<'_>,
        kind: FaultKind,
        is_random: bool,
    ) -> Result<Self, ScenarioError> {
        for key in FaultKind::all_parameters() {
            if section.has(key) && !kind.parameters().contains(&key) {
                let known = [&["target"], kind.parameters()].concat().join(", ");
                return Err(section.error(key, format!("is not a key of {kind}; its keys are: {known}")));
            }
        }
        let mut profile = Self::with_defaults(kind, is_random);
        for word in section.texts("target")?.unwrap_or_default() {
            profile.targets.push(Target::parse(word).map_err(|why| section.error("target", why))?);
        }
        profile.within_ms = WITHIN_MS.read(section)?;
        profile.duration_ms = DURATION_MS.values(section)?;
        kind.read_parameters(&mut profile, section)?;
        if let Some(directions) = DIRECTION.values(section)? {
            profile.directions = directions;
        }
        Ok(profile)
    }

    /// Returns the target of an entry of `[[faults]]` that names none, or `None` if the target is required.
    pub(in crate::scenario) fn default_target(&self) -> Option<Target> {
        (self.kind.rules().default_target)(self)
    }

    fn with_defaults(kind: FaultKind, is_random: bool) -> Self {
        let mut profile = Self {
            kind,
            targets: Vec::new(),
            after: vec![None],
            within_ms: WITHIN_MS.default,
            duration_ms: None,
            rate: Setting::Fixed(0.0),
            delay_ms: Setting::Fixed(0),
            bytes_per_second: Setting::Fixed(0),
            factor: Setting::Fixed(0),
            speed: Setting::Fixed(0.0),
            jump_ms: Setting::Fixed(0),
            rots: Vec::new(),
            stores: Vec::new(),
            directions: DIRECTION.default_values(is_random && kind.has_direction()),
            shapes: Vec::new(),
            clients: Vec::new(),
        };
        // A plan samples every field. A field that `kind` does not use gets the default of the first fault that does.
        for other in FaultKind::ALL.into_iter().rev() {
            other.set_defaults(&mut profile, false);
        }
        kind.set_defaults(&mut profile, is_random);
        profile
    }
}
