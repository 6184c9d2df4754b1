//! The summary of a campaign. Each line fits a terminal, unless `--details` asks for complete lists.

use std::collections::{BTreeMap, BTreeSet};

use eraft_sim_plan::scenario::{ActionKind, OF_PARKING, buggify_catalogue};
use eraft_sim_pure::allowances::Usage;
use eraft_sim_pure::coverage::Coverage;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{
    self, AVAILABILITY_CLIENTS, AVAILABILITY_LEADER, OVERTAKING, TXN_UNPROVED, occasions_key,
};
use eraft_sim_pure::scope::Scope;
use serde::Serialize;

use super::layer_totals::LayerTotals;
use super::output::{shortened, top_counts};
use crate::fuzz::schedulers::Batches;
use crate::fuzz::{Head, Run, Summary};

/// The oracles that count the occasions on which they might apply, each with the name of an occasion.
const CONDITIONAL: [(&str, &str); 2] =
    [(AVAILABILITY_LEADER, "heartbeats"), (AVAILABILITY_CLIENTS, "operations")];

/// The reason why a campaign or a sweep without runs is no pass.
pub(super) const NO_RUNS: &str =
    "no seed was run; give --seeds a seed for each --shard, and the command time to run it";

/// The statistics of a campaign that [`Summary`] does not have.
#[derive(Debug, Default)]
pub(super) struct Statistics {
    /// The checks and the occasions of each oracle in `CONDITIONAL`.
    applied: [(u64, u64); CONDITIONAL.len()],
    runs: u64,
    /// The runs whose transactions showed no anomaly, but were not proved serializable.
    unproved: u64,
    /// The runs that have used any exemption, and the number of runs that have used each.
    exempted: u64,
    exemptions: BTreeMap<&'static str, u64>,
    /// How often each kind of event has overtaken a task at each point, as `point/event`.
    overtaking: BTreeMap<String, u64>,
    /// The oracles that compare a quantity with a bound.
    allowances: BTreeMap<&'static str, Usage>,
    /// Each enabled oracle, with the number of runs in which it checked something.
    exercised: BTreeMap<String, u64>,
    /// Each enabled kind of fault, with the kinds that had an effect in a run in which it had one.
    partners: BTreeMap<String, BTreeSet<String>>,
    /// Only in the default campaign.
    layers: Option<LayerTotals>,
    /// The options that change what a pass means: `--no-premises`, `--skip` and `--set`. Older results do not record them.
    options: Option<Vec<String>>,
}

impl Statistics {
    pub(super) fn of(head: &Head, runs: &[Run]) -> Self {
        let mut statistics =
            Self { layers: head.is_default_campaign().then(LayerTotals::default), ..Self::default() };
        runs.iter().for_each(|run| statistics.add(run));
        statistics
    }

    pub(super) fn with_options(self, options: Option<Vec<String>>) -> Self {
        Self { options, ..self }
    }

    /// The options as a command line has them, unless there are none.
    pub(super) fn options(&self) -> Option<String> {
        self.options.as_ref().filter(|options| !options.is_empty()).map(|options| options.join(" "))
    }

    pub(super) fn add(&mut self, run: &Run) {
        if let Some(layers) = &mut self.layers {
            layers.add(run);
        }
        if Batches::has_produced(&run.line) {
            return;
        }
        for ((oracle, _), (checks, occasions)) in CONDITIONAL.iter().zip(&mut self.applied) {
            *checks += run.judged.get(*oracle).unwrap_or(&0);
            *occasions += run.judged.get(&occasions_key(oracle)).unwrap_or(&0);
        }
        self.runs += 1;
        self.unproved += u64::from(run.judged.contains_key(TXN_UNPROVED));
        let used: Vec<_> = Exemption::ALL.iter().filter(|it| run.judged.contains_key(&it.key())).collect();
        self.exempted += u64::from(!used.is_empty());
        for exemption in used {
            *self.exemptions.entry(exemption.id()).or_default() += 1;
        }
        for (pair, count) in
            run.judged.iter().filter_map(|(key, count)| Some((key.strip_prefix(OVERTAKING)?, count)))
        {
            *self.overtaking.entry(pair.to_owned()).or_default() += count;
        }
        for (oracle, usage) in
            oracles::ids().filter_map(|oracle| Some((oracle, Usage::of(oracle, &run.judged)?)))
        {
            self.allowances.entry(oracle).or_default().add(usage);
        }
        let conditional = run.judged.keys().filter(|id| oracles::ids().any(|oracle| oracle == *id));
        for oracle in run.checks.iter().chain(conditional).collect::<BTreeSet<_>>() {
            *self.exercised.entry(oracle.clone()).or_default() +=
                u64::from(run.judged.get(oracle) > Some(&0));
        }
        for kind in &run.kinds {
            self.partners.entry(kind.clone()).or_default();
        }
        for pair in &run.overlaps {
            let [Some(one), Some(other)] = pair.map(|index| run.kinds.get(index)) else { continue };
            self.partners.entry(one.min(other).clone()).or_default().insert(one.max(other).clone());
        }
    }

    pub(super) fn unreached_layers(&self) -> Vec<String> {
        self.layers.as_ref().map(LayerTotals::unreached).unwrap_or_default()
    }

    /// See [`LayerTotals::unfinished`].
    pub(super) fn unfinished_layers(&self) -> Vec<String> {
        self.layers.as_ref().map(LayerTotals::unfinished).unwrap_or_default()
    }

    /// Returns the pairs of enabled kinds that one run can have.
    fn possible_pairs(&self) -> impl Iterator<Item = [&str; 2]> {
        let kinds = || self.partners.keys().map(String::as_str);
        let pairs = kinds()
            .flat_map(move |one| kinds().filter(move |other| *other > one).map(move |other| [one, other]));
        pairs.filter(
            |pair| !matches!(pair.map(ActionKind::by_id), [Some(one), Some(other)] if !one.can_meet(other)),
        )
    }

    /// Returns the possible pairs whose effects never overlapped.
    fn uncombined(&self) -> Vec<[&str; 2]> {
        self.possible_pairs().filter(|[one, other]| !self.partners[*one].contains(*other)).collect()
    }

    /// Returns the contents of the `--summary` file.
    pub(super) fn with<'a>(&'a self, summary: &'a Summary) -> impl Serialize + 'a {
        #[derive(Serialize)]
        struct Whole<'a> {
            #[serde(flatten)]
            summary: &'a Summary,
            options: &'a Option<Vec<String>>,
            pairs_never_combined: Vec<[&'a str; 2]>,
            runs_by_oracle: &'a BTreeMap<String, u64>,
            runs_unproved: u64,
            runs_by_exemption: &'a BTreeMap<&'static str, u64>,
            overtaking: &'a BTreeMap<String, u64>,
            allowances: &'a BTreeMap<&'static str, Usage>,
            #[serde(skip_serializing_if = "Option::is_none")]
            layers: Option<&'a LayerTotals>,
        }
        Whole {
            summary,
            options: &self.options,
            pairs_never_combined: self.uncombined(),
            runs_by_oracle: &self.exercised,
            runs_unproved: self.unproved,
            runs_by_exemption: &self.exemptions,
            overtaking: &self.overtaking,
            allowances: &self.allowances,
            layers: self.layers.as_ref(),
        }
    }

    /// Says how many of the simulated clusters' runs have used each exemption, the most frequent first.
    fn exemptions(&self, details: bool) -> String {
        let Self { exempted, runs, .. } = self;
        if *exempted == 0 {
            return "none".to_owned();
        }
        let mut used = Vec::from_iter(&self.exemptions);
        used.sort_by_key(|(_, runs)| std::cmp::Reverse(**runs));
        let used: Vec<String> = used.iter().map(|(id, runs)| format!("{id} {runs}")).collect();
        shortened(&format!("in {exempted} of {runs} runs: "), &used, details)
    }

    /// Counts the pairs of a parked step and a kind of event that has overtaken it.
    fn overtaking(&self) -> Option<String> {
        let steps: BTreeSet<&str> =
            self.overtaking.keys().filter_map(|pair| Some(pair.split_once('/')?.0)).collect();
        let all = buggify_catalogue().filter(|(id, _)| id.starts_with(OF_PARKING)).count();
        let pairs = self.overtaking.len();
        (pairs > 0).then(|| {
            format!("{pairs} pairs of a parked step and an event, at {} of {all} steps", steps.len())
        })
    }

    /// Says how tight the bounds of the oracles were, the one that could least often fail first.
    fn allowances(&self) -> Vec<String> {
        let exceedable_percent = |usage: &Usage| (100 * usage.exceedable).div_ceil(usage.checks.max(1));
        let mut usages = Vec::from_iter(&self.allowances);
        usages.sort_by_key(|(_, usage)| exceedable_percent(usage));
        let line = |(oracle, usage): (&&str, &Usage)| {
            format!(
                "{oracle}: up to {}% used; the workload could exceed it in {}% of {} checks",
                usage.used_percent_max,
                exceedable_percent(usage),
                usage.checks
            )
        };
        usages.into_iter().map(line).collect()
    }

    fn facts(&self, details: bool) -> Vec<(&'static str, String)> {
        let counted = CONDITIONAL.iter().zip(self.applied).filter(|(_, (_, occasions))| *occasions > 0);
        let mut facts: Vec<_> = counted
            .map(|((oracle, unit), (checks, occasions))| {
                (
                    "applied",
                    format!("{oracle} to {}% of {occasions} {unit} during faults", 100 * checks / occasions),
                )
            })
            .collect();
        let mut exercised = Vec::from_iter(&self.exercised);
        exercised.sort_by_key(|(_, runs)| **runs);
        let share = |(oracle, runs): (&String, &u64)| {
            format!("{oracle} {:.1}%", 100.0 * *runs as f64 / self.runs as f64)
        };
        if !exercised.is_empty() {
            facts.push((
                "runs checked",
                shortened("", &exercised.into_iter().map(share).collect::<Vec<_>>(), details),
            ));
        }
        facts.extend(
            self.allowances()
                .into_iter()
                .take(if details { usize::MAX } else { 1 })
                .map(|line| ("allowance", line)),
        );
        let (pairs, never) = (self.possible_pairs().count(), self.uncombined());
        if pairs > 0 {
            facts.push((
                "fault pairs",
                format!("{} of {pairs} had an effect at the same time", pairs - never.len()),
            ));
        }
        if !never.is_empty() {
            let never: Vec<String> = never.iter().map(|pair| pair.join(" + ")).collect();
            facts.push(("never combined", shortened("", &never, details)));
        }
        facts
    }
}

/// Returns the lines of the summary. `memory_bytes_max` is the peak memory of this process, if it made the runs.
pub(super) fn facts(
    summary: &Summary,
    statistics: &Statistics,
    memory_bytes_max: Option<u64>,
    details: bool,
) -> Vec<(&'static str, String)> {
    let Summary { runs, sim_seconds, wall_seconds, .. } = *summary;
    let per_second = |count: f64| if wall_seconds > 0.0 { count / wall_seconds } else { 0.0 };
    let verdicts = summary.verdicts.iter().map(|(word, count)| format!("{count} {word}"));
    let verdicts = verdicts.collect::<Vec<_>>().join(", ");
    let verdicts = if verdicts.is_empty() { verdicts } else { format!(" ({verdicts})") };
    let mut facts = statistics.layers.as_ref().map(|layers| layers.facts(details)).unwrap_or_default();
    facts.extend([
        ("runs", summary.runs_of_planned() + &verdicts),
        (
            "rate",
            format!("{:.1} runs/s, {:.0} simulated s/s", per_second(runs as f64), per_second(sim_seconds)),
        ),
        ("simulated", format!("{sim_seconds:.0} s in {wall_seconds:.1} s")),
        ("operations", summary.operations.to_string()),
    ]);
    facts.extend(memory_bytes_max.map(|bytes| ("memory", format!("{} peak", bytesize::ByteSize(bytes)))));
    facts.push(("faults", top_counts(&summary.faults, details)));
    facts.push(("exemptions", statistics.exemptions(details)));
    facts.extend(statistics.overtaking().map(|line| ("overtaking", line)));
    // These lines would not fit on one screen with the layers.
    if details || statistics.layers.is_none() {
        if !summary.buggify.is_empty() {
            facts.push(("buggify", top_counts(&summary.buggify, details)));
        }
        if let Some((median, p99, max)) = summary.leader_after_ms {
            facts.push(("time to leader", format!("median {median} ms, p99 {p99} ms, max {max} ms")));
        }
        if let Some((some, runs, median, all)) = summary.migrations {
            facts.push((
                "migrations",
                format!("{all} shards moved in {some} of {runs} runs; median {median} per run"),
            ));
        }
        facts.extend(statistics.facts(details));
    }
    if summary.determinism_checked > 0 {
        let (checked, differ) = (summary.determinism_checked, summary.nondeterministic.len());
        facts.push(("determinism", format!("{checked} seeds run twice, {differ} with different digests")));
    }
    facts.push(("states", summary.coverage.counts()));
    if statistics.layers.is_some() {
        facts.push((
            "left out",
            "LevelDB, TCP, TLS and the commands; `make fuzz-production` covers them".to_owned(),
        ));
    }
    if details {
        facts.extend(unreached(&summary.coverage).map(|state| ("never reached", state)));
    }
    facts.extend(summary.findings.findings.iter().map(|finding| ("finding", finding.summary())));
    facts.extend(summary.findings.unlisted().map(|text| ("not listed", text)));
    if summary.is_interrupted {
        facts
            .push(("interrupted", "incomplete; rerun the same command with --resume to continue".to_owned()));
    }
    facts.extend(statistics.unfinished_layers().into_iter().map(|layer| ("undecided", layer)));
    facts.extend(summary.vacuous.iter().map(|vacuous| ("vacuous", vacuous.clone())));
    if runs == 0 && !summary.is_interrupted {
        facts.push(("vacuous", NO_RUNS.to_owned()));
    }
    // A sentence has its own advice.
    let ids = summary.vacuous.iter().filter_map(|it| it.rsplit(": ").next()).filter(|id| !id.contains(' '));
    let (silent, idle): (BTreeSet<&str>, _) = ids.partition(|id| oracles::ids().any(|oracle| oracle == *id));
    if !silent.is_empty() {
        let edit =
            format!("run more seeds, or set in the scenario: [checks] skip = {:?}", Vec::from_iter(silent));
        facts.push(("to decide", edit));
    }
    if !idle.is_empty() {
        let edit =
            format!("run more seeds, or remove from the scenario: {}", Vec::from_iter(idle).join(", "));
        facts.push(("to decide", edit));
    }
    facts
}

fn unreached(coverage: &Coverage) -> impl Iterator<Item = String> {
    let report = coverage.report();
    [report.states_never, report.placements_never, report.placed_never].into_iter().flatten()
}

/// The row that says what a pass means, unless every oracle was checked.
pub(super) fn scope_fact(scope: Scope) -> Option<(&'static str, String)> {
    (!scope.is_all()).then(|| ("checked", scope.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::Line;
    use crate::runner::RunOptions;

    fn statistics_of(runs: &[Run]) -> Statistics {
        Statistics::of(&Head::of(&crate::fuzz::tests::campaign(1, 1, std::path::Path::new(""))), runs)
    }

    /// A run with the given faults, each with the number of times that it had an effect.
    fn run(faults: &[(&str, u64)], checks: u64) -> Run {
        let request =
            crate::fuzz::tests::campaign(1, 1, std::path::Path::new("")).sources[0].request(0, None);
        let outcome = crate::fuzz::tests::fake(&request, &RunOptions::default()).unwrap();
        let faults: BTreeMap<_, _> = faults.iter().map(|(id, count)| ((*id).to_owned(), *count)).collect();
        let judged =
            [(AVAILABILITY_LEADER.to_owned(), checks), (occasions_key(AVAILABILITY_LEADER), 100)].into();
        Run {
            kinds: faults.keys().cloned().collect(),
            overlaps: Vec::from_iter((faults.len() > 1).then_some([0, 1])),
            judged,
            ..Line { faults, ..Line::new(&request, &outcome) }.into()
        }
    }

    #[test]
    fn statistics_count_unproved_runs() {
        let unproved = Run { judged: [(TXN_UNPROVED.to_owned(), 1)].into(), ..run(&[], 0) };
        let statistics = statistics_of(&[unproved, run(&[], 0)]);
        assert_eq!(serde_json::to_value(statistics.with(&Summary::default())).unwrap()["runs_unproved"], 1);
    }

    #[test]
    fn statistics_report_applied_oracles_and_pairs_without_a_common_effect() {
        assert_eq!(Statistics::default().facts(false), []);
        let statistics =
            statistics_of(&[run(&[("a", 1), ("b", 2), ("c", 0)], 0), run(&[("b", 1), ("c", 1)], 60)]);
        let values: Vec<String> = statistics.facts(false).into_iter().map(|(_, value)| value).collect();
        let applied = "availability.leader to 30% of 200 heartbeats during faults";
        assert_eq!(
            values,
            [applied, "availability.leader 50.0%", "2 of 3 had an effect at the same time", "a + c"]
        );
        let json = serde_json::to_value(statistics.with(&Summary::default())).unwrap();
        assert_eq!(
            (&json["pairs_never_combined"], &json["runs"]),
            (&serde_json::json!([["a", "c"]]), &0.into())
        );
    }

    #[test]
    fn summary_counts_overtaken_steps_and_names_the_loosest_allowance_first() {
        let usage = |exceedable| Usage { checks: 4, exceedable, used_percent_max: 30 };
        let pairs = ["write", "flush"].map(|event| (oracles::overtaking_key("park.watch_read", event), 1));
        let judged = usage(4).counts("lease.expires").chain(usage(0).counts("resource.log")).chain(pairs);
        let run = Run { judged: judged.collect(), ..run(&[], 0) };
        let facts = facts(&Summary::default(), &statistics_of(&[run.clone(), run]), None, false);
        let line = |name| &facts.iter().find(|(label, _)| *label == name).unwrap().1;
        assert!(
            line("overtaking").starts_with("2 pairs of a parked step and an event, at 1 of "),
            "{facts:?}"
        );
        assert_eq!(
            line("allowance"),
            "resource.log: up to 30% used; the workload could exceed it in 0% of 8 checks"
        );
    }

    #[test]
    fn summary_counts_the_runs_that_used_each_exemption() {
        let using =
            |used: &[Exemption]| Run { judged: used.iter().map(|it| (it.key(), 1)).collect(), ..run(&[], 0) };
        let line = |runs: &[Run]| {
            let facts = facts(&Summary::default(), &statistics_of(runs), None, false);
            facts.into_iter().find(|(label, _)| *label == "exemptions").unwrap().1
        };
        let runs =
            [using(&[]), using(&[Exemption::LostCalls]), using(&[Exemption::DiskExit, Exemption::LostCalls])];
        assert_eq!(line(&runs[..1]), "none");
        assert_eq!(line(&runs), "in 2 of 3 runs: loss.calls 2, disk.exit 1");
        let json = serde_json::to_value(statistics_of(&runs).with(&Summary::default())).unwrap();
        assert_eq!(json["runs_by_exemption"], serde_json::json!({"disk.exit": 1, "loss.calls": 2}));
    }
}
