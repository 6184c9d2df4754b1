//! Drills of watches. The drills answer each long poll themselves.

use std::collections::BTreeSet;

use bytes::Bytes;
use eraft_client::internal::*;
use eraft_client::{ErrorCode, Store, Watch};
use eraft_proto::kv::RefusedReason::{RefusedForbidden, RefusedFull};
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb, done};
use futures_util::StreamExt;
use madsim::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::replies::{Act, FORBIDDEN, done, found, refuse, serve};
use super::servers::{Seen, Servers};
use super::shards::Cluster;
use super::{ATTEMPT_MS, Drill, Failure, Pending, Returned as _, SLACK_MS, after, settle};
use crate::drills::{Checked, Choose as _, ms, same, within};

/// The duration of a long poll.
const POLL_MS: u64 = 5_000;

type Value = Result<Option<Bytes>, Failure>;

fn value(text: &'static str) -> Value {
    Ok(Some(text.into()))
}

/// Lets all keys have the value `text`.
fn store_value(servers: &Servers, text: &'static str) {
    servers.script(move |seen| if seen.is_get() { done(found(Some(text.into()))) } else { Act::Hold });
}

fn cursor(position: u64) -> Option<pb::Cursor> {
    Some(pb::Cursor { log: 1, position })
}

/// The reply to a poll. It is a reset if `keys` is `None`.
fn changes(position: u64, keys: Option<&[&str]>) -> Act {
    let hashes = keys.unwrap_or_default().iter().map(|key| xxh3_64(key.as_bytes())).collect();
    done(done::Result::Changes(pb::ChangesResult {
        next: cursor(position),
        reset: keys.is_none(),
        keys: hashes,
    }))
}

/// Takes the requests, which must be `reads` reads and one poll after `cursor`. Returns the poll.
fn take_poll(servers: &Servers, what: &str, reads: usize, after: Option<pb::Cursor>) -> Checked<Seen> {
    let (gets, mut polls): (Vec<_>, Vec<_>) = servers.take().requests.into_iter().partition(Seen::is_get);
    same(&format!("the reads {what}"), gets.len(), reads)?;
    let expected = Some(Operation::Changes(pb::Changes { after, wait_ms: POLL_MS }));
    let sent: Vec<_> = polls.iter().map(|poll| poll.request.operation.clone()).collect();
    same(&format!("the polls {what}"), sent, vec![expected])?;
    within("the timeout of a poll", polls[0].request.deadline_ms, POLL_MS + 1..=POLL_MS + ATTEMPT_MS)?;
    Ok(polls.remove(0))
}

/// Returns the value that each watch delivers without delay, if any.
async fn next_values(watches: &mut [Watch]) -> Vec<Option<Value>> {
    let mut values = Vec::new();
    for watch in watches {
        values.push(timeout(ms(SLACK_MS), watch.next()).await.ok().flatten().map(|value| value.result()));
    }
    settle().await;
    values
}

/// Watches share one poll, and read a key once when it may have changed. They deliver only new values.
pub(super) async fn delivers_changes(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let store = servers.store(1);
    let mut watches = vec![store.watch("a"), store.watch("a"), store.watch("b")];
    store_value(&servers, "0");
    same("the first values", next_values(&mut watches).await, vec![Some(value("0")); 3])?;
    let mut poll = take_poll(&servers, "at the start", 3, None)?;
    sleep(ms(POLL_MS - ATTEMPT_MS)).await;
    // The changed keys, the value from then on, the number of reads, and the watches that deliver the value.
    let steps: [(Option<&[&str]>, _, _, _); 7] = [
        (None, "0", 2, [false; 3]),
        (Some(&[]), "1", 0, [false; 3]),
        (Some(&["c", "d", "e"]), "1", 0, [false; 3]),
        (Some(&["a"]), "1", 1, [true, true, false]),
        (Some(&["b"]), "2", 1, [false, false, true]),
        (Some(&["a", "b"]), "2", 2, [true, true, false]),
        (None, "3", 2, [true; 3]),
    ];
    let mut position = 0;
    for (keys, text, reads, delivers) in steps {
        position += 1;
        store_value(&servers, text);
        servers.reply(&poll, changes(position, keys));
        let what = format!("after the changes {keys:?}");
        same(
            &format!("the values {what}"),
            next_values(&mut watches).await,
            delivers.map(|it| it.then(|| value(text))).to_vec(),
        )?;
        poll = take_poll(&servers, &what, reads, cursor(position))?;
    }
    drop(watches.drain(1..));
    store_value(&servers, "4");
    servers.reply(&poll, changes(9, Some(&["a", "b"])));
    let last = timeout(ms(SLACK_MS), StreamExt::next(&mut watches[0])).await.ok().flatten();
    same("the value of the last watch", last.map(|it| it.result()), Some(value("4")))?;
    settle().await;
    let poll = take_poll(&servers, "with one watch", 1, cursor(9))?;
    watches.clear();
    servers.reply(&poll, changes(10, Some(&[])));
    settle().await;
    servers.take_exactly::<0>("without watches")?;

    same("a later watch", next_values(&mut [store.watch("a")]).await, vec![Some(value("4"))])?;
    take_poll(&servers, "of a later watch", 1, None)?;
    drop(store);
    settle().await;
    same("the open streams of a dropped store", servers.open_streams(), 0)
}

/// A watch outlasts temporary errors once it has a value, and ends after any other error.
pub(super) async fn survives_failed_polls(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let (store, temporary) = (servers.store(1), refuse(RefusedFull, "not now"));
    let mut watches = [store.watch("a")];
    store_value(&servers, "0");
    same("the first value", next_values(&mut watches).await, vec![Some(value("0"))])?;
    servers.reply(&take_poll(&servers, "at the start", 1, None)?, changes(1, Some(&[])));
    settle().await;
    servers.reply(&take_poll(&servers, "after the first poll", 0, cursor(1))?, temporary.clone());
    settle().await;
    let poll = take_poll(&servers, "after a failed poll", 0, cursor(1))?;

    let failing = temporary.clone();
    servers.script(move |seen| if seen.is_get() { failing.clone() } else { Act::Hold });
    servers.reply(&poll, changes(2, Some(&["a"])));
    ensure!(timeout(ms(550), watches[0].next()).await.is_err(), "a failed read has ended a watch");
    let (reads, polls): (Vec<_>, Vec<_>) = servers.take().requests.into_iter().partition(Seen::is_get);
    within("the reads within 550 ms", reads.len(), 3..=10)?;
    let mut late = [store.watch("a")];
    let failure = Err(Failure::Temporary(ErrorCode::Unavailable));
    same("a watch whose first read fails", next_values(&mut late).await, vec![Some(failure)])?;
    store_value(&servers, "1");
    settle().await;
    same("the value after failed reads", next_values(&mut watches).await, vec![Some(value("1"))])?;

    let endings = [
        (refuse(RefusedForbidden, FORBIDDEN), ErrorCode::PermissionDenied),
        (done(found(None)), ErrorCode::Rejected),
    ];
    let (act, code) = drill.draw.one_of(&endings);
    servers.reply(polls.first().ok_or("the polls have stopped")?, act);
    settle().await;
    servers.take();
    // This watch starts a new feed while the old watch still exists.
    let mut new = [store.watch("a")];
    same("a watch after the error", next_values(&mut new).await, vec![Some(value("1"))])?;
    same("the error of a watch", next_values(&mut watches).await, vec![Some(Err(Failure::Permanent(code)))])?;
    ensure!(watches[0].next().await.is_none(), "a watch continued after its error");
    store_value(&servers, "2");
    servers.reply(&take_poll(&servers, "after the error", 1, None)?, changes(3, None));
    same("the next value of the new watch", next_values(&mut new).await, vec![Some(value("2"))])
}

/// A watcher does not use a shared read that may be older than its own last read.
pub(super) async fn never_goes_back(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let store = servers.store(1);
    let (mut first, mut second) = (store.watcher("a".into()), store.watcher("a".into()));
    store_value(&servers, "0");
    same("the first value", first.read(after(SLACK_MS)).await.result(), value("0"))?;
    settle().await;
    let poll = take_poll(&servers, "at the start", 1, None)?;
    servers.script(|_| Act::Hold);
    let slow =
        Pending::start(Box::pin(async move { (second.read(after(ATTEMPT_MS)).await.result(), second) }));
    settle().await;
    let [held] = servers.take_exactly("a slow read")?;
    store_value(&servers, "1");
    servers.reply(&poll, changes(1, None));
    first.changed().await;
    same("the shared read", first.read(after(SLACK_MS)).await.result(), value("1"))?;
    store_value(&servers, "2");
    servers.reply(&held, done(found(Some("2".into()))));
    let (slow, mut second) = slow.wait().await;
    same("the slow read", slow, value("2"))?;
    same("the read after the slow one", second.read(after(SLACK_MS)).await.result(), value("2"))?;
    store_value(&servers, "3");
    same("a read without a notification", first.read(after(SLACK_MS)).await.result(), value("3"))
}

/// At most 64 watchers of a shard read at a time, and the polls of several shards share a stream of their own.
pub(super) async fn limits_reads(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    servers.script(|_| Act::Hold);
    let read = |store: &Store, number: u64, timeout_ms| {
        let mut watcher = store.watcher(number.to_string().into());
        Pending::start(Box::pin(async move { watcher.read(after(timeout_ms)).await.result().map(drop) }))
    };
    let store = servers.store(1);
    let _reads: Vec<_> = (0..64).map(|number| read(&store, number, ATTEMPT_MS)).collect();
    settle().await;
    let queued = read(&store, 64, SLACK_MS / 2).soon("a queued read").await?;
    same("a queued read", queued, Err(Failure::Temporary(ErrorCode::Unavailable)))?;
    take_poll(&servers, "of many watchers", 64, None)?;

    let cluster = Cluster::start(&drill, 1, 3).await;
    cluster.publish_with(serve);
    let store = cluster.client().into();
    for number in 0..12 {
        same("the read of a watcher", read(&store, number, ATTEMPT_MS).wait().await, Ok(()))?;
    }
    settle().await;
    let (gets, polls): (Vec<_>, Vec<_>) =
        cluster.servers.take().requests.into_iter().skip(1).partition(Seen::is_get);
    let shards = |requests: &[Seen]| requests.iter().map(|seen| seen.request.shard).collect::<BTreeSet<_>>();
    same("the polled shards", (polls.len(), shards(&polls)), (shards(&gets).len(), shards(&gets)))?;
    same("the streams to the controllers, for reads and for polls", cluster.servers.hellos().len(), 3)
}
