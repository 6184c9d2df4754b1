//! The state of an open-ended campaign. Its results log has the totals in place of a line for each run, and is replaced as a whole,
//! so its size is bounded.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::stored;
use crate::fuzz::{Build, Finding, Findings, Head, ResultsError, Run, Source, Summary, Tally, results};

/// Seeds that are kept.
const KEPT_MAX: usize = 2_000;

/// A corpus entry: a run that reached a previously uncovered state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The index of its scenario in the campaign.
    pub scenario: usize,
    /// The seed from which its plan was generated.
    pub plan: u64,
    /// The seed for all other random choices.
    pub seed: u64,
}

/// What the status page shows about a finding, besides its first run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sighting {
    /// The seeds of the first run.
    pub kept: Kept,
    /// The name of its timeline file in the output directory.
    pub picture: Option<String>,
    /// The times of the first and last occurrence, in seconds since the campaign started.
    pub seen: (f64, f64),
}

impl Sighting {
    /// Describes the plan's seed, and the seed of the other random choices if it differs.
    pub fn seed_in_words(&self) -> String {
        let Kept { plan, seed, .. } = self.kept;
        if plan == seed {
            format!("seed {seed}")
        } else {
            format!("the plan of seed {plan}, run with seed {seed}")
        }
    }
}

/// The persistent state of a campaign.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The position of the next run in the campaign's sequence of runs.
    pub next: u64,
    /// The campaign's elapsed time, in seconds.
    pub seconds: f64,
    /// When a run last reached a new state, in seconds since the campaign started.
    pub news_seconds: f64,
    /// The corpus of kept runs.
    pub kept: Vec<Kept>,
    /// One for each finding.
    pub(super) sightings: Vec<Sighting>,
    /// The findings of all builds, and the other totals of the one that took the campaign over after `build_seconds`.
    pub(super) tally: Tally,
    pub(super) build_seconds: f64,
    /// Whether this build has yet to run the kept seeds.
    pub(crate) is_rerun_due: bool,
}

impl State {
    /// The file in `out` that has the state of a campaign with `head`, which may be that of an earlier release.
    #[cfg(madsim)]
    pub(crate) fn existing_path(out: &Path, head: &Head) -> Option<std::path::PathBuf> {
        let own = Some(out.join(results::file_name(head.shard))).filter(|path| results::is_continuous(path));
        own.or_else(|| stored::path_in(out))
    }

    /// Reads the state of the campaign with `head` and `sources` from `out`, if it has one. The totals of another build are
    /// discarded; its findings and kept seeds remain.
    pub fn read(out: &Path, head: &Head, sources: &[Source]) -> Result<Option<Self>, ResultsError> {
        let own = out.join(results::file_name(head.shard));
        let ((stored, build, mut state), path): ((Head, Build, Self), _) = match results::read_totals(&own)? {
            Some(totals) => (totals, own),
            None => {
                let Some(path) = stored::path_in(out) else { return Ok(None) };
                (stored::continuous_campaign(&path, head, sources)?, path)
            }
        };
        if let Some(why) = head.difference(&stored) {
            let file = path.display();
            return Err(ResultsError(format!(
                "{file}: state of another campaign: {why}; choose another --out"
            )));
        }
        if build != Build::current() {
            let findings = std::mem::take(state.tally.findings_mut());
            state.tally = Tally::default();
            *state.tally.findings_mut() = findings;
            state.build_seconds = state.seconds;
            state.is_rerun_due = true;
        }
        Ok(Some(state))
    }

    /// Writes the state to `out`, replacing the file atomically.
    pub fn write(&self, out: &Path, head: &Head) -> Result<(), ResultsError> {
        results::write_totals(out, head, self)
    }

    /// Takes in a run. Returns its place among the findings if it did not pass in a way that is new.
    pub(super) fn take(&mut self, run: &Run, kept: Kept) -> Option<usize> {
        if self.tally.coverage.lacks(&run.coverage) {
            self.news_seconds = self.seconds;
            if self.kept.len() < KEPT_MAX && !self.kept.contains(&kept) {
                self.kept.push(kept);
            }
        }
        self.tally.count(run);
        let place = self.findings().position(&run.line)?;
        if let Some(known) = self.sightings.get_mut(place) {
            known.seen.1 = self.seconds;
            return None;
        }
        self.sightings.push(Sighting { kept, picture: None, seen: (self.seconds, self.seconds) });
        Some(place)
    }

    /// The distinct failures found.
    pub fn findings(&self) -> &Findings {
        self.tally.findings()
    }

    /// Each finding with its sighting.
    pub fn sighted(&self) -> impl DoubleEndedIterator<Item = (&Finding, &Sighting)> {
        self.findings().findings.iter().zip(&self.sightings)
    }

    /// The summary of the campaign so far.
    pub fn summary(&self) -> Summary {
        let seconds = self.seconds - self.build_seconds;
        self.tally.clone().summary(Duration::from_secs_f64(seconds.max(0.0)))
    }
}
