//! The `eraft` command line. A program that calls [`main`] behaves like the `eraft` binary. The feature `mutants` adds entry points for
//! eraft's own tests, which any release may change.
//!
//! Scripts may rely on the exit codes, on the fields of JSON output, on one line on standard error for a
//! failure, and on `ERAFT_<FLAG>` in the environment for every flag.

mod cluster;
mod common;
mod keys;
#[cfg(test)]
mod manual_tests;
mod node;
mod offline;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::error::ErrorKind;
use clap::{ArgAction, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

#[cfg(feature = "mutants")]
pub use common::embedded::{Ended, run_embedded};
use common::failure::{Code, Failure};
use common::output::{Format, Output};
use eraft_node::process::logging::{self, LogFormat};
use eraft_node::process::panics;
use eraft_node::process::shutdown::{exit_on_signals_as_init, outlive_file_limit};
#[cfg(feature = "mutants")]
pub use node::planted::main_with_mutants;

const EXAMPLES: &str = "Examples:
  eraft up                                      start a sharded cluster on this machine
  eraft put greeting hello && eraft get greeting
  eraft status --endpoints db1:5001             use another cluster; the address of any node is enough

Without an address, reads and single-key writes use the cluster of `eraft up` at 127.0.0.1:5001. Backups, bulk
writes and changes to a cluster always need --endpoints.
Flags can also be set with the environment variable ERAFT_<FLAG>, except those that accept data loss, such as --force.
Exit codes: 0 success, 1 refused or not found, 2 usage error, 3 unavailable (the request was not executed), 4
outcome unknown (the request may have been executed), 5 unhealthy, 70 internal error.";

/// The help heading of the global flags.
const COMMON: &str = "Global options";

/// A strongly consistent key-value store.
#[derive(Debug, Parser)]
#[command(name = "eraft", version = env!("BUILD_VERSION"), after_help = EXAMPLES, arg_required_else_help = true)]
struct Cli {
    /// Output format [default: table on a terminal, otherwise plain].
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", help_heading = COMMON)]
    output: Option<Format>,
    /// Log level: error, warn, info, debug, trace or off. Components can have their own levels, as in info,raft=debug
    /// [default: info, or error for commands other than serve and gateway].
    #[arg(long, global = true, value_name = "LEVEL", help_heading = COMMON)]
    log_level: Option<String>,
    /// Log line format.
    #[arg(long, global = true, value_enum, value_name = "FORMAT", default_value = "text", help_heading = COMMON)]
    log_format: LogFormat,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one command")]
enum Command {
    /// Run one node of a cluster.
    #[command(subcommand)]
    Serve(node::serve::Serve),
    /// Serve the HTTP and gRPC APIs from a stateless process in front of a cluster.
    Gateway(node::gateway::GatewayArgs),
    /// Start a local cluster; Ctrl-C shuts it down gracefully.
    #[command(after_help = "Examples:
  eraft up                               three controllers and two groups of three nodes
  eraft up --groups 3 --shards 64 --data /tmp/three --port-base 7001
  eraft up --single                      one group and no controllers
  eraft up --nodes 5                     five nodes per group; resizes an existing cluster
  eraft up --admin-port-base 9001        serve /metrics and a status page on each node

Data is kept in --data and reused on the next start. New groups join the cluster automatically.
Node logs are in the same directory: ctrler/n1.log, g100/n1.log, and so on.
If a node exits, it is reported but not restarted, and the cluster continues without it.
Exit codes: 0 stopped by a signal, 2 --data contains a group that these flags would not start, 3 --data or a port is
in use, or the cluster did not become ready in time, 5 all nodes exited.")]
    Up(node::up::Up),
    #[command(flatten)]
    Placement(cluster::placement::PlacementCommand),
    /// Show the role, term, replication progress and size of every node.
    #[command(after_help = "Examples:
  eraft status
  eraft status --endpoints db1:5001
  eraft status --list-shards
  eraft status -o json | jq '.nodes[] | select(.online | not)'

LAG is the number of committed entries that the node has not applied yet.
SHARDS lists the shards that the node serves, followed by migrating shards and their states. Pulling: being copied
to this group. Leaving: still served here while the new owner copies it. BePulling: frozen until the new owner has
the rest. GCing and Deleting: the old copy is being removed.
Exit code 3 if no node responds.")]
    Status(cluster::status::StatusArgs),
    /// Diagnose problems in a cluster and suggest fixes.
    #[command(after_help = "Examples:
  eraft inspect
  eraft inspect -o json | jq -r '.findings[] | select(.severity != \"advice\") | .what'

Each finding has a severity. critical: data is unavailable or at risk. warning: the cluster is serving, but may stop
soon or after one more failure. advice: a possible improvement.
Exit codes: 0 healthy (possibly with advice), 1 operator action is needed, 3 no node responds.")]
    Inspect(cluster::inspect::Inspect),
    /// Serve a live web dashboard for the cluster.
    #[command(after_help = "Examples:
  eraft dashboard                        at http://127.0.0.1:8080/
  eraft dashboard --allow-changes        also allow shard moves, leader transfers and drains
  ssh -L 8080:127.0.0.1:8080 db1         access it from another machine

The dashboard shows the findings of `eraft inspect`, the nodes, the shards, the load and recent shard configs.
Press Ctrl-C to stop it. Exit code 3 if it cannot listen on the address.")]
    Dashboard(cluster::dashboard::Dashboard),
    /// Verify, dump or recover the data directory of a stopped node.
    #[command(subcommand)]
    Data(offline::stopped::Data),
    /// Check configuration files, and show or change node settings.
    #[command(subcommand)]
    Config(node::config::Config),
    /// Show or change the log levels of running nodes.
    #[command(subcommand)]
    Log(cluster::log::Log),
    /// Profile the CPU and memory use of a running node.
    #[command(after_help = "Examples:
  eraft profile 10.0.0.2:5001
  eraft profile 10.0.0.2:5001 --seconds 30 --file cpu.pb.gz && go tool pprof -http : cpu.pb.gz

Prints the functions with the highest self CPU time. --file saves the full call graph in pprof format, for `go tool
pprof` or https://speedscope.app. A node runs one profile at a time, for at most 60 seconds.
Exit codes: 1 the node refused the request, 3 the node does not respond.")]
    Profile(cluster::profile::Profile),
    /// Generate a CA and certificates for testing TLS.
    #[command(subcommand)]
    Cert(cluster::cert::Cert),
    /// Manage the members and the leadership of a Raft group.
    #[command(subcommand)]
    Member(cluster::member::Member),
    /// Finish an upgrade that the nodes hold because of --hold-upgrade.
    #[command(subcommand)]
    Upgrade(cluster::upgrade::Upgrade),
    /// Check that all replicas of each group hold the same data.
    #[command(after_help = "Examples:
  eraft compare
  eraft compare -o json | jq '.nodes[] | select(.result != \"same\")'

Each node hashes its entire state at the same log index while it continues to serve. A replica that differs from the
majority is repaired automatically from a snapshot.
Exit codes: 1 refused, 3 there is no leader or a node did not respond, 5 a replica differs or is corrupt.")]
    Compare(cluster::compare::Compare),
    /// Print the value of a key.
    #[command(after_help = "Examples:
  eraft get greeting
  eraft get greeting --endpoints db1:5001
  eraft get picture > picture.png        write the raw value, with no added newline
  eraft get --hex flags
  eraft get greeting -o json             {\"key\":\"greeting\",\"found\":true,\"value\":\"hello\"}
  eraft get greeting --show-version      print the version, a tab and the value

Exit code 1 if the key does not exist. An empty value prints nothing and exits with code 0.")]
    Get(keys::single::Get),
    /// Set a key.
    #[command(after_help = "Examples:
  eraft put greeting hello
  eraft put greeting hello --endpoints db1:5001
  eraft put picture --file picture.png
  date | eraft put now -
  eraft put --hex flags ff00
  eraft put session/7 alice --ttl 30m    delete the key after 30 minutes
  eraft put greeting hi --if-version $V  only if the key has not been written since `eraft get --show-version`

A put without --ttl or --lease makes the key permanent. Exit code 1 if the key does not have the version in
--if-version, or if the lease has ended.")]
    Put(keys::single::PutWith),
    /// Append to the value of a key, creating the key if it does not exist.
    #[command(after_help = "Examples:
  eraft append log 'one more line'
  eraft append log --file more.txt")]
    Append(keys::single::Put),
    /// Delete a key; exit code 1 if it does not exist.
    #[command(after_help = "Examples:
  eraft delete greeting
  eraft delete greeting --if-version $V  only if the key has not been written since `eraft get --show-version`

To delete many keys, use `eraft delete-prefix`.")]
    Delete(keys::single::Delete),
    /// Delete all keys with a prefix, in batches.
    #[command(after_help = "Examples:
  eraft delete-prefix tmp/ --dry-run     count the keys
  eraft delete-prefix tmp/

The deletion is not atomic, and a key that is written meanwhile may or may not be deleted. After an error or an
interruption, run the command again. The exit code is 0 also if no key has the prefix. The nodes write the deletion
to their audit log. To take it back, see `eraft backup restore --help`.")]
    DeletePrefix(keys::delete_prefix::DeletePrefix),
    /// Compare and swap: set a key only if it has the expected value; exit code 1 otherwise.
    #[command(
        override_usage = "eraft cas [OPTIONS] <KEY> <OLD> <NEW>\n       \
                          eraft cas [OPTIONS] --absent <KEY> <NEW>",
        after_help = "Examples:
  eraft cas counter 1 2
  eraft cas lock --absent me             only if the key does not exist
  eraft cas page OLD --file new.html"
    )]
    Cas(keys::single::Cas),
    /// Execute a transaction: compare keys, and then read and write keys atomically.
    #[command(
        override_usage = "eraft txn [OPTIONS] <OPERATION>...\n       \
                          eraft txn [OPTIONS] if <COMPARISON>... [then <OPERATION>...] [else <OPERATION>...]",
        after_help = "Examples:
  eraft txn put alice 100 put bob 0
  eraft txn if value alice 100 and value bob 0 then put alice 90 put bob 10 else get alice get bob
  eraft txn if missing job/7 then put job/7 running ttl 1m
  eraft txn append log x append copy x --idempotency-key $(uuidgen)

Comparisons, all of which must hold:
  exists KEY, missing KEY
  value KEY VALUE
  version KEY VERSION                    see `eraft get --show-version`; a missing key has the version 0
  created KEY VERSION                    the version that created the key, such as the token of `eraft lock`
Operations:
  get KEY, delete KEY, append KEY VALUE
  put KEY VALUE [ttl TIME | keep-ttl | lease ID]

The word `and` is optional. A transaction may use up to 64 keys of any shards.
Each executed operation prints a line with its name, the key, the key's version and, for a get, the value. Tabs
separate the columns. The version is 0 if a get or delete found no key.
Exit code 1 if a comparison does not hold."
    )]
    Txn(keys::txn::Txn),
    /// Grant, renew and revoke leases, which delete their keys unless they are kept alive.
    #[command(subcommand)]
    Lease(keys::lease::Lease),
    /// Run a command while holding a distributed lock.
    #[command(after_help = "Examples:
  eraft lock migration -- ./migrate.sh
  eraft lock nightly --no-wait -- make report       skip the job if it runs on another machine
  eraft lock leader --value db1:8080 -- ./server    leader election; `eraft get leader` names the leader
  eraft lock job -- sh -c 'eraft txn if created job $ERAFT_LOCK_TOKEN then put result 42'

The command gets the fencing token in ERAFT_LOCK_TOKEN, and the ID of the lock's lease in ERAFT_LOCK_LEASE. The token
is higher than that of every earlier holder. A paused machine can lose the lock without noticing in time, so make
writes conditional on the token.
The command does not inherit ERAFT_TTL.
The lock is held until all processes that the command starts have ended, including daemons (on Linux). SIGTERM, SIGINT
and SIGHUP reach each of them, also from a terminal. Ctrl-Z stops the renewals, but not the processes in other process
groups. If the lock is lost or `eraft lock` is killed, they get SIGTERM, and SIGKILL after a twentieth of --ttl.
Once it has found the lock held, `eraft lock` keeps waiting through any outage.
Waiters are served in the order of their arrival. One that gets SIGKILL can delay the others by up to its --ttl.
Exit codes: that of the command, or 128 plus the number of the signal that ended it; 1 the lock was not free in time,
3 the cluster is unavailable and the command was not run, 4 the lock was lost, 126 or 127 the command cannot be run.")]
    Lock(keys::lock::Lock),
    /// Print every write to the keys with a prefix, until Ctrl-C.
    #[command(after_help = "Examples:
  eraft watch --prefix services/
  eraft watch --prefix services/ -o json            one JSON object for each event and each cursor
  eraft watch --prefix services/ --cursor $CURSOR   continue an earlier watch without missing a write

Each line is put or delete, the key, the version and, for a put, the value. Tabs separate the columns, and control
characters are escaped. Writes to one key are in order. The watch continues across failovers and outages.
The cluster keeps the latest events of a prefix until nobody has watched it for a week.
Exit codes: 0 stopped by a signal, 1 the events after the cursor are gone, 3 the watch could not start.")]
    Watch(keys::watch::Watch),
    /// List keys and values.
    #[command(after_help = "Examples:
  eraft scan --prefix user: --limit 100
  eraft scan --hex                       for binary keys and values
  eraft scan -o json | jq -r .key        one JSON object per line
  eraft scan --keys-only --versions      KEY, a tab and VERSION

Each line is KEY, a tab and VALUE, with control characters escaped. Keys are read in pages while writes continue.
Each page is consistent per shard, but the whole result is not a point-in-time snapshot.")]
    Scan(keys::scan::Scan),
    /// Print keys and values as JSON Lines.
    #[command(after_help = "Examples:
  eraft export > all.jsonl
  eraft export --prefix user: | gzip > users.jsonl.gz

Each line looks like {\"key\":\"greeting\",\"value\":\"hello\"}. Data that is not valid UTF-8 is written as
{\"base64\":\"/wA=\"}. Keys are read shard by shard, in pages, while writes continue. For a point-in-time copy of
each group, use `eraft backup save`.")]
    Export(keys::export::Export),
    /// Import keys from the output of `eraft export`, `eraft data dump`, etcdctl or Redis dump tools.
    #[command(after_help = "Examples:
  eraft import all.jsonl --endpoints db1:5001
  eraft import all.jsonl --dry-run       report all errors and write nothing
  etcdctl get --prefix '' -w json | eraft import - --from etcd --skip-leased
  redis-dump -d 0 | eraft import - --from redis --strings-only --restart-ttl
  eraft data dump /var/lib/eraft/n1 -o json | eraft import - --missing-only --skip-leased
  rdb --command json --escape raw --db 0 dump.rdb | eraft import - --from rdbtools --escape raw --drop-ttl

Existing keys are overwritten, unless --missing-only is given; the keys of `eraft data dump` need it or --into-existing
if the cluster has keys. Keys keep their deadlines, expired keys are skipped, and a key with an unknown deadline is an
error. Errors are reported with their line number. After an error, it is safe to import the same file again.")]
    Import(keys::import::Import),
    /// Back up all keys to files, or restore a backup into a new cluster.
    #[command(subcommand)]
    Backup(keys::backup::Backup),
    /// Measure throughput and latency.
    #[command(after_help = "Examples:
  eraft bench --clients 50 --seconds 10 --endpoints db1:5001
  eraft bench --mix get=90,put=10 --zipf 0.99 --keys 100000 --value-bytes 1KiB
  eraft bench --clients 5 --keys 5 --history run.jsonl && eraft-check run.jsonl

Ctrl-C stops the benchmark early and prints the results so far. Exit code 3 or 4 if no operation succeeded.")]
    Bench(keys::bench::Bench),
    /// Print a shell completion script.
    #[command(after_help = "Examples:
  eraft completion bash > /etc/bash_completion.d/eraft
  eraft completion zsh > ~/.zfunc/_eraft
  eraft completion fish > ~/.config/fish/completions/eraft.fish")]
    Completion {
        /// The shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Generate a man page for each command.
    #[command(after_help = "Examples:
  eraft man /usr/local/share/man/man1 && man eraft-put")]
    Man {
        /// Output directory; created if it does not exist.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

/// How long a stopping server waits for its stores to close. Other commands do not wait. The limit is needed because a
/// DNS lookup cannot be cancelled and would block the exit until the resolver answers.
const STOP_MAX: Duration = Duration::from_secs(5);

/// The minimum number of worker threads: verifying a store occupies one, and another handles signals.
const THREADS_MIN: usize = 2;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    if let Some(code) = keys::lock::run_helper() {
        return ExitCode::from(code);
    }
    panics::exit_on_panic();
    eraft_node::process::allocator::retain_large_buffers();
    outlive_file_limit();
    exit_on_signals_as_init();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

fn run() -> Result<(), Failure> {
    let Some(cli) = parse()? else { return Ok(()) };
    let is_server = matches!(cli.command, Command::Serve(_) | Command::Gateway(_));
    let level = cli.log_level.as_deref().unwrap_or(if is_server { "info" } else { "error" });
    if let Some(meant) = node::config::meant_level(level) {
        return Err(Failure::usage(format!("--log-level {level}: did you mean {meant}?")));
    }
    let file = if let Command::Serve(serve) = &cli.command { serve.log_file()? } else { None };
    logging::start_to(file, level, cli.log_format)
        .map_err(|reason| Failure::usage(format!("--log-level {level}: {reason}")))?;
    let output = Output::new(cli.output, std::io::stdout().is_terminal());
    // Each connection is an open file, so raise the limit as far as the system allows.
    let _ = rlimit::increase_nofile_limit(u64::MAX);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if std::thread::available_parallelism().is_ok_and(|processors| processors.get() == 1) {
        runtime.worker_threads(THREADS_MIN);
    }
    if let Command::Serve(serve) = &cli.command
        && let Some(threads) = serve.threads()
    {
        runtime.worker_threads(threads.max(THREADS_MIN));
    }
    let runtime = runtime.enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::new(Code::Internal, format!("cannot start the async runtime: {error}")))?;
    let ended = runtime.block_on(execute(cli.command, output));
    runtime.shutdown_timeout(if is_server { STOP_MAX } else { Duration::ZERO });
    eraft_node::process::telemetry::finish();
    if let Some(file) = logging::log_file() {
        file.finish();
    }
    ended
}

async fn execute(command: Command, output: Output) -> Result<(), Failure> {
    match command {
        Command::Serve(node::serve::Serve::Kv(serve)) => serve.run(output).await,
        Command::Serve(node::serve::Serve::Ctrler(serve)) => serve.run(output).await,
        Command::Serve(node::serve::Serve::Shard(serve)) => serve.run(output).await,
        Command::Gateway(gateway) => gateway.run(output).await,
        Command::Up(up) => up.run(output).await,
        Command::Placement(placement) => placement.run(output).await,
        Command::Status(status) => status.run(output).await,
        Command::Inspect(inspect) => inspect.run(output).await,
        Command::Dashboard(dashboard) => dashboard.run(output).await,
        Command::Data(data) => data.run(output).await,
        Command::Config(config) => config.run(with_environment(Cli::command()), output).await,
        Command::Log(log) => log.run(output).await,
        Command::Cert(cert) => cert.run(output),
        Command::Member(member) => member.run(output).await,
        Command::Upgrade(upgrade) => upgrade.run(output).await,
        Command::Compare(compare) => compare.run(output).await,
        Command::Get(get) => get.run(output).await,
        Command::Put(put) => put.run(output).await,
        Command::Append(append) => append.append(output).await,
        Command::Delete(delete) => delete.run(output).await,
        Command::DeletePrefix(delete) => delete.run(output).await,
        Command::Cas(cas) => cas.run(output).await,
        Command::Txn(txn) => txn.run(output).await,
        Command::Lease(lease) => lease.run(output).await,
        Command::Lock(lock) => lock.run().await,
        Command::Watch(watch) => watch.run(output).await,
        Command::Scan(scan) => scan.run(output).await,
        Command::Export(export) => export.run(output).await,
        Command::Import(import) => import.run(output).await,
        Command::Backup(backup) => backup.run(output).await,
        Command::Bench(bench) => bench.run(output).await,
        Command::Profile(profile) => profile.run(output).await,
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "eraft", &mut script);
            output.bytes(&script)
        }
        Command::Man { directory } => common::manual::write_pages(described(Cli::command()), &directory)
            .map_err(|error| Failure::from_io(format!("writing to {}", directory.display()), &error)),
    }
}

/// The arguments of the running command.
fn arguments() -> Vec<OsString> {
    #[cfg(feature = "mutants")]
    if let Some(arguments) = common::embedded::arguments() {
        return arguments;
    }
    std::env::args_os().collect()
}

/// Parses the command line. Returns `None` if it asked for help or the version, which is then printed.
fn parse() -> Result<Option<Cli>, Failure> {
    let command = node::config::with_file(described(Cli::command()))?;
    let parsed = command
        .clone()
        .try_get_matches()
        .or_else(|error| with_dashes(command, error))
        .and_then(|matches| Cli::from_arg_matches(&matches));
    match parsed {
        Ok(cli) => Ok(Some(cli)),
        Err(error) => match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
                // A closed pipe is not an error.
                let _ = error.print();
                Ok(None)
            }
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                let _ = error.print();
                Err(Failure::usage(""))
            }
            _ => Err(Failure::from_clap(&error)),
        },
    }
}

/// The positional arguments that hold a user's own bytes.
const DATA: [&str; 3] = ["key", "value", "values"];

/// Parses a command line that failed with `error` once more, and lets keys and values begin with a dash: `eraft put key
/// -param`. Only one of them may, so that a misspelt flag is never stored. Two have to follow `--`, as the error says.
fn with_dashes(command: clap::Command, error: clap::Error) -> Result<clap::ArgMatches, clap::Error> {
    fn let_in(command: clap::Command) -> clap::Command {
        let is_data = |arg: &clap::Arg| arg.is_positional() && DATA.contains(&arg.get_id().as_str());
        command
            .mut_args(|arg| if is_data(&arg) { arg.allow_hyphen_values(true) } else { arg })
            .mut_subcommands(let_in)
    }
    if error.kind() != ErrorKind::UnknownArgument {
        return Err(error);
    }
    let Ok(matches) = let_in(command).try_get_matches() else { return Err(error) };
    let given = matches.subcommand().map(|(_, given)| given);
    let mut data = DATA.iter().filter_map(|id| given?.try_get_raw(id).ok()?).flatten();
    if data.any(|text| text.as_encoded_bytes().starts_with(b"--")) { Err(error) } else { Ok(matches) }
}

/// Returns `command` as help and manual describe it.
fn described(command: clap::Command) -> clap::Command {
    common::manual::with_whole_sentences(with_environment(command))
}

/// The flags that accept a loss of data. They count only on the command line, because a variable or a config file would also apply to
/// later commands.
const LOSS_FLAGS: [&str; 4] = ["force", "data-lost", "discard-restored-writes", "ignore-silent-groups"];

/// Lets every long flag of `command` and its subcommands, except the [`LOSS_FLAGS`], come from `ERAFT_<FLAG>`.
fn with_environment(command: clap::Command) -> clap::Command {
    let names: Vec<String> = command.get_subcommands().map(|sub| sub.get_name().to_owned()).collect();
    let command = command.mut_args(with_variable);
    names.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_environment))
}

/// Lets a long flag come from `ERAFT_<FLAG>`.
fn with_variable(arg: clap::Arg) -> clap::Arg {
    let Some(long) = arg.get_long().map(str::to_owned) else { return arg };
    if matches!(arg.get_action(), ArgAction::Help | ArgAction::Version) || LOSS_FLAGS.contains(&long.as_str())
    {
        return arg;
    }
    let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
    let arg = arg.env(format!("ERAFT_{}", long.replace('-', "_").to_uppercase())).hide_env_values(true);
    if is_switch { arg.value_parser(BoolishValueParser::new()) } else { arg }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(command: &clap::Command) {
        for arg in command.get_arguments().filter(|arg| arg.get_long().is_some()) {
            let long = arg.get_long().unwrap();
            let variable = arg.get_env().map(|name| name.to_string_lossy().into_owned());
            if LOSS_FLAGS.contains(&long) {
                assert_eq!(variable, None, "{} --{long}", command.get_name());
            } else if !["help", "version"].contains(&long) {
                let expected = format!("ERAFT_{}", long.to_uppercase().replace('-', "_"));
                assert_eq!(variable.as_deref(), Some(&expected[..]), "{} --{long}", command.get_name());
            }
        }
        let is_leaf = command.get_subcommands().next().is_none();
        let helped = command.get_after_help().is_some_and(|help| help.to_string().contains("Examples:"));
        assert!(!is_leaf || helped, "{} has no examples", command.get_name());
        command.get_subcommands().for_each(check);
    }

    #[test]
    fn every_flag_has_its_variable_and_every_command_its_examples() {
        let command = with_environment(Cli::command());
        command.clone().debug_assert();
        check(&command);
    }
}
