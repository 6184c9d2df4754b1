//! The cluster state that is sent to the dashboard page.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;

use super::history::{Point, Step};
use eraft_base::types::{GroupId, ShardId};
use eraft_ops::inspect::Verdict;
use eraft_ops::status::{ClusterStatus, Node};
use eraft_proto::admin::{ShardStatus, Status};
use eraft_proto::status::NodeRole;

/// One message to the page.
#[derive(Serialize)]
pub(super) struct View<'a> {
    pub at_ms: u64,
    #[serde(flatten)]
    pub verdict: &'a Verdict,
    pub cluster_id: Option<&'a str>,
    pub groups: Vec<Group>,
    pub shards: Vec<Shard>,
    pub load: &'a VecDeque<Point>,
    pub configs: &'a VecDeque<Step>,
}

/// A Raft group: of the controllers, of shards, or the only one.
#[derive(Serialize)]
pub(super) struct Group {
    service: &'static str,
    group: Option<GroupId>,
    /// Whether the group has left the cluster.
    left: bool,
    nodes: Vec<Member>,
}

#[derive(Default, Serialize)]
struct Member {
    id: u64,
    name: String,
    address: String,
    /// Why the node counts as offline; `None` if it answers.
    error: Option<String>,
    role: String,
    term: u64,
    leader: Option<u64>,
    lag: u64,
    log: u64,
    keys: u64,
    bytes: u64,
    disk_free_percent: Option<u64>,
    drained: bool,
    version: String,
    running_ms: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct Shard {
    shard: ShardId,
    /// The group that owns it.
    group: Option<GroupId>,
    /// The migration state; `None` if no leader of the group reports one.
    state: Option<String>,
    /// The source group, during a migration.
    from: Option<GroupId>,
    keys: u64,
    bytes: u64,
    /// Requests of users within the last minute, those that followers have served too.
    requests: u64,
    /// How large it is at the group that it comes from.
    of_bytes: Option<u64>,
    /// How much of it the new owner has copied.
    copied_bytes: Option<u64>,
    pinned: bool,
}

impl Member {
    fn new(node: &Node) -> Self {
        let (id, name, address) = (node.id, node.name(), node.address.clone());
        let Some(status) = node.status() else {
            return Self { id, name, address, error: node.error.clone(), ..Self::default() };
        };
        let process = status.process.as_ref();
        let disk = process.filter(|process| process.disk_size_bytes > 0);
        Self {
            id,
            name,
            address,
            error: None,
            role: status.role.clone(),
            term: status.term,
            leader: (status.leader != 0).then_some(status.leader),
            lag: node.lag(),
            log: (status.log_last + 1).saturating_sub(status.log_first),
            keys: status.keys,
            bytes: status.bytes,
            disk_free_percent: disk
                .map(|disk| disk.disk_free_bytes.saturating_mul(100) / disk.disk_size_bytes),
            drained: process.is_some_and(|process| process.drained),
            version: status.version.clone(),
            running_ms: process.map(|process| process.running_ms),
        }
    }
}

pub(super) fn groups(found: &ClusterStatus) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for node in &found.nodes {
        match groups.last_mut().filter(|group| group.group == node.group) {
            Some(group) => group.nodes.push(Member::new(node)),
            None => {
                let left = found.config.as_ref().map(|config| &config.left);
                let left = left.zip(node.group).is_some_and(|(left, group)| left.contains_key(&group));
                let (service, group, nodes) = (node.service, node.group, vec![Member::new(node)]);
                groups.push(Group { service, group, left, nodes });
            }
        }
    }
    groups
}

/// The shards, with what the leaders of the groups say about them.
pub(super) fn shards(found: &ClusterStatus) -> Vec<Shard> {
    let Some(config) = &found.config else { return Vec::new() };
    let leads = |status: &&Status| status.is(NodeRole::Leader);
    let leaders =
        found.nodes.iter().filter_map(Node::status).filter(leads).filter(|status| status.group != 0);
    let mut told: BTreeMap<(u64, u64), Vec<&ShardStatus>> = BTreeMap::new();
    for leader in leaders {
        for shard in &leader.shards {
            told.entry((leader.group, shard.shard)).or_default().push(shard);
        }
    }
    let requests = eraft_ops::inspect::requests(found);
    let of = |group: Option<GroupId>, shard: ShardId, states: &[&str]| {
        let all = told.get(&(group?.0, shard.0))?;
        // A group that was restored from old disks may also list obsolete tenures.
        all.iter()
            .filter(|status| states.contains(&status.state.as_str()))
            .max_by_key(|status| status.epoch)
            .copied()
    };
    let shard = |(shard, placement): (ShardId, &eraft_machine::ctrler::Placement)| {
        let last = placement.source.map(|source| source.group);
        let leaving = |group| Some((group, of(group, shard, &["Leaving"])?));
        let leaving = leaving(last).or_else(|| leaving(placement.owner));
        let here = leaving.map(|(_, here)| here);
        let here = here.or_else(|| of(placement.owner, shard, &["Serving", "GCing", "Pulling"]));
        let is_moving = here.is_some_and(|here| here.state != "Serving");
        let from = leaving.map_or(last, |(group, _)| group).filter(|_| is_moving);
        Shard {
            shard,
            group: placement.owner,
            state: here.map(|here| here.state.clone()),
            from,
            keys: here.map_or(0, |here| here.keys),
            bytes: here.map_or(0, |here| here.bytes),
            requests: requests.get(&shard).copied().unwrap_or_default(),
            of_bytes: of(from, shard, &["BePulling"]).map(|there| there.bytes),
            copied_bytes: of(placement.owner, shard, &["Pulling"]).map(|here| here.bytes),
            pinned: placement.pinned,
        }
    };
    config.placements().map(shard).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::NodeId;
    use eraft_machine::ctrler::{Change, Config};
    use eraft_node::replica::Service;

    #[test]
    fn shards_show_the_latest_tenure_of_their_owner() {
        let (group, address) = (GroupId(100), "127.0.0.1:1");
        let join = Change::Join([(group, address.parse().unwrap())].into());
        let tenure =
            |epoch, state: &str| ShardStatus { epoch, state: state.into(), ..ShardStatus::default() };
        let held = vec![tenure(2, "Pulling"), tenure(4, "Serving")];
        let status = Status { role: "leader".into(), group: group.0, shards: held, ..Status::default() };
        let nodes =
            vec![Node::new(Service::Shard(group), NodeId(1), address.parse().unwrap(), Ok(status), 0)];
        let found = ClusterStatus::new(join.apply(&Config::empty(1)).ok(), nodes);
        assert_eq!(shards(&found)[0].state.as_deref(), Some("Serving"));
    }
}
