//! The `shrink` command, which reduces an artifact to a minimal plan with the same violation.

use std::io::{IsTerminal, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use eraft_sim_pure::diagnosis::{Diagnosis, report};
pub(super) use eraft_sim_pure::invocation::draw_command;
use eraft_sim_pure::outcome::{Verdict, Violation};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use super::Failure;
use super::output::{self, Output};
use super::records::check_writable;
use crate::artifact::any::{AnyArtifact, StepArtifact};
use crate::artifact::{Artifact, Versions};
use crate::explain;
use crate::fuzz::replay_command;
use crate::runner::{self, RunOptions, Simulate};
use crate::shrink::{Effort, RUNS_MAX, SECONDS_MAX, ShrinkError, Size, operations_of, shrink};
use crate::words;

/// The default of `--runs-max` for a scheduler's or model's counterexample, whose runs take about a millisecond.
const FINDING_RUNS_MAX: u64 = 200_000;
/// The refresh interval of the progress spinner.
const TICK: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 0 after writing the shrunk artifact, 1 if the original violation no longer reproduces, \
                  and 5 if the run was undecided. On Ctrl-C or when --seconds elapses, the smallest plan found so far \
                  is written.\n\n\
                  Examples:\n  cargo sim shrink artifacts/kv-17-raft-election-safety.json\n  \
                  cargo sim shrink FILE -o small.json && cargo sim replay small.json"
)]
pub(super) struct Arguments {
    /// The artifact: the JSON file that a failing run wrote.
    artifact: PathBuf,
    /// The file for the shrunk artifact [default: NAME.min.json next to the original; an unfinished search replaces no file].
    #[arg(short, long, value_name = "FILE", env = "ERAFT_SHRUNK")]
    out: Option<PathBuf>,
    /// Number of parallel runs [default: the number of CPUs].
    #[arg(short, long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
    /// Time limit in seconds. A search that finishes within the limit gives the same result on every machine.
    #[arg(long, value_name = "S", default_value_t = SECONDS_MAX, env = "ERAFT_SECONDS")]
    seconds: u64,
    /// Maximum number of candidate plans to try [default: 2000, or 200000 for an artifact of `core` or `model`].
    #[arg(long, value_name = "N", env = "ERAFT_RUNS_MAX")]
    runs_max: Option<u64>,
    /// Output format.
    #[arg(long = "format", value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

/// The result of shrinking a simulated cluster's run.
#[derive(Debug, Serialize)]
struct Report {
    artifact: PathBuf,
    oracle: String,
    fingerprint: String,
    message: String,
    diagnosis: Diagnosis,
    /// The seed of the shrunk run's random choices.
    seed: u64,
    /// The seed that found the violation.
    original_seed: u64,
    before: Size,
    after: Size,
    #[serde(flatten)]
    search: Search,
    schedule: Vec<String>,
}

/// The cost of a search, and why it stopped.
#[derive(Debug, Serialize)]
struct Search {
    runs: u64,
    out_of_runs: bool,
    /// Whether `--seconds` elapsed, or the user pressed Ctrl-C.
    ended_early: bool,
    wall_seconds: f64,
}

impl Search {
    fn summary(&self) -> String {
        let stop_reason = match (self.ended_early, self.out_of_runs) {
            (true, _) => "; stopped early; shrink the result again to continue",
            (false, true) => "; stopped at --runs-max",
            (false, false) => "",
        };
        format!("{} plans in {:.1} s{stop_reason}", self.runs, self.wall_seconds)
    }
}

/// The result of shrinking a scheduler's or model's counterexample.
#[derive(Debug, Serialize)]
struct FindingReport {
    artifact: PathBuf,
    #[serde(flatten)]
    violation: Violation,
    diagnosis: Diagnosis,
    seed: Option<u64>,
    before: Steps,
    after: Steps,
    #[serde(flatten)]
    search: Search,
    schedule: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Steps {
    steps: usize,
}

impl Arguments {
    /// The file for the result: `x.json` becomes `x.min.json`. An unfinished search does not replace an earlier result, which may be
    /// smaller, and takes the first free one of `x.min.2.json`, `x.min.3.json`, and so on.
    fn destination(&self, is_finished: bool) -> PathBuf {
        let numbered = (2u64..).map(|number| format!("min.{number}.json"));
        let mut paths =
            ["min.json".to_owned()].into_iter().chain(numbered).map(|it| self.artifact.with_extension(it));
        self.out
            .clone()
            .or_else(|| paths.find(|path| is_finished || !path.exists()))
            .expect("the numbers do not end")
    }
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let artifact = AnyArtifact::read(&arguments.artifact)?;
    if artifact.oracle().is_some_and(eraft_sim_pure::watchdog::is_its_oracle) {
        return Err(Failure::usage(format!(
            "{}: an endless loop or an abort cannot be shrunk, because each attempt ends the process; `replay` names its function",
            arguments.artifact.display()
        )));
    }
    let artifact = match artifact {
        AnyArtifact::Cluster(artifact) => artifact,
        AnyArtifact::Steps(finding) => return shrink_finding(arguments, &finding, out),
    };
    let request = super::request_of(&arguments.artifact, &artifact)?;
    let file = arguments.artifact.display();
    let Some(violation) = &artifact.violation else {
        return Err(Failure::usage(format!("{file}: its run passed, so there is nothing to shrink")));
    };
    if artifact.verdict == Verdict::Undecided {
        let message = format!(
            "{file}: its run is undecided, so there is no known violation to preserve; give the checker more time \
             first: {} --history \
             run.jsonl; eraft-check run.jsonl --timeout 10m",
            replay_command(&arguments.artifact)
        );
        return Err(Failure { code: 5, message });
    }
    check_writable(&arguments.destination(true))?;
    let begun = Instant::now();
    let effort =
        Effort { jobs: super::jobs(arguments.jobs), runs_max: arguments.runs_max.unwrap_or(RUNS_MAX) };
    let stop = Arc::<AtomicBool>::default();
    super::end_on_interrupt(&stop)?;
    let bar = progress();
    let violation = current_wording(&artifact.versions, violation, || {
        Ok(runner::run(simulate, &request, &RunOptions::default())?.violation)
    })?;
    let result = shrink(simulate, &request, &violation.fingerprint, effort, &|runs, plan| {
        let (faults, operations) = (plan.faults.len(), operations_of(plan));
        bar.set_message(format!("{runs} runs, {faults} faults, up to {operations} operations"));
        let is_over = stop.load(Ordering::Relaxed) || begun.elapsed().as_secs() >= arguments.seconds;
        if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    bar.finish_and_clear();
    let shrunk = match result {
        Ok(shrunk) => shrunk,
        Err(ShrinkError::Run(error)) => return Err(error.into()),
        Err(error) => return Err(Failure { code: 1, message: format!("{file}: {error}") }),
    };
    let mut smaller = Artifact::new(&shrunk.request, &shrunk.outcome);
    // An artifact that is shrunk a second time keeps the size that it had before the first time.
    smaller.shrunk_from = Some(artifact.shrunk_from.unwrap_or(shrunk.before));
    smaller.original_seed = Some(artifact.found_by()).filter(|seed| *seed != smaller.seed);
    let path = arguments.destination(!shrunk.is_ended && !shrunk.is_out_of_runs);
    smaller.write(&path)?;
    let events = explain::account(simulate, &shrunk.request)?;
    let found = shrunk.outcome.violation.as_ref().map(|violation| (violation, shrunk.outcome.sim_seconds));

    let report = Report {
        artifact: path,
        oracle: violation.oracle.clone(),
        fingerprint: violation.fingerprint.clone(),
        message: found.map_or_else(String::new, |(violation, _)| violation.message.clone()),
        diagnosis: found.map(|(violation, _)| (*violation.diagnosis).clone()).unwrap_or_default(),
        seed: smaller.seed,
        original_seed: smaller.found_by(),
        before: shrunk.before,
        after: shrunk.after,
        search: Search {
            runs: shrunk.runs,
            out_of_runs: shrunk.is_out_of_runs,
            ended_early: shrunk.is_ended,
            wall_seconds: begun.elapsed().as_secs_f64(),
        },
        schedule: words::of_run(&shrunk.request.plan, &shrunk.outcome.hits, Some(events), found),
    };
    match Output::or_default(arguments.output) {
        Output::Json => output::json(out, &report)?,
        Output::Table | Output::Plain => print(out, &report)?,
    }
    Ok(0)
}

/// The `recorded` violation as this build reports it. A build that words it differently gives it another fingerprint.
fn current_wording(
    recorded_by: &Versions,
    recorded: &Violation,
    rerun: impl FnOnce() -> Result<Option<Violation>, Failure>,
) -> Result<Violation, Failure> {
    if *recorded_by == Versions::current() {
        return Ok(recorded.clone());
    }
    Ok(rerun()?.filter(|found| found.oracle == recorded.oracle).unwrap_or_else(|| recorded.clone()))
}

fn shrink_finding(
    arguments: &Arguments,
    finding: &StepArtifact,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let mutants = eraft_sim_schedulers::replay::mutants_of(&arguments.artifact, finding)?;
    check_writable(&arguments.destination(true))?;
    let (begun, runs_max) = (Instant::now(), arguments.runs_max.unwrap_or(FINDING_RUNS_MAX));
    let stop = Arc::<AtomicBool>::default();
    super::end_on_interrupt(&stop)?;
    let bar = progress();
    let violation = current_wording(&finding.versions, &finding.violation, || {
        Ok(finding.counterexample.replay(mutants).violation)
    })?;
    let shrunk = finding.counterexample.shrink(mutants, &violation.fingerprint, &|runs, steps| {
        bar.set_message(format!("{runs} runs, {steps} steps"));
        let is_late = stop.load(Ordering::Relaxed) || begun.elapsed().as_secs() >= arguments.seconds;
        if is_late || runs >= runs_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    bar.finish_and_clear();
    let file = arguments.artifact.display();
    let shrunk = shrunk.ok_or_else(|| {
        let (oracle, replay) = (&finding.violation.oracle, replay_command(&arguments.artifact));
        let message = format!(
            "{file}: its run no longer fails with {oracle} as recorded; `{replay}` shows the new result"
        );
        Failure { code: 1, message }
    })?;
    let (mut smaller, replay) =
        StepArtifact::new(shrunk.counterexample, finding.seed, finding.mutant.clone(), mutants).ok_or_else(
            || Failure::internal(format!("{file}: the shrunk steps do not reproduce the violation")),
        )?;
    let (before, after) = (finding.counterexample.steps(), smaller.counterexample.steps());
    smaller.shrunk_from = finding.shrunk_from.or(Some(before));
    let path = arguments.destination(shrunk.is_complete);
    smaller.write(&path)?;
    let out_of_runs = !shrunk.is_complete && shrunk.runs >= runs_max;
    let report = FindingReport {
        artifact: path,
        diagnosis: (*smaller.violation.diagnosis).clone(),
        violation: smaller.violation,
        seed: finding.seed,
        before: Steps { steps: before },
        after: Steps { steps: after },
        search: Search {
            runs: shrunk.runs,
            out_of_runs,
            ended_early: !shrunk.is_complete && !out_of_runs,
            wall_seconds: begun.elapsed().as_secs_f64(),
        },
        schedule: explain::finding::listing(&replay),
    };
    if Output::or_default(arguments.output) == Output::Json {
        return output::json(out, &report).map(|()| 0);
    }
    let violation = violation_facts(&report.violation.oracle, &report.violation.message, &report.diagnosis);
    let facts = [
        ("found by", finding.title()),
        ("steps", format!("{before} -> {after}")),
        ("tried", report.search.summary()),
        ("artifact", report.artifact.display().to_string()),
        ("reproduce", replay_command(&report.artifact)),
        ("timeline", draw_command(&report.artifact)),
    ];
    output::facts(out, &[&violation[..], &facts].concat())?;
    writeln!(out)?;
    report.schedule.iter().try_for_each(|line| output::line(out, line))?;
    Ok(0)
}

fn violation_facts(oracle: &str, message: &str, diagnosis: &Diagnosis) -> Vec<(&'static str, String)> {
    [("violation", format!("{oracle}: {message}"))].into_iter().chain(report::lines(diagnosis)).collect()
}

fn progress() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {elapsed} {msg}");
    let bar =
        ProgressBar::new_spinner().with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
    bar.set_message("reproducing the original run");
    bar.enable_steady_tick(TICK);
    bar
}

fn print(out: &mut impl Write, report: &Report) -> Result<(), Failure> {
    let Report { before, after, .. } = report;
    let change = |before: u64, after: u64| format!("{before} -> {after}");
    let seed = match report.original_seed {
        original if original == report.seed => original.to_string(),
        original => format!(
            "{original}; the shrunk plan uses seed {}; replay the artifact to reproduce it",
            report.seed
        ),
    };
    let violation = violation_facts(&report.oracle, &report.message, &report.diagnosis);
    let facts = [
        ("seed", seed),
        ("faults", change(before.faults as u64, after.faults as u64) + " planned"),
        // The number is a bound: a run may end before it has done all planned operations.
        ("operations", format!("{} -> {} planned", before.operations, after.operations)),
        ("nodes", change(before.nodes, after.nodes)),
        ("clients", change(before.clients, after.clients)),
        ("simulated", format!("{:.3} s -> {:.3} s", before.sim_seconds, after.sim_seconds)),
        ("tried", report.search.summary()),
        ("artifact", report.artifact.display().to_string()),
        ("reproduce", replay_command(&report.artifact)),
        ("timeline", draw_command(&report.artifact)),
    ];
    output::facts(out, &[&violation[..], &facts].concat())?;
    writeln!(out)?;
    for sentence in &report.schedule {
        output::line(out, sentence)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use eraft_sim_pure::outcome::Outcome;

    use super::*;
    use crate::artifact::RunRequest;
    use crate::explain::{Scene, page};
    use crate::runner::RunError;
    use crate::shrink::tests::{fake, request};

    /// A fake simulation that needs fewer faults to fail with any seed other than the original one.
    fn lucky(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let outcome = fake(request, options)?;
        if request.seed == 7 && request.plan.faults.len() < 5 {
            return Ok(Outcome { verdict: Verdict::Pass, violation: None, is_complete: true, ..outcome });
        }
        Ok(outcome)
    }

    fn arguments(artifact: PathBuf, out: Option<PathBuf>) -> Arguments {
        let output = Some(Output::Plain);
        Arguments { artifact, out, jobs: Some(1), seconds: SECONDS_MAX, runs_max: None, output }
    }

    #[test]
    fn how_an_undecided_run_is_decided_is_a_command_to_paste() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("not decided.json");
        let found = Artifact::new(&request(), &fake(&request(), &RunOptions::default()).unwrap());
        Artifact { verdict: Verdict::Undecided, ..found }.write(&path).unwrap();
        let refused = execute(&arguments(path.clone(), None), fake, &mut Vec::new()).unwrap_err();
        let command = format!("{} --history run.jsonl; ", replay_command(&path));
        assert!(refused.code == 5 && refused.message.contains(&command), "{refused:?}");
    }

    #[test]
    fn shrink_accepts_an_artifact_whose_violation_another_build_worded_differently() {
        let directory = tempfile::tempdir().unwrap();
        let mut found = Artifact::new(&request(), &fake(&request(), &RunOptions::default()).unwrap());
        found.versions.eraft = "0.1.6".to_owned();
        found.violation = found.violation.map(|violation| Violation::new(&violation.oracle, "older words"));
        let path = found.write_into(directory.path()).unwrap();
        assert_eq!(execute(&arguments(path, None), fake, &mut Vec::new()).unwrap(), 0);
    }

    #[test]
    fn unfinished_shrink_keeps_the_earlier_result_and_a_finished_one_replaces_it() {
        let directory = tempfile::tempdir().unwrap();
        let found = Artifact::new(&request(), &fake(&request(), &RunOptions::default()).unwrap());
        let path = found.write_into(directory.path()).unwrap();
        let [first, second] = ["min.json", "min.2.json"].map(|ending| path.with_extension(ending));
        std::fs::write(&first, "earlier").unwrap();
        let short = Arguments { runs_max: Some(1), ..arguments(path.clone(), None) };
        execute(&short, fake, &mut Vec::new()).unwrap();
        assert!(std::fs::read_to_string(&first).unwrap() == "earlier" && Artifact::read(&second).is_ok());
        execute(&arguments(path, None), fake, &mut Vec::new()).unwrap();
        assert!(Artifact::read(&first).is_ok());
    }

    #[test]
    fn where_nothing_can_be_written_is_said_before_the_search() {
        fn never(_: &RunRequest, _: &RunOptions) -> Result<Outcome, RunError> {
            unreachable!("nothing is run")
        }
        let directory = tempfile::tempdir().unwrap();
        let found = Artifact::new(&request(), &fake(&request(), &RunOptions::default()).unwrap());
        let path = found.write_into(directory.path()).unwrap();
        let out = Some(directory.path().join("nowhere/small.json"));
        let refused = execute(&arguments(path, out), never, &mut Vec::new()).unwrap_err();
        assert!(refused.code == 2 && refused.message.contains("cannot be written"), "{refused:?}");
    }

    #[test]
    fn the_seed_that_found_it_is_kept_and_another_ones_draws_are_said() {
        let directory = tempfile::tempdir().unwrap();
        let found = Artifact::new(&request(), &lucky(&request(), &RunOptions::default()).unwrap());
        let mut path = found.write_into(directory.path()).unwrap();
        for name in ["small.json", "smaller.json"] {
            let arguments = arguments(path, Some(directory.path().join(name)));
            let mut out = Vec::new();
            assert_eq!(execute(&arguments, lucky, &mut out).unwrap(), 0);
            path = directory.path().join(name);
            let small = Artifact::read(&path).unwrap();
            assert!(small.seed != 7 && small.original_seed == Some(7), "{:?}", small.original_seed);
            let said = String::from_utf8(out).unwrap();
            let draws = format!("7; the shrunk plan uses seed {}", small.seed);
            assert!(said.contains(&draws) && said.contains("raft.monotonic: it went back"), "{said}");
            assert!(
                said.contains("cargo sim explain ") && said.contains(&name.replace("json", "html")),
                "{said}"
            );
            let page = page(&small, "small.json", &Scene::new([]), &[]);
            assert!(page.contains(&format!("fake, seed 7, shrunk plan run with seed {}<", small.seed)));
        }
    }
}
