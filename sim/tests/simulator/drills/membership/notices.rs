//! Checks what a follower tells operators, clients and peers about its group and about its own removal.

use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_proto::raft::Hello;
use eraft_raft::{Body, Membership};

use super::group::{Group, OTHER_STORE, REMOVED, TERM, store_of};
use super::node::{ID, PROMPTLY_MS};
use crate::drills::rig::{Rig, rpc, until};
use crate::drills::{Checked, ms, same, sleep_ms};

const EMPTY_DIRECTORY: &str = "has connected with an empty data directory and counts as unavailable";
const REMOVAL_NOTICE: &str = "n1 has been removed from the group";

/// Sends a discovery request, and checks that the notice says `expected` about its sender for 2 s, or says nothing.
async fn check_arrival(group: &Group, hello: Hello, expected: Option<&str>) -> Checked {
    let fragment = format!("n{} {}", hello.from, expected.unwrap_or("has connected"));
    rpc::discover(group.node.address, hello).await?;
    group.node.skip_ms(1_950);
    group.node.expect_notice(&fragment, expected.is_some()).await?;
    group.node.skip_ms(51);
    same("the notice 2 s after a discovery request", group.node.status().await?.notice.as_str(), "")
}

/// Checks that the node gives `expected` to a node that looks for its group.
async fn check_offered(group: &Group, expected: &Membership) -> Checked {
    let belongs = rpc::discover(group.node.address, group.peer(2).hello()).await?;
    same("the committed membership", belongs.and_then(|belongs| belongs.membership), Some(expected.into()))
}

/// Changes the group of a follower, and lets nodes with empty disks connect to it.
pub(super) async fn run(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.add_awaited(4);
    group.node.joins = true;
    let store = group.join().await?.store;
    let joining = Some("has connected and is joining");
    let at = |address: String| Hello { address, ..group.hello(4, OTHER_STORE) };
    let arrivals = [
        (group.hello(3, OTHER_STORE), Some(EMPTY_DIRECTORY)),
        (group.hello(3, store_of(3)), None),
        (group.hello(8, OTHER_STORE), None),
        (group.hello(4, OTHER_STORE), joining),
        (at(String::new()), joining),
        (at(rig.peer_address(9).to_string()), None),
    ];
    for (hello, expected) in arrivals {
        check_arrival(&group, hello, expected).await?;
    }

    // n3 leaves. It is admitted until its removal is committed, and then rejected on its open stream.
    let before = group.membership.clone();
    rpc::discover(group.node.address, group.hello(3, OTHER_STORE)).await?;
    group.remove(3);
    group.record(4, store_of(4));
    group.append_membership(false).await?;
    group.node.expect_notice("has connected", false).await?;
    check_offered(&group, &before).await?;
    for expected in [None, Some(ErrorCode::MemberRemoved)] {
        group.peer(3).send(TERM, vec![Body::PreVoteReply { granted: false }]);
        sleep_ms(30).await;
        let code = group.peer(3).script().closed_with.as_deref().map(ErrorCode::from_message);
        same("the error for a leaving member", code, expected.map(Some))?;
        group.append(Vec::new(), 0).await?;
    }
    check_offered(&group, &group.membership).await?;
    let minority = "has connected with an empty data directory, but the only other voter is not a majority";
    check_arrival(&group, group.hello(2, OTHER_STORE), Some(minority)).await?;
    check_arrival(&group, group.hello(4, OTHER_STORE), Some(EMPTY_DIRECTORY)).await?;

    // The node knows the address of n2 only from its log.
    group.node.shut_down().await?;
    group.node.joins = false;
    group.node.options.identity.nodes.retain(|id, _| *id == ID);
    group.node.start().await?;
    group.reconnect();
    group
        .node
        .expect_notice("--cluster lists n1; the group's membership takes precedence, but", true)
        .await?;
    group.append(Vec::new(), 0).await?;
    sleep_ms(30).await;
    let referral = rpc::referral(group.node.address).await?;
    let members = group.membership.records.values().map(|record| record.address.clone()).collect();
    let found = (referral.leader_address, referral.members, referral.not_member);
    same("the referral of a client", found, (rig.peer_address(2).to_string(), members, false))?;

    for recorded in [0, OTHER_STORE, store] {
        group.record(ID.0, recorded);
        group.append_membership(true).await?;
        group
            .node
            .expect_notice("the group has retired this data directory of n1", recorded != store)
            .await?;
    }
    Ok(())
}

/// How much of its removal a node has received.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    Committed,
    Appended,
    Missed,
}

/// Removes the node, and checks that it finds out and stops campaigning.
pub(super) async fn removal(rig: Rig, removal: Removal) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.join().await?;
    same("the notice of a healthy member", group.node.status().await?.notice.as_str(), "")?;
    if removal != Removal::Missed {
        group.remove(ID.0);
        group.append_membership(removal == Removal::Committed).await?;
    }
    let (node, peer) = (&group.node, group.peer(rig.between(2, 3)));
    let has_left = rpc::referral(node.address).await?.not_member;
    same("whether the node tells clients that it has left", has_left, removal != Removal::Missed)?;
    node.tune(100, 200).await?;
    if removal != Removal::Committed {
        let pre_votes = || peer.bodies().iter().filter(|body| matches!(body, Body::PreVote { .. })).count();
        until("two pre-votes", ms(2 * PROMPTLY_MS), || pre_votes() >= 2).await?;
        // The rest of this election timeout's messages must arrive first, so that the next timeout meets the rejection.
        sleep_ms(20).await;
        node.expect_notice(REMOVAL_NOTICE, false).await?;
        peer.set_rejection(Some(REMOVED));
    }
    node.await_notice(REMOVAL_NOTICE, 2 * PROMPTLY_MS).await?;
    same("whether a removed node tells clients so", rpc::referral(node.address).await?.not_member, true)?;
    sleep_ms(50).await;
    let traffic = || {
        let peers = group.membership.voters.iter().filter(|id| **id != ID).map(|NodeId(id)| group.peer(*id));
        peers.map(|peer| peer.bodies().len() + peer.script().hellos.len()).sum::<usize>()
    };
    let before = traffic();
    sleep_ms(700).await;
    same("the streams and messages of a removed node", traffic() - before, 0)
}
