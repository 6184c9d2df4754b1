//! `cargo schedulers`: runs every scheduler, and shrinks and draws the first failure.

use std::io::Write;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, Subcommand};
use eraft_base::mutants::{Layer, Mutant, Mutants};
use eraft_sim_pure::core::{CoreViolation, Options, Verdict};
use eraft_sim_pure::counterexample::Counterexample;
use eraft_sim_pure::diagnosis::report;
use eraft_sim_pure::scheduler::{Scheduler, Search, early_endings};
use eraft_sim_pure::watchdog;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::{files, output, parallel};

use crate::artifact::StepArtifact;
use crate::checks::Premises;
use crate::output::Output;
use crate::recurrence::{self, parse_seeds};
use crate::{drawing, mutants, replay};

/// A failure is drawn as far as it was shrunk in this time. `cargo sim shrink` continues from there.
const SHRINK_TIME_MAX: Duration = Duration::from_secs(10);

/// Test Raft and the state machines under random schedulers, and shrink and draw the first failure.
#[derive(Debug, Parser)]
#[command(
    name = "cargo schedulers",
    bin_name = "cargo schedulers",
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true,
    after_help = "The schedulers have no clock, network or disk. Test whole clusters with `cargo sim fuzz`.\n\n\
                  Examples:\n  cargo schedulers\n  cargo schedulers raft --no-premises --seconds 30\n  \
                  cargo schedulers --mutant election.vote_twice\n  cargo schedulers replay FILE --check-fix\n\n\
                  Exit codes: 0 pass · 1 violation · 2 usage error · 5 a skipped oracle has ended every schedule early"
)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The code to test: the Raft core, the sharding state machines, or one shard's transactions, leases and watches [default: all].
    #[arg(value_parser = scheduler_parser(), value_name = "SCHEDULER")]
    schedulers: Vec<Scheduler>,
    /// Run each scheduler for this time instead of a number of seeds. The verdict then depends on the machine.
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The number of seeds for each scheduler [default: 6000 for raft, 400 for shard, 3000 for transactions].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    seeds_max: Option<u64>,
    /// Number of threads [default: the number of CPUs].
    #[arg(short, long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// Enable a mutant (a deliberately injected bug).
    #[arg(long, value_name = "ID")]
    mutant: Option<String>,
    /// The number that an experimental change to the protocol reads, like `protocol.knob` in a scenario.
    #[arg(long, value_name = "N", default_value_t = 0)]
    knob: u32,
    #[command(flatten)]
    premises: Premises,
    /// Directory for the artifact and the timeline of a failure.
    #[arg(long, value_name = "DIR", default_value = "artifacts")]
    out: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Replay the artifact of a scheduler, with the exit codes of `cargo sim replay`.
    Replay {
        /// The JSON file that a failure wrote.
        artifact: PathBuf,
        /// Test whether the bug is still there: run the recorded steps, and then other seeds until the failure recurs.
        #[arg(long)]
        check_fix: bool,
        /// Run these seeds, such as 0..100, and count the failures.
        #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
        seeds: Option<std::ops::Range<u64>>,
        /// Number of threads [default: the number of CPUs].
        #[arg(short, long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024))]
        jobs: Option<u16>,
    },
}

fn replay_command(artifact: &Path) -> String {
    format!("cargo schedulers replay {}", files::shell_word(&artifact.to_string_lossy()))
}

impl Command {
    fn execute(&self, out: &mut impl Write) -> Result<u8, Failure> {
        let Self::Replay { artifact: path, check_fix, seeds, jobs } = self;
        let refused = |why: String| Failure::usage(format!("{}{why}", path.display()));
        let artifact =
            files::read_text(path).map_err(|error| refused(format!(": {error}"))).and_then(|text| {
                StepArtifact::parse(&text)
                    .map_err(|why| refused(why + "; `cargo sim replay` also takes the artifacts of clusters"))
            });
        if !check_fix && seeds.is_none() {
            return Ok(replay::replay(path, &artifact?, Output::Plain, out)?.0);
        }
        let jobs = jobs.map_or_else(parallel::processors, usize::from);
        let search = recurrence::Search {
            checks_fix: *check_fix,
            seeds: seeds.clone(),
            jobs,
            stop: Default::default(),
        };
        let report = artifact.and_then(|artifact| search.run_steps(path, &artifact));
        let report = report.map_err(|failure| search.with_exit_code(failure))?;
        output::facts(out, &report.facts(&replay_command(path), &[]))?;
        Ok(report.bug.exit_code())
    }
}

fn scheduler_parser() -> impl TypedValueParser<Value = Scheduler> {
    PossibleValuesParser::new(Scheduler::ALL.map(Scheduler::name))
        .try_map(|name| Scheduler::ALL.into_iter().find(|it| it.name() == name).ok_or("no such scheduler"))
}

/// Rejects a mutant in code that none of `schedulers` runs, because a pass would be meaningless.
fn check_seen(mutant: &Mutant, schedulers: &[Scheduler]) -> Result<(), Failure> {
    mutants::check_layer(mutant, Layer::Core)?;
    let needed = mutants::scheduler_of(mutant);
    if schedulers.contains(&needed) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--mutant: `{}` needs the scheduler `{}`; add it, or name none",
        mutant.id,
        needed.name()
    )))
}

/// Runs the command, and returns its exit code.
pub fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    if let Some(command) = &arguments.command {
        return command.execute(out);
    }
    let mutant = mutants::mutant(arguments.mutant.as_deref())?;
    let schedulers =
        if arguments.schedulers.is_empty() { &Scheduler::ALL[..] } else { &arguments.schedulers };
    mutant.map_or(Ok(()), |mutant| check_seen(mutant, schedulers))?;
    let mut options = Options {
        seed: arguments.seed,
        time_max: arguments.seconds.map(Duration::from_secs),
        jobs: arguments.jobs.map_or_else(parallel::processors, usize::from),
        mutants: mutant
            .map_or_else(Mutants::default, |mutant| Mutants::with(mutant.mutant))
            .with_knob(arguments.knob),
        ..Options::default()
    };
    let scope = arguments.premises.scope();
    output::line(out, format!("{:<14}{scope}", "checking"))?;
    let mut code = 0;
    for scheduler in schedulers {
        let usual = if arguments.seconds.is_some() { u64::MAX } else { scheduler.quick_schedules() };
        options.seeds_max = arguments.seeds_max.unwrap_or(usual);
        let Search { schedules, ended_early, verdict, violation, .. } = scheduler.search(&options, scope);
        output::line(
            out,
            format!("{:<14}{} after {}", scheduler.name(), verdict.word(), count(schedules, "schedule")),
        )?;
        if let Some(text) = early_endings(ended_early, schedules) {
            output::line(out, format!("{:<14}{text}", "ended early"))?;
        }
        out.flush()?;
        if let Some(found) = violation {
            let recorded = Counterexample::of_seed(*scheduler, found.seed, options.mutants, scope);
            explain(&recorded, &found, arguments, options.mutants, out)?;
        }
        match verdict {
            Verdict::Pass => {}
            // Another scheduler may still find a violation.
            Verdict::Undecided | Verdict::Vacuous => code = verdict.exit_code(),
            Verdict::Fail => return Ok(verdict.exit_code()),
        }
    }
    Ok(code)
}

/// Shrinks `recorded`, writes its artifact and timeline, and prints its steps.
fn explain(
    recorded: &Counterexample,
    found: &CoreViolation,
    arguments: &Arguments,
    mutants: Mutants,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let while_in_time = |_, _| {
        if begun.elapsed() < SHRINK_TIME_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let can_shrink = !watchdog::is_its_oracle(&found.violation.oracle);
    let shrunk =
        can_shrink.then(|| recorded.shrink(mutants, &found.violation.fingerprint, &while_in_time)).flatten();
    let smallest = shrunk.map_or_else(|| recorded.clone(), |shrunk| shrunk.counterexample);
    let (mut finding, replay) = StepArtifact::new(smallest, Some(found.seed), arguments.mutant.clone(), mutants)
        .ok_or_else(|| {
            let CoreViolation { seed, violation, .. } = found;
            Failure::internal(format!(
                "seed {seed} fails only sometimes, with {}: {}; remove clocks, hash order and global state from the tested code",
                violation.oracle, violation.message
            ))
        })?;
    finding.shrunk_from = Some(recorded.steps());
    let artifact = finding.write_into(&arguments.out)?;
    let page = artifact.with_extension("html");
    files::write_text(&page, &drawing::timeline(&finding, &replay, &artifact).0)?;

    writeln!(out)?;
    drawing::listing(&replay).iter().try_for_each(|line| output::line(out, line))?;
    writeln!(out)?;
    output::facts(out, &facts(&finding, &artifact, &page))
}

fn facts(finding: &StepArtifact, artifact: &Path, page: &Path) -> Vec<(&'static str, String)> {
    let mut facts = vec![("found by", finding.title()), ("oracle", finding.violation.oracle.clone())];
    facts.extend(report::lines(&finding.violation.diagnosis));
    facts.push(("artifact", artifact.display().to_string()));
    facts.push(("timeline", page.display().to_string()));
    facts.push(("reproduce", replay_command(artifact)));
    facts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(directory: &Path, options: &str) -> (u8, String) {
        let words = ["schedulers", "--jobs", "1", "--out", directory.to_str().unwrap()];
        let arguments = Arguments::parse_from(words.into_iter().chain(options.split(' ')));
        let mut out = Vec::new();
        let code = execute(&arguments, &mut out).unwrap();
        (code, String::from_utf8(out).unwrap())
    }

    #[test]
    fn schedulers_all_pass_correct_code_and_write_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let (code, text) = run(directory.path(), "--seeds-max 3");
        assert_eq!((code, text.matches("pass after 3 schedules").count()), (0, 3), "{text}");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn schedulers_reject_a_mutant_that_they_would_not_run() {
        let arguments = Arguments::parse_from(["schedulers", "raft", "--mutant", "shardkv.skip_config"]);
        let failure = execute(&arguments, &mut Vec::new()).unwrap_err();
        assert!(failure.message.contains("needs the scheduler `shard`"), "{}", failure.message);
    }

    #[test]
    fn schedulers_leave_a_shrunk_artifact_and_its_timeline() {
        let directory = tempfile::tempdir().unwrap();
        let (code, text) = run(directory.path(), "raft --knob 7 --mutant election.vote_twice");
        assert!(code == 1 && text.contains("raft.vote_once is violated"), "{text}");
        let artifact = files::corpus(directory.path()).unwrap().remove(0);
        let finding = StepArtifact::parse(&files::read_text(&artifact).unwrap()).unwrap();
        assert!(Some(finding.counterexample.steps()) < finding.shrunk_from, "{text}");
        assert!(files::read_text(&artifact.with_extension("html")).unwrap().contains("<html"));
        assert!(finding.knob == 7 && text.contains("cargo schedulers replay "), "{text}");

        let replay = |finding: &StepArtifact, options: &[&str]| {
            finding.write(&artifact).unwrap();
            let words = [&["schedulers", "replay", artifact.to_str().unwrap()], options].concat();
            execute(&Arguments::parse_from(words), &mut Vec::new()).unwrap()
        };
        assert_eq!([replay(&finding, &[]), replay(&finding, &["--check-fix"])], [0, 1]);
        // After a change, the recorded messages are no longer sent, so only a long enough search shows a fix.
        let steps =
            serde_json::to_string(&finding.counterexample).unwrap().replace(r#""nth":0"#, r#""nth":9"#);
        let fixed =
            StepArtifact { mutant: None, counterexample: serde_json::from_str(&steps).unwrap(), ..finding };
        assert!(!fixed.counterexample.replay(Mutants::default()).skipped.is_empty());
        let check_fix = |seed| {
            replay(&StepArtifact { seed: Some(seed), ..fixed.clone() }, &["--check-fix", "--seeds", "0..20"])
        };
        assert_eq!([0, 1].map(check_fix), [0, 125]);
    }
}
