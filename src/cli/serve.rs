//! `serve`: runs one node of a cluster.

mod check;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::client::signals;
use super::config::hidden_nodes;
use super::dashboard::of_node;
use super::failure::{Code, Failure, from_node};
use super::join::{Joined, place};
use super::listening::{is_elsewhere_too, listen_address, out_of_reach};
use super::live::Live;
use super::output::Output;
use super::planted::planted;
use super::resources::{LogArgs, ResourceArgs};
use super::seat::Seat;
use super::tls::NodeTlsArgs;
use super::values::{Cluster, byte_count, duration, group_id, own_address, positive_ms, range_ms};
use crate::env::Surroundings;
use crate::env::names::written;
use crate::env::observe::{Both, Observer};
use crate::env::timers::Clock;
use crate::machine::ctrler::{CtrlerLimits, CtrlerMachine};
use crate::machine::kv::{KvLimits, KvMachine};
use crate::machine::shardkv::ShardMachine;
pub(super) use crate::ops::DEFAULT_CLUSTER_ID;
use crate::process::admin::{self, Metrics, Watch};
use crate::process::logging::{LogFile, LogObserver, log_file, name_node};
use crate::process::panics::exit_now;
use crate::process::shutdown::{Hangups, Signals};
use crate::process::supervisor;
use crate::process::tls::{Refused, Server};
use crate::process::{drain_of, lead_while_open, surroundings, take_leave};
use crate::replica::{Handle, Identity, Options, Service};
use crate::service::node::{Asked, Node, NodeError, NodeOptions, serve_with};
use crate::service::shardkv::{self, GroupOptions, MigrationOptions};
use crate::service::{RateLimiter, Served, status};
use crate::storage::leveldb::LevelDbVolume;
use crate::storage::{BoxFuture, Volume};
use crate::types::{GroupId, NodeId};

/// The data directory if the user gives none.
pub(super) const DEFAULT_DB: &str = "eraft-data";

/// The node's certificates are checked this often, even if no connection comes in.
const CERTIFICATES_EVERY: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum Serve {
    /// Run a node of an unsharded cluster, in which one Raft group stores all keys.
    #[command(after_help = "Examples:
  eraft serve kv --id 1 --cluster 10.0.0.1:5001,10.0.0.2:5001,10.0.0.3:5001 --db /var/lib/eraft
  eraft serve kv --id 1 --cluster 127.0.0.1:5001
  eraft serve kv --id 1 --cluster db1:5001,db2:5001,db3:5001 --listen 0.0.0.0:5001

When ready, the node prints one line to standard output: n1 listens on 127.0.0.1:5001 …
SIGTERM or SIGINT shuts it down gracefully (exit code 0). A second signal stops it immediately (exit code 1).
Exit codes: 2 the flags are invalid or do not match the data directory, 3 the address is in use, 5 the data
directory is corrupt or not writable, 70 internal error.")]
    Kv(ServeKv),
    /// Run a controller node. The controllers assign shards to groups.
    #[command(after_help = "Examples:
  eraft serve ctrler --id 1 --cluster 10.0.0.1:5001,10.0.0.2:5001,10.0.0.3:5001 --db /var/lib/eraft

When ready, the node prints one line to standard output: n1 listens on 10.0.0.1:5001 …
SIGTERM or SIGINT shuts it down gracefully (exit code 0). A second signal stops it immediately (exit code 1).
Exit codes are the same as for `eraft serve kv`.")]
    Ctrler(ServeCtrler),
    /// Run a node of a shard group, which stores the shards assigned to it.
    #[command(after_help = "Examples:
  eraft serve shard --id 1 --gid 100 --cluster 10.0.0.4:6001,10.0.0.5:6001,10.0.0.6:6001 \\
    --ctrlers 10.0.0.1:5001,10.0.0.2:5001,10.0.0.3:5001 --db /var/lib/eraft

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
    pub(super) fn threads(&self) -> Option<usize> {
        self.node().resources.threads()
    }

    /// Opens the file that the node logs to, if that is not standard error.
    pub(super) fn log_file(&self) -> Result<Option<LogFile>, Failure> {
        self.node().log.open()
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ServeKv {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ServeShard {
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
    /// Interval for polling the controllers for a new shard config. The group is also notified immediately by any
    /// controller that has one [default: 2s].
    #[arg(long, value_name = "TIME", value_parser = positive_ms)]
    config_poll: Option<u64>,
    /// Interval between checks for shards to migrate or delete: LOW if the group has written anything since the last
    /// check, otherwise HIGH [default: 50ms..1s].
    #[arg(long, value_name = "LOW..HIGH", value_parser = range_ms)]
    shard_poll: Option<(u64, u64)>,
    /// Declare this group's data permanently lost. Its shards restart from whatever copies other groups still hold. Set
    /// this on all nodes of the group, and remove it once `eraft status` shows no shard in the Pulling state.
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
pub(super) struct ServeCtrler {
    #[command(flatten)]
    node: NodeArgs,
}

/// The flags that every node has.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct NodeArgs {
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
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DB)]
    db: PathBuf,
    /// HTTP address for /metrics, /livez and /readyz. These endpoints are read-only and expose no keys or values.
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    admin: Option<SocketAddr>,
    /// Maximum time that a leader waits to transfer leadership during shutdown. 0s skips the transfer.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    #[allow(dead_code, reason = "it may change while the node runs, so it is taken from `Live`")]
    drain: Duration,
    /// Configuration file. Flags and environment variables take precedence over it. `eraft config example` prints a
    /// template.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Per-client rate limit, in requests per second. Excess requests are rejected as overloaded and the client
    /// retries. Clients are identified by certificate, or else by IP address. Unlimited by default.
    #[arg(long, value_name = "N")]
    client_requests_max: Option<NonZeroU32>,
    #[command(flatten)]
    api: super::api::ApiArgs,
    #[command(flatten)]
    tls: NodeTlsArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    resources: ResourceArgs,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    guards: super::guards::Guards,
}

/// Timings and bounds. The defaults are the library's.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Tuning {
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
    fn apply(&self, options: &mut NodeOptions) {
        let Options { heartbeat_ms, election_timeout_ms, apply_flush_ms, log_bytes_max, .. } =
            &mut options.replica;
        *heartbeat_ms = self.heartbeat.unwrap_or(*heartbeat_ms);
        *election_timeout_ms = self.election_timeout.unwrap_or(*election_timeout_ms);
        *apply_flush_ms = self.apply_flush.unwrap_or(*apply_flush_ms);
        *log_bytes_max = self.log_bytes_max.unwrap_or(*log_bytes_max);
    }
}

impl ServeKv {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let machine = KvMachine::new(self.limits.limits(), planted(self.node.seat.id())?);
        let machine = machine.map_err(|error| Failure::usage(error.to_string()))?;
        self.node.run(Service::Kv, output, |start| serve_machine(machine, start)).await
    }
}

impl ServeShard {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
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
        let serve_group = |start: Start<ShardMachine>| {
            let Start { options: node, asked, volume, around, observer, ready, shutdown } = start;
            let options = GroupOptions { node, limits, ctrlers, migration };
            let asked = Asked { data_lost, ..asked };
            shardkv::serve_at(asked, options, volume, around, observer, Some(ready), shutdown)
        };
        self.node.run(Service::Shard(self.gid), output, serve_group).await
    }
}

impl ServeCtrler {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let machine = CtrlerMachine::new(CtrlerLimits::default(), planted(self.node.seat.id())?);
        self.node.run(Service::Ctrler, output, |start| serve_machine(machine, start)).await
    }
}

/// The directory below `db` that holds the data directories of a group's nodes.
pub(super) fn group_directory(db: &Path, group: GroupId) -> PathBuf {
    db.join(format!("g{group}"))
}

/// The data directory of a node below `db`.
pub(super) fn node_directory(db: &Path, service: Service, id: NodeId) -> PathBuf {
    match service {
        Service::Kv => db.join(id.to_string()),
        Service::Ctrler => db.join("ctrler").join(id.to_string()),
        Service::Shard(group) => group_directory(db, group).join(id.to_string()),
    }
}

/// The parts that a node of any service is started with.
struct Start<M: Served> {
    options: NodeOptions,
    asked: Asked,
    volume: Arc<dyn Volume>,
    around: Surroundings,
    observer: Arc<dyn Observer>,
    ready: oneshot::Sender<Handle<M>>,
    shutdown: BoxFuture<()>,
}

/// Runs a node that does nothing besides serving.
async fn serve_machine<M: Served>(machine: M, start: Start<M>) -> Result<(), NodeError> {
    let Start { options, asked, volume, around: surroundings, observer, ready, shutdown } = start;
    let (ctrlers, ready) = (None, Some(ready));
    let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers, ready };
    serve_with(node, |_| None, shutdown).await
}

/// Waits for a stop signal, then transfers leadership. A node that is still opening its stores, which can be slow,
/// exits immediately: it has acknowledged nothing yet, and the next start repeats the work.
async fn stopped<M: Served>(
    id: NodeId,
    mut signals: Signals,
    opened: oneshot::Receiver<Handle<M>>,
    watch: Arc<Watch>,
    live: Live,
) {
    let says = |signal, what| tracing::info!(target: "eraft::node", node = %id, signal, "{what}");
    let handle = tokio::select! {
        biased;
        opened = opened => match opened {
            Ok(handle) => handle,
            Err(_) => return std::future::pending().await, // the node has failed and reports that itself
        },
        signal = signals.next() => {
            says(signal, "stopping before startup completed");
            exit_now(0);
        }
    };
    says(signals.next().await, "stopping");
    watch.drains();
    supervisor::stops();
    let drain = live.drain();
    signals.end_if_late(drain);
    if !drain.is_zero() {
        take_leave(&handle, &Clock::default(), drain).await;
    }
}

/// Periodically warns about certificates that expire soon and records the expiry time in `metrics`.
async fn watch_certificates(server: Server, metrics: Arc<Metrics>) {
    loop {
        if let Some(ends) = server.ends() {
            metrics.certificate_ends(ends);
        }
        Clock::default().sleep(CERTIFICATES_EVERY).await;
    }
}

impl NodeArgs {
    async fn run<M, N>(
        self,
        service: Service,
        output: Output,
        serve: impl FnOnce(Start<M>) -> N,
    ) -> Result<(), Failure>
    where
        M: Served,
        N: Future<Output = Result<(), NodeError>> + Send + 'static,
    {
        let internal =
            |what: &str, error: std::io::Error| Failure::new(Code::Internal, format!("{what}: {error}"));
        let tls = self.tls.files()?;
        let around = surroundings("node")
            .map_err(|error| internal("cannot get random bytes from the operating system", error))?;
        let credentials = tls.load()?;
        let around = Surroundings { link: credentials.link(), ..around };
        let mut signals = signals()?;
        // A node with no configuration file or log file exits on SIGHUP, when its terminal closes. Other nodes must
        // survive the signal even during startup, because systemd treats an exit on SIGHUP as a clean shutdown.
        let hangups = (self.config.is_some() || log_file().is_some()).then(Hangups::catch).transpose();
        let hangups = hangups.map_err(|error| internal("cannot install signal handlers", error))?;
        let (Joined { id, nodes }, joins) = match &self.seat {
            Seat::Joins(members) => {
                let listens_elsewhere = self.listen.is_some();
                let place = place(members, &self.cluster_id, service, &self.db, listens_elsewhere, &around);
                (signals.end_before(place).await?, true)
            }
            Seat::Told { id, nodes } => (Joined { id: *id, nodes: nodes.nodes() }, false),
        };
        let known = check::listed(id, &nodes)?;
        let listen = match self.listen {
            Some(listen) => listen,
            None => signals.end_before(own_address(id, known)).await,
        };
        let cluster_id = self.cluster_id.clone();
        let mut options =
            NodeOptions::new(Identity { cluster_id: cluster_id.clone(), service, id, nodes: nodes.clone() });
        options.raft.mutants = planted(Some(id))?;
        self.guards.apply(&mut options.replica);
        self.tuning.apply(&mut options);
        name_node(id, service);
        let kind = match service {
            Service::Kv => "kv",
            Service::Ctrler => "ctrler",
            Service::Shard(_) => "shard",
        };
        let live = Live::new(kind)?;
        if let Some(mut hangups) = hangups {
            let changed = live.clone();
            tokio::spawn(async move {
                while hangups.next().await {
                    changed.read_again().await;
                }
            });
        }
        let directory = node_directory(&self.db, service, id);
        let disk = self.guards.disk(&directory);
        let watch = Watch::new(&directory);
        credentials.set_holder(&service.node_name(id), &written(known));
        let refused = Refused::new(watch.metrics.clone());
        let server = credentials.has_tls().then(|| Server::with_credentials(credentials, refused));
        if let Some(server) = server.clone() {
            tokio::spawn(watch_certificates(server, watch.metrics.clone()));
        }
        if let Some(admin) = self.admin {
            let page = of_node(service, id, known, watch.clone()).merge(admin::debug_pages(tls.has_roles()));
            let serving = admin::serve_with(admin, watch.clone(), page).await;
            serving.map_err(|error| {
                Failure::new(
                    Code::Unavailable,
                    format!("--admin {admin}: cannot listen on this address: {error}"),
                )
            })?;
        }
        let (open, opened) = oneshot::channel();
        let stopped = tokio::spawn(stopped(id, signals, opened, watch.clone(), live.clone()));
        let volume = LevelDbVolume::open_sized(&directory, self.resources.sizes())
            .map_err(|error| from_node(&NodeError::from(error), &directory))?;

        let listens = match self.listen {
            Some(_) => format!("{listen}, advertised as {}", written(known)),
            None => listen.to_string(),
        };
        let elsewhere = if self.listen.is_none() { is_elsewhere_too(known, listen).await } else { None };
        let warnings = [
            out_of_reach(listen, &nodes),
            elsewhere,
            tls.exposed(listen),
            hidden_nodes(kind).filter(|_| !joins),
        ];
        for warning in warnings.into_iter().flatten() {
            tracing::warn!(target: "eraft::node", node = %id, "{warning}");
        }
        let (ready, is_ready) = oneshot::channel::<Handle<M>>();
        let line = format!(
            "{id} listens on {listens} (cluster {cluster_id:?}, {} nodes, data in {})",
            nodes.len(),
            directory.display()
        );
        let (watched, clock, paced) = (watch.clone(), around.clock.clone(), live.clone());
        let shown = server.clone();
        tokio::spawn(async move {
            if let Ok(handle) = is_ready.await {
                tokio::spawn(disk.watch(handle.clone()));
                if let Some(server) = shown {
                    tokio::spawn(lead_while_open(handle.clone(), move || server.is_open()));
                }
                let asked = handle.clone();
                watched.opened(Box::new(move || {
                    let (handle, clock) = (asked.clone(), clock.clone());
                    Box::pin(async move { status(&handle, &clock).await })
                }));
                let changed = handle.clone();
                paced.opened(Box::new(move |tuning| {
                    let handle = changed.clone();
                    Box::pin(async move { handle.tune(tuning).await })
                }));
                paced.drained_by(drain_of(handle.clone(), watched));
                let _ = open.send(handle);
                supervisor::is_up(&line);
                // If standard output has no reader, the node runs on without it.
                let _ = output.line(&line);
            }
        });
        let asked = Asked {
            listen: Some(listen),
            joins,
            data_lost: false,
            controls: Some(Arc::new(live.clone())),
            rate_limiter: self.client_requests_max.map(|max| Arc::new(RateLimiter::new(max))),
            gateway: self.api.options(),
            authenticator: server.map(|server| Arc::new(server) as _),
            is_draining: watch.draining(),
        };
        // The node runs in a task, because the main thread would be woken through the kernel for every event of the
        // driver.
        let node = serve(Start {
            options,
            asked,
            volume: Arc::new(volume),
            around,
            observer: Arc::new(Both(LogObserver::new(service, live.slow_after()), watch.metrics.clone())),
            ready,
            shutdown: Box::pin(async move { drop(stopped.await) }),
        });
        let ended = tokio::spawn(node).await;
        let ended = ended.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
        ended.map_err(|error| from_node(&error, &directory))
    }
}
