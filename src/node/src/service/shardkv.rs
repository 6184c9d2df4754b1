//! Runs one node of a group of the sharded store, real or simulated.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use super::machines::shardkv::worker::{Worker, ctrlers_client};
use crate::observe::Observer;
use crate::replica::{Handle, Identity, Service};
use crate::service::error::NodeError;
use crate::service::node::{Asked, Ctrlers, Node, NodeOptions, serve_with};
use eraft_base::types::{GroupId, NodeId};
use eraft_client::Client;
use eraft_client::internal::*;
use eraft_env::Env;
use eraft_env::names::written;
use eraft_env::timers::Clock;
use eraft_machine::kv::KvLimits;
use eraft_machine::shardkv::ShardMachine;
use eraft_storage::{BoxFuture, Volume};

pub use super::machines::shardkv::LiveMigration;
pub use super::machines::shardkv::worker::MigrationOptions;

/// A group that has not joined within this time may wait for long.
const STANDBY_AFTER: Duration = Duration::from_secs(2);

/// The options of a node of a group.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// The options that every node has. The service in its identity says which group the node belongs to.
    pub node: NodeOptions,
    /// The limits for clients' keys, values and sessions.
    pub limits: KvLimits,
    /// The controllers, whose configs the group follows.
    pub ctrlers: BTreeMap<NodeId, SocketAddr>,
    /// The timeouts and rate limits of shard migration.
    pub migration: MigrationOptions,
}

impl GroupOptions {
    /// The defaults for the node that `identity` names.
    pub fn new(identity: Identity, ctrlers: BTreeMap<NodeId, SocketAddr>) -> Self {
        let (limits, migration) = (KvLimits::default(), MigrationOptions::default());
        Self { node: NodeOptions::new(identity), limits, ctrlers, migration }
    }

    /// Returns the group that the node belongs to, or an error if its service is another one.
    fn group(&self) -> Result<GroupId, NodeError> {
        match self.node.identity.service {
            Service::Shard(GroupId(0)) => {
                Err(NodeError::Options("group ID 0 is reserved; group IDs start at 1".to_owned()))
            }
            Service::Shard(group) => Ok(group),
            other => Err(NodeError::Options(format!(
                "a node of the service \"{other}\" does not belong to a shard group"
            ))),
        }
    }
}

/// Runs a node of a group until `shutdown` resolves or something fails. It serves the group's shards and, while it
/// leads, follows the controllers' configs and moves shards. `ready` gets the replica's handle once it listens.
pub async fn serve(
    options: GroupOptions,
    volume: Arc<dyn Volume>,
    surroundings: Env,
    observer: Arc<dyn Observer>,
    ready: Option<oneshot::Sender<Handle<ShardMachine>>>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    serve_at(Asked::default(), options, volume, surroundings, observer, ready, shutdown).await
}

/// Like [`serve`], with the command-line options in `asked`.
pub async fn serve_at(
    asked: Asked,
    options: GroupOptions,
    volume: Arc<dyn Volume>,
    surroundings: Env,
    observer: Arc<dyn Observer>,
    ready: Option<oneshot::Sender<Handle<ShardMachine>>>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    let group = options.group()?;
    options.migration.check().map_err(NodeError::Options)?;
    if options.ctrlers.is_empty() {
        return Err(NodeError::Options("no controller addresses are configured".to_owned()));
    }
    let GroupOptions { node, limits, ctrlers, migration } = options;
    let machine = ShardMachine::new(group, limits, node.raft.mutants)?;
    let identity = node.identity.clone();
    let around = surroundings.clone();
    let addresses: Vec<String> = ctrlers.values().map(|address| written(*address)).collect();
    let client = Arc::new(ctrlers_client(&identity, ctrlers, around.clone()));
    client.epochs().controllers.follow(&addresses);
    let remembering = Box::pin(super::machines::shardkv::known_ctrlers::maintain(
        client.clone(),
        addresses.clone(),
        volume.clone(),
    ));
    let ctrlers = Some(Ctrlers { addresses, client: client.clone() });
    let data_lost = asked.data_lost;
    let live = asked.live_migration.clone();
    let node = Node { machine, options: node, asked, volume, surroundings, observer, ctrlers, ready };
    let work = move |handle| {
        let worker = Worker::new(
            group,
            &identity,
            client.clone(),
            migration,
            around.clone(),
            Handle::clone(&handle),
            data_lost,
        )
        .with(live);
        background(worker, remembering, client, handle, around.clock)
    };
    serve_with(node, |handle| Some(work(handle)), shutdown).await
}

/// Boxes the work beside the replica, so that it is compiled only in this crate.
#[inline(never)]
fn background(
    worker: Worker,
    remembering: BoxFuture<()>,
    ctrlers: Arc<Client>,
    handle: Handle<ShardMachine>,
    clock: Clock,
) -> BoxFuture<()> {
    let following = follow_ctrlers(ctrlers, handle, clock);
    Box::pin(futures_util::future::join3(remembering, following, worker.run()).map(drop))
}

/// Follows the controllers' members. Followers need their addresses too: they forward
/// requests, and may become the leader.
async fn follow_ctrlers(ctrlers: Arc<Client>, handle: Handle<ShardMachine>, clock: Clock) {
    let registered = async {
        while handle.identities().of_cluster().id == 0 {
            clock.sleep(Duration::from_millis(200)).await;
        }
    };
    // A standby group can outlive the controllers in its flags. Its poll is then restarted, because any cluster could answer it.
    let standing_by = async {
        clock.sleep(STANDBY_AFTER).await;
        ctrlers.follow().await;
    };
    tokio::select! {
        biased;
        () = registered => {}
        () = standing_by => {}
    }
    ctrlers.assign_cluster(handle.identities().of_cluster().id);
    ctrlers.follow_controllers(move || handle.identities().of_cluster()).await;
}
