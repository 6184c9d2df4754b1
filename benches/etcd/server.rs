//! Compares servers of etcd's API. Each gets the same flags and the same requests from the same client.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;

use super::api::grpc::Connection;
use super::api::stores::{Grpc, System};
use super::cluster::Cluster;
use super::coordination::etcd::{WatchResponse, put_all, watch};
use super::etcd_client::{PutRequest, leader};
use super::load::{Data, Kind, Load, Store, fill, key, measure};
use super::report::{FLOOR, Results, median, print, quantile, spread};
use super::run::{Binary, seconds};
use super::{failover, scale};

pub const DATA: Data = Data { keys: 1_000, value_bytes: 256 };
/// The clients that write while the leader is killed.
const FAILOVER_WRITERS: u64 = 4;
/// etcd's default limit of the operations in a transaction.
const PUTS_PER_TXN: u64 = 128;
const TXNS_IN_FLIGHT: usize = 8;
const EVENT_DELAY_MAX: Duration = Duration::from_secs(20);

#[derive(clap::Args)]
pub struct Args {
    /// A program that takes etcd's flags, with a name for the tables. The others are compared with the first one.
    #[arg(long = "server", value_name = "NAME=PATH", required = true)]
    servers: Vec<Binary>,
    /// Measure only these parts.
    #[arg(long = "part", value_enum, default_values = ["load", "watch", "scale", "failover", "memory"])]
    parts: Vec<Part>,
    /// The number of rounds, each on a new cluster of each server. Memory is measured once.
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// The duration of each measurement in seconds, after a warm-up of a quarter of that time.
    #[arg(long, default_value = "2", value_parser = seconds)]
    seconds: Duration,
    /// The number of clients, and the requests that each has in flight. A client has a connection to each member.
    #[arg(long = "load", value_name = "CLIENTSxIN_FLIGHT[@RATE]", default_values = ["1x1", "1x256", "256x1"])]
    loads: Vec<Load>,
    /// Load the servers only with these operations.
    #[arg(long = "kind", value_enum, default_values = ["put", "get"])]
    kinds: Vec<Kind>,
    /// The numbers of keys at which memory is measured, in ascending order.
    #[arg(long, value_name = "KEYS", default_values = ["100000", "1000000"])]
    memory_at: Vec<u64>,
    /// The directory for the data of all servers.
    #[arg(long, default_value = ".")]
    data: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Puts and linearizable ranges of one key.
    Load,
    /// The time from sending a put to receiving its event.
    Watch,
    /// Resumed watches, pages, a deletion and a compaction, with 100,000 keys.
    Scale,
    /// The longest put when the leader is killed with SIGKILL.
    Failover,
    /// The peak resident memory of the largest member.
    Memory,
}

/// Sends each request to the next member in turn, as etcd's Go client does.
#[derive(Clone)]
struct RoundRobin(Arc<(Vec<Grpc>, AtomicUsize)>);

impl RoundRobin {
    async fn connect(cluster: &Cluster, first: usize) -> Result<Self, String> {
        let mut members = Vec::new();
        for address in &cluster.addresses {
            members.push(Grpc::connect(System::Etcd, *address).await?);
        }
        Ok(Self(Arc::new((members, first.into()))))
    }

    fn next(&self) -> &Grpc {
        let (members, turn) = &*self.0;
        &members[turn.fetch_add(1, Relaxed) % members.len()]
    }
}

impl Store for RoundRobin {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), String> {
        self.next().put(key, value).await
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, String> {
        self.next().get(key).await
    }
}

/// The labeled results of one server in one round.
type Figures = Vec<(String, f64)>;

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

pub async fn run(args: &Args) -> Result<(), String> {
    let mut loads = Results::new(
        args.servers.iter().map(|server| server.name.clone()).chain([FLOOR.to_owned()]).collect(),
    );
    let (mut figures, mut order) =
        (vec![Figures::new(); args.servers.len()], Vec::from_iter(args.servers.iter().enumerate()));
    if args.parts.iter().any(|part| *part != Part::Memory) {
        for round in 1..=args.rounds.get() {
            for &(place, server) in &order {
                eprintln!("round {round} of {}: {}", args.rounds, server.name);
                figures[place].extend(turn(args, place, &mut loads).await?);
                if args.parts.contains(&Part::Scale) {
                    figures[place].extend(measure_scale(args, server).await?);
                }
            }
            let floor = Cluster::instant(&args.data)?;
            floor.listening().await?;
            measure_loads(args, &floor, args.servers.len(), &mut loads).await?;
            // Alternate the order, so that no server always runs on the warmer machine.
            order.reverse();
        }
    }
    if args.parts.contains(&Part::Load) {
        print(&loads);
    }
    if args.parts.contains(&Part::Memory) {
        for (place, server) in order {
            eprintln!("memory: {}", server.name);
            figures[place].extend(peak_memory(args, server).await?);
        }
    }
    print_figures(loads.names(), &figures);
    Ok(())
}

/// Starts a cluster. Also returns the address of its leader.
async fn start(args: &Args, server: &Binary) -> Result<(Cluster, SocketAddr), String> {
    let cluster = Cluster::with_etcd_flags(&server.path, &args.data)?;
    cluster.listening().await?;
    let leader = leader(&cluster.addresses).await?;
    Ok((cluster, leader))
}

/// Runs one round on the server at `place`.
async fn turn(args: &Args, place: usize, loads: &mut Results) -> Result<Figures, String> {
    let ((cluster, leader), mut figures) = (start(args, &args.servers[place]).await?, Figures::new());
    fill(&RoundRobin::connect(&cluster, 0).await?, DATA).await?;
    if args.parts.contains(&Part::Watch) {
        let follower = *cluster.addresses.iter().find(|address| **address != leader).ok_or("no follower")?;
        for (role, watched) in [("leader", leader), ("follower", follower)] {
            let latencies = watch_latencies(leader, watched, args.seconds).await?;
            for (name, share) in [("p50", 0.5), ("p99", 0.99)] {
                figures
                    .push((format!("watch on {role}, {name} ms"), milliseconds(quantile(&latencies, share))));
            }
        }
    }
    measure_loads(args, &cluster, place, loads).await?;
    if args.parts.contains(&Part::Failover) {
        let longest = failover::etcd_round(cluster, FAILOVER_WRITERS).await?;
        figures.push(("longest put at failover, ms".to_owned(), milliseconds(longest)));
    }
    Ok(figures)
}

async fn measure_loads(
    args: &Args,
    cluster: &Cluster,
    place: usize,
    loads: &mut Results,
) -> Result<(), String> {
    for load in args.loads.iter().filter(|_| args.parts.contains(&Part::Load)) {
        let mut clients = Vec::new();
        for number in 0..load.clients {
            clients.push(RoundRobin::connect(cluster, number).await?);
        }
        for &kind in &args.kinds {
            let sample = measure(&clients, *load, kind, DATA, args.seconds, cluster).await?;
            loads.add(kind, *load, place, sample);
        }
    }
    Ok(())
}

/// Uses a new cluster, because the load leaves a longer history in a faster server.
async fn measure_scale(args: &Args, server: &Binary) -> Result<Figures, String> {
    let (cluster, leader) = start(args, server).await?;
    write_keys(&cluster, leader, 0..scale::KEYS).await?;
    let times = scale::measure(&Connection::open(leader).await?).await?;
    Ok(times.map(|(label, time)| (format!("{label}, ms"), milliseconds(time))).into())
}

/// Sends one put after another to `leader`. Returns the sorted times until their events arrive from `watched`.
async fn watch_latencies(
    leader: SocketAddr,
    watched: SocketAddr,
    time: Duration,
) -> Result<Vec<Duration>, String> {
    let (writer, watcher) = (Grpc::connect(System::Etcd, leader).await?, Connection::open(watched).await?);
    // A follower that lags behind would also report earlier puts, so each member has its own directory.
    let mut events = watch(&watcher, &watched.to_string()).await?;
    let (begin, mut latencies) = (Instant::now() + time / 4, Vec::new());
    while latencies.is_empty() || Instant::now() < begin + time {
        let sent = Instant::now();
        let event = async {
            match tokio::time::timeout(EVENT_DELAY_MAX, events.next::<WatchResponse>()).await {
                Ok(Ok(response)) if response.events.len() == 1 => Ok(sent.elapsed()),
                other => Err(format!("the watch at {watched} did not report one event for a put: {other:?}")),
            }
        };
        let ((), latency) =
            tokio::try_join!(writer.put(format!("{watched}/key").into(), DATA.value()), event)?;
        latencies.extend((sent >= begin).then_some(latency));
    }
    latencies.sort_unstable();
    Ok(latencies)
}

/// Returns once every member has the keys.
async fn write_keys(
    cluster: &Cluster,
    leader: SocketAddr,
    numbers: std::ops::Range<u64>,
) -> Result<(), String> {
    let connection = Connection::open(leader).await?;
    let mut txns = JoinSet::new();
    for first in numbers.clone().step_by(PUTS_PER_TXN as usize) {
        if txns.len() == TXNS_IN_FLIGHT
            && let Some(done) = txns.join_next().await
        {
            done.map_err(|error| error.to_string())??;
        }
        let connection = connection.clone();
        let puts = (first..numbers.end.min(first + PUTS_PER_TXN))
            .map(|number| PutRequest { key: key(number), value: DATA.value() });
        txns.spawn(async move { put_all(&connection, puts).await });
    }
    txns.join_all().await.into_iter().collect::<Result<(), _>>()?;
    // After a linearizable read, a member has applied all writes.
    let reader = RoundRobin::connect(cluster, 0).await?;
    for _ in &cluster.addresses {
        reader.get(key(numbers.end.saturating_sub(1))).await?.ok_or("a member lacks the last key")?;
    }
    Ok(())
}

async fn peak_memory(args: &Args, server: &Binary) -> Result<Figures, String> {
    let (cluster, leader) = start(args, server).await?;
    let mut figures = Figures::new();
    let mut written = 0;
    for &keys in &args.memory_at {
        write_keys(&cluster, leader, written..keys).await?;
        written = keys;
        figures
            .push((format!("peak MiB with {keys} keys"), cluster.peak_bytes()? as f64 / f64::from(1 << 20)));
    }
    Ok(figures)
}

/// Prints the median of each figure, and its ratios to that of the first server in the same round.
fn print_figures(names: &[String], figures: &[Figures]) {
    let first = &figures[0];
    for (at, (label, _)) in first.iter().enumerate() {
        if at == 0 {
            println!("{:<28} {:<10} {:>9} {:>17}", "", "", "median", "ratio");
        } else if first[..at].iter().any(|(earlier, _)| earlier == label) {
            continue;
        }
        let rounds = |of: &Figures| Vec::from_iter(of.iter().filter(|it| it.0 == *label).map(|it| it.1));
        for (name, own) in names.iter().zip(figures) {
            let ratios = rounds(own).into_iter().zip(rounds(first)).map(|(own, first)| own / first).collect();
            println!("{label:<28} {name:<10} {:>9.2} {:>17}", median(rounds(own)), spread(ratios));
        }
    }
}
