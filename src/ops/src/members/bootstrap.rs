//! Bootstraps a new group although some of its nodes will never start.

use eraft_base::types::NodeId;
use eraft_proto::raft::LeaveOut;
use eraft_proto::raft::founding_client::FoundingClient;
use futures_util::future::join_all;

use super::require_group;
use crate::rpc::{dial, failure};
use crate::{Connection, Error, ErrorKind};

/// Tells the nodes of a new group to bootstrap without the nodes `without`, and returns the IDs of the remaining nodes.
/// The connection must list all nodes of the group.
///
/// Exclude only nodes that have never held data, because the group starts empty.
pub async fn bootstrap_without(connection: &Connection, without: &[NodeId]) -> Result<Vec<NodeId>, Error> {
    require_group(connection)?;
    let (mut nodes, around) = (connection.nodes.nodes(), &connection.surroundings);
    let known = nodes.len();
    nodes.retain(|node, _| !without.contains(node));
    if nodes.is_empty() || nodes.len() + without.len() != known {
        let message = format!(
            "--without must list some, but not all, of the {known} node IDs in --cluster, without duplicates"
        );
        return Err(Error::invalid_input(message));
    }
    let request = LeaveOut {
        cluster_id: connection.expected_name(),
        nodes: without.iter().map(|node| node.0).collect(),
    };
    let within = connection.timeout;
    let asked = nodes.clone().into_iter().map(|(node, address)| {
        let (request, clock) = (request.clone(), around.clock.clone());
        let dialing = dial(address, around);
        async move {
            let asking = async {
                let asked = FoundingClient::new(dialing.await?).begin_without(request).await;
                asked.map(|answer| answer.into_inner())
            };
            let answer = clock.timeout(within, asking).await;
            (node, answer.unwrap_or_else(|| Err(tonic::Status::unavailable("no response"))))
        }
    });
    for (node, answer) in join_all(asked).await {
        let Error { kind, message } = match answer {
            Ok(left) if left.refused.is_empty() => continue,
            Ok(left) => Error::new(ErrorKind::Refused, left.refused),
            Err(status) => failure(&status),
        };
        return Err(Error::new(kind, format!("member found: {node}: {message}")));
    }
    Ok(nodes.into_keys().collect())
}
