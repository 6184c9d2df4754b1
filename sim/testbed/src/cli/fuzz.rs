//! The `fuzz` command, which runs a campaign of seeds.

use std::io::Write;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, ValueEnum};
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::seeds::{Seeds, Shard};
use eraft_testbed_core::trace::{self, Reader, Record};
use eraft_testbed_core::{Case, RunError, RunResult, campaign, files, output};

use super::groups::Grouper;
use super::progress::Progress;
use super::proposals::{LAG, Proposals};
use super::report::Exhibit;
use super::tally::{self, Failed, Group, Tally};
use super::{merge, paths};
use crate::execution::request::Attachment;
use crate::execution::test::Test;
use crate::execution::workers::SNAPSHOTS_VARIABLE;
use crate::plan::Plan;
use crate::recording::artifact::Artifact;
use crate::recording::observer::describe;
use crate::recording::outcome::{Outcome, violation};
use crate::recording::story;
use crate::rng::Rng;
use crate::search::guide::Guide;

const CHECK_DETERMINISM_PERCENT: u8 = 5;
/// The length of a campaign that has neither `--seeds` nor `--seconds`.
const SECONDS_DEFAULT: u64 = 60;
const SHRINK_SECONDS_DEFAULT: u64 = 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Strategy {
    /// After the first 64 seeds, most runs have denser faults, or continue an earlier run from a rare state.
    Guided,
    /// Every run uses the plan of its seed.
    #[default]
    Random,
}

#[derive(Debug, Default, Args)]
pub(super) struct Arguments {
    /// The test to run. By default, all tests run in turn.
    pub test: Option<String>,
    /// The seeds, such as 0..1000 or 17. By default, fresh seeds run until the time limit.
    #[arg(long, value_name = "RANGE")]
    seeds: Option<Seeds>,
    /// Start no run after this time. The default is 60, unless --seeds has an end.
    #[arg(long)]
    seconds: Option<u64>,
    /// The number of parallel runs. The default is the number of CPUs.
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// How the plans are chosen. With either, the same command repeats the same runs.
    #[arg(long, value_enum, default_value_t = Strategy::Guided)]
    search: Strategy,
    /// Run only one part of the seeds, such as 2/8, and store its results for `merge`.
    #[arg(long, value_name = "I/N", requires = "seeds")]
    shard: Option<Shard>,
    /// Continue after a failure. Failures are shrunk and grouped by what they need, and each group gets an artifact.
    #[arg(long)]
    keep_going: bool,
    /// Continue until a failure of this oracle, or of a kind that begins with this text.
    #[arg(long, value_name = "ORACLE", conflicts_with = "keep_going")]
    until: Option<String>,
    /// The maximum number of groups for each kind of failure. With 0, only the first failure gets an artifact.
    #[arg(long, value_name = "COUNT", default_value_t = 8, requires = "keep_going")]
    groups: usize,
    /// The time for shrinking the failure that ends the campaign, for the report. The default is 20 for a test file, and else 0.
    #[arg(long, value_name = "SECONDS", conflicts_with = "keep_going")]
    shrink_seconds: Option<u64>,
    /// Fail if a property was never reached or never true, or if a command never succeeded.
    #[arg(long, conflicts_with = "shard")]
    fail_unreached: bool,
    /// The share of seeds that run twice, to check that they repeat.
    #[arg(long, value_name = "PERCENT", default_value_t = CHECK_DETERMINISM_PERCENT)]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=100))]
    check_determinism: u8,
    /// Let a system call that is not simulated return the usual error, and list all such calls at the end.
    #[arg(long)]
    continue_on_unknown: bool,
    /// The directory for artifacts and the HTML report. The default is target/testbed.
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Write a JUnit report.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Print a GitHub annotation for each failure.
    #[arg(long)]
    github: bool,
    /// List every counter in the summary.
    #[arg(long)]
    details: bool,
    /// Whether plain `cargo test` runs it, which needs neither progress nor a report.
    #[arg(skip)]
    is_in_harness: bool,
}

impl Arguments {
    /// The campaign of plain `cargo test`.
    pub(super) fn fixed(seeds: u64) -> Self {
        Self {
            seeds: Some(Seeds::new(0, Some(seeds))),
            check_determinism: CHECK_DETERMINISM_PERCENT,
            is_in_harness: true,
            ..Self::default()
        }
    }

    /// The campaign of a crash test, whose plans are already as small as they can be.
    #[cfg(feature = "programs")]
    pub(super) fn sweep(
        seeds: u64,
        keep_going: bool,
        seconds: Option<u64>,
        jobs: Option<u16>,
        out: Option<PathBuf>,
        junit: Option<PathBuf>,
    ) -> Self {
        Self {
            keep_going,
            seconds,
            jobs,
            out,
            junit,
            shrink_seconds: Some(0),
            is_in_harness: false,
            ..Self::fixed(seeds)
        }
    }

    fn stops_at(&self, fingerprint: &str) -> bool {
        !self.keep_going && self.until.as_ref().is_none_or(|wanted| fingerprint.starts_with(wanted))
    }

    fn directory(&self) -> PathBuf {
        self.out.clone().unwrap_or_else(paths::artifacts)
    }
}

pub(super) fn execute(arguments: &Arguments, tests: &[Test], out: &mut impl Write) -> Result<u8, Failure> {
    let tests = match &arguments.test {
        Some(name) => std::slice::from_ref(super::find(tests, name)?),
        None => tests,
    };
    let tallies = tests.iter().map(|test| run(arguments, test, out)).collect::<Result<Vec<_>, _>>()?;
    tally::conclude(&tallies, arguments.junit.as_deref(), arguments.fail_unreached)
}

/// One run of a campaign.
struct Run {
    position: u64,
    seed: u64,
    is_guided: bool,
    case: Case<Plan>,
    outcome: Outcome,
}

fn run(arguments: &Arguments, test: &Test, out: &mut impl Write) -> Result<Tally, Failure> {
    let fresh = || {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |since| Rng::new(since.as_nanos() as u64, "").below(1 << 40))
    };
    let Seeds { first, end, .. } = arguments.seeds.unwrap_or_else(|| Seeds::new(fresh(), None));
    let shard = arguments.shard.unwrap_or(Shard::WHOLE);
    let seed_at = |position: u64| {
        let seed = position.checked_mul(shard.parts)?.checked_add(shard.part - 1)?.checked_add(first)?;
        (seed < end.unwrap_or(u64::MAX)).then_some(seed)
    };
    let limit = arguments.seconds.or(end.is_none().then_some(SECONDS_DEFAULT)).map(Duration::from_secs);
    // The seeds of a crash test already cover all of its cases.
    let programs = test.config.kind.programs();
    let is_crash_test = programs.is_some_and(|it| it.crash_points.is_some());
    let guides = arguments.search == Strategy::Guided && seed_at(LAG).is_some() && !is_crash_test;
    let (progress, proposals, jobs) = (Progress::new(), Proposals::default(), super::jobs(arguments.jobs));
    let work = |position: u64| {
        let seed = seed_at(position)?;
        let proposal = if guides { proposals.take(position)? } else { None };
        let (is_guided, mut case) = (proposal.is_some(), proposal.unwrap_or_else(|| test.case(seed)));
        case.plan.continues_on_unknown = arguments.continue_on_unknown;
        // The first seed always runs twice, so that even a short campaign notices nondeterminism.
        let percent = u64::from(arguments.check_determinism);
        let twice = (position == 0 && percent > 0) || Rng::new(seed, "determinism").percent(percent);
        let attachment = if guides { Attachment::Coverage } else { Attachment::None };
        let outcome =
            if twice { run_twice(test, &case, &attachment) } else { test.execute(&case, &attachment) };
        Some(outcome.inspect_err(|_| proposals.close()).map(|outcome| Run {
            position,
            seed,
            is_guided,
            case,
            outcome,
        }))
    };
    let (mut tally, mut guide, mut failure) =
        (Tally::new(&test.config.name, first, shard), Guide::default(), None);
    let groups = if arguments.keep_going { arguments.groups } else { 0 };
    let (mut grouper, mut last) = (Grouper { test, jobs, limit: groups, runs: 0, seconds: u64::MAX }, None);
    let is_stopped = || limit.is_some_and(|limit| progress.elapsed() >= limit);
    campaign::run(jobs, 0, is_stopped, work, |run: Run| {
        tally.add(run.seed, &run.case.plan, &run.outcome);
        tally.guided.0 += u64::from(run.is_guided);
        failure = report(arguments, &run, &mut tally, out)
            .and_then(|()| group(arguments, &run, &mut grouper, &mut tally))
            .err();
        if failure.is_some() || run.outcome.fingerprint().is_some_and(|kind| arguments.stops_at(kind)) {
            proposals.close();
            last = Some(run);
            return ControlFlow::Break(());
        } else if !arguments.is_in_harness {
            progress.show(|| format!("{}, {} failed", count(tally.runs, "run"), tally.failures.len()));
        }
        if let Some(seed) = seed_at(run.position + LAG).filter(|_| guides) {
            // The continuations of a failed run would only repeat its failure.
            if run.outcome.violation.is_none() {
                guide.learn(run.seed, run.case, run.outcome.reached);
            }
            proposals.put(run.position + LAG, guide.propose(test, seed));
        }
        ControlFlow::Continue(())
    })?;
    failure.map_or(Ok(()), Err)?;
    (tally.seconds, tally.guided.1) = (progress.elapsed().as_secs_f64(), guide.states() as u64);
    let seconds =
        arguments.shrink_seconds.unwrap_or(if programs.is_some() { SHRINK_SECONDS_DEFAULT } else { 0 });
    if let Some(run) = last.as_ref().filter(|_| seconds > 0) {
        group(arguments, run, &mut Grouper { limit: 1, seconds, ..grouper }, &mut tally)?;
    }
    Progress::clear();
    let is_small = |it: &&Exhibit| last.is_some() && (it.needs.is_some() || is_crash_test);
    if let Some(exhibit) = tally.exhibits.iter().find(is_small) {
        output::line(
            out,
            format!("what happened{}:", if exhibit.needs.is_some() { ", after shrinking" } else { "" }),
        )?;
        let again = exhibit.commands.iter().take(usize::from(exhibit.needs.is_some()));
        exhibit.story.iter().chain(again).try_for_each(|line| output::line(out, format!("  {line}")))?;
    } else if last.is_none() && end.is_some() && seed_at(tally.runs).is_some() {
        output::line(out, "the time ran out before the last seed")?;
    }
    tally.print(arguments.details, out)?;
    if !arguments.is_in_harness {
        super::report::draw(test, &mut tally.exhibits)?;
        output::line(
            out,
            format!("wrote {}", super::report::write(&tally, &[arguments.directory()])?.display()),
        )?;
    }
    arguments.shard.map_or(Ok(()), |_| merge::write(&arguments.directory(), &tally))?;
    Ok(tally)
}

/// Runs a case in two processes, the second time from a snapshot if it can have one. If their digests differ, the violation names
/// the first event that differs. A run that is cut short by the limit of real time has no digest to compare.
fn run_twice(test: &Test, case: &Case<Plan>, usual: &Attachment) -> Result<Outcome, RunError> {
    let mut first = test.execute(case, &Attachment::Trace)?;
    if first.is_timed_out() {
        return Ok(first);
    }
    let has_start_up = case.plan.start_up.is_some();
    let second = test.execute(case, if has_start_up { usual } else { &Attachment::Trace })?;
    if second.is_timed_out() {
        return Ok(second);
    }
    first.is_from_snapshot = second.is_from_snapshot;
    if let Some(found) = campaign::nondeterminism(case.seed, &first, &second) {
        let traced = if has_start_up { test.execute(case, &Attachment::Trace)? } else { second };
        let hint = format!("; only the run from a snapshot differs, so set {SNAPSHOTS_VARIABLE}=0");
        let difference = first_difference(&first.attachment, &traced.attachment)
            .or(first.is_from_snapshot.then_some(hint))
            .unwrap_or_default();
        first.violation = Some(violation(&found.oracle, "", format!("{}{difference}", found.message)));
        first.is_undecided = false;
    }
    Ok(first)
}

fn first_difference(first: &[u8], second: &[u8]) -> Option<String> {
    let found = trace::diff(&mut Reader::new(first).ok()?, &mut Reader::new(second).ok()?, 0).ok()?.ok()?;
    let event =
        |records: &[Record]| records.first().map_or_else(|| "the end of the run".to_owned(), describe);
    Some(format!(
        "; event {} is `{}` in one and `{}` in the other",
        found.record,
        event(&found.left),
        event(&found.right)
    ))
}

pub(super) fn print_failure(test: &str, failed: &Failed, out: &mut impl Write) -> Result<(), Failure> {
    let Failed { seed, verdict, violation, commands, .. } = failed;
    let message = eraft_checker::text::message(&violation.message);
    output::line(out, format!("{test}, seed {seed}: {}: {}: {message}", verdict.word(), violation.oracle))?;
    commands.iter().try_for_each(|command| output::line(out, format!("  {command}")))
}

/// Counts a failed run. The first one of its kind is printed and gets an artifact.
fn report(arguments: &Arguments, run: &Run, tally: &mut Tally, out: &mut impl Write) -> Result<(), Failure> {
    let Run { seed, case, outcome, .. } = run;
    let Some(violation) = outcome.violation.clone() else { return Ok(()) };
    let is_known = tally.failures.iter().any(|it| it.violation.fingerprint == violation.fingerprint);
    let (verdict, core_seconds) = (outcome.verdict(), outcome.core_seconds);
    let mut failed = Failed { seed: *seed, verdict, violation, commands: Vec::new(), core_seconds };
    if is_known {
        let (Shard { part, parts, .. }, first) = (tally.shard, tally.first_seed);
        let seeds = match run.is_guided {
            true => format!("{first}..={seed} --shard {part}/{parts} --keep-going"),
            false => seed.to_string(),
        };
        let option = if arguments.continue_on_unknown { " --continue-on-unknown" } else { "" };
        failed.commands.push(format!(
            "{} fuzz {} --seeds {seeds}{option}",
            paths::invocation(),
            files::shell_word(&tally.test)
        ));
    } else {
        let artifact = Artifact::new(&tally.test, *seed, case, outcome);
        let path = arguments.directory().join(artifact.file_name());
        failed.commands =
            ["shrink", "explain", "replay"].map(|command| paths::command(command, &path)).into();
        Progress::clear();
        print_failure(&tally.test, &failed, out)?;
        artifact.write(&path)?;
        tally.exhibits.push(Exhibit::new(&artifact, &path, story::of(&case.plan, outcome), None));
        if arguments.github {
            failed.run().annotate(out, &tally.test, "Cargo.toml")?;
        }
    }
    tally.failures.push(failed);
    Ok(())
}

/// Stores the shrunk plan of a failed run, if it is the first of its group.
fn group(
    arguments: &Arguments,
    run: &Run,
    grouper: &mut Grouper<'_>,
    tally: &mut Tally,
) -> Result<(), Failure> {
    let Some(novelty) = grouper.classify((&run.case, &run.outcome), &tally.groups, tally.runs)? else {
        return Ok(());
    };
    let artifact = Artifact::new(&tally.test, run.seed, &novelty.case, &novelty.outcome);
    let path = arguments.directory().join(artifact.file_name()).with_extension("group.json");
    artifact.write(&path)?;
    let fingerprint = novelty.outcome.fingerprint().unwrap_or_default().to_owned();
    tally.exhibits.retain(|it| it.fingerprint != fingerprint || it.needs.is_some());
    let story = story::of(&novelty.case.plan, &novelty.outcome);
    tally.exhibits.push(Exhibit::new(&artifact, &path, story, Some(novelty.needs.clone())));
    tally.groups.push(Group { fingerprint, needs: novelty.needs, artifact: path.display().to_string() });
    Ok(())
}
