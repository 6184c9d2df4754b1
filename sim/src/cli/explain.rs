//! The `explain` command, which renders an artifact as an HTML timeline.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use super::Failure;
use super::output::{self, Output};
use super::records::check_writable;
use crate::artifact::finding::{AnyArtifact, Finding};
use crate::explain::{self, Drawing};
use crate::runner::Simulate;

#[derive(Debug, Args)]
#[command(
    after_help = "The HTML file is self-contained and works offline. Shrink the artifact first for a readable \
                  timeline.\n\nExample:\n  \
                  cargo sim shrink FILE -o small.json && cargo sim explain small.json --html small.html"
)]
pub(super) struct Arguments {
    /// The artifact: the JSON file that a failing run wrote.
    artifact: PathBuf,
    /// The HTML file to write.
    #[arg(long, value_name = "FILE", env = "ERAFT_HTML")]
    html: PathBuf,
    /// Output format of the summary.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

/// What `-o json` prints.
#[derive(Debug, Serialize)]
struct Report<'a> {
    html: &'a Path,
    messages: usize,
    operations: usize,
    bytes: usize,
    /// Whether the run's digest matches the artifact's.
    digest_same: bool,
    /// The steps of a scheduler's or model's counterexample.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    schedule: &'a [String],
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let artifact = match AnyArtifact::read(&arguments.artifact)? {
        AnyArtifact::Cluster(artifact) => artifact,
        AnyArtifact::Finding(finding) => return explain_finding(arguments, &finding, out),
    };
    let request = super::request_of(&arguments.artifact, &artifact)?;
    check_writable(&arguments.html)?;
    let drawing = explain::draw(simulate, &artifact, &request, &arguments.artifact.display().to_string())?;
    write(arguments, &drawing, &[], out)
}

fn explain_finding(arguments: &Arguments, finding: &Finding, out: &mut impl Write) -> Result<u8, Failure> {
    let mutants = super::finding::mutants_of(&arguments.artifact, finding)?;
    check_writable(&arguments.html)?;
    let replay = finding.counterexample.replay(mutants);
    let (page, messages) = explain::finding::timeline(finding, &replay, &arguments.artifact);
    let drawing =
        Drawing { page, messages, operations: 0, is_same: super::finding::is_same(finding, &replay) };
    write(arguments, &drawing, &explain::finding::listing(&replay), out)
}

/// Writes the page, and prints `schedule` and a summary.
fn write(
    arguments: &Arguments,
    drawing: &Drawing,
    schedule: &[String],
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let html = arguments.html.display();
    std::fs::write(&arguments.html, &drawing.page)
        .map_err(|error| Failure::usage(format!("{html}: {error}")))?;
    if Output::or_default(arguments.output) == Output::Json {
        let report = Report {
            html: &arguments.html,
            messages: drawing.messages,
            operations: drawing.operations,
            bytes: drawing.page.len(),
            digest_same: drawing.is_same,
            schedule,
        };
        output::json(out, &report)?;
        return Ok(0);
    }
    schedule.iter().try_for_each(|line| output::line(out, line))?;
    writeln!(
        out,
        "{}: {} messages, {} operations, {} bytes",
        eraft::untrusted::escaped(&html.to_string()),
        drawing.messages,
        drawing.operations,
        drawing.page.len()
    )?;
    if !drawing.is_same {
        writeln!(
            out,
            "This run differs from the recorded one: the code or the build has changed since the artifact was written."
        )?;
    }
    Ok(0)
}
