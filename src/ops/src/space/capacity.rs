//! The rule for how much a group can store. Pure.

use std::collections::BTreeMap;

use crate::status::{Node, usable_bytes};
use eraft_base::types::GroupId;
use eraft_node::replica::{disk_margin, log_footprint};
use eraft_proto::admin::Status;

/// The bytes by which each group's data is about to grow. The value is negative if the group hands over more than it receives.
pub(crate) type Growth = BTreeMap<GroupId, i128>;

/// The disk space that further data is taken to need.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Demand {
    /// Twice its size, as the manual recommends for operation.
    Recommended,
    /// The least with which a node lets shards arrive. A byte of data takes `footprint` bytes of the state store.
    Least { footprint: f64 },
}

impl Demand {
    /// Returns the data that fits into `usable` bytes, of which the node of `status` gets one in `replicas` parts. `others` is the
    /// growth of the other groups on the disk.
    fn data_for(self, status: &Status, usable: u64, others: f64, replicas: f64) -> f64 {
        let Self::Least { footprint } = self else { return (usable as f64 / 2.0 - others) / replicas };
        let margin = disk_margin(status.disk_reserve_bytes.unwrap_or_default());
        let share = (usable as f64 - margin as f64 - others * footprint) / replicas;
        // A node of an earlier release reports no limit.
        let log_bytes = if status.log_bytes_max == 0 { 0 } else { log_footprint(status.log_bytes_max) };
        // The data also passes through the log, which keeps all of it or fills up, whichever is less.
        (share / (footprint + 1.0)).max((share - log_bytes as f64) / footprint)
    }
}

/// The most data that a group can store, including the data that it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub bytes: u64,
    pub limit: Limit,
}

/// The setting or the disk that determines a [`Capacity`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    /// The group has no quota, and its nodes do not report their disks.
    Unknown,
    Quota,
    Disk {
        /// The names of the shard nodes on the disk.
        nodes: Vec<String>,
        host: String,
        /// The free space above the disk reserve.
        usable_bytes: u64,
    },
}

/// Returns the capacity of each shard group of which a node has responded. That is the capacity of its smallest node.
///
/// The `growth` of the other groups counts where they share a disk.
pub(crate) fn capacities(nodes: &[Node], growth: &Growth, demand: Demand) -> BTreeMap<GroupId, Capacity> {
    let mut capacities = BTreeMap::new();
    for node in nodes {
        let Some((group, status)) = node.group.zip(node.status()) else { continue };
        let quota =
            (status.quota_bytes > 0).then_some(Capacity { bytes: status.quota_bytes, limit: Limit::Quota });
        let disk = of_disk(node, status, nodes, growth, demand);
        let least = capacities.entry(group).or_insert(Capacity { bytes: u64::MAX, limit: Limit::Unknown });
        for capacity in quota.into_iter().chain(disk) {
            if capacity.bytes < least.bytes {
                *least = capacity;
            }
        }
    }
    capacities
}

/// Returns the data that the disk of `node` can hold for it, or `None` if the node reports nothing about its disk.
fn of_disk(node: &Node, status: &Status, all: &[Node], growth: &Growth, demand: Demand) -> Option<Capacity> {
    let sharing: Vec<&Node> = sharing_disk(node, all).filter(|other| other.group.is_some()).collect();
    let limit = |usable_bytes| Limit::Disk {
        nodes: sharing.iter().map(|node| node.name()).collect(),
        host: node.host().to_owned(),
        usable_bytes,
    };
    // A node that is low on space or inodes accepts no shard, however small.
    if !status.no_room.is_empty() {
        return Some(Capacity { bytes: 0, limit: limit(0) });
    }
    let usable = usable_bytes(status, status.process.as_ref().filter(|process| process.disk_size_bytes > 0)?);
    let (replicas, others): (Vec<&Node>, Vec<&Node>) =
        sharing.iter().partition(|other| other.group == node.group);
    let taken_by_others: i128 = others.iter().filter_map(|other| growth.get(&other.group?)).sum();
    let share = demand.data_for(status, usable, taken_by_others as f64, replicas.len() as f64);
    // The cast turns a negative share into 0.
    Some(Capacity { bytes: status.bytes.saturating_add(share as u64), limit: limit(usable) })
}

/// Returns the nodes of `all` that are known to use the same file system as `node`, which is one of them.
pub(crate) fn sharing_disk<'a>(node: &'a Node, all: &'a [Node]) -> impl Iterator<Item = &'a Node> {
    let disk = node.disk_id();
    all.iter().filter(move |other| std::ptr::eq(*other, node) || (disk.is_some() && other.disk_id() == disk))
}
