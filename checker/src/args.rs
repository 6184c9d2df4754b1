//! Command-line arguments.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use clap::builder::BoolishValueParser;
use clap::error::{ContextKind, ContextValue};
use clap::{
    ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum, ValueHint, value_parser,
};
use eraft_checker::internal::STEPS_MAX_DEFAULT;
use eraft_checker::internal::generate::Shape;
use eraft_checker::internal::text::escaped;
use eraft_checker::transactions::Consistency;
use eraft_checker::{Format, Limit, ModelKind, OnlineOptions, Options, Source, Value};

const EXAMPLES: &str = "\
Check a Jepsen history:
  eraft-check store/my-test/latest --html why.html
  prints the operations that violate linearizability, and writes an HTML timeline to why.html

More examples:
  eraft-check history.jsonl                    check a history whose header names the model
  tail -n +1 -f run.jsonl | eraft-check --follow -   check a history while it is being recorded
  eraft-check --consistency snapshot-isolation history.edn   check the isolation of transactions
  eraft-check --order-by-time worker-*.jsonl   check the logs of several workers as one history
  eraft-check -o json runs/*.jsonl             print one JSON object per file
  eraft-check --initial 0 history.edn          set the initial value of every register to 0
  eraft-check --model register - < log.jsonl   read a history without a header from standard input
  eraft-check --minimize core.jsonl etcd.log   write a minimal history that shows the violation
  eraft-check generate --operations 100000 > random.jsonl
  eraft-check --timeout 5s --memory 512MiB big.jsonl
  eraft-check completion bash > /etc/bash_completion.d/eraft-check

Exit codes:
  0  every history was checked, and is linearizable or has the required isolation
  1  at least one history has a violation
  2  a history is unreadable, or the command line is invalid
  5  a history is undecided; the output says why, and what would decide it
  70 internal error";

/// Checks recorded histories for linearizability, or for the isolation of their transactions.
#[derive(Debug, Parser)]
#[command(name = "eraft-check", version, after_help = EXAMPLES)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    /// A subcommand to run instead of checking histories.
    #[command(subcommand)]
    pub command: Option<Command>,

    /// History files to check. Use - for standard input. A directory is searched for history.edn, history.jsonl or
    /// history.json, optionally gzipped.
    #[arg(value_name = "HISTORY", required = true, value_hint = ValueHint::FilePath)]
    pub histories: Vec<String>,

    /// The model to check against, if the file does not specify one.
    #[arg(long)]
    pub model: Option<ModelKind>,

    /// The consistency models that transactions must satisfy, separated by commas: read-uncommitted, read-committed,
    /// repeatable-read, snapshot-isolation, serializable, strict-serializable (the default), or another of Elle's names.
    /// With this option, single operations on lists or registers are also checked as transactions.
    #[arg(long, value_name = "MODEL", value_delimiter = ',', conflicts_with_all = ["follow", "witness", "verify"])]
    pub consistency: Vec<Consistency>,

    /// Exit with 0 if transactions show no anomaly, but are not proved to satisfy the consistency models. Such a history can
    /// contain a violation.
    #[arg(long)]
    pub allow_unproved: bool,

    /// Exit with 0 if a history checks nothing, for example because it is empty or all its reads failed.
    #[arg(long)]
    pub allow_empty: bool,

    /// Exit with 5 if transactions are unproved. This is the default, and overrides --allow-unproved.
    #[arg(long)]
    pub require_proof: bool,

    /// Initial value of every key or register. For a bank, the initial balances, such as {"1":10,"2":0}.
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    pub initial: Option<String>,

    /// Input format.
    #[arg(long, default_value = "auto")]
    pub format: Format,

    /// Check all files as one history, and order its events by their times instead of their lines. Each process keeps its
    /// own order, and each file has its own processes.
    #[arg(long, conflicts_with_all = ["follow", "witness", "verify"])]
    pub order_by_time: bool,

    /// Check each file on its own, in the order of its lines, whatever its times say. Without this option or
    /// --order-by-time, a history is undecided if the two orders give different verdicts.
    #[arg(long, conflicts_with = "order_by_time")]
    pub order_by_line: bool,

    /// Confirm that all times have the same unit and origin, although some lie far apart.
    #[arg(long)]
    pub same_clock: bool,

    /// With --order-by-time, the largest difference between any two clocks, such as 250us or 5ms. Zero by default. A read
    /// that is stale by up to this time can pass.
    #[arg(long, value_name = "TIME", requires = "order_by_time", value_parser = parse_time)]
    pub clock_error: Option<Duration>,

    /// Time limit per file, such as 500ms, 60s or 5m. With --follow, it limits each incremental check instead.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_time)]
    pub timeout: Duration,

    /// Memory limit for the search, per file, such as 512MiB or 1GiB. With --follow, it is per partition.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = parse_size)]
    pub memory: usize,

    /// Limit on search steps per partition, or per consistency model. Unlike --timeout, it gives the same result on every machine. Unlimited by
    /// default.
    #[arg(long, value_name = "N")]
    pub steps: Option<u64>,

    /// Write a self-contained HTML timeline to this file. Requires a single HISTORY, or --order-by-time.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,

    /// Number of threads, or 0 for one per CPU. Verdicts do not depend on it.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub jobs: usize,

    /// Stop at the first violation and print the verdict without an explanation.
    #[arg(long)]
    pub verdict_only: bool,

    /// Write a minimal history that reproduces the violation to this file. Requires a single HISTORY, or
    /// --order-by-time.
    #[arg(long, value_name = "FILE")]
    pub minimize: Option<PathBuf>,

    /// Write a witness (a valid linearization) of a linearizable history to this file. Requires a single HISTORY.
    #[arg(long, value_name = "FILE")]
    pub witness: Option<PathBuf>,

    /// Verify a file written by --witness instead of searching. Takes time linear in the size of the history.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["witness", "minimize"])]
    pub verify: Option<PathBuf>,

    /// Check a history while it is being written, in bounded memory, and stop at the first violation. JSON Lines only.
    #[arg(long, conflicts_with_all = ["html", "minimize", "witness", "verify", "verdict_only"])]
    pub follow: bool,

    /// Output format. Defaults to table on a terminal, and plain otherwise.
    #[arg(short, long = "output", value_name = "FORM")]
    output: Option<Output>,
}

/// Factors by which to raise a limit when suggesting a retry.
const MORE_TIME: u64 = 10;
const MORE_MEMORY: usize = 4;
const MORE_STEPS: u64 = 100;

/// Subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Write a random history to standard output. The model is a key-value store, a register if --keys is 0, or the one
    /// given by --of.
    Generate(Generate),
    /// Print a shell completion script.
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

/// Parameters of a generated history. The same options always produce the same history.
#[derive(Clone, Debug, clap::Args)]
pub struct Generate {
    /// The model to generate a history for.
    #[arg(long, value_name = "MODEL")]
    pub of: Option<ModelKind>,

    /// Number of operations.
    #[arg(long, default_value_t = 1_000, value_parser = parse_count)]
    operations: usize,

    /// Number of concurrent clients.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..=CLIENTS_MAX))]
    clients: u64,

    /// Number of keys or bank accounts, or 0 for a single register.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(0..=GENERATED_OPERATIONS_MAX as u64))]
    keys: u64,

    /// Number of distinct values or amounts to write, or 0 to make every value unique.
    #[arg(long, default_value_t = 0)]
    values: u64,

    /// Percentage of operations that are reads.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u64).range(0..=100))]
    reads: u64,

    /// Percentage of operations that are appends.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(0..=100))]
    appends: u64,

    /// Percentage of operations that are deletes.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(0..=100))]
    deletes: u64,

    /// Percentage of operations that are compare-and-sets.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(0..=100))]
    cas: u64,

    /// Number of operations per thousand whose outcome is unknown.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(0..=1_000))]
    unknown: u64,

    /// Inject a stale read near the end.
    #[arg(long)]
    stale: bool,

    /// Record the order in which operations took effect, in the "index" field.
    #[arg(long)]
    index: bool,

    /// Random seed.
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

/// The maximum number of clients in a generated history.
const CLIENTS_MAX: u64 = 100_000;

/// The maximum number of operations in a generated history, which is built in memory.
const GENERATED_OPERATIONS_MAX: usize = 100_000_000;

fn parse_count(text: &str) -> Result<usize, String> {
    let count = text.replace('_', "").parse().ok().filter(|count| *count <= GENERATED_OPERATIONS_MAX);
    count.ok_or_else(|| format!("expected a number no greater than {GENERATED_OPERATIONS_MAX}"))
}

/// The output format for verdicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// A human-readable table.
    Table,
    /// One JSON object per line.
    Json,
    /// Plain text, one file after another.
    Plain,
    /// JUnit XML for CI servers, with one test case per file.
    Junit,
    /// GitHub Actions annotations.
    Github,
}

impl Args {
    /// Parses the process's arguments. Exits on invalid arguments or `--help`.
    pub fn of_process() -> Args {
        let matches = Args::command_with_environment().try_get_matches().unwrap_or_else(|mut error| {
            if let Some(consistency) = consistency_given_as_model(&error) {
                let tip = format!("--model names a data type; use '--consistency {consistency}'");
                error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            }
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

    /// The clap command, with an environment variable for every flag.
    pub fn command_with_environment() -> clap::Command {
        with_environment(Args::command())
    }

    /// The options for reading history files.
    pub fn source(&self) -> Source {
        let initial = self.initial.as_deref().map(Value::from);
        Source { format: self.format, model: self.model, initial }
    }

    /// The options and resource limits for a check.
    pub fn options(&self) -> Options {
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        Options {
            steps_max: self.steps.unwrap_or(u64::MAX),
            memory_bytes_max: self.memory,
            timeout: Some(self.timeout),
            verdict_only: self.verdict_only,
            // The built-in models and their hints are tested against a brute-force search.
            confirm: false,
            jobs: if self.jobs == 0 { processors() } else { self.jobs },
        }
    }

    /// Suggests how to decide a history that has reached `limit`.
    pub fn remedy(&self, limit: Option<Limit>) -> String {
        let option = match (limit, self.steps) {
            (Some(Limit::Time), _) => {
                format!("--timeout {}s", (self.timeout.as_secs() + 1).saturating_mul(MORE_TIME))
            }
            (Some(Limit::Memory), _) => {
                format!("--memory {}MiB", (self.memory >> 20).max(1).saturating_mul(MORE_MEMORY))
            }
            (Some(Limit::Steps), Some(steps)) => {
                format!("--steps {}, or omit --steps", steps.saturating_mul(MORE_STEPS))
            }
            (Some(_), _) if self.follow => {
                return "; check the complete history, without --follow".to_owned();
            }
            _ => return String::new(),
        };
        format!("; retry with a higher limit: {option}")
    }

    /// The resource limits for `--follow`.
    pub fn online_options(&self) -> OnlineOptions {
        OnlineOptions {
            steps_max: self.steps.unwrap_or(STEPS_MAX_DEFAULT),
            memory_bytes_max: self.memory,
            timeout: Some(self.timeout),
            ..OnlineOptions::default()
        }
    }

    /// The selected output format, or the default for standard output.
    pub fn output(&self) -> Output {
        let usual = if std::io::stdout().is_terminal() { Output::Table } else { Output::Plain };
        self.output.unwrap_or(usual)
    }
}

/// The consistency model that a rejected value of `--model` names.
fn consistency_given_as_model(error: &clap::Error) -> Option<Consistency> {
    let flag = error.get(ContextKind::InvalidArg)?.to_string();
    let value = error.get(ContextKind::InvalidValue)?.to_string();
    value.parse().ok().filter(|_| flag.starts_with("--model "))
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

/// The limit of about 584 years lets the duration be added to an instant, and be counted in nanoseconds.
fn parse_time(text: &str) -> Result<Duration, &'static str> {
    let duration = humantime::parse_duration(text).ok().filter(|time| u64::try_from(time.as_nanos()).is_ok());
    duration.ok_or("expected a duration with a unit, such as 250us, 500ms, 60s or 5m")
}

/// A unit is required, so that `--memory 512` is not taken for 512 bytes.
fn parse_size(text: &str) -> Result<usize, &'static str> {
    let bytes = text.parse().ok().and_then(|ByteSize(bytes)| usize::try_from(bytes).ok());
    bytes.filter(|_| text.ends_with(char::is_alphabetic)).ok_or("expected a size such as 512MiB or 1GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_need_a_unit() {
        assert_eq!(parse_time("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_time("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(parse_size("2KiB"), Ok(2048));
        for wrong in ["", "5", "s", "-1s", "600y", "99999999999999999999s", "18446744073709551615h"] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
        for wrong in ["", "1", "GiB", "-1GiB", "1s"] {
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
