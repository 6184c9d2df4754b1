//! The status of one node, and its JSON form.

use std::net::SocketAddr;

use serde::Serialize;

use eraft_base::errors::ErrorCode;
use eraft_base::types::{ConfigNum, GroupId, NodeId, ShardId};
use eraft_env::names::written;
use eraft_node::replica::Service;
use eraft_proto::admin::{ShardStatus, Status};
use eraft_proto::raft::GroupIdentity;

/// A node and its status, or the reason why it reported none. Serialized fields may be added but are never renamed.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Node {
    /// The node's ID within its group.
    pub id: u64,
    /// The kind of group: `"kv"`, `"ctrler"` or `"shard"`.
    pub service: &'static str,
    /// The ID of the node's group, if it is a shard group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupId>,
    /// The address at which the node was queried.
    pub address: String,
    online: bool,
    /// The reason why the node reported no status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The code of `error`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<ErrorCode>,
    /// Whether a node is running at the address, but rejected the request or belongs to another group.
    #[serde(skip)]
    pub refuses: bool,
    /// Set on a leader whose group has lost data: the later config that the group had reached, according to the controllers.
    #[serde(skip)]
    pub(crate) group_had_reached: Option<ConfigNum>,
    /// How far the node's clock is ahead of the local clock. A negative value means that it is behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    #[serde(flatten)]
    answer: Option<Answer>,
    #[serde(skip)]
    status: Option<Status>,
}

#[derive(Clone, Debug, Serialize)]
struct Answer {
    cluster_id: String,
    /// The random ID of the node's cluster; `cluster_id` is its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_uid: Option<String>,
    /// The random ID of the node's group.
    #[serde(skip_serializing_if = "Option::is_none")]
    group_uid: Option<String>,
    recovery_epoch: u64,
    role: String,
    term: u64,
    leader: Option<u64>,
    commit: u64,
    applied: u64,
    durable_applied: u64,
    lag: u64,
    log_first: u64,
    log_last: u64,
    keys: u64,
    bytes: u64,
    disk_bytes: u64,
    sessions: u64,
    replica_hash: String,
    version: String,
    /// The log version that the node's group has recorded, or 0.
    log_version: u32,
    holds_upgrade: bool,
    /// A notice for the operator, from the node.
    #[serde(skip_serializing_if = "String::is_empty")]
    notice: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_free_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_size_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    log_level: Option<String>,
    /// Whether an operator has taken the node out of service, or the node is shutting down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    drained: bool,
    #[serde(flatten)]
    sharded: Option<Sharded>,
}

/// The fields of a node in a group of a sharded cluster.
#[derive(Clone, Debug, Serialize)]
struct Sharded {
    config: ConfigNum,
    shards: Vec<Shard>,
}

#[derive(Clone, Debug, Serialize)]
struct Shard {
    shard: ShardId,
    state: String,
    epoch: ConfigNum,
    keys: u64,
    bytes: u64,
    /// The number of client requests that the node has served for this shard in the last minute.
    requests_last_minute: u64,
}

impl Node {
    /// `commit` is the leader's commit index or, without a leader, the highest one in the group.
    pub fn new(
        service: Service,
        id: NodeId,
        address: SocketAddr,
        answer: Result<Status, String>,
        commit: u64,
    ) -> Self {
        let (status, error) = match answer {
            Ok(status) => (Some(status), None),
            Err(error) => (None, Some(error)),
        };
        let answer = status.clone().map(|status| Answer::new(status, commit));
        let (service, group) = match service {
            Service::Kv => ("kv", None),
            Service::Ctrler => ("ctrler", None),
            Service::Shard(group) => ("shard", Some(group)),
        };
        let (id, address, online) = (id.0, written(address), answer.is_some());
        Self {
            id,
            service,
            group,
            address,
            online,
            code: error
                .as_deref()
                .map(|error| ErrorCode::from_message(error).unwrap_or(ErrorCode::Unavailable)),
            error,
            refuses: false,
            group_had_reached: None,
            clock_ahead_ms: None,
            answer,
            status,
        }
    }

    /// Discards the status of a node that turns out to belong to another cluster, for this `reason`.
    pub(super) fn disown(&mut self, reason: String) {
        self.online = false;
        self.answer = None;
        self.status = None;
        self.error = Some(reason);
        self.code = Some(ErrorCode::WrongCluster);
        self.refuses = true;
    }

    /// Records that the node is reachable, but rejects the request or is not the expected node.
    pub(super) fn mark_refusing(&mut self) {
        self.refuses = true;
        if self.code == Some(ErrorCode::Unavailable) {
            self.code = Some(ErrorCode::Rejected);
        }
    }

    /// Whether the node reported its status.
    pub fn online(&self) -> bool {
        self.online
    }

    /// The status that the node reported, if it is online.
    pub fn status(&self) -> Option<&Status> {
        self.status.as_ref()
    }

    /// The host in the node's address.
    pub(crate) fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or(&self.address, |(host, _)| host)
    }

    /// The ID of the node's file system, if it reports one.
    pub(crate) fn disk_id(&self) -> Option<u64> {
        Some(self.status()?.process.as_ref()?.disk_id).filter(|id| *id != 0)
    }

    /// The number of committed entries that the node has not applied yet.
    pub fn lag(&self) -> u64 {
        self.answer.as_ref().map_or(0, |answer| answer.lag)
    }

    /// The name of the node, which is also the path of its data directory.
    pub fn name(&self) -> String {
        match (self.service, self.group) {
            (_, Some(group)) => format!("g{group}/n{}", self.id),
            ("ctrler", None) => format!("ctrler/n{}", self.id),
            _ => format!("n{}", self.id),
        }
    }

    /// Describes an offline node: its name, its address and the error.
    pub fn describe_error(&self) -> String {
        format!("{} at {}: {}", self.name(), self.address, self.error.as_deref().unwrap_or_default())
    }
}

impl Answer {
    fn new(status: Status, commit: u64) -> Self {
        let shards = status.shards.into_iter().map(Shard::from);
        let sharded = Sharded { config: ConfigNum(status.config), shards: shards.collect() };
        let process = status.process.as_ref();
        let disk = process.filter(|process| process.disk_size_bytes > 0);
        let identities = status.identities.unwrap_or_default();
        let id = |identity: GroupIdentity| (identity.id != 0).then(|| identity.id_text());
        Self {
            cluster_id: status.cluster_id,
            cluster_uid: id(identities.of_cluster()),
            group_uid: id(identities.of_group()),
            recovery_epoch: identities.of_group().epoch,
            role: status.role,
            term: status.term,
            leader: (status.leader != 0).then_some(status.leader),
            commit: status.commit,
            applied: status.applied,
            durable_applied: status.durable_applied,
            lag: commit.saturating_sub(status.applied),
            log_first: status.log_first,
            log_last: status.log_last,
            keys: status.keys,
            bytes: status.bytes,
            disk_bytes: status.disk_bytes,
            sessions: status.sessions,
            replica_hash: format!("{:016x}", status.replica_hash),
            version: status.version,
            log_version: identities.log_version,
            holds_upgrade: status.holds_upgrade,
            notice: status.notice,
            disk_free_bytes: disk.map(|disk| disk.disk_free_bytes),
            disk_size_bytes: disk.map(|disk| disk.disk_size_bytes),
            log_level: process.map(|process| process.log_level.clone()),
            drained: process.is_some_and(|process| process.drained),
            sharded: (status.group != 0).then_some(sharded),
        }
    }
}

impl From<ShardStatus> for Shard {
    fn from(status: ShardStatus) -> Self {
        let ShardStatus { shard, state, epoch, keys, bytes, requests, .. } = status;
        let (shard, epoch) = (ShardId(shard), ConfigNum(epoch));
        Self { shard, state, epoch, keys, bytes, requests_last_minute: requests }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_json_has_a_code_beside_its_error() {
        let node = |answer| Node::new(Service::Kv, NodeId(1), ([127, 0, 0, 1], 1).into(), answer, 0);
        let code = |node: &Node| serde_json::to_value(node).unwrap().get("code").cloned();
        assert_eq!(code(&node(Ok(Status::default()))), None);
        for (error, unreachable, refusing) in [
            ("no response", "unavailable", "rejected"),
            ("this node requires TLS; pass --tls-ca", "tls_required", "tls_required"),
        ] {
            let mut node = node(Err(error.to_owned()));
            assert_eq!(code(&node), Some(unreachable.into()));
            node.mark_refusing();
            assert_eq!(code(&node), Some(refusing.into()));
        }
    }
}
