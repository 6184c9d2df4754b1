//! The `explain` command, which renders an artifact or a seed as an HTML timeline.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use super::Failure;
use super::output::{self, Output};
use super::overrides::Overrides;
use super::plot::{self, Plot};
use super::premises::Premises;
use super::records::check_output;
use crate::artifact::any::{AnyArtifact, StepArtifact};
use crate::explain::{self, Drawing};
use crate::runner::Simulate;

#[derive(Debug, Args)]
#[command(
    after_help = "The HTML file is self-contained and works offline. Shrink the artifact first for a readable \
                  timeline.\n\nExamples:\n  \
                  cargo sim shrink FILE -o small.json && cargo sim explain small.json --html small.html\n  \
                  cargo sim explain scenarios/dense/raft.toml --seed 3 --html run.html\n  \
                  cargo sim explain small.json --html small.html --seeds 0..20"
)]
pub(super) struct Arguments {
    /// The artifact: the JSON file that a failing run wrote. With --seed, a scenario file.
    artifact: PathBuf,
    /// Draw this seed of a scenario, whether it passes or fails.
    #[arg(long)]
    seed: Option<u64>,
    /// Enable a mutant in the run of --seed.
    #[arg(long, value_name = "ID", requires = "seed")]
    mutant: Option<String>,
    #[command(flatten)]
    premises: Premises,
    #[command(flatten)]
    overrides: Overrides,
    /// The HTML file to write.
    #[arg(long, value_name = "FILE", env = "ERAFT_HTML")]
    html: PathBuf,
    /// Output format of the summary.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
    #[command(flatten)]
    plot: plot::Options,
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
    /// The points of the plot.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reseeded: Vec<serde_json::Value>,
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let has_extension = |wanted: &str| arguments.artifact.extension().is_some_and(|it| it == wanted);
    let refused = |why: &str| Err(Failure::usage(format!("{}: {why}", arguments.artifact.display())));
    match arguments.seed {
        Some(_) if has_extension("json") => refused("an artifact has its own seed; omit --seed"),
        None if has_extension("toml") => refused("not an artifact; to draw a run of a scenario, add --seed"),
        None if !arguments.premises.scope().is_all() => {
            refused("an artifact records which oracles it checks; omit --no-premises and --skip")
        }
        None if !arguments.overrides.set.is_empty() => {
            refused("an artifact has its own settings; omit --set")
        }
        Some(seed) => explain_seed(arguments, seed, simulate, out),
        None => explain_artifact(arguments, simulate, out),
    }
}

fn explain_seed(
    arguments: &Arguments,
    seed: u64,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    super::check_mutant(arguments.mutant.as_deref())?;
    let source = arguments.overrides.read(&arguments.artifact)?.within(arguments.premises.scope());
    check_output(&arguments.html, &arguments.artifact)?;
    let request = source.request(seed, arguments.mutant.as_deref());
    write(arguments, &explain::draw_run(simulate, &request, None, Vec::new())?, &[], &Plot::default(), out)
}

fn explain_artifact(arguments: &Arguments, simulate: Simulate, out: &mut impl Write) -> Result<u8, Failure> {
    let artifact = match AnyArtifact::read(&arguments.artifact)? {
        AnyArtifact::Cluster(artifact) => artifact,
        AnyArtifact::Steps(finding) => return explain_finding(arguments, &finding, out),
    };
    let request = super::request_of(&arguments.artifact, &artifact)?;
    check_output(&arguments.html, &arguments.artifact)?;
    let plot = arguments.plot.run(simulate, &artifact, &request)?;
    let label = arguments.artifact.display().to_string();
    let drawing = explain::draw_run(simulate, &request, Some((&artifact, &label)), plot.points())?;
    write(arguments, &drawing, &[], &plot, out)
}

fn explain_finding(
    arguments: &Arguments,
    finding: &StepArtifact,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    if arguments.plot.is_requested() {
        let path = arguments.artifact.display();
        return Err(Failure::usage(format!("{path}: --seeds applies only to simulated clusters; omit it")));
    }
    let mutants = eraft_sim_schedulers::replay::mutants_of(&arguments.artifact, finding)?;
    check_output(&arguments.html, &arguments.artifact)?;
    let replay = finding.counterexample.replay(mutants);
    let (page, messages) = explain::finding::timeline(finding, &replay, &arguments.artifact);
    let drawing = Drawing {
        page,
        messages,
        operations: 0,
        is_same: eraft_sim_schedulers::replay::is_same(finding, &replay),
    };
    write(arguments, &drawing, &explain::finding::listing(&replay), &Plot::default(), out)
}

/// Writes the page, and prints `schedule` and a summary.
fn write(
    arguments: &Arguments,
    drawing: &Drawing,
    schedule: &[String],
    plot: &Plot,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    // As for an incomplete campaign.
    let code = if plot.is_interrupted { 5 } else { 0 };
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
            reseeded: plot.json(),
        };
        output::json(out, &report)?;
        return Ok(code);
    }
    schedule.iter().try_for_each(|line| output::line(out, line))?;
    output::facts(out, &plot.facts())?;
    writeln!(
        out,
        "{}: {} messages, {} operations, {} bytes",
        eraft_base::untrusted::escaped(&html.to_string()),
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
    Ok(code)
}
