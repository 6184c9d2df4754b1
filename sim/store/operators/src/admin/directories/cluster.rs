//! A small cluster beside the run's own, whose data directories an operator can move to any machine.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::mutants::Mutants;
use eraft_base::types::{GroupId, NodeId};
use eraft_env::{BoxFuture, Env};
use eraft_machine::ctrler::CtrlerMachine;
use eraft_machine::kv::KvMachine;
use eraft_node::observe::NoObserver;
use eraft_node::replica::{Identity, Service};
use eraft_node::service::cloning::rename_cluster;
use eraft_node::service::node::{Asked, NodeOptions, serve};
use eraft_node::service::shardkv::{self, GroupOptions};
use eraft_ops::Connection;
use eraft_proto::admin::Status;
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::{Create, Group, Groups};
use eraft_sim_cluster::disk::{DirectoryCopy, DiskSim};
use eraft_sim_cluster::world::faultless;
use eraft_sim_oracles::observer::logs;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::super::{Admin, FIRST_SEPARATE_DISK};

pub(super) const GROUP: GroupId = GroupId(100);
/// Without faults, a request succeeds and a group settles within this time.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
/// At this rate, the copy of a small shard lasts long enough for an operator to act during it.
const PULL_BYTES_PER_SECOND: u64 = 4 << 10;
const POLL_EVERY: Duration = Duration::from_millis(100);

/// A machine with a data directory.
#[derive(Clone, Copy)]
pub(super) struct Node {
    service: Service,
    pub id: NodeId,
    pub address: SocketAddr,
    machine: madsim::task::NodeId,
    disk: NodeId,
    /// Whether the node starts with `--data-lost`.
    pub data_lost: bool,
}

/// A group that stores keys. A sharded cluster also has one controller, and may have further groups.
#[derive(Clone)]
pub(super) struct Cluster {
    admin: Arc<Admin>,
    name: String,
    /// The members of the group, followed by the controller and the members of the further groups.
    pub nodes: Vec<Node>,
    pub size: usize,
}

impl Cluster {
    /// Bootstraps a cluster whose group has `size` members.
    pub async fn start(admin: Arc<Admin>, size: usize, is_sharded: bool) -> Result<Self, Statement> {
        let service = if is_sharded { Service::Shard(GROUP) } else { Service::Kv };
        let members = (1..=size as u64).map(|id| (service, id));
        let mut cluster = Self { admin, name: "separate".to_owned(), nodes: Vec::new(), size };
        for (service, id) in members.chain(is_sharded.then_some((Service::Ctrler, 1))) {
            cluster.nodes.push(cluster.new_node(service, NodeId(id)));
        }
        cluster.start_all();
        if is_sharded {
            cluster.change(Change::Create(Create { shards: 1 })).await?;
            cluster.change(Change::Join(cluster.listing())).await?;
        }
        Ok(cluster)
    }

    /// Bootstraps a sharded cluster with groups of these `sizes`, which are numbered from [`GROUP`].
    pub async fn start_groups(admin: Arc<Admin>, sizes: &[usize], shards: u64) -> Result<Self, Statement> {
        let mut cluster = Self { admin, name: "separate".to_owned(), nodes: Vec::new(), size: sizes[0] };
        let mut groups = Vec::new();
        for (group, size) in (GROUP.0..).zip(sizes) {
            let service = Service::Shard(GroupId(group));
            for id in 1..=*size as u64 {
                cluster.nodes.push(cluster.new_node(service, NodeId(id)));
            }
            groups.push(Group {
                group,
                addresses: cluster.list(service).values().map(SocketAddr::to_string).collect(),
            });
        }
        cluster.nodes.insert(cluster.size, cluster.new_node(Service::Ctrler, NodeId(1)));
        cluster.start_all();
        cluster.change(Change::Create(Create { shards })).await?;
        cluster.change(Change::Join(Groups { groups })).await?;
        Ok(cluster)
    }

    /// The places of the members of a shard group.
    pub fn places_of(&self, group: GroupId) -> Vec<usize> {
        (0..self.nodes.len()).filter(|place| self.nodes[*place].service == Service::Shard(group)).collect()
    }

    fn new_node(&self, service: Service, id: NodeId) -> Node {
        let serial = self.admin.serial();
        let [.., high, low] = serial.to_be_bytes();
        let address = SocketAddr::from(([10, 1, high, low], 7000));
        let machine = self.admin.world.handle.create_node().name("separate").ip(address.ip()).build().id();
        self.admin.world.machines.lock().push(machine);
        Node { service, id, address, machine, disk: NodeId(FIRST_SEPARATE_DISK + serial), data_lost: false }
    }

    pub fn ctrler(&self) -> Option<usize> {
        (self.nodes.len() > self.size).then_some(self.size)
    }

    fn members(&self) -> &[Node] {
        &self.nodes[..self.size]
    }

    fn list(&self, service: Service) -> BTreeMap<NodeId, SocketAddr> {
        self.nodes.iter().filter(|node| node.service == service).map(|node| (node.id, node.address)).collect()
    }

    /// Describes an action on the node at `place` for the account of the run.
    fn remark(&self, place: usize, verb: &str) {
        let Node { service, id, address, .. } = self.nodes[place];
        let text = format!("{verb} {id} ({service}, {address}) of the separate cluster");
        self.admin.world.watcher.remark("operator", text);
    }

    /// Starts the node at `place` with the present addresses. A node that exits stays down.
    pub fn start_node(&self, place: usize) {
        self.remark(place, "starts or restarts");
        let (node, world) = (self.nodes[place], &self.admin.world);
        let Node { service, id, .. } = node;
        let identity = Identity { cluster_id: self.name.clone(), service, id, nodes: self.list(service) };
        let mut options = NodeOptions::new(identity);
        let timeout_ms = world.plan.configuration.cluster.election_timeout_ms.max(200);
        options.raft.mutants = world.mutants.active().map(Mutants::with).unwrap_or_default();
        options.replica.heartbeat_ms = timeout_ms / 2 - 1;
        options.replica.election_timeout_ms = (timeout_ms, 2 * timeout_ms);
        options.replica.reconnect_backoff_ms = (50, 200);
        // Only a difference of the hashes starts a consistency check.
        options.replica.compare_every_ms = 3_600_000;
        let env = Env { link: faultless::link(), ..self.admin.isolated_surroundings() };
        let (ctrlers, mutants) = (self.list(Service::Ctrler), world.mutants);
        self.run_on(
            node,
            Box::pin(async move {
                let volume = Arc::new(DiskSim::current().volume(node.disk));
                let observer = logs::with_node_log(service, Arc::new(NoObserver));
                let never = Box::pin(std::future::pending()) as BoxFuture<()>;
                let _ = match service {
                    Service::Kv => {
                        let machine =
                            KvMachine::new(Default::default(), mutants).expect("the defaults are valid");
                        serve(machine, options, volume, env, observer, None, never).await
                    }
                    Service::Ctrler => {
                        let machine = CtrlerMachine::new(Default::default(), mutants);
                        serve(machine, options, volume, env, observer, None, never).await
                    }
                    Service::Shard(_) => {
                        let mut options = GroupOptions {
                            node: options.clone(),
                            ..GroupOptions::new(options.identity, ctrlers)
                        };
                        options.migration.config_poll_ms = 500;
                        options.migration.pull_bytes_per_second_max = PULL_BYTES_PER_SECOND;
                        let asked = Asked { data_lost: node.data_lost, ..Asked::default() };
                        shardkv::serve_at(asked, options, volume, env, observer, None, never).await
                    }
                };
            }),
        );
    }

    /// Ends the process of `node`, if it has one, and starts another.
    fn run_on(&self, node: Node, process: BoxFuture<()>) {
        let handle = &self.admin.world.handle;
        handle.kill(node.machine);
        handle.restart(node.machine);
        handle.get_node(node.machine).expect("machines are never removed").spawn(process);
    }

    pub fn start_all(&self) {
        (0..self.nodes.len()).for_each(|place| self.start_node(place));
    }

    pub fn stop(&self, place: usize) {
        self.remark(place, "stops");
        self.admin.world.handle.kill(self.nodes[place].machine);
    }

    pub fn stop_all(&self) {
        (0..self.nodes.len()).for_each(|place| self.stop(place));
    }

    /// Stops all nodes and frees their disks.
    pub fn discard(self) {
        self.stop_all();
        self.nodes.iter().for_each(|node| self.admin.world.disk.replace(node.disk));
    }

    pub fn snapshot(&self, place: usize) -> DirectoryCopy {
        self.remark(place, "copies the disk of");
        self.admin.world.disk.copy(self.nodes[place].disk)
    }

    /// Stops a node, and replaces its directory with a `snapshot` or an empty one.
    pub fn restore(&self, place: usize, snapshot: Option<DirectoryCopy>) {
        let (disks, disk) = (&self.admin.world.disk, self.nodes[place].disk);
        self.admin.world.handle.kill(self.nodes[place].machine);
        self.remark(
            place,
            if snapshot.is_some() { "puts an earlier copy on the disk of" } else { "empties the disk of" },
        );
        match snapshot {
            Some(snapshot) => disks.restore(disk, snapshot),
            None => disks.replace(disk),
        }
    }

    /// Copies the directory at `place` to a new machine, which takes that place. The old machine is left as it is.
    pub fn copy_to_new_machine(&mut self, place: usize) {
        let (old, snapshot) = (self.nodes[place], self.snapshot(place));
        self.nodes[place] = self.new_node(old.service, old.id);
        self.restore(place, Some(snapshot));
    }

    /// Runs `eraft data clone` on all directories.
    pub async fn rename(&mut self) -> Result<(), Statement> {
        self.name = format!("clone {}", self.admin.serial());
        for node in self.nodes.clone() {
            let (name, (sender, result)) = (self.name.clone(), tokio::sync::oneshot::channel());
            self.run_on(
                node,
                Box::pin(async move {
                    let _ = sender.send(rename_cluster(&DiskSim::current().volume(node.disk), &name).await);
                }),
            );
            let result = result.await.map_err(|error| error.to_string())?;
            result.map_err(|error| format!("`eraft data clone` fails: {error}"))?;
        }
        Ok(())
    }

    pub fn connect(&self, timeout: Duration, through_ctrler: bool) -> Connection {
        self.connect_to(self.nodes[self.ctrler().unwrap_or_default()].service, timeout, through_ctrler)
    }

    pub fn connect_to_group(&self, group: GroupId) -> Connection {
        self.connect_to(Service::Shard(group), PATIENCE, false)
    }

    fn connect_to(&self, service: Service, timeout: Duration, through_ctrler: bool) -> Connection {
        let nodes = self.list(service).into_iter().map(|(id, address)| (id, address.to_string())).collect();
        let nodes = eraft_ops::Cluster::numbered(nodes).expect("the addresses differ");
        let new = if through_ctrler { Connection::sharded } else { Connection::group };
        let mut connection = new(nodes, self.admin.isolated_surroundings());
        (connection.cluster_id, connection.timeout) = (Some(self.name.clone()), timeout);
        connection
    }

    fn listing(&self) -> Groups {
        let addresses = self.members().iter().map(|node| node.address.to_string()).collect();
        Groups { groups: vec![Group { group: GROUP.0, addresses }] }
    }

    pub async fn change(&self, change: Change) -> Result<(), Statement> {
        let result = self.connect(PATIENCE, false).client(None).change(change).await.into_result();
        result.map(drop).map_err(|why| statement!("the controller makes no config: {why}"))
    }

    /// Runs `eraft update`, which the manual requires after the only voter of a shard group has moved.
    pub async fn confirm_move(&self) -> Result<(), Statement> {
        match self.size {
            1 => self.change(Change::Update(self.listing())).await,
            _ => Ok(()),
        }
    }

    pub async fn put(&self, key: &Bytes, timeout: Duration) -> Result<(), String> {
        let client = self.connect(timeout, self.ctrler().is_some()).client(None);
        client.put(key.clone(), "written".into()).await.into_result().map(drop)
    }

    pub async fn keys(&self) -> Result<Vec<Bytes>, String> {
        let client = self.connect(PATIENCE, self.ctrler().is_some()).client(None);
        let page = client.scan(Bytes::new(), None, 1_000).await.into_result()?;
        Ok(page.pairs.into_iter().map(|(key, _)| key).collect())
    }

    pub async fn status(&self, place: usize) -> Result<Status, String> {
        let env = self.admin.isolated_surroundings();
        let asked = eraft_ops::rpc::ask(self.nodes[place].address, PATIENCE, &env).await;
        asked.map_err(|_| format!("member {} does not answer", place + 1))
    }

    /// Waits until `look` succeeds on the statuses of the members at `places`. Returns its last result.
    pub async fn until<T>(
        &self,
        places: &[usize],
        look: impl Fn(&[Status]) -> Result<T, String>,
    ) -> Result<T, String> {
        let deadline = self.admin.world.time.elapsed() + PATIENCE;
        loop {
            let statuses =
                futures_util::future::try_join_all(places.iter().map(|place| self.status(*place))).await;
            let result = statuses.and_then(|statuses| look(&statuses));
            if result.is_ok() || self.admin.world.time.elapsed() >= deadline {
                return result;
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Checks that the members follow one leader, have equal states, and are recorded at their addresses. Returns the leader's place.
    pub fn check_settled(&self, statuses: &[Status]) -> Result<usize, String> {
        let leader = statuses
            .iter()
            .find(|status| status.leader == status.node_id)
            .ok_or("the group has no leader")?;
        for status in statuses {
            let (id, role) = (status.node_id, &status.role);
            if status.leader != leader.node_id || !status.behind.is_empty() {
                let notice = Some(&*status.notice).filter(|it| !it.is_empty()).unwrap_or("no notice");
                return Err(format!("member {id} is not ready; its role is {role} ({notice})"));
            }
            if (status.applied, status.replica_hash) != (leader.log_last, leader.replica_hash) {
                return Err(format!(
                    "member {id} is ready with the hash {:016x} at entry {}, but its leader has {:016x} at entry {}",
                    status.replica_hash, status.applied, leader.replica_hash, leader.applied
                ));
            }
        }
        let mut records = leader.members.iter().zip(self.members());
        match records.find(|(record, node)| record.address != node.address.to_string()) {
            Some((record, node)) => Err(format!(
                "member {} runs at {}, but is recorded at {}",
                record.id, node.address, record.address
            )),
            None => Ok(leader.node_id as usize - 1),
        }
    }

    /// Waits for [`Self::check_settled`] on all members.
    pub async fn settle(&self) -> Result<usize, String> {
        self.until(&Vec::from_iter(0..self.size), |statuses| self.check_settled(statuses)).await
    }
}
