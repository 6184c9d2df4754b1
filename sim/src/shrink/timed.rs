//! Removes operations without changing when the remaining ones start.
//!
//! An ordinary removal keeps the pauses between operations, but not the time that the removed operations took. The later
//! operations then start earlier, and miss the fault that they have to coincide with.

use std::ops::Range;

use eraft_sim_plan::scenario::places;
use eraft_sim_plan::scene::Scene;
use eraft_sim_plan::schedule::Plan;
use eraft_testbed_core::Case;

use super::Shrinker;
use super::work::Work;
use crate::runner::RunError;

/// Longer lists of operations are left to the ordinary removal, which needs no extra run after each success.
const OPERATIONS_MAX: usize = 128;

impl Shrinker<'_, '_> {
    /// Removes series of each client's operations, long series first, and keeps the start times of the others.
    pub(super) fn operations_in_place(&mut self) -> Result<(), RunError> {
        let plan = &self.best.plan;
        // With a pipeline, operations do not start in the order of the plan.
        if plan.faults.is_empty() || plan.configuration.workload.pipeline > 1 {
            return Ok(());
        }
        for client in 0..plan.operations.len() {
            let mut size = usize::MAX;
            while (2..=OPERATIONS_MAX).contains(&self.best.plan.operations[client].len()) && !self.is_over() {
                let starts = start_times(&self.record()?.0, client);
                let series = series(self.best.plan.operations[client].len().min(starts.len()), size);
                let without = |removed: &Range<usize>| Case {
                    plan: without(&self.best.plan, client, removed.clone(), &starts),
                    seed: self.best.seed,
                };
                let candidates: Vec<Case<Plan>> = series.iter().map(without).collect();
                let Some(place) = self.try_first(&candidates)? else { break };
                size = series[place].len();
            }
        }
        Ok(())
    }
}

/// The times, in microseconds, at which the client at position `client` started its operations.
fn start_times(scene: &Scene, client: usize) -> Vec<u64> {
    let name = places::client_name(client as u64 + 1);
    scene.invocations.iter().filter(|(lane, _)| scene.lanes.word(*lane) == name).map(|(_, at)| *at).collect()
}

/// Lists series of at most `size` among `len` operations, each of which is followed by another operation. They are
/// aligned to the end, because the first operation opens the client's session and often has to stay.
fn series(len: usize, size: usize) -> Vec<Range<usize>> {
    let last = len.saturating_sub(1);
    let all_but_first = (2..=size).contains(&last.saturating_sub(1)).then_some(1..last);
    let sizes =
        std::iter::successors(Some(size.min(last)), |size| Some(size / 2)).take_while(|size| *size > 0);
    let of_size = |size| (1..=last).rev().step_by(size).map(move |end: usize| end.saturating_sub(size)..end);
    let mut series: Vec<Range<usize>> = sizes.flat_map(of_size).collect();
    if let Some(all_but_first) = all_but_first.filter(|it| !series.contains(it)) {
        series.insert(1, all_but_first);
    }
    series
}

/// Returns `plan` without the operations `removed` of `client`. The next operation waits until its time in `starts`.
fn without(plan: &Plan, client: usize, removed: Range<usize>, starts: &[u64]) -> Plan {
    let (first, next) = (removed.start, removed.end);
    let think_ms = plan.operations[client][first].think_ms + (starts[next] - starts[first]) / 1_000;
    let mut plan = plan.clone();
    Work::Operations.remove(&mut plan, client, removed);
    plan.operations[client][first].think_ms = think_ms;
    plan
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::Scenario;
    use eraft_sim_plan::schedule::Operation;

    use super::*;

    #[test]
    fn series_never_include_the_last_operation() {
        assert_eq!(series(5, usize::MAX), [0..4, 1..4, 2..4, 0..2, 3..4, 2..3, 1..2, 0..1]);
        assert_eq!(series(3, 1), [1..2, 0..1]);
        assert!(series(1, usize::MAX).is_empty() && series(0, usize::MAX).is_empty());
    }

    #[test]
    fn removal_adds_the_duration_of_the_removed_operations_to_the_next_pause() {
        let mut plan = Plan::new(&Scenario::parse("s.toml", "").unwrap(), 1);
        let operation = |key| Operation::try_from(format!("put k{key} after 10ms")).unwrap();
        plan.operations = vec![(0..4).map(operation).collect()];
        let left = without(&plan, 0, 1..3, &[10_000, 25_000, 40_000, 2_025_000]).operations.remove(0);
        let left: Vec<String> = left.into_iter().map(Into::into).collect();
        assert_eq!(left, ["put k0 after 10ms", "put k3 after 2010ms"]);
    }
}
