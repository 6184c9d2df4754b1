//! Groups the failures of a crash test by their causes, so that one bug does not hide another from the same check.

use std::collections::{BTreeMap, BTreeSet};

use eraft_testbed_core::{Case, RunError, Subject};

use crate::execution::test::AsSubject;
use crate::plan::Plan;
use crate::recording::outcome::Outcome;

/// After this many failures have been shrunk, further ones only get an artifact.
const CAUSES_MAX: usize = 24;

/// Numbers differ between the failures of one bug: sizes, process IDs and the names of log segments. So do the random
/// names of `mktemp`, Python and Rust.
fn normalized(text: &str) -> String {
    let is_temporary = |word: &str| word.trim_start_matches('.').starts_with("tmp");
    let words = text.split_inclusive([' ', '/', '"']).filter(|word| !is_temporary(word));
    words.collect::<String>().replace(|it: char| it.is_ascii_digit(), "")
}

/// The kind of a failure, and the check's last line. Each stage of a rewrite in place may give another line, so its file counts instead.
fn symptom(outcome: &Outcome) -> Option<String> {
    let detail =
        outcome.crash.rewritten.as_ref().or(outcome.crash.check_output.last()).map_or("", String::as_str);
    Some(format!("{}: {}", outcome.violation.as_ref()?.fingerprint, normalized(detail)))
}

fn point(plan: &Plan) -> u64 {
    plan.crash.as_ref().map_or(0, |crash| crash.point)
}

struct Cause {
    symptom: Option<String>,
    /// The files that have lost changes, or else the interrupted call.
    places: BTreeSet<String>,
}

impl Cause {
    fn of(outcome: &Outcome) -> Self {
        let report = &outcome.crash;
        let places =
            if report.unsynced.is_empty() { std::slice::from_ref(&report.moment) } else { &report.unsynced };
        Self { symptom: symptom(outcome), places: places.iter().map(|it| normalized(it)).collect() }
    }
}

/// A failure at a crash point at which nothing was lost.
struct Intact {
    symptom: Option<String>,
    group: String,
}

/// Each group is named by the fingerprint under which the reports count its failures.
#[derive(Default)]
pub(crate) struct Causes {
    known: Vec<(Cause, String)>,
    /// The results at the points that have been tried without losses. `None` is a pass.
    intact: BTreeMap<u64, Option<Intact>>,
}

impl Causes {
    /// Records the result of a run, with its group if it has failed.
    pub fn note(&mut self, plan: &Plan, outcome: &Outcome, group: Option<&str>) {
        if plan.crash.as_ref().is_some_and(|crash| crash.losses.is_empty()) {
            let result = self.intact.entry(point(plan)).or_default();
            if let Some(group) = group {
                result.get_or_insert(Intact { symptom: symptom(outcome), group: group.to_owned() });
            }
        }
    }

    /// The group that explains a failure, if there is one.
    pub fn group_of(&self, plan: &Plan, outcome: &Outcome) -> Option<String> {
        let cause = Cause::of(outcome);
        // A state that is wrong even without a loss stays wrong until the command repairs it, whatever else is lost meanwhile.
        let lasting = self.intact.range(..=point(plan)).next_back().and_then(|(_, result)| result.as_ref());
        let lasting = lasting.filter(|it| it.symptom == cause.symptom).map(|it| &it.group);
        let known = self
            .known
            .iter()
            .find(|(it, _)| it.symptom == cause.symptom && it.places.is_subset(&cause.places));
        lasting.or(known.map(|(_, group)| group)).cloned()
    }

    pub fn is_full(&self) -> bool {
        self.known.len() >= 2 * CAUSES_MAX
    }

    /// Assigns a failure to a group, as it was found and as it is after shrinking.
    pub fn add(&mut self, outcomes: [&Outcome; 2], group: &str) {
        self.known.extend(outcomes.map(|outcome| (Cause::of(outcome), group.to_owned())));
    }

    /// Returns the test for shrinking a further failure, which must not turn into an earlier one.
    pub fn confined<'a>(&self, test: AsSubject<'a>, plan: &Plan, outcome: &Outcome) -> Confined<'a> {
        let mut earlier = self.intact.range(..point(plan)).rev();
        let first_point = earlier.find(|(_, result)| result.is_some()).map_or(0, |(point, _)| point + 1);
        Confined { test, first_point, symptom: symptom(outcome).filter(|_| !self.known.is_empty()) }
    }
}

/// A test that counts only the failures from a crash point on, and only those with a symptom if it has one.
pub(crate) struct Confined<'a> {
    pub test: AsSubject<'a>,
    first_point: u64,
    symptom: Option<String>,
}

impl Subject for Confined<'_> {
    type Plan = Plan;
    type Outcome = Outcome;

    fn run(&self, case: &Case<Plan>) -> Result<Outcome, RunError> {
        self.test.run(case)
    }

    fn run_candidate(&self, case: &Case<Plan>, best: &Outcome) -> Result<Outcome, RunError> {
        if point(&case.plan) < self.first_point {
            return Ok(Outcome::default());
        }
        let outcome = self.test.run_candidate(case, best)?;
        Ok(if self.symptom.is_none() || self.symptom == symptom(&outcome) {
            outcome
        } else {
            Outcome::default()
        })
    }
}
