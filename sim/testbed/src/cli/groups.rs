//! Groups the failures of one oracle by what their shrunk plans need, so that a frequent bug does not hide a rare one.

use std::collections::BTreeSet;

use eraft_testbed_core::shrink::{Effort, Search, ShrinkError};
use eraft_testbed_core::{Case, RunError};

use super::artifacts::watch_shrinking;
use super::tally::Group;
use crate::execution::test::{AsSubject, Test};
use crate::plan::{FaultKind, Plan};
use crate::recording::outcome::{Outcome, can_repeat};

/// The maximum number of runs for shrinking one failure.
const RUNS_MAX: u64 = 300;

/// Faults that usually expose the same bugs have the same category.
fn category(kind: FaultKind) -> &'static str {
    use FaultKind::*;
    match kind {
        Crash | CrashAtSync => "a power loss",
        Kill | Terminate | Move => "a restart",
        Pause | Partition | Link | BlockIn | BlockOut | Delay | Loss | Reset | Hold | DnsSlow => {
            "late or lost messages"
        }
        Duplicate | HoldCopy => "duplicates",
        Drift | Jump => "a wrong clock",
        DiskSlow => "a slow disk",
        DiskFull | DiskError => "a disk error",
    }
}

/// The categories of a run's faults, its actions, and its settings that do not have their first value.
fn needs(plan: &Plan, outcome: &Outcome) -> Vec<String> {
    let faults = outcome.hits.keys().filter_map(|place| plan.faults.get(*place));
    let faults =
        faults.map(|it| if it.is_lasting { "a minority down" } else { category(it.kind) }.to_owned());
    let actions = plan.actions.iter().map(|action| action.name.clone());
    let settings = outcome.settings.iter().filter(|(_, setting)| setting.position > 0);
    let switches = outcome.switches.first().map(|_| "a thread switch".to_owned());
    let all = faults
        .chain(switches)
        .chain(actions)
        .chain(settings.map(|(name, setting)| format!("{name} = {}", setting.text)));
    all.collect::<BTreeSet<_>>().into_iter().collect()
}

pub(super) fn describe(needs: &[String]) -> String {
    if needs.is_empty() { "no fault".to_owned() } else { needs.join(" + ") }
}

/// A shrunk failure that belongs to no known group.
pub(super) struct Novelty {
    pub needs: Vec<String>,
    pub case: Case<Plan>,
    pub outcome: Outcome,
}

pub(super) struct Grouper<'a> {
    pub test: &'a Test,
    pub jobs: usize,
    /// The maximum number of groups of each kind of failure.
    pub limit: usize,
    /// The number of runs that shrinking has used.
    pub runs: u64,
    /// The time limit for shrinking one failure.
    pub seconds: u64,
}

impl Grouper<'_> {
    /// Shrinks a failure, unless a known group may explain it and shrinking has used a third of all runs.
    pub fn classify(
        &mut self,
        (case, outcome): (&Case<Plan>, &Outcome),
        groups: &[Group],
        campaign_runs: u64,
    ) -> Result<Option<Novelty>, RunError> {
        let Some(violation) = outcome.violation.as_ref() else { return Ok(None) };
        let known: Vec<&Group> = groups.iter().filter(|it| it.fingerprint == violation.fingerprint).collect();
        let present = needs(&case.plan, outcome);
        let is_explained = known.iter().any(|group| group.needs.iter().all(|need| present.contains(need)));
        if known.len() >= self.limit
            || (is_explained && 2 * self.runs > campaign_runs)
            || !can_repeat(&violation.fingerprint)
        {
            return Ok(None);
        }
        let (subject, effort) = (AsSubject(self.test), Effort { jobs: self.jobs, runs_max: RUNS_MAX });
        let progress = watch_shrinking(self.seconds);
        let mut search = match Search::new(&subject, case.clone(), &violation.fingerprint, effort, &progress)
        {
            Ok(search) => search,
            Err(ShrinkError::Run(error)) => return Err(error),
            Err(ShrinkError::Another { .. }) => return Ok(None),
        };
        search.repeat(crate::search::shrink::quick_round)?;
        self.runs += search.runs;
        let needs = needs(&search.best.plan, &search.outcome);
        let is_new = known.iter().all(|group| group.needs != needs);
        Ok(is_new.then_some(Novelty { needs, case: search.best, outcome: search.outcome }))
    }
}
