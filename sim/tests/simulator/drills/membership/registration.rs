//! Checks how a shard group claims its record at the controllers, and how it reacts if they record another identity.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use eraft_base::types::{GroupId, NodeId};
use eraft_client::Client;
use eraft_client::internal::*;
use eraft_node::replica::Service;
use eraft_node::service::shardkv::MigrationOptions;
use eraft_proto::admin::Status;
use eraft_proto::ctrler::Claim;
use eraft_proto::kv::{RefusedReason, request};
use eraft_proto::raft::{GroupIdentity, Hello, Identities};
use eraft_proto::shardkv::{ConfirmRequest, Pull, TenureId};

use super::epochs::recover;
use super::group::{identities, identity_in};
use super::node::{ID, Node};
use super::registry::{join_group, leave_group, start_controller};
use crate::drills::rig::{Peer, Program, Rig, rpc};
use crate::drills::{Checked, mentions, same, sleep_ms};

const GROUP: GroupId = GroupId(100);
/// A group compares its identity with the controllers' record within this time.
const COMPARED_WITHIN_MS: u64 = 1_500;

async fn start(node: &mut Node, ctrlers: BTreeMap<NodeId, SocketAddr>) -> Checked {
    node.enable_elections();
    let migration = MigrationOptions { config_poll_ms: 200, ..MigrationOptions::default() };
    node.start_with(Program::Shard { ctrlers, migration }).await
}

async fn recorded(client: &Client) -> Checked<Option<GroupIdentity>> {
    let (registry, _) = client.registry(Identities::default(), &[GROUP]).await?;
    Ok(registry.groups.first().and_then(|registration| registration.identity))
}

pub(super) async fn run(rig: Rig) -> Checked {
    let (controller, client) = start_controller(&rig).await?;
    let ctrlers = BTreeMap::from([(ID, controller.address)]);
    let invalid = [
        (Service::Shard(GroupId(0)), ctrlers.clone(), "group ID 0 is reserved"),
        (Service::Ctrler, ctrlers.clone(), "does not belong to a shard group"),
        (Service::Shard(GROUP), BTreeMap::new(), "no controller addresses"),
    ];
    for (service, ctrlers, reason) in invalid {
        mentions(
            "the text",
            &start(&mut Node::new(&rig, service), ctrlers).await.err().unwrap_or_default(),
            reason,
            true,
        )?;
    }

    // Another group keeps the only shard, and the controllers discard the first configs.
    let (owner, former) = (GroupId(101), GroupId(102));
    join_group(&rig, &client, owner).await?;
    join_group(&rig, &client, former).await?;
    let reached = leave_group(&client, former).await?;
    for group in [owner, former] {
        client.report(group, reached, group == owner).await.into_result()?;
    }

    // The config lists the group under an address that is not its advertised one, as it would behind a proxy.
    let mut node = Node::new(&rig, Service::Shard(GROUP));
    start(&mut node, ctrlers.clone()).await?;
    let own = identity_in(&node.settle().await?).unwrap_or_default();
    let alias = Peer::start(rig.peer_address(GROUP.0), Hello::default(), node.address);
    let joined = join_group(&rig, &client, GROUP).await?;
    for shown in [GroupIdentity { id: own.id ^ 1, ..own }, own] {
        alias.script().status =
            Some(Status { identities: Some(identities(Some(shown))), ..Default::default() });
        sleep_ms(COMPARED_WITHIN_MS).await;
        let expected = Some(own).filter(|own| *own == shown);
        same(
            &format!("the record while the listed address leads to {shown:?}"),
            recorded(&client).await?,
            expected,
        )?;
    }
    let (status, cluster) = (node.status().await?, identity_in(&controller.status().await?));
    let expected = (joined.0, Some(Identities { group: Some(own), cluster, log_version: 13 }), "");
    same(
        "the config, identities and notice",
        (status.config, status.identities, status.notice.as_str()),
        expected,
    )?;
    check_requests(&node, own, cluster.unwrap_or_default()).await?;

    let mut second = Node::new(&rig, Service::Shard(GROUP));
    start(&mut second, ctrlers.clone()).await?;
    second.await_notice("check --gid, --ctrlers and the data directories", COMPARED_WITHIN_MS).await?;
    sleep_ms(200).await;
    let has_joined = second.status().await?.config >= joined.0;
    same("whether a second group with the same number joins", has_joined, false)?;
    second.kill().await;

    node.shut_down().await?;
    let recovered = recover(&rig, &mut node).await?.identity;
    start(&mut node, ctrlers).await?;
    node.await_notice("the shard config lists none of its addresses", COMPARED_WITHIN_MS).await?;
    same("the record after a recovery at an unlisted address", recorded(&client).await?, Some(own))?;
    let rival = GroupIdentity { nonce: 12, ..recovered };
    client.claim(GROUP, ID, identities(Some(rival)), Claim::Register).await.into_result()?;
    node.await_notice("two survivors were recovered independently", COMPARED_WITHIN_MS).await?;
    let later = GroupIdentity { epoch: rival.epoch + 1, ..rival };
    client.claim(GROUP, ID, identities(Some(later)), Claim::Register).await.into_result()?;
    node.until("a fence", COMPARED_WITHIN_MS, |status| status.fenced_by == Some(later)).await.map(drop)
}

/// Checks that the group rejects migration requests that are meant for another identity or come from an unrecorded one.
async fn check_requests(node: &Node, own: GroupIdentity, cluster: GroupIdentity) -> Checked {
    let foreign = |identity: GroupIdentity| Some(GroupIdentity { id: identity.id ^ 1, ..identity });
    let sender = Identities { group: foreign(own), cluster: Some(cluster), log_version: 0 };
    let pull = |sender, expected| {
        request::Operation::Pull(Pull { sender: Some(sender), expected, ..Default::default() })
    };
    let by = Some(TenureId { group: GROUP.0, epoch: 1 });
    let confirm = ConfirmRequest { by, sender: Some(sender), expected: Some(own), ..Default::default() };
    let requests = [
        (pull(sender, foreign(own)), RefusedReason::RefusedNotServed),
        (pull(sender, Some(GroupIdentity { epoch: 1, nonce: 12, ..own })), RefusedReason::RefusedNotServed),
        (
            pull(Identities { cluster: foreign(cluster), ..sender }, Some(own)),
            RefusedReason::RefusedNotServed,
        ),
        (request::Operation::Arrived(confirm), RefusedReason::RefusedForbidden),
    ];
    for (request, expected) in requests {
        let what = format!("the refusal of {request:?}");
        let found = rpc::refusal(node.address, request).await?.reason();
        same(&what, found, expected)?;
    }
    Ok(())
}
