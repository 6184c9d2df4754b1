//! Checks when a leader replaces a member's data directory with an empty one, and when it declares a disk lost.

use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_node::replica::members::{Change, ChangeError};
use eraft_proto::raft::Hello;

use super::changes::code_of;
use super::group::{Group, OTHER_STORE, member_in, store_of};
use super::node::NEVER_MS;
use crate::drills::rig::{Conduct, Rig, rpc};
use crate::drills::{Checked, same, sleep_ms};

const RETIRED: &str = "n3 is running on a data directory that the group has retired";

pub(super) fn disk_gone(id: u64) -> Change {
    Change { disk_gone: Some(NodeId(id)), ..Change::default() }
}

/// Sends a discovery request with each of `hellos` every 400 ms, for `rounds` rounds.
async fn poll(group: &Group, hellos: &[Hello], rounds: u64) -> Checked {
    for _ in 0..rounds {
        for hello in hellos {
            rpc::discover(group.node.address, hello.clone()).await?;
        }
        sleep_ms(400).await;
    }
    Ok(())
}

/// Checks the committed store IDs of n3 and n4, and that their addresses have not changed.
async fn expect_stores(rig: &Rig, group: &Group, when: &str, expected: [u64; 2]) -> Checked {
    let belongs = rpc::discover(group.node.address, group.peer(2).hello()).await?;
    let members = belongs.and_then(|belongs| belongs.membership).unwrap_or_default().members;
    let found: Vec<_> = members.into_iter().skip(2).map(|member| (member.store, member.address)).collect();
    let expected = (3..).zip(expected).map(|(id, store)| (store, rig.peer_address(id).to_string())).collect();
    same(&format!("the records of n3 and n4 {when}"), found, expected)
}

/// Replaces the disk of the voter n3, and admits the added member n4. Both require 2 s of silence from an old directory.
pub(super) async fn run(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.add_awaited(4);
    group.node.options.identity.nodes.insert(NodeId(4), rig.peer_address(9));
    group.node.options.replica.reconnect_backoff_ms = (50, 5_000);
    group.set_conduct(Conduct::Follower);
    group.join().await?;
    group.node.lead(200, 1_000).await?;
    let (node, old, busy) = (&group.node, [store_of(3), 0], Err(ChangeError::Busy));
    let (third, fourth) = ([group.hello(3, OTHER_STORE)], group.hello(4, store_of(4)));

    let misplaced = Hello { address: rig.peer_address(9).to_string(), ..fourth.clone() };
    poll(&group, &[third[0].clone(), misplaced], 6).await?;
    expect_stores(&rig, &group, "while the old directory responds", old).await?;
    for id in [1, 3] {
        same(&format!("the loss of the disk of the live n{id}"), &node.change(disk_gone(id)).await?, &busy)?;
    }
    let combined = node.change(Change { remove: [NodeId(4)].into(), ..disk_gone(3) }).await?;
    same("whether a combined change is refused", matches!(combined, Err(ChangeError::Refused(_))), true)?;

    group.peer(3).set_conduct(Conduct::Silent);
    sleep_ms(2_400).await;
    expect_stores(&rig, &group, "after the empty directory has gone", old).await?;
    group.peer(3).set_conduct(Conduct::Follower);
    sleep_ms(250).await;
    group.peer(3).set_conduct(Conduct::Silent);
    poll(&group, &third, 4).await?;
    expect_stores(&rig, &group, "after 1.6 s of silence", old).await?;
    node.expect_notice("n3 has connected with an empty data directory", true).await?;
    poll(&group, &third, 2).await?;
    expect_stores(&rig, &group, "after 2.4 s of silence", [OTHER_STORE, 0]).await?;
    node.expect_notice("n3 has connected", false).await?;
    same("the loss of a disk that was just replaced", &node.change(disk_gone(3)).await?, &busy)?;

    node.expect_notice(RETIRED, false).await?;
    group.peer(3).set_conduct(Conduct::Follower);
    sleep_ms(450).await;
    group.peer(3).set_conduct(Conduct::Silent);
    let retired = member_in(&node.status().await?, 3);
    same("the activity of a retired directory", (retired.answers, retired.matched), (false, 0))?;
    node.expect_notice(RETIRED, true).await?;
    sleep_ms(2_100).await;
    node.expect_notice(RETIRED, false).await?;

    let unknown = node.change(disk_gone(9)).await?;
    same("the error for the disk of a non-member", code_of(&unknown), Some(ErrorCode::MemberNotFound))?;
    let before = node.settle().await?.log_last;
    for _ in 0..2 {
        same("the loss of the disk of a silent member", node.change(disk_gone(3)).await?, Ok(None))?;
        node.settle().await?;
    }
    expect_stores(&rig, &group, "after the disk was declared lost", [0, 0]).await?;
    poll(&group, &[group.hello(3, OTHER_STORE + 1), fourth], 2).await?;
    expect_stores(&rig, &group, "after both have connected", [OTHER_STORE + 1, store_of(4)]).await?;
    same("the entries for one loss and two arrivals", node.status().await?.log_last - before, 3)
}

/// Declares a disk lost while exactly half of the voters respond.
pub(super) async fn without_majority(rig: Rig) -> Checked {
    let size = rig.pick(&[2, 4, 6]);
    let mut group = Group::new(&rig, size);
    group.add_learner(7);
    (2..=size / 2 + 1).for_each(|id| group.peer(id).set_conduct(Conduct::Follower));
    group.join().await?;
    group.node.lead(1_000, NEVER_MS).await?;
    let node = &group.node;
    same("the loss of a disk under a new leader", node.change(disk_gone(7)).await?, Err(ChangeError::Busy))?;
    node.skip_ms(2_000);
    same("the loss of a learner's disk", node.change(disk_gone(7)).await?, Ok(None))?;
    node.settle().await?;

    group.peer(2).set_conduct(Conduct::Silent);
    sleep_ms(20).await;
    node.skip_ms(2_000);
    let refused = node.change(disk_gone(2)).await?;
    same("the error for the loss of a voter's disk", code_of(&refused), Some(ErrorCode::QuorumAtRisk))?;
    same("the forced loss", node.change(Change { force: true, ..disk_gone(2) }).await?, Ok(None))?;
    same("the role of n2", member_in(&node.status().await?, 2).role.as_str(), "awaited")?;
    if size > 2 {
        let second = node.change(Change { force: true, ..disk_gone(size) }).await?;
        same("a second loss before the first is committed", second, Err(ChangeError::Busy))?;
    }
    Ok(())
}
