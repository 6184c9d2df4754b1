//! Checks which membership changes a leader accepts, and how it tracks its members.

use std::collections::BTreeSet;

use eraft_base::errors::ErrorCode;
use eraft_base::types::{NodeId, Term};
use eraft_node::replica::members::{Change, ChangeError};
use eraft_proto::admin::Status;
use eraft_proto::raft::Hello;
use eraft_raft::{Body, Position};
use futures_util::future::join;

use super::group::{Group, member_in, names, store_of};
use super::node::{NEVER_MS, PROMPTLY_MS};
use super::replacement::disk_gone;
use crate::drills::rig::{Conduct, Peer, Rig, until};
use crate::drills::{Checked, ensure, mentions, ms, same, sleep_ms};

const REQUESTS: usize = 60;
/// The number of requests that may change the group. The others are rejected or have no effect.
const CHANGES_MAX: usize = 5;
/// The learner that always needs a snapshot.
const LAGGING: u64 = 7;

/// The members of a group that n1 leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Members {
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    /// The members that have never connected.
    awaited: BTreeSet<u64>,
    removed: BTreeSet<u64>,
    silent: BTreeSet<u64>,
    /// The members that respond, but are waiting for a snapshot.
    lagging: BTreeSet<u64>,
}

fn ids(nodes: &BTreeSet<NodeId>) -> BTreeSet<u64> {
    nodes.iter().map(|node| node.0).collect()
}

impl Members {
    fn all(&self) -> BTreeSet<u64> {
        &(&self.voters | &self.learners) | &self.awaited
    }

    fn next_id(&self) -> u64 {
        (&self.all() | &self.removed).last().map_or(1, |id| id + 1)
    }

    /// The number of voters that could fail without a loss of the quorum; negative if it is lost.
    fn margin(&self) -> i64 {
        let able = (&(&self.voters - &self.silent) - &self.lagging).len();
        able as i64 - (self.voters.len() / 2 + 1) as i64
    }

    /// Returns the members after `change`, whose added address must be new, or the expected error.
    fn after(&self, change: &Change) -> Result<Self, ErrorCode> {
        let (promote, remove) = (ids(&change.promote), ids(&change.remove));
        if !promote.is_subset(&self.all()) || !remove.is_subset(&(&self.all() | &self.removed)) {
            return Err(ErrorCode::MemberNotFound);
        }
        if !promote.is_disjoint(&self.awaited) {
            return Err(ErrorCode::MemberNotConnected);
        }
        let mut after = Self {
            voters: &(&self.voters | &promote) - &remove,
            learners: &(&self.learners - &promote) - &remove,
            awaited: &self.awaited - &remove,
            removed: &self.removed | &remove,
            ..self.clone()
        };
        after.awaited.extend(change.add.as_ref().map(|_| self.next_id()));
        if after.voters.is_empty() {
            Err(ErrorCode::NoVoters)
        } else if after.margin() < 0 && !change.force {
            Err(ErrorCode::QuorumAtRisk)
        } else {
            Ok(after)
        }
    }

    /// Whether `status` shows exactly these members.
    fn is_shown_by(&self, status: &Status) -> bool {
        let with_role = |role: &str| -> BTreeSet<u64> {
            status.members.iter().filter(|member| member.role == role).map(|member| member.id).collect()
        };
        let shown = ["voter", "learner", "awaited"].map(with_role);
        shown.each_ref() == [&self.voters, &self.learners, &self.awaited]
            && status.members.len() == self.all().len()
    }

    fn random_change(&self, rig: &Rig) -> Change {
        let some = |ids: &BTreeSet<u64>, share| -> BTreeSet<NodeId> {
            ids.iter().copied().filter(|_| rig.chance(share)).map(NodeId).collect()
        };
        let unusual = &(&self.awaited | &self.removed) | &BTreeSet::from([1, 99]);
        Change {
            add: rig.chance(0.15).then(|| rig.peer_address(self.next_id()).to_string()),
            promote: &some(&self.learners, 0.4) | &some(&unusual, 0.03),
            remove: &some(&self.voters, rig.pick(&[0.0, 0.3, 0.5]))
                | &some(&(&unusual | &self.learners), 0.04),
            ..Change::default()
        }
    }
}

/// Returns the code of a refusal, or `ChangeInProgress` or `NotLeader`.
pub(super) fn code_of<T>(result: &Result<T, ChangeError>) -> Option<ErrorCode> {
    ErrorCode::from_message(&result.as_ref().err()?.to_string())
}

fn add(rig: &Rig, number: u64) -> Change {
    Change { add: Some(rig.peer_address(number).to_string()), ..Change::default() }
}

/// Starts a group of seven members, of which some are silent or lagging. n8 is awaited, and n9 was removed.
async fn start(rig: &Rig) -> Checked<(Group, Members)> {
    let size = rig.between(3, 5);
    let mut group = Group::new(rig, size);
    let mut members = Members {
        voters: (1..=size).collect(),
        learners: (size + 1..=LAGGING).collect(),
        awaited: [8].into(),
        removed: [9].into(),
        lagging: [LAGGING].into(),
        ..Members::default()
    };
    members.learners.iter().for_each(|id| group.add_learner(*id));
    group.add_awaited(8);
    group.remove(9);
    for id in 2..LAGGING {
        if rig.chance(0.45) && (id > size || members.margin() > 0) {
            if rig.chance(0.6) { &mut members.silent } else { &mut members.lagging }.insert(id);
        }
    }
    group.set_conduct(Conduct::Follower);
    members.silent.iter().for_each(|id| group.peer(*id).set_conduct(Conduct::Silent));
    members.lagging.iter().for_each(|id| group.peer(*id).set_conduct(Conduct::Lagging));
    group.node.enable_compaction();
    group.join().await?;
    let refused = group.node.change(add(rig, 10)).await?;
    same("the response of a follower", refused, Err(ChangeError::NotLeader(None)))?;
    group.node.lead(200, NEVER_MS).await?;
    for id in &members.lagging {
        let expected_store = || group.peer(*id).script().snapshot_hellos.last().map(|hello| hello.to_store);
        let is_offered = || expected_store() == Some(store_of(*id));
        until(&format!("a snapshot for the recorded store of n{id}"), ms(2 * PROMPTLY_MS), is_offered)
            .await?;
    }
    Ok((group, members))
}

/// Requests random changes.
pub(super) async fn run(rig: Rig) -> Checked {
    let (group, mut members) = start(&rig).await?;
    let node = &group.node;
    // A member that is receiving a snapshot may be silent, but its disk is not lost.
    group.peer(LAGGING).set_conduct(Conduct::Silent);
    sleep_ms(20).await;
    node.skip_ms(2_500);
    same(
        "the loss of a disk during a snapshot",
        node.change(disk_gone(LAGGING)).await?,
        Err(ChangeError::Busy),
    )?;

    let everybody =
        Change { remove: members.voters.iter().copied().map(NodeId).collect(), ..Change::default() };
    let (mut changes, mut risky, mut next) = (0, None, Some(everybody));
    for _ in 0..REQUESTS {
        let change = next.take().unwrap_or_else(|| members.random_change(&rig));
        match members.after(&change) {
            Ok(after) if after != members => {
                let is_interesting = after.margin() == 0 || rig.chance(0.2);
                if changes < CHANGES_MAX && is_interesting && after.voters.contains(&1) {
                    check_accepted(&rig, &group, change, members.next_id(), &after).await?;
                    (members, changes, risky) = (after, changes + 1, None);
                }
            }
            expected => {
                check_without_effect(&group, &members, &change).await?;
                if expected == Err(ErrorCode::QuorumAtRisk) {
                    risky = Some(change);
                }
            }
        }
    }
    if let Some(change) = risky {
        let result = node.change(Change { force: true, ..change }).await?;
        same("the error of a forced change", result.err(), None)?;
    }
    Ok(())
}

async fn check_accepted(rig: &Rig, group: &Group, change: Change, next_id: u64, after: &Members) -> Checked {
    let (what, added) =
        (format!("{change:?} and a concurrent change"), change.add.as_ref().map(|_| NodeId(next_id)));
    let (first, second) = join(group.node.change(change), group.node.change(add(rig, 98))).await;
    same(&what, (first?, second?), (Ok(added), Err(ChangeError::Busy)))?;
    let is_complete = |status: &Status| after.is_shown_by(status) && status.commit == status.log_last;
    group.node.until(&format!("{after:?}"), PROMPTLY_MS, is_complete).await.map(drop)
}

async fn check_without_effect(group: &Group, members: &Members, change: &Change) -> Checked {
    let before = group.node.status().await?.log_last;
    let (result, expected) = (group.node.change(change.clone()).await?, members.after(change).err());
    let is_unchanged = group.node.status().await?.log_last == before;
    ensure(code_of(&result) == expected && result.is_ok() == expected.is_none() && is_unchanged, || {
        format!(
            "{change:?} of {members:?} must have no effect and the error {expected:?}, but returned {result:?}"
        )
    })?;
    let forced = members.after(&Change { force: true, ..change.clone() });
    if let (Err(ChangeError::Refused(reason)), Ok(after)) = (result, forced) {
        for (cause, ids) in [("no response from", &after.silent), ("still being copied to", &after.lagging)] {
            let ids = ids & &after.voters;
            mentions(
                "the text",
                &reason,
                &format!("{cause} {}", names(ids.iter().copied())),
                !ids.is_empty(),
            )?;
        }
    }
    Ok(())
}

/// Fills a group up to its limit of 15 members.
pub(super) async fn limit(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 2);
    (3..=14).for_each(|id| group.add_awaited(id));
    group.set_conduct(Conduct::Follower);
    group.join().await?;
    group.node.lead(1_000, NEVER_MS).await?;
    let node = &group.node;
    same("the addition of the 15th member", node.change(add(&rig, 15)).await?, Ok(Some(NodeId(15))))?;
    let before = node.settle().await?.log_last;
    let refused = node.change(add(&rig, 16)).await?;
    same("the error for a 16th member", code_of(&refused), Some(ErrorCode::TooManyMembers))?;
    let id = rig.between(2, 15);
    same("the addition of a member's address", node.change(add(&rig, id)).await?, Ok(Some(NodeId(id))))?;
    same("the end of the log", node.status().await?.log_last, before)
}

/// Checks that a member counts as reachable for two election timeouts after its last message, or after the election.
pub(super) async fn reachability(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.peer(2).set_conduct(Conduct::Follower);
    group.join().await?;
    // The window must not count from the start of the process.
    group.node.skip_ms(5_000);
    group.node.lead(100, 400).await?;
    // Without the leader, only n2 and n3 together are a majority with free disk space.
    group.node.replica()?.set_no_room(Some("no space".to_owned()));
    let steps = [
        (Conduct::Silent, 450, false, false),
        (Conduct::Silent, 500, false, true),
        (Conduct::Follower, 300, true, false),
        (Conduct::Silent, 600, true, false),
        (Conduct::Silent, 400, false, true),
    ];
    for (step, (conduct, duration_ms, is_reachable, is_full)) in steps.into_iter().enumerate() {
        group.peer(3).set_conduct(conduct);
        sleep_ms(duration_ms).await;
        let status = group.node.status().await?;
        let found = ([1, 2, 3].map(|id| member_in(&status, id).answers), !status.full.is_empty());
        let what = format!("the reachable members and whether the group is full in step {step}");
        same(&what, found, ([true, true, is_reachable], is_full))?;
    }
    let refused = group.node.change(Change { remove: [NodeId(2)].into(), ..Change::default() }).await?;
    same("the error for removing the only live peer", code_of(&refused), Some(ErrorCode::QuorumAtRisk))
}

/// Checks that the group records the new address of a follower and of the leader.
pub(super) async fn moves(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.node.joins = rig.chance(0.5);
    group.set_conduct(Conduct::Follower);
    group.peer(2).script().hello.address = "127.0.0.1:7000".to_owned();
    group.join().await?;
    group.node.lead(100, NEVER_MS).await?;

    let address = rig.peer_address(9);
    group.peer(3).set_rejection(Some("the node is stopping"));
    sleep_ms(20).await;
    let hello = Hello { address: address.to_string(), run: 90, ..group.peer(3).hello() };
    let moved = Peer::start(address, hello, group.node.address);
    moved.set_conduct(Conduct::Follower);
    moved.send(Term(1), vec![Body::PreVote { last: Position::default() }]);
    until("entries at the new address", ms(2_000), || moved.bodies().len() > 1).await?;
    group.node.settle().await?;

    group.node.shut_down().await?;
    group.node = group.node.copy();
    group.node.start().await?;
    group.reconnect();
    moved.reconnect(group.node.address);
    group.node.lead(100, NEVER_MS).await?;
    let expected = [group.node.address, rig.peer_address(2), address].map(|address| address.to_string());
    let is_recorded = |status: &Status| [1, 2, 3].map(|id| member_in(status, id).address) == expected;
    group.node.until(&format!("the addresses {expected:?}"), PROMPTLY_MS, is_recorded).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_after_a_change_need_an_able_majority_unless_it_is_forced() {
        let members = Members { voters: [1, 2, 3].into(), silent: [3].into(), ..Members::default() };
        let without = |id, force| {
            let change = Change { remove: [NodeId(id)].into(), force, ..Change::default() };
            members.after(&change).map(|after| after.voters)
        };
        assert_eq!(without(2, false), Err(ErrorCode::QuorumAtRisk));
        assert_eq!(without(4, false), Err(ErrorCode::MemberNotFound));
        assert_eq!([without(2, true), without(3, false)], [Ok([1, 3].into()), Ok([1, 2].into())]);
    }
}
