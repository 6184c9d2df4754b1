//! The `merge` command, which combines the parts of a campaign that was split with `--shard`.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::output;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::results::Reader;
use eraft_testbed_core::seeds::Shard;

use crate::campaign::log::{self, Head};
use crate::campaign::tally::{self, Tally};
use crate::campaign::{report, warn};
use crate::stored;

/// Only this many missing parts are named.
const MISSING_LISTED_MAX: usize = 16;
const NO_RESULTS: &str = "the directories have no results of";
const HINT: &str = "run `fuzz` with --shard and --out";

#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// The --out directories of the parts. The HTML report is written into the first.
    #[arg(required = true, value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
    /// Write a JUnit report.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Fail if anything was never exercised, including `sometimes` and `reachable` properties, or if a program has exited
    /// after a disk error or SIGTERM.
    #[arg(long)]
    fail_unreached: bool,
    /// List every counter in the summary.
    #[arg(long)]
    details: bool,
}

struct Part {
    path: PathBuf,
    /// A [bare tally](stored::bare_tally) has none.
    head: Option<Head>,
    tally: Tally,
}

fn logs(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let paths = directory.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> =
        paths.map_err(|error| Failure::usage(format!("{}: {error}", directory.display())))?;
    paths.retain(|path| path.to_string_lossy().ends_with(log::SUFFIX));
    paths.sort();
    Ok(paths)
}

impl Part {
    /// Returns `None` for the log of a campaign that was not split.
    fn read(path: PathBuf) -> Result<Option<Self>, Failure> {
        let (head, mut reader) = match Reader::open::<Head>(&path) {
            Ok((head, _)) if head.shard.is_none() => return Ok(None),
            Ok(opened) => opened,
            Err(error) => {
                let stored: Tally = stored::bare_tally(&path).ok_or(error)?;
                let mut tally = stored.successor();
                tally.append(stored);
                warn(format_args!(
                    "{} is from an earlier release, so its test file and version cannot be checked",
                    path.display()
                ));
                return Ok(Some(Self { path, head: None, tally }));
            }
        };
        let mut tally = log::total(&head, &mut reader)?;
        if !reader.is_over() {
            let (how, fix) = match log::is_running(&path) {
                true => ("is still running", "wait for it"),
                false => ("was killed or interrupted", "continue it with `fuzz --resume`"),
            };
            let (Shard { part, parts, .. }, runs) = (tally.shard, count(tally.runs, "run"));
            tally.gaps.push(format!("part {part}/{parts} {how} after {runs} ({}); {fix}", path.display()));
        }
        Ok(Some(Self { path, head: Some(head), tally }))
    }

    /// Describes why `other` cannot be merged with this part.
    fn conflict(&self, other: &Self) -> Option<String> {
        let (own, theirs) = (&self.tally, &other.tally);
        let difference = self.head.as_ref().zip(other.head.as_ref()).and_then(|(own, it)| own.difference(it));
        let (first, second) = (self.path.display(), other.path.display());
        if let Some(difference) = difference {
            Some(format!("{second} belongs to another campaign than {first}: {difference}"))
        } else if (own.first_seed, own.shard.parts) != (theirs.first_seed, theirs.shard.parts) {
            Some(format!("{first} and {second} are parts of different campaigns"))
        } else {
            (own.shard == theirs.shard).then(|| format!("{first} and {second} are the same part"))
        }
    }
}

/// Adds up the parts of one test, by their numbers.
fn whole(parts: BTreeMap<u64, Part>) -> Option<Tally> {
    let planned = parts.values().next()?.tally.shard.parts;
    let missing = (1..=planned).filter(|part| !parts.contains_key(part)).take(MISSING_LISTED_MAX);
    let missing: Vec<String> = missing.map(|part| format!("{part}/{planned}")).collect();
    let mut parts = parts.into_values().map(|part| part.tally);
    let mut whole = parts.next()?;
    parts.for_each(|part| whole.merge(part));
    if !missing.is_empty() {
        let (word, missing) = (if missing.len() == 1 { "part" } else { "parts" }, missing.join(", "));
        whole.gaps.push(format!("{NO_RESULTS} {word} {missing} of the test `{}`; {HINT}", whole.test));
    }
    Some(whole)
}

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let mut tests = BTreeMap::<String, BTreeMap<u64, Part>>::new();
    for directory in &arguments.directories {
        for path in logs(directory)? {
            let Some(part) = Part::read(path)? else { continue };
            let parts = tests.entry(part.tally.test.clone()).or_default();
            if let Some(conflict) = parts.values().find_map(|other| other.conflict(&part)) {
                return Err(Failure::usage(format!("{conflict}; pass each part of one campaign once")));
            }
            parts.insert(part.tally.shard.part, part);
        }
    }
    let tallies: Vec<Tally> = tests.into_values().filter_map(whole).collect();
    for whole in &tallies {
        whole.print_failures(out)?;
        whole.print(arguments.details, out)?;
        output::line(out, format!("wrote {}", report::write(whole, &arguments.directories)?.display()))?;
    }
    let code = tally::conclude(&tallies, arguments.junit.as_deref(), arguments.fail_unreached)?;
    match tallies.iter().flat_map(|tally| &tally.gaps).next() {
        None if tallies.is_empty() => Err(Failure::usage(format!("{NO_RESULTS} any part; {HINT}"))),
        Some(gap) if code != 1 => Err(Failure::usage(gap)),
        _ => Ok(code),
    }
}
