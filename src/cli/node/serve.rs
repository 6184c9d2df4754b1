//! `serve`: runs one node of a cluster.

mod check;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::cli::cluster::dashboard::of_node;
use crate::cli::common::client::signals;
use crate::cli::common::failure::{Code, Failure, from_node};
use crate::cli::common::output::Output;
use crate::cli::common::tls::{NodeTlsArgs, exposed};
use crate::cli::common::values::{Cluster, byte_count, duration, group_id, positive_ms, range_ms};
use crate::cli::node::config::check_no_node_is_hidden;
use crate::cli::node::listening::{is_elsewhere_too, listen_address, out_of_reach};
use crate::cli::node::live::Live;
use crate::cli::node::planted::planted;
use crate::cli::node::resources::{LogArgs, ResourceArgs};
use crate::cli::node::seat::Seat;
use eraft_base::types::{GroupId, NodeId};
use eraft_env::names::written;
use eraft_machine::ctrler::{CtrlerLimits, CtrlerMachine};
use eraft_machine::kv::{KvLimits, KvMachine};
use eraft_machine::shardkv::ShardMachine;
use eraft_node::process::logging::{LogFile, log_file, name_node};
use eraft_node::process::panics::exit_now;
use eraft_node::process::shutdown::Hangups;
use eraft_node::process::{LocateExt as _, NodeBuilderExt as _};
use eraft_node::process::{NodeBuilder, NodeParts, RunError, StartError, admin, drain_of, supervisor};
use eraft_node::replica::{Options, Service};
use eraft_node::service::Served;
use eraft_node::service::node::{Asked, NodeError};
use eraft_node::service::shardkv::{self, GroupOptions, LiveMigration, MigrationOptions};
pub(crate) use eraft_ops::DEFAULT_CLUSTER_ID;

/// The data directory if the user gives none.
pub(crate) const DEFAULT_DB: &str = "eraft-data";

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Serve {
    /// Run a node of an unsharded cluster, in which one Raft group stores all keys.
    #[command(after_help = "Examples:
  eraft serve kv --id 1 --cluster 127.0.0.1:5001
  eraft serve kv --id 1 --cluster 10.0.0.1:5001,10.0.0.2:5001,10.0.0.3:5001 --db /var/lib/eraft \\
    --tls-ca ca.crt --tls-cert n1.crt --tls-key n1.key
  eraft serve kv --id 1 --cluster db1:5001,db2:5001,db3:5001 --listen 0.0.0.0:5001 --insecure

A node that listens beyond loopback needs mutual TLS (see `eraft cert`), --allow-anonymous or --insecure.
When ready, the node prints one line to standard output: n1 listens on 127.0.0.1:5001 …
SIGTERM or SIGINT shuts it down gracefully (exit code 0). A second signal stops it immediately (exit code 1).
Exit codes: 2 the flags are invalid or do not match the data directory, 3 the address is in use, 5 the data
directory is corrupt or not writable, 70 internal error.")]
    Kv(ServeKv),
    /// Run a controller node. The controllers assign shards to groups.
    #[command(after_help = "Examples:
  eraft serve ctrler --id 1 --cluster 10.0.0.1:5001,10.0.0.2:5001,10.0.0.3:5001 --db /var/lib/eraft \\
    --tls-ca ca.crt --tls-cert ctrler-n1.crt --tls-key ctrler-n1.key

When ready, the node prints one line to standard output: n1 listens on 10.0.0.1:5001 …
SIGTERM or SIGINT shuts it down gracefully (exit code 0). A second signal stops it immediately (exit code 1).
Exit codes are the same as for `eraft serve kv`.")]
    Ctrler(ServeCtrler),
    /// Run a node of a shard group, which stores the shards assigned to it.
    #[command(after_help = "Examples:
  eraft serve shard --id 1 --gid 100 --cluster 10.0.0.4:6001,10.0.0.5:6001,10.0.0.6:6001 \\
    --ctrlers 10.0.0.1:5001,10.0.0.2:5001,10.0.0.3:5001 --db /var/lib/eraft \\
    --tls-ca ca.crt --tls-cert g100-n1.crt --tls-key g100-n1.key

A group has no shards until it is added with `eraft join`.
When ready, the node prints one line to standard output: n1 listens on 10.0.0.4:6001 …
SIGTERM or SIGINT shuts it down gracefully (exit code 0). A second signal stops it immediately (exit code 1).
Exit codes are the same as for `eraft serve kv`.")]
    Shard(ServeShard),
}

impl Serve {
    fn node(&self) -> &NodeArgs {
        match self {
            Self::Kv(serve) => &serve.node,
            Self::Ctrler(serve) => &serve.node,
            Self::Shard(serve) => &serve.node,
        }
    }

    /// The number of worker threads; `None` means one per CPU.
    pub(crate) fn threads(&self) -> Option<usize> {
        self.node().resources.threads()
    }

    /// Opens the file that the node logs to, if that is not standard error.
    pub(crate) fn log_file(&self) -> Result<Option<LogFile>, Failure> {
        self.node().log.open()
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ServeKv {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ServeShard {
    /// Shard group ID (1 or higher); must be the same on all nodes of the group.
    #[arg(long, value_name = "G", value_parser = group_id)]
    gid: GroupId,
    /// Controller addresses in node ID order.
    #[arg(long, value_name = "X,Y,Z")]
    ctrlers: Cluster,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    limits: LimitArgs,
    /// Rate limit for incoming shard migrations, in bytes per second across all shards [default: 64MiB].
    #[arg(long, value_name = "BYTES", value_parser = byte_count)]
    pull_bytes_per_second_max: Option<usize>,
    /// Share of the time, from 1 to 100, in which a shard migration copies or deletes data while clients are being served.
    /// By default, a migration pauses only after steps that took more than 50 ms.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    migration_duty_percent: Option<u32>,
    /// Disable live migration. A shard that this group sends or receives is then unavailable for its whole copy, and the
    /// copy is not paced.
    #[arg(long, default_value_t = false)]
    no_live_migration: bool,
    /// Interval for polling the controllers for a new shard config. The group is also notified immediately by any
    /// controller that has one [default: 2s].
    #[arg(long, value_name = "TIME", value_parser = positive_ms)]
    config_poll: Option<u64>,
    /// Interval between checks for shards to migrate or delete: LOW if the group has written anything since the last
    /// check, otherwise HIGH [default: 50ms..1s].
    #[arg(long, value_name = "LOW..HIGH", value_parser = range_ms)]
    shard_poll: Option<(u64, u64)>,
    /// Declare this group's data permanently lost. Its shards restart from whatever copies other groups still hold. Pass
    /// this on the command line of all nodes of the group, and remove it once `eraft status` shows no shard in Pulling or BePulling.
    #[arg(long, default_value_t = false)]
    data_lost: bool,
}

/// The limits for clients.
#[derive(Clone, Debug, clap::Args)]
struct LimitArgs {
    /// Maximum size of a value. The leader's setting applies to the whole group [default: 1MiB, at most 8MiB].
    #[arg(long, value_name = "BYTES", value_parser = byte_count)]
    value_bytes_max: Option<usize>,
}

impl LimitArgs {
    fn limits(&self) -> KvLimits {
        let mut limits = KvLimits::default();
        limits.value_bytes_max = self.value_bytes_max.unwrap_or(limits.value_bytes_max);
        limits
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ServeCtrler {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    limits: crate::cli::node::api::ForwardedLimits,
}

/// The flags that every node has.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    seat: Seat,
    /// Address to bind instead of this node's address in --cluster. Use it behind NAT, in a container, or if the host
    /// name resolves to 127.0.1.1 locally. 0.0.0.0:PORT binds all IPv4 addresses and [::]:PORT all addresses.
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    /// Cluster name. Peers and data directories with a different name are rejected.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_CLUSTER_ID)]
    cluster_id: String,
    /// Base data directory, which several nodes can share. Data is stored in DIR/n<ID> (kv), DIR/ctrler/n<ID> (ctrler)
    /// or DIR/g<GID>/n<ID> (shard).
    #[allow(rustdoc::invalid_html_tags, reason = "this is the help text")]
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DB)]
    db: PathBuf,
    /// HTTP address for /metrics, /livez and /readyz. These endpoints are read-only and expose no keys or values.
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    admin: Option<SocketAddr>,
    /// Maximum time that a leader waits to transfer leadership during shutdown. 0s skips the transfer.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    #[allow(dead_code, reason = "it may change while the node runs, so it is taken from `Live`")]
    drain: Duration,
    /// Hold the upgrade to this release, so that each node can return to the previous one. The node stores the hold, and only
    /// `eraft upgrade finish` ends it.
    #[arg(long, default_value_t = false)]
    hold_upgrade: bool,
    /// Let `eraft` commands that were given no address write to this node, if it listens on their default address. `eraft up`
    /// sets this.
    #[arg(long, default_value_t = false)]
    #[allow(dead_code, reason = "commands read it from the node's settings")]
    default_cluster: bool,
    /// Configuration file. Flags and environment variables take precedence over it. `eraft config example` prints a
    /// template.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Per-client rate limit, in requests per second. Excess requests are rejected as overloaded and the client
    /// retries. Clients are identified by certificate, or else by IP address. Unlimited by default.
    #[arg(long, value_name = "N")]
    client_requests_max: Option<NonZeroU32>,
    #[command(flatten)]
    api: crate::cli::node::api::ApiArgs,
    #[command(flatten)]
    tls: NodeTlsArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    resources: ResourceArgs,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    guards: crate::cli::node::guards::Guards,
}

/// Timings and bounds. The defaults are the library's.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Tuning {
    /// Interval between leader heartbeats [default: 50ms].
    #[arg(long, value_name = "TIME", value_parser = positive_ms)]
    heartbeat: Option<u64>,
    /// Election timeout range. A follower starts an election if it has not heard from a leader for a random time in
    /// this range [default: 300ms..600ms].
    #[arg(long, value_name = "LOW..HIGH", value_parser = range_ms)]
    election_timeout: Option<(u64, u64)>,
    /// Maximum delay before applied entries are flushed to the state store [default: 200ms].
    #[arg(long, value_name = "TIME", value_parser = positive_ms)]
    apply_flush: Option<u64>,
    /// Raft log size that triggers compaction [default: 64MiB].
    #[arg(long, value_name = "BYTES", value_parser = byte_count)]
    log_bytes_max: Option<usize>,
}

impl Tuning {
    fn apply(&self, options: &mut Options) {
        let Options { heartbeat_ms, election_timeout_ms, apply_flush_ms, log_bytes_max, .. } = options;
        *heartbeat_ms = self.heartbeat.unwrap_or(*heartbeat_ms);
        *election_timeout_ms = self.election_timeout.unwrap_or(*election_timeout_ms);
        *apply_flush_ms = self.apply_flush.unwrap_or(*apply_flush_ms);
        *log_bytes_max = self.log_bytes_max.unwrap_or(*log_bytes_max);
    }
}

impl ServeKv {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let machine = KvMachine::new(self.limits.limits(), planted(self.node.seat.id())?);
        let machine = machine.map_err(|error| Failure::usage(error.to_string()))?;
        self.node.run(Service::Kv, output, |parts| parts.serve(machine)).await
    }
}

impl ServeShard {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let ctrlers = self.ctrlers.nodes();
        self.limits.check()?;
        let limits = self.limits.limits();
        let mut migration = MigrationOptions::default();
        if let Some(bytes) = self.pull_bytes_per_second_max {
            migration.pull_bytes_per_second_max = bytes as u64;
        }
        migration.config_poll_ms = self.config_poll.unwrap_or(migration.config_poll_ms);
        migration.look_ms = self.shard_poll.unwrap_or(migration.look_ms);
        migration.check().map_err(Failure::usage)?;
        let data_lost = self.data_lost;
        let live_migration = match (self.no_live_migration, self.migration_duty_percent) {
            (false, None) => LiveMigration::default(),
            (is_disabled, duty_percent) => LiveMigration::new(!is_disabled, duty_percent.unwrap_or(100)),
        };
        let live_migration = live_migration.into();
        let serve_group = move |parts: NodeParts<ShardMachine>| {
            let NodeParts { options: node, asked, volume, surroundings, observer, ready, shutdown } = parts;
            let options = GroupOptions { node, limits, ctrlers, migration };
            let asked = Asked { data_lost, live_migration, ..asked };
            shardkv::serve_at(asked, options, volume, surroundings, observer, Some(ready), shutdown)
        };
        self.node.run(Service::Shard(self.gid), output, serve_group).await
    }
}

impl ServeCtrler {
    pub(crate) async fn run(mut self, output: Output) -> Result<(), Failure> {
        self.node.api.limits = self.limits;
        let machine = CtrlerMachine::new(CtrlerLimits::default(), planted(self.node.seat.id())?);
        self.node.run(Service::Ctrler, output, |parts| parts.serve(machine)).await
    }
}

/// The directory below `db` that holds the data directories of a group's nodes.
pub(crate) fn group_directory(db: &Path, group: GroupId) -> PathBuf {
    db.join(format!("g{group}"))
}

/// The data directory of a node below `db`.
pub(crate) fn node_directory(db: &Path, service: Service, id: NodeId) -> PathBuf {
    db.join(service.node_name(id))
}

/// Explains why a node did not start, in terms of its flags. `directory` is its data directory, as far as that is known.
fn from_start(error: StartError, directory: &Path) -> Failure {
    match error {
        StartError::WrongCluster { members, expected, found, .. } => Failure::usage(format!(
            "--cluster-id {expected:?}: the members at {members} belong to cluster {found:?}; correct \
             --cluster-id or --join"
        )),
        StartError::SharedDirectory { directory, .. } => Failure::usage(format!(
            "{}: contains the data of several nodes started with --join; use a separate --db for each",
            directory.display()
        )),
        StartError::Exposed { listen, exposure, node, .. } => {
            exposed(listen, exposure, node.as_ref().map(|(name, address)| (&name[..], &address[..])))
        }
        StartError::SaveAddress { directory, error, .. } => Failure::from_io(directory.display(), &error),
        StartError::Admin { address, error, .. } => Failure::new(
            Code::Unavailable,
            format!("--admin {address}: cannot listen on this address: {error}"),
        ),
        StartError::Node(error) => from_node(&error, directory),
        StartError::InvalidOptions(reason) => Failure::usage(reason),
        StartError::Aborted(reason) => Failure::new(Code::Internal, reason),
        other => Failure::new(Code::Internal, other.to_string()),
    }
}

/// Explains why a running node failed.
fn from_run(error: RunError, directory: &Path) -> Failure {
    match error {
        RunError::Node(error) => from_node(&error, directory),
        other => Failure::new(Code::Internal, other.to_string()),
    }
}

impl NodeArgs {
    /// Applies the flags to `builder`.
    fn configure<M: Served>(&self, builder: NodeBuilder<M>) -> Result<NodeBuilder<M>, Failure> {
        let mut builder = match &self.seat {
            Seat::Joins(members) => builder.join([members]),
            Seat::Told { id, nodes } => {
                check::listed(*id, &nodes.nodes())?;
                builder.member(id.0, [nodes])
            }
        };
        if let Some(address) = self.listen {
            builder = builder.listen(address);
        }
        if let Some(address) = self.admin {
            builder = builder.admin(address);
        }
        Ok(self
            .guards
            .apply(builder)
            .rate_limit(self.client_requests_max.map_or(0, NonZeroU32::get))
            .hold_upgrade(self.hold_upgrade)
            .gateway(self.api.options())
            .store_sizes(self.resources.sizes())
            .state_compression(self.resources.state_compression.unwrap_or_default())
            .replica_options(|options| self.tuning.apply(options)))
    }

    /// Runs the node as this process: adds signal handling, run-time settings, the dashboard and service manager
    /// notifications to what the builder provides.
    async fn run<M, N>(
        self,
        service: Service,
        output: Output,
        serve: impl FnOnce(NodeParts<M>) -> N + Send + 'static,
    ) -> Result<(), Failure>
    where
        M: Served,
        N: Future<Output = Result<(), NodeError>> + Send + 'static,
    {
        let kind = match service {
            Service::Kv => "kv",
            Service::Ctrler => "ctrler",
            Service::Shard(_) => "shard",
        };
        if let Seat::Told { .. } = self.seat {
            check_no_node_is_hidden(kind)?;
        }
        let tls = self.tls.files()?;
        let builder = NodeBuilder::for_service(self.cluster_id.clone(), service, self.db.clone(), serve);
        let builder = builder.credentials(tls.load()?);
        let mut signals = signals()?;
        // A node with no configuration file or log file exits on SIGHUP, when its terminal closes. Other nodes must
        // survive the signal even during startup, because systemd treats an exit on SIGHUP as a clean shutdown.
        let hangups = (self.config.is_some() || log_file().is_some()).then(Hangups::catch).transpose();
        let hangups = hangups.map_err(|error| {
            Failure::new(Code::Internal, format!("cannot install signal handlers: {error}"))
        })?;
        let located = signals.end_before(self.configure(builder)?.locate()).await;
        let mut node = located.map_err(|error| from_start(error, &self.db))?;

        let (id, nodes) = (node.options.identity.id, node.options.identity.nodes.clone());
        let (known, listen) = (node.advertised, node.listen);
        let (directory, watch) = (node.directory.clone(), node.watch.clone());
        node.options.raft.mutants = planted(Some(id))?;
        name_node(id, service);
        let live = Live::new(kind)?;
        if let Some(mut hangups) = hangups {
            let changed = live.clone();
            tokio::spawn(async move {
                while hangups.next().await {
                    changed.read_again().await;
                }
            });
        }
        node.controls = Some(Arc::new(live.clone()));
        node.slow_after = live.slow_after();
        node.exits_afterwards = true;

        let pages = of_node(service, id, known, watch.clone()).merge(admin::debug_pages(tls.has_roles()));
        let warn = async {
            let elsewhere = if self.listen.is_none() { is_elsewhere_too(known, listen).await } else { None };
            let warnings = [out_of_reach(listen, &nodes), elsewhere];
            for warning in warnings.into_iter().flatten() {
                tracing::warn!(target: "eraft::node", node = %id, "{warning}");
            }
        };
        let says =
            |signal: i32, what: &str| tracing::info!(target: "eraft::node", node = %id, signal, "{what}");
        // A node that is still opening its stores, which can be slow, exits immediately on a signal: it has acknowledged
        // nothing yet, and the next start repeats the work.
        let node = tokio::select! {
            biased;
            started = node.start(pages, warn) => started.map_err(|error| from_start(error, &directory))?,
            signal = signals.next() => {
                says(signal, "stopping before startup completed");
                exit_now(0);
            }
        };

        let changed = node.handle().clone();
        live.opened(Box::new(move |tuning| {
            let handle = changed.clone();
            Box::pin(async move { handle.tune(tuning).await })
        }));
        live.drained_by(drain_of(node.handle().clone(), watch.clone()));
        let listens = match self.listen {
            Some(_) => format!("{listen}, advertised as {}", written(known)),
            None => listen.to_string(),
        };
        let line = format!(
            "{id} listens on {listens} (cluster {:?}, {} nodes, data in {})",
            self.cluster_id,
            nodes.len(),
            directory.display()
        );
        supervisor::is_up(&line);
        // If standard output is blocked or has no reader, the node still runs and handles signals.
        tokio::spawn(async move { drop(output.line(&line)) });

        tokio::select! {
            biased;
            result = node.stopped() => return result.map_err(|error| from_run(error, &directory)),
            signal = signals.next() => says(signal, "stopping"),
        }
        watch.drains();
        supervisor::stops();
        let drain = live.drain();
        signals.end_if_late(drain);
        node.shutdown_within(drain).await.map_err(|error| from_run(error, &directory))
    }
}
