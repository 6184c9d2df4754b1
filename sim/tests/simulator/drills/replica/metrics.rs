//! The durations and outcomes that the node reports to its observers.

use std::time::Duration;

use eraft_env::buggify::Point;
use eraft_env::spans::SpanKind;
use eraft_env::trace::TraceId;
use eraft_node::observe::Measured;
use eraft_proto::api::key_value_client::KeyValueClient;
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self, RefusedReason};
use eraft_proto::{api, raft as pb};
use eraft_raft::Body;
use madsim::time::sleep;

use super::bench::{Bench, Client, N1, N2, Node, Outcome, Spans, get, put};
use crate::drills::rig::settle;
use crate::drills::{Checked, between, in_case, ms, near, same};

const PROBE_INTERVAL: Duration = ms(1_000);
/// A node remembers this many unanswered probes, and ignores an echo that was held for longer than `HELD_MAX`.
const PROBES_KEPT: usize = 16;
const HELD_MAX: Duration = ms(2_000);

/// Returns the durations of `what` that the node has reported since the last call for anything.
fn take_durations(node: &Node, what: Measured) -> Vec<Duration> {
    let durations = std::mem::take(&mut node.events().durations);
    durations.into_iter().filter(|(measured, _)| *measured == what).map(|(_, time)| time).collect()
}

/// The node probes each peer once a second, echoes the peer's probes, and subtracts the time that an echo was held.
pub(super) async fn round_trips(bench: &mut Bench) -> Checked {
    bench.options.replica.heartbeat_ms = 350;
    let node = bench.start_leader().await?;
    let mut probes: Vec<(Duration, u64)> = Vec::new();
    for _ in 0..3 * PROBES_KEPT + 2 {
        node.next_heartbeat().await?;
        probes.extend(
            node.peers.take_received(N2).iter().filter_map(|batch| Some((batch.at, batch.timing?.probe))),
        );
    }
    same("the number of probes", probes.len(), PROBES_KEPT + 1)?;
    for pair in probes.windows(2) {
        between(
            "the time between two probes",
            pair[1].0 - pair[0].0,
            PROBE_INTERVAL,
            PROBE_INTERVAL + node.heartbeat,
        )?;
    }
    let held = ms(bench.draw.between(10, 500));
    let too_long = HELD_MAX + Duration::from_micros(1);
    for (probe, held, is_sample) in [
        (0, held, false),
        (1, held, true),
        (1, held, false),
        (3, HELD_MAX, true),
        (2, held, false),
        (4, too_long, false),
    ] {
        let (sent, echo) = probes[probe];
        let expected = node.now() - sent - held;
        node.peers.report(N2, Some(pb::Timing { echo, held_us: held.as_micros() as u64, probe: 0 }));
        settle().await;
        let samples = take_durations(&node, Measured::PeerRoundTrip { peer: N2 });
        in_case(probe, same("the number of samples", samples.len(), usize::from(is_sample)))?;
        samples.into_iter().try_for_each(|sample| near("a round trip", sample, expected))?;
    }

    let (probe, sent) = (bench.draw.bits() | 1, node.now());
    node.peers.report(N2, Some(pb::Timing { probe, ..Default::default() }));
    settle().await;
    node.peers.report(N2, Some(pb::Timing { echo: 1, ..Default::default() }));
    sleep(2 * node.heartbeat).await;
    let batches = node.peers.take_received(N2);
    let echoes: Vec<_> = batches
        .iter()
        .filter_map(|batch| Some((batch.at, batch.timing.filter(|timing| timing.echo != 0)?)))
        .collect();
    same("the echoes", echoes.iter().map(|(_, timing)| timing.echo).collect(), vec![probe])?;
    near("the time that an echo was held", Duration::from_micros(echoes[0].1.held_us), echoes[0].0 - sent)
}

/// Checks the oldest slow request: its total time, and its time in the stages queue, replicate, sync and apply.
fn check_slow(node: &Node, operation: &str, total: Duration, stages: [Option<Duration>; 4]) -> Checked {
    let mut events = node.events();
    same("whether a request is reported as slow", events.slow.is_empty(), false)?;
    let slow = events.slow.remove(0);
    same("its operation and code", (slow.operation, slow.code), (operation, "ok"))?;
    near("its total time", slow.total, total)?;
    let spent = [slow.spent.queue, slow.spent.replicate, slow.spent.sync, slow.spent.apply];
    for ((name, spent), expected) in
        ["queue", "replicate", "sync", "apply"].into_iter().zip(spent).zip(stages)
    {
        same(&format!("whether it reached the stage {name}"), spent.is_some(), expected.is_some())?;
        near(
            &format!("its time in the stage {name}"),
            spent.unwrap_or_default(),
            expected.unwrap_or_default(),
        )?;
    }
    Ok(())
}

/// A slow request is reported with the time of each stage, to the observers whose threshold it reaches.
pub(super) async fn latency(bench: &mut Bench) -> Checked {
    bench.options.replica.heartbeat_ms = 5_000;
    let (node, zero) = (bench.start_leader().await?, Some(ms(0)));
    let (client, flush_delay) = (node.client(), ms(bench.options.replica.apply_flush_ms));
    let (short, long) = (ms(bench.draw.between(10, 20)), ms(bench.draw.between(30, 40)));
    same(
        "a fast request",
        (client.call(get(false)).await, node.events().slow.len()),
        (Some(Outcome::Done), 0),
    )?;
    sleep(2 * flush_delay).await;
    node.peers.script_both(|script| script.set_silent(true));
    for (replicate, sync) in [(short, long), (long, short)] {
        node.disk.faults().latency = sync;
        node.events().durations.clear();
        let (execute, trace) = (node.execute(put("a", 1)), TraceId::from_bytes(&[7; 16]));
        let command = format!("{:016x}{:016x}.{}", 7, 9, execute.sequence);
        client.send_request(client.request(Operation::Execute(execute)), trace.map(Into::into));
        sleep(replicate).await;
        node.peers.acknowledge(node.last());
        sleep(2 * long + flush_delay).await;
        let ids = node
            .events()
            .slow
            .first()
            .map(|slow| (slow.command.map(|id| id.to_string()), slow.trace.map(|id| id.to_string())));
        same("the IDs of a slow request", ids, Some((Some(command), Some("07".repeat(16)))))?;
        check_slow(&node, "put", long, [zero, Some(replicate), Some(sync), zero])?;
        let mut durations = node.events().durations.clone();
        durations.retain(|(what, _)| !matches!(what, Measured::PeerRoundTrip { .. }));
        let expected = [
            (Measured::LogSync, sync),
            (Measured::Request { operation: "put", code: "ok" }, long),
            (Measured::Flush, sync),
        ];
        same(
            "the measured actions",
            durations.iter().map(|(what, _)| *what).collect::<Vec<_>>(),
            expected.map(|(what, _)| what).into(),
        )?;
        durations
            .into_iter()
            .zip(expected)
            .try_for_each(|((what, time), (_, expected))| near(&format!("{what:?}"), time, expected))?;
    }

    // Each of two overlapping writes has its own times.
    node.disk.faults().latency = ms(0);
    for _ in 0..2 {
        client.send(Operation::Execute(node.execute(put("a", 1))));
        sleep(short).await;
    }
    node.peers.acknowledge(node.last() - 1);
    sleep(long).await;
    node.peers.acknowledge(node.last());
    settle().await;
    for total in [2 * short, short + long] {
        check_slow(&node, "put", total, [zero, Some(total), zero, zero])?;
    }

    node.peers.take_bodies(N2);
    client.send(get(false));
    sleep(short).await;
    for body in node.peers.take_bodies(N2) {
        if let Body::Heartbeat { round, .. } = body {
            node.peers.send(N2, Body::HeartbeatReply { round, lacks_state: false });
        }
    }
    settle().await;
    check_slow(&node, "get", short, [zero, Some(short), None, zero])?;
    let second = node.second.events();
    same(
        "whether the second observer has durations and slow requests",
        (!second.durations.is_empty(), second.slow.len()),
        (true, 0),
    )
}

/// Checks the outcome of the request `id`, and its names in the metrics and in its span.
async fn check_code(
    node: &Node,
    client: &Client,
    spans: &Spans,
    id: u64,
    operation: &str,
    expected: Outcome,
) -> Checked {
    use RefusedReason::*;
    settle().await;
    same("the outcome", client.outcome(id), Some(expected))?;
    let (code, is_error) = match expected {
        Outcome::Done => ("ok".to_owned(), false),
        Outcome::Unknown => ("unknown".to_owned(), true),
        Outcome::Refused(reason) => (
            reason.as_str_name().trim_start_matches("REFUSED_").to_lowercase(),
            matches!(reason, RefusedOverloaded | RefusedFull | RefusedDeadline | RefusedUnhealthy),
        ),
    };
    let durations = std::mem::take(&mut node.events().durations);
    let names = |(what, _)| {
        if let Measured::Request { operation, code } = what { Some((operation, code)) } else { None }
    };
    same(
        "the names in the metrics",
        durations.into_iter().filter_map(names).collect(),
        vec![(operation, &code[..])],
    )?;
    let span = spans.take().into_iter().find(|span| span.kind == SpanKind::Replica);
    let expected = (operation != "none").then_some((operation, Some(&code[..]), is_error));
    same(
        "the name, code and error flag of the span",
        span.map(|span| (span.name, span.code, span.is_error)),
        expected,
    )
}

/// Every outcome has its name in metrics and spans. Only failures of the cluster count as errors.
pub(super) async fn codes(bench: &mut Bench) -> Checked {
    use RefusedReason::*;
    let (node, spans) = (bench.start_leader().await?, Spans::collect(bench));
    spans.set_sampling(true);
    let (client, refused) = (node.client(), Outcome::Refused);
    let write = |execute| client.request(Operation::Execute(execute));
    let (early, valid) = (node.execute(put("a", 1)), node.execute(put("a", 1)));
    let (sequence, session) = (valid.sequence + 1_000_000, Some(kv::ClientId { high: 1, low: 1 }));
    let requests = [
        (write(valid.clone()), "put", Outcome::Done),
        (write(early), "put", refused(RefusedStaleSequence)),
        (write(kv::Execute { sequence, ..valid.clone() }), "put", refused(RefusedAboveWindow)),
        (write(kv::Execute { client: session, ..valid }), "put", refused(RefusedSessionExpired)),
        (write(node.execute(put(&"k".repeat(5_000), 1))), "put", refused(RefusedTooLarge)),
        (client.request(Operation::Read(Default::default())), "read", refused(RefusedNotServed)),
        (kv::Request { deadline_ms: 0, ..client.request(get(false)) }, "get", refused(RefusedDeadline)),
        (kv::Request { operation: None, ..client.request(get(false)) }, "none", refused(RefusedMalformed)),
    ];
    for (request, operation, outcome) in requests {
        in_case(
            outcome,
            check_code(&node, &client, &spans, client.send_request(request, None), operation, outcome).await,
        )?;
    }

    let check = async |id, operation, outcome| {
        in_case(outcome, check_code(&node, &client, &spans, id, operation, outcome).await)
    };
    bench.rig.force(Point::FullInbox, true);
    check(client.send(get(false)), "get", refused(RefusedOverloaded)).await?;
    bench.rig.force(Point::FullInbox, false);
    node.peers.script_both(|script| script.ignores_entries = true);
    let pending = client.send(Operation::Execute(node.execute(put("a", 1))));
    node.peers.script_both(|script| script.condition.no_room = "1 byte free".to_owned());
    sleep(3 * node.heartbeat).await;
    check(client.send(Operation::Execute(node.execute(put("a", 1)))), "put", refused(RefusedFull)).await?;
    node.follow().await?;
    check(pending, "put", Outcome::Unknown).await?;
    check(client.send(get(false)), "get", refused(RefusedNotLeader)).await?;
    node.stop();
    settle().await;
    check(client.send(get(false)), "get", refused(RefusedUnhealthy)).await
}

/// Both observers count the requests and the waiting watches of the typed gRPC API, and a request has a server span.
pub(super) async fn gateway(bench: &mut Bench) -> Checked {
    let (node, spans) = (bench.start_leader().await?, Spans::collect(bench));
    spans.set_sampling(true);
    let channel = tonic::transport::Endpoint::new(format!("http://{}", bench.address(N1)));
    let channel = channel.map_err(|error| error.to_string())?.connect().await;
    let mut client = KeyValueClient::new(channel.map_err(|error| error.to_string())?);
    let found = client.get(api::GetRequest { key: "1".into(), stale: false }).await;
    same("whether a get finds its key", found.map(|found| found.into_inner().found).ok(), Some(true))?;
    settle().await;
    let spans = spans.take();
    let of_kind = |kind| spans.iter().find(|span| span.kind == kind && span.name == "get");
    let server = of_kind(SpanKind::Gateway).map(|span| (span.parent, span.code, span.is_error));
    same("the parent, code and error flag of the server span", server, Some((None, Some("ok"), false)))?;
    let parent = of_kind(SpanKind::Gateway).map(|span| span.context.span);
    same(
        "the parent of the replica's span",
        of_kind(SpanKind::Replica).and_then(|span| span.parent),
        parent,
    )?;

    let watch = client.watch(api::WatchRequest { key: "1".into() }).await;
    sleep(ms(30)).await;
    let watches = || [node.events().watches, node.second.events().watches];
    same("the waiting watches", watches(), [1, 1])?;
    drop(watch);
    sleep(ms(10)).await;
    same("the watches after the client has left", watches(), [0, 0])?;
    let requests = [node.events().gateway_requests.clone(), node.second.events().gateway_requests.clone()];
    same("the counted requests", requests.map(|requests| requests.first().copied()), [Some(("get", "ok")); 2])
}
