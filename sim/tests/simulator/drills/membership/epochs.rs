//! Checks forced recovery, and that a member learns of a later recovery epoch, stores its fence and obeys it.

use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_node::replica::members::Change;
use eraft_node::service::recovery::{Recovered, UnfenceError, UnfenceOptions, force_new_group, unfence};
use eraft_proto::admin::{MemberStatus, Status};
use eraft_proto::kv::request;
use eraft_proto::raft::{self as pb, GroupIdentity};
use eraft_raft::Payload;
use eraft_storage::StorageError;
use prost::Message as _;

use super::group::{Group, OTHER_STORE, identities, identity_in, store_of};
use super::node::{ID, NEVER_MS, Node, PROMPTLY_MS};
use crate::drills::rig::{Rig, rpc};
use crate::drills::{Checked, mentions, same, sleep_ms};

const RECOVERED_NAME: &str = "drill~2";

/// Returns the status of n2 in the epoch `identity`, with `members` in its group.
fn status_of(identity: GroupIdentity, members: &[u64]) -> Status {
    let members = members.iter().map(|id| MemberStatus { id: *id, ..Default::default() }).collect();
    Status { store: store_of(2), identities: Some(identities(Some(identity))), members, ..Default::default() }
}

/// Restarts the node while n2 reports `status`, and returns the epoch that has fenced the node.
async fn restart(group: &mut Group, status: Option<Status>) -> Checked<Option<GroupIdentity>> {
    group.peer(2).script().status = status;
    group.node.start().await?;
    sleep_ms(30).await;
    // The first request wakes the node.
    group.node.status().await?;
    Ok(group.node.status().await?.fenced_by)
}

/// Lets n2 report a later epoch to the node, at its start and while it runs.
pub(super) async fn fencing(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 2);
    let mut own = identity_in(&group.join().await?).unwrap_or_default();
    let branch = |own: GroupIdentity, epoch| GroupIdentity { epoch, nonce: 12 << 32, ..own };
    let unrecorded = Status { store: OTHER_STORE, ..status_of(branch(own, 2), &[2]) };
    same("the fence after a report of another store", restart(&mut group, Some(unrecorded)).await?, None)?;

    let mut is_relayed = rig.chance(0.5);
    for is_at_start in [true, false] {
        let later = branch(own, own.epoch + rig.between(1, 2));
        let status = match is_relayed {
            true => Status { fenced_by: Some(later), ..status_of(own, &[1, 2]) },
            false => status_of(later, &[2]),
        };
        if is_at_start {
            restart(&mut group, Some(status)).await?;
        } else {
            // A running node asks a peer that closes its stream.
            group.peer(2).script().status = Some(status);
            group.peer(2).set_rejection(Some("cluster mismatch"));
            group.node.tune(100, 200).await?;
        }
        group.node.until("a fence", 2 * PROMPTLY_MS, |status| status.fenced_by == Some(later)).await?;
        check_fenced(&group, own, later).await?;
        group.node.shut_down().await?;
        same("the fence after a restart", restart(&mut group, None).await?, Some(later))?;
        group.node.shut_down().await?;
        own.epoch = later.epoch + 1;
        check_unfence(&group.node, own).await?;
        let fence = restart(&mut group, Some(status_of(later, &[2]))).await?;
        same("the fence of an unfenced node", fence, None)?;
        is_relayed = !is_relayed;
    }
    Ok(())
}

async fn check_fenced(group: &Group, own: GroupIdentity, by: GroupIdentity) -> Checked {
    let (node, hello) = (&group.node, group.peer(2).hello());
    let status = node.status().await?;
    same("the role and the leader of a fenced node", (status.role.as_str(), status.leader), ("fenced", 0))?;
    for GroupIdentity { id, epoch, .. } in [own, by] {
        mentions("the text", &status.notice, &format!("{id:016x} at epoch {epoch}"), true)?;
    }
    let referral = rpc::referral(node.address).await?;
    let found = (ErrorCode::from_message(&referral.detail), referral.not_member);
    same("the refusal of a fenced node", found, (Some(ErrorCode::Fenced), true))?;
    let admitted = (
        rpc::greet(node.address, hello.clone()).await.is_ok(),
        rpc::discover(node.address, hello).await.is_ok(),
    );
    same("whether a fenced node admits messages and discovery requests", admitted, (false, false))
}

/// Unfences the stopped node, which must then have the identity `expected`.
async fn check_unfence(node: &Node, expected: GroupIdentity) -> Checked {
    let mut too_low = UnfenceOptions::default();
    too_low.epoch = Some(expected.epoch - 1);
    let is_refused = matches!(unfence(&node.disk, &too_low).await, Err(UnfenceError::EpochTooLow { .. }));
    same("whether unfencing to the epoch of the fence is refused", is_refused, true)?;
    same(
        "the unfenced identity",
        unfence(&node.disk, &UnfenceOptions::default()).await.ok(),
        Some(expected),
    )?;
    let is_refused =
        matches!(unfence(&node.disk, &UnfenceOptions::default()).await, Err(UnfenceError::NotFenced(_)));
    same("whether unfencing twice is refused", is_refused, true)
}

/// Forces a new group from the stopped `node`.
pub(super) async fn recover(rig: &Rig, node: &mut Node) -> Checked<Recovered> {
    RECOVERED_NAME.clone_into(&mut node.options.identity.cluster_id);
    node.options.identity.nodes.retain(|id, _| *id == ID);
    force_new_group(&node.disk, RECOVERED_NAME, &rig.env()).await.map_err(|error| error.to_string())
}

/// Forces a new group from a follower that has one uncommitted entry.
pub(super) async fn recovery(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, rig.between(2, 3));
    group.remove(4);
    group.node.enable_compaction();
    group.node.start().await?;
    group.node.shut_down().await?;
    let blank = group.node.copy();
    let before = identity_in(&group.join().await?).unwrap_or_default();
    group.append(vec![Payload::Noop; rig.between(2, 5) as usize], 1).await?;
    group.node.until("a compacted log", PROMPTLY_MS, |status| status.log_first > 1).await?;
    group.node.shut_down().await?;

    let (corrupt, stateless) = (group.node.copy(), group.node.copy());
    let error =
        StorageError::Corrupt { path: "state.0".to_owned(), offset: 0, reason: "checksum".to_owned() };
    corrupt.disk.faults().open_error = Some(("state.0".to_owned(), error));
    stateless.disk.remove_store("state.0");
    for (mut node, reason) in
        [(blank, "holds no data"), (corrupt, "eraft data dump"), (stateless, "waiting for a snapshot")]
    {
        mentions("the text", &recover(&rig, &mut node).await.err().unwrap_or_default(), reason, true)?;
    }

    let first = recover(&rig, &mut group.node).await?;
    let after = first.identity;
    let found = (first.last, after.id, after.epoch, after.nonce == before.nonce);
    same(
        "the last entry and the recovered identity",
        found,
        (group.last, before.id, before.epoch + 1, false),
    )?;
    // `eraft data recover` recognizes an interrupted recovery by this field.
    let file = group.node.disk.file("identity");
    let alone_from = pb::Identity::decode(&file[..]).unwrap_or_default().alone_from;
    same("the first entry of the recovered group", alone_from, group.last.index.0 + 1)?;
    let second = recover(&rig, &mut group.node).await?;
    let found = (second.identity, second.last.index.0, second.last.term > group.last.term);
    same("the result of a repeated recovery", found, (after, alone_from + 1, true))?;
    same("the result of a third recovery", &recover(&rig, &mut group.node).await?, &second)?;

    group.node.start().await?;
    let status = group.node.lead(1_000, NEVER_MS).await?;
    let members: Vec<_> = status.members.into_iter().map(|member| (member.id, member.address)).collect();
    same("the recovered members", members, vec![(1, group.node.address.to_string())])?;
    // Clients ignore the number in the name of a recovered cluster, but no other suffix.
    for (name, is_same) in
        [("drill", true), ("drill~13", true), ("drill~a", false), ("drill~", false), ("dril", false)]
    {
        let unsupported = request::Operation::Query(Default::default());
        let is_admitted = rpc::refusal_in(name, group.node.address, unsupported).await.is_ok();
        same(&format!("whether a client of the cluster {name:?} is admitted"), is_admitted, is_same)?;
    }
    let (old, address) = (group.peer(2).hello(), group.node.address);
    same("whether an old member is admitted", rpc::greet(address, old.clone()).await.is_ok(), false)?;
    group.node.expect_notice("n2 belongs to the cluster that this node was recovered from", true).await?;
    let renamed =
        pb::Hello { cluster_id: RECOVERED_NAME.to_owned(), identities: Some(identities(Some(after))), ..old };
    let code = rpc::greet(address, renamed).await.err().and_then(|error| ErrorCode::from_message(&error));
    same("the error for an old member's ID", code, Some(ErrorCode::MemberRemoved))?;
    let add = Change { add: Some(rig.peer_address(5).to_string()), ..Change::default() };
    same("the ID of the next member", group.node.change(add).await?, Ok(Some(NodeId(5))))
}
