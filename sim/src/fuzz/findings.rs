//! Groups the runs that did not pass, so that one frequent bug neither fills the disk nor hides another.

use eraft_sim_pure::watchdog;
use eraft_testbed_core::plural::count;
use serde::{Deserialize, Serialize};

use super::Line;

/// The number of findings that a campaign lists. Further ones are only counted.
pub(crate) const FINDINGS_MAX: usize = 200;
/// This many runs of a finding get an artifact, because some shrink better than others.
const ARTIFACTS_MAX: u64 = 3;

/// A summary shows this many words of a violation.
const WORDS_MAX: usize = 12;

/// The runs that have the same verdict and fingerprint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Finding {
    /// The first such run.
    pub first: Line,
    /// The number of such runs.
    pub runs: u64,
}

impl Finding {
    /// The oracle, or the verdict if there is none.
    pub fn oracle(&self) -> &str {
        self.first.violation.as_ref().map_or(self.first.verdict.word(), |violation| &violation.oracle)
    }

    /// Describes it in a line of a summary.
    pub fn summary(&self) -> String {
        let Line { scenario, seed, violation, .. } = &self.first;
        // One oracle can have several findings.
        let message = violation.iter().flat_map(|violation| violation.message.split_whitespace());
        let words: Vec<&str> = message.take(WORDS_MAX + 1).collect();
        let start = match words.split_at_checked(WORDS_MAX) {
            Some((shown, [_])) => shown.join(" ") + " …",
            _ => words.join(" "),
        };
        format!(
            "{} in {}, first in {scenario} with seed {seed}: {start}",
            self.oracle(),
            count(self.runs, "run")
        )
    }
}

/// The findings of a campaign, in the order of their first runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Findings {
    /// At most [`FINDINGS_MAX`].
    pub findings: Vec<Finding>,
    /// The number of failing runs that belong to none of them, because the list was full.
    pub unlisted_runs: u64,
}

impl Findings {
    /// The position of the finding to which `line` belongs.
    pub fn position(&self, line: &Line) -> Option<usize> {
        fn key(line: &Line) -> impl PartialEq {
            // The fingerprint of a loop or an abort cannot have its function, which depends on the build. The message has it.
            let runaway = line.violation.as_ref().filter(|it| watchdog::is_its_oracle(&it.oracle));
            (line.verdict, line.violation.as_ref().map(|it| &it.fingerprint), runaway.map(|it| &it.message))
        }
        self.findings.iter().position(|finding| key(&finding.first) == key(line))
    }

    /// Whether the run of `line`, which has not been added yet, should get an artifact.
    pub fn wants_artifact(&self, line: &Line) -> bool {
        let has_space = |position: usize| self.findings[position].runs < ARTIFACTS_MAX;
        line.is_finding() && self.position(line).map_or(self.findings.len() < FINDINGS_MAX, has_space)
    }

    /// Counts a run. Returns whether it is the first of a listed finding.
    pub fn add(&mut self, line: &Line) -> bool {
        let known = self.findings.len();
        match self.position(line) {
            _ if !line.is_finding() => {}
            Some(position) => self.findings[position].runs += 1,
            None if known < FINDINGS_MAX => self.findings.push(Finding { first: line.clone(), runs: 1 }),
            None => self.unlisted_runs += 1,
        }
        self.findings.len() > known
    }

    /// Describes the runs that belong to no listed finding, if there are any.
    pub fn unlisted(&self) -> Option<String> {
        let runs = count(self.unlisted_runs, "run");
        (self.unlisted_runs > 0)
            .then(|| format!("{runs} failed in further ways, which have no artifacts; fix the {FINDINGS_MAX} listed findings first"))
    }
}
