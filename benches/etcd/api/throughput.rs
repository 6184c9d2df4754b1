//! Compares the throughput of eraft's and etcd's APIs, with clients that are spread evenly over all nodes.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Duration;

use super::Protocol;
use super::stores::{Grpc, Http, System};
use crate::cluster::Cluster;
use crate::load::{Data, Kind, Load, Sample, Store, fill, measure};
use crate::report::{median, spread};
use crate::run::Nodes;
use crate::{eraft_client, etcd_client};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: Nodes,
    /// Measure only these systems.
    #[arg(long = "system", value_enum, default_values = ["etcd", "eraft"])]
    systems: Vec<System>,
    /// Measure only these protocols.
    #[arg(long = "protocol", value_enum, default_values = ["http", "grpc"])]
    protocols: Vec<Protocol>,
    /// Measure only these operations.
    #[arg(long = "kind", value_enum, default_values = ["put", "get"])]
    kinds: Vec<Kind>,
    /// The number of rounds. Each round starts a new cluster of each system.
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// The duration of each measurement in seconds, after a warm-up of a quarter of that time.
    #[arg(long, default_value = "4", value_parser = crate::run::seconds)]
    seconds: Duration,
    /// The number of clients, each with one request in flight. Each HTTP client has its own connection.
    #[arg(long, default_value = "256")]
    clients: NonZeroUsize,
    /// The number of gRPC connections to each node, which that node's clients share.
    #[arg(long, default_value = "1")]
    grpc_connections: NonZeroUsize,
    /// The number of keys.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// The size of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
}

/// The samples of each system, one per round.
type Results = BTreeMap<(Protocol, Kind), BTreeMap<System, Vec<Sample>>>;

pub async fn run(args: &Args) -> Result<(), String> {
    let (mut results, mut systems) = (Results::new(), args.systems.clone());
    for round in 1..=args.rounds.get() {
        for &system in &systems {
            eprintln!("round {round} of {}: {}", args.rounds, name(system));
            let cluster = start(args, system).await?;
            for &protocol in &args.protocols {
                let samples = match protocol {
                    Protocol::Http => {
                        let connect = |address| Http::connect(system, address);
                        measure_kinds(args, &cluster, args.clients.get(), connect).await?
                    }
                    Protocol::Grpc => {
                        let connections = args.grpc_connections.get() * cluster.addresses.len();
                        let connect = |address| Grpc::connect(system, address);
                        measure_kinds(args, &cluster, connections, connect).await?
                    }
                };
                for (&kind, sample) in args.kinds.iter().zip(samples) {
                    results.entry((protocol, kind)).or_default().entry(system).or_default().push(sample);
                }
            }
        }
        // Alternate the order, so that no system always runs on the warmer machine.
        systems.reverse();
    }
    print(&results);
    Ok(())
}

fn name(system: System) -> &'static str {
    match system {
        System::Etcd => "etcd",
        System::Eraft => "eraft",
    }
}

impl Args {
    fn data(&self) -> Data {
        Data { keys: self.keys, value_bytes: self.value_bytes }
    }
}

/// Starts a cluster, waits for its leader and writes all keys.
async fn start(args: &Args, system: System) -> Result<Cluster, String> {
    let cluster = match system {
        System::Etcd => Cluster::etcd(&args.nodes.data)?,
        System::Eraft => args.nodes.start()?,
    };
    cluster.listening().await?;
    match system {
        System::Etcd => {
            let leader = etcd_client::leader(&cluster.addresses).await?;
            fill(&etcd_client::connect(leader).await?, args.data()).await?;
        }
        System::Eraft => fill(&eraft_client::connect(&cluster.addresses)?, args.data()).await?,
    }
    Ok(cluster)
}

/// Measures each kind of operation. The connections are spread evenly over the nodes, and the clients over the connections.
async fn measure_kinds<S: Store, F: Future<Output = Result<S, String>>>(
    args: &Args,
    cluster: &Cluster,
    connections: usize,
    connect: impl Fn(std::net::SocketAddr) -> F,
) -> Result<Vec<Sample>, String> {
    let mut opened = Vec::new();
    for &address in cluster.addresses.iter().cycle().take(connections) {
        opened.push(connect(address).await?);
    }
    let clients: Vec<S> = opened.iter().cycle().take(args.clients.get()).cloned().collect();
    let load = Load { clients: clients.len(), in_flight: 1, rate: None };
    let mut samples = Vec::new();
    for &kind in &args.kinds {
        samples.push(measure(&clients, load, kind, args.data(), args.seconds, cluster).await?);
    }
    Ok(samples)
}

/// Prints the median of all rounds. The ratio compares the systems within each round, and is followed by its range.
fn print(results: &Results) {
    println!(
        "{:<9} {:<6} {:>8} {:>8} {:>8} {:>14} {:>16}  ops/s ratio to etcd",
        "", "", "ops/s", "p50 ms", "p99 ms", "server us/op", "generator us/op"
    );
    for (&(protocol, kind), systems) in results {
        for (&system, samples) in systems {
            let of = |value: fn(&Sample) -> f64| median(samples.iter().map(value).collect());
            let ratio = systems.get(&System::Etcd).filter(|_| system != System::Etcd).map(|etcd| {
                let pairs = samples.iter().zip(etcd);
                format!("  {}", spread(pairs.map(|(own, etcd)| own.per_second / etcd.per_second).collect()))
            });
            println!(
                "{:<4} {:<4} {:<6} {:>8.0} {:>8.2} {:>8.2} {:>14.1} {:>16.1}{}",
                protocol.name(),
                if kind == Kind::Put { "put" } else { "get" },
                name(system),
                of(|sample| sample.per_second),
                of(|sample| sample.p50.as_secs_f64() * 1e3),
                of(|sample| sample.p99.as_secs_f64() * 1e3),
                of(|sample| sample.servers.as_secs_f64() * 1e6),
                of(|sample| sample.own.as_secs_f64() * 1e6),
                ratio.unwrap_or_default(),
            );
        }
    }
}
