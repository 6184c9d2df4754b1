//! The `diff` command, which finds the first event that differs between two traces.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use eraft_testbed_core::trace::{Divergence, Record, diff};
use serde::Serialize;

use super::Failure;
use super::output::{self, Output};
use super::trace::{named, open};

/// Events shown before and after the first difference.
const CONTEXT_RECORDS: usize = 5;

#[derive(Debug, Args)]
#[command(
    after_help = "Exits 0 if the traces are the same, 1 if not.\n\nExample:\n  cargo sim diff one.trace other.trace"
)]
pub(super) struct Arguments {
    /// A trace written by `--trace`.
    left: PathBuf,
    /// The trace to compare it with.
    right: PathBuf,
    /// Output format.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

/// What `-o json` prints.
#[derive(Debug, Serialize)]
struct Report {
    same: bool,
    /// The number of events in the common prefix.
    same_until_event: u64,
    /// The last events of the common prefix.
    before: Vec<Record>,
    /// The events after the common prefix, in the first and in the second trace.
    left: Vec<Record>,
    right: Vec<Record>,
}

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let paths = [&arguments.left, &arguments.right];
    let (mut left, mut right) = (open(paths[0])?, open(paths[1])?);
    let result =
        diff(&mut left, &mut right, CONTEXT_RECORDS).map_err(|(side, error)| named(paths[side], &error))?;
    if Output::or_default(arguments.output) == Output::Json {
        let report = match result {
            Err(same_until_event) => {
                let (before, left, right) = Default::default();
                Report { same: true, same_until_event, before, left, right }
            }
            Ok(Divergence { record, before, left, right }) => {
                Report { same: false, same_until_event: record - 1, before, left, right }
            }
        };
        output::json(out, &report)?;
        return Ok(u8::from(!report.same));
    }
    let found = match result {
        Err(records) => {
            writeln!(out, "the traces are identical ({records} events)")?;
            return Ok(0);
        }
        Ok(found) => found,
    };
    writeln!(out, "event {} differs", found.record)?;
    for record in &found.before {
        output::line(out, format!("  {record}"))?;
    }
    for (mark, path, records) in [('-', paths[0], &found.left), ('+', paths[1], &found.right)] {
        output::line(out, format!("{mark} {}", path.display()))?;
        if records.is_empty() {
            writeln!(out, "{mark} (end of trace)")?;
        }
        for record in records {
            output::line(out, format!("{mark} {record}"))?;
        }
    }
    Ok(1)
}
