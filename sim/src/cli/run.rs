//! The `run` command, which runs a scenario with one seed.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use eraft_sim_pure::diagnosis::report;
use eraft_sim_pure::outcome::{Hit, Outcome, Verdict, Violation};
use eraft_testbed_core::digest::hex;

use super::output::{self, Output};
use super::overrides::Overrides;
use super::premises::Premises;
use super::records::Records;
use super::until::{self, Until, WithState};
use super::{Failure, check_mutant};
use crate::artifact::RunRequest;
use crate::fuzz::schedulers::Batches;
use crate::fuzz::{Line, VACUITY_RUNS_MIN, shrink_command};
use crate::runner::{self, RunOptions, Simulate};
use crate::words;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  cargo sim run scenarios/standard.toml --seed 7\n  \
                        cargo sim run scenarios/swarm/kv.toml --seed 7 --trace run.trace -o json")]
pub(super) struct Arguments {
    /// The scenario file.
    scenario: PathBuf,
    /// The random seed. The same seed reproduces the same run.
    #[arg(long, default_value_t = 0, env = "ERAFT_SEED")]
    seed: u64,
    /// Enable a mutant (a deliberately injected bug).
    #[arg(long, value_name = "ID", env = "ERAFT_MUTANT")]
    mutant: Option<String>,
    /// Stop at this simulated time, such as 12.5s or 1500ms, and print the logs, shards and keys of the nodes.
    #[arg(long, value_name = "TIME", value_parser = Until::parse)]
    until: Option<Until>,
    #[command(flatten)]
    premises: Premises,
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    records: Records,
    /// Directory for the artifact if the run fails.
    #[arg(long, value_name = "DIR", default_value = "artifacts", env = "ERAFT_OUT")]
    out: PathBuf,
    /// List every fault and buggify point that had an effect.
    #[arg(long, env = "ERAFT_DETAILS")]
    details: bool,
    /// Output format.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    check_mutant(arguments.mutant.as_deref())?;
    arguments.records.check(&arguments.scenario)?;
    let source = arguments.overrides.read(&arguments.scenario)?.within(arguments.premises.scope());
    let request = source.request(arguments.seed, arguments.mutant.as_deref());
    let Arguments { until, records, details, .. } = arguments;
    let output = Output::or_default(arguments.output);
    let run = Single {
        recorded: &[],
        until: *until,
        records,
        directory: &arguments.out,
        details: *details,
        output,
    };
    run.execute(&request, request.command(), simulate, out)
}

/// How a single run is made and reported.
pub(super) struct Single<'a> {
    /// The faults that have fired in the run from which this one is derived. A pass without them shows nothing.
    pub recorded: &'a [Hit],
    pub until: Option<Until>,
    pub records: &'a Records,
    /// The directory for its artifact.
    pub directory: &'a std::path::Path,
    pub details: bool,
    pub output: Output,
}

impl Single<'_> {
    /// `again` is the command that repeats the run.
    pub fn execute(
        &self,
        request: &RunRequest,
        again: String,
        simulate: Simulate,
        out: &mut impl Write,
    ) -> Result<u8, Failure> {
        let until_ms = self.until.map(Until::millis);
        let options = RunOptions { trace: self.records.trace.clone(), until_ms, ..RunOptions::default() };
        let mut outcome = runner::run(simulate, request, &options)?;
        let missed = crate::recurrence::missed(self.recorded, &outcome);
        if outcome.verdict == Verdict::Pass && outcome.is_complete && !missed.is_empty() {
            let message = format!(
                "the recorded faults no longer all fire: {}; add --seeds 0..100 to try other timings",
                missed.join(", ")
            );
            outcome.verdict = Verdict::Vacuous;
            outcome.violation = Some(Violation::new("vacuous", message));
        }
        self.records.write_history(&outcome)?;
        let state = self.until.map(|until| until.state(simulate, request)).transpose()?;
        if let Some(state) = state.as_ref().filter(|_| !outcome.is_complete && outcome.violation.is_none()) {
            return until::print_stopped(out, self.output, outcome.sim_seconds, state);
        }
        let not_shown = unfired_faults(request, &outcome);
        let line = Line::with_artifact(request, &outcome, self.directory);
        let line = Line { not_shown, again: line.again.as_ref().map(|_| again), ..line };
        match self.output {
            Output::Json => output::json(out, &WithState { report: &line, state: state.as_ref() })?,
            Output::Table | Output::Plain => {
                output::facts(out, &facts(&line, self.details))?;
                let silent: Vec<&str> = request.plan.silent(&outcome.judged).collect();
                if line.verdict == Verdict::Pass && !silent.is_empty() {
                    let coverage = format!(
                        "this seed had no events for {}; a campaign of {VACUITY_RUNS_MIN} seeds must have some",
                        silent.join(", ")
                    );
                    output::facts(out, &[("coverage", coverage)])?;
                }
                until::print(out, state.as_ref())?;
            }
        }
        Ok(line.verdict.exit_code())
    }
}

/// Describes the faults of a vacuous run that never fired.
fn unfired_faults(request: &RunRequest, outcome: &Outcome) -> Option<String> {
    let unfired = request.plan.faults.iter().filter(|fault| !outcome.has_fired(&fault.id));
    let sentences: Vec<String> = unfired.map(|fault| words::of_fault(fault, None)).collect();
    (outcome.verdict == Verdict::Vacuous && !sentences.is_empty()).then(|| sentences.join(" "))
}

/// Prints the facts of a run, for people.
pub(super) fn print(out: &mut impl Write, line: &Line) -> Result<(), Failure> {
    output::facts(out, &facts(line, false))
}

/// The facts of a run, with the commands that show more of it.
pub(super) fn facts(line: &Line, details: bool) -> Vec<(&'static str, String)> {
    let mut facts = vec![("scenario", line.scenario.clone()), ("seed", line.seed.to_string())];
    // A scheduler has no clock, clients or planned faults.
    if !Batches::has_produced(line) {
        facts.extend([
            ("digest", hex::text(line.digest)),
            ("simulated", format!("{:.3} s", line.sim_seconds)),
            ("wall", format!("{:.3} s", line.wall_seconds)),
            ("operations", line.operations.to_string()),
            ("faults", output::top_counts(&line.faults, details)),
        ]);
    }
    facts.push(("verdict", line.verdict.word().to_owned()));
    if !line.buggify.is_empty() {
        facts.insert(facts.len() - 1, ("buggify", output::top_counts(&line.buggify, details)));
    }
    if line.verdict == Verdict::Vacuous {
        facts.extend(line.violation.iter().map(|missing| ("not exercised", missing.message.clone())));
        facts.extend(line.not_shown.iter().map(|faults| ("never fired", faults.clone())));
    } else if let Some(violation) = &line.violation {
        facts.push(("oracle", violation.oracle.clone()));
        facts.push(("violation", violation.message.clone()));
        facts.extend(report::lines(&violation.diagnosis));
        facts.push(("fingerprint", violation.fingerprint.clone()));
    }
    if let Some(artifact) = &line.artifact {
        facts.push(("artifact", artifact.display().to_string()));
    }
    if let Some(error) = &line.artifact_error {
        facts.push(("no artifact", error.clone()));
    }
    facts.extend(line.commands().into_iter().map(|command| ("reproduce", command)));
    // An undecided run cannot be shrunk.
    let artifact = line.artifact.as_ref().filter(|_| line.verdict == Verdict::Fail);
    facts.extend(artifact.map(|path| ("shrink", shrink_command(path))));
    facts
}
