//! Measures the memory and the idle CPU time that waiting watches cost, and checks that the watches fire.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use bytes::Bytes;
use eraft_machine::kv::ETag;
use eraft_proto::api::{WatchRequest, WatchResponse};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Protocol, grpc, http};
use crate::cluster::Cluster;
use crate::eraft_client;
use crate::load::{Data, Store as _, fill, key};
use crate::run::Nodes;

/// The time for which the nodes may finish earlier work before their idle CPU time is measured.
const SETTLE: Duration = Duration::from_secs(2);
/// A watch that has not fired this long after the write is lost.
const FIRE_MAX: Duration = Duration::from_secs(20);
/// The number of keys that are written at the end.
const WRITES: u64 = 100;
const NEW_VALUE: Bytes = Bytes::from_static(b"changed");

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: Nodes,
    /// Measure only these protocols.
    #[arg(long = "protocol", value_enum, default_values = ["http", "grpc"])]
    protocols: Vec<Protocol>,
    /// The number of watches, each on its own key. Each HTTP watch has its own connection.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    watches: u64,
    /// The number of gRPC watches that share a connection.
    #[arg(long, default_value = "100")]
    streams: NonZeroUsize,
    /// The duration of each measurement of idle CPU time, in seconds.
    #[arg(long, default_value = "20", value_parser = crate::run::seconds)]
    seconds: Duration,
    /// The size of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
}

/// Each task ends when its watch fires, and returns the number of its key and the new value.
type Watches = JoinSet<Result<(u64, Bytes), String>>;

pub async fn run(args: &Args) -> Result<(), String> {
    // The nodes inherit the limit.
    let files =
        rlimit::increase_nofile_limit(u64::MAX).map_err(|error| format!("open file limit: {error}"))?;
    let needed = args.watches + 100;
    if args.protocols.contains(&Protocol::Http) && files < needed {
        return Err(format!(
            "the watches need {needed} open files, but the limit is {files}; raise `ulimit -Hn`"
        ));
    }
    println!("Totals of all nodes. CPU is in percent of one core.");
    println!(
        "{:<4} {:>8} {:>10} {:>10} {:>12} {:>11} {:>13} {:>6}",
        "", "watches", "MB before", "MB growth", "bytes/watch", "CPU before", "CPU watching", "fired"
    );
    for &protocol in &args.protocols {
        measure(args, protocol).await?;
    }
    Ok(())
}

async fn measure(args: &Args, protocol: Protocol) -> Result<(), String> {
    let cluster = args.nodes.start()?;
    cluster.listening().await?;
    let data = Data { keys: args.watches, value_bytes: args.value_bytes };
    let writer = eraft_client::connect(&cluster.addresses)?;
    fill(&writer, data).await?;
    let (cpu_before, bytes_before) = (idle_cpu(&cluster, args.seconds).await?, cluster.resident_bytes()?);

    let mut watches = match protocol {
        Protocol::Http => long_polls(&cluster, data).await?,
        Protocol::Grpc => streams(&cluster, data, args.streams.get()).await?,
    };
    let (cpu, bytes) = (idle_cpu(&cluster, args.seconds).await?, cluster.resident_bytes()?);
    if let Some(ended) = watches.try_join_next() {
        return Err(format!("a watch ended before its key was written: {ended:?}"));
    }

    let written = WRITES.min(data.keys);
    let mut waiting: BTreeSet<u64> = (0..written).map(|nth| nth * data.keys / written).collect();
    for &number in &waiting {
        writer.put(key(number), NEW_VALUE).await?;
    }
    while !waiting.is_empty() {
        let Ok(Some(ended)) = timeout(FIRE_MAX, watches.join_next()).await else {
            return Err(format!("the watches of the keys {waiting:?} did not fire"));
        };
        let (number, value) = ended.map_err(|error| error.to_string())??;
        if !waiting.remove(&number) || value != NEW_VALUE {
            return Err(format!("the watch of key {number} fired with the unexpected value {value:?}"));
        }
    }
    let growth = bytes as f64 - bytes_before as f64;
    println!(
        "{:<4} {:>8} {:>10.1} {:>10.1} {:>12.0} {cpu_before:>11.2} {cpu:>13.2} {written:>6}",
        protocol.name(),
        data.keys,
        bytes_before as f64 / 1e6,
        growth / 1e6,
        growth / data.keys as f64,
    );
    Ok(())
}

/// Returns the CPU usage of all nodes during `time`, in percent of one core.
async fn idle_cpu(cluster: &Cluster, time: Duration) -> Result<f64, String> {
    sleep(SETTLE).await;
    let (start, before) = (Instant::now(), cluster.processor_time()?);
    sleep(time).await;
    Ok(100.0 * (cluster.processor_time()? - before).div_duration_f64(start.elapsed()))
}

/// Like an application, each client reads its key and then waits for a different value on the same connection.
async fn long_polls(cluster: &Cluster, data: Data) -> Result<Watches, String> {
    let mut watches = Watches::new();
    for (number, &address) in (0..data.keys).zip(cluster.addresses.iter().cycle()) {
        let (mut connection, key) = (http::Connection::open(address).await?, key(number));
        connection.send(&[b"GET /v1/kv/", &key], "", &[]).await?;
        let value = connection.receive().await?.with_status(200)?;
        let condition = format!("If-None-Match: \"{}\"\r\n", ETag::of(&value));
        connection.send(&[b"GET /v1/kv/", &key, b"?wait=600s"], &condition, &[]).await?;
        watches.spawn(async move { Ok((number, connection.receive().await?.with_status(200)?)) });
    }
    Ok(watches)
}

async fn streams(cluster: &Cluster, data: Data, per_connection: usize) -> Result<Watches, String> {
    let mut watches = Watches::new();
    for (first, &address) in (0..data.keys).step_by(per_connection).zip(cluster.addresses.iter().cycle()) {
        let connection = grpc::Connection::open(address).await?;
        let method = connection.method("eraft.api.v1.KeyValue/Watch")?;
        for number in (first..data.keys).take(per_connection) {
            let call = timeout(FIRE_MAX, connection.call(&method, WatchRequest { key: key(number) })).await;
            let mut responses = call.map_err(|_| "a watch did not start; try fewer --streams")??;
            let current: WatchResponse = responses.next().await?;
            if current.value != data.value() {
                return Err(format!("the watch of key {number} started with {current:?}"));
            }
            watches.spawn(async move { Ok((number, responses.next::<WatchResponse>().await?.value)) });
        }
    }
    Ok(watches)
}
