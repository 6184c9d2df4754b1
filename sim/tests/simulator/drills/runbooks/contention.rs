//! Transactions that conflict, that are slow, or that need a group which is down.

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::internal::*;
use eraft_client::store::{Compare, Op, Transaction};
use eraft_client::{Client, ClientOptions, ErrorCode, Store};
use eraft_env::Env;
use eraft_proto::txn::{Hold, step::Kind};
use futures_util::FutureExt as _;
use futures_util::future::{join, join_all, try_join_all};
use madsim::time::{Instant, timeout};

use super::expect::Succeeds as _;
use super::leases::start;
use super::sandbox::{Sandbox, key};
use super::sharded::{SHARDS, Sharded, owned};
use crate::drills::rig::Network;
use crate::drills::{Checked, between, ms, same, sleep_ms, within};

/// Returns a client with the default timeouts, which are longer than those of other drills.
fn client(cluster: &Sharded<'_>, env: Env) -> Store {
    let options = ClientOptions::new([(NodeId(1), cluster.ctrlers.node(1).machine.address)].into());
    Client::sharded(options, env, None).into()
}

fn distant_client(sandbox: &Sandbox, cluster: &Sharded<'_>) -> Store {
    let network = Network::default();
    network.delay_replies(850);
    client(cluster, Env { link: network.link(), ..sandbox.env() })
}

/// Returns the number of the group without shard 0, and keys of shard 0 and of a shard in that group.
async fn keys(cluster: &Sharded<'_>) -> Checked<(u64, [Vec<Bytes>; 2])> {
    let config = cluster.config().await?;
    let other = if owned(&config, 1).contains(&0) { 2 } else { 1 };
    let keys = |shard| (0..100 * SHARDS).map(key).filter(|key| config.shard_of(key).0 == shard).collect();
    Ok((other, [0, owned(&config, other)[0]].map(keys)))
}

fn put_both(one: &Bytes, other: &Bytes) -> Transaction {
    Transaction::new().then(Op::put(one.clone(), "")).then(Op::put(other.clone(), ""))
}

pub(super) async fn queue(sandbox: &Sandbox) -> Checked {
    let (cluster, store, _) = start(sandbox).await?;
    let (other, [first, second]) = keys(&cluster).await?;
    let entries = async || cluster.groups[&(3 - other)].status(1).await.map(|status| status.commit);
    let before = entries().await?;
    try_join_all(second[..40].iter().map(|own| store.transact(put_both(&first[0], own))))
        .await
        .succeeds("the writers")?;
    within("the log entries of 40 writers at their primary", entries().await? - before, 80..=130)?;

    let guard = async |own: &Bytes| {
        let guarded =
            Transaction::new().when(Compare::exists(first[0].clone())).then(Op::put(own.clone(), ""));
        while store.transact(guarded.clone()).await.is_ok_and(|committed| committed.succeeded) {}
    };
    let delete = sleep_ms(300).then(|()| store.delete(first[0].clone()));
    let both = timeout(ms(1_000), join(join_all(second[..16].iter().map(guard)), delete)).await;
    same("the delete", both.succeeds("a write under overlapping guards")?.1, Ok(true))
}

pub(super) async fn slow_coordinator(sandbox: &Sandbox) -> Checked {
    let (cluster, store, _) = start(sandbox).await?;
    let (distant, (_, [first, second])) = (distant_client(sandbox, &cluster), keys(&cluster).await?);
    let prepares = async || {
        let read = store.step(
            Some(Default::default()),
            Kind::Hold(Hold { id: 1, ends: true }),
            store.deadline(Default::default()),
        );
        read.await.succeeds("the activity").map(|result| result.activity.unwrap_or_default().prepares)
    };
    let others = async {
        while prepares().await? == 0 {}
        let free = async {
            let begun = Instant::now();
            for _ in 0..20 {
                try_join_all(first[1..6].iter().map(|key| store.put(key.clone(), "")))
                    .await
                    .succeeds("the puts")?;
            }
            between("the time of 100 puts beside a blocked one", begun.elapsed(), ms(0), ms(1_500))
        };
        let (blocked, free) = join(store.put(first[0].clone(), ""), free).await;
        blocked.succeeds("the blocked put").and(free)
    };
    let both = timeout(ms(20_000), join(distant.transact(put_both(&first[0], &second[0])), others)).await;
    let (committed, others) = both.succeeds("the wait")?;
    committed.succeeds("the slow transaction").and(others)?;
    same("its attempts", prepares().await?, 1)
}

pub(super) async fn dead_group(sandbox: &Sandbox) -> Checked {
    let (cluster, impatient, _) = start(sandbox).await?;
    let (store, (other, [first, second])) = (client(&cluster, sandbox.env()), keys(&cluster).await?);
    let recorded = put_both(&first[0], &second[0]).idempotency_key("once");
    let result = store.transact(recorded.clone()).await;
    cluster.groups[&other].stop(1).await;
    let doomed = join_all(second[..8].iter().map(|own| store.transact(put_both(&first[0], own))));
    let plain = async {
        for limit_ms in [1_500].into_iter().chain([200; 20]) {
            sleep_ms(200).await;
            timeout(ms(limit_ms), store.put(first[0].clone(), ""))
                .await
                .succeeds("the wait")?
                .succeeds("a put")?;
        }
        same("the retry of an executed transaction", store.transact(recorded).await, result)?;
        cluster.groups[&other].start(1);
        Checked::Ok(())
    };
    let (doomed, plain) = join(doomed, plain).await;
    plain?;
    doomed.into_iter().try_for_each(|it| it.succeeds("a transaction after the outage").map(drop))?;

    // Those that only waited at the primary must not blame its locks.
    impatient.transact(put_both(&first[0], &second[0])).await.succeeds("a transaction")?;
    cluster.groups[&other].stop(1).await;
    let failed = join_all(second[..3].iter().map(|own| impatient.transact(put_both(&first[0], own)))).await;
    let codes = Vec::from_iter(failed.into_iter().map(|it| it.err().map(|error| error.code())));
    same("the errors during an outage", codes, vec![Some(ErrorCode::Unavailable); 3])
}

pub(super) async fn late_reply(sandbox: &Sandbox) -> Checked {
    let (cluster, store, _) = start(sandbox).await?;
    let distant = distant_client(sandbox, &cluster);
    let cursor = store.poll_prefix("a".into(), None, ms(0)).await.succeeds("the start")?.cursor;
    store.put("a", "").await.succeeds("a put")?;
    for events in [0, 1] {
        let polled = distant.poll_prefix("a".into(), Some(cursor.clone()), ms(0)).await.succeeds("a poll")?;
        same("the number of events", polled.events.len(), events)?;
        sleep_ms(3_000).await;
    }
    Ok(())
}
