//! Drills of the choice of a node within one group, and of the backoff.

use std::collections::BTreeSet;

use eraft_client::{ClientOptions, ErrorCode, Store};
use eraft_proto::FORMAT_VERSION;
use eraft_proto::kv::RefusedReason::{
    RefusedDeadline, RefusedNotLeader, RefusedNotServed, RefusedOverloaded, RefusedUnhealthy,
};
use eraft_proto::kv::{self as pb, ClientHello};
use madsim::time::Instant;

use super::replies::{
    Act, NOT_LEADER, WRONG_SERVICE, ambiguous, not_leader, overloaded, redirect, refusal, refuse, serve,
};
use super::servers::{Accept, DOWN, Servers};
use super::{ATTEMPT_MS, BACKOFF_MS, Drill, Failure, Returned as _, SLACK_MS, call, get, ms_since, settle};
use crate::drills::{Checked, Choose as _, in_case, same, within};

/// Reads a key, and returns the servers that the client has visited.
async fn visits(servers: &Servers, store: &Store) -> Checked<Vec<usize>> {
    servers.take();
    same("the result of a read", call(store, false).wait().await, Ok(()))?;
    Ok(servers.take().visits)
}

/// The first leader hint is followed immediately, and the leader is remembered.
pub(super) async fn follows_redirects(mut drill: Drill) -> Checked {
    let listed = drill.draw.count(3..=5);
    let (servers, unlisted) = (drill.servers(listed + 1).await, listed);
    let (address, leader) = (|server| servers.socket(server).to_string(), drill.draw.count(2..=listed - 1));
    let hints = [
        (leader, leader + 1, address(leader)),
        (listed - 1, listed, String::new()),
        // The list is not in the order of the IDs.
        (leader, 1, address(leader)),
        (unlisted, 1, address(unlisted)),
        // The nodes know the leader by an address that the client must not use.
        (leader, leader + 1, address(unlisted)),
        (unlisted, unlisted + 1, address(unlisted)),
    ];
    for (leader, id, leader_address) in hints {
        let reason =
            drill.draw.one_of(&[RefusedNotLeader, RefusedOverloaded, RefusedDeadline, RefusedUnhealthy]);
        let hint = match drill.draw.chance(0.3) {
            true => Act::Unknown(pb::Unknown { leader: id as u64, leader_address, ..Default::default() }),
            false => Act::Refuse(pb::Refused { leader: id as u64, leader_address, ..refusal(reason, "") }),
        };
        servers.assign([(0, hint.clone())]);
        let options = ClientOptions { cluster_id: "drill".to_owned(), number: 9, ..servers.options(listed) };
        let (store, start) = (servers.client_with(options).into(), Instant::now());
        in_case(&hint, same("the visits", visits(&servers, &store).await?, vec![0, leader]))?;
        in_case(&hint, within("the latency of a redirect", ms_since(start), 0..=SLACK_MS))?;
        let streams = servers.hellos().len();
        in_case(&hint, same("the visits of the next read", visits(&servers, &store).await?, vec![leader]))?;
        same("the streams after the next read", servers.hellos().len(), streams)?;
    }
    let (format_version, cluster_id) = (FORMAT_VERSION, "drill".to_owned());
    let hello = ClientHello { format_version, cluster_id, party: 9, ..ClientHello::default() };
    same("the hello", servers.hellos().pop(), Some(hello))?;

    let store = servers.store(listed);
    servers.queue(vec![overloaded()]);
    same("a stale read", store.get_stale("k").await.result(), Ok(Some("k".into())))?;
    same(
        "the visits after another member has served a stale read",
        visits(&servers, &store).await?,
        vec![0],
    )?;

    servers.script(|_| redirect(9, String::new()));
    let client = servers.client_with(ClientOptions { deadline_ms: 1_500, ..servers.options(listed) });
    let outcome = client.get("k".into()).await;
    same("a hint without an address", outcome.code(), Some(ErrorCode::NotLeader))?;
    let error = outcome.into_result().err().unwrap_or_default();
    ensure!(error.contains("n9"), "the error does not name the unknown leader n9: {error}");
    Ok(())
}

/// Without hints, each member is asked once, whatever is wrong with the others.
pub(super) async fn tries_members_in_turn(mut drill: Drill) -> Checked {
    let size = drill.draw.count(2..=5);
    let servers = drill.servers(size).await;
    let (store, mut leader) = (servers.store(size), 0);
    for _ in 0..4 {
        let mut expected: Vec<_> =
            (0..drill.draw.count(1..=size - 1)).map(|step| (leader + step) % size).collect();
        servers.accept(0..size, Accept::Yes);
        let mut acts = Vec::new();
        for server in expected.iter().copied() {
            let refusals = [
                not_leader(),
                refuse(RefusedUnhealthy, ""),
                refuse(RefusedNotServed, WRONG_SERVICE),
                redirect(server as u64 + 1, servers.socket(server).to_string()),
                redirect(server as u64 + 1, String::new()),
            ];
            acts.push((server, drill.draw.one_of(&[&refusals[..], &ambiguous()].concat())));
            servers.accept(
                server..server + 1,
                drill.draw.one_of(&[Accept::Yes, Accept::Yes, DOWN, Accept::Never]),
            );
        }
        servers.assign(acts.clone());
        settle().await;
        let (start, most_ms) =
            (Instant::now(), expected.len() as u64 * (ATTEMPT_MS + BACKOFF_MS.1) + SLACK_MS);
        leader = (leader + expected.len()) % size;
        expected.push(leader);
        in_case(&acts, same("the visits", visits(&servers, &store).await?, expected))?;
        in_case(&acts, within("the latency", ms_since(start), 0..=most_ms))?;
        settle().await;
    }
    for (act, accept) in [(Act::Hold, Accept::Yes), (Act::Hold, DOWN)] {
        servers.accept(0..size, Accept::Yes);
        servers.accept(0..1, accept);
        servers.assign([(0, act)]);
        let store = servers.store(size);
        let _ = get(&store, "k", SLACK_MS).wait().await;
        in_case(accept, same("the visits after a failed read", visits(&servers, &store).await?, vec![1]))?;
    }
    Ok(())
}

/// The backoff grows up to its maximum, also in a cycle of hints, and the operation ends at its deadline.
pub(super) async fn backs_off(mut drill: Drill) -> Checked {
    let servers = drill.servers(2).await;
    let cycle = [(0, redirect(2, String::new())), (1, redirect(1, String::new()))];
    let busy = [(0, overloaded()), (1, overloaded())];
    let cases = [
        (busy.clone(), 0, ErrorCode::Overloaded),
        (busy, 8, ErrorCode::Overloaded),
        (cycle, 8, ErrorCode::NotLeader),
    ];
    for (acts, least_ms, code) in cases {
        servers.assign(acts);
        let (deadline_ms, most_ms) = (drill.draw.between(4_000, 6_000), drill.draw.between(200, 400));
        let options = ClientOptions { deadline_ms, backoff_ms: (least_ms, most_ms), ..servers.options(2) };
        let (store, start) = (servers.client_with(options).into(), Instant::now());
        same("the result", call(&store, false).wait().await, Err(Failure::Temporary(code)))?;
        within("the time until the deadline", ms_since(start), deadline_ms..=deadline_ms + 5)?;
        settle().await;
        let requests = servers.take().requests;
        in_case(code, within("the attempts", requests.len() as u64, deadline_ms / (most_ms + 5)..=120))?;
        for (number, pair) in requests.windows(2).enumerate() {
            let longest_ms = if number < 2 { 2 * least_ms } else { most_ms };
            within("a pause", (pair[1].at - pair[0].at).as_millis() as u64, 0..=longest_ms + SLACK_MS)?;
        }
        for seen in requests {
            let left_ms = deadline_ms.saturating_sub((seen.at - start).as_millis() as u64);
            let due_ms = left_ms.min(ATTEMPT_MS);
            let allowed = due_ms.saturating_sub(2).max(1)..=(left_ms + SLACK_MS).min(ATTEMPT_MS);
            within("the timeout in a request", seen.request.deadline_ms, allowed)?;
        }
    }
    Ok(())
}

/// The members that other nodes have named are used when the client's list has failed, and not before.
pub(super) async fn finds_replaced_members(mut drill: Drill) -> Checked {
    for accept in [DOWN, Accept::Never, Accept::Yes] {
        let (listed, others) = (drill.draw.count(1..=3), drill.draw.count(1..=3));
        let case = (listed, others, accept);
        in_case(case, replace_members(&mut drill, listed, others, accept).await)?;
    }
    Ok(())
}

async fn replace_members(drill: &mut Drill, listed: usize, others: usize, accept: Accept) -> Checked {
    let (servers, all) = (drill.servers(listed + others).await, listed + others);
    let follower =
        pb::Refused { members: servers.addresses(listed..all), ..refusal(RefusedNotLeader, NOT_LEADER) };
    let removed = Act::Refuse(pb::Refused { not_member: true, ..follower.clone() });
    let (store, follower) = (servers.store(listed), Act::Refuse(follower));
    // Together, these elections last longer than the list may be without a leader.
    for election in 0..7 {
        let silence = vec![Act::Hold; if election == 1 { listed + 1 } else { 0 }];
        servers.queue([silence, vec![follower.clone(); 3 * listed]].concat());
        let visits = visits(&servers, &store).await?;
        ensure!(visits.iter().all(|server| *server < listed), "an election led to the visits {visits:?}");
    }
    if accept == Accept::Yes {
        // While nobody leads, the client alternates between its list and the other members.
        let acts =
            (0..all).map(|server| (server, if server < listed { removed.clone() } else { not_leader() }));
        servers.assign(acts);
        servers.accept(listed..all, DOWN);
        same("a read without a leader", get(&store, "k", 8_000).wait().await.is_ok(), false)?;
        settle().await;
        let visits = servers.take().visits;
        let is_fair = visits.chunks_exact(all).all(|round| BTreeSet::from_iter(round).len() == all);
        ensure!(is_fair && visits.len() >= 2 * all, "the members were not tried in turn: {visits:?}");
        servers.accept(listed..all, Accept::Yes);
    }
    let leader = drill.draw.count(listed..=all - 1);
    servers.assign((0..all).filter(|server| *server != leader).map(|server| (server, follower.clone())));
    servers.accept(0..listed, accept);
    settle().await;
    let needed = visits(&servers, &store).await?.len();
    if accept != Accept::Yes {
        within("the visits after the listed nodes have failed", needed, listed + 1..=all)?;
    }
    same("the visits of the next read", visits(&servers, &store).await?, vec![leader])
}

/// A hint to a failed node outside the list does not keep the client from the rest of its list.
pub(super) async fn leaves_failed_leader(mut drill: Drill) -> Checked {
    let (servers, old) = (drill.servers(5).await, 4);
    let hint = redirect(9, servers.socket(old).to_string());
    for (act, accept) in [(Act::Hold, Accept::Yes), (not_leader(), Accept::Yes), (Act::Hold, DOWN)] {
        let second = drill.draw.one_of(&[hint.clone(), not_leader()]);
        servers.assign([(0, hint.clone()), (1, hint.clone()), (2, second), (old, act.clone())]);
        servers.accept(old..old + 1, accept);
        let mut listed = visits(&servers, &servers.store(4)).await?;
        listed.retain(|server| *server != old);
        in_case((&act, accept), same("the visits of listed nodes", listed, vec![0, 1, 2, 3]))?;
    }
    servers.accept(old..old + 1, Accept::Yes);
    servers.assign([(0, hint), (old, Act::Hold)]);
    let store = servers.store(4);
    let _ = get(&store, "k", SLACK_MS).wait().await;
    same("the visits after a read that timed out", visits(&servers, &store).await?, vec![1])?;

    // There are more dead leaders than a group can have members, so the client has to forget them.
    let (store, leader, mut dead) = (servers.store(1), servers.socket(old), 0..20);
    servers.script(move |seen| match seen.server {
        0 => redirect(
            9,
            dead.next().map_or(leader.to_string(), |port| format!("{}:{}", leader.ip(), 60_000 + port)),
        ),
        _ => serve(seen),
    });
    same("the last visit", visits(&servers, &store).await?.pop(), Some(old))
}
