//! Starts a group on the data of the first release, and checks that it serves before it has store IDs, a group ID and a log version.

use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_env::spawn;
use eraft_machine::kv::KvMachine;
use eraft_node::replica::members::{Change, ChangeError};
use eraft_node::replica::{FORMAT_VERSION, Replica, Setup};
use eraft_proto::kv::{self, mutation, request};
use eraft_proto::raft::raft_server::RaftServer;
use eraft_proto::raft::{self as pb, GroupIdentity};
use eraft_raft::Payload;
use prost::Message as _;

use super::changes::code_of;
use super::group::{Group, identities, identity_in, member_in, store_of};
use super::node::{CLUSTER, NEVER_MS};
use crate::drills::rig::{Conduct, Parts, Program, Rig, rpc};
use crate::drills::{Checked, mentions, same, sleep_ms};

/// The start of the log entry that gives a group its ID.
pub(super) const IDENTITY_ENTRY: &[u8] = b"\0eraft: identities ";

/// The features that a group uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Features {
    store_ids: bool,
    group_id: bool,
    conditional_writes: bool,
}

/// Runs a replica that has no store ID, as the first release did.
async fn serve_without_store_id(parts: Parts) -> Checked {
    let Parts { options, volume, surroundings, observer, on_ready, shutdown, .. } = parts;
    let address = options.identity.nodes[&options.identity.id];
    let (machine, config, identity, options) =
        (KvMachine::default(), options.raft, options.identity, options.replica);
    let setup = Setup { machine, config, identity, options, surroundings, observer, volume };
    let replica = Replica::open(setup).await.map_err(|error| error.to_string())?;
    let router =
        tonic::transport::Server::builder().add_service(RaftServer::new(replica.handle().raft_service()));
    spawn(async move { drop(router.serve(address).await) });
    on_ready(Some(replica.handle()));
    replica.run(shutdown).await.map_err(|error| error.to_string())
}

/// Restarts the peer `id` in a version with `log_version`, and with or without a store ID.
pub(super) fn run_version(group: &Group, id: u64, log_version: u32, has_store_id: bool) {
    let peer = group.peer(id);
    let store = if has_store_id { store_of(id) } else { 0 };
    let hello = pb::Hello { log_version, store, ..peer.hello() };
    peer.script().hello = hello;
    peer.set_conduct(Conduct::Follower);
    peer.reconnect(group.node.address);
}

/// Restarts the leader while n3 is down.
async fn restart_without_third(group: &mut Group) -> Checked {
    group.peer(3).set_conduct(Conduct::Silent);
    group.node.start().await?;
    group.reconnect();
    group.node.lead(100, NEVER_MS).await.map(drop)
}

async fn check_features(group: &Group, when: &str, expected: [bool; 3]) -> Checked {
    sleep_ms(500).await;
    let status = group.node.settle().await?;
    let write = kv::Write {
        key: "k".into(),
        if_match: Some(kv::Tags { any: true, hashes: Vec::new() }),
        ..Default::default()
    };
    let mutation = Some(kv::Mutation { operation: Some(mutation::Operation::Write(write.into())) });
    // The session is not open, so the write is refused even if it enters the log.
    let execute = kv::Execute {
        client: Some(kv::ClientId { high: 1, low: 1 }),
        sequence: 1,
        mutation,
        ..Default::default()
    };
    rpc::refusal(group.node.address, request::Operation::Execute(execute)).await?;
    let found = Features {
        store_ids: !member_in(&status, 3).address.is_empty(),
        group_id: identity_in(&status).is_some(),
        conditional_writes: group.node.status().await?.log_last > status.log_last,
    };
    let [store_ids, group_id, conditional_writes] = expected;
    same(&format!("the features {when}"), found, Features { store_ids, group_id, conditional_writes })?;
    let entries = group
        .peer(2)
        .script()
        .commands
        .values()
        .filter(|command| command.starts_with(IDENTITY_ENTRY))
        .count();
    same(&format!("the identity entries {when}"), entries, usize::from(group_id))
}

pub(super) async fn run(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    let current = group.peer(2).hello().log_version;
    run_version(&group, 2, current, false);
    group.node.start_with(Program::Custom(|parts| Box::pin(serve_without_store_id(parts)))).await?;
    group.node.lead(100, NEVER_MS).await?;
    for is_silent in [true, false] {
        let refused = group.node.change(Change { remove: [NodeId(3)].into(), ..Change::default() }).await?;
        same("the error of a change", code_of(&refused), Some(ErrorCode::MembershipNotRecorded))?;
        let reason = refused.err().as_ref().map(ChangeError::to_string).unwrap_or_default();
        mentions(
            "the text",
            &reason,
            if is_silent { "no response from n3;" } else { "no response" },
            is_silent,
        )?;
        run_version(&group, 3, current, false);
        sleep_ms(150).await;
    }
    same("the notice of a node without a store ID", group.node.status().await?.notice.as_str(), "")?;
    group.node.shut_down().await?;
    let (cluster_id, service) = (CLUSTER.to_owned(), "kv".to_owned());
    let identity = pb::Identity {
        format_version: FORMAT_VERSION,
        cluster_id,
        node_id: 1,
        service,
        ..Default::default()
    };
    group.node.disk.set_file("identity", identity.encode_to_vec());

    run_version(&group, 2, current, true);
    restart_without_third(&mut group).await?;
    check_features(&group, "while n3 is down", [false, false, true]).await?;
    for (log_version, reason) in
        [(11, "n3 runs a release before 0.1.8"), (12, "has not finished the upgrade")]
    {
        let greeted =
            rpc::greet(group.node.address, pb::Hello { log_version, ..group.peer(3).hello() }).await;
        mentions("the refusal", &format!("{greeted:?}"), reason, true)?;
    }
    run_version(&group, 3, current, false);
    check_features(&group, "while n3 has no store ID", [false, false, true]).await?;
    run_version(&group, 3, current, true);
    check_features(&group, "once n3 has a store ID", [true; 3]).await?;
    restart_without_third(&mut group).await?;
    check_features(&group, "while n3 is down after the upgrade", [true; 3]).await
}

/// Checks that a follower adopts the first committed ID in its log.
pub(super) async fn adoption(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    let first = group.identity.take().map(|identity| GroupIdentity { epoch: 0, nonce: 0, ..identity });
    let second = first.map(|identity| GroupIdentity { id: identity.id + 1, ..identity });
    group.join().await?;
    let entry =
        |identity| Payload::Command([IDENTITY_ENTRY, &identities(identity).encode_to_vec()].concat().into());
    let status = group.append(vec![entry(first), entry(second)], 2).await?;
    same("the identity before its entry is committed", identity_in(&status), None)?;
    let status = group.append(Vec::new(), 0).await?;
    same("the identity after two entries", identity_in(&status), first)
}
