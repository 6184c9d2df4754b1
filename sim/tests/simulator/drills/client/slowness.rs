//! Drills of slow commits and slow links, and of the failures that a client must tell apart from them.

use std::collections::BTreeSet;
use std::pin::pin;

use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions, ErrorCode, Store};
use eraft_proto::kv::RefusedReason::RefusedDeadline;
use madsim::time::{Instant, sleep, timeout};

use super::replies::{Act, redirect, refuse, serve};
use super::servers::{DOWN, Log, Pings, Seen, Servers};
use super::{ATTEMPT_MS, BACKOFF_MS, Call, DEADLINE_MS, Drill, Failure, SLACK_MS, call, get, ms_since, put};
use crate::drills::{Checked, Choose as _, in_case, ms, same, within};

/// Lets server 0 answer each request after `commit_ms` until `call` ends. As at a node, a copy joins the request in flight.
async fn commit_slowly(servers: &Servers, commit_ms: u64, call: Call) -> (Result<(), Failure>, Log) {
    servers.pings(0, Pings::Leader);
    servers.script(|seen| if seen.server == 0 { Act::Hold } else { redirect(1, String::new()) });
    let mut in_flight: Vec<(Instant, Seen)> = Vec::new();
    let mut log = Log::default();
    let mut result = pin!(call.wait());
    loop {
        if let Ok(result) = timeout(ms(5), &mut result).await {
            return (result, log);
        }
        for seen in servers.take().requests {
            let first = in_flight.iter().find(|(_, first)| first.request.operation == seen.request.operation);
            in_flight.push((first.map_or(seen.at + ms(commit_ms), |(due, _)| *due), seen.clone()));
            log.visits.push(seen.server);
            log.requests.push(seen);
        }
        for (_, seen) in in_flight.extract_if(.., |(due, _)| *due <= Instant::now()) {
            servers.reply(&seen, serve(&seen));
        }
    }
}

/// A new client writes with one session and stays at the leader. It repeats nothing once it knows how slow that is.
pub(super) async fn waits_for_slow_commits(mut drill: Drill) -> Checked {
    let servers = drill.servers(3).await;
    let store = servers.store(3);
    // No commit ends just as a copy is sent.
    let commit_ms = drill.draw.one_of(&[100, 800, 1_200, 2_500, 5_000, 9_000]);
    let (result, log) =
        commit_slowly(&servers, commit_ms, put(&store, "k", 2 * commit_ms + 2 * SLACK_MS)).await;
    in_case(commit_ms, same("the first write", result, Ok(())))?;
    let sessions: BTreeSet<_> = log.opened().iter().map(|id| (id.high, id.low)).collect();
    in_case(commit_ms, same("the sessions", (sessions.len(), log.closed().len()), (1, 0)))?;
    in_case(commit_ms, same("the writes", log.executes().len(), 1))?;
    ensure!(log.visits.iter().all(|server| *server == 0), "the client has left its leader: {:?}", log.visits);
    let (result, log) = commit_slowly(&servers, commit_ms, get(&store, "k", commit_ms + SLACK_MS)).await;
    in_case(commit_ms, same("a read", (result, log.visits), (Ok(()), vec![0])))
}

/// The timeout of a gateway is nobody's choice, so it yields to slow commits. That of any other client does not.
pub(super) async fn extends_timeouts_of_servers(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let options = || ClientOptions { deadline_ms: 3_000, ..servers.options(1) };
    let gateway = || Store::from(Client::forwarding(options(), servers.env.clone(), false, None));
    let unavailable = Err(Failure::Temporary(ErrorCode::Unavailable));

    let store = gateway();
    let _opening = call(&store, true);
    sleep(ms(SLACK_MS)).await;
    same("a write at a gateway", commit_slowly(&servers, 5_000, call(&store, true)).await.0, Ok(()))?;
    let cases = [
        (servers.client_with(options()).into(), Pings::Leader, 3_000),
        (gateway(), Pings::Follower, 3_000),
        (gateway(), Pings::Leader, 63_000),
    ];
    for (store, pings, timeout_ms) in cases {
        servers.pings(0, pings);
        let start = Instant::now();
        same("a read without a reply", call(&store, false).wait().await, unavailable)?;
        in_case(pings, within("its duration", ms_since(start), timeout_ms..=timeout_ms + SLACK_MS))?;
    }
    Ok(())
}

/// After a slow period, a client leaves a leader that is killed, falls silent or is stuck as soon as it would without that period.
pub(super) async fn fails_over_after_slow_commits(mut drill: Drill) -> Checked {
    for failure in [None, Some(Pings::Silent), Some(Pings::Follower), Some(Pings::Leader)] {
        let servers = drill.servers(2).await;
        let store = servers.store(2);
        same("a slow write", commit_slowly(&servers, 4_500, call(&store, true)).await.0, Ok(()))?;
        servers.assign([(0, Act::Hold)]);
        let write = call(&store, true);
        sleep(ms(drill.draw.between(10, 8_000))).await;
        match failure {
            Some(pings) => servers.pings(0, pings),
            None => servers.accept(0..1, DOWN),
        }
        // Only a stuck leader needs a successor to give it away.
        if failure == Some(Pings::Leader) {
            servers.pings(1, Pings::Leader);
        }
        let start = Instant::now();
        in_case(failure, same("the write", write.wait().await, Ok(())))?;
        let most_ms = if failure.is_some() { ATTEMPT_MS + BACKOFF_MS.0 } else { 0 };
        in_case(failure, within("the time of the failover", ms_since(start), 0..=most_ms + SLACK_MS))?;
    }
    Ok(())
}

/// A lost request is sent again, and a request that a node could not start in time gets more of it.
pub(super) async fn repeats_at_a_live_leader(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let store = servers.store(1);
    servers.pings(0, Pings::Leader);
    servers.queue(vec![Act::Hold]);
    same("a read that was lost", get(&store, "k", ATTEMPT_MS + SLACK_MS).wait().await, Ok(()))?;
    servers.script(|seen| match seen.request.deadline_ms {
        ..3_000 => refuse(RefusedDeadline, "the controllers did not answer"),
        _ => serve(seen),
    });
    same("a request that needs three seconds to start", get(&store, "k", DEADLINE_MS).wait().await, Ok(()))
}

/// A write succeeds with round trips below and above the attempt timeout, whether the link is slow from the start or not.
pub(super) async fn waits_for_slow_links(mut drill: Drill) -> Checked {
    let size = drill.draw.one_of(&[1, 3]);
    let servers = drill.servers(size).await;
    servers.script(|seen| if seen.server == 0 { serve(seen) } else { redirect(1, String::new()) });
    servers.pings(0, Pings::Leader);
    servers.delay(0);
    let round_trip_ms = drill.draw.between(100, 5_000);
    let store =
        Store::from(servers.client_with(ClientOptions { deadline_ms: 100_000, ..servers.options(size) }));
    let is_connected = drill.draw.chance(0.5);
    if is_connected {
        same("a read over a fast link", call(&store, false).wait().await, Ok(()))?;
    }
    servers.delay(round_trip_ms);
    let case = (size, round_trip_ms, is_connected);
    in_case(case, same("the first write", put(&store, "k", 20 * round_trip_ms).wait().await, Ok(())))?;
    servers.take();
    in_case(case, same("the next write", put(&store, "k", round_trip_ms + SLACK_MS).wait().await, Ok(())))?;
    in_case(case, same("its attempts", servers.take().visits, vec![0]))
}
