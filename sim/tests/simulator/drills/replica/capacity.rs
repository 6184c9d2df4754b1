//! The quota, low disk space, and what a status says about the members.

use eraft_base::types::{NodeId, StoreId};
use eraft_proto::admin::Status;
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{ClientId, Delete, OpenSession, RefusedReason, mutation};
use eraft_raft::MemberRecord;
use madsim::time::sleep;

use super::bench::{Bench, N1, N2, N3, Node, Outcome, USER_KEYS, get, put};
use crate::drills::rig::settle;
use crate::drills::{Checked, in_case, mentions, ms, same};

const LOW: &str = "1 byte free";

/// Why a group accepts only deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Full {
    Quota,
    Disks,
}

/// Checks the status, and which requests the leader accepts.
async fn check_full(node: &Node, expected: Option<Full>) -> Checked {
    let status = node.status().await?;
    same("whether the status reports a full group", !status.full.is_empty(), expected.is_some())?;
    mentions("the reason", &status.full, "quota", expected == Some(Full::Quota))?;
    mentions("the notice", &status.notice, "only deletes", expected.is_some())?;
    let is_disk = node.handle.full().map(|full| full.is_disk);
    same("whether disks are the reason", is_disk, expected.map(|full| full == Full::Disks))?;
    if expected.is_some() {
        let (client, delete) = (node.client(), mutation::Operation::Delete(Delete { key: "none".into() }));
        let refused = Some(Outcome::Refused(RefusedReason::RefusedFull));
        same("a put", client.call(Operation::Execute(node.execute(put("a", 1)))).await, refused)?;
        same("a delete", client.call(Operation::Execute(node.execute(delete))).await, Some(Outcome::Done))?;
        same("a get", client.call(get(false)).await, Some(Outcome::Done))?;
    }
    Ok(())
}

/// Gives the keys and values exactly `bytes` bytes between two heartbeats, and waits until the leader has looked at it.
async fn resize(node: &Node, bytes: u64) -> Checked {
    node.next_heartbeat().await?;
    node.handle.propose(node.command(put("a", 0)), node.deadline()).await;
    let missing = bytes.saturating_sub(node.status().await?.user_bytes);
    node.handle.propose(node.command(put("a", missing as usize)), node.deadline()).await;
    same("the size of the state", node.status().await?.user_bytes, bytes)?;
    node.next_heartbeat().await
}

/// Sets which of the three nodes are low on disk space, and waits until the leader has noticed.
async fn set_low(node: &Node, is_low: [bool; 3]) -> Checked {
    node.handle.set_no_room(is_low[0].then(|| LOW.to_owned()));
    for (peer, is_low) in [(N2, is_low[1]), (N3, is_low[2])] {
        node.peers.script(peer, |script| {
            script.condition.no_room = if is_low { LOW.into() } else { String::new() }
        });
    }
    node.next_heartbeat().await?;
    node.next_heartbeat().await
}

/// A group is full from its quota on, until a twentieth of the quota is free again.
pub(super) async fn quota(bench: &mut Bench) -> Checked {
    let quota = bench.draw.between(1_000, 3_000);
    bench.options.replica.quota_bytes = quota;
    let (node, floor) = (bench.start_leader().await?, quota - quota / 20);
    same("the quota in the status", node.status().await?.quota_bytes, quota)?;
    for (bytes, is_full) in
        [(quota - 1, false), (quota, true), (floor, true), (floor - 1, false), (quota - 1, false)]
    {
        resize(&node, bytes).await?;
        in_case((bytes, quota), check_full(&node, is_full.then_some(Full::Quota)).await)?;
    }
    resize(&node, quota - 30).await?;
    set_low(&node, [false, true, true]).await?;
    in_case("low disks", check_full(&node, Some(Full::Disks)).await)?;
    set_low(&node, [false; 3]).await?;
    in_case("below the quota after low disks", check_full(&node, None).await)?;

    resize(&node, quota + 100).await?;
    set_low(&node, [true, false, false]).await?;
    mentions("the notice at the quota", &node.status().await?.notice, "free up space", true)?;
    node.follow().await?;
    in_case("a former leader", check_full(&node, None).await)?;
    node.commit(vec![node.command(put("a", 0))]).await;
    let last = node.last();
    node.peers.script_both(|script| script.last = last);
    node.lead().await?;
    in_case("a new leader with a smaller state", check_full(&node, None).await)
}

/// A group is full while the reachable voters with enough disk space are not a majority.
pub(super) async fn low_space(bench: &mut Bench) -> Checked {
    let timeout_ms = bench.draw.between(100, 130);
    bench.set_election_ms(timeout_ms);
    let node = bench.start_leader().await?;
    let mut cases: Vec<[bool; 3]> = (0..8).map(|bits| [1, 2, 4].map(|bit| bits & bit != 0)).collect();
    bench.draw.shuffle(&mut cases);
    for is_low in cases {
        in_case(is_low, check_low(&node, is_low).await)?;
    }

    // A member counts as reachable for two election timeouts after its last message, or after the election.
    let reachable_for = ms(2 * timeout_ms);
    for is_new_leader in [false, true] {
        let node = bench.start().await?;
        node.peers.script(N2, |script| script.condition.no_room = LOW.to_owned());
        node.peers.script(N3, |script| script.set_silent(is_new_leader));
        node.lead().await?;
        if !is_new_leader {
            sleep(reachable_for).await;
            node.next_heartbeat().await?;
            node.peers.script(N3, |script| script.set_silent(true));
        }
        sleep(reachable_for - ms(20)).await;
        let answers = |status: Status| status.members.iter().map(|member| member.answers).collect();
        same("which members answer", answers(node.status().await?), vec![true, true, !is_new_leader])?;
        in_case(("a member that may be reachable", is_new_leader), check_full(&node, None).await)?;
        sleep(node.heartbeat + ms(25)).await;
        same("which members answer later", answers(node.status().await?), vec![true, true, false])?;
        in_case(("an unreachable member", is_new_leader), check_full(&node, Some(Full::Disks)).await)?;
        set_low(&node, [false; 3]).await?;
        in_case("an unreachable member and enough space", check_full(&node, None).await)?;
    }
    Ok(())
}

async fn check_low(node: &Node, is_low: [bool; 3]) -> Checked {
    set_low(node, is_low).await?;
    let is_full = is_low.iter().filter(|is_low| **is_low).count() > 1;
    check_full(node, is_full.then_some(Full::Disks)).await?;
    let status = node.status().await?;
    for (id, is_low) in [N1, N2, N3].into_iter().zip(is_low) {
        mentions("the reason", &status.full, &format!("{id} has {LOW}"), is_full && is_low)?;
    }
    let own = if is_low[0] { LOW } else { "" };
    same(
        "the node's own disk space",
        (&status.no_room[..], &node.peers.condition_at(N2).no_room[..]),
        (own, own),
    )?;
    mentions("the notice", &status.notice, "free up space", is_low[0] && !is_full)?;
    same("whether there is a notice", !status.notice.is_empty(), is_low[0] || is_full)
}

/// The status gives each member its role, and counts only the keys of users.
pub(super) async fn member_roles(bench: &mut Bench) -> Checked {
    let node = bench.start_leader().await?;
    for is_closed in [[true, false, true], [false, true, false]] {
        node.handle.set_closed(is_closed[0]);
        node.peers.script(N2, |script| script.condition.closed = is_closed[1]);
        node.peers.script(N3, |script| script.condition.closed = is_closed[2]);
        node.next_heartbeat().await?;
        let members = node.status().await?.members;
        let found: Vec<_> =
            members.iter().map(|member| (&member.role[..], member.matched, member.closed)).collect();
        same("the members", found, is_closed.map(|is_closed| ("voter", node.last(), is_closed)).into())?;
        same(
            "whether the node tells its peers that it is closed",
            node.peers.condition_at(N3).closed,
            is_closed[0],
        )?;
    }
    let open = OpenSession { client: Some(ClientId { high: 1, low: 1 }) };
    same("opening a session", node.client().call(Operation::OpenSession(open)).await, Some(Outcome::Done))?;
    node.propose(node.command(put("new", 1)));
    settle().await;
    same("the number of keys", node.status().await?.keys, USER_KEYS + 1)?;

    let (status, last) = (node.status().await?, node.last());
    let names = (status.node_id, &status.cluster_id[..], status.store, &status.version[..], status.run != 0);
    same(
        "the node, cluster, store, version and process",
        names,
        (N1.0, "bench", 101, env!("CARGO_PKG_VERSION"), true),
    )?;
    same(
        "the role, term and leader",
        (&status.role[..], status.term, status.leader),
        ("leader", node.peers.term().0, N1.0),
    )?;
    same(
        "the commit index, applied index and last index",
        [status.commit, status.applied, status.log_last],
        [last; 3],
    )?;
    sleep(ms(bench.options.replica.apply_flush_ms + 2)).await;
    same("the flushed index", node.status().await?.durable_applied, last)?;

    bench.set_voters(5);
    let (membership, [learner, awaited]) = (&mut bench.directory.membership, [4, 5].map(NodeId));
    (membership.voters, membership.outgoing) = ([N1, N2].into(), [N1, N3].into());
    membership.learners = [learner, awaited].into();
    membership.records.entry(awaited).and_modify(|MemberRecord { store, .. }| *store = StoreId(0));
    let status = bench.start_follower().await?.status().await?;
    let found: Vec<_> = status.members.iter().map(|member| (&member.role[..], member.matched)).collect();
    let expected =
        vec![("voter", status.log_last), ("joining", 0), ("leaving", 0), ("learner", 0), ("awaited", 0)];
    same("the members during a change", found, expected)?;
    same("the address of n2", status.members[1].address.clone(), bench.address(N2).to_string())
}
