//! The shrinking passes that simplify the targets, duration, timing and intensity of faults.

use eraft_sim_plan::scenario::fault::Decision;
use eraft_sim_plan::scenario::{Direction, Target};
use eraft_sim_plan::schedule::{FaultEvent, Plan};
use eraft_sim_pure::outcome::Outcome;

use super::Shrinker;
use super::passes::hit_of;
use super::work::without_pauses;
use crate::runner::RunError;

/// Times are rounded down to multiples of these values, coarsest first.
const GRIDS_MS: [u64; 3] = [1_000, 100, 10];
/// Fractions of a fault's duration that are tried, in eighths.
const EIGHTHS: [u64; 3] = [1, 2, 4];

impl Shrinker<'_, '_> {
    /// Simplifies each fault, one after the other, and then the pauses between operations.
    pub(super) fn simpler_faults(&mut self) -> Result<(), RunError> {
        for place in 0..self.best.plan.faults.len() {
            self.each(|plan, outcome| {
                let fault = &plan.faults[place];
                simpler(fault, outcome).into_iter().map(|simpler| with_fault(plan, place, simpler)).collect()
            })?;
        }
        self.each(|plan, _| {
            let mut at_once = plan.clone();
            without_pauses(&mut at_once);
            if at_once == *plan { Vec::new() } else { vec![at_once] }
        })
    }
}

fn with_fault(plan: &Plan, place: usize, fault: FaultEvent) -> Plan {
    let mut plan = plan.clone();
    plan.faults[place] = fault;
    plan
}

/// Returns simpler forms of `fault`, the simplest first. Each is strictly simpler, so that shrinking terminates.
fn simpler(fault: &FaultEvent, outcome: &Outcome) -> Vec<FaultEvent> {
    let mut forms = Vec::new();
    let mut add = |change: &dyn Fn(&mut FaultEvent)| {
        let mut form = fault.clone();
        change(&mut form);
        if form != *fault {
            forms.push(form);
        }
    };
    let hit = outcome.hits.iter().find(|hit| hit.fault == fault.id);
    if let (Some(_), Some(hit)) = (fault.after, hit)
        && fault.target != Target::There
    {
        add(&|form| (form.after, form.delay_after_ms, form.at_ms) = (None, 0, hit.at_ms));
    }
    if !matches!(fault.target, Target::Nodes(_) | Target::Clients(_) | Target::Leader | Target::There) {
        let parties = hit_of(outcome, &fault.id);
        for party in &parties {
            add(&|form| form.target = party.clone());
        }
        add(&|form| form.target = Target::Leader);
    }
    if let Target::Nodes(named) = &fault.target
        && named.len() > 1
    {
        for node in named {
            add(&|form| form.target = Target::Nodes(vec![*node]));
        }
    }
    if fault.delay_after_ms > 0 {
        add(&|form| form.delay_after_ms = 0);
    }
    for action in fault.action.simpler() {
        add(&|form| form.action = action.clone());
    }
    // The direction of a decision is part of its message's name.
    if Decision::of(&fault.action).is_none() {
        add(&|form| form.direction = Direction::Both);
    }
    if let Some(duration_ms) = fault.duration_ms {
        for eighths in EIGHTHS {
            let shorter = duration_ms * eighths / 8;
            if shorter > 0 {
                add(&|form| form.duration_ms = Some(shorter));
            }
        }
        for grid in GRIDS_MS {
            let round = duration_ms / grid * grid;
            if round > 0 {
                add(&|form| form.duration_ms = Some(round));
            }
        }
    }
    for grid in GRIDS_MS {
        add(&|form| form.at_ms = fault.at_ms / grid * grid);
    }
    forms
}
