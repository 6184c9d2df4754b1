//! Starts and stops a member.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinSet;

use crate::api::{self, Api};
use crate::config::{Config, ConfigError, Initial, Url};
pub use crate::directory::{Bump, RestoreOptions};
use crate::directory::{Directory, DirectoryError, Identity};
use crate::member::{Local, Machine, Member, PEER_PREFIX};
use crate::ports;
use crate::snapshot::Reader;
use eraft_env::link::Link;
use eraft_env::names::one_dialable;
use eraft_env::timers::Clock;
use eraft_node::observe::Both;
use eraft_node::process::room::Reserve;
use eraft_node::process::tls::{self, Files, NodeCredentials, Refused};
use eraft_node::process::{self, NodeBuilder, NodeParts, RunError, RunningNode};
use eraft_node::process::{LocateExt as _, NodeBuilderExt as _};
use eraft_node::replica::Service;
use eraft_node::service::{ClientPorts, CustomService, HostCheck, authority_filter};
use eraft_proto::admin::Status;
use eraft_proto::fencing::ETCD_CLUSTER_PREFIX as CLUSTER_PREFIX;

/// Follows the token in the name of a restored cluster, with the snapshot's checksum. Only members with the same snapshot can
/// therefore bootstrap together, and none serves before it is loaded.
const RESTORED: &str = "+snapshot-";
/// The limit of the responses that clients have not read. The largest response fits, also as JSON.
const UNREAD_BYTES_MAX: usize = 1 << 30;
/// The time for the requests in flight at a shutdown.
const DRAIN_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use the data directory {}: {error}", path.display())]
    Directory { path: PathBuf, error: DirectoryError },
    #[error("cannot listen on {url}: {reason}")]
    Listen { url: Url, reason: String },
    #[error("cannot join the cluster at {0}: it is not a cluster of eraft-etcd")]
    ForeignCluster(String),
    #[error("cannot join a cluster: {0}; for a new cluster, pass --initial-cluster-state new")]
    CannotJoin(&'static str),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Node(#[from] process::StartError),
}

/// The reason why a member has stopped without a signal.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    #[error(
        "this member has been removed from its cluster; to add it again, delete its data directory and run `etcdctl member add`"
    )]
    Removed,
    #[error(transparent)]
    Node(#[from] RunError),
}

/// Prepares `data_dir` for a new cluster that starts with the contents of `snapshot`, and returns its number of keys. `member` has the
/// member's name and its cluster, unless they are left to the first start.
pub fn restore(
    snapshot: &Path,
    data_dir: &Path,
    options: RestoreOptions,
    member: Option<(&str, &Initial)>,
) -> Result<usize, StartError> {
    let restored = Directory::open(data_dir).and_then(|directory| {
        let keys = directory.restore(snapshot, options)?;
        member
            .into_iter()
            .try_for_each(|(name, initial)| directory.save(&new_identity(name, initial, &directory)?))?;
        Ok(keys)
    });
    restored.map_err(in_directory(data_dir))
}

fn in_directory(path: &Path) -> impl Fn(DirectoryError) -> StartError + Copy {
    |error| StartError::Directory { path: path.to_owned(), error }
}

/// A TCP listener, and the address that it has got.
struct Port {
    listener: TcpListener,
    address: SocketAddr,
    has_tls: bool,
}

async fn bind(urls: &[Url]) -> Result<Vec<Port>, StartError> {
    let mut bound = Vec::new();
    for url in urls {
        let failed =
            |error: std::io::Error| StartError::Listen { url: url.clone(), reason: error.to_string() };
        for listener in ports::bind(&url.address).await.map_err(failed)? {
            bound.push(Port {
                address: listener.local_addr().map_err(failed)?,
                listener,
                has_tls: url.has_tls,
            });
        }
    }
    Ok(bound)
}

/// The listeners for clients, or those that serve only health and metrics.
struct Endpoints {
    has_api: bool,
    ports: Vec<Port>,
    sockets: Vec<(UnixListener, PathBuf)>,
}

impl Endpoints {
    async fn bind(urls: &[Url], paths: &[PathBuf], has_api: bool) -> Result<Self, StartError> {
        let mut sockets = Vec::new();
        for path in paths {
            let failed = |error| {
                ConfigError::new(format!("unix://{}", path.display()), format!("cannot listen: {error}"))
            };
            sockets.push((ports::bind_unix(path).await.map_err(failed)?, path.clone()));
        }
        Ok(Self { has_api, ports: bind(urls).await?, sockets })
    }
}

fn credentials(
    config: &Config,
    files: &Option<Files>,
    is_for_peers: bool,
) -> Result<NodeCredentials, StartError> {
    let loaded = NodeCredentials::load(files.clone(), files.clone().filter(|_| is_for_peers), false);
    Ok(loaded
        .map_err(process::StartError::Tls)?
        .without_roles(config.accepts_tls12)
        .with_tls12_suites(config.tls12_suites.clone()))
}

/// As in etcd, a whitelist applies to all HTTP requests. Without one, only browsers are limited to the member's own names.
fn host_check(config: &Config) -> HostCheck {
    let urls = config.client_urls.iter().chain(&config.metrics_urls);
    let advertised = config.advertised_client_urls.iter().filter_map(|url| url.parse::<Url>().ok());
    let own: Vec<String> = urls.cloned().chain(advertised).map(|url| url.address).collect();
    let names = own.iter().chain(&config.host_whitelist).map(String::as_str);
    let check = HostCheck::of_browsers(names, "--host-whitelist");
    if config.host_whitelist.is_empty() { check } else { check.of_all_http() }
}

/// The identity of a member of a new cluster.
fn new_identity(name: &str, initial: &Initial, directory: &Directory) -> Result<Identity, DirectoryError> {
    let mut cluster = format!("{CLUSTER_PREFIX}{}", initial.token.replace('+', "%2B"));
    if directory.seed().exists() {
        let checksum = Reader::open(&directory.seed())?.checksum;
        cluster = cluster + RESTORED + &data_encoding::HEXLOWER.encode(&checksum[..4]);
    }
    let id = initial.members.keys().take_while(|other| *other != name).count() as u64 + 1;
    Ok(Identity {
        cluster,
        id,
        members: (1..).zip(initial.members.values().cloned()).collect(),
        joins: false,
    })
}

/// Returns the saved identity, or determines and saves it at the first start.
async fn identity(config: &Config, directory: &Directory, link: &Link) -> Result<Identity, StartError> {
    let failed = in_directory(&config.data_dir);
    if let Some(saved) = directory.identity().map_err(failed)? {
        let given = config.initial.as_ref().ok().filter(|initial| initial.is_explicit);
        let given = given.map(|initial| initial.members.values().collect::<BTreeSet<_>>());
        if given.is_some_and(|given| given != saved.members.values().collect()) {
            tracing::warn!(target: "eraft::etcd", "{}", saved.describe());
        }
        return Ok(saved);
    }
    let initial = config.initial.as_ref().map_err(ConfigError::clone)?;
    let identity = match initial.joins && !directory.seed().exists() {
        true => join(&initial.members[&config.name], initial, link).await?,
        false => new_identity(&config.name, initial, directory).map_err(failed)?,
    };
    directory.save(&identity).map_err(failed)?;
    Ok(identity)
}

async fn status_at(address: &str, link: &Link) -> Result<Status, String> {
    let address = one_dialable(address).ok_or("the address is invalid")?;
    process::status_at(address, link, &Clock::default()).await
}

/// Returns the status of the leader that the member at `address` follows, with the address at which it has answered. A follower may
/// still list a removed member, whose ID its replacement must not take.
async fn leaders_status(address: &str, link: &Link) -> Result<(Status, String), String> {
    let status = status_at(address, link).await;
    let status = status
        .map_err(|reason| format!("{reason}; it must be a running member of eraft-etcd, not of etcd"))?;
    if status.leader == status.node_id || !status.cluster_id.starts_with(CLUSTER_PREFIX) {
        return Ok((status, address.to_owned()));
    }
    let leader =
        status.members.into_iter().find(|member| member.id == status.leader).ok_or("it has no leader")?;
    match status_at(&leader.address, link).await {
        Ok(status) if status.leader == status.node_id => Ok((status, leader.address)),
        Ok(_) => Err("its leader has changed".to_owned()),
        Err(reason) => Err(format!("its leader does not answer at {}: {reason}", leader.address)),
    }
}

/// Asks the other members until their leader lists this member's address.
async fn join(own: &String, initial: &Initial, link: &Link) -> Result<Identity, StartError> {
    if initial.members.len() == 1 {
        return Err(StartError::CannotJoin("--initial-cluster lists no other member"));
    }
    for round in 0_u64.. {
        for address in initial.members.values().filter(|address| *address != own) {
            let problem = match leaders_status(address, link).await {
                Ok((status, _)) if !status.cluster_id.starts_with(CLUSTER_PREFIX) => {
                    return Err(StartError::ForeignCluster(address.clone()));
                }
                Ok((status, leader_address)) => {
                    match status.members.iter().find(|member| member.address == *own) {
                        Some(member) => {
                            let id = member.id;
                            let mut members: BTreeMap<_, _> =
                                status.members.iter().map(|it| (it.id, it.address.clone())).collect();
                            // The list is saved, and the record of a member that has moved may not be updated yet.
                            members.insert(status.node_id, leader_address);
                            return Ok(Identity { cluster: status.cluster_id, id, members, joins: true });
                        }
                        None => format!("it has no member at {own}; run `etcdctl member add` first"),
                    }
                }
                Err(reason) => reason,
            };
            if round % 10 == 0 {
                tracing::warn!(target: "eraft::etcd", "waiting to join the cluster at {address}: {problem}");
            }
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    unreachable!("the loop ends only by returning")
}

/// A running member. Dropping it stops the member without waiting.
pub struct Server {
    node: RunningNode<Machine>,
    member: Arc<Member>,
    listeners: JoinSet<()>,
    _background: JoinSet<()>,
}

impl Server {
    /// Opens the data and the ports. Requests wait until the cluster has a leader.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_with_limit(config, UNREAD_BYTES_MAX).await
    }

    pub(crate) async fn start_with_limit(
        config: Config,
        unread_bytes_max: usize,
    ) -> Result<Self, StartError> {
        for warning in &config.warnings {
            tracing::warn!(target: "eraft::etcd", "{warning}");
        }
        let directory = Directory::open(&config.data_dir).map_err(in_directory(&config.data_dir))?;
        let for_clients = config
            .client_tls
            .is_some()
            .then(|| credentials(&config, &config.client_tls, false))
            .transpose()?;
        let for_peers = credentials(&config, &config.peer_tls, true)?;
        let endpoints = [
            Endpoints::bind(&config.client_urls, &config.client_sockets, true).await?,
            Endpoints::bind(&config.metrics_urls, &config.metrics_sockets, false).await?,
        ];
        // The node binds its ports itself, but cannot choose a free one or an address family.
        let peer_urls = [std::slice::from_ref(&config.peer_url), &config.further_peer_urls].concat();
        let mut peer_addresses: Vec<_> =
            bind(&peer_urls).await?.into_iter().map(|port| port.address).collect();
        let peer_address = peer_addresses.remove(0);
        let identity = identity(&config, &directory, &for_peers.link()).await?;

        let random = process::surroundings("etcd").map_err(process::StartError::Random)?.draws;
        let local = Arc::new(Local::new(
            random.own_site("origin", identity.id).next().between(1, u64::MAX),
            config.tuning,
        ));
        let (for_handler, env) = (Arc::new(OnceLock::new()), Arc::new(OnceLock::new()));
        let (machine, handler, env_slot) =
            (Machine(local.clone()), api::peer_handler(for_handler.clone()), env.clone());
        let hosts = host_check(&config);
        let for_peer_calls = CustomService::for_peers(PEER_PREFIX, handler, hosts.clone());
        let serve = move |mut parts: NodeParts<Machine>| {
            parts.asked.joins = identity.joins;

            parts.observer = Arc::new(Both(parts.observer, machine.0.clone()));
            let _ = env_slot.set(parts.surroundings.clone());
            parts.serve_with_custom(machine, Some(for_peer_calls.also_on(peer_addresses)))
        };
        let starting =
            NodeBuilder::for_service(identity.cluster.clone(), Service::Kv, config.data_dir.clone(), serve)
                .member(identity.id, identity.members.iter().map(|(id, address)| format!("{id}={address}")))
                .listen(peer_address)
                .credentials(for_peers)
                .heartbeat(config.heartbeat)
                .election_timeout(config.election_timeout..=2 * config.election_timeout)
                .quota(config.quota_bytes)
                .disk_reserve(config.disk_reserve.unwrap_or(Reserve::Usual))
                .hold_upgrade(config.holds_upgrade)
                .replica_options(|options| options.log_bytes_max = config.tuning.log_bytes_max)
                .locate()
                .await?;
        let node_metrics = starting.watch.clone();
        let node = starting.start(axum::Router::new(), async {}).await?;
        let env = env.get().cloned().expect("the node has started");
        let seed = identity.cluster.contains(RESTORED).then(|| directory.seed());
        let shared_limit = ClientPorts::new(config.name.clone(), hosts, authority_filter)
            .with_unread_limit(unread_bytes_max)
            .with_probes(api::is_probe);
        let (member, mut background) =
            Member::start(node.id(), config, (node.handle().clone(), local, env), seed);
        let _ = for_handler.set(Arc::downgrade(&member));
        let (waiting, identity) = (member.clone(), identity.describe());
        background.spawn(async move {
            tokio::time::sleep(5 * waiting.config.election_timeout).await;
            // The advice would destroy data on any member that has a log.
            if waiting.status().await.is_ok_and(|status| status.log_last == 0) && !waiting.ready.is_set() {
                tracing::warn!(
                    target: "eraft::etcd",
                    "this member has no data and no leader yet; {identity}; if that is wrong, delete its data directory and start again"
                );
            }
        });

        let tls = for_clients.map(|credentials| {
            tls::Server::with_credentials(credentials, Refused::new(node_metrics.metrics.clone()))
        });
        let (api, mut listeners) =
            (Api::new(member.clone(), node_metrics, member.config.has_latency_metrics), JoinSet::new());
        let stopping = || {
            let member = member.clone();
            async move { member.stopping.wait().await }
        };
        for Endpoints { has_api, ports, sockets } in endpoints {
            let what = if has_api { "clients" } else { "metrics" };
            for Port { listener, address, has_tls } in ports {
                tracing::info!(target: "eraft::etcd", "listening for {what} on {}", Url { has_tls, address: address.to_string() });
                let tls = tls.clone().filter(|_| has_tls);
                listeners.spawn(shared_limit.serve(listener, tls, api.handler(has_api), stopping()));
            }
            for (listener, path) in sockets {
                tracing::info!(target: "eraft::etcd", "listening for {what} on unix://{}", path.display());
                listeners.spawn(shared_limit.serve_unix(listener, api.handler(has_api), stopping()));
            }
        }
        Ok(Self { node, member, listeners, _background: background })
    }

    /// Waits until the member has caught up with its cluster and serves requests.
    pub fn ready(&self) -> impl Future<Output = ()> + Send + use<> {
        let member = self.member.clone();
        async move { member.ready.wait().await }
    }

    /// Returns a function that tells whether the member believes that it is the leader.
    pub fn leads(&self) -> impl Fn() -> bool + use<> {
        let (id, local) = (self.member.id, self.member.local.clone());
        move || local.leadership().leader == Some(id)
    }

    /// Runs the member until it fails or is removed, or until `signal` resolves and it has shut down gracefully.
    pub async fn run_until(mut self, signal: impl Future) -> Result<(), StopError> {
        let removed = async {
            while !self.member.handle.is_removed() {
                tokio::time::sleep(self.member.config.election_timeout).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = self.node.stopped() => result.map_err(StopError::from),
            _ = signal => Ok(()),
            () = removed => Err(StopError::Removed),
        };
        self.member.stopping.set();
        // A failed replica completes no request, so waiting would only delay the restart.
        if !matches!(result, Err(StopError::Node(_))) {
            let drained = async { while self.listeners.join_next().await.is_some() {} };
            let _ = tokio::time::timeout(DRAIN_MAX, drained).await;
        }
        let stopped = self.node.shutdown().await;
        result.and(stopped.map_err(StopError::from))
    }
}
