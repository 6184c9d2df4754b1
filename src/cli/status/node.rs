//! The output of `status` for one node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytesize::ByteSize;
use serde::Serialize;

use crate::env::names::written;
use crate::errors::ErrorCode;
use crate::ops::text::ranges;
use crate::proto::admin::{ShardStatus, Status};
use crate::proto::raft::GroupIdentity;
use crate::replica::Service;
use crate::types::{ConfigNum, GroupId, NodeId, ShardId};

/// The columns of a node. The last two are only for sharded clusters.
pub(super) const HEADER: [&str; 15] = [
    "ID", "ADDRESS", "ROLE", "TERM", "LEADER", "COMMIT", "APPLIED", "LAG", "LOG", "KEYS", "SIZE", "DISK",
    "VERSION", "CONFIG", "SHARDS",
];

/// The columns of a shard.
pub(super) const SHARDS_HEADER: [&str; 7] =
    ["GROUP", "SHARD", "STATE", "EPOCH", "KEYS", "SIZE", "REQUESTS/MIN"];

/// The JSON output. Fields may be added but are never renamed.
#[derive(Serialize)]
pub(in crate::cli) struct Node {
    pub id: u64,
    pub service: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupId>,
    pub address: String,
    online: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The code of `error`.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<ErrorCode>,
    /// It is there, and does not answer this command: because of a certificate, or because it is another node.
    #[serde(skip)]
    pub refuses: bool,
    /// By how much the node's clock is ahead of the one here, or behind it if negative.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    #[serde(flatten)]
    answer: Option<Answer>,
    #[serde(skip)]
    status: Option<Status>,
}

#[derive(Serialize)]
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
    /// A notice for the operator, from the node.
    #[serde(skip_serializing_if = "String::is_empty")]
    notice: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_free_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_size_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    log_level: Option<String>,
    /// Whether an operator has taken the node out of service, or it is about to stop.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    drained: bool,
    #[serde(flatten)]
    sharded: Option<Sharded>,
}

/// The fields of a node in a group of a sharded cluster.
#[derive(Serialize)]
struct Sharded {
    config: ConfigNum,
    shards: Vec<Shard>,
}

#[derive(Serialize)]
struct Shard {
    shard: ShardId,
    state: String,
    epoch: ConfigNum,
    keys: u64,
    bytes: u64,
    /// Requests of users that the node has served for it within the last minute.
    requests_last_minute: u64,
}

impl Node {
    pub(in crate::cli) fn new(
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
            clock_ahead_ms: None,
            answer,
            status,
        }
    }

    /// Records that the node is reachable, but rejects this command or is not the expected node.
    pub(super) fn mark_refusing(&mut self) {
        self.refuses = true;
        if self.code == Some(ErrorCode::Unavailable) {
            self.code = Some(ErrorCode::Rejected);
        }
    }

    pub(in crate::cli) fn online(&self) -> bool {
        self.online
    }

    /// The node's own answer, if it has given one.
    pub(in crate::cli) fn status(&self) -> Option<&Status> {
        self.status.as_ref()
    }

    /// How many entries that are known to be committed the node has not applied.
    pub(in crate::cli) fn lag(&self) -> u64 {
        self.answer.as_ref().map_or(0, |answer| answer.lag)
    }

    /// The name of the node, which is also the path of its data directory.
    pub(in crate::cli) fn name(&self) -> String {
        match (self.service, self.group) {
            (_, Some(group)) => format!("g{group}/n{}", self.id),
            ("ctrler", None) => format!("ctrler/n{}", self.id),
            _ => format!("n{}", self.id),
        }
    }

    /// Describes a node that did not answer: its name, its address and the error.
    pub(in crate::cli) fn in_words(&self) -> String {
        format!("{} at {}: {}", self.name(), self.address, self.error.as_deref().unwrap_or_default())
    }

    pub(super) fn row(&self) -> Vec<String> {
        let mut row = vec![self.name(), self.address.clone()];
        let Some(answer) = &self.answer else {
            row.push(format!("offline: {}", self.error.as_deref().unwrap_or_default()));
            row.resize(HEADER.len(), "-".to_owned());
            return row;
        };
        row.extend([
            answer.role.clone(),
            answer.term.to_string(),
            answer.leader.map_or_else(|| "-".to_owned(), |leader| format!("n{leader}")),
            answer.commit.to_string(),
            answer.applied.to_string(),
            answer.lag.to_string(),
            format!("{}..{}", answer.log_first, answer.log_last),
            answer.keys.to_string(),
            ByteSize(answer.bytes).to_string(),
            ByteSize(answer.disk_bytes).to_string(),
            answer.version.clone(),
        ]);
        match &answer.sharded {
            Some(sharded) => row.extend([sharded.config.to_string(), sharded.in_words()]),
            None => row.resize(HEADER.len(), "-".to_owned()),
        }
        row
    }

    /// The notice for the operator, if there is one.
    pub(super) fn notice(&self) -> Option<String> {
        let answer = self.answer.as_ref()?;
        let drained = answer
            .drained
            .then(|| format!("drained; run `eraft member drain {} --end` to return it to service", self.id));
        let drained = drained.as_deref();
        let notices: Vec<&str> = [drained, Some(&answer.notice[..])]
            .into_iter()
            .flatten()
            .filter(|notice| !notice.is_empty())
            .collect();
        (!notices.is_empty()).then(|| format!("{}: {}", self.name(), notices.join("; ")))
    }

    /// Returns a row for each shard of the node's group, if the node leads the group.
    pub(super) fn shard_rows(&self) -> Vec<Vec<String>> {
        let Some((group, answer)) = self.group.zip(self.answer.as_ref()) else { return Vec::new() };
        let shards = answer.sharded.iter().filter(|_| answer.role == "leader").flat_map(|at| &at.shards);
        let row = |shard: &Shard| {
            let Shard { shard, state, epoch, keys, bytes, requests_last_minute } = shard;
            let size = ByteSize(*bytes).to_string();
            vec![
                group.to_string(),
                shard.to_string(),
                state.clone(),
                epoch.to_string(),
                keys.to_string(),
                size,
                requests_last_minute.to_string(),
            ]
        };
        shards.map(row).collect()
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
            notice: status.notice,
            disk_free_bytes: disk.map(|disk| disk.disk_free_bytes),
            disk_size_bytes: disk.map(|disk| disk.disk_size_bytes),
            log_level: process.map(|process| process.log_level.clone()),
            drained: process.is_some_and(|process| process.drained),
            sharded: (status.group != 0).then_some(sharded),
        }
    }
}

impl Sharded {
    /// Formats the shards: `0-4`, or `0-3, Pulling 4` if not all of them serve.
    fn in_words(&self) -> String {
        // A shard that was reassigned to this group during its migration is listed twice.
        let mut by_state: BTreeMap<&str, BTreeSet<ShardId>> = BTreeMap::new();
        for shard in &self.shards {
            by_state.entry(&shard.state).or_default().insert(shard.shard);
        }
        let serving = by_state.remove("Serving");
        let others = by_state.into_iter().map(|(state, shards)| format!("{state} {}", ranges(shards)));
        let all: Vec<String> = serving.into_iter().map(ranges).chain(others).collect();
        if all.is_empty() { "-".to_owned() } else { all.join(", ") }
    }
}

impl From<ShardStatus> for Shard {
    fn from(status: ShardStatus) -> Self {
        let ShardStatus { shard, state, epoch, keys, bytes, requests } = status;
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

    #[test]
    fn shards_that_do_not_serve_are_named_with_their_state() {
        let shard = |shard, state: &str| Shard {
            shard: ShardId(shard),
            state: state.to_owned(),
            epoch: ConfigNum(1),
            keys: 0,
            bytes: 0,
            requests_last_minute: 0,
        };
        let of = |shards: Vec<Shard>| Sharded { config: ConfigNum(1), shards }.in_words();
        assert_eq!(of(vec![]), "-");
        assert_eq!(of(vec![shard(0, "Serving"), shard(1, "Serving")]), "0-1");
        let mut mixed =
            vec![shard(0, "Serving"), shard(1, "Pulling"), shard(2, "Serving"), shard(3, "Deleting")];
        mixed.push(shard(1, "Pulling"));
        assert_eq!(of(mixed), "0,2, Deleting 3, Pulling 1");
    }
}
