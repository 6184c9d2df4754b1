//! The results of a campaign, which can be stored, merged and printed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;

use eraft_assert::registry::{self, Kind};
use eraft_testbed_core::ci::{self, FailedRun, Suite};
use eraft_testbed_core::digest::hex;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::seeds::Shard;
use eraft_testbed_core::verdict::{Verdict, Violation};
use eraft_testbed_core::{RunResult, output};
use serde::{Deserialize, Serialize};

use super::excused::Excused;
use super::groups;
use super::notices::{self, Notice, Occurrences};
use super::report::Exhibit;
use crate::plan::Plan;
use crate::recording::outcome::Outcome;
use crate::recording::property::{Claim, PROPERTIES_MAX, Property, Status};
use crate::search::profile::OutageCosts;
use crate::warnings::{Id, Level, Levels, Warning};

/// Without `--details`, the summary names at most this many properties that were missed.
const MISSED_LISTED_MAX: usize = 50;
/// The maximum number of artifacts for the failures of one kind.
pub(crate) const ARTIFACTS_MAX: usize = 100;

/// The results of some runs. A new counter is filled in [`Tally::add`] and added up in [`Tally::add_counts`]; the results log,
/// `--resume` and `merge` need nothing else.
#[derive(Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Tally {
    pub test: String,
    pub first_seed: u64,
    pub shard: Shard,
    pub runs: u64,
    /// The number of runs that have continued another one, and the number of abstract states that were reached.
    pub guided: (u64, u64),
    pub failures: Vec<Failed>,
    pub exhibits: Vec<Exhibit>,
    /// The number of runs that shrinking has used. They are not among `runs`.
    pub shrinking_runs: u64,
    /// The reasons why results are missing.
    #[serde(skip)]
    pub gaps: Vec<String>,
    /// The states that a crash test has checked.
    #[serde(skip)]
    pub checked: Option<String>,
    /// Whether other parts may exercise what this one has not, so that only `merge` can report that.
    #[serde(skip)]
    pub is_part: bool,
    /// Each pattern in the test's `faults`, with the kinds that it enables.
    pub named_faults: BTreeMap<String, Vec<String>>,
    /// Whether no other test can be meant to reach the assertions of the binary.
    pub has_own_assertions: bool,
    /// The age of the campaign.
    pub seconds: f64,
    /// Combines the digests of all runs, including those of earlier lines of the log.
    #[serde(with = "hex")]
    digest: u64,
    events: u64,
    operations: (u64, u64),
    /// For each kind of operation, the numbers that have started and succeeded.
    operation_kinds: BTreeMap<String, (u64, u64)>,
    fails_on_warnings: bool,
    /// The levels that the test has chosen for warnings.
    levels: BTreeMap<Id, Level>,
    /// The faults that have taken effect.
    faults: BTreeMap<String, u64>,
    /// The kinds of the others.
    pub idle_faults: BTreeSet<String>,
    longest_outage_ms: u64,
    /// Lets a resumed search continue with long outages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage_costs: Option<OutageCosts>,
    assertions: Vec<Assertion>,
    properties: BTreeMap<String, Property>,
    #[serde(rename = "remarks")]
    occurrences: Occurrences,
    excused: Excused,
    /// The number of runs that have continued from a snapshot.
    from_snapshots: u64,
    /// The programs that have prevented snapshots.
    uncopyable: BTreeSet<String>,
    /// The numbers of switches after system calls and of holds at instructions.
    held: [u64; 2],
    /// The seeds of the start-ups.
    start_ups: BTreeSet<u64>,
    /// Whether a program has loaded an Antithesis SDK.
    uses_sdk: bool,
    sim_seconds: f64,
    pub core_seconds: f64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Failed {
    pub seed: u64,
    pub verdict: Verdict,
    pub violation: Violation,
    /// The commands that reproduce it.
    pub commands: Vec<String>,
    pub core_seconds: f64,
    /// The hash of its case, if that comes from the corpus.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub corpus_id: Option<u64>,
    /// What the reports for CI say about the run's outage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Assertion {
    file: String,
    line: u32,
    name: String,
    is_always: bool,
    /// The number of runs in which it has held, plus the number of those in which it has been false.
    reached: u64,
    held: u64,
}

impl Failed {
    pub fn run(&self) -> FailedRun {
        let mut violation = self.violation.clone();
        violation.message.extend(self.outage.iter().map(|advice| format!("; {advice}")));
        FailedRun::new(self.seed, self.verdict, Some(&violation), &self.commands)
    }

    pub fn print(&self, test: &str, out: &mut impl Write) -> Result<(), Failure> {
        let Self { seed, verdict, violation: Violation { oracle, message, .. }, commands, .. } = self;
        let origin = if self.corpus_id.is_some() { " from the corpus" } else { "" };
        let message = eraft_checker::internal::text::message(message);
        output::line(out, format!("{test}, seed {seed}{origin}: {}: {oracle}: {message}", verdict.word()))?;
        commands.iter().try_for_each(|command| output::line(out, format!("  {command}")))
    }
}

/// Writes the JUnit report of several campaigns, and returns their exit code. A violation (1) outranks an undecided run and an
/// incomplete campaign (5).
pub(crate) fn conclude(
    tallies: &[Tally],
    junit: Option<&Path>,
    fails_unreached: bool,
) -> Result<u8, Failure> {
    if let Some(path) = junit {
        ci::junit(path, "eraft-testbed", tallies.iter().map(|tally| tally.suite(fails_unreached)))?;
    }
    let is_incomplete = |tally: &Tally| tally.incomplete().next().is_some();
    let incomplete = tallies.iter().any(is_incomplete).then_some(Verdict::Undecided);
    let shortfall = tallies.iter().filter_map(|tally| tally.shortfall(fails_unreached)).min();
    if let Some((_, text)) = &shortfall {
        let _ = writeln!(std::io::stderr(), "{}", eraft_checker::internal::text::message(text));
    }
    let missed = shortfall.map(|(verdict, _)| verdict);
    let verdicts = tallies.iter().flat_map(|tally| &tally.failures).map(|it| it.verdict);
    Ok(Verdict::worst_exit_code(verdicts.chain(missed).chain(incomplete)))
}

impl Default for Tally {
    fn default() -> Self {
        Self::new("", 0, Shard::WHOLE)
    }
}

impl Tally {
    pub fn new(test: &str, first_seed: u64, shard: Shard) -> Self {
        let assertion = |site: &registry::Site| {
            let (file, name) = (site.file.to_owned(), site.name.to_owned());
            Assertion {
                file,
                line: site.line,
                name,
                is_always: site.kind == Kind::Always,
                reached: 0,
                held: 0,
            }
        };
        Self {
            test: test.to_owned(),
            first_seed,
            shard,
            runs: 0,
            guided: (0, 0),
            failures: Vec::new(),
            exhibits: Vec::new(),
            shrinking_runs: 0,
            gaps: Vec::new(),
            checked: None,
            is_part: false,
            named_faults: BTreeMap::new(),
            has_own_assertions: false,
            seconds: 0.0,
            digest: 0,
            events: 0,
            operations: (0, 0),
            operation_kinds: BTreeMap::new(),
            fails_on_warnings: false,
            levels: BTreeMap::new(),
            faults: BTreeMap::new(),
            assertions: registry::sites().map(assertion).collect(),
            properties: BTreeMap::new(),
            occurrences: Occurrences::default(),
            excused: Excused::default(),
            from_snapshots: 0,
            uncopyable: BTreeSet::new(),
            idle_faults: BTreeSet::new(),
            longest_outage_ms: 0,
            outage_costs: None,
            held: [0; 2],
            start_ups: BTreeSet::new(),
            uses_sdk: false,
            sim_seconds: 0.0,
            core_seconds: 0.0,
        }
    }

    /// An empty tally for the runs that follow those of this one.
    pub fn successor(&self) -> Self {
        Self { digest: self.digest, ..Self::new(&self.test, self.first_seed, self.shard) }
    }

    /// The number of seeds that have run.
    pub fn seeds(&self) -> u64 {
        self.runs.saturating_sub(self.failures.iter().filter(|it| it.corpus_id.is_some()).count() as u64)
    }

    /// The number of failures of one kind, up to [`ARTIFACTS_MAX`].
    pub fn count_failures(&self, fingerprint: &str) -> usize {
        self.failures.iter().filter(|it| it.violation.fingerprint == fingerprint).take(ARTIFACTS_MAX).count()
    }

    /// What each group of a kind of failure needs.
    pub fn groups_of(&self, fingerprint: &str) -> impl Iterator<Item = &Vec<String>> {
        self.exhibits.iter().filter(move |it| it.fingerprint == fingerprint).flat_map(|it| &it.needs)
    }

    /// The reasons why the campaign cannot pass, even without a failure.
    pub fn incomplete(&self) -> impl Iterator<Item = &str> {
        let is_empty = self.runs == 0 && self.gaps.is_empty();
        self.gaps
            .iter()
            .map(String::as_str)
            .chain(is_empty.then_some("no seed has run, so nothing was tested"))
    }

    pub fn add(&mut self, seed: u64, plan: &Plan, outcome: &Outcome) {
        self.runs += 1;
        self.from_snapshots += u64::from(outcome.is_from_snapshot);
        self.held = [0, 1].map(|kind| self.held[kind] + outcome.held[kind]);
        self.start_ups.extend(plan.start_up.map(|it| it.seed));
        self.uncopyable.extend(outcome.uncopyable.clone());
        self.idle_faults
            .extend(outcome.hits.values().filter(|hit| hit.is_idle).map(|hit| hit.kind.id().to_owned()));
        self.uses_sdk |= outcome.uses_sdk;
        self.add_digest(outcome.digest());
        self.add_totals(outcome.events.records, outcome.operations, &outcome.operation_kinds);
        self.fails_on_warnings |= outcome.levels.fails_on_warnings;
        self.levels.extend(&outcome.levels.chosen);
        self.sim_seconds += outcome.sim_seconds;
        self.core_seconds += outcome.core_seconds;
        let outage_ms =
            plan.faults.iter().position(|it| it.is_outage).and_then(|place| outcome.lasted_ms(place));
        self.longest_outage_ms = self.longest_outage_ms.max(outage_ms.unwrap_or(0));
        for fault in outcome.effective_faults(plan) {
            *self.faults.entry(fault.kind.id().to_owned()).or_default() += 1;
        }
        self.excused.add_run(&outcome.excuses);
        outcome.warnings.iter().for_each(|warning| self.warn(warning.clone(), (1, seed)));
        for (total, run) in self.assertions.iter_mut().zip(&outcome.assertions) {
            total.held += u64::from(run.1 > 0);
            total.reached += u64::from(run.1 > 0) + u64::from(run.0 > run.1);
        }
        self.add_properties(&outcome.properties, seed);
    }

    fn add_properties(&mut self, properties: &BTreeMap<String, Property>, seed: u64) {
        let mut is_full = false;
        for (name, property) in properties {
            match (self.properties.len() < PROPERTIES_MAX, self.properties.get_mut(name)) {
                (_, Some(total)) => total.add(property),
                (true, None) => _ = self.properties.insert(name.clone(), property.clone()),
                (false, None) => is_full = true,
            }
        }
        if is_full {
            let text = format!("only {PROPERTIES_MAX} properties are listed; keep values out of their names");
            self.warn(Id::TooManyProperties.with(text), (1, seed));
        }
    }

    /// The properties of programs and the assertions of Rust code, the worst results first.
    pub fn all_properties(&self) -> Vec<(String, Property)> {
        let mut assertions: Vec<_> = self.assertions.iter().collect();
        assertions.sort_by_key(|it| (&it.file, it.line));
        let assertions =
            assertions.into_iter().map(|Assertion { file, line, name, is_always, reached, held }| {
                let (claim, location) =
                    (if *is_always { Claim::Always } else { Claim::Sometimes }, format!("{file}:{line}"));
                (
                    name.clone(),
                    Property {
                        claim,
                        location,
                        true_in: *held,
                        false_in: reached.saturating_sub(*held),
                        begun_in: 0,
                    },
                )
            });
        let mut all: Vec<_> = assertions.chain(self.properties.clone()).collect();
        if self.uses_sdk && self.properties.values().all(|it| it.claim == Claim::Command) {
            let name = "any property, although a program has loaded an SDK".to_owned();
            all.push((name, Property::new(Claim::Reachable, String::new())));
        }
        all.sort_by_key(|(_, it)| (it.status() != Status::Failed, it.status() == Status::Passed));
        all
    }

    /// Adds a warning that a number of runs have had, from a seed on.
    pub fn warn(&mut self, warning: Warning, (runs, seed): (u64, u64)) {
        self.occurrences.add(warning, (runs, seed));
    }

    fn add_digest(&mut self, digest: u64) {
        self.digest = xxhash_rust::xxh3::xxh3_64_with_seed(&digest.to_le_bytes(), self.digest);
    }

    /// Keeps one exhibit for each group, and an unshrunk one only for a kind of failure that has no other.
    fn add_exhibit(&mut self, new: Exhibit) {
        let is_kin = |it: &Exhibit| it.fingerprint == new.fingerprint;
        self.exhibits.retain(|it| !is_kin(it) || it.needs.is_some() || new.needs.is_none());
        match self.exhibits.iter_mut().find(|it| is_kin(it) && (it.needs == new.needs || new.needs.is_none()))
        {
            // It has been drawn since, or comes from the list of groups.
            Some(known) if known.artifact == new.artifact => *known = new,
            Some(_) => {}
            None => self.exhibits.push(new),
        }
    }

    fn add_totals(&mut self, events: u64, operations: (u64, u64), kinds: &BTreeMap<String, (u64, u64)>) {
        let add = |total: &mut (u64, u64), more: (u64, u64)| {
            *total = (total.0.saturating_add(more.0), total.1.saturating_add(more.1))
        };
        self.events = self.events.saturating_add(events);
        add(&mut self.operations, operations);
        kinds
            .iter()
            .for_each(|(kind, more)| add(self.operation_kinds.entry(kind.clone()).or_default(), *more));
    }

    /// Adds another part of the same campaign.
    pub fn merge(&mut self, other: Self) {
        self.add_digest(other.digest);
        self.add_counts(other);
    }

    /// Adds a [`successor`](Self::successor).
    pub fn append(&mut self, other: Self) {
        self.digest = other.digest;
        self.add_counts(other);
    }

    fn add_counts(&mut self, other: Self) {
        self.runs = self.runs.saturating_add(other.runs);
        self.guided = (self.guided.0.saturating_add(other.guided.0), self.guided.1.max(other.guided.1));
        self.add_totals(other.events, other.operations, &other.operation_kinds);
        self.fails_on_warnings |= other.fails_on_warnings;
        self.levels.extend(other.levels);
        self.shrinking_runs = self.shrinking_runs.saturating_add(other.shrinking_runs);
        self.gaps.extend(other.gaps);
        self.named_faults.extend(other.named_faults);
        self.has_own_assertions |= other.has_own_assertions;
        self.seconds = self.seconds.max(other.seconds);
        self.from_snapshots = self.from_snapshots.saturating_add(other.from_snapshots);
        self.held = [0, 1].map(|kind| self.held[kind].saturating_add(other.held[kind]));
        self.start_ups.extend(other.start_ups);
        self.uncopyable.extend(other.uncopyable);
        self.idle_faults.extend(other.idle_faults);
        self.longest_outage_ms = self.longest_outage_ms.max(other.longest_outage_ms);
        self.outage_costs = other.outage_costs.or(self.outage_costs);
        self.uses_sdk |= other.uses_sdk;
        self.sim_seconds += other.sim_seconds;
        self.core_seconds += other.core_seconds;
        self.failures.extend(other.failures);
        other.exhibits.into_iter().for_each(|exhibit| self.add_exhibit(exhibit));
        self.add_properties(&other.properties, other.first_seed);
        for (kind, count) in other.faults {
            let total = self.faults.entry(kind).or_default();
            *total = total.saturating_add(count);
        }
        self.occurrences.merge(other.occurrences);
        self.excused.merge(other.excused);
        for (place, theirs) in other.assertions.into_iter().enumerate() {
            // A line can have several assertions, and another build can list them in another order.
            let is_same =
                |it: &Assertion| (it.line, &it.name, &it.file) == (theirs.line, &theirs.name, &theirs.file);
            let place = self.assertions.get(place).is_some_and(is_same).then_some(place);
            let place = place.or_else(|| self.assertions.iter().position(is_same));
            match place.map(|place| &mut self.assertions[place]) {
                Some(ours) => {
                    (ours.reached, ours.held) =
                        (ours.reached.saturating_add(theirs.reached), ours.held.saturating_add(theirs.held))
                }
                None => self.assertions.push(theirs),
            }
        }
    }

    /// What the test declares and no run has exercised, each with its extent. Rare `sometimes` and `reachable` properties do not count.
    fn unexercised(&self) -> Vec<(Warning, String)> {
        let all_runs = || count(self.runs, "run");
        let kinds = self.operation_kinds.iter().filter(|(_, (_, succeeded))| *succeeded == 0);
        let kinds = kinds.map(|(kind, (started, _))| {
            let text = format!("no `{kind}` has succeeded, so no result of one was checked");
            (Id::NoSuccess.with(text), count(*started, "operation"))
        });
        let idle = self.named_faults.iter().filter(|(_, kinds)| {
            // A short campaign may not draw every kind.
            let is_tried = self.faults.is_empty() || kinds.iter().any(|it| self.idle_faults.contains(it));
            is_tried && !kinds.iter().any(|it| self.faults.contains_key(it))
        });
        let idle = idle.map(|(pattern, _)| {
            (Id::IdleInjection.with(format!("`{pattern}` in `faults` has never taken effect")), all_runs())
        });
        let missed = self.all_properties().into_iter().filter(|(name, it)| {
            let is_own = self.has_own_assertions || self.properties.contains_key(name);
            is_own && it.status().is_missed() && matches!(it.claim, Claim::Always | Claim::Command)
        });
        let missed = missed
            .map(|(name, it)| (Id::Unreached.with(format!("`{name}`: {}", it.status().word())), all_runs()));
        kinds.chain(idle).chain(missed).collect()
    }

    /// The warnings that the test does not allow.
    fn notices(&self, fails_unreached: bool) -> Vec<Notice> {
        // A run that has not passed may be the reason why something is missing.
        let is_whole = self.runs > 0 && self.failures.is_empty() && !self.is_part;
        let mut all = if is_whole { self.unexercised() } else { Vec::new() };
        let has_passed = self.runs > self.failures.len() as u64 && !self.is_part;
        all.extend(self.occurrences.counted(has_passed.then_some(self.runs)));
        all.sort_by_key(|(warning, _)| warning.id);
        let levels = Levels { chosen: self.levels.clone(), fails_on_warnings: self.fails_on_warnings };
        let notice = |(Warning { id, text }, extent)| Notice {
            id,
            level: levels.in_campaign(id, fails_unreached),
            text,
            extent,
        };
        all.into_iter().map(notice).filter(|notice| notice.level != Level::Allow).collect()
    }

    /// The warnings that are shown by default.
    pub fn warnings(&self, fails_unreached: bool) -> impl Iterator<Item = Notice> + use<> {
        self.notices(fails_unreached).into_iter().filter(|notice| notice.level.is_shown(false))
    }

    /// Says why the campaign does not pass even if all runs have.
    fn shortfall(&self, fails_unreached: bool) -> Option<(Verdict, String)> {
        let mut properties = self.all_properties().into_iter();
        let missed = properties.find(|(_, it)| fails_unreached && it.status().is_missed());
        let denied = self.warnings(fails_unreached).find(|it| it.level == Level::Deny);
        let option = match &denied {
            Some(denied) if self.levels.contains_key(&denied.id) => "its denied warnings",
            _ if fails_unreached => "--fail-unreached",
            _ => "`fail_on_warnings`",
        };
        let missed = missed.map(|(name, it)| format!("{name} ({})", it.status().word()));
        if let Some(cause) = denied.map(|it| it.text + &it.id.tag()).or(missed) {
            return Some((Verdict::Fail, format!("{} fails under {option}: {cause}", self.test)));
        }
        let has_failed = self.failures.iter().any(|it| it.verdict == Verdict::Fail);
        let open = self.warnings(fails_unreached).find(|it| it.level == Level::Undecided && !has_failed)?;
        Some((Verdict::Undecided, format!("{} is undecided: {}{}", self.test, open.text, open.id.tag())))
    }

    fn suite(&self, fails_unreached: bool) -> Suite {
        let mut suite = Suite::new(&self.test);
        self.failures.iter().for_each(|failed| suite.add_failed(&failed.run(), failed.core_seconds));
        if self.runs > 0 {
            suite.add_passed(self.runs.saturating_sub(self.failures.len() as u64), self.seconds);
        }
        self.checked.iter().for_each(|states| suite.add_check(&format!("checked {states}"), None));
        self.incomplete().for_each(|why| suite.add_error("the campaign is complete", "incomplete", why));
        for warning in self.warnings(fails_unreached) {
            let name = format!("{}: {}", warning.id.word(warning.level), warning.text);
            match warning.level {
                Level::Deny => suite.add_failure(&name, &warning.extent),
                Level::Undecided => suite.add_error(&name, "undecided", &warning.extent),
                _ => suite.add_check(&name, Some(&warning.extent)),
            }
        }
        for (name, property) in self.all_properties() {
            match property.status() {
                status if status.is_missed() && fails_unreached => suite.add_failure(&name, status.word()),
                _ if !self.properties.contains_key(&name) => {}
                // A crash test has one check, and each of its failures is already a test case.
                Status::Failed if self.checked.is_some() && property.claim == Claim::Command => {}
                Status::Failed => {
                    suite.add_failure(&name, &format!("failed in {}", count(property.false_in, "run")))
                }
                status => suite.add_check(&name, status.is_missed().then(|| status.word())),
            }
        }
        suite
    }

    /// Prints the first failure of each kind in each part. Only those have several commands.
    pub fn print_failures(&self, out: &mut impl Write) -> Result<(), Failure> {
        self.failures.iter().filter(|it| it.commands.len() > 1).try_for_each(|it| it.print(&self.test, out))
    }

    pub fn print(&self, details: bool, out: &mut impl Write) -> Result<(), Failure> {
        let (mut facts, all) = (self.facts(details), self.all_properties());
        let mut missed = all.iter().filter(|(_, it)| it.status().is_missed()).map(|(name, it)| {
            (
                it.status().word(),
                if it.location.is_empty() { name.clone() } else { format!("{name} ({})", it.location) },
            )
        });
        facts.extend(missed.by_ref().take(if details { usize::MAX } else { MISSED_LISTED_MAX }));
        facts.extend(
            Some(missed.count())
                .filter(|more| *more > 0)
                .map(|more| ("", format!("and {more} more (--details)"))),
        );
        output::facts(out, &facts)
    }

    /// The lines of the summary, without the properties that were missed.
    pub fn facts(&self, details: bool) -> Vec<(&'static str, String)> {
        let (started, succeeded) = self.operations;
        let [mut failures, mut undecided] = <[BTreeMap<String, u64>; 2]>::default();
        for Failed { violation: Violation { oracle, fingerprint, .. }, verdict, .. } in &self.failures {
            // The count must not look like an argument of a command.
            let kind = if fingerprint == oracle { oracle.clone() } else { format!("`{fingerprint}`") };
            let counts = if *verdict == Verdict::Undecided { &mut undecided } else { &mut failures };
            *counts.entry(kind).or_default() += 1;
        }
        let from_corpus = Some(self.runs - self.seeds()).filter(|runs| *runs > 0);
        let from_corpus = from_corpus.map_or(String::new(), |runs| format!(", and {runs} from the corpus"));
        let mut facts = vec![
            ("test", self.test.clone()),
            ("runs", format!("{} from seed {}{from_corpus}", self.seeds(), self.first_seed)),
            ("failures", output::counts(&failures)),
        ];
        facts.extend((!undecided.is_empty()).then(|| ("undecided", output::counts(&undecided))));
        facts.extend(self.excused.facts(self.runs, details));
        facts.extend(self.checked.clone().map(|states| ("checked", states)));
        facts.extend(self.incomplete().map(|why| ("incomplete", why.to_owned())));
        facts.extend(self.exhibits.iter().filter_map(|it| {
            let needs = groups::describe(it.needs.as_ref()?);
            Some(("group", format!("{} with {needs}: {}", it.fingerprint, it.artifact.display())))
        }));
        facts.extend([
            ("time", format!("{:.0} s simulated in {:.2} core-seconds", self.sim_seconds, self.core_seconds)),
            ("events", format!("{}, digest {}", self.events, hex::text(self.digest))),
            ("faults", output::top_counts(&self.faults, details)),
        ]);
        if self.longest_outage_ms > 0 {
            facts.push(("outages", format!("up to {} s", self.longest_outage_ms as f64 / 1e3)));
        }
        let idle: Vec<_> =
            self.idle_faults.iter().filter(|kind| !self.faults.contains_key(*kind)).cloned().collect();
        if !idle.is_empty() {
            facts.push(("idle", format!("{} never took effect", idle.join(", "))));
        }
        if self.held != [0; 2] {
            let [calls, instructions] = self.held;
            facts.push(("switches", format!("{calls} after system calls, {instructions} at instructions")));
        }
        if !self.start_ups.is_empty() && self.checked.is_none() {
            let text = format!("{} different in {}", self.start_ups.len(), count(self.runs, "run"));
            facts.push(("start-ups", text));
        }
        if details && self.from_snapshots > 0 {
            facts.push((
                "start-up",
                format!("{} continued from a snapshot", count(self.from_snapshots, "run")),
            ));
        }
        for program in self.uncopyable.iter().filter(|_| self.from_snapshots == 0 && self.checked.is_none()) {
            let program = eraft_checker::internal::text::message(program);
            facts.push((
                "snapshots",
                format!(
                    "none, because a fork would not copy the memory of {program}; see docs/testbed/SPEED.md"
                ),
            ));
        }
        if let (runs @ 1.., states) = self.guided {
            facts.push((
                "guided",
                format!(
                    "{}; the campaign has reached {}",
                    count(runs, "run"),
                    count(states, "abstract state")
                ),
            ));
        }
        if started > 0 {
            facts.push(("clients", format!("{succeeded} of {} succeeded", count(started, "operation"))));
        }
        facts.extend(notices::lines(&self.notices(false), details));
        for (name, are_commands) in [("commands", true), ("properties", false)] {
            let mut results = BTreeMap::<Status, u64>::new();
            let own = self.properties.values().filter(|it| (it.claim == Claim::Command) == are_commands);
            own.for_each(|it| *results.entry(it.status()).or_default() += 1);
            let results: Vec<_> =
                results.iter().map(|(status, number)| format!("{number} {}", status.word())).collect();
            match &results[..] {
                [] if are_commands || self.properties.is_empty() => {}
                [] => facts.push((name, "none (optional: programs can state their own)".to_owned())),
                _ => facts.push((name, results.join(", "))),
            }
        }
        facts
    }
}
