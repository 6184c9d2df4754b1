//! The sections on one group of three nodes.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use eraft_client::Store;
use eraft_client::store::{Compare, Op, Transaction};
use eraft_proto::api::{WatchPrefixRequest, WatchPrefixResponse};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{sleep, sleep_until, timeout};

use super::{Args, VALUE, compare, connect, etcd, failed, lanes, print_ratios, rate};
use crate::api::grpc::{Connection, Responses};
use crate::cluster::Cluster;
use crate::etcd_client;
use crate::load::Store as _;
use crate::report::median;

/// No lease of the renewals expires during the benchmark.
const TTL: Duration = Duration::from_secs(3_600);
const WATCHERS_PER_CONNECTION: usize = 100;
const WAITERS: usize = 200;
const EVENTS_PER_TURN: usize = 20;
/// An event or an expiry that takes this long is lost.
const PATIENCE: Duration = Duration::from_secs(300);

pub async fn beside_etcd(args: &Args) -> Result<(), String> {
    let (theirs, ours) = (Cluster::etcd(&args.nodes.data)?, args.nodes.start()?);
    let leader = etcd_client::leader(&theirs.addresses).await?;
    let connections = try_join_all((0..args.connections.get()).map(|_| Connection::open(leader))).await?;
    ours.listening().await?;
    let stores = connect(&ours.addresses, args.connections.get()).await?;
    // Waits for the election, and starts the versions.
    stores[0].get_item("key").await.map_err(failed)?;
    let contenders = [("etcd", ""), ("eraft", "at least 2")];

    let mut turn = 0;
    let transactions = async |place: usize| {
        turn += 1;
        let key = |lane: u64| Bytes::from(format!("key-{turn}-{lane}"));
        if place == 1 {
            return rate(
                lanes(&stores).map(|(lane, store)| conditional_puts(store, key(lane))),
                args.seconds,
            )
            .await;
        }
        let lanes =
            lanes(&connections).map(|(lane, connection)| etcd::conditional_puts(connection, key(lane)));
        rate(lanes.collect::<Result<Vec<_>, _>>()?, args.seconds).await
    };
    compare(args, "conditional transactions per second", &contenders, transactions).await?;

    let renew = async |place: usize| {
        if place == 1 {
            return rate(try_join_all(lanes(&stores).map(|(_, store)| renewals(store))).await?, args.seconds)
                .await;
        }
        let lanes = lanes(&connections).map(|(_, connection)| etcd::renewals(connection, TTL.as_secs()));
        rate(try_join_all(lanes).await?, args.seconds).await
    };
    compare(args, "lease renewals per second", &contenders, renew).await?;

    let hand_over = async |place: usize| {
        if place == 1 {
            let turn = |store: Store| {
                async move || {
                    store.lock("lock", "", TTL).await.map_err(failed)?.unlock().await.map_err(failed)
                }
            };
            return rate(stores.iter().cycle().take(WAITERS).cloned().map(turn), args.seconds).await;
        }
        let lanes = connections.iter().cycle().take(WAITERS).map(|it| etcd::turns(it.clone(), TTL.as_secs()));
        rate(try_join_all(lanes).await?, args.seconds).await
    };
    compare(args, &format!("lock handovers per second, {WAITERS} waiters"), &contenders, hand_over).await?;

    let writer = etcd_client::connect(leader).await?;
    let mut watchers = [
        watchers(args, &theirs.addresses, async |connection| etcd::watch(connection, "watched").await)
            .await?,
        watchers(args, &ours.addresses, watch).await?,
    ];
    let deliver = async |place: usize| {
        let (key, mut times) = (Bytes::from_static(b"watched/key"), Vec::new());
        for _ in 0..EVENTS_PER_TURN {
            sleep(Duration::from_millis(20)).await;
            let sent = Instant::now();
            let put = async {
                match place {
                    0 => writer.put(key.clone(), VALUE).await,
                    _ => stores[0].put(key.clone(), VALUE).await.map_err(failed),
                }
            };
            let receive = async |responses: &mut Responses| {
                while match place {
                    0 => responses.next::<etcd::WatchResponse>().await?.events.is_empty(),
                    _ => responses.next::<WatchPrefixResponse>().await?.events.is_empty(),
                } {}
                Ok::<_, String>(())
            };
            let received = async {
                let all = timeout(PATIENCE, try_join_all(watchers[place].iter_mut().map(receive))).await;
                all.map_err(|_| "an event did not reach all watchers")??;
                Ok(sent.elapsed())
            };
            times.push(tokio::try_join!(put, received)?.1.as_secs_f64() * 1e3);
        }
        Ok(median(times))
    };
    let title = format!("ms from a put to the last of {} watchers", args.watchers);
    compare(args, &title, &[("etcd", ""), ("eraft", "at most 1")], deliver).await
}

/// Returns a request that puts the new `key` if nobody else has written it since the previous request.
fn conditional_puts(store: Store, key: Bytes) -> impl AsyncFnMut() -> Result<(), String> {
    let mut version = 0;
    async move || {
        let put =
            Transaction::new().when(Compare::version(key.clone(), version)).then(Op::put(key.clone(), VALUE));
        let written = store.transact(put).await.map_err(failed)?.results.pop().flatten();
        version = written.ok_or("eraft: a comparison failed")?.version;
        Ok(())
    }
}

/// Grants a lease, and returns a request that renews it.
async fn renewals(store: Store) -> Result<impl AsyncFnMut() -> Result<(), String>, String> {
    let lease = store.grant(TTL).await.map_err(failed)?;
    Ok(async move || store.renew(lease).await.map(drop).map_err(failed))
}

/// Watches over gRPC, because the watches of one Rust client would share a single request.
async fn watch(connection: &Connection) -> Result<Responses, String> {
    let request = WatchPrefixRequest { prefix: "watched/".into(), ..Default::default() };
    let mut responses =
        connection.call(&connection.method("eraft.api.v1.Coordination/WatchPrefix")?, request).await?;
    responses.next::<WatchPrefixResponse>().await?;
    Ok(responses)
}

/// Starts one stream for each watcher, on connections to all nodes.
async fn watchers(
    args: &Args,
    addresses: &[SocketAddr],
    watch: impl AsyncFn(&Connection) -> Result<Responses, String>,
) -> Result<Vec<Responses>, String> {
    let mut watchers = Vec::new();
    for address in addresses.iter().cycle().take(args.watchers.get().div_ceil(WATCHERS_PER_CONNECTION)) {
        let connection = Connection::open(*address).await?;
        let count = WATCHERS_PER_CONNECTION.min(args.watchers.get() - watchers.len());
        watchers.extend(try_join_all((0..count).map(|_| watch(&connection))).await?);
    }
    Ok(watchers)
}

pub async fn expiry(args: &Args) -> Result<(), String> {
    let (ours, theirs) = (expire_ours(args).await?, expire_theirs(args).await?);
    let title = format!("seconds until {} due leases are gone", args.leases);
    print_ratios(&title, &[("etcd", ""), ("eraft", "at most 1")], &[vec![theirs], vec![ours]]);
    Ok(())
}

fn leased_key(number: usize) -> String {
    format!("leased/{number}")
}

/// Creates all leases with their keys, and returns the time at which they are due.
async fn create_leases(
    args: &Args,
    create: impl AsyncFn(usize, Duration) -> Result<(), String>,
) -> Result<Instant, String> {
    let (due, leases) = (Instant::now() + args.expire_after, args.leases.get());
    let create = async |number: usize| match due.saturating_duration_since(Instant::now()) {
        ttl if ttl > args.seconds => create(number, ttl).await,
        _ => Err(format!("only {number} of {leases} leases were created in time; raise --expire-after")),
    };
    stream::iter(0..leases)
        .map(create)
        .buffer_unordered(args.connections.get().pow(2))
        .try_collect::<()>()
        .await?;
    Ok(due)
}

/// Waits until a sample of the leased keys is gone. A scan would slow the expiry down.
async fn await_sample(
    leases: usize,
    exists: impl AsyncFn(String) -> Result<bool, String>,
) -> Result<(), String> {
    for number in (0..leases).step_by(leases.div_ceil(200)) {
        while exists(leased_key(number)).await? {
            sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(())
}

/// etcd counts whole seconds. Rounding down favors it.
async fn expire_theirs(args: &Args) -> Result<f64, String> {
    let cluster = Cluster::etcd(&args.nodes.data)?;
    let connection = Connection::open(etcd_client::leader(&cluster.addresses).await?).await?;
    let due = create_leases(args, async |number, ttl| {
        etcd::put_leased(&connection, leased_key(number), ttl.as_secs()).await
    })
    .await?;
    let expired = await_sample(args.leases.get(), async |key| etcd::exists(&connection, key).await);
    timeout(PATIENCE, expired).await.map_err(|_| "etcd's leases did not expire")??;
    Ok(due.elapsed().as_secs_f64())
}

async fn expire_ours(args: &Args) -> Result<f64, String> {
    let cluster = args.nodes.start()?;
    cluster.listening().await?;
    let stores = connect(&cluster.addresses, args.connections.get()).await?;
    let (store, leases) = (&stores[0], args.leases.get());
    store.put("other", VALUE).await.map_err(failed)?;

    // The probes start this long before the expiry, to show the longest request without it.
    let lead = args.seconds;
    let create = async |number: usize, ttl: Duration| {
        let store = &stores[number % stores.len()];
        let lease = store.grant(ttl).await.map_err(failed)?;
        store
            .transact(Transaction::new().then(Op::put_with_lease(leased_key(number), "", lease)))
            .await
            .map(drop)
            .map_err(failed)
    };
    let due = create_leases(args, create).await?;
    sleep_until((due - lead).into()).await;

    let ended = Cell::new(None);
    let probe = async |puts: bool| {
        let mut longest = [Duration::ZERO; 2];
        while ended.get().is_none() {
            let sent = Instant::now();
            if puts { store.put("other", VALUE).await } else { store.get("other").await.map(drop) }
                .map_err(failed)?;
            let phase = &mut longest[usize::from(Instant::now() >= due)];
            *phase = sent.elapsed().max(*phase);
        }
        Ok::<_, String>(longest.map(|time| time.as_secs_f64() * 1e3))
    };
    let await_expiry = async {
        await_sample(leases, async |key| Ok(store.get(key).await.map_err(failed)?.is_some())).await?;
        sleep(lead).await;
        while store.scan_keys("leased/").try_next().await.map_err(failed)?.is_some() {
            sleep(lead).await;
        }
        ended.set(Some(due.elapsed().saturating_sub(lead)));
        Ok::<_, String>(())
    };
    let await_expiry =
        async { timeout(PATIENCE, await_expiry).await.map_err(|_| "the leases did not expire")? };
    let (puts, gets, ()) = tokio::try_join!(probe(true), probe(false), await_expiry)?;
    let took = ended.get().unwrap_or_default().as_secs_f64();
    println!("\nlongest request in ms, while {leases} leases with a key each expire within {took:.1} s");
    for (name, [before, during]) in [("put", puts), ("get", gets)] {
        println!("  {name:<34} {during:>11.2} (before the expiry: {before:.2})  at most 100");
    }
    Ok(took)
}
