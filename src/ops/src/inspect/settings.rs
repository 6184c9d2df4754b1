//! Checks of addresses and limits that operators maintain, and that must agree between nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::Finding;
use super::finding::Severity::{Advice, Warning};
use super::groups::{RaftGroup, listed, placement};
use crate::status::{ClusterStatus, SIZE_LIMITS, SizeLimit};
use eraft_proto::status::MemberRole;

pub(super) fn check(found: &ClusterStatus, groups: &[RaftGroup<'_>]) -> Vec<Finding> {
    let joined: Vec<_> = groups.iter().filter(|group| !group.has_left).collect();
    let mut all: Vec<Finding> = joined.iter().filter_map(|group| group_addresses(found, group)).collect();
    all.extend(joined.iter().filter_map(|group| ctrler_addresses(group)));
    all.extend(SIZE_LIMITS.iter().filter_map(|limit| size_limit(limit, &joined)));
    all
}

/// Reports a config whose list for `group` has an address that no member has or answers at, or lacks a voter.
fn group_addresses(found: &ClusterStatus, group: &RaftGroup<'_>) -> Option<Finding> {
    let id = group.id?;
    let addresses = found.config.as_ref()?.groups.get(&id)?;
    let members = &group.leader()?.members;
    let member_at = |address: &String| {
        let answering = group.answers().find(|(node, _)| node.address == *address).map(|(node, _)| node.id);
        members
            .iter()
            .find(|member| member.address == *address || Some(member.id) == answering)
            .map(|member| member.id)
    };
    let reached: BTreeSet<Option<u64>> = addresses.as_slice().iter().map(member_at).collect();
    let voters: Vec<_> = members.iter().filter(|member| member.is(MemberRole::Voter)).collect();
    let unlisted: Vec<_> = voters.iter().filter(|voter| !reached.contains(&Some(voter.id))).collect();
    // A silent address may be the proxy of a voter that is down.
    let is_stale =
        unlisted.iter().any(|voter| voter.answers) || (unlisted.is_empty() && reached.contains(&None));
    (is_stale && !voters.is_empty()).then(|| {
        let current = voters.iter().map(|voter| voter.address.as_str()).collect::<Vec<_>>().join(",");
        let what = format!("the config lists group {id} at {addresses}, but its voters are at {current}");
        let why = "clients and other groups find the group only while a listed node runs";
        let severity = if unlisted.is_empty() { Advice } else { Warning };
        Finding::new(severity, "addresses", what, why, "update the config")
            .command(placement(&["update", &format!("{id}={current}")], &group.ctrlers))
            .if_lasting(group.name())
    })
}

/// Reports the nodes at `addresses`, which run with `--data-lost`.
pub fn data_lost(addresses: &[String]) -> Option<Finding> {
    (!addresses.is_empty()).then(|| {
        let what = format!("--data-lost is set on {}", listed(addresses));
        let why = "if these nodes start on empty disks again, for example unmounted ones, the group gives up its keys";
        let remedy = "restart them without the flag once `eraft status` shows no shard in Pulling or BePulling";
        Finding::new(Warning, "data_lost", what, why, remedy)
    })
}

fn ctrler_addresses(group: &RaftGroup<'_>) -> Option<Finding> {
    let ids: Vec<u64> =
        group.answers().filter(|(_, status)| status.has_outdated_ctrlers).map(|(node, _)| node.id).collect();
    (!ids.is_empty()).then(|| {
let what = format!("the --ctrlers of {} names no current controller", group.of(&ids));
let why = "a node keeps the new addresses in its data directory, and could not find the controllers without it";
Finding::new(Advice, "addresses", what, why, format!("use --ctrlers {} from the next start on", group.ctrlers))
})
}

fn size_limit(SizeLimit { flag, of }: &SizeLimit, groups: &[&RaftGroup<'_>]) -> Option<Finding> {
    let mut nodes: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for (node, status) in
        groups.iter().flat_map(|group| group.answers()).filter(|(_, status)| of(status) != 0)
    {
        nodes.entry(of(status)).or_default().push(node.name());
    }
    (nodes.len() > 1).then(|| {
        let each = nodes.iter().map(|(bytes, names)| format!("{bytes} ({})", listed(names)));
        let what = format!("the nodes have different values of {flag}: {}", listed(each));
        let why = "a write that succeeds now can be rejected after a failover or a shard migration";
        Finding::new(Warning, "limits", what, why, "restart the nodes one at a time with the same value")
    })
}
