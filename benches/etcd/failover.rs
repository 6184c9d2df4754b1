//! Measures the longest put while the leader is killed with SIGKILL, on a new cluster in each round.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::etcd_client::Etcd;
use super::load::{Store, key};
use super::report::median;
use super::run::Nodes;
use super::{eraft_client, etcd_client};

/// The duration of the load before the kill, and its minimum duration afterwards.
const LOAD_TIME: Duration = Duration::from_secs(1);
/// A put that takes this long fails the benchmark.
const PUT_MAX: Duration = Duration::from_secs(20);
/// An etcd follower forwards a put to the dead leader and waits for seconds. The client retries after this time instead.
const ETCD_ATTEMPT_MAX: Duration = Duration::from_millis(50);
const ETCD_RETRY_PAUSE: Duration = Duration::from_millis(5);

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: Nodes,
    /// The number of kills for each system.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// The number of clients, each with one put in flight.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    clients: u64,
    /// Leave etcd out.
    #[arg(long)]
    without_etcd: bool,
}

/// A client of an etcd member that survives the kill. It retries a put until it succeeds.
#[derive(Clone)]
struct Retrying(Etcd);

impl Store for Retrying {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), String> {
        while !matches!(timeout(ETCD_ATTEMPT_MAX, self.0.put(key.clone(), value.clone())).await, Ok(Ok(()))) {
            sleep(ETCD_RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, String> {
        self.0.get(key).await
    }
}

pub async fn run(args: &Args) -> Result<(), String> {
    let (mut etcd, mut eraft) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        if !args.without_etcd {
            etcd.push(etcd_round(Cluster::etcd(&args.nodes.data)?, args.clients).await?);
        }
        eraft.push(eraft_round(args).await?);
    }
    println!("{:<16} {:>9} {:>9} {:>9}", "longest put, ms", "median", "min", "max");
    for (name, samples) in [("etcd", etcd), ("eraft", eraft)] {
        let (Some(min), Some(max)) = (samples.iter().min(), samples.iter().max()) else { continue };
        let ms = |time: &Duration| time.as_secs_f64() * 1e3;
        let median = median(samples.iter().map(ms).collect());
        println!("{name:<16} {median:>9.1} {:>9.1} {:>9.1}", ms(min), ms(max));
    }
    Ok(())
}

/// Measures a cluster that serves etcd's API, with `writers` clients on its followers.
pub async fn etcd_round(mut cluster: Cluster, writers: u64) -> Result<Duration, String> {
    let leader = etcd_client::leader(&cluster.addresses).await?;
    let followers = cluster.addresses.iter().copied().filter(|address| *address != leader);
    let mut clients = Vec::new();
    for address in followers.cycle().take(writers as usize) {
        clients.push(Retrying(etcd_client::connect(address).await?));
    }
    warm_up(&clients).await?;
    longest_put(clients, &mut cluster, leader).await
}

async fn eraft_round(args: &Args) -> Result<Duration, String> {
    let mut cluster = args.nodes.start()?;
    cluster.listening().await?;
    let clients = (0..args.clients).map(|_| eraft_client::connect(&cluster.addresses));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    warm_up(&clients).await?;
    let leader = eraft_client::leader(&cluster.addresses).await?;
    longest_put(clients, &mut cluster, leader).await
}

/// Waits for the first election, and opens the connections and sessions of all clients.
async fn warm_up(clients: &[impl Store]) -> Result<(), String> {
    for client in clients {
        timed_put(client, 0).await?;
    }
    Ok(())
}

async fn timed_put(client: &impl Store, number: u64) -> Result<Duration, String> {
    let sent = Instant::now();
    let put = timeout(PUT_MAX, client.put(key(number), vec![b'v'; 256].into())).await;
    put.map_err(|_| format!("a put took more than {PUT_MAX:?}"))??;
    Ok(sent.elapsed())
}

/// Kills `leader` under load, and returns the duration of the longest put.
async fn longest_put(
    clients: Vec<impl Store>,
    cluster: &mut Cluster,
    leader: SocketAddr,
) -> Result<Duration, String> {
    let end = Instant::now() + 2 * LOAD_TIME;
    let mut writers = JoinSet::new();
    for (number, client) in (0..).zip(clients) {
        writers.spawn(async move {
            let mut longest = Duration::ZERO;
            while Instant::now() < end {
                longest = longest.max(timed_put(&client, number).await?);
            }
            Ok::<_, String>(longest)
        });
    }
    sleep(LOAD_TIME).await;
    cluster.kill(leader)?;
    writers.join_all().await.into_iter().try_fold(Duration::ZERO, |longest, own| Ok(longest.max(own?)))
}
