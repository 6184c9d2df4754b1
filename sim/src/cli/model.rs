//! The `model` command, which runs the model checker on the Raft core and the state machines.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use eraft_base::mutants::{Layer, Mutants};
use eraft_sim_plan::scenario::suggestion;
use eraft_sim_pure::counterexample::Counterexample;
use eraft_sim_pure::model::bounds::Bounds;
use eraft_sim_pure::model::{ModelReport, Options, run_within, specs};
use eraft_sim_pure::scope::Scope;
use eraft_sim_schedulers::saved::{Saved, WithArtifact};

use super::Failure;
use super::output::{self, Output};

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo sim model\n  cargo sim model --only election --mutant election.vote_not_durable"
)]
pub(super) struct Arguments {
    /// Enable a mutant (a deliberately injected bug).
    #[arg(long, value_name = "ID", env = "ERAFT_MUTANT")]
    mutant: Option<String>,
    /// Check only safety and liveness, and not the placement policy or the limits of sessions.
    #[arg(long)]
    no_premises: bool,
    /// Check only these models [default: all].
    #[arg(long, value_name = "MODEL", value_delimiter = ',', env = "ERAFT_ONLY")]
    only: Vec<String>,
    /// Override a bound of the Raft group models: term_max, crashes, proposals, heartbeats, reads, transfers,
    /// changes, depth.
    #[arg(long, value_name = "NAME=N", value_delimiter = ',', value_parser = bound, env = "ERAFT_BOUND")]
    bound: Vec<(String, u8)>,
    /// Stop exploring a model after this many seconds; the verdict is then `undecided`.
    #[arg(long, value_name = "S", env = "ERAFT_SECONDS")]
    seconds: Option<u64>,
    /// Fail if fewer distinct states are visited.
    #[arg(long, value_name = "N", default_value_t = 0, env = "ERAFT_DISTINCT_MIN")]
    distinct_min: u64,
    /// Number of models to check in parallel [default: the number of CPUs].
    #[arg(long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
    /// Directory for the artifact if a violation is found.
    #[arg(long, value_name = "DIR", default_value = "artifacts", env = "ERAFT_OUT")]
    out: PathBuf,
    /// Output format.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let mutant = super::mutant(arguments.mutant.as_deref())?;
    mutant.map_or(Ok(()), |mutant| super::check_layer(mutant, Layer::Model))?;
    let names: Vec<&str> = specs::all().iter().map(|check| check.name).collect();
    if let Some(unknown) = arguments.only.iter().find(|only| !names.contains(&only.as_str())) {
        let hint = suggestion(unknown, names.iter().copied());
        let all = names.join(", ");
        return Err(Failure::usage(format!(
            "--only: unknown model `{unknown}`{hint}; available models: {all}"
        )));
    }
    let mutants = mutant.map_or_else(Mutants::default, |mutant| Mutants::with(mutant.mutant));
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
    let options = Options {
        only: arguments.only.clone(),
        jobs: arguments.jobs.map_or(processors, usize::from),
        time_max: arguments.seconds.map(Duration::from_secs),
        bounds: arguments.bound.clone(),
        mutants,
    };
    let scope = if arguments.no_premises { Scope::NO_PREMISES } else { Scope::ALL };
    let report = run_within(&options, scope);
    let found = report.models.iter().find_map(|model| Counterexample::of_model(model, &options, scope));
    let story = found.as_ref().map(|found| found.replay(mutants).story).unwrap_or_default();
    let saved = found.map_or_else(Saved::default, |found| {
        Saved::new(found, None, arguments.mutant.clone(), mutants, &arguments.out)
    });
    match Output::or_default(arguments.output) {
        Output::Json => output::json(out, &WithArtifact { report: &report, saved: &saved })?,
        output @ (Output::Table | Output::Plain) => {
            let rows: Vec<_> = report.models.iter().map(row).collect();
            output::rows(
                out,
                output,
                &["model", "verdict", "distinct", "steps", "depth", "seconds", "bounds"],
                &rows,
            )?;
            for model in &report.models {
                let missing = model.reached.iter().filter(|(_, reached)| !*reached);
                for (name, _) in missing.filter(|_| model.is_complete) {
                    writeln!(out, "{}: never reached: {name}", model.model)?;
                }
            }
            let mut violations =
                report.models.iter().filter_map(|model| Some((&model.model, model.violation.as_ref()?)));
            // The steps and the artifact are those of the first violation.
            if let Some((model, found)) = violations.next() {
                writeln!(out, "{model}: {}: {}", found.oracle, found.message)?;
                for (number, step) in (1..).zip(&story.lines) {
                    writeln!(out, "  {number:>3}  {}", step.text)?;
                }
            }
            output::facts(out, &saved.facts())?;
            for (model, found) in violations {
                writeln!(out, "{model}: {}: {}", found.oracle, found.message)?;
            }
            let verdict = report.verdict.word();
            writeln!(out, "{} distinct states in {:.1} s: {verdict}", report.distinct, report.seconds)?;
        }
    }
    if report.violation().is_none() && report.distinct < arguments.distinct_min {
        let message = format!(
            "visited {} distinct states, fewer than --distinct-min {}; check more models, or lower that option",
            report.distinct, arguments.distinct_min
        );
        return Err(Failure { code: 5, message });
    }
    Ok(report.verdict.exit_code())
}

/// `crashes=2`.
fn bound(text: &str) -> Result<(String, u8), String> {
    let names = Bounds::NAMES;
    let (name, bound) = text.split_once('=').ok_or("expected NAME=N, such as crashes=2")?;
    if !names.contains(&name) {
        return Err(format!("unknown bound `{name}`{}", suggestion(name, names)));
    }
    let bound =
        bound.parse().map_err(|_| format!("{name}: `{bound}` is not an integer from 0 to {}", u8::MAX))?;
    Ok((name.to_owned(), bound))
}

fn row(model: &ModelReport) -> Vec<String> {
    vec![
        model.model.clone(),
        model.verdict.word().to_owned(),
        model.distinct.to_string(),
        model.steps.to_string(),
        model.depth.to_string(),
        format!("{:.1}", model.seconds),
        output::counts(&model.bounds),
    ]
}
