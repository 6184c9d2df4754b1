//! The `eraft-etcd` command. Without a subcommand it takes etcd's flags and runs a member.

mod import;
mod salvage;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

pub use self::import::{Import, ImportError};
pub(crate) use self::salvage::Salvage;
use crate::config::{self, Config, ConfigError, Initial};
use crate::server::{self, Bump, RestoreOptions, Server, StartError, StopError};
use crate::snapshot::Summary;
use eraft_node::process::secrets::without_secrets;
use eraft_node::process::shutdown::{Signals, exit_on_signals_as_init, outlive_file_limit};
use eraft_node::process::{self, allocator, logging, panics, supervisor};
use eraft_node::replica::ReplicaError;
use eraft_node::service::node::NodeError;
use eraft_storage::StorageError;

const USAGE: &str = "\
Serves etcd 3.5's v3 API on one Raft group of eraft.

Usage:
  eraft-etcd [FLAGS]                                  run a member
  eraft-etcd import --endpoints URL FILE              save the keys and leases of a running etcd in a snapshot file
  eraft-etcd snapshot restore FILE --data-dir DIR     prepare a member of a new cluster that starts from a snapshot file
  eraft-etcd snapshot status FILE                     verify a snapshot file, and print its hash, revision, keys and size
  eraft-etcd salvage --data-dir DIR                   let a member start whose state no longer matches its checksum
  eraft-etcd --version

Each flag of a member can also be set by a variable, such as ETCD_DATA_DIR for --data-dir. etcd's tuning flags are ignored with a warning.
Its other flags, including every security setting that is not listed here, refuse the start.

Flags:
";

/// The time for a leadership transfer at a shutdown, with the requests in flight.
const SHUTDOWN_MAX: Duration = Duration::from_secs(7);

#[derive(Parser)]
#[command(name = "eraft-etcd")]
struct Invocation {
    /// The output format of `snapshot status`
    #[arg(short, long, value_enum, default_value = "simple", global = true)]
    write_out: Output,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Save the keys and leases of a running etcd in a snapshot file, with their revisions
    ///
    /// Stop all writers first. Then restore the file on each new member with `eraft-etcd snapshot restore`. At the first restore,
    /// `--bump-revision 0` keeps the revision.
    Import(Import),
    /// Work with snapshot files. `etcdctl snapshot save` saves one
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Let a member start whose state no longer matches its checksum, so that its data can be saved
    ///
    /// Keys whose values are unreadable are lost, so copy the directory first. The command also removes the deleted keys that have
    /// returned under release 0.1.6 or earlier, and accepts all other records. A member of a larger cluster is repaired automatically.
    Salvage(Salvage),
}

#[derive(Subcommand)]
enum Snapshot {
    /// Prepare the data directory of a member of a new cluster that starts from a snapshot file
    ///
    /// Restore the same file on every member, then start them as a new cluster.
    Restore(Restore),
    /// Verify a snapshot file, and print its hash, revision, number of keys and size
    Status {
        /// A file from `etcdctl snapshot save` or `eraft-etcd import`
        file: PathBuf,
    },
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Output {
    Simple,
    Table,
    Fields,
    Json,
}

impl Output {
    fn of(self, summary: &Summary) -> String {
        let Summary { hash, revision, total_key: keys, total_size: size, .. } = summary;
        match self {
            Self::Simple => format!("{hash:x}, {revision}, {keys}, {size} B"),
            Self::Table => format!(
                "HASH      REVISION         TOTAL KEYS  TOTAL SIZE\n{hash:<9x} {revision:<16} {keys:<11} {size} B"
            ),
            Self::Fields => {
                format!("\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {size}")
            }
            Self::Json => serde_json::json!(summary).to_string(),
        }
    }
}

#[derive(Args)]
struct Restore {
    /// A file from `etcdctl snapshot save` or `eraft-etcd import`
    file: PathBuf,
    /// The member's new data directory [default: NAME.etcd]
    #[arg(long, value_name = "DIR", env = "ETCD_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// The member's name
    #[arg(long, default_value = "default", env = "ETCD_NAME")]
    name: String,
    /// NAME=URL of every member. Without this flag, the flags of the first start decide
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,
    /// The name of the new cluster
    #[arg(long, value_name = "TOKEN", requires = "initial_cluster")]
    initial_cluster_token: Option<String>,
    /// The member's peer URL, as in --initial-cluster
    #[arg(long, value_name = "URL")]
    initial_advertise_peer_urls: Option<String>,
    /// Raise the revision by exactly this much, or with `auto` beyond all lost writes. A number is safe only for the file's first restore
    #[arg(long, value_name = "N", default_value = "auto")]
    bump_revision: Bump,
    /// Restore a snapshot that a member saved without contact with a leader. It may lack writes that were acknowledged before it was saved
    #[arg(long)]
    allow_stale: bool,
    // etcdutl takes this flag. Here the history is always compacted.
    #[arg(long, hide = true)]
    mark_compacted: bool,
    // etcdutl takes this flag for copies of a database file. Every file here has a checksum, which is verified anyway.
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    skip_hash_check: Option<bool>,
}

type Failure = Box<dyn std::error::Error>;

pub fn main() -> ExitCode {
    panics::exit_on_panic();
    allocator::retain_large_buffers();
    outlive_file_limit();
    exit_on_signals_as_init();
    let Err(failure) = run(std::env::args_os().collect()) else { return ExitCode::SUCCESS };
    let _ = writeln!(
        std::io::stderr(),
        "eraft-etcd: {}{}",
        without_secrets(&failure.to_string()),
        advice(&failure)
    );
    let is_usage =
        failure.is::<ConfigError>() || matches!(failure.downcast_ref(), Some(StartError::Config(_)));
    ExitCode::from(if is_usage { 2 } else { 1 })
}

fn advice(failure: &Failure) -> &'static str {
    match failure.downcast_ref() {
        Some(StartError::Node(process::StartError::Node(NodeError::Replica(ReplicaError::Storage(
            StorageError::Corrupt { .. },
        ))))) => {
            "; replace this member, or if it is the only one, restore a snapshot or see `eraft-etcd salvage --help`"
        }
        _ => "",
    }
}

fn say(text: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn warn(text: &str) {
    let _ = writeln!(std::io::stderr(), "eraft-etcd: warning: {text}");
}

/// As with etcdutl, the output format may precede the subcommand.
fn has_subcommand(arguments: &[OsString]) -> bool {
    let first = arguments.get(1).and_then(|first| first.to_str()?.split('=').next());
    matches!(first, Some("import" | "salvage" | "snapshot" | "-w" | "--write-out"))
}

fn run(arguments: Vec<OsString>) -> Result<(), Failure> {
    // With one worker thread, a long write would delay signals and health checks.
    let threads = std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let result = if has_subcommand(&arguments) {
        runtime.block_on(run_command(Invocation::parse_from(arguments)))
    } else {
        runtime.block_on(serve(arguments.into_iter().skip(1).collect()))
    };
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

async fn run_command(Invocation { write_out, command }: Invocation) -> Result<(), Failure> {
    match command {
        Command::Import(import) => say(import.run().await?),
        Command::Salvage(salvage) => {
            let salvaged = salvage.run().await;
            say(salvaged
                .map_err(|error| format!("cannot salvage {}: {error}", salvage.data_dir.display()))?);
        }
        Command::Snapshot(Snapshot::Status { file }) => {
            let summary = Summary::of(&file)
                .map_err(|error| format!("cannot use the snapshot {}: {error}", file.display()))?;
            say(write_out.of(&summary));
            if summary.may_be_stale {
                warn(
                    "the snapshot may be stale, because its member had no contact with a leader; restoring it needs --allow-stale",
                );
            }
        }
        Command::Snapshot(Snapshot::Restore(restore)) => {
            let directory = restore.data_dir.unwrap_or_else(|| format!("{}.etcd", restore.name).into());
            let flags = [
                ("name", Some(restore.name.clone())),
                ("initial-cluster", restore.initial_cluster),
                ("initial-cluster-token", restore.initial_cluster_token),
                ("initial-advertise-peer-urls", restore.initial_advertise_peer_urls),
            ];
            let initial = Initial::of_restore(
                &flags.map(|(name, value)| format!("--{name}={}", value.unwrap_or_default())),
            )?;
            let member = initial.is_explicit.then_some((restore.name.as_str(), &initial));
            let options = RestoreOptions { bump: restore.bump_revision, allows_stale: restore.allow_stale };
            let keys = server::restore(&restore.file, &directory, options, member)?;
            if options.bump != Bump::Auto {
                warn(
                    "--bump-revision N gives the same revision at every restore of this file. If a cluster has been restored since \
                     the file was saved, outdated comparisons may succeed and watches may miss events; in that case, omit the flag",
                );
            }
            say(format!("restored {keys} keys into {}", directory.display()));
            let flags =
                if initial.is_explicit { "" } else { ", with --initial-cluster listing every member" };
            say(format!("Restore the same file on the other members, then start all of them{flags}."));
        }
    }
    Ok(())
}

async fn serve(arguments: Vec<OsString>) -> Result<(), Failure> {
    let text = |text: OsString| text.into_string().map_err(|text| format!("{text:?} is not valid UTF-8"));
    let arguments = arguments.into_iter().map(text).collect::<Result<Vec<_>, _>>()?;
    let has = |names: &[&str]| {
        arguments.iter().any(|it| it.starts_with('-') && names.contains(&it.trim_start_matches('-')))
    };
    if has(&["h", "help"]) {
        say(format!("{USAGE}{}", config::help().trim_end()));
        return Ok(());
    } else if has(&["version"]) {
        // Scripts parse etcd's first line.
        say(format!(
            "etcd Version: {}\neraft-etcd Version: {}",
            crate::ETCD_VERSION,
            env!("CARGO_PKG_VERSION")
        ));
        return Ok(());
    }
    let variables = std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD_"));
    let variables =
        variables.map(|(name, value)| Ok((text(name)?, text(value)?))).collect::<Result<Vec<_>, String>>()?;
    let config = Config::parse(&arguments, &variables)?;
    logging::start(config.log_level, config.log_format)?;
    let _ = rlimit::increase_nofile_limit(u64::MAX);
    let mut signals = Signals::catch()?;
    let server = signals.end_before(Server::start(config)).await?;
    let ready = server.ready();
    tokio::spawn(async move {
        ready.await;
        supervisor::is_up("ready to serve client requests");
    });
    let signal = async move {
        signals.next().await;
        supervisor::stops();
        signals.end_if_late(SHUTDOWN_MAX);
    };
    match server.run_until(signal).await {
        // As with etcd, a service manager does not restart a removed member.
        Err(removed @ StopError::Removed) => tracing::warn!(target: "eraft::etcd", "{removed}"),
        result => result?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_format_may_precede_or_follow_the_subcommand() {
        for line in [
            "etcd -w json snapshot status f",
            "etcd --write-out=json snapshot status f",
            "etcd snapshot status f -w json",
        ] {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert!(has_subcommand(&arguments), "{line}");
            assert!(
                matches!(Invocation::try_parse_from(arguments).unwrap().write_out, Output::Json),
                "{line}"
            );
        }
    }
}
