//! Clients that work all the time and measure the time of each operation.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use eraft_base::types::{NodeId, ShardId};
use eraft_client::history::{Operation, Recorder};
use eraft_client::{Client, ClientOptions, Outcome};
use eraft_machine::ctrler::{SHARDS_DEFAULT, shard_of};
use eraft_machine::shardkv::CHUNK_LIMIT;
use eraft_node::process::surroundings;
use eraft_proto::ctrler::Move;
use eraft_proto::ctrler::change::Change;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::cluster::PULL_BYTES_PER_SECOND;

const CLIENTS: u64 = 6;
/// The number of keys. They are spread over all shards.
const KEYS: u64 = 40;
/// The number of further keys, which give each shard several chunks of data. So moving a shard takes some time.
const BALLAST_KEYS: u64 = 160;
const BALLAST_BYTES: usize = 100 << 10;
/// The pause after each operation, which leaves processor time for the nodes.
const PAUSE: Duration = Duration::from_millis(5);
/// The deadline of an operation. One that reaches it, or does not succeed, fails the test.
const DEADLINE_MS: u64 = 20_000;

pub struct Load {
    runtime: Runtime,
    shared: Arc<Shared>,
    /// The client that filled the shards. Its operations are not part of the history.
    filling: Client,
    clients: Vec<JoinHandle<()>>,
}

struct Shared {
    recorder: Arc<Recorder>,
    stopped: AtomicBool,
    operations: AtomicU64,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    longest: (String, Duration),
    failures: Vec<String>,
}

/// The results of the clients.
pub struct Done {
    pub operations: u64,
    pub longest: (String, Duration),
    pub failures: Vec<String>,
    pub history: Vec<u8>,
}

impl Load {
    /// Fills the shards, and starts clients of the cluster with these controllers.
    pub fn start(ctrlers: &str) -> Self {
        let nodes = ctrlers.split(',').map(|address| address.parse().expect("an address"));
        let mut options = ClientOptions::new((1..).map(NodeId).zip(nodes).collect());
        options.deadline_ms = DEADLINE_MS;
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let shared = Arc::new(Shared {
            recorder: Arc::new(Recorder::in_memory()),
            stopped: AtomicBool::new(false),
            operations: AtomicU64::new(0),
            seen: Mutex::default(),
        });
        let inside = runtime.enter();
        let client = |recorder| {
            Client::sharded(options.clone(), surroundings("placement").expect("randomness"), recorder)
        };
        let filling = client(None);
        runtime.block_on(async {
            for number in 0..BALLAST_KEYS {
                let (key, value) = ballast(number);
                assert_eq!(filling.put(key, value).await, Outcome::Ok(()));
            }
        });
        let clients = (0..CLIENTS)
            .map(|number| tokio::spawn(shared.clone().work(client(Some(shared.recorder.clone())), number)));
        let clients = clients.collect();
        drop(inside);
        Self { runtime, shared, filling, clients }
    }

    /// Lets the clients work for `time`. Checks that operations are answered meanwhile.
    pub fn runs_for(&self, time: Duration) {
        let before = self.shared.operations.load(Ordering::Relaxed);
        let begun = Instant::now();
        sleep(time);
        while self.shared.operations.load(Ordering::Relaxed) == before {
            assert!(begun.elapsed() < super::OPERATION_MAX, "nothing is answered for {:?}", begun.elapsed());
            sleep(Duration::from_millis(10));
        }
    }

    /// Moves a shard over an open connection, which takes much less time than starting `eraft move`.
    pub fn move_shard(&self, shard: u64, group: u64) -> u64 {
        let moved = self.runtime.block_on(self.filling.change(Change::Move(Move { shard, group })));
        moved.into_result().expect("the controllers accept the move").0
    }

    /// Stops the clients, and reads everything that they wrote once more.
    pub fn stop(self) -> Done {
        self.shared.stopped.store(true, Ordering::Relaxed);
        for client in self.clients {
            self.runtime.block_on(client).expect("no panic");
        }
        for (key, value) in (0..BALLAST_KEYS).map(ballast) {
            let read = self.runtime.block_on(self.filling.get(key));
            assert_eq!(read, Outcome::Ok(Some(value)), "it was acknowledged");
        }
        let seen = std::mem::take(&mut *self.shared.seen.lock().unwrap());
        Done {
            operations: self.shared.operations.load(Ordering::Relaxed),
            longest: seen.longest,
            failures: seen.failures,
            history: self.shared.recorder.memory().expect("it is in memory"),
        }
    }
}

/// Returns the least time that a shard takes to move: its last chunk is fetched when the time for all chunks before it
/// is over.
pub fn moves_for_at_least(shard: u64) -> Duration {
    let keys = (0..BALLAST_KEYS).map(|number| ballast(number).0);
    let here = keys.filter(|key| shard_of(key, SHARDS_DEFAULT) == ShardId(shard)).count();
    let before_the_last = (here * BALLAST_BYTES).saturating_sub(CHUNK_LIMIT.bytes_max + BALLAST_BYTES);
    Duration::from_secs_f64(before_the_last as f64 / PULL_BYTES_PER_SECOND as f64)
}

/// Returns a key that is written once, and its value.
fn ballast(number: u64) -> (Bytes, Bytes) {
    (format!("ballast {number}").into(), vec![number as u8; BALLAST_BYTES].into())
}

impl Shared {
    async fn work(self: Arc<Self>, client: Client, number: u64) {
        let mut sequence = 0;
        while !self.stopped.load(Ordering::Relaxed) {
            sequence += 1;
            let key = Bytes::from(format!("key {}", (sequence * (number + 1) + number) % KEYS));
            // No two values are equal, so a read shows which writes it saw.
            let value = Bytes::from(format!("{number}.{sequence}."));
            let operation = match sequence % 5 {
                0 => Operation::Put { key, value },
                1 | 3 => Operation::Get { key },
                _ => Operation::Append { key, value },
            };
            self.run(&client, operation).await;
            tokio::time::sleep(PAUSE).await;
        }
        for key in (0..KEYS).filter(|key| key % CLIENTS == number) {
            self.run(&client, Operation::Get { key: format!("key {key}").into() }).await;
        }
    }

    async fn run(&self, client: &Client, operation: Operation) {
        let (what, begun) = (format!("{operation:?}"), Instant::now());
        let outcome = client.execute(operation).await;
        let took = begun.elapsed();
        self.operations.fetch_add(1, Ordering::Relaxed);
        let mut seen = self.seen.lock().unwrap();
        if !matches!(outcome, Outcome::Ok(_)) {
            seen.failures.push(format!("{what} after {took:?}: {outcome:?}"));
        }
        if took > seen.longest.1 {
            seen.longest = (what, took);
        }
    }
}
