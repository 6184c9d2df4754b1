//! Groups the failures of one oracle by what their shrunk plans need, so that a frequent bug does not hide a rare one.

use std::collections::BTreeSet;

use eraft_testbed_core::shrink::{Effort, Search, ShrinkError};
use eraft_testbed_core::{Case, RunError};

use super::parallel::unless_interrupted;
use super::progress::watch_shrinking;
use super::tally::Tally;
use super::trial::{Origin, Trial};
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
        ProcessKill => "a killed child process",
        DiskFull | DiskError => "a disk error",
    }
}

/// The categories of a run's faults, its actions, and its settings that do not have their first value.
fn needs(plan: &Plan, outcome: &Outcome) -> Vec<String> {
    let faults = outcome.effective_faults(plan);
    let faults =
        faults.map(|it| if it.is_lasting { "a minority down" } else { category(it.kind) }.to_owned());
    let actions = plan.actions.iter().map(|action| action.name.clone());
    let settings = outcome.settings.iter().filter(|(_, setting)| setting.position > 0);
    let switches = outcome.switches.first().map(|_| "a thread switch".to_owned());
    let all = faults
        .chain(outcome.outage_ms.map(|_| "a long outage".to_owned()))
        .chain(switches)
        .chain(actions)
        .chain(settings.map(|(name, setting)| format!("{name} = {}", setting.text)));
    all.collect::<BTreeSet<_>>().into_iter().collect()
}

pub(crate) fn describe(needs: &[String]) -> String {
    if needs.is_empty() { "no fault".to_owned() } else { needs.join(" + ") }
}

pub(crate) struct Shrunk {
    pub needs: Vec<String>,
    pub case: Case<Plan>,
    pub outcome: Outcome,
    /// The number of runs that shrinking has used.
    pub runs: u64,
    /// Whether a limit has ended the search.
    pub is_partial: bool,
}

pub(crate) struct Grouper {
    pub jobs: usize,
    /// The maximum number of groups of each kind of failure.
    pub limit: usize,
    /// The time limit for shrinking one failure.
    pub seconds: u64,
}

impl Grouper {
    /// Whether to shrink a failure. It is not if a known group may explain it and shrinking has used a third of all runs.
    pub fn wants(&self, trial: &Trial, outcome: &Outcome, tally: &Tally, runs: u64) -> bool {
        let Some(violation) = outcome.violation.as_ref() else { return false };
        let known: Vec<_> = tally.groups_of(&violation.fingerprint).collect();
        let present = needs(&trial.case.plan, outcome);
        let is_explained = known.iter().any(|group| group.iter().all(|need| present.contains(need)));
        let is_over_budget = tally.shrinking_runs > runs / 2 && trial.origin != Origin::Shrunk;
        known.len() < self.limit && !(is_explained && is_over_budget) && can_repeat(&violation.fingerprint)
    }

    /// Returns `None` if the failure does not repeat, or if no group is wanted.
    pub fn shrink(&self, test: &Test, trial: &Trial, fingerprint: &str) -> Result<Option<Shrunk>, RunError> {
        if self.limit == 0 {
            return Ok(None);
        }
        let (subject, effort) = (AsSubject(test), Effort { jobs: self.jobs, runs_max: RUNS_MAX });
        let progress = watch_shrinking(self.seconds);
        let mut search = match Search::new(&subject, trial.case.clone(), fingerprint, effort, &progress) {
            Ok(search) => search,
            Err(ShrinkError::Run(error)) => return Err(error),
            Err(ShrinkError::Another { .. }) => return Ok(None),
        };
        if trial.origin != Origin::Shrunk {
            unless_interrupted(search.repeat(crate::search::shrink::quick_round))?;
        }
        let needs = needs(&search.best.plan, &search.outcome);
        Ok(Some(Shrunk {
            needs,
            is_partial: search.is_over(),
            runs: search.runs,
            case: search.best,
            outcome: search.outcome,
        }))
    }
}
