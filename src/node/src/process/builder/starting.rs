//! The steps that start a node. They form two stages, because `eraft serve` needs the node's ID for its own setup.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytesize::ByteSize;
use easy_ext::ext;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinSet};

use super::join::{self, Joined};
use super::running::{Addresses, RunningNode, Supervisor};
use super::volume::ClosableVolume;
use super::{Group, NodeBuilder, StartError};
use crate::observe::{Both, Observer};
use crate::process::admin::{self, Metrics, Watch};
use crate::process::disk_plan::{self, DiskPlan, DiskSettings};
use crate::process::logging::{LogObserver, SlowAfter};
use crate::process::room::{Disk, Reserve, disk_bytes};
use crate::process::tls::{NodeCredentials, Refused, Server};
use crate::process::{lead_while_open, surroundings};
use crate::replica::Handle;
use crate::replica::LOG_STORE;
use crate::replica::{Identity, NodeList};
use crate::service::node::NodeError;
use crate::service::node::{Asked, Node, NodeOptions, serve_with_custom};
use crate::service::{Controls, CustomService, RateLimiter, Served, status, upgrade};
use eraft_base::types::NodeId;
use eraft_client::look_up;
use eraft_env::names::written;
use eraft_env::{BoxFuture, Env};
use eraft_storage::Volume;
use eraft_storage::leveldb::{Compression, LevelDbVolume};
use eraft_storage::names::STORES_DIRECTORY;

/// The node's certificates are checked this often, even if no connection comes in.
const CERTIFICATES_EVERY: Duration = Duration::from_secs(60);

/// The interval between DNS lookups of a name that does not resolve yet.
const LOOK_UP_EVERY: Duration = Duration::from_secs(1);

/// The parts that a node of any service is started with.
pub struct NodeParts<M: Served> {
    pub options: NodeOptions,
    pub asked: Asked,
    pub volume: Arc<dyn Volume>,
    pub surroundings: Env,
    pub observer: Arc<dyn Observer>,
    pub ready: oneshot::Sender<Handle<M>>,
    pub shutdown: BoxFuture<()>,
}

impl<M: Served> NodeParts<M> {
    /// Runs a node that serves `machine` and has no background work.
    pub async fn serve(self, machine: M) -> Result<(), NodeError> {
        self.serve_with_custom(machine, None).await
    }

    /// Like [`Self::serve`], with an additional service on the node's port.
    pub async fn serve_with_custom(self, machine: M, custom: Option<CustomService>) -> Result<(), NodeError> {
        let Self { options, asked, volume, surroundings, observer, ready, shutdown } = self;
        let (ctrlers, ready) = (None, Some(ready));
        let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers, ready };
        serve_with_custom(node, |_| None, custom, shutdown).await
    }
}

/// A node that knows its ID and addresses, but has not opened its ports and its data yet.
pub struct StartingNode<M: Served> {
    pub options: NodeOptions,
    /// The node's address in the member list, which may stand for a host name.
    pub advertised: SocketAddr,
    pub listen: SocketAddr,
    pub directory: PathBuf,
    pub watch: Arc<Watch>,
    pub slow_after: SlowAfter,
    /// The settings that operators may change.
    pub controls: Option<Arc<dyn Controls>>,
    /// Whether the process exits when the node stops, so that there is no need to wait for its port and its directory lock.
    pub exits_afterwards: bool,
    builder: NodeBuilder<M>,
    disk: Disk,
    surroundings: Env,
    credentials: NodeCredentials,
}

impl<M: Served> NodeBuilder<M> {
    /// Lowers the write buffer and the log limit to what the disk of `directory` and its reserve allow. An error is the conflict.
    fn fit_to_disk(&mut self, directory: &Path) -> Result<Disk, String> {
        let asked = DiskSettings {
            reserve: self.reserve,
            write_buffer_bytes: self.sizes.write_buffer_bytes as u64,
            log_bytes_max: self.replica.log_bytes_max as u64,
        };
        let disk_bytes = disk_bytes(directory);
        let DiskPlan { write_buffer_bytes, compaction_bytes, default_log_bytes_max } =
            asked.plan(disk_bytes, !directory.join(STORES_DIRECTORY).exists())?;
        self.sizes.write_buffer_bytes = write_buffer_bytes as usize;
        self.replica.default_log_bytes_max = default_log_bytes_max as usize;
        self.replica = self.replica.tuned(self.replica.tuning());

        let log_bytes_max = self.replica.log_bytes_max as u64;
        let reserve = ByteSize(self.reserve.of(disk_bytes).max(compaction_bytes));
        if write_buffer_bytes < asked.write_buffer_bytes || log_bytes_max < asked.log_bytes_max {
            tracing::info!(
                target: "eraft::node",
                "running with a --write-buffer of {} and a --log-bytes-max of {}, to fit a disk of {} with a --disk-reserve of {reserve}",
                ByteSize(write_buffer_bytes), ByteSize(log_bytes_max), ByteSize(disk_bytes)
            );
        }
        let needed = disk_plan::compaction_bytes(write_buffer_bytes);
        if self.reserve != Reserve::Usual && compaction_bytes < needed {
            tracing::warn!(
                target: "eraft::node",
                "a compaction can need {}, which is more than the --disk-reserve of {reserve}, so this node may exit when its disk is \
                 almost full; remove or raise --disk-reserve",
                ByteSize(needed)
            );
        }
        Ok(Disk { directory: directory.to_owned(), reserve: self.reserve, compaction_bytes })
    }
}

/// The first step of a start, for servers that act between the steps. It is not part of the stable API.
#[ext(LocateExt)]
#[allow(async_fn_in_trait, reason = "the trait has one implementation")]
impl<M: Served> NodeBuilder<M> {
    /// Loads the TLS files and determines the node's ID and addresses. Refuses an exposed port before anything is written.
    pub async fn locate(mut self) -> Result<StartingNode<M>, StartError> {
        let invalid = StartError::InvalidOptions;
        let parse = |members: &str| {
            NodeList::parse(members).map_err(|reason| invalid(format!("member list {members:?}: {reason}")))
        };
        if let Some(listen) = self.listen.filter(|listen| listen.port() == 0) {
            return Err(invalid(format!(
                "listen address {listen}: port 0 is not allowed; specify a fixed port"
            )));
        }
        let around = surroundings("node").map_err(StartError::Random)?;
        let credentials = match self.credentials.take() {
            Some(credentials) => credentials,
            None => {
                NodeCredentials::load(self.client_tls.take(), self.peer_tls.take(), self.allows_plaintext)
                    .map_err(StartError::Tls)?
                    .with_anonymous_clients(self.allows_anonymous)
            }
        };
        let around = Env { link: credentials.link(), ..around };
        let (cluster_id, service) = (self.cluster_name.clone(), self.service);
        let check_exposure = |listen, node| match credentials.exposure_of_node(listen) {
            Some(exposure) => Err(StartError::Exposed { listen, exposure, node }),
            None => Ok(()),
        };
        let (joined, is_new) = match &self.group {
            Group::Unset => return Err(invalid("the node has no group; call `member` or `join`".to_owned())),
            Group::Member { id, members } => (Joined { id: *id, nodes: parse(members)?.nodes() }, false),
            Group::Join { members } => {
                let members = parse(members)?;
                match join::earlier(service, &self.base_directory)? {
                    Some(joined) => (joined, false),
                    None => {
                        // The group may not add this node for a long time.
                        self.listen.map_or(Ok(()), |listen| check_exposure(listen, None))?;
                        (join::place(&members, &cluster_id, self.listen.is_some(), &around).await?, true)
                    }
                }
            }
        };
        let id = joined.id;
        let Some(advertised) = joined.nodes.get(&id).copied() else {
            let ids: Vec<String> = joined.nodes.keys().map(|node| node.0.to_string()).collect();
            return Err(invalid(format!(
                "node ID {} is not in the member list, whose IDs are {}",
                id.0,
                ids.join(", ")
            )));
        };
        let listen = match self.listen {
            Some(listen) => listen,
            None => own_address(id, advertised).await,
        };
        check_exposure(listen, Some((service.node_name(id), written(advertised))))?;
        let directory = self.base_directory.join(service.node_name(id));
        let disk = self.fit_to_disk(&directory).map_err(invalid)?;
        if is_new && let Err(error) = join::remember(&directory, &joined) {
            return Err(StartError::SaveAddress { directory, error });
        }
        let mut options = NodeOptions::new(Identity { cluster_id, service, id, nodes: joined.nodes });
        options.replica = self.replica.clone();
        let slow_after = SlowAfter::default();
        slow_after.set((!self.slow_request.is_zero()).then_some(self.slow_request));
        Ok(StartingNode {
            options,
            advertised,
            listen,
            watch: Watch::new(&directory),
            directory,
            slow_after,
            controls: None,
            exits_afterwards: false,
            builder: self,
            disk,
            surroundings: around,
            credentials,
        })
    }
}

impl<M: Served> StartingNode<M> {
    /// Opens the admin port with the additional routes `pages`, locks the data directory, runs `before_serving`, and starts
    /// the node.
    pub async fn start(
        self,
        pages: Router,
        before_serving: impl Future<Output = ()>,
    ) -> Result<RunningNode<M>, StartError> {
        let Self { options, advertised, listen, directory, watch, builder, disk, credentials, .. } = self;
        let Identity { id, service, .. } = options.identity;
        let aborted = |error: JoinError| StartError::Aborted(error.to_string());
        // Dropping the set aborts its tasks, so a failed or canceled start leaves nothing behind.
        let mut tasks = JoinSet::new();

        credentials.set_holder(&service.node_name(id), &written(advertised));
        let refused = Refused::new(watch.metrics.clone());
        let tls = credentials.has_tls().then(|| Server::with_credentials(credentials, refused));
        if let Some(tls) = tls.clone() {
            tasks.spawn(watch_certificates(tls, watch.metrics.clone()));
        }
        let mut addresses = Addresses { advertised: written(advertised), listen, admin: None };
        if let Some(address) = builder.admin {
            let bound = admin::bind(address, watch.clone(), pages).await;
            let (address, serving) = bound.map_err(|error| StartError::Admin { address, error })?;
            addresses.admin = Some(address);
            tasks.spawn(serving);
        }
        let (path, sizes, of_state) = (directory.clone(), builder.sizes, builder.compression);
        let compression = move |store: &str| if store == LOG_STORE { Compression::None } else { of_state };
        let open = move || LevelDbVolume::open_compressed(&path, sizes, compression);
        let opened = tokio::task::spawn_blocking(open).await;
        let volume = match opened.map_err(aborted)? {
            Ok(volume) => Arc::new(ClosableVolume::new(volume)),
            Err(error) => {
                tasks.shutdown().await;
                return Err(NodeError::from(error).into());
            }
        };
        let held = match builder.holds_upgrade {
            true => upgrade::hold(&*volume).await,
            false => upgrade::check_stored_hold(&*volume).await,
        };
        if let Err(error) = held {
            tasks.shutdown().await;
            return Err(error.into());
        }
        let listed = Joined { id, nodes: options.identity.nodes.clone() };
        before_serving.await;

        let asked = Asked {
            listen: Some(listen),
            joins: matches!(builder.group, Group::Join { .. }),
            controls: self.controls,
            rate_limiter: builder.rate_limit.map(|max| Arc::new(RateLimiter::new(max))),
            gateway: builder.gateway,
            authenticator: tls.clone().map(|tls| Arc::new(tls) as _),
            is_draining: watch.draining(),
            ..Asked::default()
        };
        let clock = self.surroundings.clock.clone();
        let ((ready, is_ready), (stop, stopped)) = (oneshot::channel(), oneshot::channel::<()>());
        // The node runs in a task, because a thread in `block_on` would be woken through the kernel for every event of the
        // driver.
        let node = tokio::spawn((builder.serve)(NodeParts {
            options,
            asked,
            volume: volume.clone(),
            surroundings: self.surroundings,
            observer: Arc::new(Both(LogObserver::new(service, self.slow_after), watch.metrics.clone())),
            ready,
            shutdown: Box::pin(async move { drop(stopped.await) }),
        }));
        let Ok(handle) = is_ready.await else {
            tasks.shutdown().await;
            node.await.map_err(aborted)??;
            return Err(StartError::Aborted("it stopped before it was listening".to_owned()));
        };

        // Only a start that the node has accepted may change the addresses of its next one.
        if let Err(error) = join::update(&directory, &listed) {
            tracing::warn!(target: "eraft::node", "cannot save this node's address in {}: {error}", directory.display());
        }
        tasks.spawn(disk.watch(handle.clone()));
        if let Some(tls) = tls {
            tasks.spawn(lead_while_open(handle.clone(), move || tls.is_open()));
        }
        let watched = handle.clone();
        watch.opened(Box::new(move || {
            let (handle, clock) = (watched.clone(), clock.clone());
            Box::pin(async move { status(&handle, &clock).await })
        }));
        let supervisor = Supervisor {
            node,
            stop,
            tasks,
            watch,
            volume,
            transfer_timeout: builder.transfer_timeout,
            exits_afterwards: self.exits_afterwards,
        };
        Ok(RunningNode::new(id, handle, addresses, directory, supervisor))
    }
}

/// Resolves the address of node `id`, which is configured as `known`. Retries until the name resolves, because a
/// starting container may not be in DNS yet.
async fn own_address(id: NodeId, known: SocketAddr) -> SocketAddr {
    let name = written(known);
    let mut is_told = false;
    loop {
        match look_up(&name).await {
            Ok(address) => return address,
            Err(reason) if !is_told => {
                is_told = true;
                tracing::warn!(
                    target: "eraft::node", node = %id, name, reason,
                    "waiting for this node's host name to resolve; pass --listen ADDRESS to start without waiting"
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(LOOK_UP_EVERY).await;
    }
}

/// Periodically warns about certificates that expire soon and records the expiry time in `metrics`.
async fn watch_certificates(server: Server, metrics: Arc<Metrics>) {
    loop {
        if let Some(ends) = server.ends() {
            metrics.certificate_ends(ends);
        }
        tokio::time::sleep(CERTIFICATES_EVERY).await;
    }
}
