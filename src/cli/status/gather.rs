//! Collects the status of all nodes for `status`, `inspect` and the dashboard.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use futures_util::future::join_all;

use super::super::client::Reach;
use super::super::failure::is_refusal;
use super::super::target::Target;
use super::super::values::Cluster;
use super::node::Node;
use super::{ANSWER_MAX, answer, leader};
use crate::client::{Client, Found, Outcome, Which};
use crate::env::Surroundings;
use crate::env::names::{one_dialable, written};
use crate::machine::ctrler::Config;
use crate::proto::admin::{MemberStatus, Status};
use crate::replica::{Service, cluster_name};
use crate::types::NodeId;

/// The state of a cluster, as its nodes tell it.
pub(in crate::cli) struct Gathered {
    /// The latest config, if there are controllers and they answer.
    pub config: Option<Config>,
    /// Why there is no config although there are controllers.
    pub without_config: Option<String>,
    /// The nodes of the one group, or of the controllers and then of each group of shards.
    pub nodes: Vec<Node>,
}

impl Gathered {
    /// The node that leads the one group, or the controllers.
    pub(in crate::cli) fn leader(&self) -> Option<u64> {
        let first = self.nodes.first()?;
        leader(self.nodes.iter().filter(|node| node.group == first.group).filter_map(Node::status))
    }

    /// If no node answers, describes the first node and its error.
    pub(in crate::cli) fn silence(&self) -> Option<String> {
        let is_silent = self.nodes.iter().all(|node| !node.online());
        self.nodes.first().filter(|_| is_silent).map(Node::in_words)
    }
}

/// The nodes of one Raft group.
struct Members {
    service: Service,
    nodes: BTreeMap<NodeId, SocketAddr>,
}

/// Asks all nodes of the cluster, those of all groups at the same time.
pub(in crate::cli) async fn gather(target: &Target, reach: &Reach, around: &Surroundings) -> Gathered {
    let (groups, config) = match target {
        Target::Group(cluster) => (vec![Members { service: Service::Kv, nodes: cluster.nodes() }], Ok(None)),
        Target::Ctrlers(ctrlers) => {
            let nodes = ctrlers.nodes();
            let config = latest(&nodes, reach, around).await;
            let mut groups = vec![Members { service: Service::Ctrler, nodes }];
            if let Ok(config) = &config {
                groups.extend(members(config));
            }
            (groups, config.map(Some))
        }
    };
    let answers = join_all(groups.iter().map(|group| ask_all(group, reach, around))).await;
    let (config, without_config) = match config {
        Ok(config) => (config, None),
        Err(reason) => (None, Some(reason)),
    };
    Gathered { config, without_config, nodes: answers.into_iter().flatten().collect() }
}

/// Returns the latest config, or the reason why the controllers give none.
async fn latest(
    ctrlers: &BTreeMap<NodeId, SocketAddr>,
    reach: &Reach,
    around: &Surroundings,
) -> Result<Config, String> {
    let mut options = reach.options(ctrlers.clone());
    options.deadline_ms = options.deadline_ms.min(ANSWER_MAX.as_millis() as u64);
    let reason = match Client::new(options, around.clone(), None).query(Which::Latest).await {
        Outcome::Ok(Found { config: Some(config), .. }) => return Ok(config),
        Outcome::Ok(_) => "the response contains no config".to_owned(),
        Outcome::Refused(refused) => refused.detail,
        Outcome::Unknown(detail) => detail,
    };
    Err(format!("cannot get the shard config from the controllers, so shard groups are not shown: {reason}"))
}

/// One node, and what came of the question to it.
struct Asked {
    id: NodeId,
    address: SocketAddr,
    answer: Result<Status, String>,
    /// It is there, and does not answer this command.
    refuses: bool,
    clock_ahead_ms: Option<i64>,
}

/// Asks all nodes, and then the members that these know besides. Never takes the answer of one node for that of another.
async fn ask_all(group: &Members, reach: &Reach, around: &Surroundings) -> Vec<Node> {
    let within = ANSWER_MAX.min(reach.timeout);
    let ask = async |(id, address): (NodeId, SocketAddr)| {
        let asked_ms = around.clock.wall_ms();
        let answer = answer(address, within, around).await;
        let clock_ahead_ms =
            answer.as_ref().ok().and_then(|said| clock_ahead(said, asked_ms, around.clock.wall_ms()));
        let is_there = answer.as_ref().err().is_none_or(is_refusal);
        let answer = answer.map_err(|status| status.message().to_owned());
        let answer = answer.and_then(|status| check(group.service, reach, status));
        Asked { id, address, refuses: is_there && answer.is_err(), answer, clock_ahead_ms }
    };
    let listed = group.nodes.iter().map(|(id, address)| (*id, *address));
    let mut answers = join_all(listed.map(&ask)).await;
    // Members change, so a node's place in a list of addresses need not be its id. The nodes themselves know their ids.
    let members: Vec<MemberStatus> =
        answers.iter().flat_map(|asked| &asked.answer).flat_map(|status| status.members.clone()).collect();
    for Asked { id, address, answer, .. } in &mut answers {
        let recorded = members.iter().find(|member| member.address == written(*address));
        let said = answer.as_ref().ok().map(|status| status.node_id);
        *id = said.or(recorded.map(|member| member.id)).map_or(*id, NodeId);
    }
    let known: BTreeSet<NodeId> = answers.iter().map(|asked| asked.id).collect();
    let others = members.iter().map(|member| (NodeId(member.id), one_dialable(&member.address)));
    let others = others.filter(|(id, _)| !known.contains(id));
    let others: BTreeMap<NodeId, SocketAddr> =
        others.filter_map(|(id, address)| Some((id, address?))).collect();
    answers.extend(join_all(others.into_iter().map(&ask)).await);
    let commit = answers.iter().flat_map(|asked| &asked.answer).map(|status| status.commit).max();
    let commit = commit.unwrap_or_default();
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

/// Returns by how much a node's clock is at least ahead of the one here, in milliseconds, or behind it if that is negative.
/// The node read its clock at some moment between `asked_ms` and `answered_ms`.
fn clock_ahead(said: &Status, asked_ms: u64, answered_ms: u64) -> Option<i64> {
    let clock_ms = said.process.as_ref()?.clock_ms;
    let ahead = clock_ms.saturating_sub(answered_ms).cast_signed();
    Some(if ahead > 0 { ahead } else { -asked_ms.saturating_sub(clock_ms).cast_signed() })
}

fn check(service: Service, reach: &Reach, status: Status) -> Result<Status, String> {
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
    match &reach.cluster_id {
        Some(wanted)
            if cluster_name(wanted) != cluster_name(&status.cluster_id) && !cluster.has_id(wanted) =>
        {
            Err(format!("the node belongs to cluster {:?}", status.cluster_id))
        }
        _ => Ok(status),
    }
}

/// Returns the groups of a config, including those that left.
fn members(config: &Config) -> impl Iterator<Item = Members> {
    config.groups.iter().chain(&config.left).map(|(group, addresses)| {
        let nodes = Cluster::from(addresses.clone()).nodes();
        Members { service: Service::Shard(*group), nodes }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::admin::Process;

    #[test]
    fn a_clock_is_only_wrong_by_what_the_time_of_the_answer_does_not_explain() {
        let ahead = |clock_ms| {
            let process = Some(Process { clock_ms, ..Process::default() });
            clock_ahead(&Status { process, ..Status::default() }, 1_000, 1_200)
        };
        assert_eq!([900, 1_000, 1_200, 1_500].map(ahead), [Some(-100), Some(0), Some(0), Some(300)]);
        assert_eq!(clock_ahead(&Status::default(), 1_000, 1_200), None, "an older node says nothing of it");
    }
}
