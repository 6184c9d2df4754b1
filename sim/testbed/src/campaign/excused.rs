//! Counts the excuses of a campaign for its summary.

use std::collections::BTreeMap;

use eraft_testbed_core::plural::count;
use serde::{Deserialize, Serialize};

use crate::warnings::Excuse;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Excused {
    /// The keys are names, because stored results may have excuses that no longer exist.
    uses: BTreeMap<String, u64>,
    /// The number of runs with an excuse that is not routine.
    runs: u64,
    /// The number of runs whose excuses were counted. The results of release 0.1.7 and earlier have no counts.
    counted_runs: u64,
}

impl Excused {
    pub fn add_run(&mut self, uses: &BTreeMap<Excuse, u64>) {
        let has_failure = uses.keys().any(|excuse| !excuse.is_routine());
        self.merge(Self { uses: named(uses), runs: has_failure.into(), counted_runs: 1 });
    }

    pub fn merge(&mut self, other: Self) {
        for (excuse, uses) in other.uses {
            let total = self.uses.entry(excuse).or_default();
            *total = total.saturating_add(uses);
        }
        self.runs = self.runs.saturating_add(other.runs);
        self.counted_runs = self.counted_runs.saturating_add(other.counted_runs);
    }

    /// The lines of the summary of a campaign with `all_runs` runs.
    pub fn facts(&self, all_runs: u64, has_details: bool) -> Vec<(&'static str, String)> {
        let (routine, failures): (Vec<_>, Vec<_>) = self.uses.iter().partition(|(it, _)| is_routine(it));
        let total = failures.iter().fold(0, |total: u64, (_, uses)| total.saturating_add(**uses));
        let mut text = match total {
            0 => "none".to_owned(),
            _ => format!("{} in {}: {}", count(total, "failure"), count(self.runs, "run"), list(&failures)),
        };
        if all_runs > self.counted_runs {
            let uncounted = count(all_runs - self.counted_runs, "run");
            text += &format!("; an earlier release has not counted those of {uncounted}");
        }
        let mut facts = vec![("excused", text)];
        if has_details && !routine.is_empty() {
            facts.push(("tolerated", list(&routine)));
        }
        facts
    }
}

/// The line that counts the excused failures of one run, if it has any.
pub(crate) fn of_run(uses: &BTreeMap<Excuse, u64>) -> Option<String> {
    let uses = named(uses);
    let failures: Vec<_> = uses.iter().filter(|(name, _)| !is_routine(name)).collect();
    (!failures.is_empty()).then(|| format!("excused: {}", list(&failures)))
}

fn named(uses: &BTreeMap<Excuse, u64>) -> BTreeMap<String, u64> {
    uses.iter().map(|(excuse, uses)| (excuse.name().to_owned(), *uses)).collect()
}

fn is_routine(name: &str) -> bool {
    Excuse::ALL.iter().any(|it| it.is_routine() && it.name() == name)
}

fn list(uses: &[(&String, &u64)]) -> String {
    uses.iter().map(|(name, uses)| format!("{name} {uses}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excused_counts_failures_always_and_routine_excuses_in_the_details() {
        let mut excused = Excused::default();
        excused.add_run(&[(Excuse::NotReady, 4)].into());
        assert_eq!(excused.facts(1, false), [("excused", "none".to_owned())]);

        excused.add_run(&[(Excuse::GaveUp, 2), (Excuse::DiskError, 1)].into());
        let stored: Excused = serde_json::from_str(&serde_json::to_string(&excused).unwrap()).unwrap();
        excused.merge(stored);
        let lines = excused.facts(4, true);
        assert_eq!(lines[0].1, "6 failures in 2 runs: disk-error 2, gave-up 4");
        assert_eq!(lines[1], ("tolerated", "not-ready 8".to_owned()));
    }

    #[test]
    fn excused_names_the_runs_that_an_earlier_release_has_not_counted() {
        let lines = Excused::default().facts(3, false);
        assert_eq!(lines[0].1, "none; an earlier release has not counted those of 3 runs");
    }
}
