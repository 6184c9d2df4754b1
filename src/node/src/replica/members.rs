//! Computes the target membership for an operator's request. This module is pure.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{NodeId, StoreId};
use eraft_raft::{MemberRecord, Membership};

/// The maximum number of members in a group. Each write waits for a majority, and the leader replicates the log to all.
pub const MEMBERS_MAX: usize = 15;

/// An atomic membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The address of a node to add as a learner, as HOST:PORT. A learner receives the log but does not vote.
    pub add: Option<String>,
    /// The members to promote to voters.
    pub promote: BTreeSet<NodeId>,
    /// The members to remove.
    pub remove: BTreeSet<NodeId>,
    /// Make the change even if too few of the new voters respond, so that the group would lose its quorum.
    pub force: bool,
    /// A member whose disk is lost. Its data directory is retired, and the group expects the member to return at the
    /// same address with an empty one. Cannot be combined with other changes.
    pub disk_gone: Option<NodeId>,
}

/// The reason why a membership change failed. Except after `Stopped`, no part of the change is in progress.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node is not the leader. Holds the leader if one is known.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    /// Another change, a leader change or a leadership transfer must complete first; retry soon.
    #[error("another membership change or a leadership transfer is in progress")]
    Busy,
    /// The change is unsafe or invalid.
    #[error("{0}")]
    Refused(String),
    /// This node stopped while it waited.
    #[error("the node stopped")]
    Stopped,
}

/// The result of planning a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The target membership, or `None` if nothing has to change.
    pub to: Option<Membership>,
    /// The id of the member to be added.
    pub added: Option<NodeId>,
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the plan for applying `change` to `members`, or the reason for rejecting it. `answers` reports whether a
/// node has responded recently, and `needs_state` whether it is waiting for a snapshot and cannot acknowledge entries
/// yet.
pub(super) fn plan(
    members: &Membership,
    change: &Change,
    answers: impl Fn(NodeId) -> bool,
    needs_state: impl Fn(NodeId) -> bool,
) -> Result<Plan, String> {
    let all = members.members();
    // A node that has already left may be named again: the same command may be run twice.
    let is_known = |node: &&NodeId| {
        all.contains(node) || members.removed.contains(node) && !change.promote.contains(node)
    };
    if let Some(node) = change.promote.union(&change.remove).find(|node| !is_known(node)) {
        return Err(format!("{node} is not a member; the members are {}", names(&all)));
    }
    if all.iter().any(|node| !members.records.contains_key(node)) {
        let silent: Vec<&NodeId> = all.iter().filter(|node| !answers(**node)).collect();
        let why =
            "the group has not recorded its membership yet, which requires all members to run this version";
        if silent.is_empty() {
            return Err(why.to_owned());
        }
        return Err(format!(
            "{why}, and there is no response from {}; if a member's disk is permanently lost, start that \
             member once with an empty directory",
            names(silent)
        ));
    }
    let mut to = members.clone();
    let mut added = None;
    if let Some(address) = &change.add {
        let known = members.records.iter().find(|(_, record)| record.address == *address);
        let node = known.map_or_else(|| members.next_id(), |(node, _)| *node);
        added = Some(node);
        if known.is_none() {
            if all.len() >= MEMBERS_MAX {
                return Err(format!(
                    "the group already has {} members; the limit is {MEMBERS_MAX}",
                    all.len()
                ));
            }
            to.learners.insert(node);
            to.records.insert(node, MemberRecord { store: StoreId(0), address: address.clone() });
        }
    }
    for node in &change.promote {
        let is_there = members.store_of(*node) != Some(StoreId(0));
        if !is_there {
            return Err(format!("cannot promote {node}: it has not connected to the group yet"));
        }
        to.learners.remove(node);
        to.voters.insert(*node);
    }
    for node in &change.remove {
        to.learners.remove(node);
        to.voters.remove(node);
        to.records.remove(node);
        to.removed.insert(*node);
    }
    if to.voters.is_empty() {
        return Err("the change would leave the group without voters".to_owned());
    }
    if to == *members {
        return Ok(Plan { to: None, added });
    }
    let (there, silent): (Vec<NodeId>, Vec<NodeId>) = to.voters.iter().partition(|node| answers(**node));
    let (empty, able): (Vec<NodeId>, Vec<NodeId>) = there.into_iter().partition(|node| needs_state(*node));
    if to.voters != members.voters && 2 * able.len() <= to.voters.len() && !change.force {
        let silent = (!silent.is_empty()).then(|| format!("there is no response from {}", names(&silent)));
        let empty =
            (!empty.is_empty()).then(|| format!("the data is still being copied to {}", names(&empty)));
        let why: Vec<String> = silent.into_iter().chain(empty).collect();
        return Err(format!(
            "the voters would be {}, but {}: the group would lose its quorum; use --force to make the change \
             anyway",
            names(&to.voters),
            why.join(", and ")
        ));
    }
    Ok(Plan { to: Some(to), added })
}

/// Returns the membership records without the store ID of `node`, whose disk is lost, or `None` if that ID is already
/// absent. Fails if too few other voters respond to commit the ID of a replacement directory.
pub(super) fn without_disk(
    members: &Membership,
    node: NodeId,
    force: bool,
    answers: impl Fn(NodeId) -> bool,
) -> Result<Option<BTreeMap<NodeId, MemberRecord>>, String> {
    let Some(record) = members.records.get(&node) else {
        return Err(format!("{node} is not a member; the members are {}", names(&members.members())));
    };
    if record.store == StoreId(0) {
        return Ok(None);
    }
    let (there, silent): (Vec<NodeId>, Vec<NodeId>) =
        members.voters.iter().partition(|voter| **voter != node && answers(**voter));
    if members.voters.contains(&node) && 2 * there.len() <= members.voters.len() && !force {
        return Err(format!(
            "there is no response from {}, and the remaining voters are not a majority: the group would lose \
             its quorum and could not readmit {node}; use --force to make the change anyway",
            names(&silent)
        ));
    }
    let mut records = members.records.clone();
    records.insert(node, MemberRecord { store: StoreId(0), ..record.clone() });
    Ok(Some(records))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> Membership {
        let record =
            |id| (NodeId(id), MemberRecord { store: StoreId(10 * id), address: format!("db{id}:1") });
        Membership::founded((1..=3).map(record).collect())
    }

    /// The plan if every member that answers has the data.
    fn plan(members: &Membership, change: &Change, answers: impl Fn(NodeId) -> bool) -> Result<Plan, String> {
        super::plan(members, change, answers, |_| false)
    }

    fn change(promote: &[u64], remove: &[u64]) -> Change {
        let set = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        Change { promote: set(promote), remove: set(remove), ..Change::default() }
    }

    #[test]
    fn a_new_member_gets_a_new_number_and_no_vote_and_asking_twice_adds_one() {
        let add = Change { add: Some("db4:1".to_owned()), ..Change::default() };
        let Plan { to, added } = plan(&members(), &add, |_| true).unwrap();
        let to = to.unwrap();
        assert_eq!((added, to.learners.len(), to.voters.len()), (Some(NodeId(4)), 1, 3));
        assert_eq!(plan(&to, &add, |_| true), Ok(Plan { to: None, added }));
        let why = plan(&to, &change(&[4], &[]), |_| true).unwrap_err();
        assert!(why.contains("has not connected to the group yet"), "{why}");
        // A member may be removed before it came. Its id is not given again.
        let gone = plan(&to, &change(&[], &[4]), |_| true).unwrap().to.unwrap();
        assert_eq!(plan(&gone, &add, |_| true).unwrap().added, Some(NodeId(5)));
        assert_eq!(plan(&gone, &change(&[], &[4]), |_| true).unwrap().to, None, "it is run again");
    }

    #[test]
    fn a_disk_that_is_gone_counts_for_nothing_and_a_majority_of_the_others_is_needed() {
        let is_up = |up: &[u64]| {
            let up: BTreeSet<NodeId> = up.iter().copied().map(NodeId).collect();
            move |node| up.contains(&node)
        };
        let gone = |node, force, up: &[u64]| without_disk(&members(), NodeId(node), force, is_up(up));
        let records = gone(3, false, &[1, 2]).unwrap().unwrap();
        assert_eq!(records[&NodeId(3)], MemberRecord { store: StoreId(0), address: "db3:1".to_owned() });
        let after = Membership { records, ..members() };
        assert_eq!(without_disk(&after, NodeId(3), false, is_up(&[1, 2])), Ok(None), "it is run again");
        assert!(
            gone(9, true, &[1, 2]).unwrap_err().contains("n9 is not a member; the members are n1, n2, n3")
        );
        let why = gone(3, false, &[1]).unwrap_err();
        assert!(why.contains("from n2, n3") && why.contains("would lose its quorum"), "{why}");
        assert!(gone(3, true, &[1]).unwrap().is_some());
    }

    /// Regression: a group that predates membership records lost a machine before it was upgraded, and the error gave
    /// no fix.
    #[test]
    fn who_keeps_a_group_from_recording_its_members_is_named() {
        let old = Membership::of([1, 2, 3].map(NodeId));
        let why = |answers: fn(NodeId) -> bool| plan(&old, &change(&[], &[3]), answers).unwrap_err();
        assert!(why(|_| true).ends_with("requires all members to run this version"));
        let why = why(|node| node != NodeId(3));
        assert!(why.contains("no response from n3; if a member's disk is permanently lost"), "{why}");
    }

    #[test]
    fn each_node_that_is_named_has_to_be_or_have_been_a_member() {
        let gone = plan(&members(), &change(&[], &[3]), |_| true).unwrap().to.unwrap();
        let why = plan(&gone, &change(&[], &[3, 9]), |_| true).unwrap_err();
        assert!(why.contains("n9 is not a member"), "{why}");
        assert!(plan(&gone, &change(&[3], &[]), |_| true).is_err(), "numbers are not given again");
    }

    #[test]
    fn what_would_stand_still_is_refused_with_the_reason_unless_it_is_forced() {
        let without_one = change(&[], &[1]);
        let only_one_answers = |node| node == NodeId(1);
        let why = plan(&members(), &without_one, only_one_answers).unwrap_err();
        assert!(why.contains("would be n2, n3, but there is no response from n2, n3"), "{why}");
        let forced = Change { force: true, ..without_one };
        let to = plan(&members(), &forced, only_one_answers).unwrap().to.unwrap();
        assert_eq!(to.voters, [NodeId(2), NodeId(3)].into());
        let is_third = |node| node == NodeId(3);
        let why = super::plan(&members(), &change(&[], &[1]), |_| true, is_third).unwrap_err();
        assert!(why.contains("would be n2, n3, but the data is still being copied to n3"), "{why}");
        assert!(super::plan(&members(), &change(&[], &[3]), |_| true, is_third).is_ok());
        assert!(plan(&members(), &change(&[], &[1, 2, 3]), |_| true).is_err());
        assert!(plan(&members(), &change(&[], &[9]), |_| true).unwrap_err().contains("n9 is not a member"));
        assert!(plan(&Membership::of([NodeId(1)]), &change(&[], &[1]), |_| true).is_err());
    }
}
