//! Collects statuses for a command that must not wait for unreachable nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::{Node, ask, members};
use crate::Connection;
use eraft_base::types::{GroupId, NodeId};
use eraft_machine::ctrler::Config;

/// The longest wait for the first response of a group.
const FIRST_ANSWER_MAX: Duration = Duration::from_millis(750);
/// The wait for all other nodes, once each awaited group has responded or failed.
const OTHER_ANSWERS_MAX: Duration = Duration::from_millis(200);

/// Returns the shard nodes of `config` that respond promptly. One response of each `awaited` group is worth a longer wait.
pub(crate) async fn gather_promptly(
    connection: &Connection,
    config: &Config,
    awaited: &BTreeSet<GroupId>,
) -> Vec<Node> {
    let listed = members(config, &connection.released)
        .flat_map(|group| group.nodes.into_iter().map(move |node| (group.service, node)));
    let asking = listed.map(|(service, node)| async move {
        let asked = ask(service, node, connection).await;
        let id = asked.answer.as_ref().map_or(asked.id, |status| NodeId(status.node_id));
        Node::new(service, id, asked.address, asked.answer, 0)
    });
    let mut asking: FuturesUnordered<_> = asking.collect();
    let clock = &connection.surroundings.clock;
    let mut until = clock.now().after(FIRST_ANSWER_MAX);
    let mut nodes: Vec<Node> = Vec::new();
    while let Some(Some(node)) = clock.within(until.since(clock.now()), asking.next()).await {
        nodes.push(node);
        let is_settled = |group: &GroupId| {
            let mut own = nodes.iter().filter(|node| node.group == Some(*group));
            let listed = config.addresses(*group).map_or(0, |addresses| addresses.as_slice().len());
            own.clone().count() == listed || own.any(Node::online)
        };
        if awaited.iter().all(is_settled) {
            until = until.min(clock.now().after(OTHER_ANSWERS_MAX));
        }
    }
    nodes.sort_by_key(|node| (node.group, node.id));
    nodes
}
