//! What a campaign without an end knows of its runs. It is bounded, and one file holds it, by which the campaign goes
//! on.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::artifact::Versions;
use crate::fuzz::{Head, Line, Run, Summary, Tally};
use crate::outcome::Verdict;

/// The version of the file's form.
const FORMAT: u32 = 1;
/// The file's name in the output directory.
const FILE: &str = "forever.json";
/// Findings that are kept, each with an artifact and a picture of up to some megabytes. More are only counted.
pub(super) const FINDINGS_MAX: usize = 200;
/// Seeds that are kept.
const KEPT_MAX: usize = 2_000;

/// A run that reached a state which no earlier run had reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The place of its scenario in the campaign.
    pub scenario: usize,
    /// The seed that its plan is of.
    pub plan: u64,
    /// The seed that everything else is drawn from.
    pub seed: u64,
}

/// All runs that did not pass with one fingerprint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Finding {
    /// The first of them.
    pub line: Line,
    /// The seeds of that one.
    pub kept: Kept,
    /// The file of its picture, in the output directory.
    pub picture: Option<String>,
    /// How many there were.
    pub times: u64,
    /// When the first and the last one came, in seconds of the campaign.
    pub seen: (f64, f64),
}

impl Finding {
    /// The seed that found it, and that of the draws if it is another one.
    pub fn seed_in_words(&self) -> String {
        let Kept { plan, seed, .. } = self.kept;
        if plan == seed {
            format!("seed {seed}")
        } else {
            format!("seed {plan} with the draws of seed {seed}")
        }
    }
}

/// Why a campaign cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StateError(pub String);

/// What a campaign knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct State {
    forever_format: u32,
    /// The scenarios, seeds and options that the campaign was begun with.
    head: Head,
    /// The build that has run all kept seeds.
    pub versions: Versions,
    /// The place of the next run in the sequence of all seeds.
    pub next: u64,
    /// Seconds that the campaign has taken.
    pub seconds: f64,
    /// When a run last reached a new state, in seconds of the campaign.
    pub news_seconds: f64,
    /// Seeds that are kept.
    pub kept: Vec<Kept>,
    /// Ways in which runs did not pass.
    pub findings: Vec<Finding>,
    /// Runs that did not pass in further ways, which are not kept.
    pub further: u64,
    tally: Tally,
}

impl State {
    /// Of a campaign that begins.
    pub fn new(head: Head) -> Self {
        Self {
            forever_format: FORMAT,
            head,
            versions: Versions::current(),
            next: 0,
            seconds: 0.0,
            news_seconds: 0.0,
            kept: Vec::new(),
            findings: Vec::new(),
            further: 0,
            tally: Tally::default(),
        }
    }

    /// The file in `out`.
    pub fn path(out: &Path) -> PathBuf {
        out.join(FILE)
    }

    /// Reads the state of the campaign `head` from `out`; `None` if none was begun there.
    pub fn read(out: &Path, head: &Head) -> Result<Option<Self>, StateError> {
        let path = Self::path(out);
        let wrong = |why: String| StateError(format!("{}: {why}", path.display()));
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| wrong(error.to_string()))?,
        };
        let state: Self = serde_json::from_str(&text)
            .map_err(|error| wrong(format!("not the state of a campaign of this eraft-sim: {error}")))?;
        if state.forever_format != FORMAT {
            return Err(wrong(format!("format {}, this eraft-sim reads {FORMAT}", state.forever_format)));
        }
        if let Some(why) = head.difference(&state.head) {
            return Err(wrong(format!("of another campaign: {why}; take another --out")));
        }
        Ok(Some(state))
    }

    /// Writes the state into `out`. The file is replaced in one step, so it is never half written.
    pub fn write(&self, out: &Path) -> Result<(), StateError> {
        let text = serde_json::to_string(self).map_err(|error| StateError(error.to_string()))?;
        write_whole(&Self::path(out), &text)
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
        let line = &run.line;
        if line.verdict == Verdict::Pass {
            return None;
        }
        let of = |line: &Line| line.violation.as_ref().map(|violation| violation.fingerprint.clone());
        if let Some(known) = self.findings.iter_mut().find(|finding| of(&finding.line) == of(line)) {
            known.times += 1;
            known.seen.1 = self.seconds;
            return None;
        }
        if self.findings.len() >= FINDINGS_MAX {
            self.further += 1;
            return None;
        }
        let line = run.line.clone();
        self.findings.push(Finding {
            line,
            kept,
            picture: None,
            times: 1,
            seen: (self.seconds, self.seconds),
        });
        Some(self.findings.len() - 1)
    }

    /// The scenarios' files.
    pub fn scenarios(&self) -> impl Iterator<Item = &str> {
        self.head.scenarios.iter().map(|(file, _)| file.as_str())
    }

    /// What the campaign has come to.
    pub fn summary(&self) -> Summary {
        self.tally
            .clone()
            .summary(self.head.mutant.as_deref(), Duration::from_secs_f64(self.seconds.max(0.0)))
    }
}

/// Writes a file beside the one that is there, and then puts it in its place.
pub(super) fn write_whole(path: &Path, text: &str) -> Result<(), StateError> {
    let beside = path.with_extension("new");
    let written = std::fs::write(&beside, text).and_then(|()| std::fs::rename(&beside, path));
    written.map_err(|error| {
        let _ = std::fs::remove_file(&beside);
        StateError(format!("{}: {error}", path.display()))
    })
}
