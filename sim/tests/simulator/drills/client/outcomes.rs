//! Drills of the outcome and the error code that follow from a sequence of replies.

use eraft_client::{ClientOptions, ErrorCode, Store};
use eraft_env::frames::MESSAGE_BYTES_MAX;
use eraft_proto::kv::RefusedReason::{
    RefusedAboveWindow, RefusedElsewhere, RefusedForbidden, RefusedFull, RefusedMalformed, RefusedNotArrived,
    RefusedNotServed, RefusedNotUpgraded, RefusedSessionsFull, RefusedTooLarge, RefusedUnspecified,
};
use madsim::time::{Instant, sleep};
use tonic::Code;

use super::Failure::{Permanent, Temporary, Unknown};
use super::replies::{
    Act, FORBIDDEN, MIGRATING, MOVED, SESSIONS_FULL, WRONG_CLUSTER, WRONG_SERVICE, WRONG_SHARD, ambiguous,
    overloaded, refuse, serve,
};
use super::servers::{Accept, DOWN};
use super::{ATTEMPT_MS, BACKOFF_MS, Drill, Returned as _, SLACK_MS, call, get, ms_since, put, settle};
use crate::drills::{Checked, Choose as _, in_case, ms, same, within};

/// A final refusal ends an operation. The outcome of a write is unknown if an earlier attempt may have been executed.
pub(super) async fn reports_refusals(mut drill: Drill) -> Checked {
    let quota = "the group takes only deletes: its keys and values have reached the --quota of 1";
    let upgrade = "this request needs a later version on some members";
    let sequence = "number 9 is 4 or more above 1, the lowest one that is not acknowledged";
    let refusals = [
        (RefusedFull, quota, Temporary(ErrorCode::QuotaExceeded)),
        (RefusedSessionsFull, SESSIONS_FULL, Temporary(ErrorCode::TooManySessions)),
        (RefusedNotUpgraded, upgrade, Temporary(ErrorCode::UpgradeRequired)),
        (RefusedTooLarge, "the key has 9 bytes; at most 8 are allowed", Permanent(ErrorCode::KeyTooLarge)),
        (RefusedAboveWindow, sequence, Permanent(ErrorCode::InvalidSequence)),
        (RefusedForbidden, FORBIDDEN, Permanent(ErrorCode::PermissionDenied)),
        (RefusedElsewhere, MOVED, Permanent(ErrorCode::ShardMoved)),
        (RefusedNotArrived, MIGRATING, Permanent(ErrorCode::ShardMigrating)),
        (RefusedMalformed, WRONG_SHARD, Permanent(ErrorCode::WrongShard)),
        (RefusedMalformed, "a part is missing", Permanent(ErrorCode::Rejected)),
        (RefusedUnspecified, "an error of a later version", Permanent(ErrorCode::Rejected)),
    ];
    let servers = drill.servers(2).await;
    let store = servers.store(2);
    same("the first write", call(&store, true).wait().await, Ok(()))?;
    let mut cases: Vec<_> = ambiguous().into_iter().map(|act| (Some(act), true)).collect();
    cases.extend([(Some(overloaded()), false), (None, false)]);
    let first = drill.draw.count(0..=cases.len() - 1);
    for (number, (reason, detail, failure)) in refusals.into_iter().enumerate() {
        let (earlier, is_ambiguous) = cases[(first + number) % cases.len()].clone();
        for (earlier, is_write) in [(None, true), (earlier.clone(), true), (earlier, false)] {
            let expected = if is_write && is_ambiguous && earlier.is_some() { Unknown } else { failure };
            let acts: Vec<_> = earlier.into_iter().chain([refuse(reason, detail)]).collect();
            servers.queue(acts.clone());
            servers.take();
            in_case(
                (&acts, is_write),
                same("the result", call(&store, is_write).wait().await, Err(expected)),
            )?;
            let log = servers.take();
            in_case((&acts, is_write), same("the attempts", log.visits.len(), acts.len()))?;
            let executes = log.executes();
            same("the retry of a write", executes.last(), executes.first())?;
        }
    }
    servers.queue(vec![refuse(RefusedSessionsFull, SESSIONS_FULL), refuse(RefusedMalformed, WRONG_SHARD)]);
    let error = servers.store(1).put("k", "v").await.err().map(|error| error.message().to_owned());
    ensure!(
        error.as_ref().is_some_and(|it| it.contains("`close`")),
        "a full session table gave no advice: {error:?}"
    );
    let error = servers.store(1).get("k").await.err().map(|error| error.message().to_owned());
    let reworded = format!("{}: the key does not belong to the requested shard", servers.socket(0));
    same("a reworded error", error, Some(reworded))?;

    // The memory of this value is never touched.
    let result = servers.store(1).put("k", vec![0_u8; MESSAGE_BYTES_MAX]).await.result();
    same("a request above the message limit", result, Err(Permanent(ErrorCode::RequestTooLarge)))
}

/// An operation ends at its deadline, with the most informative error.
pub(super) async fn reports_timeouts(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let store = servers.store(1);
    let unavailable = Err(Temporary(ErrorCode::Unavailable));
    same("the first write", call(&store, true).wait().await, Ok(()))?;

    servers.script(|_| Act::Hold);
    servers.take();
    let (slow, timeout_ms) = (call(&store, true), drill.draw.between(500, 2_500));
    sleep(ms(ATTEMPT_MS - SLACK_MS)).await;
    let [seen] = servers.take_exactly("a slow write")?;
    servers.reply(&seen, serve(&seen));
    same("a slow write", slow.soon("a slow write").await?, Ok(()))?;

    let start = Instant::now();
    same("a write without a reply", put(&store, "k", timeout_ms).wait().await, Err(Unknown))?;
    within("the time until the deadline", ms_since(start), timeout_ms..=timeout_ms + 5)?;
    same("a read without a reply", get(&store, "k", timeout_ms).wait().await, unavailable)?;
    same("a write without a session", put(&servers.store(1), "k", timeout_ms).wait().await, unavailable)?;
    let client = servers.client_with(ClientOptions { deadline_ms: 500, ..servers.options(1) });
    let (error, address) = (client.get("k".into()).await.into_result(), servers.socket(0).to_string());
    let error = error.err().unwrap_or_default();
    let is_complete = error.contains(&address) && error.contains("no answer within");
    ensure!(is_complete, "the error lacks the node or the cause: {error}");

    // An attempt that the deadline cuts short says less than the one before it, unlike one that times out.
    for (timeout_ms, code) in
        [(ATTEMPT_MS - 100, ErrorCode::Overloaded), (2 * ATTEMPT_MS, ErrorCode::Unavailable)]
    {
        servers.queue(vec![overloaded(), Act::Hold, Act::Hold]);
        in_case(
            timeout_ms,
            same("the result", get(&store, "k", timeout_ms).wait().await, Err(Temporary(code))),
        )?;
    }
    servers.accept(0..1, DOWN);
    settle().await;
    same("a write that was never sent", put(&store, "k", SLACK_MS).wait().await, unavailable)?;

    servers.accept(0..1, Accept::Never);
    let (start, read) = (Instant::now(), call(&store, false));
    settle().await;
    servers.accept(0..1, Accept::Yes);
    servers.script(serve);
    same("a read after a hanging connection attempt", read.wait().await, Ok(()))?;
    within("its latency", ms_since(start), 0..=ATTEMPT_MS + BACKOFF_MS.1 + SLACK_MS)
}

/// A request that a node will never accept is tried once at each member, and then fails permanently.
pub(super) async fn stops_when_rejected_everywhere(mut drill: Drill) -> Checked {
    let size = drill.draw.count(1..=3);
    let servers = drill.servers(size).await;
    let untrusted =
        Accept::Reject(drill.draw.one_of(&[Code::Unauthenticated, Code::PermissionDenied]), FORBIDDEN);
    let cases = [
        (refuse(RefusedNotServed, WRONG_SERVICE), Accept::Yes, ErrorCode::WrongService),
        (Act::Break(Code::FailedPrecondition, WRONG_CLUSTER), Accept::Yes, ErrorCode::WrongCluster),
        (Act::Hold, untrusted, ErrorCode::PermissionDenied),
    ];
    for (act, accept, code) in cases {
        servers.accept(0..size, Accept::Yes);
        servers.script(serve);
        let store: Store = servers.store(size);
        same("the first write", call(&store, true).wait().await, Ok(()))?;
        servers.accept(0..size, accept);
        servers.script(move |_| act.clone());
        settle().await;
        servers.take();
        in_case(code, same("the result", store.delete_if("k", "v").await.result(), Err(Permanent(code))))?;
        in_case(code, same("the visits", servers.take().visits, (0..size).collect()))?;
    }
    Ok(())
}
