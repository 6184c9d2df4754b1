//! The `merge` command, which combines the parts of a campaign that was split with `--shard`.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::{files, output};

use super::tally::{self, Tally};

/// The end of the name of a part's results.
const SUFFIX: &str = ".results";

#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// The --out directories of the parts. The HTML report is written into the first.
    #[arg(required = true, value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
    /// Write a JUnit report.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Fail if a property was never reached or never true, or if a command never succeeded.
    #[arg(long)]
    fail_unreached: bool,
    /// List every counter in the summary.
    #[arg(long)]
    details: bool,
}

/// Stores the results of one part in `directory`.
pub(super) fn write(directory: &Path, tally: &Tally) -> Result<(), Failure> {
    files::create_directory(directory)?;
    let name = files::file_word(&format!("{}-{}-of-{}", tally.test, tally.shard.part, tally.shard.parts));
    Ok(files::write_text(&directory.join(name + SUFFIX), &files::json_text(tally)?)?)
}

fn read(directory: &Path) -> Result<Vec<(PathBuf, Tally)>, Failure> {
    let failed =
        |path: &Path, why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", path.display()));
    let mut parts = Vec::new();
    for entry in directory.read_dir().map_err(|error| failed(directory, &error))? {
        let path = entry.map_err(|error| failed(directory, &error))?.path();
        if path.to_string_lossy().ends_with(SUFFIX) {
            let text = files::read_text(&path).map_err(|error| failed(&path, &error))?;
            let tally = serde_json::from_str(&text).map_err(|error| failed(&path, &error))?;
            parts.push((path, tally));
        }
    }
    Ok(parts)
}

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let mut tests = BTreeMap::<String, BTreeMap<u64, (PathBuf, Tally)>>::new();
    for directory in &arguments.directories {
        for (path, tally) in read(directory)? {
            let parts = tests.entry(tally.test.clone()).or_default();
            let campaign = |it: &Tally| (it.first_seed, it.shard.parts);
            let clashes = |it: &Tally| it.shard.part == tally.shard.part || campaign(it) != campaign(&tally);
            if let Some((other, _)) = parts.values().find(|(_, other)| clashes(other)) {
                return Err(Failure::usage(format!(
                    "{} and {} are the same part, or parts of different campaigns; pass each part of one campaign once",
                    other.display(),
                    path.display()
                )));
            }
            parts.insert(tally.shard.part, (path, tally));
        }
    }
    let (mut tallies, mut missing) = (Vec::new(), None);
    for parts in tests.into_values() {
        let absent = (1..).find(|part| !parts.contains_key(part)).unwrap_or(0);
        let mut parts = parts.into_values().map(|(_, tally)| tally);
        let Some(mut whole) = parts.next() else { continue };
        parts.for_each(|part| whole.merge(part));
        if absent <= whole.shard.parts {
            missing = Some(format!("part {absent}/{} of the test `{}`", whole.shard.parts, whole.test));
        }
        // Only the first failure of each kind in each part has an artifact, and so several commands.
        for failed in whole.failures.iter().filter(|failed| failed.commands.len() > 1) {
            super::fuzz::print_failure(&whole.test, failed, out)?;
        }
        whole.print(arguments.details, out)?;
        output::line(
            out,
            format!("wrote {}", super::report::write(&whole, &arguments.directories)?.display()),
        )?;
        tallies.push(whole);
    }
    let code = tally::conclude(&tallies, arguments.junit.as_deref(), arguments.fail_unreached)?;
    let missing = missing.or_else(|| tallies.is_empty().then(|| "any part".to_owned()));
    let missing = missing
        .map(|what| format!("the directories have no results of {what}; run `fuzz` with --shard and --out"));
    match (code, missing) {
        (1, Some(missing)) => output::line(out, missing).map(|()| 1),
        (_, Some(missing)) => Err(Failure::usage(missing)),
        (code, None) => Ok(code),
    }
}
