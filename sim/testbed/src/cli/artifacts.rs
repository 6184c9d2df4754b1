//! The commands that work on one artifact: `replay`, `shrink`, `explain` and `keep`.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::shrink::{Effort, SECONDS_MAX, Search, ShrinkError};
use eraft_testbed_core::trace::Reader;
use eraft_testbed_core::verdict::Violation;
use eraft_testbed_core::{RunResult, files, output};
use eraft_testbed_os::interrupt;

use crate::campaign::parallel::unless_interrupted;
use crate::campaign::progress::{Progress, size, watch_shrinking};
use crate::campaign::{crash, excused, jobs, paths};
use crate::execution::request::{Attachment, Request};
use crate::execution::test::{AsSubject, Test};
use crate::plan::Plan;
use crate::recording::artifact::Artifact;
use crate::recording::environment::Environment;
use crate::recording::observer::describe;
use crate::recording::outcome::{Events, Outcome, hide_secrets_in, is_cut_short};
use crate::recording::story;
use crate::secrets;
use crate::stored;

const SHRINK_RUNS_MAX: u64 = 10_000;

#[derive(Debug, Args)]
pub(super) struct Replay {
    /// The JSON file that a failed run wrote.
    pub artifact: PathBuf,
    /// Print every event of the run.
    #[arg(long)]
    trace: bool,
    /// Print every system call.
    #[arg(long)]
    strace: bool,
    /// Write the packets that the hosts receive to this file, for tshark or Wireshark.
    #[arg(long, value_name = "FILE", conflicts_with = "gdb")]
    pcap: Option<PathBuf>,
    /// Run it in gdb, which stops at the violation.
    #[arg(long, conflicts_with = "trace")]
    gdb: bool,
    /// Run it in this process and without a time limit, for other debuggers and profilers.
    #[arg(long, conflicts_with = "gdb")]
    in_process: bool,
}

#[derive(Debug, Args)]
pub(super) struct Shrink {
    /// The JSON file that a failed run wrote.
    pub artifact: PathBuf,
    /// The file to write. The default is the artifact's name with the extension .min.json.
    #[arg(short, long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Stop after this wall-clock time or at Ctrl-C, and keep the smallest plan so far.
    #[arg(long, default_value_t = SECONDS_MAX)]
    seconds: u64,
    /// The number of parallel runs. The default is the number of CPUs.
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
}

#[derive(Debug, Args)]
pub(super) struct Explain {
    /// The JSON file that a failed run wrote. Shrink it first for a readable timeline.
    pub artifact: PathBuf,
    /// The file to write. The default is the artifact's name with the extension .html.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct Keep {
    /// The JSON file that a failed run wrote.
    pub artifact: PathBuf,
}

/// Reads an artifact, and finds its test.
pub(super) fn read<'a>(path: &Path, tests: &'a [Test]) -> Result<(Artifact, &'a Test), Failure> {
    let mut artifact = Artifact::read(path)?;
    let named = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    let missing: Vec<&str> =
        artifact.variables.iter().map(String::as_str).filter(|name| secrets::is_missing(name)).collect();
    if !missing.is_empty() {
        return Err(named(format!(
            "the recorded run used variables that are not set now: {}; an artifact has no values, so set them as in that run",
            missing.join(", ")
        )));
    }
    // Release 0.1.8 recorded the values.
    artifact.violation.iter_mut().for_each(hide_secrets_in);
    artifact.environment = artifact.environment.take().map(Environment::revealed);
    let test = super::find(tests, &artifact.test).map_err(|failure| named(failure.message))?;
    test.validate(&artifact.case.plan).map_err(named)?;
    Ok((artifact, test))
}

/// Prints a run. Its notes are included if it has failed, because they may explain that.
pub(super) fn print_run(out: &mut impl Write, plan: &Plan, outcome: &Outcome) -> Result<(), Failure> {
    print_run_with(out, plan, outcome, outcome.violation.is_some())
}

pub(super) fn print_run_with(
    out: &mut impl Write,
    plan: &Plan,
    outcome: &Outcome,
    has_notes: bool,
) -> Result<(), Failure> {
    story::without_notes(plan, outcome).iter().try_for_each(|line| output::line(out, format!("  {line}")))?;
    print_warnings(out, outcome, has_notes)?;
    excused::of_run(&outcome.excuses).into_iter().try_for_each(|line| output::line(out, line))?;
    if let (started @ 1.., succeeded) = outcome.operations {
        output::line(out, format!("{succeeded} of {} succeeded", count(started, "operation")))?;
    }
    match &outcome.violation {
        Some(Violation { oracle, message, .. }) => {
            let word = if outcome.is_undecided { "undecided: " } else { "" };
            output::line(out, format!("{word}{oracle}: {}", eraft_checker::internal::text::message(message)))
        }
        None if outcome.has_undecided_warning() => output::line(out, "the run is undecided"),
        None => output::line(out, "the run passes"),
    }
}

pub(super) fn print_warnings(
    out: &mut impl Write,
    outcome: &Outcome,
    has_notes: bool,
) -> Result<(), Failure> {
    let mut lines = outcome.warnings.iter().filter_map(|warning| outcome.levels.line(warning, has_notes));
    lines.try_for_each(|line| output::line(out, line))
}

fn refuse_overwriting(path: &Path, artifact: &Path, flag: &str) -> Result<(), Failure> {
    if path.canonicalize().is_ok_and(|path| artifact.canonicalize().is_ok_and(|input| input == path)) {
        return Err(Failure::usage(format!(
            "{}: this is the artifact itself; choose another {flag}",
            path.display()
        )));
    }
    Ok(())
}

/// Replaces this process with gdb. Returns only if that fails.
fn start_gdb(artifact: &Path) -> Failure {
    // The simulated kernel gets system calls as SIGSYS, and `rdtsc` as SIGSEGV.
    let breakpoint = format!("break {}", eraft_testbed_os::debugger::BREAKPOINT);
    let commands =
        ["handle SIGSYS SIGSEGV nostop noprint pass", &breakpoint, "break rust_panic", "run", "backtrace"];
    let mut gdb = Command::new("gdb");
    gdb.arg("-quiet").args(commands.iter().flat_map(|command| ["-ex", command])).arg("--args");
    let error = std::env::current_exe()
        .map(|test| gdb.arg(test).args(["replay", "--in-process", "--"]).arg(artifact).exec());
    Failure::usage(format!(
        "cannot start gdb: {}; install it, or use --in-process",
        error.unwrap_or_else(|error| error)
    ))
}

/// Exits with the verdict of the new run.
pub(super) fn replay(arguments: &Replay, tests: &[Test], out: &mut impl Write) -> Result<u8, Failure> {
    let (artifact, test) = read(&arguments.artifact, tests)?;
    if arguments.gdb {
        return Err(start_gdb(&arguments.artifact));
    }
    test.show_output();
    if let Some(path) = &arguments.pcap {
        if test.config.kind.disks().is_none() {
            return Err(Failure::usage("the messages of a sans-IO protocol are not packets; use --trace"));
        }
        refuse_overwriting(path, &arguments.artifact, "--pcap")?;
        std::fs::File::create(path)
            .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
    }
    let attachment = Attachment::Replay { strace: arguments.strace, pcap: arguments.pcap.clone() };
    let outcome = match arguments.in_process {
        true if test.prepare(artifact.case.plan.continues_on_unknown)?.is_ok() => test
            .run_here(Request { case: artifact.case.clone(), attachment, wants_snapshot: false })
            .map_err(Failure::internal)?,
        _ => test.execute(&artifact.case, &attachment)?,
    };
    let mut reader = Reader::new(outcome.attachment.as_slice()).ok();
    let records: Vec<_> = std::iter::from_fn(|| reader.as_mut()?.read().ok()?).collect();
    if arguments.trace {
        records.iter().try_for_each(|record| output::line(out, record))?;
    }
    print_run(out, &artifact.case.plan, &outcome)?;
    if !arguments.in_process
        && let Some(advice) = crash::advice::of_run(test, &artifact.case, &outcome)?
    {
        output::line(out, eraft_checker::internal::text::message(&advice))?;
    }
    let events = &outcome.events;
    let difference = artifact.events.recorded().difference(&events.recorded());
    let may_hide_bug = difference.is_some() && artifact.violation.is_some() && outcome.violation.is_none();
    let comparison = match difference {
        _ if is_cut_short(artifact.violation.as_ref(), &artifact.events) => {
            let again = if outcome.is_cut_short() { "has exceeded one too" } else { "has not" };
            format!(
                "the recorded run exceeded a limit, and the replay {again}; their events cannot be compared"
            )
        }
        _ if outcome.is_cut_short() => "the replay has exceeded a limit, unlike the recorded run".to_owned(),
        None if events.records == 0 => {
            "neither the recorded run nor the replay has reported events to compare".to_owned()
        }
        None => format!("the replay is identical to the recorded run ({})", count(events.records, "event")),
        Some(difference) if difference.is_exact() => {
            let event =
                records.get(difference.same_until as usize).map_or_else(|| "the end".to_owned(), describe);
            format!(
                "the replay differs from the recorded run at event {}, which is now: {event}",
                difference.differs_by
            )
        }
        Some(difference) => {
            format!("the replay differs from the recorded run after event {}", difference.same_until)
        }
    };
    output::line(out, comparison)?;
    if may_hide_bug {
        output::line(
            out,
            "note: this pass does not confirm a fix, because a different run can miss the bug; run `fuzz` again, or `crash` \
             for a crash test",
        )?;
    }
    let release = artifact.release.as_deref().unwrap_or(stored::unmarked_release(&test.config.kind));
    if release != stored::RELEASE {
        output::line(
            out,
            format!(
                "note: release {} recorded this artifact, and release {} may run its plan differently",
                eraft_checker::internal::text::escaped(release),
                stored::RELEASE
            ),
        )?;
    }
    for difference in artifact.environment.iter().flat_map(|it| it.differences(&outcome.files)) {
        output::line(out, format!("note: {}", eraft_checker::internal::text::message(&difference)))?;
    }
    if outcome.violation.is_some() && artifact.environment.is_some_and(|it| it.has_recorded_images()) {
        output::line(
            out,
            "the replay has used the recorded images; to test rebuilt ones, add --current-images",
        )?;
    }
    Ok(outcome.exit_code())
}

pub(super) fn shrink(arguments: &Shrink, tests: &[Test], out: &mut impl Write) -> Result<u8, Failure> {
    let (artifact, test) = read(&arguments.artifact, tests)?;
    let named =
        |why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", arguments.artifact.display()));
    let wanted =
        artifact.violation.as_ref().ok_or_else(|| named(&"the run passed, so there is nothing to shrink"))?;
    let (subject, progress) = (AsSubject(test), watch_shrinking(arguments.seconds));
    let effort = Effort { jobs: jobs(arguments.jobs), runs_max: SHRINK_RUNS_MAX };
    let path = arguments.out.clone().unwrap_or_else(|| arguments.artifact.with_extension("min.json"));
    interrupt::catch();
    let mut search =
        match Search::new(&subject, artifact.case.clone(), &wanted.fingerprint, effort, &progress) {
            Err(_) if interrupt::is_requested() => {
                artifact.write(&path)?;
                output::line(
                    out,
                    format!(
                        "interrupted before the first run ended; {} has the unshrunk plan",
                        path.display()
                    ),
                )?;
                return Ok(0);
            }
            Err(ShrinkError::Run(error)) => return Err(error.into()),
            search => search.map_err(|error| named(&error))?,
        };
    let before = size(&artifact.case.plan, Some(&search.outcome));
    unless_interrupted(search.repeat(crate::search::shrink::round))?;
    if !interrupt::is_requested() {
        unless_interrupted(search.confirm())?;
    }
    Progress::clear();
    Artifact::new(&artifact.test, artifact.found_by, &search.best, &search.outcome).write(&path)?;
    let after = size(&search.best.plan, Some(&search.outcome));
    let limit = if interrupt::is_requested() {
        ", interrupted"
    } else if search.is_over() {
        ", stopped at the limit"
    } else {
        ""
    };
    output::line(out, format!("shrunk from {before} to {after} ({}{limit})", count(search.runs, "run")))?;
    print_run(out, &search.best.plan, &search.outcome)?;
    // Tests of external programs are not run by `cargo test`, for which `keep` saves a regression.
    for command in ["explain", if artifact.environment.is_some() { "replay" } else { "keep" }] {
        output::line(out, format!("  {}", paths::command(command, &path)))?;
    }
    Ok(0)
}

pub(super) fn explain(arguments: &Explain, tests: &[Test], out: &mut impl Write) -> Result<u8, Failure> {
    let (artifact, test) = read(&arguments.artifact, tests)?;
    let path = arguments.html.clone().unwrap_or_else(|| arguments.artifact.with_extension("html"));
    refuse_overwriting(&path, &arguments.artifact, "--html")?;
    let again = vec![paths::command("replay", &arguments.artifact)];
    // The run that draws the timeline must already know the advice.
    let advice = if artifact.case.plan.crash.is_some() && !artifact.case.plan.faults.is_empty() {
        let outcome = test.execute(&artifact.case, &Attachment::None)?;
        crash::advice::of_run(test, &artifact.case, &outcome)?
    } else {
        None
    };
    let outcome = test.execute(&artifact.case, &Attachment::Timeline { again, advice: advice.clone() })?;
    print_run(out, &artifact.case.plan, &outcome)?;
    advice.iter().try_for_each(|advice| output::line(out, eraft_checker::internal::text::message(advice)))?;
    if outcome.attachment.is_empty() {
        return Err(Failure::usage(
            "the process of the run died, so there is no timeline; `replay` shows its output",
        ));
    }
    files::write_text(&path, &String::from_utf8_lossy(&outcome.attachment))?;
    if outcome.digest() != artifact.events.digest {
        output::line(out, "this run differs from the recorded one; `replay` shows where")?;
    }
    output::line(out, format!("wrote {}", path.display()))?;
    Ok(0)
}

pub(super) fn keep(arguments: &Keep, tests: &[Test], out: &mut impl Write) -> Result<u8, Failure> {
    let (mut artifact, _) = read(&arguments.artifact, tests)?;
    // The fix changes the events, so their record would only take up space.
    artifact.events =
        Events { digest: artifact.events.digest, records: artifact.events.records, ..Events::default() };
    let directory = paths::regressions(&artifact.test);
    let path = files::add_to_corpus(&directory, &artifact.file_name(), &files::json_text(&artifact)?)?;
    output::line(out, format!("wrote {}; `cargo test` fails until this plan passes", path.display()))?;
    Ok(0)
}
