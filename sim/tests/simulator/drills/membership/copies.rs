//! Checks that two processes on copies of one data directory never both act as the member.

use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_proto::admin::{MemberStatus, Status};
use eraft_proto::raft::Hello;

use super::group::{Group, store_of};
use super::node::CLUSTER;
use crate::drills::rig::{Peer, Rig, rpc, until};
use crate::drills::{Checked, mentions, ms, same, sleep_ms};

/// The error with which members reject a second process.
const COPIED: &str = "n1 runs at db1:7000 already, on the same data directory, or on a copy of it";

/// Checks that the node asks the recorded address of n2 before it admits n2 at a new one, and measures the time since the answer.
pub(super) async fn second_process(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 2);
    group.join().await?;
    let hello = Hello { address: rig.peer_address(9).to_string(), run: 90, ..group.peer(2).hello() };
    group.peer(2).script().status = Some(Status {
        node_id: 2,
        cluster_id: CLUSTER.to_owned(),
        store: store_of(2),
        run: 2,
        members: vec![MemberStatus { id: 1, address: group.node.address.to_string(), ..Default::default() }],
        ..Default::default()
    });
    let error = rpc::greet(group.node.address, hello.clone()).await.err().unwrap_or_default();
    same("the error beside the original", ErrorCode::from_message(&error), Some(ErrorCode::DuplicateMember))?;

    group.peer(2).script().status = None;
    for (skipped_ms, is_admitted) in [(55_000, false), (5_000, true)] {
        group.node.skip_ms(skipped_ms);
        let greeted = rpc::greet(group.node.address, hello.clone()).await;
        same(&format!("the admission after another {skipped_ms} ms"), greeted.is_ok(), is_admitted)?;
    }
    Ok(())
}

/// Checks that the node exits once it has been rejected as a copy for two `peer_silence_ms` without a break.
pub(super) async fn exit(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 2);
    group.node.enable_elections();
    group.node.options.replica.peer_silence_ms = 600;
    group.join().await?;
    for (rejection, duration_ms) in [(COPIED, 900), ("the node is stopping", 1_400), (COPIED, 1_150)] {
        group.peer(2).set_rejection(Some(rejection));
        sleep_ms(duration_ms).await;
        same(&format!("the exit after {duration_ms} ms of {rejection:?}"), group.node.exit(), None)?;
    }
    until("the exit of the rejected node", ms(1_500), || group.node.exit().is_some()).await?;
    mentions("the text", &group.node.exit().and_then(Result::err).unwrap_or_default(), COPIED, true)
}

/// Checks that a copy stays away from the recorded addresses of its peers. A copy that `joins` does so while its original runs. One
/// that lists n2 at another address, as a node in a copy of the whole cluster does, never connects there.
pub(super) async fn keeps_away(rig: Rig, joins: bool) -> Checked {
    let mut group = Group::new(&rig, 2);
    group.node.joins = joins;
    group.join().await?;
    let mut copy = group.node.copy();
    copy.options.identity.nodes.insert(NodeId(2), rig.peer_address(9));
    copy.enable_elections();
    copy.start().await?;
    let address = copy.address.to_string();
    let has_connected = |peer: &Peer| peer.script().hellos.iter().any(|hello| hello.address == address);
    sleep_ms(1_200).await;
    same("whether the copy has connected to n2", has_connected(group.peer(2)), false)?;
    group.node.kill().await;
    if !joins {
        sleep_ms(2_000).await;
        return same("whether the copy has connected since", has_connected(group.peer(2)), false);
    }
    // A node on another data directory is not the original.
    group.node.replace_disk();
    group.node.start().await?;
    until("a connection after the original stopped", ms(2_000), || has_connected(group.peer(2))).await
}
