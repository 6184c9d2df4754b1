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
use eraft::mutants::MutantId;
use eraft_sim::failure::Failure;

/// The time for tasks to end after a command.
const SHUTDOWN_MAX: Duration = Duration::from_secs(2);

/// Runs the simulator's scenarios on real processes.
#[derive(Debug, Parser)]
#[command(
    name = "eraft-torture",
    version,
    about = "Runs the simulator's scenarios on real eraft processes, and judges what clients saw",
    after_help = "Everything stays on loopback addresses. Only processes that it has started are signalled, and the nodes \
                  of yours that you name to `shell`.\n\n\
                  Exit codes: 0 passes · 1 a violation · 2 usage or malformed input · 5 undecided · 70 internal error · \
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
    /// Run scenarios for minutes, several at a time.
    Soak(soak::Arguments),
    /// Run scenarios in the simulator and on real processes, and compare.
    Parity(parity::Arguments),
    /// Cut, kill and pause by hand.
    Shell(shell::Arguments),
}

/// Runs the command line.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let code = if error.use_stderr() { 2 } else { 0 };
            let _ = error.print();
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
        let signals = eraft::process::shutdown::Signals::catch()
            .map_err(|error| Failure::internal(format!("signals: {error}")))?;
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
            // What the command has started ends with it.
            signal = signals.first() => Err(Failure { code: 130, message: format!("signal {signal}: stopped") }),
            result = command => result,
        }
    });
    // Tasks hold processes, which end with them. A command that is still running ends with this process.
    runtime.shutdown_timeout(SHUTDOWN_MAX);
    match result {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            let _ = writeln!(std::io::stderr(), "eraft-torture: {}", failure.message);
            ExitCode::from(failure.code)
        }
    }
}

/// The program whose processes are run: the one that was named, or one beside this program, with planted bugs if one is to
/// be switched on.
fn program(asked: Option<&Path>, mutant: Option<MutantId>) -> Result<PathBuf, Failure> {
    if let Some(path) = asked {
        return match path.is_file() {
            true => Ok(path.to_owned()),
            false => Err(Failure::usage(format!("--eraft {}: there is no such file", path.display()))),
        };
    }
    let own = std::env::current_exe().map_err(|error| Failure::internal(error.to_string()))?;
    let names = if mutant.is_some() { &["eraft-planted"][..] } else { &["eraft", "eraft-planted"] };
    let mut beside = names.iter().map(|name| own.with_file_name(name));
    beside.find(|path| path.is_file()).ok_or_else(|| {
        let message = format!("there is no {} beside {}: name it with --eraft PATH", names[0], own.display());
        Failure::usage(message)
    })
}
