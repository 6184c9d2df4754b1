//! Runs one node of a Raft group, in production or simulation: a replica with any client-facing state machine, and its
//! gRPC server.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
#[cfg(not(madsim))]
use std::sync::atomic::AtomicBool;

use prost::Message as _;
use tokio::sync::oneshot;
#[cfg(not(madsim))]
use tonic_health::pb::health_server::HealthServer;

#[cfg(not(madsim))]
use super::api::add_apis;
use super::changes::ChangeLogs;
#[cfg(madsim)]
use super::gateway::grpc::KeyValueService;
use super::gateway::{Gateway, GatewayOptions};
use super::listen::{for_clients, for_operators, for_peers, listen, serve_router, server};
use super::txn::{Monitor, Worker};
#[cfg(not(madsim))]
use crate::replica::inspect::{self, Inspection};
use crate::replica::{FORMAT_VERSION, Handle, Identity, LOG_STORE, Options, Replica, ReplicaError, Setup};
#[cfg(not(madsim))]
use crate::service::Authenticator;
#[cfg(not(madsim))]
use crate::service::health::grpc::HealthService;
use crate::service::{ClientService, Controls, RateLimiter, Served};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{NodeId, StoreId};
use eraft_client::Client;
use eraft_env::observe::{Both, Observer};
use eraft_env::{Surroundings, spawn};
use eraft_machine::kv::LimitError;
use eraft_proto::admin::admin_server::AdminServer;
#[cfg(madsim)]
use eraft_proto::api::{coordination_server::CoordinationServer, key_value_server::KeyValueServer};
use eraft_proto::backup::backup_server::BackupServer;
use eraft_proto::kv::kv_server::KvServer;
use eraft_proto::raft as pb;
use eraft_proto::raft::founding_server::FoundingServer;
use eraft_proto::raft::raft_server::RaftServer;
use eraft_raft as raft;
use eraft_storage::{BoxFuture, StorageError, Volume};

/// The small file that identifies the node that owns a data directory.
#[doc(hidden)]
pub const IDENTITY_FILE: &str = "identity";

/// The error message for a directory without an identity file.
#[doc(hidden)]
pub const NO_NODE: &str = "it is not a node's data directory: it has no file \"identity\"; node directories are named DIR/n1, \
 DIR/ctrler/n1 or DIR/g100/n1";

/// What to do about a data directory that lacks something.
const PUT_IT_BACK: &str = "restore it, or move the data directory aside so that the node rejoins as it would after a disk replacement";

/// What is said of a data directory that has a state and no log.
const LOG_IS_MISSING: &str = "the state store exists but the Raft log is missing, so this node has lost its \
     votes and acknowledged entries";

/// gRPC messages are at most this large, in both directions; larger ones are cut into frames.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The options of a node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The node's id, group and addresses.
    pub identity: Identity,
    /// The Raft core's limits, and its mutant if it has one.
    pub raft: raft::Config,
    /// The replica's timeouts and limits.
    pub replica: Options,
}

impl NodeOptions {
    /// The defaults for the node that `identity` names.
    pub fn new(identity: Identity) -> Self {
        let raft = raft::Config::new(identity.id);
        Self { identity, raft, replica: Options::default() }
    }
}

/// The reason why a node did not start or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NodeError {
    /// The options are invalid.
    #[error("{0}")]
    Options(String),
    /// The state machine's limits are invalid.
    #[error("{0}")]
    Limits(#[from] LimitError),
    /// The data directory belongs to another node.
    #[error("{0}")]
    Identity(String),
    /// The address cannot be listened on.
    #[error("cannot listen on {address}: {reason}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system's error message.
        reason: String,
    },
    /// The replica failed.
    #[error("{0}")]
    Replica(#[from] ReplicaError),
}

impl From<StorageError> for NodeError {
    fn from(error: StorageError) -> Self {
        NodeError::Replica(error.into())
    }
}

/// Runs a node with `machine`, which must be the same on all nodes of its group, until `shutdown` resolves or an error
/// occurs. `ready` receives the replica's handle once the node is listening. The handle lets the caller propose and
/// read without going through the network.
pub async fn serve<M: Served>(
    machine: M,
    options: NodeOptions,
    volume: Arc<dyn Volume>,
    surroundings: Surroundings,
    observer: Arc<dyn Observer>,
    ready: Option<oneshot::Sender<Handle<M>>>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    let (asked, ctrlers) = (Asked::default(), None);
    let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers, ready };
    serve_with(node, |_| None, shutdown).await
}

/// Node options that only the command line sets.
#[derive(Clone, Default)]
#[doc(hidden)]
pub struct Asked {
    /// The address to listen on, if it differs from the advertised address.
    pub listen: Option<SocketAddr>,
    /// The node joins an existing group and never bootstraps one; `identity.nodes` is used only to discover the group.
    pub joins: bool,
    /// The group's data is permanently lost, and the group restarts with the data that other groups still hold.
    pub data_lost: bool,
    /// The settings that operators may change.
    pub controls: Option<Arc<dyn Controls>>,
    /// The per-client rate limiter, if any.
    pub rate_limiter: Option<Arc<RateLimiter>>,
    /// The settings of the HTTP and typed gRPC APIs.
    pub gateway: GatewayOptions,
    /// The settings and the local state of live shard migration.
    pub live_migration: Arc<super::shardkv::LiveMigration>,
    /// Identifies callers. Without it every caller is trusted.
    #[cfg(not(madsim))]
    pub authenticator: Option<Arc<dyn Authenticator>>,
    /// Set while the node is drained or about to stop, so that clients go elsewhere.
    #[cfg(not(madsim))]
    pub is_draining: Arc<AtomicBool>,
}

/// The controllers that a shard group follows.
#[doc(hidden)]
pub struct Ctrlers {
    /// Their addresses, as the node was configured.
    pub addresses: Vec<String>,
    pub client: Arc<Client>,
}

/// The parts that a node is started with.
#[doc(hidden)]
pub struct Node<M: Served> {
    pub machine: M,
    pub options: NodeOptions,
    pub asked: Asked,
    pub volume: Arc<dyn Volume>,
    pub surroundings: Surroundings,
    pub observer: Arc<dyn Observer>,
    /// The controllers that the node's group follows, if there are any.
    pub ctrlers: Option<Ctrlers>,
    pub ready: Option<oneshot::Sender<Handle<M>>>,
}

/// Like [`serve`], with a background task that runs as long as the replica does.
#[doc(hidden)]
pub async fn serve_with<M: Served>(
    node: Node<M>,
    beside: impl FnOnce(Handle<M>) -> Option<BoxFuture<()>> + Send,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    serve_with_custom(
        node,
        beside,
        #[cfg(not(madsim))]
        None,
        shutdown,
    )
    .await
}

/// Like [`serve_with`], with an additional service on the node's port.
pub(crate) async fn serve_with_custom<M: Served>(
    node: Node<M>,
    beside: impl FnOnce(Handle<M>) -> Option<BoxFuture<()>> + Send,
    #[cfg(not(madsim))] custom: Option<super::CustomService>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    let Node { machine, options, asked, volume, surroundings, observer, ctrlers, ready } = node;
    let NodeOptions { identity, raft, replica: replica_options } = options;
    replica_options.check().map_err(NodeError::Options)?;
    let address = *identity.nodes.get(&identity.id).ok_or_else(|| {
        NodeError::Options(format!(
            "node ID {} is not among the {} configured nodes",
            identity.id,
            identity.nodes.len()
        ))
    })?;
    let listener = listen(asked.listen.unwrap_or(address)).await?;
    #[cfg(not(madsim))]
    let listener = listener.with_authenticator(asked.authenticator);
    let store = check_identity(&*volume, &identity, &surroundings, raft.mutants).await?;
    if let Some(ctrlers) = &ctrlers {
        super::epochs::restore(ctrlers.client.epochs(), &*volume).await?;
    }

    let change_logs = Arc::new(ChangeLogs::new(identity.service, identity.id, &surroundings, raft.mutants));
    let monitor = Arc::new(Monitor::default());
    let records = Arc::new(super::records::RecordBytes::uncounted());
    let of_service = Both(change_logs.clone(), Arc::new(Both(monitor.clone(), records.clone())));
    let setup = Setup {
        machine: machine.clone(),
        config: raft,
        identity: identity.clone(),
        options: replica_options,
        surroundings: surroundings.clone(),
        observer: Arc::new(Both(observer.clone(), Arc::new(of_service))),
        volume: volume.clone(),
    };
    let replica = match asked.joins {
        true => Replica::open_or_join(setup, store).await?,
        false => Replica::open_or_found(setup, store).await?,
    };
    let claims_until = replica.grace_period().map(|period| surroundings.clock.sleep(period));
    let handle = replica.handle();
    handle.set_replaying(asked.data_lost && ctrlers.is_some());
    let (stop, stopped) = oneshot::channel::<()>();
    let raft_server = RaftServer::new(handle.raft_service())
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let (id, clock) = (identity.id, surroundings.clock.clone());
    let expiry = super::expiry::run(machine.clone(), handle.clone(), records.clone(), clock.clone());
    let mut service = ClientService::new(machine.clone(), handle.clone(), identity, surroundings);
    service.records = records;
    let service = service
        .observed_by(observer)
        .following(ctrlers)
        .controlled_by(asked.controls)
        .migrating(asked.live_migration)
        .with_change_logs(change_logs)
        .monitored_by(monitor.clone())
        .rate_limited_by(asked.rate_limiter.clone());
    // The gateway holds only a weak reference, so that open connections do not keep the data directory locked.
    let shared = Arc::new(service.clone());
    let gateway = Gateway::of_node(&shared, address, asked.gateway, asked.rate_limiter);
    let store = gateway.store().clone();
    let ctrlers = service.ctrlers_client.clone();
    let worker = Worker { machine, handle: handle.clone(), clock: clock.clone(), store, ctrlers, monitor };
    let epochs = super::epochs::maintain(
        service.epochs.clone(),
        service.identity.service,
        handle.clone(),
        volume,
        clock.clone(),
    );
    let kv_server = KvServer::new(service.clone())
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    #[cfg(not(madsim))]
    let sessions = shared.clone();
    let router = server()
        .add_service(for_peers(raft_server))
        .add_service(for_peers(FoundingServer::new(handle.raft_service())))
        .add_service(for_clients(kv_server))
        .add_service(for_clients(BackupServer::new(service.clone())))
        .add_service(for_operators(AdminServer::new(service)));
    #[cfg(not(madsim))]
    let router = {
        let advertised = eraft_env::names::written(address);
        let health =
            HealthService::of_node(handle.clone(), asked.is_draining, gateway.clone(), clock.clone());
        add_apis(router, gateway, clock.clone(), Some(&advertised), health.readiness())
            .with_unsent(shared.unsent.clone())
            .with_custom(custom)
            .add_service(for_operators(HealthServer::new(health)))
    };
    #[cfg(madsim)]
    let router = router.add_service(for_clients(
        KeyValueServer::new(KeyValueService::new(gateway.clone()))
            .max_decoding_message_size(gateway.message_bytes_max()),
    ));
    #[cfg(madsim)]
    let router = router.add_service(for_clients(
        CoordinationServer::new(KeyValueService::new(gateway.clone()))
            .max_decoding_message_size(gateway.transaction_bytes_max()),
    ));
    let stopped = async move {
        let _ = stopped.await;
    };
    #[cfg(not(madsim))]
    let serving = serve_router(router, listener, id, clock, Some(sessions), stopped);
    #[cfg(madsim)]
    let serving = serve_router(router, listener, id, clock, stopped);
    let server = spawn(serving);
    // Requests wait in the inbox meanwhile, and a caller that awaits `ready` finds a node that is about to lead.
    if let Some(claims_until) = claims_until {
        claims_until.await;
    }
    let upkeep =
        spawn(futures_util::future::join4(handle.clone().adopt_identity(), expiry, epochs, worker.run()));
    let work = beside(handle.clone()).map(tokio::spawn);
    if let Some(ready) = ready {
        let _ = ready.send(handle);
    }
    let result = replica.run(shutdown).await;
    // The replica has stopped; connections end with it, so the server need not wait for its clients.
    let _ = stop.send(());
    if let Some(work) = work {
        work.abort();
    }
    upkeep.abort();
    server.abort();
    Ok(result?)
}

/// Reads the identity of the node that owns `volume`.
pub(super) async fn read_identity(volume: &dyn Volume) -> Result<pb::Identity, NodeError> {
    let Some(bytes) = volume.read_file(IDENTITY_FILE).await? else {
        return Err(NodeError::Identity(NO_NODE.to_owned()));
    };
    decode_identity(&bytes).map_err(NodeError::from)
}

/// Opens the stores of a stopped node without repairing them. `volume` must be a copy of the data directory.
#[cfg(not(madsim))]
#[doc(hidden)]
pub async fn inspect(volume: &dyn Volume) -> Result<(pb::Identity, Inspection), NodeError> {
    Ok((read_identity(volume).await?, inspect::inspect(volume).await?))
}

/// Reads the content of the identity file. An empty one would decode, too.
fn decode_identity(bytes: &[u8]) -> Result<pb::Identity, ReplicaError> {
    let damaged = |reason: String| {
        ReplicaError::Inconsistent(format!("the file {IDENTITY_FILE:?} is corrupt: {reason}; {PUT_IT_BACK}"))
    };
    let found = pb::Identity::decode(bytes).map_err(|error| damaged(error.to_string()))?;
    if found.format_version == 0 { Err(damaged("it has no format version".to_owned())) } else { Ok(found) }
}

/// Writes this node's identity and a new store ID to an empty data directory, or checks that an existing directory has
/// the same identity. Returns the store ID.
///
/// A directory whose stores were deleted gets a new store ID, because the node would otherwise vote as if it still had
/// its data. For the same reason, a directory that has a state but has lost its log is rejected.
pub(super) async fn check_identity(
    volume: &dyn Volume,
    identity: &Identity,
    surroundings: &Surroundings,
    mutants: Mutants,
) -> Result<StoreId, NodeError> {
    let own = pb::Identity {
        format_version: FORMAT_VERSION,
        cluster_id: identity.cluster_id.clone(),
        node_id: identity.id.0,
        service: identity.service.to_string(),
        store: surroundings.draws.own_site("store", identity.id.0).next().between(1, u64::MAX),
        alone_from: 0,
    };
    let Some(bytes) = volume.read_file(IDENTITY_FILE).await? else {
        if let Some(store) = volume.list().await?.first() {
            let reason = format!(
                "the store {store:?} exists, but the file {IDENTITY_FILE:?} that identifies its node is \
                 missing; {PUT_IT_BACK}"
            );
            return Err(ReplicaError::Inconsistent(reason).into());
        }
        volume.replace_file(IDENTITY_FILE, own.encode_to_vec()).await?;
        return Ok(StoreId(own.store));
    };
    let found = decode_identity(&bytes)?;
    let differs = |what: &str, found: &dyn std::fmt::Display, own: &dyn std::fmt::Display| {
        Err(NodeError::Identity(format!(
            "{what} mismatch: the stored data was written for {what} {found}, but this process is \
             configured for {what} {own}"
        )))
    };
    let quoted = |name: &str| format!("{name:?}");
    if found.format_version != own.format_version {
        differs("format", &found.format_version, &own.format_version)
    } else if found.cluster_id != own.cluster_id {
        differs("cluster", &quoted(&found.cluster_id), &quoted(&own.cluster_id))
    } else if found.service != own.service {
        differs("service", &quoted(&found.service), &quoted(&own.service))
    } else if found.node_id != own.node_id {
        differs("node", &NodeId(found.node_id), &identity.id)
    } else {
        mutate!(mutants, (), FoundingNameNotDurable => return Ok(StoreId(own.store)));
        let stores = volume.list().await?;
        // The log is made before the state, so no crash leaves the state alone. The state may be as empty as that of a new
        // node: it reaches the disk later than the log.
        if !stores.is_empty() && !stores.iter().any(|store| store == LOG_STORE) {
            return Err(ReplicaError::Inconsistent(format!("{LOG_IS_MISSING}; {PUT_IT_BACK}")).into());
        }
        if found.store != 0 && !stores.is_empty() {
            return Ok(StoreId(found.store));
        }
        // Give the directory a new id. Older data directories have none yet. One without stores was emptied, or was made a
        // moment ago, so that no other node knows its id.
        volume.replace_file(IDENTITY_FILE, own.encode_to_vec()).await?;
        Ok(StoreId(own.store))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::replica::Service;
    use eraft_env::buggify::Buggify;
    use eraft_env::link::Link;
    use eraft_env::random::Draws;
    use eraft_env::timers::Clock;
    use eraft_storage::memory::MemoryVolume;

    /// With its old ID, the member would count as holding the writes that it has acknowledged, and they could be lost.
    #[tokio::test]
    async fn a_directory_without_its_stores_gets_another_id() {
        let (id, volume) = (NodeId(1), MemoryVolume::default());
        let identity =
            Identity { cluster_id: "c".into(), service: Service::Kv, id, nodes: Default::default() };
        let start = async |seed| {
            let (clock, draws) = (Clock::default(), Draws::new(seed, "identity"));
            let around = Surroundings { link: Link, clock, draws, buggify: Buggify };
            let store = check_identity(&volume, &identity, &around, Mutants::default()).await;
            drop(volume.open("log").await.expect("a store"));
            store.expect("it is the same node")
        };
        let first = start(1).await;
        assert_eq!(start(2).await, first);
        volume.remove("log").await.expect("it is closed");
        let second = start(3).await;
        assert!(second != first && start(4).await == second);
    }

    /// Before its state reaches the disk, such a member's directory looks like that of a node that has never had a group.
    #[tokio::test]
    async fn a_directory_without_its_log_is_refused_even_if_its_state_is_empty() {
        let (id, volume) = (NodeId(1), MemoryVolume::default());
        let identity =
            Identity { cluster_id: "c".into(), service: Service::Kv, id, nodes: Default::default() };
        let (clock, draws) = (Clock::default(), Draws::new(1, "identity"));
        let around = Surroundings { link: Link, clock, draws, buggify: Buggify };
        let check = async || check_identity(&volume, &identity, &around, Mutants::default()).await;
        check().await.expect("it is new");
        for name in ["log", "state.0"] {
            drop(volume.open(name).await.expect("a store"));
        }
        let first = check().await.expect("it is whole");
        volume.remove("log").await.expect("it is closed");
        let error = check().await.expect_err("the log is missing").to_string();
        assert!(error.contains("the Raft log is missing") && error.contains("disk replacement"), "{error}");
        drop(volume.open("log").await.expect("it is put back"));
        assert_eq!(check().await.ok(), Some(first), "nothing was changed");
    }
}
