//! The `[buggify]` section, which selects the buggify points (rare but legal code paths) that a run may force, and the limits
//! that it may lower.

use std::collections::BTreeMap;

use eraft_base::limits::Limit;
use eraft_env::buggify::Point;
use eraft_env::random::Draws;

use super::Cluster;
use super::error::Invalid;
use super::file::BuggifyTable;
use super::hint::nearest_or_all;
use super::parameters::Parameter;
use super::setting::Setting;

/// Points in the code of sharded stores.
const OF_SHARDS: [&str; 2] = ["shards.", "router."];

/// The prefix of the points at which a task is parked.
pub const OF_PARKING: &str = "park.";

/// Only a pattern with such a prefix selects the names that have it, so `*` means the same runs as it did before there were any.
const EXPLICIT_PREFIXES: [&str; 2] = ["limits.", OF_PARKING];

/// A lowered limit is one of these multiples of its lowest value.
const LIMIT_FACTORS: [u16; 4] = [1, 1, 2, 3];

/// Returns the names and descriptions of all points and limits.
pub fn catalogue() -> impl Iterator<Item = (&'static str, &'static str)> {
    let points = Point::ALL.iter().map(|point| (point.id(), point.about()));
    points.chain(Limit::ALL.iter().map(|limit| (limit.id(), limit.about())))
}

pub(super) const SHARE: Parameter<f64> = Parameter {
    key: "share",
    about: "The fraction of runs in which a point is enabled.",
    bounds: 0.0..=1.0,
    default: Setting::Fixed(0.25),
};

/// A function, since a constant can hold no list.
pub(super) fn chance() -> Parameter<f64> {
    Parameter {
        key: "chance",
        about: "An enabled point fires with this probability each time that its code is reached.",
        default: Setting::Choices(vec![0.01, 0.05, 0.25]),
        ..SHARE
    }
}

/// The points that runs draw from.
#[derive(Clone, Debug, PartialEq)]
pub struct Buggify {
    /// Names of the points.
    pub points: Vec<&'static str>,
    /// Each point is on in this share of the runs.
    pub share: Setting<f64>,
    /// An enabled point fires with this probability each time its code is reached.
    pub chance: Setting<f64>,
}

impl Buggify {
    pub(super) fn new(table: BuggifyTable, cluster: &Cluster) -> Result<Self, Invalid> {
        let names = || catalogue().map(|(id, _)| id);
        let patterns = table.points.map_or_else(|| vec!["*".to_owned()], |points| points.0);
        let matches = |pattern: &str, name: &str| match pattern.strip_suffix('*') {
            Some(prefix) => {
                let is_explicit = |part: &&str| name.starts_with(part) == prefix.starts_with(part);
                name.starts_with(prefix) && EXPLICIT_PREFIXES.iter().all(is_explicit)
            }
            None => name == pattern,
        };
        for pattern in &patterns {
            if !names().any(|name| matches(pattern, name)) {
                let hint = nearest_or_all(pattern, &names().collect::<Vec<_>>());
                return Err(Invalid::at(&["buggify", "points"], format!("unknown point `{pattern}`{hint}")));
            }
        }
        // This code is only reached in groups that serve shards.
        let is_there =
            |name: &str| cluster.groups > 0 || !OF_SHARDS.iter().any(|part| name.starts_with(part));
        let named = |name: &&str| is_there(name) && patterns.iter().any(|pattern| matches(pattern, name));
        let checked = |parameter: Parameter<f64>, written| {
            parameter.or_default(written).map_err(|it| it.within("buggify"))
        };
        Ok(Self {
            points: names().filter(named).collect(),
            share: checked(SHARE, table.share)?,
            chance: checked(chance(), table.chance)?,
        })
    }

    /// The points of one run, with their probabilities, and its lowered limits, with their values.
    pub fn draw(&self, swarm: &Draws) -> BTreeMap<String, f64> {
        let is_on = |point: &&str| {
            let share = self.share.draw(swarm, "buggify.share", 0, 0);
            swarm.draw(point, 0, 0).chance(share)
        };
        let value_of = |point: &str| match Limit::named(point) {
            Some(limit) => {
                let factor = swarm.draw(point, 0, 1).pick(&LIMIT_FACTORS).expect("there are factors");
                f64::from(factor * limit.lowest())
            }
            None => self.chance.draw(swarm, point, 0, 1),
        };
        self.points.iter().copied().filter(is_on).map(|point| (point.to_owned(), value_of(point))).collect()
    }
}
