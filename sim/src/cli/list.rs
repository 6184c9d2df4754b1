//! The `list` command, which prints the scenarios, faults, buggify points, invariants and mutants.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use eraft_sim_plan::scenario::{self, ActionKind};
use eraft_sim_pure::oracles::{Class, ORACLES, Oracle};
use serde::Serialize;

use super::Failure;
use super::output::{self, Output};
use crate::fuzz::{Source, layers};

/// The maximum depth of subdirectories to search for scenarios.
const DEPTH_MAX: usize = 4;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  cargo sim list -o json")]
pub(super) struct Arguments {
    /// The directory to search for scenarios.
    #[arg(long, value_name = "DIR", default_value = "scenarios", env = "ERAFT_SCENARIOS")]
    scenarios: PathBuf,
    /// Output format.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

#[derive(Debug, Serialize)]
struct Everything {
    scenarios: Vec<ScenarioEntry>,
    faults: Vec<FaultEntry>,
    buggify: Vec<Entry>,
    invariants: Vec<OracleEntry>,
    mutants: Vec<MutantEntry>,
}

#[derive(Debug, Serialize)]
struct ScenarioEntry {
    file: String,
    name: String,
    about: String,
    /// Why it cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Debug, Serialize)]
struct Entry {
    id: &'static str,
    about: &'static str,
}

#[derive(Debug, Serialize)]
struct FaultEntry {
    id: &'static str,
    /// `fault`, `operation` or `workload`.
    catalogue: &'static str,
    about: &'static str,
    /// The scenario keys that configure the fault, besides `target`.
    parameters: &'static [&'static str],
}

#[derive(Debug, Serialize)]
struct OracleEntry {
    id: &'static str,
    about: &'static str,
    source: &'static str,
    class: Class,
}

#[derive(Debug, Serialize)]
struct MutantEntry {
    id: &'static str,
    group: &'static str,
    oracle: &'static str,
    about: &'static str,
}

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let everything = Everything {
        scenarios: scenarios(&arguments.scenarios),
        faults: ActionKind::ALL
            .iter()
            .map(|kind| FaultEntry {
                id: kind.id(),
                catalogue: kind.catalogue().word(),
                about: kind.about(),
                parameters: kind.parameters(),
            })
            .collect(),
        buggify: scenario::buggify_catalogue().map(|(id, about)| Entry { id, about }).collect(),
        invariants: ORACLES
            .iter()
            .map(|&Oracle { id, about, source, class, .. }| OracleEntry { id, about, source, class })
            .collect(),
        mutants: eraft_base::mutants::CATALOGUE
            .iter()
            .map(|mutant| MutantEntry {
                id: mutant.id,
                group: mutant.group,
                oracle: mutant.oracle,
                about: mutant.description,
            })
            .collect(),
    };
    match Output::or_default(arguments.output) {
        Output::Json => output::json(out, &everything)?,
        output => print(out, output, &everything)?,
    }
    // The rest of the list helps to fix a malformed scenario, so it is printed before the error.
    let errors: Vec<&str> =
        everything.scenarios.iter().filter_map(|scenario| scenario.error.as_deref()).collect();
    if errors.is_empty() { Ok(0) } else { Err(Failure::usage(errors.join("\n"))) }
}

fn print(out: &mut impl Write, output: Output, everything: &Everything) -> Result<(), Failure> {
    let row = |kind: &str, id: &str, about: &str| vec![kind.to_owned(), id.to_owned(), about.to_owned()];
    let mut rows = Vec::new();
    let readable = everything.scenarios.iter().filter(|entry| entry.error.is_none());
    rows.extend(readable.map(|entry| row("scenario", &entry.file, &entry.about)));
    rows.extend(everything.faults.iter().map(|entry| {
        let parameters = match entry.parameters {
            [] => String::new(),
            parameters => format!(" ({})", parameters.join(", ")),
        };
        row(entry.catalogue, entry.id, &format!("{}{parameters}", entry.about))
    }));
    rows.extend(everything.buggify.iter().map(|entry| row("buggify", entry.id, entry.about)));
    rows.extend(everything.invariants.iter().map(|entry| {
        let class = entry.class.word();
        row("invariant", entry.id, &format!("{} [{class}; {}]", entry.about, entry.source))
    }));
    rows.extend(everything.mutants.iter().map(|entry| row("mutant", entry.id, entry.about)));
    output::rows(out, output, &["kind", "id", "about"], &rows)
}

fn scenarios(directory: &Path) -> Vec<ScenarioEntry> {
    let entry = |Source { file, scenario, .. }| ScenarioEntry {
        file,
        name: scenario.name,
        about: scenario.about,
        error: None,
    };
    // An installed simulator has only the scenarios that are built in.
    if directory == Path::new("scenarios") && !directory.exists() && scenario::elsewhere(directory).is_none()
    {
        return layers::sources().map(entry).collect();
    }
    let unreadable = |file: &Path, error: String| ScenarioEntry {
        file: file.display().to_string(),
        name: scenario::stem(&file.to_string_lossy()),
        about: String::new(),
        error: Some(error),
    };
    let mut files = Vec::new();
    let mut entries = Vec::new();
    if let Err(error) = collect(directory, DEPTH_MAX, &mut files) {
        let place = scenario::elsewhere(directory).filter(|_| !directory.exists());
        let place = place.map_or_else(String::new, |place| format!("; --scenarios {}?", place.display()));
        entries.push(unreadable(directory, format!("{}: {error}{place}", directory.display())));
    }
    files.sort();
    entries.extend(files.iter().map(|file| match Source::read(file) {
        Ok(source) => entry(source),
        Err(error) => unreadable(file, error),
    }));
    entries
}

fn collect(directory: &Path, depth: usize, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() && depth > 0 {
            collect(&path, depth - 1, files)?;
        } else if path.extension().is_some_and(|extension| extension == "toml") {
            files.push(path);
        }
    }
    Ok(())
}
