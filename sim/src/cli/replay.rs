//! The `replay` command, which reruns an artifact and compares the result with the recorded run.

use std::fs::File;
use std::io::{BufReader, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use eraft_sim_pure::invocation::program;
use eraft_sim_pure::outcome::Violation;
use eraft_testbed_core::trace::{Reader, TRACE_VERSION};
use serde::Serialize;

use super::Failure;
use super::experiment::{self, Experiment};
use super::output::{self, Output};
use super::records::Records;
use super::until::{self, Until};
use crate::artifact::any::AnyArtifact;
use crate::artifact::{Artifact, RunRequest, Versions, shell_word};
use crate::comparison::{Difference, Told};
use crate::explain::state::State;
use crate::fuzz::{Line, replay_command};
use crate::runner::{self, RunOptions, Simulate};

#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 0 if the digest and the violation match the artifact, and with 1 otherwise. With \
                  --until, only the events up to that time are compared.\n\n\
                  With --check-fix or --seeds, exits with 1 if the failure recurs, with 0 if it does not, and with 125 \
                  if the runs cannot tell, as `git bisect run` expects.\n\n\
                  With --set, --skip, --no-premises or --mutant, the run is a new one, and the exit code is its verdict.\n\nExamples:\n  \
                        cargo sim replay artifacts/kv-17-raft-election-safety.json\n  \
                        cargo sim replay FILE --until 12.5s --trace run.trace\n  \
                        cargo sim replay FILE --check-fix\n  \
                        cargo sim replay FILE --seeds 0..20 --from 0s,1s,2s\n  \
                        cargo sim replay FILE --no-premises --set faults.0.duration_ms=5000\n  \
                        cargo sim replay FILE --scenario mine.toml"
)]
pub(super) struct Arguments {
    /// The artifact: the JSON file that a failing run wrote.
    artifact: PathBuf,
    /// Stop at this simulated time, such as 12.5s or 1500ms, and print the logs, shards and keys of the nodes.
    #[arg(long, value_name = "TIME", value_parser = Until::parse, env = "ERAFT_UNTIL")]
    until: Option<Until>,
    #[command(flatten)]
    records: Records,
    /// Output format.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
    #[command(flatten)]
    other_seeds: super::recurrence::Options,
    #[command(flatten)]
    experiment: Experiment,
}

/// What a replay found.
#[derive(Debug, Serialize)]
struct Report {
    /// Where `--until` stopped the run. The run has no verdict then, and the digest is that of the events so far.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped_at_seconds: Option<f64>,
    digest_same: bool,
    violation_same: Option<bool>,
    same_until_event: Option<u64>,
    /// The first event that differs is one of those after `same_until_event`, up to and including this one.
    differs_by_event: Option<u64>,
    /// That event in the artifact's run and in this one, as far as it is known.
    first_difference: Option<[Option<String>; 2]>,
    /// Commands that record both runs and compare them.
    traces: Vec<String>,
    /// What differs between the build that wrote the artifact and this one.
    built_otherwise: Vec<String>,
    /// Parts of the plan that this build does not know, faults that did not fire again, and faults that hit other
    /// parties.
    unmatched: Vec<String>,
    run: Line,
    /// The state of the nodes at the time of `--until`.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<State>,
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let Arguments { artifact: path, experiment, .. } = arguments;
    let output = Output::or_default(arguments.output);
    if arguments.other_seeds.is_requested() {
        let subject = (&**path, experiment.read(path), &*experiment.flags());
        return arguments.other_seeds.execute(subject, &arguments.records, simulate, output, out);
    }
    let artifact = match experiment.read(path)? {
        AnyArtifact::Cluster(artifact) => artifact,
        AnyArtifact::Steps(_) if arguments.until.is_some() || arguments.records.is_requested() => {
            return Err(Failure::usage(format!(
                "{}: --until, --trace and --history apply only to simulated clusters; `cargo sim explain` lists the \
                 steps of this artifact",
                arguments.artifact.display()
            )));
        }
        AnyArtifact::Steps(finding) => {
            let (code, verdict) = eraft_sim_schedulers::replay::replay(path, &finding, output, out)?;
            if !experiment.changes_run() {
                return Ok(code);
            }
            experiment.keep(path, &finding)?;
            return Ok(verdict.exit_code());
        }
    };
    if let Some(file) = &experiment.scenario {
        experiment::write_scenario(&artifact, path, file)?;
        let mutant = artifact.mutant.iter().map(|id| format!(" --mutant {id}")).collect::<String>();
        let command = format!("{} fuzz {}{mutant}", program(), shell_word(&file.to_string_lossy()));
        let facts = [("scenario", file.display().to_string()), ("fuzz", command)];
        match output {
            Output::Json => output::json(out, &std::collections::BTreeMap::from(facts))?,
            Output::Table | Output::Plain => output::facts(out, &facts)?,
        }
        return Ok(0);
    }
    let request = super::request_of(path, &artifact)?;
    arguments.records.check(path)?;
    if experiment.changes_run() {
        let Arguments { until, records, .. } = arguments;
        let run = super::run::Single {
            recorded: &artifact.hits,
            until: *until,
            records,
            directory: &experiment.out,
            details: false,
            output,
        };
        return run.execute(&request, replay_command(path) + &experiment.flags(), simulate, out);
    }
    let trace = arguments.records.trace.clone();
    let options = RunOptions { trace, until_ms: arguments.until.map(Until::millis), ..RunOptions::default() };
    let outcome = runner::run(simulate, &request, &options)?;
    arguments.records.write_history(&outcome)?;
    let mut difference = artifact.difference(&Artifact::new(&request, &outcome));
    // A run that ended before the time of `--until` is complete and compared as a whole.
    let is_cut_off = arguments.until.is_some() && !outcome.is_complete && outcome.violation.is_none();
    if is_cut_off && difference.as_ref().is_some_and(|it| it.differs_by > outcome.records) {
        difference = None;
    }
    let digest_same = difference.is_none();
    // Digests of another trace version always differ, so they cannot tell which event is the first to differ.
    difference = difference.filter(|_| artifact.versions.trace == TRACE_VERSION);
    if let Some(Difference { differs_by, now, .. }) =
        difference.as_mut().filter(|difference| difference.is_exact())
        && *now == Told::Unknown
    {
        *now = event(simulate, &request, &options, *differs_by)?;
    }
    let built_otherwise = artifact.versions.differences(&Versions::current());
    let traces =
        difference.as_ref().map_or_else(Vec::new, |_| traces(&arguments.artifact, &artifact.versions));
    let report = Report {
        stopped_at_seconds: is_cut_off.then_some(outcome.sim_seconds),
        digest_same,
        violation_same: (!is_cut_off).then(|| {
            let fingerprint =
                |violation: &Option<Violation>| violation.as_ref().map(|it| it.fingerprint.clone());
            fingerprint(&artifact.violation) == fingerprint(&outcome.violation)
                && artifact.verdict == outcome.verdict
        }),
        same_until_event: difference.as_ref().map(|difference| difference.same_until),
        differs_by_event: difference.as_ref().map(|difference| difference.differs_by),
        first_difference: difference.map(|difference| [said(difference.then), said(difference.now)]),
        traces,
        built_otherwise,
        // A fault that has not fired when `--until` cuts the run off may still fire later, so it is not listed.
        unmatched: if is_cut_off { artifact.foreign() } else { artifact.unmatched(&outcome) },
        run: Line::new(&request, &outcome),
        state: arguments.until.map(|until| until.state(simulate, &request)).transpose()?,
    };
    match output {
        Output::Json => {
            let mut value =
                serde_json::to_value(&report).map_err(|error| Failure::internal(error.to_string()))?;
            if let Some(run) = value["run"].as_object_mut().filter(|_| is_cut_off) {
                run.remove("verdict");
            }
            if let Some(diagnosis) = value["run"].as_object_mut().and_then(|run| run.remove("diagnosis")) {
                value["diagnosis"] = diagnosis;
            }
            output::json(out, &value)?;
        }
        Output::Table | Output::Plain => print(out, &report)?,
    }
    Ok(u8::from(!(report.digest_same && report.violation_same != Some(false))))
}

/// Reads event `number` from a trace of the run, because an outcome holds only its last events.
fn event(
    simulate: Simulate,
    request: &RunRequest,
    options: &RunOptions,
    number: u64,
) -> Result<Told, Failure> {
    let named = |error: String| Failure::internal(format!("a trace of this run: {error}"));
    let file = tempfile::NamedTempFile::new().map_err(|error| named(error.to_string()))?;
    // A trace that went into a pipe cannot be read again. Then the run is repeated with a trace in a temporary file.
    let path = match options.trace.as_ref().filter(|path| path.is_file()) {
        Some(path) => path.clone(),
        None => {
            super::logs::mute();
            let path = file.path().to_owned();
            runner::run(simulate, request, &RunOptions { trace: Some(path.clone()), ..options.clone() })?;
            path
        }
    };
    let file = File::open(path).map_err(|error| named(error.to_string()))?;
    let mut reader = Reader::new(BufReader::new(file)).map_err(|error| named(error.to_string()))?;
    for _ in 1..number {
        reader.read().map_err(|error| named(error.to_string()))?;
    }
    let record = reader.read().map_err(|error| named(error.to_string()))?;
    Ok(record.map_or(Told::Over, |record| Told::Event(Box::new(record))))
}

fn said(event: Told) -> Option<String> {
    match event {
        Told::Event(record) => Some(record.to_string()),
        Told::Over => Some("(the run had ended)".to_owned()),
        Told::Unknown => None,
    }
}

/// The commands that record both runs and compare them. If both are of the same build, a difference means that the seed
/// does not decide everything. There are no commands if the artifact's build is unknown.
fn traces(artifact: &Path, then: &Versions) -> Vec<String> {
    let now = Versions::current();
    let replay = |trace: &str| format!("{} --trace {trace}", replay_command(artifact));
    let diff = format!("{} diff then.trace now.trace", program());
    let hash = |versions: &Versions| versions.commit.split(' ').next().unwrap_or_default().to_owned();
    let commit = hash(then);
    if *then == now {
        vec![replay("then.trace"), replay("now.trace"), diff]
    } else if commit == hash(&now) || !commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        Vec::new()
    } else {
        let (there, back) = (format!("git switch --detach {commit}"), "git switch -".to_owned());
        vec![there, replay("then.trace"), back, replay("now.trace"), diff]
    }
}

fn print(out: &mut impl Write, report: &Report) -> Result<(), Failure> {
    let word = |same: bool| if same { "same as in the artifact" } else { "DIFFERENT from the artifact" };
    let mut facts = Vec::new();
    match (report.stopped_at_seconds, report.violation_same) {
        (Some(seconds), _) => {
            facts.push(until::stopped_fact(seconds));
            facts.push(("operations", report.run.operations.to_string()));
            facts.push(("faults", output::top_counts(&report.run.faults, false)));
            facts.push(("events so far", word(report.digest_same).to_owned()));
        }
        (None, violation_same) => {
            output::facts(out, &super::run::facts(&report.run, false))?;
            facts.push(("digest check", word(report.digest_same).to_owned()));
            facts.push(("violation check", word(violation_same == Some(true)).to_owned()));
        }
    }
    if let (Some(same), Some(differs_by)) = (report.same_until_event, report.differs_by_event) {
        let first = if differs_by == same + 1 {
            format!("event {differs_by} is the first that differs")
        } else {
            format!("the first event that differs is between {} and {differs_by}", same + 1)
        };
        facts.push(("difference", first));
    }
    for (name, event) in ["then", "now"].into_iter().zip(report.first_difference.iter().flatten()) {
        facts.extend(event.clone().map(|event| (name, event)));
    }
    if !report.digest_same && report.built_otherwise.is_empty() {
        let note = "this build wrote the artifact; if two traces differ, the simulation has a source of nondeterminism";
        facts.push(("note", note.to_owned()));
    }
    facts.extend(report.traces.iter().map(|command| ("to see both", command.clone())));
    facts.extend(report.unmatched.iter().map(|what| ("no longer matches", what.clone())));
    if !report.digest_same && !report.built_otherwise.is_empty() {
        facts.extend(report.built_otherwise.iter().map(|difference| ("built with", difference.clone())));
        facts.push((
            "note",
            "another build wrote the artifact, and its plan was rerun on this one; check out the original commit to \
             get the same digest"
                .to_owned(),
        ));
    }
    if report.violation_same == Some(false) {
        facts.push((
            "note",
            "one run does not show that the bug is fixed; add --check-fix to try other seeds".to_owned(),
        ));
    }
    output::facts(out, &facts)?;
    until::print(out, report.state.as_ref())
}
