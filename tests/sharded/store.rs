//! Tests of `Store` against nodes in this process. `tests/cli/store.rs` has those that need separate processes.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_client::{Bytes, Error, ErrorCode, Scan, Store, Watch, connect};
use eraft_machine::kv::{KvLimits, KvMachine};
use eraft_node::process::serve_in_memory;
use futures_util::future::{join_all, try_join_all};
use futures_util::{FutureExt as _, Stream, TryStreamExt as _};
use tokio::runtime::Runtime;

use super::cluster::{CTRLERS, Cluster};
use super::common::{PATIENCE, free_addresses, status_at, wait_for, wait_until};

/// Connects with timeouts that a busy machine does not reach.
pub(super) async fn patient(endpoint: SocketAddr) -> Store {
    Store::builder([endpoint]).timeout(PATIENCE).connect_timeout(PATIENCE).connect().await.unwrap()
}

/// Starts an unsharded group, which runs as long as the returned runtime.
pub(super) fn unsharded(machine: KvMachine, count: u64) -> (Runtime, Vec<SocketAddr>) {
    let runtime = Runtime::new().unwrap();
    let nodes = runtime.block_on(serve_in_memory(machine, count)).unwrap();
    (runtime, nodes.into_values().collect())
}

pub(super) fn sharded(groups: &[u64]) -> Cluster {
    let cluster = Cluster::new(groups);
    cluster.join(&cluster.client_with(|options| options.deadline_ms = 60_000, None), groups);
    cluster
}

async fn next(watch: &mut Watch) -> Option<Bytes> {
    tokio::time::timeout(PATIENCE, watch.next()).await.expect("a change").expect("no end").expect("no error")
}

/// Runs every single-key operation, with all kinds of arguments.
async fn exercise(store: &Store, key: String) -> Result<(), Error> {
    assert_eq!(store.get(&key).await?, None);
    assert!(!store.compare_and_set(&key, "", "x").await?, "a missing key is not an empty value");
    assert!(!store.delete_if(&key, "").await?);
    assert!(store.put_if_absent(key.as_str(), b"a").await?);
    assert!(!store.put_if_absent(key.as_bytes(), vec![b'x']).await?);
    store.append(key.clone(), Bytes::from("b")).await?;
    assert!(!store.compare_and_set(&key, "a", "x").await?);
    assert!(store.compare_and_set(&key, "ab", [0, 255]).await?);
    assert_eq!(store.get(&key).await?.as_deref(), Some(&[0, 255][..]));
    assert!(!store.delete_if(&key, "ab").await?);
    assert!(store.delete_if(&key, [0, 255]).await?);
    assert!(!store.delete(&key).await?);
    store.put(&key, "").await?;
    while store.get_stale(&key).await? != Some(Bytes::new()) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(store.delete(&key).await?);
    let error = store.put(vec![b'k'; 100_000], "").await.unwrap_err();
    assert!(matches!(error, Error::NotExecuted { code: ErrorCode::KeyTooLarge, is_retryable: false, .. }));
    Ok(())
}

/// Scans more keys than fit into two pages, and values that fill a page before its key limit.
async fn scan_pages(store: &Store) -> Result<(), Error> {
    let pair =
        |n: usize| (format!("in/{n:03}").into(), vec![n as u8; if n < 12 { 200_000 } else { 1 }].into());
    let pairs: BTreeMap<Bytes, Bytes> = (0..600).map(pair).collect();
    try_join_all(pairs.iter().map(|(key, value)| store.put(key, value))).await?;
    try_join_all(["in", "in0"].map(|outside| store.put(outside, ""))).await?;
    let scanned: Vec<_> = store.scan("in/").try_collect().await?;
    assert!(scanned.into_iter().eq(pairs));
    let mut empty = store.scan("none");
    assert_eq!([empty.next().await, empty.next().await], [None, None]);
    Ok(())
}

#[test]
fn store_and_its_streams_can_move_between_tasks() {
    fn is_handle<T: Clone + Debug + Send + Sync + 'static>() {}
    fn is_stream<T: Stream + Debug + Send + Unpin + 'static>() {}
    is_handle::<Store>();
    is_stream::<Scan>();
    is_stream::<Watch>();
    let (runtime, nodes) = unsharded(KvMachine::default(), 1);
    let task = runtime.spawn(async move {
        let store = connect(vec![format!("http://{}/", nodes[0])]).await?;
        assert!(format!("{store:?}").contains(&nodes[0].to_string()));
        exercise(&store, "key".to_owned()).await
    });
    runtime.block_on(task).unwrap().unwrap();
}

#[test]
fn store_works_through_every_node_of_an_unsharded_cluster() {
    let (runtime, nodes) = unsharded(KvMachine::default(), 3);
    runtime.block_on(async {
        for node in &nodes {
            exercise(&patient(*node).await, node.to_string()).await.unwrap();
        }
        scan_pages(&patient(nodes[0]).await).await.unwrap();
    });
}

#[test]
fn store_works_through_every_node_of_a_sharded_cluster() {
    let cluster = sharded(&[100, 101]);
    cluster.run(async {
        for (group, id) in [CTRLERS, 101].into_iter().flat_map(|group| (1..=3).map(move |id| (group, id))) {
            let store = patient(cluster.address(group, id)).await;
            exercise(&store, format!("{group}/{id}")).await.unwrap();
        }
        scan_pages(&patient(cluster.address(100, 1)).await).await.unwrap();
    });
}

#[test]
fn connect_skips_dead_endpoints_and_reports_bad_settings() {
    let (runtime, nodes) = unsharded(KvMachine::default(), 1);
    let (node, dead) = (nodes[0], free_addresses(1).into_values().next().unwrap());
    runtime.block_on(async {
        let unlimited =
            Store::builder(&[dead, node][..]).timeout(Duration::MAX).attempt_timeout(Duration::MAX);
        let store = unlimited.connect_timeout(Duration::MAX).cluster_id("in-memory").connect().await.unwrap();
        store.put("a", "1").await.unwrap();

        for (builder, code, cause) in [
            (
                Store::builder([dead]).connect_timeout(Duration::from_millis(1)),
                ErrorCode::Unavailable,
                "127.0.0.1",
            ),
            (
                Store::builder([node]).attempt_timeout(PATIENCE).cluster_id("x"),
                ErrorCode::WrongCluster,
                "in-memory",
            ),
            (Store::builder([node]).timeout(Duration::ZERO), ErrorCode::InvalidRequest, "`timeout` is zero"),
            (Store::builder([format!("https://{node}")]), ErrorCode::TlsRequired, "Builder::tls"),
            (Store::builder(["db1"]), ErrorCode::InvalidAddress, "HOST:PORT"),
        ] {
            let error = builder.connect().await.unwrap_err();
            assert_eq!(
                (error.code(), error.is_retryable()),
                (code, code == ErrorCode::Unavailable),
                "{error}"
            );
            assert!(error.to_string().contains(cause), "{error}");
        }
    });
}

#[test]
fn watch_survives_a_leader_failure_and_a_shard_move() {
    let mut cluster = sharded(&[100, 101]);
    let client = cluster.client_with(|options| options.deadline_ms = 60_000, None);
    let config = cluster.latest(&client);
    let shard = config.shard_of(b"key");
    let owner = config.placement(shard).unwrap().owner.unwrap().0;
    let store = cluster.run(patient(cluster.address(CTRLERS, 1)));
    let mut watch = store.watch("key");
    assert_eq!(cluster.run(next(&mut watch)), None);
    let mut change = |cluster: &Cluster, value: &'static str| {
        let (seen, written) = cluster.run(async { tokio::join!(next(&mut watch), store.put("key", value)) });
        assert_eq!((seen, written), (Some(value.into()), Ok(())));
    };
    change(&cluster, "first");

    let leader =
        wait_for("a leader", || cluster.statuses(owner).into_iter().find(|node| node.role == "leader"));
    cluster.end(owner, leader.node_id);
    change(&cluster, "after the failover");
    change(&cluster, "at the new leader");

    cluster.start(owner, leader.node_id);
    cluster.pin(&client, shard.0, if owner == 100 { 101 } else { 100 });
    cluster.settle(&client, &[100, 101]);
    change(&cluster, "after the move");
    change(&cluster, "at the new owner");
    assert_eq!(cluster.run(store.delete("key")), Ok(true));
    assert_eq!(cluster.run(next(&mut watch)), None);
}

#[test]
fn watchers_of_one_key_all_see_increasing_values_up_to_the_last() {
    const LAST: u8 = 30;
    let (runtime, nodes) = unsharded(KvMachine::default(), 3);
    runtime.block_on(async {
        let store = patient(nodes[0]).await;
        store.put("key", [0]).await.unwrap();
        let mut watches: Vec<Watch> = (0..300).map(|_| store.watch("key")).collect();
        assert!(
            join_all(watches.iter_mut().map(next)).await.iter().all(|value| value.as_deref() == Some(&[0]))
        );
        assert!(watches[0].next().now_or_never().is_none(), "a cancelled call loses nothing");
        let follow = |mut watch: Watch| {
            tokio::spawn(async move {
                let mut last = 0;
                while last < LAST {
                    let value = next(&mut watch).await.unwrap()[0];
                    assert!(value > last, "{value} after {last}");
                    last = value;
                }
            })
        };
        let followers: Vec<_> = watches.into_iter().map(follow).collect();
        for value in 1..=LAST {
            store.put("key", [value]).await.unwrap();
        }
        try_join_all(followers).await.unwrap();
    });
}

#[test]
fn dropping_a_store_and_its_streams_ends_its_tasks() {
    let cluster = sharded(&[100]);
    let runtime = Runtime::new().unwrap();
    let (store, mut watch) = runtime.block_on(async {
        let store = patient(cluster.address(100, 1)).await;
        let mut watch = store.watch("key");
        assert_eq!(next(&mut watch).await, None);
        store.put("key", "1").await.unwrap();
        (store, watch)
    });
    drop(store);
    assert_eq!(runtime.block_on(next(&mut watch)), Some("1".into()), "a stream outlives its handle");
    assert!(runtime.metrics().num_alive_tasks() > 0);
    runtime.block_on(async { drop(watch) });
    wait_until(|| match runtime.metrics().num_alive_tasks() {
        0 => Ok(()),
        tasks => Err(tasks),
    });
}

#[test]
fn sessions_end_with_close_or_drop_and_a_full_table_is_reported() {
    let mut limits = KvLimits::default();
    limits.sessions.sessions_max = 2;
    let (runtime, nodes) = unsharded(KvMachine::new(limits, Mutants::default()).unwrap(), 1);
    let node = nodes[0];
    let wait_for_sessions = |count| {
        wait_for("sessions", || runtime.block_on(status_at(node)).filter(|status| status.sessions == count));
    };
    // Each program has its own runtime, whose end cancels the background tasks as the exit of a process does.
    let program = |closes: bool| {
        let program = Runtime::new().unwrap();
        let store = program.block_on(patient(node));
        let written = program.block_on(store.put("a", "1"));
        if closes {
            program.block_on(store.close());
        }
        drop(program);
        written
    };
    for _ in 0..3 {
        program(true).unwrap();
        wait_for_sessions(0);
        runtime.block_on(async { patient(node).await.put("a", "1").await }).unwrap();
        wait_for_sessions(0);
    }

    let running = runtime.block_on(patient(node));
    runtime.block_on(running.put("a", "1")).unwrap();
    program(false).unwrap();
    let error = program(false).unwrap_err();
    assert!(matches!(error, Error::NotExecuted { code: ErrorCode::TooManySessions, .. }), "{error}");
    assert!(error.to_string().contains("call `close`"), "{error}");
    runtime.block_on(running.put("a", "2")).unwrap();
}
