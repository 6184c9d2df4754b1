//! Counts what each layer of the default campaign has covered.

use std::collections::BTreeMap;

use eraft_sim_pure::scheduler::early_endings;
use serde::Serialize;

use super::output::shortened;
use crate::fuzz::schedulers::Batches;
use crate::fuzz::{Run, layers};

/// The totals by the name of the layer.
#[derive(Debug, Default, Serialize)]
pub(super) struct LayerTotals(BTreeMap<String, Totals>);

#[derive(Debug, Default, Serialize)]
struct Totals {
    runs: u64,
    not_passed: u64,
    seconds: f64,
    events: BTreeMap<String, u64>,
}

impl LayerTotals {
    pub(super) fn add(&mut self, run: &Run) {
        let line = &run.line;
        let totals = self.0.entry(line.scenario.clone()).or_default();
        totals.runs += 1;
        totals.not_passed += u64::from(line.is_finding());
        totals.seconds += line.wall_seconds;
        let mut add = |name: &str, count: u64| *totals.events.entry(name.to_owned()).or_default() += count;
        if Batches::has_produced(line) {
            run.judged.iter().for_each(|(name, count)| add(name, *count));
        } else {
            add("faults", line.faults.values().sum());
            add("migrations", line.migrations);
            add("operations", line.operations);
        }
    }

    /// The layers whose turn did not come before the campaign ended.
    pub(super) fn unreached(&self) -> Vec<String> {
        layers::names().filter(|name| !self.0.contains_key(*name)).map(str::to_owned).collect()
    }

    /// The schedulers of which no schedule has finished, each with an explanation. A single batch is too small to tell.
    pub(super) fn unfinished(&self) -> Vec<String> {
        let explain = |(name, totals): (&String, &Totals)| {
            let (early, all) =
                (totals.events.get(Batches::ENDED_EARLY)?, totals.events.get(Batches::SCHEDULES)?);
            early_endings(*early, *all)
                .filter(|_| early == all)
                .map(|text| format!("{name} has ended {text}"))
        };
        self.0.iter().filter_map(explain).collect()
    }

    /// Returns a line of the summary for each layer that has run, and one for the others.
    pub(super) fn facts(&self, details: bool) -> Vec<(&'static str, String)> {
        let all_seconds: f64 = self.0.values().map(|totals| totals.seconds).sum();
        let mut facts = vec![("layer", "  runs  failed  time  covered".to_owned())];
        for name in layers::names() {
            let Some(Totals { runs, not_passed, seconds, events }) = self.0.get(name) else {
                continue;
            };
            let percent = 100.0 * seconds / all_seconds;
            let seen = events.iter().filter(|(_, count)| **count > 0);
            let covered: Vec<String> = seen.map(|(event, count)| format!("{event} {count}")).collect();
            facts
                .push((name, format!("{runs:>6}  {not_passed:>6}  {percent:>3.0}%  {}", covered.join(", "))));
        }
        let unreached = self.unreached();
        if !unreached.is_empty() {
            facts.push(("not run", shortened("", &unreached, details)));
        }
        facts
    }
}
