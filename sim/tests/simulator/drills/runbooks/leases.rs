//! Locks and leases during outages, under contention and in idle groups.

use std::pin::pin;

use eraft_base::types::ShardId;
use eraft_client::Store;
use eraft_client::internal::*;
use eraft_client::store::{Op, Transaction};
use eraft_proto::txn::{Track, step::Kind};
use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use madsim::time::{Instant, timeout};

use super::expect::Succeeds as _;
use super::group::Group;
use super::sandbox::{Sandbox, key};
use super::sharded::{Sharded, owned};
use crate::drills::{Checked, between, ms, same, sleep_ms, within};

/// Starts the groups 1 and 2. Returns a client, and eight keys of each group.
pub(super) async fn start(sandbox: &Sandbox) -> Checked<(Sharded<'_>, Store, [Vec<bytes::Bytes>; 2])> {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[1, 2]).await?;
    let config = cluster.config().await?;
    let keys = [1, 2].map(|gid| {
        (0..).map(key).filter(|key| owned(&config, gid).contains(&config.shard_of(key).0)).take(8).collect()
    });
    let store = cluster.connection.client(None).into();
    Ok((cluster, store, keys))
}

pub(super) async fn locks(sandbox: &Sandbox) -> Checked {
    let (cluster, store, [healthy, down]) = start(sandbox).await?;
    drop(store.lock(down[0].clone(), "holder", ms(3_000)).await.succeeds("a lock")?);
    let outage = async {
        sleep_ms(1_000).await;
        cluster.groups[&2].stop(1).await;
        for key in healthy {
            let lock = store.try_lock(key, "", ms(3_000)).await.succeeds("a lock in the healthy group")?;
            lock.ok_or("a free lock was not taken")?.unlock().await.succeeds("its release")?;
        }
        sleep_ms(30_000).await;
        cluster.groups[&2].start(1);
        Checked::Ok(())
    };
    let (outage, standby) =
        join(outage, timeout(ms(60_000), store.lock(down[0].clone(), "standby", ms(3_000)))).await;
    outage?;
    standby.succeeds("the wait")?.succeeds("the standby's lock").map(drop)
}

pub(super) async fn expiry(sandbox: &Sandbox) -> Checked {
    let (cluster, store, [healthy, down]) = start(sandbox).await?;
    for shard in store.shards().await.succeeds("the shards")? {
        limit_entries(&store, shard).await?;
    }
    let register = async |key: &bytes::Bytes| {
        let lease = store.grant(ms(5_000)).await?;
        store.transact(Transaction::new().then(Op::put_with_lease(key.clone(), "", lease))).await
    };
    for _ in 0..8 {
        join_all(down.iter().map(register))
            .await
            .into_iter()
            .try_for_each(|it| it.succeeds("a leased put").map(drop))?;
    }
    cluster.groups[&2].stop(1).await;
    sleep_ms(6_000).await;
    let put = Op::put_with_ttl(healthy[0].clone(), "", ms(1_000));
    store.transact(Transaction::new().then(put)).await.succeeds("a put")?;
    sleep_ms(1_300).await;
    same("the expired key", store.get(healthy[0].clone()).await.succeeds("a get")?, None)
}

pub(super) async fn large_lease(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let store = Store::from(group.start_all().await?.client(None));
    limit_entries(&store, None).await?;
    let lease = store.grant(ms(60_000)).await.succeeds("a grant")?;
    let puts = (0..60).map(|number| Op::put_with_lease(key(number), "", lease));
    store.transact(puts.fold(Transaction::new(), Transaction::then)).await.succeeds("the puts")?;
    let begun = Instant::now();
    for _ in 0..60 {
        limit_entries(&store, None).await?;
    }
    let (steps, begun) = (begun.elapsed(), Instant::now());
    store.revoke(lease).await.succeeds("the revocation")?;
    between("the simulated time of the revocation", begun.elapsed(), ms(0), steps * 3 / 2)
}

pub(super) async fn order(sandbox: &Sandbox) -> Checked {
    const WAITERS: u64 = 20;
    const IMPATIENT: u64 = 3;
    let group = Group::kv(sandbox, 3, 0);
    let store = Store::from(group.start_all().await?.client(None));
    let holder = store.lock("job", "", ms(600_000)).await.succeeds("the first lock")?;
    let wait = async |number: u64| {
        sleep_ms(200 * number).await;
        let patience = ms(if number == IMPATIENT { 500 } else { 30_000 });
        let lock = timeout(patience, store.lock("job", "", ms(600_000))).await.ok()?.ok()?;
        let token = lock.token();
        lock.unlock().await.ok().map(|()| token)
    };
    let release = async {
        sleep_ms(200 * WAITERS + 500).await;
        group.stop(group.elected().await?).await;
        let leader = group.elected().await?;
        let before = group.status(leader).await?.commit;
        holder.unlock().await.succeeds("its release").map(|()| (leader, before))
    };
    let (tokens, released) = join(join_all((0..WAITERS).map(wait)), release).await;
    let (tokens, (leader, before)) = (Vec::from_iter(tokens.into_iter().flatten()), released?);
    same(
        "the number of turns, and whether they were in order",
        (tokens.len() as u64, tokens.is_sorted()),
        (WAITERS - 1, true),
    )?;
    within("the log entries", group.status(leader).await?.commit - before, WAITERS..=2 * WAITERS)
}

pub(super) async fn suspension(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let store = Store::from(group.start_all().await?.client(None));
    let lock = store.lock("job", "", ms(60_000)).await.succeeds("a lock")?;
    store.clock().suspend(ms(30_000));
    same("whether a short suspension ends the lock", timeout(ms(500), lock.lost()).await.is_ok(), false)?;
    store.clock().suspend(ms(55_000));
    timeout(ms(150), lock.lost()).await.succeeds("the notice of the loss").map(drop)
}

/// Another process may have executed the transaction, and the cluster may have forgotten its idempotency key.
pub(super) async fn suspended_transaction(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let connection = group.start_all().await?;
    for (name, suspension_ms, is_sent) in [("short", 10_000, true), ("long", 660_000, false)] {
        let store = Store::from(connection.client(None));
        let mut commit =
            pin!(store.transact(Transaction::new().then(Op::append(name, "x")).idempotency_key(name)));
        same(
            "whether the transaction ends without a round trip",
            commit.as_mut().now_or_never().is_some(),
            false,
        )?;
        store.clock().suspend(ms(suspension_ms));
        same("whether the transaction succeeds", commit.await.is_ok(), is_sent)?;
        same("whether it has an effect", store.get(name).await.succeeds("a read")?.is_some(), is_sent)?;
    }
    Ok(())
}

pub(super) async fn idle(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let store = Store::from(group.start_all().await?.client(None));
    let track = Kind::Track(Track { events_max: 8, ..Track::default() });
    store.step(None, track, store.deadline(Default::default())).await.succeeds("a lower limit")?;
    let poll = async |prefix: &'static str, after| {
        store.poll_prefix(prefix.into(), after, ms(100)).await.succeeds("a poll")
    };
    let quiet = poll("quiet", None).await?.cursor;
    poll("busy", None).await?;
    store
        .transact(Transaction::new().then(Op::put_with_ttl("quiet", "", ms(86_400_000))))
        .await
        .succeeds("a put")?;
    join_all((0..9).map(|_| store.put("busy", ""))).await;
    let before = group.status(1).await?.commit;
    sleep_ms(62_000).await;
    let status = group.status(1).await?;
    within("the log entries", status.commit - before, 1..=3)?;
    same("the stored events", status.txn.unwrap_or_default().events, 1)?;
    same("the events of the quiet watch", poll("quiet", Some(quiet)).await?.events.len(), 1)?;
    let left = store.get_item("quiet").await.succeeds("a get")?.and_then(|item| item.ttl).unwrap_or_default();
    between("the time to live", left, ms(86_337_000), ms(86_338_100))
}

/// Lets each entry of `shard` delete only one key or lease, so that a few of them stand for thousands.
async fn limit_entries(store: &Store, shard: Option<ShardId>) -> Checked {
    let track = Kind::Track(Track { expired_max: 1, ..Track::default() });
    store.step(shard, track, store.deadline(Default::default())).await.succeeds("a lower limit").map(drop)
}
