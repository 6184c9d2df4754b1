//! Finds the pairs of catalogue entries that have met in a run.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use eraft_sim_plan::scenario::Catalogue;
use eraft_sim_plan::schedule::{FaultEvent, Plan};
use eraft_sim_pure::outcome::Hit;

/// The pairs of the plan's kinds, by their indexes, that were `delivered` and whose `hits` have lasted until a common moment.
pub(super) fn of(plan: &Plan, hits: &[Hit], delivered: &BTreeMap<String, u64>) -> Vec<[usize; 2]> {
    let fired = BTreeMap::from_iter(hits.iter().map(|hit| (hit.fault.as_str(), hit.at_ms)));
    let spans_of = |kind: &String| {
        let has_effect = delivered.get(kind).is_some_and(|count| *count > 0);
        let faults = plan.faults.iter().filter(|fault| has_effect && fault.kind().id() == kind);
        Vec::from_iter(faults.filter_map(|fault| Some(span(plan, fault, *fired.get(fault.id.as_str())?))))
    };
    let spans = Vec::from_iter(plan.kinds.iter().map(spans_of));
    let overlap = |[one, other]: &[usize; 2]| {
        spans[*one].iter().any(|a| spans[*other].iter().any(|b| a.start() <= b.end() && b.start() <= a.end()))
    };
    (0..spans.len()).flat_map(|other| (0..other).map(move |one| [one, other])).filter(overlap).collect()
}

/// The milliseconds in which an action that fires at `at_ms` has an effect. The cluster gets one election timeout to deal with a single event.
fn span(plan: &Plan, fault: &FaultEvent, at_ms: u64) -> RangeInclusive<u64> {
    let kind = fault.kind();
    let lasts = kind.catalogue() == Catalogue::Workload || kind.stays_active() || kind.may_last();
    let unlimited = if lasts { u64::MAX } else { plan.configuration.cluster.election_timeout_ms };
    at_ms..=at_ms.saturating_add(fault.duration_ms.unwrap_or(unlimited))
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::Scenario;

    use super::*;

    #[test]
    fn overlaps_need_an_effect_of_both_kinds_at_the_same_time() {
        let text = "faults = [{ at_ms = 0, action = 'net.reset', target = 'all' }, \
                    { at_ms = 1, action = 'node.pause', target = 'n1', duration_ms = 50 }]";
        let plan = Plan::new(&Scenario::parse("s.toml", text).unwrap(), 0);
        let overlaps = |reset_ms, pauses| {
            let hit = |fault: &FaultEvent, at_ms| Hit { fault: fault.id.clone(), at_ms, parties: Vec::new() };
            let delivered = [("net.reset".to_owned(), 1), ("node.pause".to_owned(), pauses)].into();
            of(&plan, &[hit(&plan.faults[0], reset_ms), hit(&plan.faults[1], 1_000)], &delivered).len()
        };
        assert_eq!([600, 800, 1_040, 1_060].map(|reset_ms| overlaps(reset_ms, 1)), [0, 1, 1, 0]);
        assert_eq!(overlaps(1_040, 0), 0);
    }
}
