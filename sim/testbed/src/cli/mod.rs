//! The command line of a test binary. Without a command, it behaves like the standard test harness.

mod artifacts;
#[cfg(feature = "programs")]
mod crash;
mod fuzz;
mod harness;
mod inspect;
#[cfg(all(test, feature = "programs"))]
mod manual;
mod merge;
#[cfg(feature = "programs")]
pub(crate) mod programs;

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser};
use eraft_checker::internal::text;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::output::Stream;

use crate::campaign::options::Options;
use crate::campaign::paths;
use crate::description::sim::Sim;
use crate::execution::test::{Test, WORKER_VARIABLE};

/// Runs simulation tests. Without a command, runs the saved regressions and a fixed number of seeds.
#[derive(Debug, Parser)]
#[command(
    after_help = "Exit codes: 0 pass, 1 violation, 2 usage error, 5 undecided or incomplete, 70 internal error"
)]
enum Command {
    /// Run many seeds in parallel, and write an artifact for each failure.
    Fuzz(Options),
    /// Combine the results of a campaign that was split with --shard.
    Merge(merge::Arguments),
    /// Run an artifact again with the tested code's output, and compare it with the recorded run.
    Replay(artifacts::Replay),
    /// Reduce an artifact to the smallest plan that causes the same violation.
    Shrink(artifacts::Shrink),
    /// Render an artifact's run as an HTML timeline.
    Explain(artifacts::Explain),
    /// Stop an artifact's run at any time, and save the files of a host or run a command on it.
    Inspect(inspect::Arguments),
    /// Save an artifact as a regression test, which plain `cargo test` runs.
    Keep(artifacts::Keep),
}

/// Runs several tests from one binary, or the command on the command line. Return the result from `main`.
///
/// Call it first in `main`. Worker processes run `main` again, and must arrive here with the same tests and no other thread.
#[must_use = "return the exit code from `main`, or a failed test counts as passed"]
pub fn main(tests: impl IntoIterator<Item = Test>) -> ExitCode {
    run(tests.into_iter().collect()).unwrap_or_else(print_error)
}

impl<Kind> Sim<Kind> {
    /// Runs the test, or the command on the command line. For several tests in one binary, use [`main`](crate::main).
    #[must_use = "return the exit code from `main`, or a failed test counts as passed"]
    pub fn main(self) -> ExitCode
    where
        Self: Into<Test>,
    {
        main([self.into()])
    }
}

fn print_error(failure: Failure) -> ExitCode {
    let _ = writeln!(std::io::stderr(), "error: {}", text::message(&failure.message));
    ExitCode::from(failure.code)
}

fn serve(test: &Test) -> Result<ExitCode, Failure> {
    test.serve().map(|()| ExitCode::SUCCESS).map_err(|error| Failure::internal(error.to_string()))
}

fn run(tests: Vec<Test>) -> Result<ExitCode, Failure> {
    if let Ok(name) = std::env::var(WORKER_VARIABLE) {
        return serve(find(&tests, &name)?);
    }
    eraft_testbed_os::process::check_single_thread().map_err(|error| Failure::usage(error.to_string()))?;
    for (place, test) in tests.iter().enumerate() {
        let name = &test.config.name;
        test.config.validate().map_err(|why| Failure::usage(format!("test `{name}`: {why}")))?;
        if tests[..place].iter().any(|other| other.config.name == *name) {
            return Err(Failure::usage(format!("two tests are named `{name}`; rename one")));
        }
    }
    let first = std::env::args_os().nth(1).unwrap_or_default().to_string_lossy().into_owned();
    let parser = Command::command().bin_name(paths::invocation());
    if !matches!(first.as_str(), "help" | "--help" | "-h") && parser.find_subcommand(&first).is_none() {
        let commands = parser.get_subcommands().map(clap::Command::get_name);
        if let Some(similar) = crate::spelling::similar(&first, commands) {
            let first = text::escaped(&first);
            let _ = writeln!(
                std::io::stderr(),
                "note: `{first}` is used as a test filter; did you mean `{similar}`?"
            );
        }
        return harness::run(tests);
    }
    execute(Command::from_arg_matches(&parser.get_matches()).unwrap_or_else(|error| error.exit()), &tests)
}

fn execute(command: Command, tests: &[Test]) -> Result<ExitCode, Failure> {
    let out = &mut Stream(std::io::stdout());
    let code = match command {
        Command::Fuzz(arguments) => fuzz::execute(&arguments, tests, out),
        Command::Merge(arguments) => merge::execute(&arguments, out),
        Command::Replay(arguments) => artifacts::replay(&arguments, tests, out),
        Command::Shrink(arguments) => artifacts::shrink(&arguments, tests, out),
        Command::Explain(arguments) => artifacts::explain(&arguments, tests, out),
        Command::Inspect(arguments) => inspect::execute(&arguments, tests, out),
        Command::Keep(arguments) => artifacts::keep(&arguments, tests, out),
    };
    code.map(ExitCode::from)
}

fn find<'a>(tests: &'a [Test], name: &str) -> Result<&'a Test, Failure> {
    tests.iter().find(|test| test.config.name == name).ok_or_else(|| {
        let names: Vec<&str> = tests.iter().map(|test| test.config.name.as_str()).collect();
        Failure::usage(format!("this binary has no test `{name}`; its tests are: {}", names.join(", ")))
    })
}
