//! Guided search: keeps a run for each abstract state, and continues from the states that few runs have reached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use eraft_testbed_core::Case;

use crate::execution::test::Test;
use crate::generation::swarm;
use crate::plan::{Fault, FaultKind, Plan};
use crate::recording::outcome::Outcome;
use crate::rng::Rng;
use crate::search::mutation::{self, Parent};
use crate::search::profile::{OutageCosts, RunType};
use crate::search::tailoring::{self, Tailor};

/// The share of the runs that use the plan of their seed.
const RANDOM_PERCENT: u64 = 20;
/// The share of the other runs that use a dense plan.
const DENSE_PERCENT: u64 = 50;
/// On several hosts, the share of the plain runs that derive from an earlier one grows by a point with each run, within these bounds.
const DERIVED_PERCENT: (u64, u64) = (20, 70);
/// The share of the outages that begin at an event of an earlier run.
const INTERRUPTED_PERCENT: u64 = 50;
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

pub(crate) struct Guide {
    /// Only a test of programs on several hosts has one.
    tailor: Option<Tailor>,
    proposals: u64,
    states: Vec<State>,
    /// The position of each state, by its hash.
    positions: BTreeMap<u64, usize>,
}

impl Guide {
    /// `outages` comes from the earlier part of a resumed campaign.
    pub fn new(test: &Test, outages: Option<OutageCosts>) -> Self {
        let mut tailor = test.config.distributed().map(|_| Tailor::default());
        if let Some((tailor, outages)) = tailor.as_mut().zip(outages) {
            tailor.profile.outages = outages;
        }
        Self { tailor, proposals: 0, states: Vec::new(), positions: BTreeMap::new() }
    }

    pub fn outage_costs(&self) -> Option<OutageCosts> {
        self.tailor.as_ref().map(|tailor| tailor.profile.outages)
    }

    pub fn states(&self) -> usize {
        self.states.len()
    }

    /// The enabled kinds that tailored plans have left out, because no host has done what they need.
    pub fn idle_kinds(&self, test: &Test) -> Vec<FaultKind> {
        let Some(tailor) = &self.tailor else { return Vec::new() };
        let plan = test.case(0).plan;
        let targets = swarm::targets(&test.config, &plan);
        let is_idle = |kind: &FaultKind| {
            let fault = Fault::new(*kind, 0, 0, Vec::new());
            !targets.iter().any(|node| tailor.profile.can_affect(&fault, *node))
        };
        swarm::blind_kinds(&test.config).into_iter().filter(is_idle).collect()
    }

    /// The cases from which the search continues, those with the rarest states first.
    pub fn cases(&self) -> impl Iterator<Item = &Case<Plan>> {
        let mut states: Vec<&State> = self.states.iter().collect();
        states.sort_by_key(|state| state.runs);
        let mut seen = BTreeSet::new();
        states.into_iter().filter(move |it| seen.insert(Arc::as_ptr(&it.parent))).map(|it| &it.parent.case)
    }

    /// Adds a run. `seed` is its number in the campaign.
    pub fn learn(&mut self, seed: u64, case: Case<Plan>, outcome: Outcome) {
        if let Some(Tailor { profile, .. }) = &mut self.tailor {
            profile.learn(&case.plan, &outcome);
            // The continuations of the other types would be as expensive, beyond the share of their type.
            if RunType::of(&case.plan) != RunType::Plain {
                return;
            }
        }
        // The continuations of a failed run would only repeat its failure.
        if outcome.violation.is_some() {
            return;
        }
        let reached = outcome.reached;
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

    /// Like [`Self::propose`], for the runs before the first result.
    pub fn propose_first(&mut self, test: &Test, seed: u64) -> Option<Case<Plan>> {
        if self.tailor.is_some() { self.propose(test, seed) } else { None }
    }

    /// Returns the case that runs in place of the plan of `seed`, if any.
    pub fn propose(&mut self, test: &Test, seed: u64) -> Option<Case<Plan>> {
        let mut rng = Rng::new(seed, "guide");
        let Some(tailor) = &mut self.tailor else {
            return if self.states.is_empty() || rng.percent(RANDOM_PERCENT) {
                None
            } else {
                self.derive(test, seed, rng)
            };
        };
        let run_type = tailor.profile.run_type(&test.config, self.proposals);
        self.proposals += 1;
        let derived_percent = self.proposals.clamp(DERIVED_PERCENT.0, DERIVED_PERCENT.1);
        if run_type == RunType::Plain && !self.states.is_empty() && rng.percent(derived_percent) {
            return self.derive(test, seed, rng);
        }
        if run_type == RunType::Outage && !self.states.is_empty() && rng.percent(INTERRUPTED_PERCENT) {
            let mut interrupt = |_| {
                let state = &self.states[rng.below(self.states.len() as u64) as usize];
                tailor.interrupt(&test.config, &state.parent, &mut rng)
            };
            if let Some(case) = (0..CANDIDATES).find_map(&mut interrupt) {
                return Some(case);
            }
        }
        Some(Case { seed, plan: tailor.plan(&test.config, test.generate, run_type, seed) })
    }

    /// Returns a dense plan or a continuation, for one of the rarest states.
    fn derive(&mut self, test: &Test, seed: u64, mut rng: Rng) -> Option<Case<Plan>> {
        let candidates = (0..CANDIDATES).map(|_| rng.below(self.states.len() as u64) as usize);
        let rarest = candidates.min_by_key(|it| self.states[*it].runs + self.states[*it].continuations)?;
        let state = &mut self.states[rarest];
        let is_dense = rng.percent(DENSE_PERCENT);
        let mut case = if is_dense {
            mutation::dense(&test.config, test.generate, &state.parent, seed, rng)
        } else {
            state.continuations += 1;
            mutation::continuation(&test.config, test.generate, &state.parent, state.at_ms, rng)
        };
        if let Some(Tailor { profile, .. }) = &self.tailor {
            // A continuation needs its earlier faults to reach the state again.
            let from_ms = if is_dense { 0 } else { state.at_ms };
            tailoring::replace_idle_faults(
                &test.config,
                &mut case.plan,
                profile,
                from_ms,
                &mut Rng::new(seed, "tailoring"),
            );
        }
        Some(case)
    }
}
