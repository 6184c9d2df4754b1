//! Checks of one Raft group: availability, leadership, replication lag and membership.

use std::collections::BTreeMap;

use super::epochs;
use super::finding::Finding;
use super::finding::Severity::{Advice, Critical, Warning};
use super::groups::{RaftGroup, listed};
use crate::status::{Node, behind, expected};
use eraft_base::types::NodeId;
use eraft_proto::admin::notice::Cause;
use eraft_proto::admin::{MemberStatus, Status};
use eraft_proto::status::{MemberRole, NodeRole};

/// A learner has caught up if it is missing at most this many entries.
const BEHIND_MAX: u64 = 1_000;
/// A member that is missing more entries than this is reported even if it is making progress.
const LAG_MAX: u64 = 10_000;
/// This many leaders within ten minutes is reported. A rolling restart of three nodes causes three.
const LEADERS_MAX: u64 = 6;

pub(super) fn check(group: &RaftGroup<'_>) -> Vec<Finding> {
    let (split, fenced) = (epochs::split(group), epochs::fenced(group));
    // The other checks assume one group, and would advise starting or recovering the wrong nodes.
    if split.is_some() || (fenced.is_some() && group.leader().is_none()) {
        return split.into_iter().chain(fenced).collect();
    }
    let mut found: Vec<Finding> = waiting(group).into_iter().collect();
    let is_bootstrapped = found.is_empty();
    found.extend(fenced);
    found.extend(refusing(group));
    found.extend(rolled_back(group));
    match group.leader() {
        Some(leader) => {
            found.extend(silent(group));
            found.extend(unheard(group, leader));
            found.extend(lagging(group));
            found.extend(quorum_without_space(group, leader));
            found.extend(unfinished(group, leader));
            found.extend(redundancy(group, leader));
        }
        None if may_be_led(group) => found.extend(silent(group)),
        None if is_bootstrapped => found.extend(leaderless(group)),
        None => {}
    }
    found.extend(frequent_elections(group));
    found.extend(drained(group));
    found.extend(diverged(group));
    found.extend(notices(group, |cause| cause != Cause::Unconfirmed));
    found
}

/// Runs the checks that need only one node's view of its group.
pub(super) fn check_own(group: &RaftGroup<'_>) -> Vec<Finding> {
    if let Some(fenced) = epochs::fenced(group) {
        return vec![fenced];
    }
    let mut found: Vec<Finding> = waiting(group).into_iter().chain(frequent_elections(group)).collect();
    for (node, _) in group.answers().filter(|(_, status)| status.leader == 0) {
        let what = format!("{} has no known leader", group.of(&[node.id]));
        let why = "the node cannot serve requests without a leader";
        let remedy = "run `eraft inspect` to diagnose its group";
        found.push(Finding::new(Critical, "leader", what, why, remedy));
    }
    found.extend(notices(group, |cause| cause != Cause::Unconfirmed));
    found
}

/// Reports a group that is not bootstrapped: every node that responds is still waiting.
fn waiting(group: &RaftGroup<'_>) -> Option<Finding> {
    let first = group.nodes.iter().find_map(|node| node.status())?;
    let is_new = group.answers().next().is_none();
    is_new.then(|| {
        let what = format!("{} is not bootstrapped yet", group.name());
        let remedy = "start all of its nodes, or see `eraft member found --help` if some will never start";
        Finding::new(Critical, "begun", what, first.notice.clone(), remedy).if_lasting(group.name())
    })
}

/// Reports running nodes that reject the status request. Restarting or replacing them would not help.
fn refusing(group: &RaftGroup<'_>) -> Option<Finding> {
    let refusing = group.refusing();
    (!refusing.is_empty()).then(|| {
        let ids: Vec<u64> = refusing.iter().map(|node| node.id).collect();
        let are = if ids.len() == 1 { "is" } else { "are" };
        let what = format!("{} {are} running but cannot be queried by this command", group.of(&ids));
        let why = refusing.iter().map(|node| node.describe_error()).collect::<Vec<_>>().join("; ");
        let remedy = "fix the addresses, cluster name or certificates on this side or on the node; do not start or replace \
         any node, except to start the missing members of a clone";
        Finding::new(Warning, "refused", what, why, remedy)
    })
}

/// Whether one of the nodes that reject the status request may be the leader.
fn may_be_led(group: &RaftGroup<'_>) -> bool {
    let (voters, refusing) = (group.voters(), group.refusing().len());
    let there = group.answers().filter(|(node, _)| voters.contains(&node.id)).count();
    refusing > 0 && there + refusing > voters.len() / 2
}

fn leaderless(group: &RaftGroup<'_>) -> Option<Finding> {
    let voters = group.voters();
    let there: Vec<u64> = group.answers().map(|(node, _)| node.id).filter(|id| voters.contains(id)).collect();
    let silent = group.silent();
    if there.is_empty() && silent.is_empty() {
        return None; // every node rejects the status request
    }
    let serves = match group.service {
        "ctrler" => "shards cannot be moved, and new clients cannot locate the groups",
        _ => "its keys cannot be read or written",
    };
    if there.len() > voters.len() / 2 {
        let what =
            format!("{} has no leader, although a quorum is online ({})", group.name(), group.of(&there));
        let remedy = "check connectivity between the nodes, and look for election messages in their logs";
        return Some(Finding::new(Critical, "leader", what, serves, remedy).if_lasting(group.name()));
    }
    let refuses = |id: &u64| group.refusing().iter().any(|node| node.id == *id);
    let missing: Vec<u64> = voters.iter().copied().filter(|id| !there.contains(id) && !refuses(id)).collect();
    let what = format!(
        "{} has no quorum: it needs {} of {} members, and {} {} unavailable",
        group.name(),
        voters.len() / 2 + 1,
        voters.len(),
        listed(missing.iter().map(|id| NodeId(*id))),
        if missing.len() == 1 { "is" } else { "are" }
    );
    let why = std::iter::once(serves.to_owned()).chain(silent.iter().map(|node| node.describe_error()));
    let why = why.collect::<Vec<_>>().join("; ");
    let if_moved = match group.service {
        "shard" if there.is_empty() => "if they have moved, run `eraft update GID=HOST:PORT`; ",
        _ => "",
    };
    let remedy = format!(
        "restart the offline members; {if_moved}if a majority has permanently lost its data, see `eraft data recover --help`"
    );
    let finding = Finding::new(Critical, "majority", what, why, remedy);
    Some(match silent.first() {
        Some(node) => finding.command(group.start(node.id)),
        None => finding,
    })
}

/// Reports offline members of a group that is still available.
fn silent(group: &RaftGroup<'_>) -> Vec<Finding> {
    let (voters, silent) = (group.voters(), group.silent());
    let is_silent = |id: &u64| silent.iter().any(|node| node.id == *id);
    let there = voters.iter().filter(|id| !is_silent(id)).count();
    let why = match there.saturating_sub(voters.len() / 2 + 1) {
        0 => format!("{} loses its quorum if one more member fails", group.name()),
        1 => format!("{} is available and can tolerate 1 more failure", group.name()),
        spare => format!("{} is available and can tolerate {spare} more failures", group.name()),
    };
    let finding = |node: &&Node| {
        let what = format!("{} is offline", group.of(&[node.id]));
        let why = format!("{why}; {}", node.describe_error());
        let remedy = format!(
            "restart it at {0}; if it lost its disk, run `{1}` and start it with an empty data directory; if its machine \
             is lost, start a new node at HOST:PORT with --join and run `{1} HOST:PORT`",
            node.address,
            group.member(&["replace", &node.id.to_string()])
        );
        Finding::new(Warning, "online", what, why, remedy).command(group.start(node.id))
    };
    // A member that was added but has not joined yet has its own finding, with a different command.
    let is_awaited =
        |id: u64| group.members().iter().any(|member| member.id == id && member.is(MemberRole::Awaited));
    silent.iter().filter(|node| !is_awaited(node.id)).map(finding).collect()
}

/// Reports online members that are partitioned from the leader in either direction.
fn unheard(group: &RaftGroup<'_>, leader: &Status) -> Vec<Finding> {
    let known = |id| leader.members.iter().find(|member| member.id == id);
    let cut = group.answers().filter(|(node, status)| {
        known(node.id).is_some_and(|member| {
            node.id != leader.node_id
                && !member.is(MemberRole::Awaited)
                && (!member.answers || status.leader == 0)
                && !is_contradicted(status)
                && !is_rolled_back(group, status)
        })
    });
    let finding = |(node, _): (&Node, &Status)| {
        let (what, leader) = (group.of(&[node.id]), group.of(&[leader.node_id]));
        let what =
            format!("{what} and its leader cannot reach each other, although both respond to this command");
        let why = format!("{leader} is the leader and is replicating to one fewer member");
        let remedy = format!(
            "check the network between the two nodes, and that {} is reachable from the leader",
            node.address
        );
        Finding::new(Warning, "reach", what, why, remedy).if_lasting(group.of(&[node.id]))
    };
    cut.map(finding).collect()
}

fn is_rolled_back(group: &RaftGroup<'_>, status: &Status) -> bool {
    status.log_version_max < group.log_version()
}

/// Reports the nodes that run an earlier release than their group has recorded. It may be all of them.
fn rolled_back(group: &RaftGroup<'_>) -> Vec<Finding> {
    let finding = |(node, status): (&Node, &Status)| {
        let what = format!(
            "{} runs version {}, which its upgraded group rejects",
            group.of(&[node.id]),
            status.version
        );
        let why =
            "other members ignore its votes and acknowledgements, and the node may misapply newer entries";
        let mut upgraded = group.answers().filter(|(_, other)| !is_rolled_back(group, other));
        let version = upgraded
            .next()
            .map_or("the newer release".to_owned(), |(_, other)| format!("version {}", other.version));
        Finding::new(
            Warning,
            "versions",
            what,
            why,
            format!("restart it with {version}, and then run `eraft compare`"),
        )
    };
    group.answers().filter(|(_, status)| is_rolled_back(group, status)).map(finding).collect()
}

/// Such a member ignores its leader on purpose, and has its own finding.
fn is_contradicted(status: &Status) -> bool {
    status.notices.iter().any(|notice| notice.cause() == Cause::Contradiction)
}

fn lagging(group: &RaftGroup<'_>) -> Vec<Finding> {
    let finding = |(node, status): (&Node, &Status)| {
        let (lag, name) = (node.lag(), group.of(&[node.id]));
        let (what, progress) = match lag {
            0 => return None,
            _ if is_contradicted(status) => return None,
            _ if lag > LAG_MAX => (format!("{name} is {lag} entries behind"), name),
            _ => {
                let what =
                    format!("{name} is stalled at entry {}, {lag} behind the commit index", status.applied);
                (what, format!("{name} {}", status.applied))
            }
        };
        let why = "until it catches up, it cannot take over for a failed member";
        let remedy = "if LAG in `eraft status` does not decrease, check the node's disk, load and log output";
        Some(Finding::new(Warning, "lag", what, why, remedy).if_lasting(progress))
    };
    group.answers().filter_map(finding).collect()
}

/// Reports a group that cannot commit, because its quorum needs a member that lacks the disk space to catch up.
fn quorum_without_space(group: &RaftGroup<'_>, leader: &Status) -> Option<Finding> {
    let voters = group.voters();
    let is_stalled = |(node, status): &(&Node, &Status)| {
        node.lag() > 0 && status.notices.iter().any(|notice| notice.cause() == Cause::DiskSpace)
    };
    let answering = group.answers().filter(|(node, _)| voters.contains(&node.id));
    let (stalled, current): (Vec<_>, Vec<_>) = answering.partition(is_stalled);
    if stalled.is_empty() || current.len() + group.refusing().len() > voters.len() / 2 {
        return None;
    }
    let ids: Vec<u64> = stalled.iter().map(|(node, _)| node.id).collect();
    let what = format!(
        "{} cannot commit, because {} cannot catch up without more disk space",
        group.name(),
        group.of(&ids)
    );
    let remedy =
        "start the members that are offline, enlarge the disk, or free up space outside the data directories";
    let progress: Vec<u64> = stalled.iter().map(|(_, status)| status.applied).collect();
    let finding = Finding::new(Critical, "majority", what, "all writes fail, including deletes", remedy);
    Some(finding.if_lasting(format!("{} {} {progress:?}", group.name(), leader.applied)))
}

/// Reports incomplete membership changes.
fn unfinished(group: &RaftGroup<'_>, leader: &Status) -> Vec<Finding> {
    let finding = |member: &MemberStatus| {
        let (id, name) = (member.id.to_string(), group.of(&[member.id]));
        let needs_snapshot = member.matched + 1 < leader.log_first;
        match member.role.as_str() {
            "awaited" => {
                let what = format!("{name} is a member but has not joined yet");
                let why = "it was recently added, or its disk is being replaced";
                Some(Finding::new(Warning, "awaited", what, why, expected(member, leader)))
            }
            "joining" | "leaving" => {
                let what = format!("{name} is stuck in the {} state of a membership change", member.role);
                let why = "until the change completes, the group needs a majority of both the old and the new members";
                let remedy = "start the members that are offline";
                let finding = Finding::new(Warning, "changing", what, why, remedy).if_lasting(name);
                Some(finding.command(group.member(&["list"])))
            }
            "learner" if member.answers && !needs_snapshot && behind(member, leader) <= BEHIND_MAX => {
                let what = format!("{name} has caught up but is still a learner");
                let why = "learners do not vote, so they add no fault tolerance";
                let remedy = "promote it, unless it is meant to stay a learner";
                let finding = Finding::new(Advice, "learner", what, why, remedy);
                Some(finding.command(group.member(&["promote", &id])))
            }
            _ => None,
        }
    };
    leader.members.iter().filter_map(finding).collect()
}

fn redundancy(group: &RaftGroup<'_>, leader: &Status) -> Option<Finding> {
    let is_settled = |member: &MemberStatus| member.is_any(&[MemberRole::Voter, MemberRole::Learner]);
    if !leader.members.iter().all(is_settled) {
        return None; // the members are changing
    }
    let (name, voters) = (group.name(), group.voters().len());
    let remedy = format!("add a node: `{} HOST:PORT`", group.member(&["add"]));
    if voters == 1 {
        let what = format!("{name} has only one member");
        let why = "if that node fails, the group is unavailable; if its disk is lost, all of the group's data is lost";
        return Some(Finding::new(Advice, "redundancy", what, why, remedy));
    }
    voters.is_multiple_of(2).then(|| {
        let (what, survived) = (format!("{name} has {voters} voters, an even number"), (voters - 1) / 2);
        let why = format!("it tolerates no more failures ({survived}) than a group of {}", voters - 1);
        Finding::new(Advice, "redundancy", what, why, remedy)
    })
}

fn frequent_elections(group: &RaftGroup<'_>) -> Option<Finding> {
    let processes = group.answers().filter_map(|(_, status)| status.process.as_ref());
    let leaders = processes.map(|process| process.leaders_of_late).max()?;
    (leaders >= LEADERS_MAX).then(|| {
        let what = format!("{} has had {leaders} leaders within the last ten minutes", group.name());
        let why = "writes are unavailable during elections; common causes are slow disks, overloaded hosts and network problems";
        let remedy = "check eraft_log_sync_seconds (docs/reference/METRICS.md), or increase --election-timeout";
        Finding::new(Warning, "elections", what, why, remedy)
    })
}

/// Reports drained nodes, which an operator may have forgotten to return to service.
fn drained(group: &RaftGroup<'_>) -> Vec<Finding> {
    let is_drained = |status: &Status| status.process.as_ref().is_some_and(|process| process.drained);
    let drained = group.answers().filter(|(_, status)| is_drained(status));
    let finding = |(node, _): (&Node, &Status)| {
        let what = format!("{} is drained", group.of(&[node.id]));
        let why = "it reports not ready, and is the leader only if no other node can be";
        let remedy = "return it to service when maintenance is complete";
        let command = group.member(&["drain", &node.id.to_string(), "--end"]);
        Finding::new(Advice, "drained", what, why, remedy).command(command)
    };
    drained.map(finding).collect()
}

/// Reports replicas that have applied the same entries but hold different data.
fn diverged(group: &RaftGroup<'_>) -> Vec<Finding> {
    let mut states: BTreeMap<u64, BTreeMap<u64, Vec<u64>>> = BTreeMap::new();
    for (node, status) in group.answers() {
        states.entry(status.applied).or_default().entry(status.replica_hash).or_default().push(node.id);
    }
    let finding = |(applied, by_hash): (u64, BTreeMap<u64, Vec<u64>>)| {
        let sides: Vec<String> = by_hash.values().map(|ids| group.of(ids)).collect();
        let sides = sides.join(" versus ");
        let what = format!("replicas have different data at applied index {applied}: {sides}");
        let why = "disk corruption, a restore of disk snapshots or a bug has changed the data, so reads depend on which node is the \
                   leader";
        let remedy = "back up the data directories of all these nodes, then replace the replica that differs from the majority";
        Finding::new(Critical, "diverged", what, why, remedy)
    };
    states.into_iter().filter(|(_, by_hash)| by_hash.len() > 1).map(finding).collect()
}

/// Reports the notices of the nodes.
fn notices(group: &RaftGroup<'_>, is_wanted: fn(Cause) -> bool) -> Vec<Finding> {
    let is_bootstrapped = group.answers().next().is_some();
    let nodes = group.nodes.iter().filter_map(|node| Some((node.id, node.status()?)));
    let mut reporters: BTreeMap<(Cause, &str), Vec<u64>> = BTreeMap::new();
    for (id, status) in nodes.filter(|(_, status)| is_bootstrapped && status.fenced_by.is_none()) {
        for notice in &status.notices {
            reporters.entry((notice.cause(), &notice.text)).or_default().push(id);
        }
        // A waiting node has only one notice.
        if status.notices.is_empty() && !status.notice.is_empty() {
            let cause = if status.is(NodeRole::Waiting) { Cause::Membership } else { Cause::Unknown };
            reporters.entry((cause, &status.notice)).or_default().push(id);
        }
    }
    let finding = |((cause, notice), ids): ((Cause, &str), Vec<u64>)| {
        let say = if ids.len() == 1 { "reports" } else { "report" };
        Finding::new(
            Warning,
            "notice",
            format!("{} {say}: {notice}", group.of(&ids)),
            "",
            remedy(cause, group),
        )
    };
    reporters.into_iter().filter(|((cause, _), _)| is_wanted(*cause)).map(finding).collect()
}

/// Reports why a group does not hand over its shards, which also matters after it has left.
pub(super) fn migration_notices(group: &RaftGroup<'_>) -> Vec<Finding> {
    notices(group, |cause| cause == Cause::Migration)
}

fn remedy(cause: Cause, group: &RaftGroup<'_>) -> String {
    match cause {
        Cause::NodeList => {
            return format!("restart these nodes one at a time with --cluster {}", group.cluster());
        }
        Cause::Membership => "follow the notice; see docs/operate/TROUBLESHOOTING.md#a-replaced-disk or #when-old-members-return",
        Cause::DiskSpace => "enlarge the disk, free up space outside the data directories, or delete keys",
        Cause::Quota => "delete keys, raise --quota, or add a group",
        Cause::Replica => "follow the notice; see docs/operate/TROUBLESHOOTING.md#disk-corruption or #replicas-that-differ",
        Cause::Contradiction => "follow the notice; see docs/operate/RECOVERY.md#restoring-disk-snapshots",
        Cause::Migration => "remove the cause that the notice names, and the group continues automatically; if the controllers were restored, see \
            docs/operate/RECOVERY.md#recovered-controllers, and if the group was restored, #the-disks-of-a-whole-group-are-old",
        Cause::Unknown | Cause::Unconfirmed => "search docs/operate/TROUBLESHOOTING.md for the notice",
    }
    .to_owned()
}
