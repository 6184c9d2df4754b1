//! Tests of transactions, leases, locks and prefix watches through `Store`.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_client::internal::*;
use eraft_client::store::{Compare, Events, Op, PrefixWatch, Transaction};
use eraft_client::{Bytes, Error, ErrorCode, Store};
use eraft_machine::kv::KvMachine;
use eraft_proto::txn::{Hold, step::Kind};
use futures_util::TryStreamExt as _;
use futures_util::future::{join_all, try_join_all};

use super::cluster::CTRLERS;
use super::common::{PATIENCE, status_at};
use super::store::{patient, sharded, unsharded};

async fn next(watch: &mut PrefixWatch) -> Events {
    tokio::time::timeout(PATIENCE, watch.next()).await.expect("events").expect("no end").expect("no error")
}

/// Increments two counters atomically, by their versions.
async fn increment(store: &Store, keys: [String; 2]) -> Result<(), Error> {
    loop {
        let mut transaction = Transaction::new();
        for key in &keys {
            let (version, count) =
                store.get_item(key).await?.map_or((0, 0), |item| (item.version, item.value[0]));
            transaction = transaction.when(Compare::version(key, version)).then(Op::put(key, [count + 1]));
        }
        if store.transact(transaction).await?.succeeded {
            return Ok(());
        }
    }
}

async fn exercise_transactions(store: &Store) -> Result<(), Error> {
    let key = |number: u8| format!("counter/{}", number % 6);
    let mut watch = store.watch_prefix("counter/", None);
    let start = next(&mut watch).await.cursor;
    try_join_all((0..12).map(|number| increment(store, [key(number), key(number + 1)]))).await?;

    let read_all = (0..6)
        .fold(Transaction::new().when(Compare::missing(key(0))), |all, it| all.otherwise(Op::get(key(it))));
    let read = store.transact(read_all).await?;
    assert!(!read.succeeded);
    let items: Vec<_> = store.scan_items("counter/").map_ok(|(_, item)| Some(item)).try_collect().await?;
    assert!(read.results == items && items.iter().flatten().all(|item| item.value[..] == [4]), "{items:?}");
    assert_eq!(store.scan_keys("counter/").try_collect::<Vec<_>>().await?.len(), 6);

    for mut watch in [watch, store.watch_prefix("counter/", Some(start.to_string().parse()?))] {
        let mut seen: BTreeMap<Bytes, Vec<u8>> = BTreeMap::new();
        while seen.values().flatten().count() < 24 {
            for event in next(&mut watch).await.events {
                seen.entry(event.key).or_default().push(event.value.expect("a put")[0]);
            }
        }
        assert!(seen.values().all(|counts| counts == &[1, 2, 3, 4]), "{seen:?}");
    }
    let error = store.watch_prefix("other/", Some(start)).next().await.expect("an error").unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidRequest);

    let append = |text: &'static str| {
        (0..6).fold(Transaction::new().idempotency_key("once"), |all, it| all.then(Op::append(key(it), text)))
    };
    let repeated = try_join_all((0..3).map(|_| store.transact(append("x")))).await?;
    assert!(repeated.iter().all(|result| *result == repeated[0]));
    assert_eq!(store.transact(append("y")).await.unwrap_err().code(), ErrorCode::IdempotencyKeyReused);
    assert_eq!(store.get(key(5)).await?.as_deref(), Some(&b"\x04x"[..]));
    Ok(())
}

async fn exercise_leases(store: &Store) -> Result<(), Error> {
    let first = store.lock("lock", "first", PATIENCE).await?;
    assert!(store.try_lock("lock", "second", PATIENCE).await?.is_none());
    let (guard, token, lease) = (first.guard(), first.token(), first.lease());
    let members = (0..6)
        .fold(Transaction::new(), |all, it| all.then(Op::put_with_lease(format!("member/{it}"), "", lease)));
    assert!(store.transact(members.clone().when(guard.clone())).await?.succeeded);
    let (second, ()) = tokio::try_join!(store.lock("lock", "second", PATIENCE), first.unlock())?;
    assert!(second.token() > token && !store.transact(Transaction::new().when(guard)).await?.succeeded);
    assert_eq!(store.transact(members).await.unwrap_err().code(), ErrorCode::LeaseNotFound);
    assert_eq!(store.keep_alive(lease).await.code(), ErrorCode::LeaseNotFound);
    assert!(store.scan("member/").next().await.is_none());

    let mut watch = store.watch_prefix("brief/", None);
    next(&mut watch).await;
    store
        .transact(Transaction::new().then(Op::put_with_ttl("brief/1", "", Duration::from_millis(50))))
        .await?;
    let (put, expired) = (next(&mut watch).await.events, &mut Vec::new());
    expired.extend(put.into_iter().skip(1));
    while expired.is_empty() {
        *expired = next(&mut watch).await.events;
    }
    assert_eq!((&expired[0].value, store.get("brief/1").await?), (&None, None));
    Ok(())
}

async fn exercise_lease_of_another_shard(store: &Store) -> Result<(), Error> {
    // The lease is alive, but can hold only the locks of its own shard.
    let (lease, mut codes) = (store.grant(PATIENCE).await?, Vec::new());
    for key in (0..16).map(|number| format!("elsewhere/{number}").into()) {
        codes.extend(store.acquire(&key, &key, lease, Duration::ZERO).await.err().map(|error| error.code()));
    }
    codes.dedup();
    assert_eq!(codes, [ErrorCode::InvalidRequest]);
    store.revoke(lease).await?;
    Ok(())
}

#[test]
fn lock_is_lost_once_its_key_is_deleted_or_detached() {
    let (runtime, nodes) = unsharded(KvMachine::default(), 1);
    runtime.block_on(async {
        let store = patient(nodes[0]).await;
        let kept = store.lock("kept", "", PATIENCE).await.unwrap();
        let deleted = store.lock("deleted", "", PATIENCE).await.unwrap();
        let detached = store.try_lock("detached", "", PATIENCE).await.unwrap().unwrap();
        let proclaim = Op::put_with_lease("kept", "ready", kept.lease());
        store.transact(Transaction::new().when(kept.guard()).then(proclaim)).await.unwrap();
        store.delete("deleted").await.unwrap();
        store.put("detached", "").await.unwrap();
        for lock in [deleted, detached] {
            let error = tokio::time::timeout(PATIENCE, lock.lost()).await.unwrap();
            assert_eq!(error.code(), ErrorCode::LeaseNotFound);
        }
        assert!(tokio::time::timeout(Duration::from_millis(200), kept.lost()).await.is_err());
    });
}

#[test]
fn store_coordinates_in_one_group() {
    let (runtime, nodes) = unsharded(KvMachine::default(), 1);
    runtime.block_on(async {
        let store = patient(nodes[0]).await;
        exercise_transactions(&store).await.unwrap();
        exercise_leases(&store).await.unwrap();
    });
}

#[test]
fn versions_stay_off_until_a_request_needs_them() {
    let (runtime, nodes) = unsharded(KvMachine::default(), 1);
    runtime.block_on(async {
        let store = patient(nodes[0]).await;
        store.put("key", "1").await.unwrap();
        assert!(store.compare_and_set("key", "1", "2").await.unwrap());
        assert_eq!(store.scan_keys("").try_collect::<Vec<_>>().await.unwrap(), ["key"]);
        assert!(store.get("key").await.unwrap().is_some());
        assert_eq!(status_at(nodes[0]).await.unwrap().txn, None);
        assert!(store.get_item("key").await.unwrap().is_some_and(|item| item.version > 0));
        assert!(status_at(nodes[0]).await.unwrap().txn.is_some());
    });
}

/// How many renewals share a log entry depends on timing, so the drill `client_batches_concurrent_renewals` checks that.
#[test]
fn concurrent_renewals_get_their_own_results() {
    let (runtime, nodes) = unsharded(KvMachine::default(), 1);
    runtime.block_on(async {
        let store = patient(nodes[0]).await;
        let ttls: Vec<_> = (0..300).map(|nth| Duration::from_secs(1_000 + nth)).collect();
        let leases = try_join_all(ttls.iter().map(|ttl| store.grant(*ttl))).await.unwrap();
        store.revoke(leases[7]).await.unwrap();
        let mut expected: Vec<_> = ttls.into_iter().map(Ok).collect();
        expected[7] = Err(ErrorCode::LeaseNotFound);

        let renew = async |lease| store.renew(lease).await.map_err(|error| error.code());
        assert_eq!(join_all(leases.iter().copied().map(renew)).await, expected);
    });
}

#[test]
fn coordinator_stops_waiting_once_its_caller_has_gone() {
    let cluster = sharded(&[100]);
    cluster.run(async {
        let store = patient(cluster.address(CTRLERS, 1)).await;
        let hold = async |ends| {
            for shard in store.shards().await.unwrap() {
                let deadline = store.deadline(Default::default());
                store.step(shard, Kind::Hold(Hold { id: 1, ends }), deadline).await.unwrap();
            }
        };
        hold(false).await;
        let puts = (0..6).fold(Transaction::new(), |all, it| all.then(Op::put(format!("key/{it}"), "")));
        assert!(tokio::time::timeout(Duration::from_millis(100), store.transact(puts)).await.is_err());
        store.close().await;
        hold(true).await;
        store.close().await;
        assert!(store.scan("key/").next().await.is_none());
    });
}

#[test]
fn store_coordinates_across_groups_and_keeps_versions_and_cursors_after_a_move() {
    let (cluster, key) = (sharded(&[100, 101]), "counter/0");
    let (store, client) = (cluster.run(patient(cluster.address(CTRLERS, 1))), cluster.client());
    cluster.settle(&client, &[100, 101]);
    let (before, cursor) = cluster.run(async {
        exercise_transactions(&store).await.unwrap();
        exercise_leases(&store).await.unwrap();
        exercise_lease_of_another_shard(&store).await.unwrap();
        (store.get_item(key).await.unwrap(), next(&mut store.watch_prefix(key, None)).await.cursor)
    });
    let config = cluster.latest(&client);
    let shard = config.shard_of(key.as_bytes());
    cluster.pin(&client, shard.0, 201 - config.placement(shard).and_then(|it| it.owner).unwrap().0);
    cluster.settle(&client, &[100, 101]);
    cluster.run(async {
        assert_eq!(store.get_item(key).await.unwrap(), before);
        store.delete(key).await.unwrap();
        let mut watch = store.watch_prefix(key, Some(cursor));
        next(&mut watch).await;
        let event = next(&mut watch).await.events.remove(0);
        assert!(event.value.is_none() && event.version > before.unwrap().version);
    });
}
