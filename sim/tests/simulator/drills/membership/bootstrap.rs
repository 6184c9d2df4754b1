//! Checks a node that has no group yet: when it bootstraps one, what it tells operators and clients until then, and how
//! often it polls its peers.

use eraft_base::types::{NodeId, StoreId, Term};
use eraft_proto::raft as pb;
use eraft_proto::raft::batch::Content;
use eraft_raft::{Body, MemberRecord, Membership, Message};
use tonic::Code;

use super::group::{Group, OTHER_STORE, belongs, identity_in, names, store_of};
use super::malformed::NUMBER_LIMIT;
use super::node::{CLUSTER, ID};
use crate::drills::rig::rpc::{self, Method};
use crate::drills::rig::{Discovery, Peer, Rig, until};
use crate::drills::{Checked, ensure, mentions, ms, same, sleep_ms};

/// Two discovery requests to each peer fit into this time.
const TWO_POLLS_MS: u64 = 1_200;

/// A peer's response to discovery requests. Notices report the last of these that applies to any peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Response {
    /// It has no group, and has seen all nodes.
    Agrees,
    /// It has no group, and has not seen all nodes.
    Undecided,
    Unavailable,
    Malformed,
    Refuses,
    OtherList,
    /// It belongs to a group without the node.
    Outside,
    /// It belongs to a group that has another store ID for the node.
    Replaced,
}

/// Returns the discovery function of peer `id`. `membership` is its group, if `response` implies one.
fn discovery(rig: &Rig, id: u64, response: Response, membership: &Membership) -> Discovery {
    let mut member = belongs(id, membership, None);
    let defect = rig.between(0, 2);
    let refusals =
        [Code::FailedPrecondition, Code::PermissionDenied, Code::Unauthenticated, Code::Unimplemented];
    let refusal = rig.pick(&refusals);
    match (response, defect) {
        (Response::Malformed, 0) => member.membership = None,
        (Response::Malformed, 1) => member.membership = Some((&Membership::of([NodeId(0)])).into()),
        (Response::Malformed, _) => member.term = NUMBER_LIMIT,
        _ => {}
    }
    Box::new(move |request| {
        let seen = |id: &u64| {
            let store = if *id == ID.0 { request.store } else { store_of(*id) };
            pb::Member { id: *id, store, address: String::new() }
        };
        let newcomer = |list: &[u64], met: &[u64]| {
            let (list, met) = (list.to_vec(), met.iter().map(seen).collect());
            Ok(Content::Newcomer(pb::Newcomer { store: store_of(id), list, met, ..Default::default() }))
        };
        match response {
            Response::Agrees => newcomer(&request.list, &request.list),
            Response::Undecided => newcomer(&request.list, &[id]),
            Response::OtherList => newcomer(&[1, id, 9], &[id]),
            Response::Unavailable => Err(Code::Unavailable),
            Response::Refuses => Err(refusal),
            Response::Malformed | Response::Outside | Response::Replaced => {
                Ok(Content::Belongs(member.clone()))
            }
        }
    })
}

fn respond(rig: &Rig, group: &Group, id: u64, response: Response) {
    group.peer(id).script().discovery = Some(discovery(rig, id, response, &group.membership));
}

fn requests(peer: &Peer) -> u64 {
    peer.script().discovery_requests
}

/// Waits until each of the peers `ids` has received `count` more requests, and the node has the responses.
async fn await_requests(group: &Group, ids: &[u64], count: u64) -> Checked {
    let due: Vec<(&Peer, u64)> =
        ids.iter().map(|id| (group.peer(*id), requests(group.peer(*id)) + count)).collect();
    until("discovery requests", ms(TWO_POLLS_MS), || due.iter().all(|(peer, due)| requests(peer) >= *due))
        .await?;
    sleep_ms(10).await;
    Ok(())
}

/// A group that the node may discover, but cannot join.
struct Found {
    membership: Membership,
    /// Whether the node refers clients to it.
    is_shown: bool,
    has_removed_node: bool,
}

/// Returns the peers' responses of each round: the one that the notice must report, and their group.
fn rounds(rig: &Rig, group: &Group) -> Vec<(Response, Option<Found>)> {
    let found = |ids: &[u64], own_address: &str, has_removed_node: bool| {
        let record = |id: &u64| {
            let address =
                if *id == ID.0 { own_address.to_owned() } else { rig.peer_address(*id).to_string() };
            (NodeId(*id), MemberRecord { store: StoreId(store_of(*id)), address })
        };
        let mut membership = Membership::founded(ids.iter().map(record).collect());
        membership.removed.extend(has_removed_node.then_some(ID));
        let is_shown = has_removed_node || own_address == group.node.address.to_string();
        Some(Found { membership, is_shown, has_removed_node })
    };
    let mut rounds = vec![
        (Response::Undecided, None),
        (Response::Unavailable, None),
        (Response::Malformed, None),
        (Response::Refuses, None),
        (Response::OtherList, None),
        (Response::Outside, found(&[2, 3], "", false)),
        (Response::Outside, found(&[2, 3, 4], "", true)),
        (Response::Replaced, found(&[1, 2], &rig.peer_address(9).to_string(), false)),
        (Response::Replaced, found(&[1, 2, 3], &group.node.address.to_string(), false)),
    ];
    // A node remembers that a peer belongs to a group, which would hide most of the other responses.
    let (without_group, with_group) = rounds.split_at_mut(5);
    rig.shuffle(without_group);
    rig.shuffle(with_group);
    rounds
        .extend([(rig.pick(&[Response::Unavailable, Response::Refuses]), None), (Response::Undecided, None)]);
    rounds
}

/// Returns the parts of the notice of a node that last got the responses `known` from n2 and n3.
fn expected_notice(known: [Response; 2], found: Option<&Found>) -> Vec<String> {
    let worst = known[0].max(known[1]);
    let ids: Vec<u64> =
        [2, 3].into_iter().zip(known).filter(|(_, of)| *of == worst).map(|(id, _)| id).collect();
    let (peers, ending) = (names(ids.iter().copied()), if ids.len() == 1 { "s" } else { "" });
    let voters: Vec<u64> = found.iter().flat_map(|found| &found.membership.voters).map(|id| id.0).collect();
    match worst {
        Response::Agrees | Response::Undecided => vec![format!("but {peers} cannot reach all the others")],
        Response::Unavailable | Response::Malformed => {
            let numbers: Vec<String> = ids.iter().map(u64::to_string).collect();
            vec![
                format!("is waiting for n{} (", ids[0]),
                format!("member found --without {}", numbers.join(",")),
            ]
        }
        Response::Refuses => vec![format!("this node was rejected by n{} (", ids[0])],
        Response::OtherList => vec![format!("blocked: {peers} was started with a different node list")],
        Response::Outside => vec![
            format!("{peers} belong{ending} to a group that does not include this node"),
            format!("(members: {})", names(voters)),
        ],
        Response::Replaced if voters == [1, 2] => vec![format!("run `eraft data recover` on {peers}")],
        Response::Replaced => vec![format!("{peers} know{ending} this member by a different data directory")],
    }
}

/// Blocks the bootstrap in every possible way.
pub(super) async fn obstacles(rig: Rig) -> Checked {
    use Response::{Agrees, Malformed, OtherList, Outside, Refuses, Unavailable, Undecided};
    let mut group = Group::new(&rig, 3);
    group.node.start().await?;
    let (mut known, mut found) = ([Unavailable; 2], None);
    for (worst, of_round) in rounds(&rig, &group) {
        let mut responses =
            [worst, rig.pick(&[Undecided, Unavailable, Refuses, OtherList, worst]).min(worst)];
        rig.shuffle(&mut responses);
        if responses[0] == Undecided && rig.chance(0.5) {
            responses[0] = Agrees;
        }
        if let Some(new) = of_round {
            group.membership = new.membership.clone();
            found = Some(new);
        }
        for (id, (response, known)) in (2..).zip(responses.into_iter().zip(&mut known)) {
            respond(&rig, &group, id, response);
            let is_answer = !matches!(response, Unavailable | Malformed | Refuses);
            if is_answer || *known < Outside {
                *known = if response == Malformed { Unavailable } else { response };
            }
        }
        // A response counts as agreement only after the node has met the other peer.
        for _ in 0..2 {
            await_requests(&group, &[2, 3], 1).await?;
        }

        let status = group.node.status().await?;
        let who =
            (status.role.as_str(), status.node_id, status.cluster_id.as_str(), status.version.is_empty());
        same("the role, ID, cluster and lack of a version", who, ("waiting", 1, CLUSTER, false))?;
        for fragment in expected_notice(known, found.as_ref()) {
            mentions("the text", &status.notice, &fragment, true)?;
        }
        check_referral(&group, found.as_ref()).await?;
        for (id, known) in (2..).zip(known).filter(|(_, known)| *known != Unavailable) {
            let reason = match known {
                Agrees | Undecided | OtherList => "is reachable",
                Refuses => "is running and may hold data",
                _ => "already belongs to a group",
            };
            let refusal = rpc::exclude(group.node.address, CLUSTER, vec![id]).await?;
            mentions("the text", &refusal, &format!("n{id} {reason}"), true)?;
        }
    }
    Ok(())
}

async fn check_referral(group: &Group, found: Option<&Found>) -> Checked {
    let referral = rpc::referral(group.node.address).await?;
    let records =
        found.iter().filter(|found| found.is_shown).flat_map(|found| found.membership.records.values());
    let expected = (
        records.map(|record| record.address.clone()).collect(),
        found.is_some_and(|found| found.has_removed_node),
    );
    same("the members and the removal in a referral", (referral.members, referral.not_member), expected)
}

/// The part of n3 in a bootstrap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Third {
    Upgraded,
    /// It is down, and an operator excludes it.
    Excluded,
}

/// Lets the node bootstrap a group.
pub(super) async fn agreement(rig: Rig, third: Third) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.node.start().await?;
    let address = group.node.address;
    let previous = group.peer(2).hello().log_version - 1;
    rpc::discover(address, pb::Hello { log_version: previous, ..group.peer(2).hello() }).await?;
    if third == Third::Excluded {
        for (cluster, id, reason) in
            [("other", 3, "cluster mismatch"), (CLUSTER, 1, "n1 received this request")]
        {
            mentions("the text", &rpc::exclude(address, cluster, vec![id]).await?, reason, true)?;
        }
        // The node must forget a store ID that it has seen.
        respond(&rig, &group, 3, Response::Undecided);
        await_requests(&group, &[3], 1).await?;
        respond(&rig, &group, 3, Response::Unavailable);
        await_requests(&group, &[3], 1).await?;
        let refusal = rpc::exclude(address, rig.pick(&["", CLUSTER]), vec![3, 9]).await?;
        same("the refusal to exclude a silent node", refusal.as_str(), "")?;
        respond(&rig, &group, 3, Response::OtherList);
        sleep_ms(600).await;
        let notice = group.node.status().await?.notice;
        ensure(notice.ends_with("--without 2"), || format!("the notice without n3 is {notice:?}"))?;
        group.membership.voters.remove(&NodeId(3));
        group.membership.records.remove(&NodeId(3));
    } else {
        rpc::discover(address, group.peer(3).hello()).await?;
        respond(&rig, &group, 3, Response::Agrees);
    }
    respond(&rig, &group, 2, Response::Agrees);
    let status = group.node.until("a bootstrap", TWO_POLLS_MS, |status| status.role != "waiting").await?;
    let has_id = identity_in(&status).is_some_and(|identity| identity.id != 0);
    same("whether the new group has an ID", has_id, true)?;
    group.record(ID.0, status.store);
    let mut expected =
        pb::Belongs { store: status.store, term: 0, ..belongs(1, &group.membership, identity_in(&status)) };
    expected.identities.get_or_insert_default().log_version = previous; // the lowest among the members
    same("the new group", rpc::discover(address, group.peer(2).hello()).await?, Some(expected))?;
    mentions(
        "the text",
        &rpc::exclude(address, CLUSTER, vec![2]).await?,
        "n1 already belongs to a group",
        true,
    )
}

/// Checks a node that was started with `--join`, while its peer has no group.
pub(super) async fn joining(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 2);
    group.node.joins = true;
    respond(&rig, &group, 2, Response::Agrees);
    group.node.start().await?;
    await_requests(&group, &[2], 2).await?;
    group.node.expect_notice("all nodes are reachable and agree", true).await?;
    group.peer(2).script().discovery = Some(Box::new(|_| Err(Code::Unimplemented)));
    group.node.await_notice("rejected by n2 (it runs an older version", TWO_POLLS_MS).await?;

    let (address, hello) = (group.node.address, group.peer(2).hello());
    let snapshot = rpc::exchange(address, Method::Snapshot, vec![rpc::snapshot_hello_frame(&hello)]).await;
    same("whether a snapshot stream is accepted", snapshot.is_ok(), false)?;
    let heartbeat = Message { term: Term(5), body: Body::Heartbeat { commit: Default::default(), round: 1 } };
    let frames = vec![rpc::hello_frame(&hello), rpc::messages_frame(vec![(&heartbeat).into()])];
    rpc::exchange(address, Method::Messages, frames).await?;
    same("whether invalid timeouts are accepted", group.node.tune(100, 199).await.is_ok(), false)?;
    group.node.shut_down().await?;

    group.node.start().await?;
    group.node.tune(100, 200).await?;
    group.admit();
    // The node starts an election only if it has kept the new timeout.
    until("a pre-vote", ms(TWO_POLLS_MS), || !group.peer(2).bodies().is_empty()).await?;
    same("the term of the joined node", group.node.status().await?.term, 1)
}

/// Checks how often the node polls its only peer.
pub(super) async fn backoff(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 2);
    group.node.start().await?;
    let peer = group.peer(2);
    let check = |situation: &str, before: u64, allowed: std::ops::RangeInclusive<u64>| {
        let count = requests(peer) - before;
        ensure(allowed.contains(&count), || {
            format!("the node sent {count} discovery requests {situation}, instead of {allowed:?}")
        })
    };
    // The pauses are 20, 40, 80, 160, 320 and then 500 ms.
    sleep_ms(900).await;
    check("in its first 900 ms", 0, 6..=6)?;
    let before = requests(peer);
    sleep_ms(2_040).await;
    check("in the next 2 s", before, 4..=5)?;

    // A request from a listed node with a new store ID ends the pause.
    respond(&rig, &group, 2, Response::OtherList);
    await_requests(&group, &[2], 1).await?;
    for (id, store, allowed) in [(2, store_of(2), 0..=1), (9, OTHER_STORE, 0..=1), (2, OTHER_STORE, 3..=4)] {
        let before = requests(peer);
        for _ in 0..3 {
            rpc::discover(group.node.address, group.hello(id, store)).await?;
            sleep_ms(30).await;
        }
        check(&format!("after 3 requests from n{id} on store {store}"), before, allowed)?;
    }

    // Once all nodes have met, the pause is 20 ms for 2 s.
    respond(&rig, &group, 2, Response::Undecided);
    await_requests(&group, &[2], 1).await?;
    for (skipped_ms, window_ms, allowed) in [(0, 150, 4..=8), (1_500, 150, 4..=9), (200, 900, 4..=6)] {
        let before = requests(peer);
        group.node.skip_ms(skipped_ms);
        sleep_ms(window_ms).await;
        check(&format!("in {window_ms} ms while the nodes only had to agree"), before, allowed)?;
    }
    Ok(())
}
