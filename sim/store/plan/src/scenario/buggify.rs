//! The `[buggify]` section, which selects the buggify points (rare but legal code paths) that a run may force.

use std::collections::BTreeMap;

use eraft_env::buggify::Point;
use eraft_env::random::Draws;

use super::Cluster;
use super::hint::nearest_or_all;
use super::parameters::Parameter;
use super::reader::{ScenarioError, Section};
use super::setting::Setting;

/// Points in the code of sharded stores.
const OF_SHARDS: [&str; 2] = ["shards.", "router."];

pub(super) const KEYS: &[&str] = &["points", "share", "chance"];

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
    pub(super) fn read(root: &Section<'_>, cluster: &Cluster) -> Result<Option<Self>, ScenarioError> {
        if !root.has("buggify") {
            return Ok(None);
        }
        let section = root.section("buggify", KEYS)?;
        let names = || Point::ALL.iter().map(|point| point.id());
        let patterns = section.texts("points")?.unwrap_or_else(|| vec!["*"]);
        let matches = |pattern: &str, name: &str| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        for pattern in &patterns {
            if !names().any(|name| matches(pattern, name)) {
                let hint = nearest_or_all(pattern, &names().collect::<Vec<_>>());
                return Err(section.error("points", format!("unknown point `{pattern}`{hint}")));
            }
        }
        // This code is only reached in groups that serve shards.
        let is_there =
            |name: &str| cluster.groups > 0 || !OF_SHARDS.iter().any(|part| name.starts_with(part));
        let named = |name: &&str| is_there(name) && patterns.iter().any(|pattern| matches(pattern, name));
        Ok(Some(Self {
            points: names().filter(named).collect(),
            share: SHARE.read(&section)?,
            chance: chance().read(&section)?,
        }))
    }

    /// The points of one run, with their probabilities.
    pub fn draw(&self, swarm: &Draws) -> BTreeMap<String, f64> {
        let is_on = |point: &&str| {
            let share = self.share.draw(swarm, "buggify.share", 0, 0);
            swarm.draw(point, 0, 0).chance(share)
        };
        let with_chance = |point: &str| (point.to_owned(), self.chance.draw(swarm, point, 0, 1));
        self.points.iter().copied().filter(is_on).map(with_chance).collect()
    }
}
