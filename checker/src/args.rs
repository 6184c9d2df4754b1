//! The command line.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::error::ContextValue;
use clap::{
    ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum, ValueHint, value_parser,
};
use eraft_checker::check::{STEPS_MAX_DEFAULT, TIME_IS_UP};
use eraft_checker::generate::Shape;
use eraft_checker::text::escaped;
use eraft_checker::{Format, ModelKind, OnlineOptions, Options, Source, Value};

const EXAMPLES: &str = "\
Check a Jepsen history:
  eraft-check store/my-test/latest --html why.html
  prints the operations that violate linearizability, and writes an HTML timeline to why.html

More examples:
  eraft-check history.jsonl                    check a history whose header names the model
  tail -n +1 -f run.jsonl | eraft-check --follow -   check a history while it is being recorded
  eraft-check -o json runs/*.jsonl             print one JSON object per file
  eraft-check --initial 0 history.edn          set the initial value of every register to 0
  eraft-check --model register - < log.jsonl   read a history without a header from standard input
  eraft-check --minimize core.jsonl etcd.log   write a minimal history that shows the violation
  eraft-check generate --operations 100000 > random.jsonl
  eraft-check --timeout 5s --memory 512MiB big.jsonl
  eraft-check completion bash > /etc/bash_completion.d/eraft-check

Exit codes:
  0  every history is linearizable
  1  at least one history is not linearizable
  2  a history is unreadable or has no successful operation, or the command line is invalid
  5  a history is undecided, because the time, memory or step limit was reached
  70 internal error";

/// Says whether recorded histories are linearizable.
#[derive(Debug, Parser)]
#[command(name = "eraft-check", version, after_help = EXAMPLES)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    /// What to do instead of checking.
    #[command(subcommand)]
    pub command: Option<Command>,

    /// The files; - is standard input, and a folder stands for the history.edn in it.
    #[arg(value_name = "HISTORY", required = true, value_hint = ValueHint::FilePath)]
    pub histories: Vec<String>,

    /// The model, if a file does not name it.
    #[arg(long)]
    pub model: Option<ModelKind>,

    /// What every key or register has at first, if that is not nothing; of a bank what the accounts have: {"1":10,"2":0}.
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    pub initial: Option<String>,

    /// How the files are written. If this is not auto, a file in which nothing was recorded is accepted too.
    #[arg(long, default_value = "auto")]
    pub format: Format,

    /// Time for each file: 500ms, 60s, 5m.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_time)]
    pub timeout: Duration,

    /// Memory for the search in each file: 512MiB, 1GiB.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = parse_size)]
    pub memory: usize,

    /// Steps of the search in each partition; unlike the time, the same on every machine. No bound unless it is given.
    #[arg(long, value_name = "N")]
    pub steps: Option<u64>,

    /// Draws the history into this file: one page of HTML, for any browser. For one HISTORY only.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,

    /// Threads; 0 is one for each processor. The verdicts do not depend on it.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub jobs: usize,

    /// Only the verdict: end at the first violation and tell nothing about it.
    #[arg(long)]
    pub verdict_only: bool,

    /// Write the violation, made as small as can be, as a history of its own. For one HISTORY only.
    #[arg(long, value_name = "FILE")]
    pub minimize: Option<PathBuf>,

    /// Write the order that explains a linearizable history. For one HISTORY only.
    #[arg(long, value_name = "FILE")]
    pub witness: Option<PathBuf>,

    /// Instead of checking, verify a file that --witness wrote; takes time linear in the history.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["witness", "minimize"])]
    pub verify: Option<PathBuf>,

    /// Check while the history is being written, in little memory, and end at the first violation. JSON Lines only.
    #[arg(long, conflicts_with_all = ["html", "minimize", "witness", "verify", "verdict_only"])]
    pub follow: bool,

    /// How to print the verdicts; a table on a terminal, plain otherwise.
    #[arg(short, long = "output", value_name = "FORM")]
    output: Option<Output>,
}

/// If a bound did not suffice, a value this many times as large is worth another try.
const MORE_TIME: u64 = 10;
const MORE_MEMORY: usize = 4;
const MORE_STEPS: u64 = 100;

/// Other things to do.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Write a random history to standard output: of a register, or of a store if --keys is not 0, or of any model.
    Generate(Generate),
    /// Print a script that completes flags and files in a shell.
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

/// What the history is like; the same options always give the same history.
#[derive(Clone, Debug, clap::Args)]
pub struct Generate {
    /// The model.
    #[arg(long, value_name = "MODEL")]
    pub of: Option<ModelKind>,

    /// Operations.
    #[arg(long, default_value_t = 1_000, value_parser = parse_count)]
    operations: usize,

    /// Clients that ask at the same time.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..=CLIENTS_MAX))]
    clients: u64,

    /// Keys, or accounts of a bank; 0 for a register.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(0..=GENERATED_OPERATIONS_MAX as u64))]
    keys: u64,

    /// Different values or amounts to write; 0 makes each value unique.
    #[arg(long, default_value_t = 0)]
    values: u64,

    /// Percent of the operations that read.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u64).range(0..=100))]
    reads: u64,

    /// Percent that append.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(0..=100))]
    appends: u64,

    /// Percent that delete.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(0..=100))]
    deletes: u64,

    /// Percent that compare and set.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(0..=100))]
    cas: u64,

    /// Of a thousand operations, so many get no answer.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(0..=1_000))]
    unknown: u64,

    /// Let a read near the end have an old answer.
    #[arg(long)]
    stale: bool,

    /// Tell the order in which the operations took effect, as "index".
    #[arg(long)]
    index: bool,

    /// The seed.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

impl Generate {
    /// The shape of the history.
    pub fn shape(&self) -> Shape {
        Shape {
            operations: self.operations,
            clients: self.clients,
            keys: self.keys,
            values: self.values,
            reads: self.reads,
            appends: self.appends,
            deletes: self.deletes,
            cas: self.cas,
            unknown_permille: self.unknown,
            stale: self.stale,
            index: self.index,
        }
    }
}

/// Clients that a generated history may have.
const CLIENTS_MAX: u64 = 100_000;

/// Operations that a generated history may have: they are all in memory.
const GENERATED_OPERATIONS_MAX: usize = 100_000_000;

fn parse_count(text: &str) -> Result<usize, String> {
    let count = text.replace('_', "").parse().ok().filter(|count| *count <= GENERATED_OPERATIONS_MAX);
    count.ok_or_else(|| format!("expected a number no greater than {GENERATED_OPERATIONS_MAX}"))
}

/// How verdicts are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people, in columns.
    Table,
    /// A JSON object a line.
    Json,
    /// For people and grep, a file after the other.
    Plain,
    /// XML as JUnit writes it, for build servers: a test for each file.
    Junit,
    /// Commands that GitHub Actions shows beside the files.
    Github,
}

impl Args {
    /// The arguments of this process; if they are wrong, or ask for help, it ends here.
    pub fn of_process() -> Args {
        let matches = Args::command_with_environment().try_get_matches().unwrap_or_else(|error| {
            // Clap quotes a rejected argument verbatim.
            let is_unsafe =
                |value: &ContextValue| matches!(value, ContextValue::String(text) if escaped(text) != *text);
            if !error.context().any(|(_, value)| is_unsafe(value)) {
                error.exit();
            }
            eprintln!("{}", escaped(error.to_string().trim_end()));
            std::process::exit(error.exit_code())
        });
        Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }

    /// The command, whose flags may also come from the environment.
    pub fn command_with_environment() -> clap::Command {
        with_environment(Args::command())
    }

    /// How the files are to be read.
    pub fn source(&self) -> Source {
        let initial = self.initial.as_deref().map(Value::from);
        Source { format: self.format, model: self.model, initial }
    }

    /// What a check may cost.
    pub fn options(&self) -> Options {
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        Options {
            steps_max: self.steps.unwrap_or(u64::MAX),
            memory_bytes_max: self.memory,
            timeout: Some(self.timeout),
            verdict_only: self.verdict_only,
            // The models that come with the checker are tested against brute force, hints and all.
            confirm: false,
            jobs: if self.jobs == 0 { processors() } else { self.jobs },
        }
    }

    /// The option that may decide a history that was left undecided for `reason`, with a value.
    pub fn remedy(&self, reason: &str) -> String {
        let option = if reason.contains(TIME_IS_UP) {
            format!("--timeout {}s", (self.timeout.as_secs() + 1).saturating_mul(MORE_TIME))
        } else if reason.contains("the memory limit") {
            format!("--memory {}MiB", (self.memory >> 20).max(1).saturating_mul(MORE_MEMORY))
        } else if let Some(steps) = self.steps.filter(|_| reason.contains("the step limit")) {
            format!("--steps {}, or omit --steps", steps.saturating_mul(MORE_STEPS))
        } else {
            return String::new();
        };
        format!("; retry with a higher limit: {option}")
    }

    /// What following may cost.
    pub fn online_options(&self) -> OnlineOptions {
        OnlineOptions {
            steps_max: self.steps.unwrap_or(STEPS_MAX_DEFAULT),
            memory_bytes_max: self.memory,
            timeout: Some(self.timeout),
            ..OnlineOptions::default()
        }
    }

    /// How to print.
    pub fn output(&self) -> Output {
        let usual = if std::io::stdout().is_terminal() { Output::Table } else { Output::Plain };
        self.output.unwrap_or(usual)
    }
}

/// Lets every long flag of `command` and its subcommands come from `ERAFT_<FLAG>`.
fn with_environment(command: clap::Command) -> clap::Command {
    let names: Vec<String> = command.get_subcommands().map(|sub| sub.get_name().to_owned()).collect();
    let command = command.mut_args(|arg| {
        let Some(long) = arg.get_long().map(str::to_owned) else { return arg };
        if matches!(arg.get_action(), ArgAction::Help | ArgAction::Version) {
            return arg;
        }
        let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
        let arg = arg.env(format!("ERAFT_{}", long.replace('-', "_").to_uppercase())).hide_env_values(true);
        if is_switch { arg.value_parser(BoolishValueParser::new()) } else { arg }
    });
    names.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_environment))
}

/// Splits `12ms` into 12 and `ms`. Sizes are read here and not by `bytesize`, which takes one without a unit.
fn number_and_unit(text: &str) -> Option<(u64, &str)> {
    let unit = text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len());
    Some((text[..unit].parse().ok()?, &text[unit..]))
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let milliseconds = number_and_unit(text).and_then(|(number, unit)| match unit {
        "ms" => Some(number),
        "s" => number.checked_mul(1_000),
        "m" => number.checked_mul(60_000),
        "h" => number.checked_mul(3_600_000),
        _ => None,
    });
    milliseconds
        .map(Duration::from_millis)
        .ok_or_else(|| "expected a duration such as 500ms, 60s or 5m".to_owned())
}

fn parse_size(text: &str) -> Result<usize, String> {
    let bytes = number_and_unit(text).and_then(|(number, unit)| match unit {
        "B" => Some(number),
        "KiB" => number.checked_mul(1 << 10),
        "MiB" => number.checked_mul(1 << 20),
        "GiB" => number.checked_mul(1 << 30),
        _ => None,
    });
    bytes
        .and_then(|bytes| usize::try_from(bytes).ok())
        .ok_or_else(|| "expected a size such as 512MiB or 1GiB".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_need_a_unit() {
        assert_eq!(parse_time("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_time("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(parse_size("2KiB"), Ok(2048));
        for wrong in ["", "5", "s", "-1s", "1.5s", "5 s", "99999999999999999999s", "18446744073709551615h"] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
        for wrong in ["", "1", "1GB", "18446744073709551615GiB"] {
            assert!(parse_size(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_time_and_memory_end_a_search_unless_steps_are_given() {
        let options = |args: &[&str]| {
            let line = [&["eraft-check", "history"], args].concat();
            Args::try_parse_from(line).unwrap().options()
        };
        assert_eq!(options(&[]).steps_max, u64::MAX);
        assert_eq!(options(&["--steps", "7"]).steps_max, 7);
    }

    #[test]
    fn the_command_line_is_sound() {
        Args::command_with_environment().debug_assert();
    }
}
