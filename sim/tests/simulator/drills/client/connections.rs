//! Drills of the streams between a client and one node.

use std::sync::Arc;

use eraft_client::{Client, ClientOptions, ErrorCode, Store};
use eraft_env::frames::FRAME_PAYLOAD_BYTES_MAX;
use madsim::time::{Instant, sleep};
use tonic::Code;

use super::replies::{Act, WRONG_CLUSTER, serve};
use super::servers::{Seen, Servers};
use super::{
    ATTEMPT_MS, BACKOFF_MS, Call, DEADLINE_MS, Drill, Failure, Pending, Returned as _, SLACK_MS, call, get,
    ms_since, settle, settle_after, transfer_ms,
};
use crate::drills::{Checked, Choose as _, in_case, ms, same, within};

/// While other requests are waiting, a stream is replaced after this much silence.
const SILENCE_MS: u64 = 5_000;

/// More requests than fit into the queues of a connection.
const MANY: usize = 350;

fn start_reads(store: &Store, count: usize, timeout_ms: u64) -> Vec<Call> {
    (0..count).map(|number| get(store, number.to_string(), timeout_ms)).collect()
}

/// Returns a store whose operations make a single attempt.
fn patient_store(servers: &Servers) -> Store {
    servers.client_with(ClientOptions { attempt_ms: DEADLINE_MS, ..servers.options(1) }).into()
}

/// Concurrent requests share a stream, their replies may come in any order, and the stream ends with the client.
pub(super) async fn matches_replies_to_requests(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let (store, count) = (servers.store(1), drill.draw.count(2..=20));
    servers.script(|_| Act::Hold);
    let cancelled = get(&store, "cancelled", DEADLINE_MS);
    settle().await;
    drop(cancelled);
    let reads = start_reads(&store, count, DEADLINE_MS);
    settle_after(count).await;
    let mut requests = servers.take().requests;
    drill.draw.shuffle(&mut requests);
    requests.iter().for_each(|seen| servers.reply(seen, serve(seen)));
    for read in reads {
        same("a concurrent read", read.soon("a concurrent read").await?, Ok(()))?;
    }
    servers.script(serve);
    let large = vec![b'.'; FRAME_PAYLOAD_BYTES_MAX + 1];
    same("a request and a reply of two frames", get(&store, large, SLACK_MS).wait().await, Ok(()))?;
    same("the streams", servers.hellos().len(), 1)?;
    drop(store);
    settle().await;
    same("the open streams of a dropped client", servers.open_streams(), 0)
}

/// A stream is replaced if a request has timed out and nothing has arrived since that request was sent.
pub(super) async fn replaces_silent_streams(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let few = drill.draw.count(1..=3);
    // The other requests that wait, whether one of them gets a reply, the silence, and whether the stream is replaced.
    let cases = [
        (0, false, 500, true),
        (1, true, 500, false),
        (few + 1, true, SILENCE_MS + 500, false),
        (few, false, SILENCE_MS - 500, false),
        (drill.draw.one_of(&[few, few, 260]), false, SILENCE_MS + 500, true),
    ];
    for case @ (waiting, is_heard, silence_ms, is_replaced) in cases {
        servers.script(|_| Act::Hold);
        let store = patient_store(&servers);
        let _others = start_reads(&store, waiting, DEADLINE_MS);
        settle_after(waiting).await;
        let _timing_out = get(&store, "lost", 300);
        settle().await;
        let earlier = servers.take().requests;
        let first: &Seen = earlier.first().ok_or("no request has arrived")?;
        if is_heard {
            servers.reply(first, serve(first));
        }
        sleep(ms(silence_ms)).await;
        servers.script(serve);
        in_case(case, same("the next read", get(&store, "next", SLACK_MS).wait().await, Ok(())))?;
        let next = servers.take().requests.first().map(|seen| seen.stream);
        in_case(case, same("whether the stream was replaced", next != Some(first.stream), is_replaced))?;
    }
    // A caller that gives up before its timeout is no sign of a failure.
    let store = patient_store(&servers);
    servers.queue(vec![Act::Hold]);
    let cancelled = call(&store, false);
    sleep(ms(SILENCE_MS + 500)).await;
    drop(cancelled);
    same("a read after a cancelled one", call(&store, false).wait().await, Ok(()))?;
    let [first, second] = servers.take_exactly("two reads")?;
    same("the stream after a cancelled read", second.stream, first.stream)
}

/// While a node does not read, requests wait or time out. None is lost, repeated, or sent without bound.
pub(super) async fn survives_backpressure(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let store = patient_store(&servers);
    same("the first read", call(&store, false).wait().await, Ok(()))?;
    servers.take();
    servers.stall(true);
    let is_patient = drill.draw.chance(0.5);
    let (start, reads) =
        (Instant::now(), start_reads(&store, MANY, if is_patient { DEADLINE_MS } else { 300 }));
    if is_patient {
        sleep(ms(500)).await;
        servers.stall(false);
    }
    for read in reads {
        let expected = if is_patient { Ok(()) } else { Err(Failure::Temporary(ErrorCode::Unavailable)) };
        same("a read", read.wait().await, expected)?;
    }
    within(
        "the time of the reads",
        ms_since(start),
        300..=if is_patient { 500 + transfer_ms(MANY) } else { 305 },
    )?;
    servers.stall(false);
    settle_after(MANY).await;
    // Only the frames that were already queued for the stream may arrive after their callers have given up.
    within("the requests", servers.take().requests.len(), if is_patient { MANY..=MANY } else { 1..=70 })?;

    let store = servers.store(1);
    same("the first read", call(&store, false).wait().await, Ok(()))?;
    servers.stall(true);
    let reads = start_reads(&store, 70, DEADLINE_MS);
    sleep(ms(ATTEMPT_MS + SLACK_MS)).await;
    servers.stall(false);
    let start = Instant::now();
    for read in reads {
        same("a read after a long stall", read.wait().await, Ok(()))?;
    }
    within("the time after a long stall", ms_since(start), 0..=BACKOFF_MS.1 + transfer_ms(70))
}

/// If sending fails, a single request waits for the node's reason, and several are retried on a new stream.
pub(super) async fn notices_closed_streams(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let store = servers.store(1);
    same("the first read", call(&store, false).wait().await, Ok(()))?;
    let [first] = servers.take_exactly("the first read")?;
    servers.close_sending();
    settle().await;
    let read = call(&store, false);
    settle().await;
    servers.reply(&first, Act::Break(Code::FailedPrecondition, WRONG_CLUSTER));
    same("a rejected read", read.wait().await, Err(Failure::Permanent(ErrorCode::WrongCluster)))?;

    // With 70 waiting requests, the stream closes while frames are queued for it.
    for (waiting, further) in [(1, 1), (70, 0)] {
        servers.script(serve);
        same("the first read", call(&store, false).wait().await, Ok(()))?;
        servers.stall(true);
        let mut reads = start_reads(&store, waiting, DEADLINE_MS);
        settle().await;
        let start = Instant::now();
        servers.close_sending();
        servers.stall(false);
        settle().await;
        reads.extend(start_reads(&store, further, DEADLINE_MS));
        for read in reads {
            in_case(waiting, same("a read", read.wait().await, Ok(())))?;
        }
        in_case(
            waiting,
            within("the latency", ms_since(start), 0..=BACKOFF_MS.0 + SLACK_MS + transfer_ms(waiting)),
        )?;
    }
    Ok(())
}

/// A client reconnects after the runtime that held its connections has shut down.
pub(super) async fn outlives_its_runtime(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let runtime = drill.lab.machine([10, 0, 250, 2]);
    let (options, env) = (servers.options(1), servers.env.clone());
    let client = runtime.spawn(async move { Arc::new(Client::new(options, env, None)) }).await;
    let client = client.map_err(|error| error.to_string())?;
    servers.queue(vec![Act::Hold]);
    let read = Pending::start(Box::pin(async move { client.get("k".into()).await.result() }));
    settle().await;
    madsim::runtime::Handle::current().kill(runtime.id());
    let start = Instant::now();
    same("a read during the shutdown", read.wait().await, Ok(Some("k".into())))?;
    within("its latency", ms_since(start), 0..=BACKOFF_MS.0 + SLACK_MS)
}
