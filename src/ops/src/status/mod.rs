//! Collects the status of every node in a cluster.

mod member;
mod node;
mod prompt;
mod split_brain;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, GroupId, NodeId};
use eraft_client::internal::*;
use eraft_client::{Client, Found, Outcome, Which};
use eraft_env::names::{one_dialable, written};
use eraft_machine::ctrler::{Config, Past};
use eraft_node::replica::{Service, cluster_name};
use eraft_proto::admin::{MemberStatus, Process, Status};
use futures_util::future::join_all;

pub use self::member::behind;
pub(crate) use self::member::{expected, identity_of};
pub use self::node::Node;
pub(crate) use self::prompt::gather_promptly;
pub use self::split_brain::split_brain;
use crate::foreign::OwnControllers;
use crate::rpc::{ANSWER_MAX, answer, is_refusal, leader};
use crate::{Cluster, Connection};
use eraft_proto::status::NodeRole;

/// The state of a cluster, as reported by its nodes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The latest config, if there are controllers and they respond.
    pub config: Option<Config>,
    /// The reason why the controllers of a sharded cluster returned no config.
    pub config_error: Option<String>,
    /// The nodes of the only group, or the controllers followed by the nodes of each shard group.
    pub nodes: Vec<Node>,
}

impl ClusterStatus {
    pub fn new(config: Option<Config>, nodes: Vec<Node>) -> Self {
        Self { config, config_error: None, nodes }
    }

    /// The ID of the leader of the controllers, or of the only group.
    pub fn leader(&self) -> Option<u64> {
        let first = self.nodes.first()?;
        leader(self.nodes.iter().filter(|node| node.group == first.group).filter_map(Node::status))
    }

    /// If no node is online, describes the first node and its error.
    pub fn total_outage(&self) -> Option<String> {
        let is_silent = self.nodes.iter().all(|node| !node.online());
        self.nodes.first().filter(|_| is_silent).map(Node::describe_error)
    }
}

/// A limit that must be equal on all nodes, or else a write succeeds or fails depending on the leader that gets it.
pub(crate) struct SizeLimit {
    pub flag: &'static str,
    /// Returns 0 if the node does not report the limit.
    pub of: fn(&Status) -> u64,
}

pub(crate) const SIZE_LIMITS: [SizeLimit; 2] = [
    SizeLimit { flag: "--key-bytes-max", of: |status| status.key_bytes_max },
    SizeLimit { flag: "--value-bytes-max", of: |status| status.value_bytes_max },
];

pub(crate) fn release(status: &Status) -> [u64; 3] {
    let mut numbers = status.version.split(['.', '-', '+']).map(|number| number.parse().unwrap_or_default());
    std::array::from_fn(|_| numbers.next().unwrap_or_default())
}

/// Returns the free space above the disk reserve.
pub(crate) fn usable_bytes(status: &Status, process: &Process) -> u64 {
    process.disk_free_bytes.saturating_sub(status.disk_reserve_bytes.unwrap_or_default())
}

/// The nodes of one Raft group.
struct Members {
    service: Service,
    nodes: BTreeMap<NodeId, SocketAddr>,
}

/// Queries all nodes of the cluster concurrently. A node that does not respond within two seconds is reported as offline.
pub async fn gather(connection: &Connection) -> ClusterStatus {
    let service = if connection.is_sharded { Service::Ctrler } else { Service::Kv };
    let mut groups = vec![Members { service, nodes: connection.nodes.nodes() }];
    let config = if connection.is_sharded { latest(connection).await.map(Some) } else { Ok(None) };
    let last_known = if config.is_err() { last_known(connection).await } else { None };
    if let Some(config) = config.iter().flatten().chain(&last_known).next() {
        groups.extend(members(config, &connection.released));
    }
    let answers = join_all(groups.iter().map(|group| ask_all(group, connection))).await;
    let mut nodes: Vec<Node> = answers.into_iter().flatten().collect();
    disown_foreign(&mut nodes, connection).await;
    if let Ok(Some(config)) = &config {
        join_all(nodes.iter_mut().map(|node| look_up_past(node, config, connection))).await;
    }
    let (config, config_error) = match config {
        Ok(config) => (config, None),
        Err(reason) => {
            let shown = if last_known.is_some() { "those that a shard node last knew" } else { "not shown" };
            (
                None,
                Some(format!(
                    "cannot get the shard config from the controllers, so shard groups are {shown}: {reason}"
                )),
            )
        }
    };
    ClusterStatus { config, config_error, nodes }
}

/// Replaces the status of each shard node that belongs to another cluster than the controllers with that error.
async fn disown_foreign(nodes: &mut [Node], connection: &Connection) {
    let controllers = nodes.iter().filter(|node| node.group.is_none()).filter_map(Node::status);
    let Some(own) = &OwnControllers::new(&connection.addresses(), controllers) else { return };
    let check = async |node: &mut Node| {
        let Some(status) = node.status().filter(|_| node.group.is_some()) else { return };
        if let Some(objection) = own.objection(status, connection).await {
            node.disown(objection);
        }
    };
    join_all(nodes.iter_mut().map(check)).await;
}

/// If `node` leads a group that is stuck behind `config`, asks the controllers whether the group had been further. Only their record
/// distinguishes a group that has lost its data from one that is new, or cannot reach them.
async fn look_up_past(node: &mut Node, config: &Config, connection: &Connection) {
    let Some((group, status)) = node.group.zip(node.status()) else { return };
    let is_behind = status.config < config.num.0 && !status.omits_shards();
    if !is_behind || status.migration_notice().is_none() {
        return;
    }
    let ctrlers = impatient_client(connection);
    let answer = ctrlers.next_config(ConfigNum(status.config), (group, Default::default()), false).await;
    if let Outcome::Ok((_, Past::Lost(reached))) = answer {
        node.group_had_reached = Some(reached);
    }
}

/// Queries the nodes of a shard group, whether or not it has joined.
pub(crate) async fn gather_group(connection: &Connection, group: GroupId, nodes: &Cluster) -> Vec<Node> {
    ask_all(&Members { service: Service::Shard(group), nodes: nodes.nodes() }, connection).await
}

/// Returns a client of the controllers that waits no longer than for the status of a node.
fn impatient_client(connection: &Connection) -> Client {
    let mut options = connection.options();
    options.deadline_ms = options.deadline_ms.min(ANSWER_MAX.as_millis() as u64);
    Client::new(options, connection.surroundings.clone(), None)
}

/// Returns the latest config, or the reason why the controllers returned none.
async fn latest(connection: &Connection) -> Result<Config, String> {
    let reason = match impatient_client(connection).query(Which::Latest).await {
        Outcome::Ok(Found { config: Some(config), .. }) => return Ok(config),
        Outcome::Ok(_) => "the response contains no config".to_owned(),
        Outcome::Refused(refused) => refused.detail,
        Outcome::Unknown(detail) => detail,
    };
    Err(reason)
}

/// Returns the config that a shard node among the endpoints has adopted.
async fn last_known(connection: &Connection) -> Option<Config> {
    connection.other_endpoints(ANSWER_MAX)?.adopted_config().await
}

/// The result of querying one node.
struct Asked {
    id: NodeId,
    address: SocketAddr,
    answer: Result<Status, String>,
    /// See [`Node::refuses`].
    refuses: bool,
    clock_ahead_ms: Option<i64>,
}

async fn ask(service: Service, (id, address): (NodeId, SocketAddr), connection: &Connection) -> Asked {
    let around = &connection.surroundings;
    let asked_ms = around.clock.wall_ms();
    let answer = answer(address, ANSWER_MAX.min(connection.timeout), around).await;
    let clock_ahead_ms =
        answer.as_ref().ok().and_then(|status| clock_ahead(status, asked_ms, around.clock.wall_ms()));
    let answer = mutate!(connection.mutants, answer,
        AutoscaleReserveIgnored => answer.map(|status| Status { no_room: String::new(), full: String::new(), ..status }));
    let is_running = answer.as_ref().err().is_none_or(is_refusal);
    let answer = answer.map_err(|status| status.message().to_owned());
    let answer = answer.and_then(|status| check(service, connection, status));
    Asked { id, address, refuses: is_running && answer.is_err(), answer, clock_ahead_ms }
}

/// Queries the listed nodes of a group, and then any further members that they report.
async fn ask_all(group: &Members, connection: &Connection) -> Vec<Node> {
    let ask = |node: (NodeId, SocketAddr)| ask(group.service, node, connection);

    let mut answers = join_all(group.nodes.clone().into_iter().map(ask)).await;
    // After membership changes, a node's position in the address list may differ from its ID, so use the reported IDs.
    let members: Vec<MemberStatus> =
        answers.iter().flat_map(|asked| &asked.answer).flat_map(|status| status.members.clone()).collect();
    for Asked { id, address, answer, .. } in &mut answers {
        let recorded = members.iter().find(|member| member.address == written(*address));
        let reported = answer.as_ref().ok().map(|status| status.node_id);
        *id = reported.or(recorded.map(|member| member.id)).map_or(*id, NodeId);
    }
    let known: BTreeSet<NodeId> = answers.iter().map(|asked| asked.id).collect();
    let others = members.iter().map(|member| (NodeId(member.id), one_dialable(&member.address)));
    let others = others.filter(|(id, _)| !known.contains(id));
    let others: BTreeMap<NodeId, SocketAddr> =
        others.filter_map(|(id, address)| Some((id, address?))).collect();
    answers.extend(join_all(others.into_iter().map(ask)).await);
    // A member that was restored from a later disk snapshot than the others has a higher commit index, which they never reach.
    let statuses = || answers.iter().flat_map(|asked| &asked.answer);
    let leader = statuses().filter(|status| status.is(NodeRole::Leader)).max_by_key(|status| status.term);
    let commit =
        leader.or_else(|| statuses().max_by_key(|status| status.commit)).map_or(0, |status| status.commit);
    let node = |Asked { id, address, answer, refuses, clock_ahead_ms }| {
        let mut node = Node::new(group.service, id, address, answer, commit);
        node.clock_ahead_ms = clock_ahead_ms;
        if refuses {
            node.mark_refusing();
        }
        node
    };
    answers.into_iter().map(node).collect()
}

/// Returns the smallest offset of a node's clock that is consistent with its status. It is negative if the clock is behind.
/// The node read its clock at some moment between `asked_ms` and `answered_ms`.
fn clock_ahead(reported: &Status, asked_ms: u64, answered_ms: u64) -> Option<i64> {
    let clock_ms = reported.process.as_ref()?.clock_ms;
    let ahead = clock_ms.saturating_sub(answered_ms).cast_signed();
    Some(if ahead > 0 { ahead } else { -asked_ms.saturating_sub(clock_ms).cast_signed() })
}

/// Rejects the status of a node that belongs to another group or cluster.
fn check(service: Service, connection: &Connection, status: Status) -> Result<Status, String> {
    let group = match service {
        Service::Shard(group) => group.0,
        Service::Kv | Service::Ctrler => 0,
    };
    if status.group != group {
        return Err(match (service, status.group) {
            (Service::Kv, other) => {
                format!("the node belongs to group {other} of a sharded cluster; use --ctrlers")
            }
            (_, 0) => "the node does not belong to a shard group".to_owned(),
            (_, other) => format!("the node belongs to group {other}"),
        });
    }
    let cluster = status.identities.unwrap_or_default().of_cluster();
    match &connection.cluster_id {
        Some(wanted)
            if cluster_name(wanted) != cluster_name(&status.cluster_id) && !cluster.has_id(wanted) =>
        {
            Err(format!("the node belongs to cluster {:?}", status.cluster_id))
        }
        _ => Ok(status),
    }
}

/// Returns the groups of a config, including those that left unless they are `released`.
fn members(config: &Config, released: &BTreeSet<GroupId>) -> impl Iterator<Item = Members> {
    let left = config.left.iter().filter(|(group, _)| !released.contains(group));
    config.groups.iter().chain(left).map(|(group, addresses)| {
        let nodes = Cluster::from(addresses.clone()).nodes();
        Members { service: Service::Shard(*group), nodes }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::admin::Process;

    #[test]
    fn a_clock_is_only_wrong_by_what_the_time_of_the_answer_does_not_explain() {
        let ahead = |clock_ms| {
            let process = Some(Process { clock_ms, ..Process::default() });
            clock_ahead(&Status { process, ..Status::default() }, 1_000, 1_200)
        };
        assert_eq!([900, 1_000, 1_200, 1_500].map(ahead), [Some(-100), Some(0), Some(0), Some(300)]);
        assert_eq!(clock_ahead(&Status::default(), 1_000, 1_200), None, "an older node reports no clock");
    }
}
