//! Checks that only one identity and epoch of a group is live, and reports fenced nodes.

use super::finding::Finding;
use super::finding::Severity::{Critical, Warning};
use super::groups::{RaftGroup, listed};
use crate::status::{Node, identity_of};
use eraft_base::types::NodeId;
use eraft_proto::fencing::Relation;
use eraft_proto::raft::GroupIdentity;

/// The nodes of `group` that may serve, by identity. The latest epoch comes first.
fn live_identities(group: &RaftGroup<'_>) -> Vec<(GroupIdentity, Vec<String>)> {
    let mut found: Vec<(GroupIdentity, Vec<String>)> = Vec::new();
    for (node, status) in group.answers() {
        let identity = identity_of(status);
        let name = format!("{} at {}", NodeId(node.id), node.address);
        // A member that has not applied its group's ID yet is on the same branch as the others.
        let is_same = |known: GroupIdentity| known.relation_to(identity) == Relation::Same;
        match found.iter_mut().find(|(known, _)| is_same(*known)) {
            Some((known, names)) => {
                known.id = known.id.max(identity.id);
                names.push(name);
            }
            None => found.push((identity, vec![name])),
        }
    }
    found.sort_by_key(|(identity, _)| std::cmp::Reverse(identity.epoch));
    found
}

/// A critical finding if nodes of two epochs, or of two groups, answer at the addresses of `group`.
pub(super) fn split(group: &RaftGroup<'_>) -> Option<Finding> {
    let live = live_identities(group);
    let [(first, _), (second, _), ..] = &live[..] else { return None };
    let sides = live.iter().map(|(identity, names)| format!("{identity} on {}", listed(names)));
    let sides = sides.collect::<Vec<_>>().join("; ");
    let why =
        "each side accepts writes that the other never sees, and clients with addresses of both reach either";
    let (what, remedy) = if first.relation_to(*second) == Relation::Foreign {
        (
            format!("the addresses of {} lead to different groups: {sides}", group.name()),
            "1. Find out which nodes belong here. 2. Remove the other addresses from --cluster, --ctrlers and the config. 3. If a \
             member was started on an empty or wrong data directory, stop it and start it on its own",
        )
    } else {
        (
            format!("{} is live in {} recovery epochs: {sides}", group.name(), live.len()),
            "1. Choose the side to keep, normally the latest epoch. 2. If you need the other side's writes, save them with `eraft \
             export` or `eraft data dump`. 3. Stop that side's nodes and keep their data directories. 4. Add their machines to \
             the remaining side with new, empty directories (\"Forced recovery\" in the manual)",
        )
    };
    Some(Finding::new(Critical, "epochs", what, why, remedy))
}

/// A finding for the fenced nodes of `group`. It is critical if no other node serves in their place.
pub(super) fn fenced(group: &RaftGroup<'_>) -> Option<Finding> {
    let fence = |node: &&Node| Some((node.id, node.status().and_then(|status| status.fenced_by)?));
    let (ids, epochs): (Vec<u64>, Vec<GroupIdentity>) = group.nodes.iter().filter_map(fence).unzip();
    let by = epochs.first()?;
    let what = format!("{} {} fenced", group.of(&ids), if ids.len() == 1 { "is" } else { "are" });
    let why = format!("a forced recovery has replaced the group with {by}, so the old members do not serve");
    let remedy = "stop the fenced nodes and keep their data directories, which may hold writes that the recovered group lacks. If \
                  the recovery was a mistake or a drill, stop the recovered node too and run `eraft data unfence` on each directory";
    let severity = if group.leader().is_some() { Warning } else { Critical };
    for status in group.nodes.iter().filter_map(|node| node.status()) {
        let why = if status.is_second_cluster() {
            "a member has started on an empty or old data directory, on which it would be a second cluster"
        } else if status.is_rolled_back() {
            "the group has data from after the snapshots that the controllers and another group were restored from"
        } else {
            continue;
        };
        return Some(Finding::new(severity, "fenced", what, why, &status.notice));
    }
    Some(Finding::new(severity, "fenced", what, why, remedy))
}
