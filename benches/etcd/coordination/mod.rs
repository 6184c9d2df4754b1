//! Measures transactions, leases and prefix watches, and what they cost plain requests: `make bench-coordination`.

mod across;
pub mod etcd;
mod group;
mod plain;
mod sharded;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use eraft_client::{self as client, Store};
use tokio::task::{JoinSet, LocalSet};

use crate::report::{median, quantile};
use crate::run::{Nodes, seconds};

const VALUE: bytes::Bytes = bytes::Bytes::from_static(&[b'v'; 256]);

#[derive(clap::Args)]
pub struct Args {
    /// The sections to measure.
    #[arg(value_enum, default_values = ["plain", "etcd", "across", "expiry"])]
    sections: Vec<Section>,
    #[command(flatten)]
    nodes: Nodes,
    /// The eraft binary that `plain` compares with.
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// The number of rounds.
    #[arg(long, default_value = "5")]
    rounds: NonZeroUsize,
    /// The duration of each turn, in seconds; `plain` takes 24 turns of an eighth of that. A warm-up of a quarter of a turn
    /// comes first.
    #[arg(long, default_value = "1.5", value_parser = seconds)]
    seconds: Duration,
    /// The number of connections of a load, and of requests in flight on each.
    #[arg(long, default_value = "16")]
    connections: NonZeroUsize,
    /// The number of prefix watchers in `etcd`.
    #[arg(long, default_value = "1000")]
    watchers: NonZeroUsize,
    /// The number of leases in `expiry`.
    #[arg(long, default_value = "100000")]
    leases: NonZeroUsize,
    /// The time in seconds after which those leases expire. It must suffice to create them.
    #[arg(long, default_value = "45", value_parser = seconds)]
    expire_after: Duration,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Section {
    /// Plain puts and gets on sharded clusters, compared with the baseline.
    Plain,
    /// Conditional transactions, lease renewals, lock handovers and prefix watches on one group, compared with etcd.
    Etcd,
    /// The latency of a transaction across two groups, compared with that of a put, and the cost of a shared guard.
    Across,
    /// The time in which many leases that are due together expire, compared with etcd, and the longest request meanwhile.
    Expiry,
}

pub async fn run(args: &Args) -> Result<(), String> {
    let sections = async {
        println!("Medians of {} rounds. A ratio compares with the first row of the same round.", args.rounds);
        for section in &args.sections {
            match section {
                Section::Plain => plain::beside_baseline(args).await?,
                Section::Etcd => group::beside_etcd(args).await?,
                Section::Across => across::run(args).await?,
                Section::Expiry => group::expiry(args).await?,
            }
        }
        Ok(())
    };
    LocalSet::new().run_until(sections).await
}

fn failed(error: client::Error) -> String {
    format!("eraft: {error}")
}

/// The timeouts are long, so that a slow request is measured instead of repeated.
async fn connect(addresses: &[std::net::SocketAddr], count: usize) -> Result<Vec<Store>, String> {
    let time = Duration::from_secs(20);
    let builder = || Store::builder(addresses).connect_timeout(time).timeout(time).attempt_timeout(time / 4);
    let stores = (0..count).map(|_| builder().connect());
    futures_util::future::try_join_all(stores).await.map_err(failed)
}

/// One number and one connection for each request in flight.
fn lanes<C: Clone>(connections: &[C]) -> impl Iterator<Item = (u64, C)> {
    (0..).zip(connections.iter().cycle().take(connections.len().pow(2)).cloned())
}

/// Repeats the request of each lane. Returns the sorted latencies of those that ended within `time`, after a warm-up.
async fn load(
    lanes: impl IntoIterator<Item = impl AsyncFnMut() -> Result<(), String> + 'static>,
    time: Duration,
) -> Result<Vec<Duration>, String> {
    let (begin, mut tasks) = (Instant::now() + time / 4, JoinSet::new());
    for mut request in lanes {
        tasks.spawn_local(async move {
            let mut latencies = Vec::new();
            loop {
                let sent = Instant::now();
                request().await?;
                match Instant::now() {
                    now if now >= begin + time => return Ok::<_, String>(latencies),
                    now => latencies.extend((now >= begin).then(|| now - sent)),
                }
            }
        });
    }
    let mut latencies = tasks.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
    latencies.sort_unstable();
    if latencies.is_empty() {
        Err("no request completed in time; raise --seconds".to_owned())
    } else {
        Ok(latencies)
    }
}

/// The requests per second of a [`load`].
async fn rate(
    lanes: impl IntoIterator<Item = impl AsyncFnMut() -> Result<(), String> + 'static>,
    time: Duration,
) -> Result<f64, String> {
    Ok(load(lanes, time).await?.len() as f64 / time.as_secs_f64())
}

/// The median latency in milliseconds of one request after another.
async fn latency(
    request: impl AsyncFnMut() -> Result<(), String> + 'static,
    time: Duration,
) -> Result<f64, String> {
    let latencies = load([request], time).await?;
    Ok(quantile(&latencies, 0.5).as_secs_f64() * 1e3)
}

/// The order of `count` contenders in a pass. A turn leaves background work to the next one, so the orders form a balanced
/// Latin square: if `count` is even, each contender follows every other one once in `count` passes.
fn order(count: usize, pass: usize) -> impl Iterator<Item = usize> {
    (0..count)
        .map(move |turn| (pass + if turn % 2 == 1 { turn.div_ceil(2) } else { count - turn / 2 }) % count)
}

/// Measures the `contenders` in turns, and prints their ratios to the first one. Each has a name and a target.
async fn compare(
    args: &Args,
    title: &str,
    contenders: &[(&str, &str)],
    mut measure: impl AsyncFnMut(usize) -> Result<f64, String>,
) -> Result<(), String> {
    let mut samples = vec![Vec::new(); contenders.len()];
    for round in 0..args.rounds.get() {
        for place in order(contenders.len(), round) {
            samples[place].push(measure(place).await?);
        }
    }
    print_ratios(title, contenders, &samples);
    Ok(())
}

/// Prints the median of each contender's `samples`, which are one per round, and their ratios to those of the first one.
fn print_ratios(title: &str, contenders: &[(&str, &str)], samples: &[Vec<f64>]) {
    println!("\n{title:<48} {:>5} {:>11}  target", "ratio", "range");
    for ((name, target), own) in contenders.iter().zip(samples) {
        let mut ratios: Vec<f64> = own.iter().zip(&samples[0]).map(|(own, first)| own / first).collect();
        ratios.sort_unstable_by(f64::total_cmp);
        let (value, range) =
            (median(own.clone()), format!("{:.2}-{:.2}", ratios[0], ratios[ratios.len() - 1]));
        let decimals = if value < 100.0 { 2 } else { 0 };
        println!("  {name:<34} {value:>11.decimals$} {:>5.2} {range:>11}  {target}", median(ratios));
    }
}
