//! Formats the status of a node as table rows.

use std::collections::{BTreeMap, BTreeSet};

use bytesize::ByteSize;

use eraft_base::types::{NodeId, ShardId};
use eraft_ops::status::Node;
use eraft_ops::text::ranges;
use eraft_proto::admin::ShardStatus;
use eraft_proto::status::NodeRole;

/// The columns of a node. The last two are only for sharded clusters.
pub(super) const HEADER: [&str; 15] = [
    "ID", "ADDRESS", "ROLE", "TERM", "LEADER", "COMMIT", "APPLIED", "LAG", "LOG", "KEYS", "SIZE", "DISK",
    "VERSION", "CONFIG", "SHARDS",
];

/// The columns of a shard.
pub(super) const SHARDS_HEADER: [&str; 7] =
    ["GROUP", "SHARD", "STATE", "EPOCH", "KEYS", "SIZE", "REQUESTS/MIN"];

pub(super) fn node_row(node: &Node) -> Vec<String> {
    let mut row = vec![node.name(), node.address.clone()];
    let Some(status) = node.status() else {
        row.push(format!("offline: {}", node.error.as_deref().unwrap_or_default()));
        row.resize(HEADER.len(), "-".to_owned());
        return row;
    };
    row.extend([
        status.role.clone(),
        status.term.to_string(),
        if status.leader == 0 { "-".to_owned() } else { NodeId(status.leader).to_string() },
        status.commit.to_string(),
        status.applied.to_string(),
        node.lag().to_string(),
        format!("{}..{}", status.log_first, status.log_last),
        status.keys.to_string(),
        ByteSize(status.bytes).to_string(),
        ByteSize(status.disk_bytes).to_string(),
        status.version.clone(),
    ]);
    if status.group != 0 {
        row.extend([status.config.to_string(), shards_by_state(&status.shards)]);
    }
    row.resize(HEADER.len(), "-".to_owned());
    row
}

/// Returns the node's notice for the operator, if it has one or is drained.
pub(super) fn notice(node: &Node) -> Option<String> {
    let status = node.status()?;
    let mut notices = Vec::new();
    if status.process.as_ref().is_some_and(|process| process.drained) {
        notices.push(format!("drained; run `eraft member drain {} --end` to return it to service", node.id));
    }
    if !status.notice.is_empty() {
        notices.push(status.notice.clone());
    }
    (!notices.is_empty()).then(|| format!("{}: {}", node.name(), notices.join("; ")))
}

/// Returns a row for each shard of the node's group, if the node is the leader. A shard that is being copied also shows
/// its size at the source, which is one of `all`.
pub(super) fn shard_rows(node: &Node, all: &[Node]) -> Vec<Vec<String>> {
    let leader = node.status().filter(|status| status.is(NodeRole::Leader));
    let Some((group, status)) = node.group.zip(leader) else { return Vec::new() };
    let row = |shard: &ShardStatus| {
        let leaders = all.iter().filter_map(Node::status).filter(|status| status.is(NodeRole::Leader));
        vec![
            group.to_string(),
            shard.shard.to_string(),
            shard.state.clone(),
            shard.epoch.to_string(),
            shard.keys.to_string(),
            size(shard, leaders.flat_map(|status| &status.shards)),
            shard.requests.to_string(),
        ]
    };
    status.shards.iter().map(row).collect()
}

/// Formats the size of `shard`, as `12.0 MiB of 96.0 MiB` if it is being copied from one of `others`.
fn size<'a>(shard: &ShardStatus, others: impl Iterator<Item = &'a ShardStatus>) -> String {
    let is_source = |other: &&ShardStatus| {
        shard.state == "Pulling"
            && other.shard == shard.shard
            && other.epoch < shard.epoch
            && ["Leaving", "BePulling"].contains(&other.state.as_str())
    };
    match others.filter(is_source).max_by_key(|other| other.epoch) {
        Some(source) => format!("{} of {}", ByteSize(shard.bytes), ByteSize(source.bytes)),
        None => ByteSize(shard.bytes).to_string(),
    }
}

/// Formats shards as `0-4`, or as `0-3, Pulling 4` if some are migrating.
fn shards_by_state(shards: &[ShardStatus]) -> String {
    // A shard that was reassigned to this group during its migration is listed twice.
    let mut by_state: BTreeMap<&str, BTreeSet<ShardId>> = BTreeMap::new();
    for shard in shards {
        by_state.entry(&shard.state).or_default().insert(ShardId(shard.shard));
    }
    let serving = by_state.remove("Serving");
    let others = by_state.into_iter().map(|(state, shards)| format!("{state} {}", ranges(shards)));
    let all: Vec<String> = serving.into_iter().map(ranges).chain(others).collect();
    if all.is_empty() { "-".to_owned() } else { all.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_shows_the_progress_of_a_copy() {
        let copy = |shard, epoch, state: &str, bytes| ShardStatus {
            shard,
            epoch,
            state: state.to_owned(),
            bytes,
            ..ShardStatus::default()
        };
        let all = [copy(3, 1, "Leaving", 96), copy(3, 2, "Pulling", 12), copy(4, 2, "Pulling", 5)];
        assert_eq!(all.each_ref().map(|shard| size(shard, all.iter())), ["96 B", "12 B of 96 B", "5 B"]);
    }

    #[test]
    fn shards_that_do_not_serve_are_named_with_their_state() {
        let shard =
            |shard, state: &str| ShardStatus { shard, state: state.to_owned(), ..ShardStatus::default() };
        assert_eq!(shards_by_state(&[]), "-");
        assert_eq!(shards_by_state(&[shard(0, "Serving"), shard(1, "Serving")]), "0-1");
        let mut mixed =
            vec![shard(0, "Serving"), shard(1, "Pulling"), shard(2, "Serving"), shard(3, "Deleting")];
        mixed.push(shard(1, "Pulling"));
        assert_eq!(shards_by_state(&mixed), "0,2, Deleting 3, Pulling 1");
    }
}
