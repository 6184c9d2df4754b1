//! Checks an endpoint whose node is not among those of the inspected cluster.

use eraft_proto::admin::Status;
use eraft_proto::status::NodeRole;

use super::finding::Finding;
use super::finding::Severity::{Advice, Critical};
use crate::status::ClusterStatus;

/// Returns a finding unless the node that has sent `found` from `address` may belong to the `inspected` cluster.
pub fn outsider(address: &str, found: &Status, inspected: &ClusterStatus) -> Option<Finding> {
    let mut members = inspected.nodes.iter().filter_map(|node| node.status());
    let is_alias = members.clone().any(|member| member.run == found.run);
    // Without the controllers, nothing says which shard nodes belong to the cluster.
    if is_alias || (found.group != 0 && inspected.config_error.is_some()) {
        return None;
    }
    let cluster = |status: &Status| status.identities.unwrap_or_default().of_cluster().id;
    let is_standby = found.group != 0
        && found.shards.is_empty()
        && (cluster(found) == 0 || members.any(|member| cluster(member) == cluster(found)));
    let what = format!("the node at {address} (role: {}) is not a member of this cluster", found.role);
    Some(match is_standby || found.is(NodeRole::Waiting) || found.is_fenced() {
        true => Finding::new(
            Advice,
            "endpoints",
            what,
            "it serves no keys",
            "remove it from the endpoints unless it is about to join",
        ),
        false => Finding::new(
            Critical,
            "endpoints",
            what,
            "clients with these endpoints use whichever side answers first, so their writes are split",
            "inspect that endpoint alone, and remove it from the endpoints; after a forced recovery, see \"Two live epochs\" in \
             docs/operate/RECOVERY.md",
        ),
    })
}
