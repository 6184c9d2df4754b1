//! The header and the lines of a campaign's [results log](eraft_testbed_core::results), which has one line per run, and the
//! merging of shards.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::coverage::Coverage;
use eraft_sim_pure::outcome::Outcome;
use eraft_sim_pure::scope::Scope;
use eraft_testbed_core::results::{self, LogError, Reader};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Build, Campaign, Line};
use crate::artifact::RunRequest;

/// The version of the file's form.
const FORMAT: u32 = 1;

/// Stands for the scenarios in the header of the default campaign.
pub(super) const DEFAULT_CAMPAIGN: &str = "the default campaign";

/// The header, which identifies the campaign so that results of different campaigns are never mixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The version of the file format.
    pub results_format: u32,
    /// The scenarios' files, and a hash of each one's text.
    pub scenarios: Vec<(String, u64)>,
    /// The oracles that `--no-premises` and `--skip` leave.
    #[serde(default)]
    pub scope: Scope,
    /// The first seed.
    pub first_seed: u64,
    /// The end of the seeds, if there is one.
    pub end_seed: Option<u64>,
    /// The enabled mutant, if any.
    pub mutant: Option<String>,
    /// The slice of the seeds, as (zero-based index, number of slices).
    pub shard: (u64, u64),
}

impl Head {
    /// Builds the header for `campaign`.
    pub fn of(campaign: &Campaign) -> Self {
        Self {
            results_format: FORMAT,
            scenarios: campaign
                .sources
                .iter()
                .map(|source| (source.file.clone(), xxh3_64(source.text.as_bytes())))
                .collect(),
            scope: campaign.scope(),
            first_seed: campaign.first_seed,
            end_seed: campaign.end_seed,
            mutant: campaign.mutant.clone(),
            shard: campaign.shard,
        }
    }

    /// Describes how the campaign `other` differs from this one. Returns `None` if they are the same.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let seeds = |head: &Self| match head.end_seed {
            Some(end) => format!("--seeds {}..{end}", head.first_seed),
            None => format!("--seeds {}..", head.first_seed),
        };
        let mutant = |head: &Self| match &head.mutant {
            Some(mutant) => format!("--mutant {mutant}"),
            None => "no --mutant".to_owned(),
        };
        let files =
            |head: &Self| head.scenarios.iter().map(|(file, _)| file.clone()).collect::<Vec<_>>().join(" ");
        let parts: [fn(&Self) -> String; 3] = [files, seeds, mutant];
        let said = parts.map(|of| (of(self), of(other)));
        if let Some((_, other)) = said.into_iter().find(|(own, other)| own != other) {
            return Some(format!("it was run with {other}"));
        }
        if self.scope.has_premises() != other.scope.has_premises() {
            return Some("only one of the two has --no-premises".to_owned());
        }
        if self.scope != other.scope {
            return Some("it was run with another --skip".to_owned());
        }
        let mut both = self.scenarios.iter().zip(&other.scenarios);
        if let Some(((file, _), _)) = both.find(|(own, other)| own != other) {
            return Some(format!("{file} has changed since, or was run with another --set"));
        }
        (self != other).then(|| "it was run with a different --shard or eraft-sim version".to_owned())
    }

    /// Whether the campaign was started without scenarios.
    pub(crate) fn is_default_campaign(&self) -> bool {
        matches!(&self.scenarios[..], [(file, _)] if file == DEFAULT_CAMPAIGN)
    }

    fn whole(&self) -> Self {
        Self { shard: (0, 1), ..self.clone() }
    }

    /// The number of requested runs, if the seed range is bounded.
    pub fn planned(&self) -> Option<u64> {
        let (part, parts) = self.shard;
        let seeds = self.end_seed?.saturating_sub(self.first_seed).saturating_sub(part);
        Some(seeds.div_ceil(parts.max(1)).saturating_mul(self.scenarios.len() as u64))
    }

    /// Describes the runs that are missing from a shard that ended suddenly after `runs` runs, if any are.
    fn never_run(&self, runs: u64) -> Option<String> {
        let (part, parts) = self.shard;
        let name = format!("shard {}/{parts} is incomplete", part + 1);
        let Some(planned) = self.planned() else {
            return Some(format!("{name}: it ended after {runs} runs"));
        };
        let left = planned.checked_sub(runs).filter(|left| *left > 0)?;
        let seed = self.first_seed + part + runs / self.scenarios.len() as u64 * parts;
        Some(format!("{name}: {left} of its {planned} runs never ran, starting at seed {seed}"))
    }
}

/// The first line of a results file.
#[derive(Serialize, Deserialize)]
struct FirstLine {
    #[serde(flatten)]
    head: Head,
    #[serde(default)]
    build: Build,
    /// The campaign's `--no-premises`, `--skip` and `--set`, if they are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    options: Option<Vec<String>>,
    /// Whether the campaign has no end, so that one line with its totals replaces those of its runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_continuous: bool,
}

/// The result of one run, with the statistics that a campaign aggregates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The fields that `fuzz -o json` prints.
    #[serde(flatten)]
    pub line: Line,
    /// The enabled fault kinds.
    pub kinds: Vec<String>,
    /// The pairs of `kinds`, by their indexes, whose effects have overlapped in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overlaps: Vec<[usize; 2]>,
    /// Whether the seed has chosen the kinds and the oracles.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_composed: bool,
    /// The enabled buggify points.
    #[serde(default)]
    pub points: Vec<String>,
    /// The scenario's own faults that have not fired.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfired: Vec<String>,
    /// The enabled oracles.
    pub checks: Vec<String>,
    /// How often each oracle was exercised.
    pub judged: BTreeMap<String, u64>,
    /// Whether the digests matched, if the seed was run twice.
    pub same_twice: Option<bool>,
    /// The protocol states that the run reached.
    pub coverage: Coverage,
}

impl Run {
    /// The run of `request`, which `line` shows.
    pub(crate) fn new(request: &RunRequest, outcome: Outcome, line: Line, same_twice: Option<bool>) -> Self {
        let unfired = request.plan.faults.iter().filter(|fault| !outcome.has_fired(&fault.id));
        let name = |fault: &FaultEvent| {
            Some(format!("faults.{} ({})", fault.index_in_scenario()?, fault.kind().id()))
        };
        Self {
            line,
            unfired: unfired.filter_map(name).collect(),
            kinds: request.plan.kinds.clone(),
            overlaps: super::overlaps::of(&request.plan, &outcome.hits, &outcome.faults),
            is_composed: request.is_composed,
            points: request.plan.configuration.buggify.keys().cloned().collect(),
            checks: request.plan.must_judge().into_iter().map(str::to_owned).collect(),
            judged: outcome.judged,
            same_twice,
            coverage: outcome.coverage,
        }
    }

    /// Returns only the fields that a report needs, because a campaign may have a hundred thousand runs.
    pub fn line_alone(&self) -> Self {
        let line = Line { faults: BTreeMap::new(), buggify: BTreeMap::new(), ..self.line.clone() };
        Self { same_twice: self.same_twice, ..Self::from(line) }
    }
}

impl From<Line> for Run {
    fn from(line: Line) -> Self {
        Self {
            line,
            kinds: Vec::new(),
            overlaps: Vec::new(),
            is_composed: false,
            unfired: Vec::new(),
            points: Vec::new(),
            checks: Vec::new(),
            judged: BTreeMap::new(),
            same_twice: None,
            coverage: Coverage::default(),
        }
    }
}

/// An error from reading, writing or merging results.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ResultsError(pub String);

impl From<LogError> for ResultsError {
    fn from(error: LogError) -> Self {
        Self(error.to_string())
    }
}

/// The file's name in the output directory.
pub fn file_name((part, parts): (u64, u64)) -> String {
    if parts == 1 { "results.jsonl".to_owned() } else { format!("results-{}-of-{parts}.jsonl", part + 1) }
}

/// Reads a results file, and returns its header, its runs and whether the campaign finished. A last line that
/// was truncated by a crash is ignored.
pub fn read(path: &Path) -> Result<(Head, Vec<Run>, bool), ResultsError> {
    let (FirstLine { head, is_continuous, .. }, mut reader) = Reader::open(path)?;
    if is_continuous {
        return Err(ResultsError(format!(
            "{}: these are the totals of a continuous campaign; only `fuzz --forever --resume` reads them",
            path.display()
        )));
    }
    let runs = std::iter::from_fn(|| reader.read().transpose()).collect::<Result<_, _>>()?;
    Ok((head, runs, reader.is_over()))
}

/// Whether `path` has the results of a continuous campaign.
#[cfg(madsim)]
pub(crate) fn is_continuous(path: &Path) -> bool {
    Reader::open::<FirstLine>(path).is_ok_and(|(first, _)| first.is_continuous)
}

/// Reads the results of a continuous campaign. Returns `None` if `path` has none.
pub(crate) fn read_totals<T: DeserializeOwned>(
    path: &Path,
) -> Result<Option<(Head, Build, T)>, ResultsError> {
    let Ok((FirstLine { head, build, is_continuous: true, .. }, mut reader)) = Reader::open(path) else {
        return Ok(None);
    };
    Ok(Some((head, build, reader.read()?.ok_or_else(|| truncated(path))?)))
}

pub(crate) fn truncated(path: &Path) -> ResultsError {
    ResultsError(format!("{}: the file is truncated; restore it, or choose another --out", path.display()))
}

/// Replaces the results of a continuous campaign.
pub(crate) fn write_totals(
    directory: &Path,
    head: &Head,
    totals: &impl Serialize,
) -> Result<(), ResultsError> {
    let first = FirstLine { head: head.clone(), build: Build::current(), options: None, is_continuous: true };
    results::Writer::create(&directory.join(file_name(head.shard)), &first, [totals])?;
    Ok(())
}

/// Returns the build that wrote a results file.
pub(crate) fn build_of(path: &Path) -> Result<Build, ResultsError> {
    let (FirstLine { build, .. }, _) = Reader::open(path)?;
    Ok(build)
}

/// Returns the options that the results in `directory` record. Shards that can be merged have the same.
#[cfg(madsim)]
pub(crate) fn options_in(directory: &Path) -> Result<Option<Vec<String>>, ResultsError> {
    let Some(path) = files(directory)?.into_iter().next() else { return Ok(None) };
    let (FirstLine { options, .. }, _) = Reader::open(&path)?;
    Ok(options)
}

/// Returns the build that wrote the results in `directories`, if there are any. Results of different builds are an error.
pub(crate) fn common_build(directories: &[PathBuf]) -> Result<Option<Build>, ResultsError> {
    let paths = directories.iter().map(|directory| files(directory)).collect::<Result<Vec<_>, _>>()?.concat();
    let Some((first, others)) = paths.split_first() else { return Ok(None) };
    let build = build_of(first)?;
    for path in others {
        let other = build_of(path)?;
        if other != build {
            return Err(ResultsError(format!(
                "{} was written by {other}, but {} by {build}; run all shards with one build",
                path.display(),
                first.display()
            )));
        }
    }
    Ok(Some(build))
}

/// Renames the results file of an interrupted or running campaign so that a new one does not overwrite it.
/// Returns the new path, if a file was renamed. Results of a finished campaign may be overwritten, for
/// example by a nightly job.
pub fn keep_interrupted(directory: &Path, shard: (u64, u64)) -> Result<Option<PathBuf>, ResultsError> {
    Ok(results::keep_interrupted(&directory.join(file_name(shard)))?)
}

/// Merges the shards of one campaign. Also returns a description of each missing or unfinished shard.
pub fn merge(directories: &[PathBuf]) -> Result<(Head, Vec<Run>, Vec<String>), ResultsError> {
    common_build(directories)?;
    let mut all: Option<Head> = None;
    let mut parts: BTreeMap<(u64, u64), (PathBuf, Vec<Run>)> = BTreeMap::new();
    let mut never_run = BTreeMap::new();
    for directory in directories {
        for path in files(directory)? {
            let (head, mut runs, is_over) = read(&path)?;
            runs.iter_mut().for_each(|run| run.line.artifact = found(directory, run.line.artifact.take()));
            let whole = all.get_or_insert_with(|| head.whole());
            if let Some(why) = whole.difference(&head.whole()) {
                return Err(ResultsError(format!(
                    "{}: belongs to another campaign than the preceding files: {why}",
                    path.display()
                )));
            }
            never_run.insert(head.shard, if is_over { None } else { head.never_run(runs.len() as u64) });
            // Either of the two may have found something that the other has not.
            if let Some((other, others)) = parts.get(&head.shard) {
                return Err(ResultsError(format!(
                    "{} ({} runs) and {} ({} runs) are both shard {}/{}: omit one, preferably the one with fewer runs",
                    other.display(),
                    others.len(),
                    path.display(),
                    runs.len(),
                    head.shard.0 + 1,
                    head.shard.1
                )));
            }
            parts.insert(head.shard, (path, runs));
        }
    }
    let Some(head) = all else {
        let names: Vec<String> = directories.iter().map(|path| path.display().to_string()).collect();
        return Err(ResultsError(format!("{}: no results*.jsonl files found", names.join(", "))));
    };
    let shards: Vec<u64> = parts.keys().map(|(_, parts)| *parts).collect();
    let of = shards[0];
    if shards.iter().any(|parts| *parts != of) {
        return Err(ResultsError(format!(
            "cannot merge shards of a {of}-way split with shards of a different split, \
                                         because their seeds overlap"
        )));
    }
    let mut lacking: Vec<String> = never_run.into_values().flatten().collect();
    let missing = (0..of).filter(|part| !parts.contains_key(&(*part, of)));
    let missing: Vec<String> = missing.map(|part| (part + 1).to_string()).collect();
    if !missing.is_empty() {
        lacking.push(format!("these shards are missing: {}", missing.join(", ")));
    }
    let mut runs: Vec<Run> = parts.into_values().flat_map(|(_, runs)| runs).collect();
    runs.sort_by(|left, right| {
        (left.line.seed, &left.line.scenario).cmp(&(right.line.seed, &right.line.scenario))
    });
    Ok((head, runs, lacking))
}

/// Where an artifact is now: beside its results, which may have been moved since, or where it was.
fn found(directory: &Path, artifact: Option<PathBuf>) -> Option<PathBuf> {
    let artifact = artifact?;
    let beside = artifact.file_name().map(|name| directory.join(name));
    beside.into_iter().chain([artifact]).find(|path| path.exists())
}

fn files(directory: &Path) -> Result<Vec<PathBuf>, ResultsError> {
    let named = |error: std::io::Error| ResultsError(format!("{}: {error}", directory.display()));
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(named)? {
        let path = entry.map_err(named)?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        if name.starts_with("results") && name.ends_with(".jsonl") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Appends to a results file while the campaign runs.
#[derive(Debug)]
pub struct Writer(results::Writer);

impl Writer {
    /// Creates a results file that contains `runs`. It replaces any existing file only once it is fully
    /// written, so a full disk does not destroy the old results.
    pub fn create(directory: &Path, head: &Head, runs: &[Run]) -> Result<Self, ResultsError> {
        Self::with_options(directory, head, None, runs)
    }

    /// Like [`Self::create`], and records the options of the campaign.
    pub(crate) fn with_options(
        directory: &Path,
        head: &Head,
        options: Option<Vec<String>>,
        runs: &[Run],
    ) -> Result<Self, ResultsError> {
        let first = FirstLine { head: head.clone(), build: Build::current(), options, is_continuous: false };
        Ok(Self(results::Writer::create(&directory.join(file_name(head.shard)), &first, runs)?))
    }

    #[cfg(all(test, madsim))]
    pub(crate) fn on(file: std::fs::File) -> Self {
        Self(results::Writer::on(Path::new("results.jsonl"), file))
    }

    /// Marks the campaign as finished, so that it is not resumed.
    pub fn end(&mut self) -> Result<(), ResultsError> {
        Ok(self.0.end()?)
    }

    /// Writes a line without buffering, because the process may be killed at any time.
    pub fn line(&mut self, value: &impl Serialize) -> Result<(), ResultsError> {
        Ok(self.0.line(value)?)
    }
}
