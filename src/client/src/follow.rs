//! Keeps a long-lived client's addresses current while the client is idle.
//!
//! The client holds a long poll for the members of the only group, or for the controllers, which know the addresses of all other
//! groups. The leader answers as soon as a member is added, so the client learns of a replacement before the old member stops.
//! If no known address leads to the leader, the client asks its seed endpoints again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use easy_ext::ext;
use futures_util::future::join_all;
use tokio::task::JoinHandle;

use crate::cluster::Members;
use crate::discover::{Discovered, Expected, ask_all};
use crate::group::Group;
use crate::patience::EXTENSION_MAX;
use crate::session::{Request, Router as _};
use crate::{Client, ClientOptions, Endpoints, Env, Epochs, Outcome, Role, Topology, named_members};
use eraft_env::BoxFuture;
use eraft_proto::kv as pb;
use eraft_proto::kv::{done, request};
use eraft_proto::raft::GroupIdentity;

/// The duration of a long poll. It also bounds the backoff after failed polls.
const POLL: Duration = Duration::from_secs(5);

/// The time that a poll has for finding the leader, and a seed for answering.
const SEARCH: Duration = Duration::from_secs(2);

/// The backoff between the attempts of one poll. Nobody waits for them, and every idle client makes them during an outage.
const BACKOFF_MS: (u64, u64) = (250, 2_000);

/// The pause after the first failed poll.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// The task that follows a client's cluster. Dropping this value stops it.
pub(crate) struct Follower(JoinHandle<()>);

impl Follower {
    pub fn spawn(client: &Client, seeds: Endpoints) -> Self {
        Self(eraft_env::spawn(follow(group_of(client), Some(seeds), GroupIdentity::default)))
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The methods for the clients that a node uses for its own work.
#[ext(FollowExt)]
impl Client {
    /// Sets the ID of the node's cluster, which is 0 until its group has registered. The client no longer pins the first cluster
    /// that answers, because a node that has once reached a wrong address could never recover from that.
    pub fn assign_cluster(&self, cluster: u64) {
        self.context.cluster.assign(cluster);
    }

    /// The registered identities that the client has learned, from configs and from [`Self::follow`].
    pub fn epochs(&self) -> &Arc<Epochs> {
        &self.context.cluster.epochs
    }

    /// Returns a future that follows the members and never completes.
    pub fn follow(&self) -> BoxFuture<()> {
        self.follow_controllers(GroupIdentity::default)
    }

    /// Like [`Self::follow`], but skips the members that a forced recovery has replaced. `controllers` returns the latest known identity.
    pub fn follow_controllers(
        &self,
        controllers: impl Fn() -> GroupIdentity + Send + 'static,
    ) -> BoxFuture<()> {
        Box::pin(follow(group_of(self), None, controllers))
    }

    /// Makes the client fall back to `addresses`, which an earlier process has learned.
    pub fn restore_members(&self, addresses: Vec<String>) {
        self.context.cluster.epochs.controllers.follow(&addresses);
        self.context.cluster.members().addresses = addresses;
    }

    /// Lets the client take its first config from `endpoints` if the controllers do not answer.
    pub fn set_endpoints(&self, endpoints: &Endpoints) {
        self.context.cluster.endpoints.get_or_init(|| endpoints.dialable());
    }

    /// Resolves once [`Self::follow`] has heard of the members since the last call.
    pub async fn members_heard(&self) {
        self.context.cluster.members_heard.notified().await;
    }

    /// The members that [`Self::follow`] has last heard of.
    pub fn followed_members(&self) -> Members {
        self.context.cluster.members().clone()
    }
}

/// Returns the group to follow, with its own connections, because a long poll delays the detection of a dead connection.
fn group_of(client: &Client) -> Group {
    let own = client.one_group().0.context();
    let options = ClientOptions { backoff_ms: BACKOFF_MS, ..own.options.clone() };
    Group::configured(own.with_options(options))
}

async fn follow(group: Group, seeds: Option<Endpoints>, controllers: impl Fn() -> GroupIdentity) {
    let (context, mut known, mut pause) = (group.context(), Vec::new(), PAUSE_MIN);
    let mut epochs = Bytes::new();
    loop {
        group.require_controllers(controllers());
        // After a failure nothing is known, so the next leader answers immediately.
        let poll = pb::Members {
            known: std::mem::take(&mut known),
            wait_ms: POLL.as_millis() as u64,
            epochs: Some(epochs.clone()),
        };
        let extends_to = Some(context.clock().now().after(EXTENSION_MAX));
        let request = Request { extends_to, ..Request::new(request::Operation::Members(poll)) };
        if let Outcome::Ok(pb::Done { result: Some(done::Result::Members(members)), .. }) =
            group.send(&request, context.clock().now().after(POLL + SEARCH)).await
        {
            known = members.addresses;
            epochs = members.epochs;
            pause = PAUSE_MIN;
            if !context.cluster.is_unregistered() {
                context.cluster.epochs.learn_encoded(&epochs);
                context.cluster.epochs.controllers.follow(&known);
            }
            *context.cluster.members() = Members { addresses: known.clone(), has_moved: group.has_moved() };
            context.cluster.members_heard.notify_one();
            continue;
        }
        context.cluster.epochs.controllers.note_silence();
        if let Some(seeds) = &seeds {
            ask_seeds(&group, seeds).await;
        }
        context.clock().sleep(pause).await;
        pause = POLL.min(2 * pause);
    }
}

/// Learns the members that each seed reports. One answer is not enough, because a removed member reports old addresses.
async fn ask_seeds(group: &Group, seeds: &Endpoints) {
    let context = group.context();
    let expected = Expected { name: &context.options.cluster_id, id: context.cluster.id() };
    let seeds = seeds.dialable();
    let asked: Vec<_> =
        seeds.chunks(1).map(|seed| ask_all(seed, &context.surroundings, SEARCH, expected)).collect();
    let mut addresses = Vec::new();
    for found in join_all(asked).await.into_iter().flatten() {
        let (Topology::Single(members) | Topology::Sharded(members)) = found.topology;
        addresses.extend_from_slice(members.as_slice());
    }
    addresses.sort_unstable();
    addresses.dedup();
    if !addresses.is_empty() {
        context.cluster.members().addresses = addresses;
    }
}

impl Discovered {
    /// Creates a client of this cluster that follows its members in the background, and falls back to `seeds`. Replaces
    /// `options.nodes`. With `forwards`, the client is that of a standalone gateway.
    pub fn client(&self, seeds: Endpoints, options: ClientOptions, env: Env, forwards: bool) -> Client {
        let (Topology::Single(nodes) | Topology::Sharded(nodes)) = &self.topology;
        let options = ClientOptions { nodes: named_members(nodes, &env.link), ..options };
        let role = Role { is_sharded: matches!(self.topology, Topology::Sharded(_)), forwards, host: None };
        let client = Client::build(options, env, role, None);
        client.context.cluster.pin(self.id);
        client.set_endpoints(&seeds);
        Client { follower: Some(Follower::spawn(&client, seeds)), ..client }
    }
}
