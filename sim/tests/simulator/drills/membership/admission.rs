//! Checks that a node acts on the membership core's decisions about its peers. The core's own tests cover the rules.

use eraft_base::errors::ErrorCode;
use eraft_base::types::{NodeId, Term};
use eraft_proto::raft::{GroupIdentity, Hello};
use eraft_raft::{Body, Message, Position};

use super::group::{Group, OTHER_STORE, identities, identity_in};
use super::node::PROMPTLY_MS;
use crate::drills::rig::rpc::{self, Method};
use crate::drills::rig::{Rig, until};
use crate::drills::{Checked, ms, same};

/// The group has the voters n1 to n3, and n5 was removed. The node lists n1, n2 and n6. n7 is unknown.
pub(super) async fn run(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.remove(5);
    group.add_peer(7);
    group.node.options.identity.nodes.remove(&NodeId(3));
    group.node.options.identity.nodes.insert(NodeId(6), rig.peer_address(6));
    group.node.joins = rig.chance(0.3);
    // A group that an earlier version has created has no ID.
    if rig.chance(0.5) {
        group.identity = None;
    }
    let status = group.join().await?;
    let list = "members are n1, n2, n3, but --cluster lists n1, n2, n6";
    group.node.expect_notice(list, !group.node.joins).await?;
    group.node.expect_notice("would bootstrap a separate group", false).await?;
    check_responses(&group, status.store, status.run).await?;
    check_hellos(&group).await?;
    check_learning(&mut group).await
}

/// Checks that the node responds to a member, also to one that its log does not list yet, and with the right hello.
async fn check_responses(group: &Group, store: u64, run: u64) -> Checked {
    for id in [2, 7] {
        let peer = group.peer(id);
        peer.send(Term(1), vec![Body::PreVote { last: Position::default() }]);
        let is_answered = || peer.bodies().contains(&Body::PreVoteReply { granted: false });
        until(&format!("a response to n{id}"), ms(PROMPTLY_MS), is_answered).await?;
        let found = peer.script().hellos.last().cloned().unwrap_or_default();
        let expected = Hello {
            from: 1,
            to: id,
            store,
            known_store: group.membership.records.get(&NodeId(id)).map_or(0, |record| record.store.0),
            address: group.node.address.to_string(),
            run,
            ..peer.hello()
        };
        same("the node's hello", found, expected)?;
    }
    Ok(())
}

/// Sends a request and a response after each hello, and counts those that reach the node's Raft core.
async fn check_hellos(group: &Group) -> Checked {
    let node = &group.node;
    let bodies = [Body::PreVote { last: Position::default() }, Body::PreVoteReply { granted: false }];
    let messages = rpc::messages_frame(bodies.map(|body| (&Message { term: Term(1), body }).into()).into());
    let member = group.peer(2).hello();
    let rival = GroupIdentity { nonce: 12, ..group.identity.unwrap_or_default() };
    let of_rival = Hello { identities: Some(identities(Some(rival))), ..member.clone() };
    if group.identity.is_some() {
        same("whether a rival epoch is admitted", rpc::greet(node.address, of_rival).await.is_ok(), false)?;
    }
    let foreign = Hello { known_store: OTHER_STORE, ..group.hello(3, OTHER_STORE) };
    node.take_messages();
    for (what, hello, expected, processed) in [
        ("a member", member.clone(), Ok(()), 2),
        // A response counts toward a quorum only if it comes from the recorded store.
        ("a member on another store", Hello { store: OTHER_STORE, ..member }, Ok(()), 1),
        ("a removed member", group.hello(5, OTHER_STORE), Err(true), 0),
        ("a member of another group", foreign, Err(false), 0),
    ] {
        let frames = vec![rpc::hello_frame(&hello), messages.clone()];
        let ended = rpc::exchange(node.address, Method::Messages, frames).await;
        node.status().await?;
        let reports_removal =
            |error: String| ErrorCode::from_message(&error) == Some(ErrorCode::MemberRemoved);
        same(
            &format!("the end of the stream of {what}"),
            ended.map(drop).map_err(reports_removal),
            expected,
        )?;
        same(&format!("the processed messages of {what}"), node.take_messages(), processed)?;
    }
    node.expect_notice("n3 belongs to another group", true).await
}

/// Checks that the node learns its group's ID, or a higher epoch counter, durably and only from a member.
async fn check_learning(group: &mut Group) -> Checked {
    same("the identity after the hellos", identity_in(&group.node.status().await?), group.identity)?;
    let news =
        GroupIdentity { epoch: 3, ..group.identity.unwrap_or(GroupIdentity { id: 9, epoch: 0, nonce: 0 }) };
    let hello = Hello { identities: Some(identities(Some(news))), ..group.peer(2).hello() };
    rpc::greet(group.node.address, hello).await?;
    group.node.until("the peer's identity", PROMPTLY_MS, |status| identity_in(status) == Some(news)).await?;
    group.node.start().await?;
    same("the identity after a restart", identity_in(&group.node.status().await?), Some(news))
}
