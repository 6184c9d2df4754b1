//! Runs one node of a Raft group, in production or simulation: a replica with any client-facing state machine, and its
//! gRPC server.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::directory::check_identity;
use super::gateway::{Gateway, GatewayOptions};
use super::listen::{for_clients, for_operators, for_peers, listen, serve_router, server};
use super::machines::changes::ChangeLogs;
use super::machines::services::MachineServices;
use super::machines::txn::{Monitor, Worker};
use super::pipeline::erased::{AnyServed, erase};
use super::pipeline::requests::Pipeline;
use super::upgrade;
use crate::observe::{Both, Observer};
use crate::replica::{AnyMachine, Handle, Identity, Options, Replica, Setup};
use crate::service::{ClientService, Controls, RateLimiter, Served};
use eraft_client::Client;
use eraft_client::internal::*;
use eraft_env::{Env, spawn};
use eraft_proto::admin::admin_server::AdminServer;
use eraft_proto::admin::upgrade_server::UpgradeServer;
use eraft_proto::backup::backup_server::BackupServer;
use eraft_proto::kv::kv_server::KvServer;
use eraft_proto::raft::founding_server::FoundingServer;
use eraft_proto::raft::raft_server::RaftServer;
use eraft_raft as raft;
use eraft_storage::{BoxFuture, Volume};

#[cfg(not(madsim))]
use std::sync::atomic::AtomicBool;

#[cfg(not(madsim))]
use tonic_health::pb::health_server::HealthServer;

#[cfg(not(madsim))]
use super::admin::health::grpc::HealthService;
#[cfg(madsim)]
use super::gateway::grpc::KeyValueService;
#[cfg(not(madsim))]
use super::listen::api::add_apis;
#[cfg(not(madsim))]
use crate::service::Authenticator;
#[cfg(madsim)]
use eraft_proto::api::{
    coordination_server::CoordinationServer, key_value_server::KeyValueServer,
    prefixes_server::PrefixesServer,
};

#[cfg(not(madsim))]
pub use super::directory::inspect;
pub use super::directory::{IDENTITY_FILE, NO_NODE, read_identity};
pub use super::error::NodeError;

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

/// Runs a node with `machine`, which must be the same on all nodes of its group, until `shutdown` resolves or an error
/// occurs. `ready` receives the replica's handle once the node is listening. The handle lets the caller propose and
/// read without going through the network.
pub async fn serve<M: Served>(
    machine: M,
    options: NodeOptions,
    volume: Arc<dyn Volume>,
    surroundings: Env,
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
    pub live_migration: Arc<super::machines::shardkv::LiveMigration>,
    /// Identifies callers. Without it every caller is trusted.
    #[cfg(not(madsim))]
    pub authenticator: Option<Arc<dyn Authenticator>>,
    /// Set while the node is drained or about to stop, so that clients go elsewhere.
    #[cfg(not(madsim))]
    pub is_draining: Arc<AtomicBool>,
}

/// The controllers that a shard group follows.
pub struct Ctrlers {
    /// Their addresses, as the node was configured.
    pub addresses: Vec<String>,
    pub client: Arc<Client>,
}

/// The parts that a node is started with.
pub struct Node<M: Served> {
    pub machine: M,
    pub options: NodeOptions,
    pub asked: Asked,
    pub volume: Arc<dyn Volume>,
    pub surroundings: Env,
    pub observer: Arc<dyn Observer>,
    /// The controllers that the node's group follows, if there are any.
    pub ctrlers: Option<Ctrlers>,
    pub ready: Option<oneshot::Sender<Handle<M>>>,
}

/// Like [`serve`], with a background task that runs as long as the replica does.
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
    let on_ready = Box::new(move |handle: Handle| {
        let work = beside(handle.typed()).map(tokio::spawn);
        if let Some(ready) = ready {
            let _ = ready.send(handle.typed());
        }
        work
    });
    let node = ErasedNode {
        machine: erase(machine),
        options,
        asked,
        volume,
        surroundings,
        observer,
        ctrlers,
        on_ready,
        #[cfg(not(madsim))]
        custom,
        shutdown: Box::pin(shutdown),
    };
    node.run().await
}

/// A [`Node`] and its callbacks, without type parameters.
struct ErasedNode<'a> {
    machine: AnyServed,
    options: NodeOptions,
    asked: Asked,
    volume: Arc<dyn Volume>,
    surroundings: Env,
    observer: Arc<dyn Observer>,
    ctrlers: Option<Ctrlers>,
    /// Called when the node listens. Returns the task that runs beside the replica.
    on_ready: Box<dyn FnOnce(Handle) -> Option<JoinHandle<()>> + Send + 'a>,
    #[cfg(not(madsim))]
    custom: Option<super::CustomService>,
    shutdown: future::BoxFuture<'a, ()>,
}

impl<'a> ErasedNode<'a> {
    /// An `async fn` is compiled in every crate that awaits it. Behind this box, the node is compiled only here.
    #[inline(never)]
    fn run(self) -> future::BoxFuture<'a, Result<(), NodeError>> {
        Box::pin(run(self))
    }
}

async fn run(node: ErasedNode<'_>) -> Result<(), NodeError> {
    let ErasedNode {
        machine,
        options,
        asked,
        volume,
        surroundings,
        observer,
        ctrlers,
        on_ready,
        shutdown,
        ..
    } = node;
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
    let listener = {
        let further = node.custom.as_ref().map_or(&[][..], |custom| &custom.further_addresses);
        listener.also_on(further).await?.with_authenticator(asked.authenticator)
    };
    let store = check_identity(&*volume, &identity, &surroundings, raft.mutants).await?;
    if let Some(ctrlers) = &ctrlers {
        super::machines::epochs::restore(ctrlers.client.epochs(), &*volume).await?;
    }

    let change_logs = Arc::new(ChangeLogs::new(identity.service, identity.id, &surroundings, raft.mutants));
    let monitor = Arc::new(Monitor::default());
    let records = Arc::new(super::machines::records::RecordBytes::uncounted());
    let of_service = Both(change_logs.clone(), Arc::new(Both(monitor.clone(), records.clone())));
    let setup = Setup {
        machine: AnyMachine(machine.clone()),
        config: raft,
        identity: identity.clone(),
        options: replica_options,
        surroundings: surroundings.clone(),
        observer: Arc::new(Both(observer.clone(), Arc::new(of_service))),
        volume: volume.clone(),
    };
    let replica: Replica = Replica::open_newcomer(setup, store, asked.joins).await?;
    let claims_until = replica.grace_period().map(|period| surroundings.clock.sleep(period));
    let handle = replica.handle();
    upgrade::check_start(&handle, identity.id)?;
    handle.set_replaying(asked.data_lost && ctrlers.is_some());
    if ctrlers.is_some() {
        handle.follow_ctrlers();
    }
    let (stop, stopped) = oneshot::channel::<()>();
    let raft_server = RaftServer::new(handle.raft_service())
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let id = identity.id;
    let clock = surroundings.clock.clone();
    let expiry =
        super::machines::expiry::run(machine.clone(), handle.clone(), records.clone(), clock.clone());
    handle.set_txn_monitor(monitor.clone());
    let services = MachineServices {
        records,
        change_logs: Some(change_logs),
        monitor: monitor.clone(),
        live_migration: asked.live_migration,
        ..MachineServices::default()
    };
    let mut pipeline = Pipeline::new(services, machine.clone(), handle.clone(), identity, surroundings);
    pipeline.observer = observer;
    pipeline.rate_limiter = asked.rate_limiter.clone();
    if let Some(Ctrlers { addresses, client }) = ctrlers {
        pipeline.epochs = client.epochs().clone();
        pipeline.services.ctrlers = addresses.into();
        pipeline.services.ctrlers_client = Some(client);
    }
    let service: ClientService = ClientService::of(pipeline.clone(), asked.controls);
    // The gateway holds only a weak reference, so that open connections do not keep the data directory locked.
    let shared = Arc::new(pipeline);
    let gateway = Gateway::of_node(&shared, address, asked.gateway, asked.rate_limiter);
    let store = gateway.store().clone();
    let ctrlers = shared.services.ctrlers_client.clone();
    let worker = Worker { machine, handle: handle.clone(), clock: clock.clone(), store, ctrlers, monitor };
    let epochs = super::machines::epochs::maintain(
        shared.epochs.clone(),
        shared.identity.service,
        handle.clone(),
        volume,
        clock.clone(),
    );
    let kv_server = KvServer::new(service.clone())
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    #[cfg(not(madsim))]
    let sessions = shared.clone();
    #[cfg(not(madsim))]
    let server = server();
    #[cfg(madsim)]
    let server = server(shared.surroundings.link.clone(), id);
    let router = server
        .add_service(for_peers(raft_server))
        .add_service(for_peers(FoundingServer::new(handle.raft_service())))
        .add_service(for_clients(kv_server))
        .add_service(for_clients(BackupServer::new(service.clone())))
        .add_service(for_operators(UpgradeServer::new(service.clone())))
        .add_service(for_operators(AdminServer::new(service)));
    #[cfg(not(madsim))]
    let router = {
        let advertised = eraft_env::names::written(address);
        let health =
            HealthService::of_node(handle.clone(), asked.is_draining, gateway.clone(), clock.clone());
        add_apis(router, gateway, clock.clone(), Some(&advertised), health.readiness())
            .with_unsent(shared.unsent.clone())
            .with_custom(node.custom)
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
    #[cfg(madsim)]
    let router = router.add_service(for_clients(PrefixesServer::new(KeyValueService::new(gateway.clone()))));
    let stopped = async move {
        let _ = stopped.await;
    };
    let shutdown = {
        let clock = clock.clone();
        async move {
            shutdown.await;
            clock.catch_up().await;
        }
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
    let upkeep = spawn(future::join4(handle.clone().adopt_identity(), expiry, epochs, worker.run()));
    let work = on_ready(handle);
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
