//! The random generators and the settings that nodes ask for.

use std::collections::BTreeMap;
use std::fmt::Debug;

use eraft_testbed_core::Case;

use super::Observer;
use crate::plan::{NodeId, Plan};
use crate::recording::outcome::Setting;
use crate::rng::Rng;

pub(super) struct Choices {
    rng: Rng,
    /// The number of generators that each node has asked for.
    generators: BTreeMap<NodeId, u64>,
    settings_seed: u64,
    /// For some settings, the position of the value that the plan has chosen.
    settings: BTreeMap<String, usize>,
}

impl Choices {
    pub fn new(Case { seed, plan }: &Case<Plan>) -> Self {
        let (rng, generators) = (Rng::new(*seed, "generators"), BTreeMap::new());
        Self { rng, generators, settings_seed: plan.settings_seed, settings: plan.settings.clone() }
    }

    #[cfg(feature = "programs")]
    pub fn reseed(&mut self, case: &Case<Plan>) {
        *self = Self { generators: std::mem::take(&mut self.generators), ..Self::new(case) };
    }
}

impl Observer {
    /// Returns a new generator, which depends on the seed, the node and the number of its earlier generators.
    pub fn generator(&mut self, id: NodeId) -> Rng {
        let count = self.choices.generators.entry(id).or_default();
        *count += 1;
        self.choices.rng.at(id).at(*count)
    }

    /// Chooses one of `values` for a setting. All nodes get the same position.
    #[track_caller]
    pub fn setting<T: Debug>(&mut self, name: &str, values: impl IntoIterator<Item = T>) -> T {
        let mut values: Vec<T> = values.into_iter().collect();
        assert!(!values.is_empty(), "the setting `{name}` has no values; list at least one");
        let sampled = || Rng::new(self.choices.settings_seed, name).below(values.len() as u64) as usize;
        let position = self.choices.settings.get(name).copied().unwrap_or_else(sampled).min(values.len() - 1);
        let value = values.swap_remove(position);
        self.outcome.settings.insert(name.to_owned(), Setting { position, text: format!("{value:?}") });
        value
    }
}
