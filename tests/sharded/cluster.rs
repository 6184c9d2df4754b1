//! Controllers and groups inside the test's process, whose nodes can be started and ended.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;

use eraft_base::types::{ConfigNum, GroupId, NodeId, ShardId};
use eraft_client::history::Recorder;
use eraft_client::{Client, ClientOptions, Outcome, Which};
use eraft_machine::ctrler::{Config, CtrlerMachine};
use eraft_machine::view::{KeyRange, PageLimit};
use eraft_node::observe::NoObserver;
use eraft_node::replica::Service;
use eraft_node::service::node::{self, NodeOptions};
use eraft_node::service::shardkv::{self, GroupOptions};
use eraft_proto::admin::Status;
use eraft_proto::ctrler as pb;
use eraft_proto::ctrler::change::Change;
use eraft_storage::Volume as _;
use eraft_storage::memory::MemoryVolume;
use tokio::runtime::Runtime;

use super::common::in_process::{CLUSTER_ID, Nodes, identity};
use super::common::{free_addresses, status_at, surroundings, wait_for};

/// The number that stands for the controllers in `members`.
pub const CTRLERS: u64 = 0;

/// The members of one Raft group.
#[derive(Default)]
struct Members {
    nodes: BTreeMap<NodeId, SocketAddr>,
    volumes: BTreeMap<u64, MemoryVolume>,
    running: Nodes,
}

pub struct Cluster {
    /// The members by group, and those of the controllers under [`CTRLERS`].
    members: BTreeMap<u64, Members>,
    /// The runtime of clients and status requests.
    here: Runtime,
    /// Changes the options of the groups' nodes.
    tune: fn(&mut GroupOptions),
}

impl Cluster {
    /// Starts controllers and these groups. None of the groups has joined yet.
    pub fn new(groups: &[u64]) -> Self {
        Self::tuned(groups, |_| {})
    }

    pub fn tuned(groups: &[u64], tune: fn(&mut GroupOptions)) -> Self {
        let here = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let members = BTreeMap::new();
        let mut cluster = Self { members, here: here.expect("a runtime"), tune };
        for group in std::iter::once(&CTRLERS).chain(groups) {
            let nodes = free_addresses(3);
            let volumes = nodes.keys().map(|id| (id.0, MemoryVolume::default())).collect();
            cluster.members.insert(*group, Members { nodes, volumes, running: Nodes::default() });
            (1..=3).for_each(|id| cluster.start(*group, id));
        }
        cluster
    }

    pub fn start(&mut self, group: u64, id: u64) {
        let ctrlers = self.members[&CTRLERS].nodes.clone();
        let members = self.members.get_mut(&group).expect("there is such a group");
        let service = if group == CTRLERS { Service::Ctrler } else { Service::Shard(GroupId(group)) };
        let identity = identity(service, id, &members.nodes);
        let volume = Arc::new(members.volumes[&id].clone());
        let tune = self.tune;
        members.running.start(id, |stopped| async move {
            let observer = Arc::new(NoObserver);
            if group == CTRLERS {
                let options = NodeOptions::new(identity);
                node::serve(
                    CtrlerMachine::default(),
                    options,
                    volume,
                    surroundings(),
                    observer,
                    None,
                    stopped,
                )
                .await
            } else {
                let mut options = GroupOptions::new(identity, ctrlers);
                tune(&mut options);
                shardkv::serve(options, volume, surroundings(), observer, None, stopped).await
            }
        });
    }

    /// Ends the node with all of its tasks, as a crash of its process does.
    pub fn end(&mut self, group: u64, id: u64) {
        self.members.get_mut(&group).expect("there is such a group").running.end(id);
    }

    /// Stops all nodes of `group` in order, so that everything they have applied is in their stores.
    pub fn stop_all(&mut self, group: u64) {
        self.members.get_mut(&group).expect("there is such a group").running.stop_all();
    }

    pub fn end_all(&mut self, group: u64) {
        (1..=3).for_each(|id| self.end(group, id));
    }

    pub fn start_all(&mut self, group: u64) {
        (1..=3).for_each(|id| self.start(group, id));
    }

    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.here.block_on(future)
    }

    pub fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.here.spawn(future)
    }

    pub fn client(&self) -> Client {
        self.client_with(|_| {}, None)
    }

    pub fn client_with(
        &self,
        change: impl FnOnce(&mut ClientOptions),
        recorder: Option<Arc<Recorder>>,
    ) -> Client {
        let _inside = self.here.enter();
        let mut options = ClientOptions::new(self.members[&CTRLERS].nodes.clone());
        options.cluster_id = CLUSTER_ID.to_owned();
        change(&mut options);
        Client::sharded(options, surroundings(), recorder)
    }

    pub fn join(&self, client: &Client, groups: &[u64]) {
        let group = |group: &u64| pb::Group {
            group: *group,
            addresses: self.members[group].nodes.values().map(SocketAddr::to_string).collect(),
        };
        let groups = groups.iter().map(group).collect();
        self.run(client.change(Change::Join(pb::Groups { groups }))).expect_ok();
    }

    /// Lets a group join whose address does not belong to this cluster.
    pub fn join_stranger(&self, client: &Client, group: u64, address: SocketAddr) {
        let groups = vec![pb::Group { group, addresses: vec![address.to_string()] }];
        self.run(client.change(Change::Join(pb::Groups { groups }))).expect_ok();
    }

    /// Returns the address of a node.
    pub fn address(&self, group: u64, id: u64) -> SocketAddr {
        self.members[&group].nodes[&NodeId(id)]
    }

    pub fn leave(&self, client: &Client, groups: &[u64]) {
        let leave = pb::GroupIds { groups: groups.to_vec() };
        self.run(client.change(Change::Leave(leave))).expect_ok();
    }

    pub fn pin(&self, client: &Client, shard: u64, group: u64) {
        self.run(client.change(Change::Move(pb::Move { shard, group }))).expect_ok();
    }

    pub fn unpin(&self, client: &Client, shard: u64) {
        self.run(client.change(Change::Unpin(shard))).expect_ok();
    }

    pub fn latest(&self, client: &Client) -> Config {
        self.run(client.query(Which::Latest)).expect_ok().config.expect("there always is a latest config")
    }

    /// Returns the status of node `id` of `group`; `None` if it does not answer.
    pub fn status(&self, group: u64, id: u64) -> Option<Status> {
        self.run(status_at(self.members[&group].nodes[&NodeId(id)]))
    }

    /// Returns the status of each running node of `group`.
    pub fn statuses(&self, group: u64) -> Vec<Status> {
        self.members[&group].running.ids().filter_map(|id| self.status(group, id)).collect()
    }

    /// Waits until every node of `groups` has adopted the latest config, every shard is at its owner, and no data of it
    /// is left anywhere else.
    pub fn settle(&self, client: &Client, groups: &[u64]) {
        let config = self.latest(client);
        for group in groups {
            let owned: Vec<ShardId> = config.shards_of(GroupId(*group)).collect();
            wait_for(&format!("group {group} has what is its, as of config {}", config.num), || {
                let statuses = self.statuses(*group);
                let is_settled = |status: &Status| {
                    let shards: Vec<ShardId> = status.shards.iter().map(|of| ShardId(of.shard)).collect();
                    ConfigNum(status.config) == config.num
                        && shards == owned
                        && status.shards.iter().all(|of| of.state == "Serving")
                };
                (statuses.len() == 3 && statuses.iter().all(is_settled)).then_some(())
            });
        }
    }

    /// Counts the pairs under `prefix` in the state store of a node that has ended, without the help of its records.
    pub fn stored_pairs(&self, group: u64, id: u64, prefix: &[u8]) -> usize {
        let members = &self.members[&group];
        assert!(members.running.ids().all(|running| running != id), "a node that runs has its store open");
        let volume = &members.volumes[&id];
        let stores = self.run(volume.list()).expect("a list");
        let states: Vec<&String> = stores.iter().filter(|store| store.starts_with("state")).collect();
        let [name] = states[..] else { panic!("{stores:?}") };
        let store = self.run(volume.open(name)).expect("it opens");
        let limit = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
        store.page(&KeyRange::prefix(prefix), limit).expect("it can be read").len()
    }
}

pub trait ExpectOk<T> {
    fn expect_ok(self) -> T;
}

impl<T: std::fmt::Debug> ExpectOk<T> for Outcome<T> {
    #[track_caller]
    fn expect_ok(self) -> T {
        match self {
            Outcome::Ok(value) => value,
            other => panic!("{other:?}"),
        }
    }
}
