//! Guided search: keeps a run for each abstract state, and continues from the states that few runs have reached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use eraft_testbed_core::Case;

use crate::execution::test::Test;
use crate::plan::Plan;
use crate::recording::coverage::Reached;
use crate::rng::Rng;
use crate::search::mutation::{self, Parent};

/// The share of the runs that use the plan of their seed.
const RANDOM_PERCENT: u64 = 20;
/// The share of the other runs that use a dense plan.
const DENSE_PERCENT: u64 = 50;
/// The rarest of this many random states is continued.
const CANDIDATES: u64 = 32;
/// Further states are ignored, which limits the memory for plans.
const STATES_MAX: usize = 10_000;

struct State {
    /// One of the runs that have reached it, and the time at which it did.
    parent: Arc<Parent>,
    at_ms: u64,
    runs: u64,
    continuations: u64,
}

#[derive(Default)]
pub(crate) struct Guide {
    states: Vec<State>,
    /// The position of each state, by its hash.
    positions: BTreeMap<u64, usize>,
}

impl Guide {
    pub fn states(&self) -> usize {
        self.states.len()
    }

    /// The cases from which the search continues, those with the rarest states first.
    pub fn cases(&self) -> impl Iterator<Item = &Case<Plan>> {
        let mut states: Vec<&State> = self.states.iter().collect();
        states.sort_by_key(|state| state.runs);
        let mut seen = BTreeSet::new();
        states.into_iter().filter(move |it| seen.insert(Arc::as_ptr(&it.parent))).map(|it| &it.parent.case)
    }

    /// Adds a run that has passed. `seed` is its number in the campaign.
    pub fn learn(&mut self, seed: u64, case: Case<Plan>, reached: Reached) {
        let (parent, mut rng) = (Arc::new(Parent { case, events: reached.events }), Rng::new(seed, "learn"));
        for (hash, at_ms) in reached.states {
            if let Some(position) = self.positions.get(&hash) {
                let state = &mut self.states[*position];
                state.runs += 1;
                if rng.below(state.runs) == 0 {
                    (state.parent, state.at_ms) = (parent.clone(), at_ms);
                }
            } else if self.states.len() < STATES_MAX {
                self.positions.insert(hash, self.states.len());
                self.states.push(State { parent: parent.clone(), at_ms, runs: 1, continuations: 0 });
            }
        }
    }

    /// Returns the case that runs in place of the plan of `seed`, if any.
    pub fn propose(&mut self, test: &Test, seed: u64) -> Option<Case<Plan>> {
        let mut rng = Rng::new(seed, "guide");
        if self.states.is_empty() || rng.percent(RANDOM_PERCENT) {
            return None;
        }
        let candidates = (0..CANDIDATES).map(|_| rng.below(self.states.len() as u64) as usize);
        let rarest = candidates.min_by_key(|it| self.states[*it].runs + self.states[*it].continuations)?;
        let state = &mut self.states[rarest];
        if rng.percent(DENSE_PERCENT) {
            return Some(mutation::dense(&test.config, test.generate, &state.parent, seed, rng));
        }
        state.continuations += 1;
        Some(mutation::continuation(&test.config, test.generate, &state.parent, state.at_ms, rng))
    }
}
