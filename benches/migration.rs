//! Moves one large shard under load, once frozen for its whole copy and once live, and prints both side by side.
//!
//! `SHARD_MB=1000 SECONDS_EACH=5 scripts/bench-shards live` runs it. The cluster has two groups of three nodes. Clients
//! read and write the moving shard, and one other shard of each group.

#[cfg(all(not(madsim), target_os = "linux"))]
#[path = "../tests/common/mod.rs"]
mod common;

fn main() {
    #[cfg(all(not(madsim), target_os = "linux"))]
    tokio::runtime::Runtime::new().expect("a runtime").block_on(bench::run());
}

#[cfg(all(not(madsim), target_os = "linux"))]
mod bench {
    use std::io::{BufRead as _, BufReader};
    use std::net::SocketAddr;
    use std::path::Path;
    use std::process::{Child, Command, Stdio};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::time::{Duration, Instant};

    use bytes::Bytes;
    use eraft::client::{Client, ClientOptions};
    use eraft::machine::ctrler::shard_of;
    use eraft::proto::ctrler::{Move, change::Change};
    use eraft::types::{NodeId, ShardId};
    use futures_util::StreamExt as _;
    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::common::{dies_with_us, eraft, free_ports, status_at, surroundings, without_settings};

    /// The group of each shard at the start. Shard 0 moves.
    const OWNERS: [u64; 3] = [100, 100, 101];
    const REPLICAS: u16 = 3;
    const CLIENTS_PER_SHARD: usize = 4;
    const KEYS_PER_CLIENT: usize = 250;
    const LOADED_VALUE_BYTES: usize = 10_000;
    /// No operation and no migration takes this long unless something is broken.
    const PATIENCE: Duration = Duration::from_secs(3600);

    /// A cluster that `eraft up` runs.
    struct Cluster {
        up: Child,
        port: u16,
    }

    impl Cluster {
        fn start(home: &Path, port: u16, is_live: bool) -> Self {
            let given = std::env::var_os("ERAFT").map(|path| without_settings(Command::new(path)));
            let mut command = given.unwrap_or_else(eraft);
            command.args(["up", "-o", "json", "--groups", "2", "--shards", &OWNERS.len().to_string()]);
            command.args(["--port-base", &port.to_string(), "--data"]).arg(home);
            command.env("ERAFT_NO_LIVE_MIGRATION", (!is_live).to_string());
            command.envs(std::env::var("DUTY_PERCENT").map(|duty| ("ERAFT_MIGRATION_DUTY_PERCENT", duty)));
            let mut up =
                dies_with_us(&mut command).stdout(Stdio::piped()).spawn().expect("the binary starts");
            let mut ready = String::new();
            BufReader::new(up.stdout.as_mut().expect("piped")).read_line(&mut ready).expect("a line");
            assert!(!ready.is_empty(), "the cluster did not start");
            Self { up, port }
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
            let begun = Instant::now();
            loop {
                for address in self.addresses((group - 99) as u16) {
                    let Some(status) = status_at(address).await else { continue };
                    if is_reached(
                        status.shards.iter().find(|of| of.shard == shard).map_or("", |of| &of.state),
                    ) {
                        return;
                    }
                }
                assert!(begun.elapsed() < PATIENCE, "shard {shard} is stuck at group {group}");
                sleep(Duration::from_millis(100)).await;
            }
        }

        /// Moves `shard` to `group`, and waits until it is served there.
        async fn assign(&self, shard: u64, group: u64) {
            self.client().change(Change::Move(Move { shard, group })).await.into_result().expect("a move");
            self.await_state(group, shard, |state| matches!(state, "Serving" | "GCing")).await;
        }
    }

    impl Drop for Cluster {
        fn drop(&mut self) {
            // SAFETY: kill has no preconditions; the child was not waited for.
            unsafe { libc::kill(self.up.id().cast_signed(), libc::SIGTERM) };
            let _ = self.up.wait();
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

    async fn work(client: Client, keys: Vec<Bytes>, meter: Arc<Meter>) {
        for (key, writes) in keys.iter().cycle().flat_map(|key| [(key, true), (key, false)]) {
            let begun = Instant::now();
            match writes {
                true => client.put(key.clone(), vec![7; 100].into()).await.into_result().expect("a put"),
                false => drop(client.get(key.clone()).await.into_result().expect("a get")),
            }
            meter.longest_us.fetch_max(begun.elapsed().as_micros() as u64, Relaxed);
            meter.operations.fetch_add(1, Relaxed);
        }
    }

    /// Moves shard 0 under load, and returns the rows of the table.
    async fn measure(
        cluster: &Cluster,
        (from, to): (u64, u64),
        period: Duration,
    ) -> Vec<(&'static str, f64)> {
        let [moving, others] = [(); 2].map(|()| Arc::new(Meter::default()));
        let mut clients = JoinSet::new();
        for number in 0..OWNERS.len() * CLIENTS_PER_SHARD {
            let shard = number % OWNERS.len();
            let keys = keys(shard, format!("client{number}")).take(KEYS_PER_CLIENT).collect();
            clients.spawn(work(cluster.client(), keys, if shard == 0 { &moving } else { &others }.clone()));
        }
        // The first period is for connections, sessions and the compaction of what was loaded.
        let mut before = Default::default();
        for _ in 0..2 {
            sleep(period).await;
            before = (moving.take(period), others.take(period));
        }
        let begun = Instant::now();
        cluster.assign(0, to).await;
        let took = begun.elapsed();
        let (during, others_during) = (moving.take(took), others.take(took));
        // Operations that have waited for the shard may end only now.
        sleep(Duration::from_secs(1)).await;
        let longest = during.1.max(moving.take(took).1);
        assert!(clients.try_join_next().is_none(), "an operation failed");
        drop(clients);
        cluster.await_state(from, 0, str::is_empty).await;
        vec![
            ("duration, s", took.as_secs_f64()),
            ("moving shard: longest operation before, ms", before.0.1),
            ("moving shard: longest operation during, ms", longest),
            ("moving shard: operations/s before", before.0.0),
            ("moving shard: operations/s during", during.0),
            ("other shards: longest operation during, ms", others_during.1),
            ("other shards: operations/s before", before.1.0),
            ("other shards: operations/s during", others_during.0),
            ("other shards: during / before", others_during.0 / before.1.0),
        ]
    }

    pub async fn run() {
        let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect(name));
        let (megabytes, seconds): (usize, usize) = (setting("SHARD_MB", 100), setting("SECONDS_EACH", 5));
        let period = Duration::from_secs(seconds as u64);
        let (home, port) = (tempfile::tempdir().expect("a temporary directory"), free_ports(3 * REPLICAS));

        let cluster = Cluster::start(home.path(), port, false);
        for (shard, group) in (0..).zip(OWNERS) {
            cluster.assign(shard, group).await;
        }
        let client = cluster.client();
        let loaded = keys(0, "loaded".to_owned()).take(megabytes * 1_000_000 / LOADED_VALUE_BYTES);
        let puts = loaded.map(|key| client.put(key, vec![7; LOADED_VALUE_BYTES].into()));
        let puts = futures_util::stream::iter(puts).buffer_unordered(32);
        puts.for_each(async |put| put.into_result().expect("a put")).await;
        let frozen = measure(&cluster, (100, 101), period).await;
        drop(cluster);
        let live = measure(&Cluster::start(home.path(), port, true), (101, 100), period).await;

        println!("{:44} {:>10} {:>10}", format!("a shard of {megabytes} MB moves"), "frozen", "live");
        for ((name, frozen), (_, live)) in frozen.into_iter().zip(live) {
            println!("{name:44} {frozen:10.2} {live:10.2}");
        }
    }
}
