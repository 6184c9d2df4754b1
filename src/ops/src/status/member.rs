//! Derives facts about a group and its members from the status of a node.

use eraft_base::types::NodeId;
use eraft_proto::admin::{MemberStatus, Status};
use eraft_proto::raft::GroupIdentity;

/// Returns the ID and the recovery epoch of the group that the node of `status` belongs to.
pub(crate) fn identity_of(status: &Status) -> GroupIdentity {
    status.identities.unwrap_or_default().of_group()
}

/// Returns a message that asks the operator to start `member`, with the command for it.
pub(crate) fn expected(member: &MemberStatus, status: &Status) -> String {
    let (node, address) = (NodeId(member.id), &member.address);
    let there = status.members.iter().find(|known| known.id == status.node_id);
    let there = there.map(|known| known.address.as_str()).unwrap_or_default();
    let service = match status.service.split_once(' ') {
        Some((_, group)) => format!("shard --gid {group} --ctrlers {}", status.ctrlers.join(",")),
        None if status.service.is_empty() => "kv".to_owned(),
        None => status.service.clone(),
    };
    let cluster = match status.cluster_id.as_str() {
        crate::DEFAULT_CLUSTER_ID => String::new(),
        name => format!(" --cluster-id {name}"),
    };
    format!(
        "waiting for {node} at {address}; on that host, stop any earlier node and start the new one with an empty directory: eraft serve {service} --join \
         {there}{cluster} --db DIR, with the other members' TLS flags or --insecure"
    )
}

/// Returns the number of entries that a member is missing.
pub fn behind(member: &MemberStatus, leader: &Status) -> u64 {
    leader.log_last.saturating_sub(member.matched)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(node_id: u64, role: &str) -> Status {
        let member = |id: u64| MemberStatus {
            id,
            address: format!("db{id}:5001"),
            role: "voter".to_owned(),
            ..MemberStatus::default()
        };
        Status { node_id, role: role.to_owned(), members: (1..=3).map(member).collect(), ..Status::default() }
    }

    #[test]
    fn who_is_expected_is_told_with_the_command_that_starts_it() {
        let of = |service: &str| {
            let ctrlers = vec!["c1:5001".to_owned(), "c2:5001".to_owned()];
            let status = Status {
                service: service.to_owned(),
                ctrlers,
                cluster_id: "mine".to_owned(),
                ..status(1, "leader")
            };
            expected(&status.members[2], &status)
        };
        let kv = "waiting for n3 at db3:5001; on that host, stop any earlier node and start the new one with an empty directory: eraft serve kv --join db1:5001 --cluster-id mine --db DIR, with the other members' TLS flags or --insecure";
        assert_eq!(of("kv"), kv);
        assert!(
            of("shard 100").contains("eraft serve shard --gid 100 --ctrlers c1:5001,c2:5001 --join db1:5001")
        );
    }
}
