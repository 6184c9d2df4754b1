//! Checks that two processes on copies of one data directory never both act as the member.

use std::sync::Arc;

use eraft::errors::ErrorCode;
use eraft::proto::admin::{MemberStatus, Status};
use eraft::proto::raft::Hello;
use eraft::types::NodeId;
use eraft_sim::disk::DiskSim;

use super::bed::Bed;
use super::group::{Group, OTHER_STORE, store_of};
use super::node::CLUSTER;
use super::peer::Peer;
use super::rpc;
use crate::drills::{Checked, mentions, same, sleep_ms};

/// The error with which members reject a second process.
const COPIED: &str = "n1 runs at db1:7000 already, on the same data directory, or on a copy of it";

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Admitted,
    Duplicate,
    /// Rejected for now, because the original process may be restarting.
    Deferred,
}

/// A process that connects as n2 from a new address.
#[derive(Clone)]
struct Case {
    hello: Hello,
    /// The status at the recorded address of n2.
    original: Option<Status>,
    /// The status at the new address.
    sender: Option<Status>,
}

/// A description of how a case differs from a fresh copy next to its running original, and a function that applies it.
type Variation = (&'static str, fn(&mut Hello, &mut Status, &mut Status));

const ADMITTED: [Variation; 14] = [
    ("the recorded address has another store", |_, original, _| original.store = OTHER_STORE),
    ("the recorded address has another node", |_, original, _| original.node_id = 3),
    ("the recorded address has another cluster", |_, original, _| original.cluster_id.push('2')),
    ("the recorded address has a node without a group", |_, original, _| {
        original.role = "waiting".to_owned()
    }),
    ("both addresses lead to the sender", |hello, original, _| original.run = hello.run),
    ("the original belongs to a copy of the cluster", |_, original, _| original.members[0].address.push('0')),
    ("the original has another member at the node's address", |_, original, _| original.members[0].id = 3),
    ("the sender has committed more", |_, _, sender| sender.commit += 1),
    ("the sender has no process ID", |hello, _, _| hello.run = 0),
    ("the sender has another store", |hello, _, _| hello.store = OTHER_STORE),
    ("the sender advertises a loopback address", |hello, _, _| hello.address = "127.0.0.1:7000".to_owned()),
    ("the sender advertises a wildcard address", |hello, _, _| hello.address = "0.0.0.0:7000".to_owned()),
    ("the sender advertises localhost", |hello, _, _| hello.address = "localhost:7000".to_owned()),
    ("the sender advertises an invalid address", |hello, _, _| hello.address = "nonsense".to_owned()),
];

const DUPLICATES: [Variation; 4] = [
    ("both have committed the same entries", |_, _, _| {}),
    ("the original has committed more", |_, original, _| original.commit += 1),
    ("the original reports no store ID", |_, original, _| original.store = 0),
    ("a third process with more entries has the new address", |_, _, sender| {
        (sender.run, sender.commit) = (sender.run + 1, sender.commit + 1);
    }),
];

/// Checks whether the node admits n2 at a new address.
pub(super) async fn second_process(bed: Arc<Bed>) -> Checked {
    let mut group = Group::new(&bed, 2);
    group.join().await?;
    let address = bed.peer_address(9);
    let hello = Hello { address: address.to_string(), run: 90, ..group.peer(2).hello() };
    let sender = Peer::start(address, hello.clone(), group.node.address);
    let original = Status {
        node_id: 2,
        cluster_id: CLUSTER.to_owned(),
        role: "follower".to_owned(),
        store: store_of(2),
        run: 2,
        commit: bed.between(0, 9),
        members: vec![MemberStatus { id: 1, address: group.node.address.to_string(), ..Default::default() }],
        ..Default::default()
    };
    let varied = |vary: fn(&mut Hello, &mut Status, &mut Status)| {
        let mut sender = Status { run: hello.run, ..original.clone() };
        let (mut hello, mut original) = (hello.clone(), original.clone());
        vary(&mut hello, &mut original, &mut sender);
        Case { hello, original: Some(original), sender: Some(sender) }
    };
    let alone = Case { original: None, ..varied(|_, _, _| {}) };
    let mut cases = Vec::new();
    cases.extend(ADMITTED.map(|(what, vary)| (what, 0, varied(vary), Verdict::Admitted)));
    cases.push(("the original is down", 0, alone.clone(), Verdict::Admitted));
    cases.extend(DUPLICATES.map(|(what, vary)| (what, 0, varied(vary), Verdict::Duplicate)));
    let unreachable = Case { sender: None, ..varied(|_, _, _| {}) };
    cases.extend([
        ("the new address does not respond", 30_000, unreachable, Verdict::Duplicate),
        ("the original has been down for 59 s", 59_000, alone.clone(), Verdict::Deferred),
        ("the original has been down for 60 s", 1_000, alone, Verdict::Admitted),
    ]);
    for (what, skipped_ms, case, expected) in cases {
        group.node.skip_ms(skipped_ms);
        group.peer(2).script().status = case.original;
        sender.script().status = case.sender;
        let verdict = match rpc::greet(group.node.address, case.hello).await {
            Ok(()) => Verdict::Admitted,
            Err(error) if ErrorCode::from_message(&error) == Some(ErrorCode::DuplicateMember) => {
                mentions("the text", &error, &format!("n2 runs at {}", bed.peer_address(2)), true)?;
                Verdict::Duplicate
            }
            Err(_) => Verdict::Deferred,
        };
        same(&format!("the verdict on n2 at a new address if {what}"), verdict, expected)?;
    }
    Ok(())
}

/// Checks that the node exits once it has been rejected as a copy for two `peer_silence_ms` without a break.
pub(super) async fn exit(bed: Arc<Bed>) -> Checked {
    let mut group = Group::new(&bed, 2);
    group.node.enable_elections();
    group.node.options.replica.peer_silence_ms = 600;
    group.join().await?;
    for (rejection, duration_ms) in [(COPIED, 900), ("the node is stopping", 1_400), (COPIED, 1_150)] {
        group.peer(2).set_rejection(Some(rejection));
        sleep_ms(duration_ms).await;
        same(&format!("the exit after {duration_ms} ms of {rejection:?}"), group.node.exit(), None)?;
    }
    bed.until("the exit of the rejected node", 1_500, || group.node.exit().is_some()).await?;
    mentions("the text", &group.node.exit().and_then(Result::err).unwrap_or_default(), COPIED, true)
}

/// Checks that a copy stays away from the recorded addresses of its peers. A copy that `joins` does so while its original runs. One
/// that lists n2 at another address, as a node in a copy of the whole cluster does, never connects there.
pub(super) async fn keeps_away(bed: Arc<Bed>, joins: bool) -> Checked {
    let mut group = Group::new(&bed, 2);
    group.node.joins = joins;
    group.join().await?;
    let mut copy = group.node.copy();
    copy.options.identity.nodes.insert(NodeId(2), bed.peer_address(9));
    copy.enable_elections();
    copy.start().await?;
    let address = copy.address.to_string();
    let has_connected = |peer: &Peer| peer.script().hellos.iter().any(|hello| hello.address == address);
    sleep_ms(1_200).await;
    same("whether the copy has connected to n2", has_connected(group.peer(2)), false)?;
    group.node.kill();
    if !joins {
        sleep_ms(2_000).await;
        return same("whether the copy has connected since", has_connected(group.peer(2)), false);
    }
    // A node on another data directory is not the original.
    DiskSim::current().replace(group.node.disk);
    group.node.start().await?;
    bed.until("a connection after the original stopped", 2_000, || has_connected(group.peer(2))).await
}
