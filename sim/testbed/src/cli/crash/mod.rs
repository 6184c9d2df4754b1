//! The options of the `crash` command. It writes a test file, so its artifacts are ordinary ones.

mod inputs;
mod shell;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use eraft_testbed_core::Case;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::{files, output};
use eraft_testbed_os::interrupt;
use eraft_testbed_os::stored::DiskModel;

use self::inputs::Inputs;
use super::artifacts;
use crate::campaign::crash::review;
use crate::campaign::crash::sweep::{Options, Sweep};
use crate::campaign::{jobs, paths, tally};
use crate::description::programs::{Hosts, ProgramTest};
use crate::description::test_file;
use crate::description::values::{Date, Lines, Time, Words};
use crate::execution::test::Test;
use crate::images;
use crate::plan::{DURATION_MAX, FaultKind, Plan};
use crate::programs::build;
use crate::recording::artifact::Artifact;
use crate::recording::outcome::Outcome;
use crate::warnings::{Id, Level};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(3_600);
/// After a crash, the check may take this long, plus a multiple of its time without a crash. A check that polls costs real time
/// until then.
const CHECK_MS: u64 = 120_000;
const CHECK_FACTOR: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Fault {
    /// Cut the power, so that unsynced changes may be lost or torn.
    Power,
    /// Kill the processes, which keeps all changes but can tear a write.
    Kill,
    /// Fail each creation, link, rename, write, allocation and sync with ENOSPC, also after a short write.
    Full,
    /// Fail each change of a file or directory, and each sync, with EIO. Reads, lookups and `close` never fail.
    Error,
}

/// Crash a command at each of its file operations, and check the states that it can leave. This needs no test file.
///
/// All commands are shell commands. They run in an empty directory of a simulated disk, and change no real file.
#[derive(Debug, Parser)]
#[command(
    name = "crash",
    after_help = r#"Example:
  eraft-testbed crash --setup 'echo 1 >n' --check 'test -s n' 'echo 2 >n'

The check finds what the command had printed in /run/crash/output. If the command had ended, /run/crash/status has its exit status."#
)]
pub(super) struct Arguments {
    /// The command to interrupt, as one string or as several words after `--`.
    #[arg(required = true)]
    command: Vec<String>,
    /// A command that runs first. What it writes is durable.
    #[arg(long, value_name = "COMMAND")]
    setup: Option<String>,
    /// The command that must succeed after each crash, and also without one.
    #[arg(long, value_name = "COMMAND")]
    check: String,
    /// How the command is interrupted.
    #[arg(long, value_enum, default_value_t = Fault::Power)]
    fault: Fault,
    /// A real file or directory to copy to the simulated disk. Files that the commands name by a relative path are copied anyway.
    #[arg(long, value_name = "PATH")]
    copy: Vec<String>,
    /// A real file or directory that the commands see read-only, under its own path. A program is also added to their PATH.
    #[arg(long, value_name = "PATH")]
    mount: Vec<PathBuf>,
    /// A variable for the commands. Without a value, it has that of your shell, which stays out of --out and is read again at a replay.
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = variable)]
    env: Vec<(String, Option<String>)>,
    /// The simulated date in UTC, such as 2027-03-01. The default is 2030-01-01.
    #[arg(long)]
    date: Option<Date>,
    /// A container image in which the commands run, with its environment, user and working directory. Its entrypoint does not run.
    #[arg(long, value_name = "IMAGE", conflicts_with = "mount")]
    image: Option<String>,
    /// The number of random states at each crash point that has too many to try all, besides the extreme ones.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rounds: u32,
    /// The seed of the command's execution, which decides the order of its threads and its random numbers.
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    execution: u64,
    /// What a power loss keeps: what ext4 and XFS guarantee, or only what a sync promises.
    #[arg(long, value_name = "MODEL", default_value = "linux", value_parser = ["linux", "posix"])]
    disk_model: String,
    /// The simulated time that each command may take, such as 10min. The default is one hour, but the check after a crash gets
    /// two minutes plus ten times its time without a crash.
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
    command_timeout: Option<Duration>,
    /// Continue after a failure, and report one for each cause.
    #[arg(long)]
    keep_going: bool,
    /// Ignore the finding with this ID, which is in brackets at the end of its line. It can be repeated.
    #[arg(long, value_name = "ID")]
    allow: Vec<Id>,
    /// Fail the test if it has the warning with this ID. It can be repeated.
    #[arg(long, value_name = "ID")]
    deny: Vec<Id>,
    /// Print the notes too, and help for each warning.
    #[arg(long)]
    details: bool,
    /// Start no run after this wall-clock time. If a state has not been tried by then, the test is undecided.
    #[arg(long)]
    seconds: Option<u64>,
    /// The number of parallel runs. The default is the number of CPUs.
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// The directory for the test file, the artifacts and the report. The default is target/testbed.
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Write a JUnit report.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

fn timeout(text: &str) -> Result<Duration, &'static str> {
    let time = humantime::parse_duration(text).ok();
    time.filter(|time| (Duration::from_millis(1)..=DURATION_MAX).contains(time))
        .ok_or("expected a duration from 1 ms to one day, such as 30s or 10min")
}

/// Reads `NAME=VALUE`, or the `NAME` of a variable in the environment.
fn variable(text: &str) -> Result<(String, Option<String>), String> {
    match text.split_once('=') {
        Some(("", _)) => Err("expected NAME or NAME=VALUE".to_owned()),
        Some((name, value)) => Ok((name.to_owned(), Some(value.to_owned()))),
        None => match std::env::var(text) {
            Ok(_) => Ok((text.to_owned(), None)),
            Err(_) => Err(format!("{text} is not set, or is not UTF-8; export it, or write {text}=VALUE")),
        },
    }
}

/// A run without a fault.
struct Baseline {
    description: ProgramTest,
    test: Test,
    case: Case<Plan>,
    outcome: Outcome,
}

impl Baseline {
    fn has_worked(&self) -> bool {
        self.outcome.violation.is_none() && self.outcome.crash.operations > 0
    }
}

/// Writes the test's file, by which workers and artifacts find it, and builds the test.
fn write_test(
    description: &ProgramTest,
    directory: &Path,
    points: u64,
    phase_ms: u64,
) -> Result<Test, Failure> {
    let text = |test: &ProgramTest| {
        test_file::write(test).map_err(|error| Failure::usage(format!("cannot write the test file: {error}")))
    };
    let hash = xxhash_rust::xxh3::xxh3_64(text(description)?.as_bytes()) as u32;
    let path = directory.join(format!("crash-{hash:08x}.toml"));
    let fault_phase = Some(Time(Duration::from_millis(phase_ms)));
    let test = ProgramTest { crash_points: Some(points), fault_phase, ..description.clone() };
    files::write_text(&path, &text(&test)?)?;
    build(&path.to_string_lossy(), &test).map_err(|invalid| Failure::usage(invalid.message))
}

impl Arguments {
    fn line(&self) -> String {
        match &self.command[..] {
            [line] => line.clone(),
            words => words.iter().map(|word| files::shell_word(word)).collect::<Vec<_>>().join(" "),
        }
    }

    /// The test, without the settings that depend on the run without a crash.
    fn description(&self, inputs: &Inputs) -> Result<ProgramTest, Failure> {
        for path in &self.copy {
            std::fs::metadata(path)
                .map_err(|error| Failure::usage(format!("cannot copy {path}: {error}")))?;
        }
        let copies: BTreeSet<&String> = inputs.copies.iter().chain(&self.copy).collect();
        let here = std::env::current_dir()
            .map_err(|error| Failure::usage(format!("the working directory: {error}")))?;
        let nothing = self.image.as_ref().map(|_| Words(Vec::new()));
        let variables: BTreeMap<_, _> = self.env.iter().cloned().collect();
        let app = Hosts {
            name: Some("app".to_owned()),
            copy: copies.into_iter().map(PathBuf::from).collect(),
            setup: self.setup.clone().map(|line| Lines(vec![line])),
            workload: Some(Lines(vec![self.line()])),
            check: Some(Lines(vec![self.check.clone()])),
            env: variables.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect(),
            pass_env: variables
                .into_iter()
                .filter(|(_, value)| value.is_none())
                .map(|(name, _)| name)
                .collect(),
            image: self.image.clone(),
            entrypoint: nothing.clone(),
            healthcheck: nothing,
            ..Hosts::default()
        };
        Ok(ProgramTest {
            hosts: vec![app],
            directory: here,
            faults: Some(vec![
                if self.fault == Fault::Kill { FaultKind::Kill } else { FaultKind::Crash }.id().to_owned(),
            ]),
            mounts: self.mount.iter().chain(&inputs.mounts).cloned().collect(),
            date: self.date,
            disk_model: if self.disk_model == "posix" { DiskModel::Posix } else { DiskModel::Linux },
            command_timeout: Some(Time(self.command_timeout.unwrap_or(COMMAND_TIMEOUT))),
            warnings: self.allow.iter().map(|id| (*id, Level::Allow)).collect(),
            ..ProgramTest::default()
        })
    }

    fn print_inputs(&self, inputs: &Inputs, out: &mut impl Write) -> Result<(), Failure> {
        let target = if self.image.is_some() { "the image's working directory" } else { "/data" };
        let copies = Vec::from_iter(inputs.copies.iter().cloned());
        let mounts = inputs.mounts.iter().map(|it| it.display().to_string()).collect();
        for (action, names) in [
            (format!("copying the real files that the commands name to {target}"), copies),
            ("mounting read-only".to_owned(), mounts),
        ] {
            if !names.is_empty() {
                output::line(
                    out,
                    eraft_checker::internal::text::message(&format!("{action}: {}", names.join(", "))),
                )?;
            }
        }
        Ok(())
    }

    /// Runs the commands without a fault. While they fail, provides what they miss, and finally tries them without a terminal.
    fn baseline(&self, inputs: &mut Inputs, options: &Options) -> Result<Baseline, Failure> {
        let run = |description: ProgramTest| {
            let test = write_test(&description, &options.directory, 0, 1)?;
            let mut case = test.case(self.execution);
            case.plan.crash = Some(Default::default());
            let outcome = options.survey((&test, &case), 0, false)?;
            Ok::<_, Failure>(Baseline { description, test, case, outcome })
        };
        let mut last = run(self.description(inputs)?)?;
        // Commands that work without a file may only have probed for it, and a leftover would then hide a bug. Each round adds a
        // real path, so this ends.
        while !last.has_worked() || inputs.has_repository() {
            let is_added = inputs.add_missed(&last.outcome.crash.missed_copies)
                || (!last.has_worked() && inputs.add_missed(&inputs.missed_by_patterns()));
            if !is_added {
                break;
            }
            last = run(self.description(inputs)?)?;
        }
        if last.outcome.violation.as_ref().is_some_and(|it| ["workload", "check"].contains(&&*it.oracle)) {
            let piped = run(ProgramTest { crash_terminal: Some(false), ..last.description.clone() })?;
            if piped.has_worked() {
                return Ok(piped);
            }
        }
        Ok(last)
    }

    pub fn execute(self, out: &mut impl Write) -> Result<u8, Failure> {
        let mut options = self.options(self.out.clone().unwrap_or_else(paths::artifacts));
        let lines = [self.setup.as_deref().unwrap_or_default(), &self.line(), &self.check];
        let mut inputs = Inputs::new(&lines, &self.copy, self.image.is_some());
        paths::create_out(&options.directory)?;
        let Baseline { description, test: undisturbed, case, outcome: mut first } =
            self.baseline(&mut inputs, &options)?;
        self.print_inputs(&inputs, out)?;
        // The runs do not get these levels, because a denied warning must not look like a failed check.
        first.levels.chosen.extend(self.deny.iter().map(|id| (*id, Level::Deny)));
        let shell = inputs.shell(&description, &self.copy, &first);
        first.warnings.extend(images::take_warnings());
        first.warnings.extend(shell::warnings(&shell));
        first.warnings.extend(review::of_check(&self.check));
        if first.violation.is_some() {
            artifacts::print_run(out, &case.plan, &first)?;
            let artifact = Artifact::new(&undisturbed.config.name, 0, &case, &first);
            let path = options.directory.join(artifact.file_name());
            artifact.write(&path)?;
            let replay = paths::command("replay", &path);
            return Err(Failure::usage(format!(
                "the commands fail even without a crash; `{replay}` shows their output"
            )));
        } else if first.crash.operations == 0 {
            artifacts::print_warnings(out, &first, true)?;
            return Err(Failure::usage(
                "the command changes no file, so a crash cannot hurt it; give a command that writes",
            ));
        } else if first.crash.points == 0 {
            return Err(Failure::usage(
                "the command needs no disk space, so a full disk cannot hurt it; try --fault error",
            ));
        }
        if self.command_timeout.is_none() {
            options.check_limit_ms = CHECK_MS + CHECK_FACTOR * (first.crash.check_ms / 1_000 * 1_000);
        }
        let operations = first.crash.operations;
        let points = count(first.crash.points, "crash point");
        output::line(
            out,
            format!("the command makes {}, and has {points}", count(operations, "file operation")),
        )?;
        // These keys are for `fuzz`, in whose seeds syncs take other times.
        let test = write_test(&description, &options.directory, operations, 2 * first.crash.last_ms + 100)?;
        interrupt::catch();
        let tally = Sweep::run(&options, (&test, &case), first, out)?;
        tally::conclude(&[tally], self.junit.as_deref(), false)
    }

    fn options(&self, directory: PathBuf) -> Options {
        let kind = match self.fault {
            Fault::Power => FaultKind::Crash,
            Fault::Kill => FaultKind::Kill,
            Fault::Full => FaultKind::DiskFull,
            Fault::Error => FaultKind::DiskError,
        };
        let (limit, jobs) = (self.seconds.map(Duration::from_secs), jobs(self.jobs));
        Options {
            kind,
            samples: self.rounds,
            keeps_going: self.keep_going,
            has_details: self.details,
            check_limit_ms: 0,
            limit,
            jobs,
            directory,
        }
    }
}
