//! Configures and starts a persistent node. Applications and `eraft serve` both use this module.
//!
//! | File | Responsibility |
//! |---|---|
//! | `mod.rs` | The settings |
//! | `starting.rs` | The startup steps |
//! | `join.rs` | Discovers the ID of a node that joins an existing group |
//! | `running.rs` | The running node and its shutdown |
//! | `volume.rs` | Unlocks the data directory after the shutdown |

mod error;
mod join;
mod running;
mod starting;
mod volume;

use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use easy_ext::ext;

pub use self::error::{RunError, StartError};
pub use self::join::status_at;
pub use self::running::RunningNode;
pub use self::starting::{LocateExt, NodeParts, StartingNode};
use super::admin;
use super::room::Reserve;
use super::tls::{Files, NodeCredentials, Own};
use crate::replica::{Options, Service};
use crate::service::Served;
use crate::service::gateway::GatewayOptions;
use crate::service::node::NodeError;
use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_storage::leveldb::{Compression, Sizes};

/// Longer durations are reduced to this one, which keeps arithmetic on times from overflowing.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// Runs a node until its shutdown future resolves.
type Serve<M> = Box<dyn FnOnce(NodeParts<M>) -> BoxFuture<Result<(), NodeError>> + Send>;

/// How a node finds its group. The address lists are validated at startup.
#[derive(Debug)]
enum Group {
    Unset,
    Member { id: NodeId, members: String },
    Join { members: String },
}

/// Configures and starts one node of a Raft group that replicates a state machine and stores its data in LevelDB.
///
/// The node runs on the current Tokio runtime, which needs I/O and timers enabled. It installs no signal handler, panic hook
/// or log subscriber and never exits the process, so one program can run several nodes. It logs through `tracing`.
///
/// A node that listens beyond loopback needs [`mutual_tls`](Self::mutual_tls). Otherwise it does not start, unless you consent with
/// [`allow_plaintext`](Self::allow_plaintext) or [`allow_anonymous`](Self::allow_anonymous).
///
/// # Example
///
/// ```no_run
/// # mod eraft { pub use {eraft_machine as machine, eraft_node::process}; }
/// use std::time::Duration;
///
/// use eraft::machine::application::{Application, ApplicationMachine};
/// use eraft::process::NodeBuilder;
///
/// async fn serve(bank: impl Application) -> Result<(), Box<dyn std::error::Error>> {
///     let node = NodeBuilder::new("bank", ApplicationMachine(bank), "/var/lib/bank")
///         .member(1, ["db1:5001", "db2:5001", "db3:5001"])
///         .listen("0.0.0.0:5001".parse()?)
///         .mutual_tls("n1.crt", "n1.key", "ca.crt")
///         .admin("127.0.0.1:9001".parse()?)
///         .rate_limit(1000)
///         .election_timeout(Duration::from_secs(1)..=Duration::from_secs(2))
///         .start()
///         .await?;
///     node.run_until(tokio::signal::ctrl_c()).await?;
///     Ok(())
/// }
/// ```
#[must_use = "a builder does nothing until `start` is called"]
pub struct NodeBuilder<M: Served> {
    serve: Serve<M>,
    service: Service,
    cluster_name: String,
    base_directory: PathBuf,
    group: Group,
    listen: Option<SocketAddr>,
    admin: Option<SocketAddr>,
    client_tls: Option<Files>,
    peer_tls: Option<Files>,
    allows_plaintext: bool,
    allows_anonymous: bool,
    holds_upgrade: bool,
    credentials: Option<NodeCredentials>,
    rate_limit: Option<NonZeroU32>,
    gateway: GatewayOptions,
    replica: Options,
    reserve: Reserve,
    sizes: Sizes,
    compression: Compression,
    slow_request: Duration,
    transfer_timeout: Duration,
}

impl<M: Served> NodeBuilder<M> {
    /// Creates a builder for a node of an unsharded cluster. All nodes of the cluster must run the same `machine`. Call
    /// either [`member`](Self::member) or [`join`](Self::join) before [`start`](Self::start).
    ///
    /// The node rejects peers and stored data with a different `cluster_name`, so give each application its own name. It
    /// stores its data in `directory/n<ID>`, which is created if necessary.
    pub fn new(cluster_name: impl Into<String>, machine: M, directory: impl Into<PathBuf>) -> Self {
        Self::for_service(cluster_name.into(), Service::Kv, directory.into(), |parts| parts.serve(machine))
    }

    /// Makes this node the member `id` of the group with the addresses `members`. Use the same list on every node. A new
    /// group bootstraps once all listed nodes are running.
    ///
    /// Each address is `HOST:PORT`, with a host name or an IP address, and the first one belongs to node 1. If removed members
    /// left gaps in the IDs, write every address as `ID=HOST:PORT`.
    pub fn member(mut self, id: u64, members: impl IntoIterator<Item = impl Display>) -> Self {
        self.group = Group::Member { id: NodeId(id), members: list(members) };
        self
    }

    /// Makes this node join the existing group that has members at the addresses `members`, each `HOST:PORT`.
    ///
    /// The group must also add the node's address, with `eraft member add`.
    /// [`start`](Self::start) waits until it has. The node learns its ID from the group and saves it, so the same settings work
    /// for a restart. Nodes that join need separate directories.
    pub fn join(mut self, members: impl IntoIterator<Item = impl Display>) -> Self {
        self.group = Group::Join { members: list(members) };
        self
    }

    /// Binds `address` instead of the node's own address in the member list, as is necessary behind NAT or in a container.
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.listen = Some(address);
        self
    }

    /// Serves `/metrics`, `/livez` and `/readyz` over plaintext HTTP at `address`. Port 0 selects a free port, which
    /// [`RunningNode::admin_address`] returns.
    pub fn admin(mut self, address: SocketAddr) -> Self {
        self.admin = Some(address);
        self
    }

    /// Requires mutual TLS from clients and peers, with the PEM files of this node's `certificate` and private `key` and of
    /// the `ca` that issues all certificates. Renewed files take effect without a restart.
    ///
    /// A certificate determines its holder's role. That of node 1 needs the URI `eraft://peer/n1` and the node's host among its
    /// subject alternative names. `eraft cert` and [`tls::issue`](super::tls::issue) create such certificates.
    pub fn mutual_tls(
        self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        ca: impl Into<PathBuf>,
    ) -> Self {
        let own = Own { certificate: certificate.into(), key: key.into() };
        let files = Files { own: Some(own), ca: Some(ca.into()) };
        self.client_tls(files.clone()).peer_tls(files)
    }

    /// Requires TLS from clients. They also need a certificate if `files` has a CA. This does not protect the connections
    /// between nodes, so also call [`peer_tls`](Self::peer_tls).
    pub fn client_tls(mut self, files: Files) -> Self {
        self.client_tls = Some(files);
        self
    }

    /// Requires mutual TLS between nodes. `files` must have a certificate and a CA.
    pub fn peer_tls(mut self, files: Files) -> Self {
        self.peer_tls = Some(files);
        self
    }

    /// Accepts connections without TLS from any host and gives them full access, regardless of the other TLS settings. Use this on
    /// a trusted network, or while enabling TLS in a running cluster.
    pub fn allow_plaintext(mut self, is_allowed: bool) -> Self {
        self.allows_plaintext = is_allowed;
        self
    }

    /// Consents to giving full access to TLS clients on any host, if the files of [`client_tls`](Self::client_tls) have no CA.
    /// Connections without TLS are still rejected.
    pub fn allow_anonymous(mut self, is_allowed: bool) -> Self {
        self.allows_anonymous = is_allowed;
        self
    }

    /// Limits each client to `requests_per_second`. Excess requests are rejected as overloaded, and the client retries them.
    /// Clients are identified by certificate, or else by IP address. The default is 0, which means no limit.
    pub fn rate_limit(mut self, requests_per_second: u32) -> Self {
        self.rate_limit = NonZeroU32::new(requests_per_second);
        self
    }

    /// Sets additional host names under which the main port accepts plaintext HTTP requests, such as the name of a load
    /// balancer. IP addresses, `localhost` and the node's own names are always accepted.
    pub fn allowed_hosts(mut self, hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.gateway.allowed_hosts = hosts.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the minimum free disk space. The default is 256 MiB, less on disks below 2.5 GiB, and more if the
    /// [write buffer](Self::store_sizes) needs it: a compaction takes up to 14 buffers and 32 MiB. The default write buffer shrinks to fit
    /// the reserve. [`start`](Self::start) refuses another write buffer that the reserve is too small for.
    ///
    /// A node with less logs a warning and reports it in its status. Unless a majority of the voters has enough space, a
    /// key-value store rejects all writes except deletes. The commands of a custom application are never rejected, because
    /// they may be its only way to free space; [`Handle::full`](crate::replica::Handle::full) reports the condition on the
    /// leader.
    pub fn disk_reserve(mut self, reserve: Reserve) -> Self {
        self.reserve = reserve;
        self
    }

    /// Sets the storage quota for the total size of keys and values. Reaching it has the same effect as running out of the
    /// [disk reserve](Self::disk_reserve). The leader's setting applies. The default is 0, which means no quota.
    pub fn quota(mut self, bytes: u64) -> Self {
        self.replica.quota_bytes = bytes;
        self
    }

    /// Sets the block cache and write buffer sizes of each of the node's two LevelDB stores. A larger write buffer needs a larger
    /// [disk reserve](Self::disk_reserve).
    pub fn store_sizes(mut self, sizes: Sizes) -> Self {
        self.sizes = sizes;
        self
    }

    /// Sets the compression of values that are written to the state store. The default is none. Members of a group may differ.
    pub fn state_compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Sets the interval between leader heartbeats, which must be at most half the shortest election timeout. The default is
    /// 50 ms.
    pub fn heartbeat(mut self, interval: Duration) -> Self {
        self.replica.heartbeat_ms = millis(interval);
        self
    }

    /// Sets the range from which election timeouts are sampled. The default is 300 to 600 ms.
    pub fn election_timeout(mut self, range: RangeInclusive<Duration>) -> Self {
        self.replica.election_timeout_ms = (millis(*range.start()), millis(*range.end()));
        self
    }

    /// Sets the interval between background consistency checks of all replicas. The default is 24 hours, and zero disables
    /// the checks.
    pub fn consistency_check_interval(mut self, interval: Duration) -> Self {
        self.replica.compare_every_ms = millis(interval);
        self
    }

    /// Holds the upgrade to this release of eraft: the group writes nothing that the previous release cannot read, until
    /// `eraft upgrade finish`. The node stores the hold, so a later start without it does not end it. The
    /// hold does not cover the commands of a custom application.
    pub fn hold_upgrade(mut self, is_held: bool) -> Self {
        self.holds_upgrade = is_held;
        self
    }

    /// Logs requests that take at least `threshold`. The default is 1 second, and zero disables this log.
    pub fn slow_request_threshold(mut self, threshold: Duration) -> Self {
        self.slow_request = threshold;
        self
    }

    /// Sets how long a leader tries to transfer leadership during a shutdown. The default is 5 seconds, and zero skips the
    /// transfer.
    pub fn transfer_timeout(mut self, timeout: Duration) -> Self {
        self.transfer_timeout = timeout.min(FOREVER);
        self
    }

    /// Changes replica options that have no method of their own, such as the log size that triggers compaction.
    pub fn replica_options(mut self, change: impl FnOnce(&mut Options)) -> Self {
        change(&mut self.replica);
        self
    }

    /// Starts the node, and returns once it has opened its data and is listening. The group may not have a leader yet.
    ///
    /// This waits indefinitely for the node's own host name to resolve, and for the group to add a node that
    /// [joins](Self::join). It logs the reason for waiting. Use `tokio::time::timeout` to set a limit: dropping the future
    /// stops everything that it has started.
    pub async fn start(self) -> Result<RunningNode<M>, StartError> {
        self.replica.check().map_err(StartError::InvalidOptions)?;
        // The profiling endpoints are omitted, because the profiler installs a signal handler.
        let index: String =
            admin::INDEX.split_inclusive('\n').filter(|line| !line.starts_with("/debug")).collect();
        let pages = Router::new().route("/", get(move || std::future::ready(index.clone())));
        self.locate().await?.start(pages, async {}).await
    }
}

/// The settings that only eraft's own servers use. They are not part of the stable API.
#[ext(NodeBuilderExt)]
impl<M: Served> NodeBuilder<M> {
    /// Like [`NodeBuilder::new`], for a node of any service. `serve` runs the node.
    pub fn for_service<F: Future<Output = Result<(), NodeError>> + Send + 'static>(
        cluster_name: String,
        service: Service,
        base_directory: PathBuf,
        serve: impl FnOnce(NodeParts<M>) -> F + Send + 'static,
    ) -> Self {
        Self {
            serve: Box::new(move |parts| Box::pin(serve(parts))),
            service,
            cluster_name,
            base_directory,
            group: Group::Unset,
            listen: None,
            admin: None,
            client_tls: None,
            peer_tls: None,
            allows_plaintext: false,
            allows_anonymous: false,
            holds_upgrade: false,
            credentials: None,
            rate_limit: None,
            gateway: GatewayOptions::default(),
            replica: Options { compare_every_ms: 24 * 60 * 60 * 1000, ..Options::default() },
            reserve: Reserve::Usual,
            sizes: Sizes::default(),
            compression: Compression::None,
            slow_request: Duration::from_secs(1),
            transfer_timeout: Duration::from_secs(5),
        }
    }

    /// Uses TLS files that are already loaded, instead of the other TLS settings.
    pub fn credentials(mut self, credentials: NodeCredentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Replaces all settings of the HTTP and typed gRPC APIs.
    pub fn gateway(mut self, options: GatewayOptions) -> Self {
        self.gateway = options;
        self
    }
}

impl<M: Served> fmt::Debug for NodeBuilder<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeBuilder")
            .field("cluster_name", &self.cluster_name)
            .field("directory", &self.base_directory)
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}

fn list(addresses: impl IntoIterator<Item = impl Display>) -> String {
    addresses.into_iter().map(|address| address.to_string()).collect::<Vec<_>>().join(",")
}

fn millis(duration: Duration) -> u64 {
    duration.min(FOREVER).as_millis() as u64
}
