//! Moves one large shard, idle and under load, with a baseline and with this build, and prints both side by side.
//!
//! `BASELINE=/path/to/eraft SHARD_MB=200 scripts/bench/shards live` runs it. Without `BASELINE`, the baseline is this build
//! with `--no-live-migration`. The cluster has two groups of three nodes.

#[cfg(all(not(madsim), target_os = "linux"))]
#[path = "../tests/common/mod.rs"]
mod common;

fn main() {
    #[cfg(all(not(madsim), target_os = "linux"))]
    tokio::runtime::Runtime::new().expect("a runtime").block_on(bench::run());
}

#[cfg(all(not(madsim), target_os = "linux"))]
mod bench {
    use std::net::SocketAddr;
    use std::path::Path;
    use std::process::Command;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::time::{Duration, Instant};

    use bytes::Bytes;
    use eraft_base::types::{NodeId, ShardId};
    use eraft_client::{Client, ClientOptions};
    use eraft_launcher::{Up, without_settings};
    use eraft_machine::ctrler::shard_of;
    use eraft_proto::ctrler::{Move, change::Change};
    use futures_util::StreamExt as _;
    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::common::{eraft, free_ports, status_at, surroundings};

    /// The group of each shard at the start. Shard 0 moves.
    const OWNERS: [u64; 3] = [100, 100, 101];
    const REPLICAS: u16 = 3;
    const LOADED_VALUE_BYTES: usize = 10_000;
    /// No operation takes this long unless something is broken. A move that does is reported with this duration.
    const PATIENCE: Duration = Duration::from_secs(120);

    /// The clients of the moving shard. Each overwrites and reads its own keys.
    struct Load {
        name: &'static str,
        clients: usize,
        keys: usize,
        value_bytes: usize,
        /// The time between two operations.
        pause: Duration,
    }

    const LOADS: [Load; 3] = [
        Load { name: "idle", clients: 1, keys: 1, value_bytes: 100, pause: Duration::from_millis(50) },
        Load { name: "4 clients", clients: 4, keys: 250, value_bytes: 100, pause: Duration::ZERO },
        Load {
            name: "16 clients, 64 KiB",
            clients: 16,
            keys: 32,
            value_bytes: 64 << 10,
            pause: Duration::ZERO,
        },
    ];

    /// A cluster that `eraft up` runs.
    struct Cluster {
        _up: Up,
        port: u16,
    }

    impl Cluster {
        fn start(home: &Path, is_baseline: bool) -> Self {
            let (port, baseline) =
                (free_ports(3 * REPLICAS), std::env::var_os("BASELINE").filter(|_| is_baseline));
            let is_live = !is_baseline || baseline.is_some();
            let given = baseline.or_else(|| std::env::var_os("ERAFT"));
            let mut command = given.map_or_else(eraft, |path| without_settings(Command::new(path)));
            command.env("ERAFT_NO_LIVE_MIGRATION", (!is_live).to_string());
            command.envs(std::env::var("DUTY_PERCENT").map(|duty| ("ERAFT_MIGRATION_DUTY_PERCENT", duty)));
            let shape = ["--groups", "2", "--shards", &OWNERS.len().to_string()];
            Self { _up: Up::start(command, &shape, port, home).expect("the cluster starts"), port }
        }

        /// The addresses of the controllers at place 0, and of the groups after them.
        fn addresses(&self, place: u16) -> impl Iterator<Item = SocketAddr> {
            (0..REPLICAS).map(move |node| ([127, 0, 0, 1], self.port + place * REPLICAS + node).into())
        }

        fn client(&self) -> Client {
            let mut options = ClientOptions::new((1..).map(NodeId).zip(self.addresses(0)).collect());
            options.deadline_ms = PATIENCE.as_millis() as u64;
            Client::sharded(options, surroundings(), None)
        }

        /// Waits until `is_reached` holds for the state of `shard` at a node of `group`, which is empty without a copy.
        async fn await_state(&self, group: u64, shard: u64, is_reached: fn(&str) -> bool) {
            loop {
                for address in self.addresses((group - 99) as u16) {
                    let Some(status) = status_at(address).await else { continue };
                    if is_reached(
                        status.shards.iter().find(|of| of.shard == shard).map_or("", |of| &of.state),
                    ) {
                        return;
                    }
                }
                sleep(Duration::from_millis(100)).await;
            }
        }

        /// Moves `shard` to `group`, and waits until it is served there.
        async fn assign(&self, shard: u64, group: u64) {
            self.client().change(Change::Move(Move { shard, group })).await.into_result().expect("a move");
            self.await_state(group, shard, |state| matches!(state, "Serving" | "GCing")).await;
        }
    }

    fn keys(shard: usize, prefix: String) -> impl Iterator<Item = Bytes> {
        let keys = (0u64..).map(move |number| Bytes::from(format!("{prefix}-{number}")));
        keys.filter(move |key| shard_of(key, OWNERS.len()) == ShardId(shard as u64))
    }

    /// The operations of some clients.
    #[derive(Default)]
    struct Meter {
        operations: AtomicU64,
        longest_us: AtomicU64,
    }

    impl Meter {
        /// Returns the operations per second and the longest one in milliseconds, and starts a new period.
        fn take(&self, period: Duration) -> (f64, f64) {
            let operations = self.operations.swap(0, Relaxed) as f64;
            (operations / period.as_secs_f64(), self.longest_us.swap(0, Relaxed) as f64 / 1e3)
        }
    }

    async fn work(client: Client, number: usize, load: &Load, meter: Arc<Meter>) {
        let keys: Vec<_> = keys(0, format!("client{number}")).take(load.keys).collect();
        let value = Bytes::from(vec![7; load.value_bytes]);
        for (key, writes) in keys.iter().cycle().flat_map(|key| [(key, true), (key, false)]) {
            let begun = Instant::now();
            match writes {
                true => client.put(key.clone(), value.clone()).await.into_result().expect("a put"),
                false => drop(client.get(key.clone()).await.into_result().expect("a get")),
            }
            meter.longest_us.fetch_max(begun.elapsed().as_micros() as u64, Relaxed);
            meter.operations.fetch_add(1, Relaxed);
            if !load.pause.is_zero() {
                sleep(load.pause).await;
            }
        }
    }

    /// Fills shard 0 of a new cluster, moves it under `load`, and returns the rows of the table.
    async fn measure(is_baseline: bool, load: &'static Load, megabytes: usize) -> [(&'static str, f64); 5] {
        let home = tempfile::tempdir().expect("a temporary directory");
        let cluster = Cluster::start(home.path(), is_baseline);
        for (shard, group) in (0..).zip(OWNERS) {
            cluster.assign(shard, group).await;
        }
        let client = cluster.client();
        let loaded = keys(0, "loaded".to_owned()).take(megabytes * 1_000_000 / LOADED_VALUE_BYTES);
        let puts = loaded.map(|key| client.put(key, vec![7; LOADED_VALUE_BYTES].into()));
        let puts = futures_util::stream::iter(puts).buffer_unordered(32);
        puts.for_each(async |put| put.into_result().expect("a put")).await;

        let (meter, mut clients) = (Arc::new(Meter::default()), JoinSet::new());
        for number in 0..load.clients {
            clients.spawn(work(cluster.client(), number, load, meter.clone()));
        }
        // The first period is for connections, sessions and the compaction of what was loaded.
        let (period, mut before) = (Duration::from_secs(2), Default::default());
        for _ in 0..2 {
            sleep(period).await;
            before = meter.take(period);
        }
        let (begun, mut served) = (Instant::now(), PATIENCE);
        let _ = tokio::time::timeout(PATIENCE, async {
            cluster.assign(0, 101).await;
            served = begun.elapsed();
            cluster.await_state(100, 0, str::is_empty).await;
        })
        .await;
        let deleted = begun.elapsed();
        let during = meter.take(deleted);
        // Operations that have waited for the shard may end only now.
        sleep(Duration::from_secs(1)).await;
        assert!(clients.try_join_next().is_none(), "an operation failed");
        [
            ("until served, s", served.as_secs_f64()),
            ("until deleted, s", deleted.as_secs_f64()),
            ("longest operation before, ms", before.1),
            ("longest operation during, ms", during.1.max(meter.take(period).1)),
            ("throughput, during / before", during.0 / before.0),
        ]
    }

    pub async fn run() {
        let megabytes =
            std::env::var("SHARD_MB").map_or(200, |text| text.parse().expect("SHARD_MB is a number"));
        let title = format!("a shard of {megabytes} MB moves");
        println!("{title:50} {:>10} {:>10} {:>10}", "baseline", "this build", "ratio");
        for load in &LOADS {
            let (baseline, this) =
                (measure(true, load, megabytes).await, measure(false, load, megabytes).await);
            for ((name, baseline), (_, this)) in baseline.into_iter().zip(this) {
                let name = format!("{}: {name}", load.name);
                println!("{name:50} {baseline:10.2} {this:10.2} {:10.2}", this / baseline);
            }
        }
    }
}
