//! The persistent state of an open-ended campaign. It is bounded in size and stored in one results log, from which
//! the campaign resumes. The log is replaced as a whole, because a line for each run would grow without bound.

use std::path::{Path, PathBuf};
use std::time::Duration;

use eraft_testbed_core::results::{LogError, Reader, Writer};
use serde::{Deserialize, Serialize};

use crate::artifact::Versions;
use crate::fuzz::{Build, Head, Line, Run, Source, Summary, Tally};
use crate::stored;

/// The version of the file's format.
const FORMAT: u32 = 2;
/// The file's name in the output directory.
const FILE: &str = "forever.jsonl";
/// The maximum number of findings to keep, each with an artifact and a timeline of up to a few megabytes.
/// Further findings are only counted.
pub(super) const FINDINGS_MAX: usize = 200;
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

/// The failing runs that share one fingerprint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Finding {
    /// The result of the first such run.
    pub line: Line,
    /// The seeds of the first such run.
    pub kept: Kept,
    /// The name of its timeline file in the output directory.
    pub picture: Option<String>,
    /// The number of such runs.
    pub times: u64,
    /// The times of the first and last occurrence, in seconds since the campaign started.
    pub seen: (f64, f64),
}

impl Finding {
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

/// An error that prevents a campaign from continuing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StateError(pub String);

impl From<LogError> for StateError {
    fn from(error: LogError) -> Self {
        Self(error.to_string())
    }
}

/// A line of the file, after a header with the rest of the state.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Entry {
    Kept(Kept),
    Finding(Box<Finding>),
    /// A file without this line was truncated, and would lose findings.
    End,
}

/// The persistent state of a campaign.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct State {
    forever_format: u32,
    /// The scenarios, seeds and options that the campaign was begun with.
    head: Head,
    /// The build with which all kept seeds were last run.
    pub versions: Versions,
    /// The position of the next run in the campaign's sequence of runs.
    pub next: u64,
    /// The campaign's elapsed time, in seconds.
    pub seconds: f64,
    /// When a run last reached a new state, in seconds since the campaign started.
    pub news_seconds: f64,
    /// The corpus of kept runs.
    pub kept: Vec<Kept>,
    /// The distinct failures found.
    pub findings: Vec<Finding>,
    /// The number of failing runs whose fingerprints were not kept because the list of findings was full.
    pub further: u64,
    /// The totals of the runs of `build`, which took the campaign over after `build_seconds`.
    tally: Tally,
    #[serde(default)]
    build: Build,
    #[serde(default)]
    build_seconds: f64,
    /// Whether `build` has yet to run the kept seeds.
    #[serde(default)]
    pub(crate) is_rerun_due: bool,
}

impl State {
    /// Creates the state of a new campaign.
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
            build: Build::current(),
            build_seconds: 0.0,
            is_rerun_due: false,
        }
    }

    /// The path of the state file in `out`.
    pub fn path(out: &Path) -> PathBuf {
        out.join(FILE)
    }

    /// The state file in `out`, which may be that of an earlier release.
    pub(crate) fn existing_path(out: &Path) -> Option<PathBuf> {
        [FILE, stored::FOREVER_FILE].into_iter().map(|name| out.join(name)).find(|path| path.exists())
    }

    /// Reads the state of the campaign with `head` and `sources` from `out`. Returns `None` if there is no state file. The totals of
    /// another build are discarded; its findings and kept seeds remain.
    pub fn read(out: &Path, head: &Head, sources: &[Source]) -> Result<Option<Self>, StateError> {
        let Some(path) = Self::existing_path(out) else { return Ok(None) };
        let wrong = |why: String| StateError(format!("{}: {why}", path.display()));
        let (mut state, mut reader) = Reader::open::<Self>(&path)?;
        if !(stored::FOREVER_FORMAT..=FORMAT).contains(&state.forever_format) {
            let found = state.forever_format;
            return Err(wrong(format!(
                "the file has format {found}, but this eraft-sim reads up to {FORMAT}"
            )));
        }
        let mut is_complete = std::mem::replace(&mut state.forever_format, FORMAT) == stored::FOREVER_FORMAT;
        while let Some(entry) = reader.read()? {
            match entry {
                Entry::Kept(kept) => state.kept.push(kept),
                Entry::Finding(finding) => state.findings.push(*finding),
                Entry::End => is_complete = true,
            }
        }
        if !is_complete {
            return Err(wrong("the file is truncated; restore it, or choose another --out".to_owned()));
        }
        let old_hashes =
            sources.iter().map(|it| (it.file.clone(), stored::scenario_hash(&it.text, head.scope)));
        if state.head.scope.is_all() && old_hashes.eq(state.head.scenarios.iter().cloned()) {
            state.head = Head { scenarios: head.scenarios.clone(), scope: head.scope, ..state.head };
        }
        if let Some(why) = head.difference(&state.head) {
            return Err(wrong(format!("state of another campaign: {why}; choose another --out")));
        }
        if state.build != Build::current() {
            state.tally = Tally::default();
            (state.build, state.build_seconds) = (Build::current(), state.seconds);
            state.is_rerun_due = true;
        }
        Ok(Some(state))
    }

    /// Writes the state to `out`, replacing the file atomically.
    pub fn write(&self, out: &Path) -> Result<(), StateError> {
        let mut header = self.clone();
        let kept = std::mem::take(&mut header.kept).into_iter().map(Entry::Kept);
        let findings = std::mem::take(&mut header.findings).into_iter().map(Box::new).map(Entry::Finding);
        Writer::create(&Self::path(out), &header, kept.chain(findings).chain([Entry::End]))?;
        Ok(())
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
        if !line.is_finding() {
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

    /// The summary of the campaign so far.
    pub fn summary(&self) -> Summary {
        let seconds = self.seconds - self.build_seconds;
        self.tally.clone().summary(Duration::from_secs_f64(seconds.max(0.0)))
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
