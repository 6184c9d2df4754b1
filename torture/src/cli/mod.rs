//! The `eraft-torture` command line. Exit codes match those of `eraft-sim`: 0 for a pass, 1 for a violation,
//! 2 for a usage error or malformed input, 5 for undecided and 70 for an internal error. An interrupted
//! command exits with 130.

mod kept;
mod parity;
mod run;
mod shell;
mod soak;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use eraft_base::mutants::MutantId;
use eraft_base::untrusted;
use eraft_sim::fuzz::Source;
use eraft_testbed_core::failure::Failure;

/// The time for tasks to end after a command.
const SHUTDOWN_MAX: Duration = Duration::from_secs(2);

/// Runs the simulator's scenarios on real processes.
#[derive(Debug, Parser)]
#[command(
    name = "eraft-torture",
    version,
    about = "Runs the simulator's scenarios on real eraft processes, and checks the client history",
    after_help = "All traffic stays on loopback addresses. Signals go only to processes that this program started, \
                  and to existing nodes that you pass to `shell`.\n\n\
                  Exit codes: 0 pass · 1 violation · 2 usage error or malformed input · 5 undecided · 70 internal \
                  error · \
                  130 interrupted",
    disable_help_subcommand = true
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a scenario.
    Run(run::Arguments),
    /// Run a soak test: several scenarios in parallel, for minutes each.
    Soak(soak::Arguments),
    /// Run scenarios in the simulator and on real processes, and compare the verdicts.
    Parity(parity::Arguments),
    /// Partition, kill and pause nodes interactively.
    Shell(shell::Arguments),
}

/// Runs the command line.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let code = if error.use_stderr() { 2 } else { 0 };
            let _ = untrusted::print_usage(&error);
            return ExitCode::from(code);
        }
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("eraft-torture: {error}");
            return ExitCode::from(70);
        }
    };
    let result = runtime.block_on(async {
        let signals = eraft_node::process::shutdown::Signals::catch()
            .map_err(|error| Failure::internal(format!("cannot install signal handlers: {error}")))?;
        let command = async {
            match cli.command {
                Command::Run(arguments) => run::execute(arguments).await,
                Command::Soak(arguments) => soak::execute(arguments).await,
                Command::Parity(arguments) => parity::execute(arguments).await,
                Command::Shell(arguments) => shell::execute(arguments).await,
            }
        };
        tokio::select! {
            biased;
            // Dropping the command stops the processes that it started.
            signal = signals.first() => Err(Failure { code: 130, message: format!("interrupted by signal {signal}") }),
            result = command => result,
        }
    });
    // Tasks hold processes, which end with them. A command that is still running ends with this process.
    runtime.shutdown_timeout(SHUTDOWN_MAX);
    match result {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            let _ = writeln!(std::io::stderr(), "eraft-torture: {}", untrusted::message(&failure.message));
            ExitCode::from(failure.code)
        }
    }
}

/// Prints a line to standard error, with control characters escaped.
fn note(text: &str) {
    let _ = writeln!(std::io::stderr(), "{}", untrusted::escaped(text));
}

/// Finds the node binary: the given path, or else a binary next to this program. A mutant requires `eraft-planted`.
fn program(asked: Option<&Path>, mutant: Option<MutantId>) -> Result<PathBuf, Failure> {
    if let Some(path) = asked {
        if mutant.is_some() && path.ends_with("eraft") {
            let path = path.display();
            return Err(Failure::usage(format!(
                "--eraft {path}: `eraft` ignores --mutant; use `eraft-planted`"
            )));
        }
        return match path.is_file() {
            true => Ok(path.to_owned()),
            false => Err(Failure::usage(format!("--eraft {}: no such file", path.display()))),
        };
    }
    let own = std::env::current_exe().map_err(|error| Failure::internal(error.to_string()))?;
    let names = if mutant.is_some() { &["eraft-planted"][..] } else { &["eraft", "eraft-planted"] };
    let mut beside = names.iter().map(|name| own.with_file_name(name));
    beside.find(|path| path.is_file()).ok_or_else(|| {
        let message = format!(
            "cannot find {} next to {}; specify the binary with --eraft \
                               PATH",
            names[0],
            own.display()
        );
        Failure::usage(message)
    })
}

#[cfg(test)]
#[path = "../../../sim/tests/common/executable.rs"]
mod executable;

/// Reads a scenario that real processes can run.
fn read_scenario(path: &Path) -> Result<Source, Failure> {
    let source = Source::read(path).map_err(Failure::usage)?;
    if source.scenario.is_composed {
        return Err(Failure::usage(format!(
            "{}: only the simulator composes runs; choose a scenario that names its faults, such as scenarios/swarm/kv.toml",
            path.display()
        )));
    }
    Ok(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_scenario_refuses_one_that_would_run_without_its_faults() {
        let scenarios = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
        assert!(read_scenario(&scenarios.join("composed.toml")).is_err());
        assert!(read_scenario(&scenarios.join("swarm/kv.toml")).is_ok());
    }
}
