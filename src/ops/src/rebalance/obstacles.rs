//! The conditions under which moving shards or stopping a group is unsafe. Pure.
//!
//! docs/operate/AUTOSCALING.md lists them. Each check returns the condition to wait for.

use std::collections::BTreeMap;

use super::policy::FullGroups;
use crate::inspect::{Finding, Severity};
use crate::status::{ClusterStatus, Node, SIZE_LIMITS, SizeLimit, identity_of, release};
use eraft_base::addresses::Addresses;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_machine::ctrler::Change;
use eraft_proto::admin::Status;
use eraft_proto::ctrler::Registry;
use eraft_proto::status::NodeRole;

/// Checks the findings of `inspect`. Those that are not named here neither endanger a migration nor keep it from finishing.
pub(super) fn check_findings(findings: &[Finding]) -> Result<(), String> {
    let blocks = |finding: &&Finding| match finding.check {
        "begun" | "leader" | "majority" | "changing" | "epochs" | "diverged" => true,
        "config" | "shards" | "lost" | "stale" => true,
        "copies" | "certificate" => finding.severity == Severity::Critical,
        _ => false,
    };
    findings.iter().find(blocks).map_or(Ok(()), |finding| Err(finding.what.clone()))
}

fn statuses(nodes: &[Node], group: GroupId) -> impl Iterator<Item = &Status> {
    nodes.iter().filter(move |node| node.group == Some(group)).filter_map(Node::status)
}

pub(super) fn leader(nodes: &[Node], group: GroupId) -> Option<&Status> {
    statuses(nodes, group).filter(|status| status.is(NodeRole::Leader)).max_by_key(|status| status.term)
}

/// The leaders of the joined groups.
fn leaders(cluster: &ClusterStatus) -> impl Iterator<Item = &Status> {
    let joined = cluster.config.iter().flat_map(|config| config.groups.keys());
    joined.filter_map(|group| leader(&cluster.nodes, *group))
}

pub(super) fn full_groups(cluster: &ClusterStatus) -> FullGroups {
    let full = leaders(cluster).filter(|leader| !leader.full.is_empty());
    full.map(|leader| (GroupId(leader.group), leader.full.clone())).collect()
}

/// Checks that the running nodes of a standby group would accept the writes that `cluster` accepts.
pub(super) fn check_capacity(standby: &[Node], cluster: &ClusterStatus) -> Result<(), String> {
    for (node, status) in standby.iter().filter_map(|node| Some((node, node.status()?))) {
        if !status.no_room.is_empty() {
            return Err(format!("{} has {} (--disk-reserve)", node.name(), status.no_room));
        }
        for SizeLimit { flag, of } in SIZE_LIMITS {
            let needed = leaders(cluster).map(of).min().unwrap_or_default();
            if (1..needed).contains(&of(status)) {
                return Err(format!(
                    "{} runs with {flag} {}, but the cluster accepts {needed}; restart it with that value",
                    node.name(),
                    of(status)
                ));
            }
        }
    }
    Ok(())
}

/// The log version that all members of the node's group can apply.
fn log_version(status: &Status) -> u32 {
    status.identities.unwrap_or_default().log_version
}

/// Checks that each joined group can receive the shards of any other.
pub(super) fn check_upgrade(cluster: &ClusterStatus) -> Result<(), String> {
    let newest = leaders(cluster).map(log_version).max();
    leaders(cluster).find(|leader| Some(log_version(leader)) < newest).map_or(Ok(()), |leader| {
        Err(format!(
            "group {} has not finished the rolling upgrade, or a member that is down missed it",
            leader.group
        ))
    })
}

/// Checks that the controllers would let `group` hand over and receive shards.
pub(super) fn check_identity(nodes: &[Node], group: GroupId, registry: &Registry) -> Result<(), String> {
    let Some(own) = leader(nodes, group).map(identity_of) else { return Ok(()) };
    let checked = registry.of(group).check(own);
    checked.map_err(|recorded| {
        format!("group {group} has the identity {own}, but the controllers record {recorded}")
    })
}

/// Checks that no group may still need a confirmation from a previous owner, even for a shard that it has passed on.
///
/// A frozen copy alone does not count: if it is still needed, a later owner of the shard has an unfinished migration too.
pub(super) fn check_handovers(cluster: &ClusterStatus) -> Result<(), String> {
    let mut newest: BTreeMap<u64, &Status> = BTreeMap::new();
    for status in cluster.nodes.iter().filter_map(Node::status).filter(|status| status.fenced_by.is_none()) {
        let known = newest.entry(status.group).or_insert(status);
        if (status.is(NodeRole::Leader), status.applied) > (known.is(NodeRole::Leader), known.applied) {
            *known = status;
        }
    }
    for (group, status) in newest {
        if let Some(held) =
            status.shards.iter().find(|held| !["Serving", "BePulling"].contains(&&held.state[..]))
        {
            return Err(format!("shard {} is in the state {} at group {group}", held.shard, held.state));
        }
    }
    Ok(())
}

/// Checks that `addresses`, at which `nodes` were found, lead to nothing but the standby `group` of `cluster`.
pub(super) fn check_addresses(
    nodes: &[Node],
    group: GroupId,
    addresses: &Addresses,
    cluster: &ClusterStatus,
) -> Result<(), String> {
    if let Some(config) = &cluster.config {
        let join = Change::Join([(group, addresses.clone())].into());
        join.apply(config).map_err(|refusal| format!("{refusal}; correct --standby"))?;
    }
    let controllers = cluster.nodes.iter().filter(|node| node.group.is_none()).filter_map(Node::status);
    let ids: Vec<u64> = controllers.map(|status| identity_of(status).id).collect();
    for node in nodes {
        if node.refuses {
            return Err(format!("{}; correct --standby, or the node", node.describe_error()));
        }
        let followed = node.status().and_then(|status| status.identities?.cluster);
        if followed.is_some_and(|followed| followed.id != 0 && !ids.contains(&followed.id)) {
            return Err(format!(
                "{} at {} belongs to another cluster; correct --standby",
                node.name(),
                node.address
            ));
        }
    }
    Ok(())
}

/// Checks that no node of a standby group runs an earlier release than all leaders of `cluster` do.
pub(super) fn check_release(standby: &[Node], cluster: &ClusterStatus) -> Result<(), String> {
    let Some(oldest) = leaders(cluster).min_by_key(|leader| release(leader)) else { return Ok(()) };
    let mut running = standby.iter().filter_map(|node| Some((node, node.status()?)));
    running.find(|(_, status)| release(status) < release(oldest)).map_or(Ok(()), |(node, status)| {
        let (name, own, needed) = (node.name(), &status.version, &oldest.version);
        Err(format!("{name} runs version {own}, but the cluster runs {needed}; upgrade the standby group"))
    })
}

/// Returns the reason why a node of a standby group cannot take part in a migration.
pub(super) fn check_node(node: &Node) -> Result<(), String> {
    let status = node.status().ok_or_else(|| node.describe_error())?;
    if !status.unhealthy.is_empty() {
        return Err(format!("{}: {}", node.name(), status.unhealthy));
    }
    if status.is(NodeRole::Waiting) || status.fenced_by.is_some() {
        return Err(format!("{}: {}", node.name(), status.notice));
    }
    match status.process.as_ref().is_some_and(|process| process.drained) {
        true => Err(format!("{} is drained or shutting down", node.name())),
        false => Ok(()),
    }
}

/// Checks that the standby `group` has a working majority, is empty, and can receive the shards of `cluster` after `config`.
pub(super) fn check_standby(
    nodes: &[Node],
    group: GroupId,
    config: ConfigNum,
    cluster: &ClusterStatus,
) -> Result<(), String> {
    let failures: Vec<String> = nodes.iter().filter_map(|node| check_node(node).err()).collect();
    if 2 * failures.len() >= nodes.len() {
        return Err(failures.join("; "));
    }
    let leader = leader(nodes, group).ok_or("it has no leader")?;
    if leader.config < config.0 {
        return Err(format!(
            "its leader has not adopted config {config} yet; if this lasts, check its --ctrlers"
        ));
    }
    if leader.config == config.0 && leader.shards.iter().any(|held| held.state != "BePulling") {
        return Err("it holds shards; check that its addresses belong to this cluster".to_owned());
    }
    if leaders(cluster).any(|joined| log_version(joined) > log_version(leader)) {
        return Err(
            "it has not finished the rolling upgrade; start all of its nodes in the cluster's version, and if they hold the \
             upgrade, run `eraft upgrade finish --cluster` with their addresses"
                .to_owned(),
        );
    }
    let mut findings = crate::inspect::check(&ClusterStatus::new(None, nodes.to_vec()));
    findings.sort_by_key(|finding| finding.severity);
    check_findings(&findings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::tests::sharded;
    use eraft_proto::admin::{Process, ShardStatus};
    use eraft_proto::raft::{GroupIdentity, Identities};

    /// A cluster in which `change` was applied to the nodes `ids` of group 101.
    fn with(ids: &[u64], change: impl Fn(&mut Option<Status>)) -> ClusterStatus {
        sharded(|group, id, status| {
            if group == 101 && ids.contains(&id) {
                change(status);
            }
        })
    }

    fn edited(change: impl Fn(&mut Status)) -> ClusterStatus {
        with(&[1, 2, 3], |status| status.iter_mut().for_each(&change))
    }

    #[test]
    fn only_findings_that_endanger_a_move_are_obstacles() {
        let process = |process: Process| edited(move |status| status.process = Some(process.clone()));
        let certificate =
            |ends| process(Process { clock_ms: 5, certificate_ends_ms: ends, ..Process::default() });
        for (cluster, blocks) in [
            (with(&[3], |status| *status = None), false),
            (certificate(1_000), false),
            (process(Process { log_level: "debug".into(), leaders_of_late: 9, ..Process::default() }), false),
            (edited(|status| status.notice = "a notice".into()), false),
            (certificate(1), true),
            (with(&[1, 3], |status| *status = None), true),
            (edited(|status| status.replica_hash = status.node_id), true),
        ] {
            let findings = crate::inspect::check(&cluster);
            assert!(findings.iter().any(|finding| finding.severity.needs_action()));
            assert_eq!(check_findings(&findings).is_err(), blocks, "{findings:?}");
        }
    }

    #[test]
    fn standby_addresses_must_not_lead_to_another_group_or_cluster() {
        let cluster = sharded(|_, _, _| {});
        let passes = |nodes: &[Node], addresses: &str| {
            check_addresses(nodes, GroupId(102), &addresses.parse().unwrap(), &cluster).is_ok()
        };
        assert!(passes(&[], "127.0.0.1:1021") && !passes(&[], "127.0.0.1:1001"));
        let mut refusing = cluster.nodes[3].clone();
        refusing.refuses = true;
        let other = Some(GroupIdentity { id: 7, ..GroupIdentity::default() });
        let foreign =
            edited(|status| status.identities = Some(Identities { cluster: other, ..Identities::default() }));
        assert!(!passes(&[refusing], "alias:1001") && !passes(&foreign.nodes[6..], "127.0.0.1:1021"));
    }

    #[test]
    fn check_capacity_rejects_a_low_disk_and_a_lower_value_limit() {
        let cluster =
            sharded(|_, _, status| status.iter_mut().for_each(|status| status.value_bytes_max = 100));
        let check = |change: fn(&mut Status)| check_capacity(&edited(change).nodes, &cluster);
        assert_eq!(check(|status| status.value_bytes_max = 100), Ok(()));
        assert!(check(|status| status.value_bytes_max = 99).unwrap_err().contains("--value-bytes-max 99"));
        assert!(check(|status| status.no_room = "no space".into()).unwrap_err().contains("--disk-reserve"));
    }

    #[test]
    fn space_excludes_the_disk_reserve() {
        let space = |reserve| {
            let cluster = edited(|status| {
                status.bytes = 0;
                status.disk_reserve_bytes = reserve;
                status.process =
                    Some(Process { disk_size_bytes: 10_000, disk_free_bytes: 500, ..Process::default() });
            });
            super::super::scaler::space(&cluster.nodes)[&GroupId(101)]
        };
        assert_eq!([Some(0), Some(100), Some(600)].map(space), [250, 200, 0]);
    }

    #[test]
    fn frozen_copy_does_not_delay_a_stop_but_an_unfinished_handover_does() {
        let allows = |state: &str| {
            let held = ShardStatus { state: state.into(), ..ShardStatus::default() };
            check_handovers(&edited(|status| (status.group, status.shards) = (101, vec![held.clone()])))
                .is_ok()
        };
        assert_eq!(["BePulling", "Pulling", "GCing", "Deleting"].map(allows), [true, false, false, false]);
    }

    #[test]
    fn standby_group_needs_a_majority_in_the_version_of_the_cluster() {
        let upgrade = |status: &mut Status, version: &str, log_version| {
            status.version = version.into();
            status.identities = Some(Identities { log_version, ..Identities::default() });
        };
        let cluster =
            sharded(|_, _, status| status.iter_mut().for_each(|status| upgrade(status, "0.1.10", 10)));
        let config = cluster.config.as_ref().unwrap().num;
        let check = |version: &str, log_version, running| {
            let all = sharded(|_, id, status| {
                *status = status
                    .take()
                    .filter(|_| id <= running)
                    .map(|status| Status { shards: Vec::new(), ..status });
                status.iter_mut().for_each(|status| upgrade(status, version, log_version));
            });
            let nodes: Vec<Node> =
                all.nodes.into_iter().filter(|node| node.group == Some(GroupId(101))).collect();
            [check_release(&nodes, &cluster), check_standby(&nodes, GroupId(101), config, &cluster)]
                .map(|it| it.is_ok())
        };
        assert_eq!(check("0.1.10", 10, 2), [true, true]);
        assert_eq!(check("0.1.10", 10, 1), [true, false]);
        assert_eq!(check("0.1.10", 9, 2), [true, false], "the member that is down missed the upgrade");
        assert_eq!(check("0.1.9", 10, 3), [false, true]);
        assert!(check_upgrade(&cluster).is_ok());
        assert!(check_upgrade(&edited(|status| upgrade(status, "0.1.10", 10))).is_err());
    }
}
