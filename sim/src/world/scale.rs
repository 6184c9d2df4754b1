//! Measures a fault-free cluster whose disks have a fixed bandwidth, under a closed-loop load.
//!
//! Every group adds one client and the same number of keys. CPU time is free, and no oracle runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_client::internal::*;
use eraft_client::store::{Op, Transaction};
use eraft_client::{Client, ClientOptions, Env, Store};
use eraft_env::link::{Channel, Party, Route};
use eraft_machine::session::SESSION_PREFIX;
use eraft_machine::shardkv::data_of_key;
use eraft_sim_cluster::disk::{DiskConfig, DiskSim};
use eraft_sim_cluster::net::madsim_config;
use eraft_sim_cluster::world::{Setup, World};
use eraft_sim_operators::Operators;
use eraft_sim_plan::scenario::Scenario;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::schedule::Plan;
use eraft_testbed_core::trace::Recorder;
use madsim::runtime::Runtime;
use madsim::time::sleep;
use parking_lot::Mutex;

const KEYS_PER_GROUP: u64 = 10_000;
const VALUE: &[u8] = &[b'x'; 100];
const DEADLINE_MS: u64 = 10_000;

/// The time for the groups to adopt their shards, and then for the clients to connect and open their sessions.
const WARM_UP: Duration = Duration::from_secs(3);

/// The requests of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Load {
    /// Puts of one random key.
    Put,
    /// Transactions that put two random keys.
    Txn,
}

/// The inputs of a measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trial {
    pub seed: u64,
    pub load: Load,
    pub groups: u64,
    pub shards: u64,
    /// The concurrent requests of each client.
    pub in_flight: u64,
    pub disk_bytes_per_second: u64,
    pub seconds: u64,
}

/// The results of a measurement. Counts cover the time after the warm-up.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub completed: u64,
    /// The requests that failed, including those of the warm-up.
    pub failed: u64,
    /// The time for which the disks of the shard nodes were busy, averaged over the nodes.
    pub disk_busy: Duration,
    /// The log entries of each shard group.
    pub entries: Vec<u64>,
    /// The requests that the controllers received from shard nodes and clients.
    pub ctrler_requests: u64,
    /// The size of these requests and of their replies.
    pub ctrler_bytes: u64,
    /// The most client connections at one controller, at the end.
    pub ctrler_connections: u64,
    /// The same for a shard node.
    pub node_connections: u64,
    /// The open sessions of the group that has the most.
    pub sessions: u64,
}

impl Trial {
    /// Runs the cluster in a runtime of its own, on this thread.
    pub(crate) fn run(self) -> Figures {
        let text = "name = 'scale'\n[cluster]\nctrlers = 3\ngroups = 1\n[network]\njitter_ms = 0\n[buggify]\nshare = 0";
        let mut plan = Plan::new(&Scenario::parse("scale", text).expect("the scenario is valid"), self.seed);
        let cluster = &mut plan.configuration.cluster;
        (cluster.groups, cluster.joined) = (self.groups, self.groups);
        cluster.shards = self.shards;
        plan.configuration.checks.clear();
        let runtime = Runtime::with_seed_and_config(self.seed, madsim_config());
        DiskSim::install(&runtime);
        runtime.block_on(async {
            let setup = Setup {
                seed: self.seed,
                plan: &plan,
                model: Default::default(),
                mutants: Mutants::default(),
                stage: None,
                leak: None,
            };
            let world = World::new(setup, Recorder::new(None), tokio::sync::mpsc::unbounded_channel().0);
            let disk = DiskConfig { bytes_per_second: self.disk_bytes_per_second, ..DiskConfig::default() };
            world.disk.configure(self.seed, disk);
            world.start_nodes();
            Operators::new(&world).bootstrap().await;
            sleep(WARM_UP).await;
            let figures = self.measure(&world).await;
            world.close().await;
            figures
        })
    }

    async fn measure(self, world: &World) -> Figures {
        let counts = Arc::<Counts>::default();
        for number in 1..=self.groups {
            let (options, env) =
                (world.client_options(number, DEADLINE_MS), world.client_surroundings("scale", number));
            world.client_machine(number).spawn(self.run_client(options, env, counts.clone()));
        }
        sleep(WARM_UP).await;

        let traffic = Arc::new(Mutex::new((0, 0)));
        let counted = traffic.clone();
        world.net.set_sink(Some(Box::new(move |message, _| {
            let Route { from, to, channel } = message.route;
            if channel == Channel::Client && (is_ctrler(from) || is_ctrler(to)) {
                let (requests, bytes) = &mut *counted.lock();
                *requests += u64::from(is_ctrler(to));
                *bytes += message.bytes as u64;
            }
        })));
        let (before, busy_before) = (log_lengths(world), disk_busy(world));
        counts.completed.store(0, Relaxed);
        sleep(Duration::from_secs(self.seconds)).await;

        let (ctrler_requests, ctrler_bytes) = *traffic.lock();
        let mut figures = Figures {
            completed: counts.completed.load(Relaxed),
            failed: counts.failed.load(Relaxed),
            entries: log_lengths(world).iter().map(|(group, length)| length - before[group]).collect(),
            disk_busy: disk_busy(world) - busy_before,
            ctrler_requests,
            ctrler_bytes,
            ..Figures::default()
        };
        // Each connection has one stream towards the node, whichever end has opened it.
        let streams = world.net.held_streams();
        for node in world.node_ids() {
            let is_in = |route: Route| route.channel == Channel::Client && route.to == Party::Node(node);
            let count = streams.iter().filter(|stream| stream.is_alive && is_in(stream.route)).count() as u64;
            let most = match Place::of(node) {
                Place::Ctrlers => &mut figures.ctrler_connections,
                _ => &mut figures.node_connections,
            };
            *most = count.max(*most);
            let state = world.disk.durable(node, &world.state_store(node)).unwrap_or_default();
            let records = state.keys().filter_map(|key| data_of_key(key));
            let sessions = records.filter(|(.., key)| key.starts_with(SESSION_PREFIX)).count() as u64;
            figures.sessions = sessions.max(figures.sessions);
        }
        figures
    }

    /// Runs one client on the current machine.
    async fn run_client(self, options: ClientOptions, env: Env, counts: Arc<Counts>) {
        let client = Client::sharded(options, env.clone(), None);
        // A store from `connect` holds this long poll too.
        let following = client.follow();
        let store = Store::from(client);
        for lane in 0..self.in_flight {
            let (store, counts, mut draws) = (store.clone(), counts.clone(), env.draws.site("keys", lane));
            let mut key = move || format!("key-{}", draws.next().below(self.groups * KEYS_PER_GROUP));
            madsim::task::spawn(async move {
                loop {
                    let is_ok = match self.load {
                        Load::Put => store.put(key(), VALUE).await.is_ok(),
                        Load::Txn => {
                            let first = Transaction::new().then(Op::put(key(), VALUE));
                            store.transact(first.then(Op::put(key(), VALUE))).await.is_ok()
                        }
                    };
                    if is_ok { &counts.completed } else { &counts.failed }.fetch_add(1, Relaxed);
                }
            });
        }
        following.await;
    }
}

#[derive(Default)]
struct Counts {
    completed: AtomicU64,
    failed: AtomicU64,
}

fn is_ctrler(party: Party) -> bool {
    matches!(party, Party::Node(node) if Place::of(node) == Place::Ctrlers)
}

fn disk_busy(world: &World) -> Duration {
    let mut nodes = world.node_ids();
    nodes.retain(|node| Place::of(*node) != Place::Ctrlers);
    nodes.iter().map(|node| world.disk.busy(*node)).sum::<Duration>() / nodes.len() as u32
}

/// Returns the last log index of each shard group.
fn log_lengths(world: &World) -> BTreeMap<Place, u64> {
    let mut lengths = BTreeMap::new();
    for (node, view) in world.watcher.views().iter().filter(|(node, _)| Place::of(**node) != Place::Ctrlers) {
        let length = lengths.entry(Place::of(*node)).or_default();
        *length = view.last.0.max(*length);
    }
    lengths
}
