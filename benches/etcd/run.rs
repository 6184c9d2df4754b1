//! The command line, and the rounds in which the systems take turns.

use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use clap::Parser as _;
use tokio::runtime::Builder;

use super::api::{throughput, watches};
use super::cluster::Cluster;
use super::load::{Data, Kind, Load, Store, fill, measure};
use super::report::{FLOOR, Results, print};
use super::{coordination, eraft_client, etcd_client, failover, floor, instant, server};

/// Measures this store beside etcd. The first system is what the others are compared with.
#[derive(clap::Parser)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
struct Args {
    #[command(subcommand)]
    mode: Option<Mode>,
    /// A binary of this store, with a name for the table.
    #[arg(long = "eraft", value_name = "[NAME=]PATH", required = true)]
    binaries: Vec<Binary>,
    /// More arguments for each node of this store.
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    serve: Vec<String>,
    /// Leave etcd out, to compare binaries of this store.
    #[arg(long)]
    without_etcd: bool,
    /// Leave the floor out.
    #[arg(long)]
    without_floor: bool,
    /// So many times each system has its turn.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The time of each measurement, in seconds. A quarter of it comes before, unmeasured.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// So many clients, each with a connection of its own and so many requests in flight. @RATE fixes their requests per second.
    #[arg(long = "load", value_name = "CLIENTSxIN_FLIGHT[@RATE]", default_values = ["1x1", "16x1", "256x1", "16x16"])]
    loads: Vec<Load>,
    /// So many different keys.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// The size of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Only these operations.
    #[arg(long = "kind", value_enum, default_values = ["put", "get"])]
    kinds: Vec<Kind>,
    /// The folder for the data of all systems.
    #[arg(long, default_value = ".")]
    data: PathBuf,
    /// Cargo gives this to every benchmark.
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(clap::Subcommand)]
enum Mode {
    /// Compare eraft-etcd with etcd, with the same client and the same flags.
    Server(server::Args),
    /// Compare eraft's HTTP and gRPC APIs with etcd's, with clients on all nodes.
    Api(throughput::Args),
    /// Measure the memory and idle CPU time of waiting watches.
    Watches(watches::Args),
    /// Compare the longest put when the leader is killed with SIGKILL.
    Failover(failover::Args),
    /// Measure transactions, leases and prefix watches, and what they cost plain requests.
    Coordination(coordination::Args),
    /// Run one process of the floor.
    #[command(hide = true)]
    FloorServer(floor::server::Args),
    /// Run one process of the floor of `server`.
    #[command(hide = true)]
    InstantServer(instant::Args),
}

/// The options for starting the nodes of a subcommand.
#[derive(clap::Args)]
pub struct Nodes {
    /// The eraft binary.
    #[arg(long, value_name = "PATH", overrides_with = "eraft")]
    pub eraft: PathBuf,
    /// An additional argument for each eraft node.
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    serve: Vec<String>,
    /// The directory for the data of all systems.
    #[arg(long, default_value = ".")]
    pub data: PathBuf,
}

impl Nodes {
    /// Starts an eraft cluster.
    pub fn start(&self) -> Result<Cluster, String> {
        Cluster::eraft(&self.eraft, &self.serve, &self.data)
    }
}

/// Parses a number of seconds.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let time = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.filter(|time| !time.is_zero()).ok_or_else(|| "expected a positive number of seconds".to_owned())
}

#[derive(Clone)]
pub struct Binary {
    pub name: String,
    pub path: PathBuf,
}

impl FromStr for Binary {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, path) = text.split_once('=').unwrap_or(("eraft", text));
        Ok(Self { name: name.to_owned(), path: path.into() })
    }
}

enum System {
    Etcd,
    Eraft(Binary),
    Floor,
}

pub fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("bench-etcd: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(), String> {
    // A single thread generates load with the least CPU time per request.
    let mut runtime =
        if args.mode.is_some() { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    runtime.enable_all().build().map_err(|error| error.to_string())?.block_on(async {
        match &args.mode {
            Some(Mode::Server(args)) => server::run(args).await,
            Some(Mode::Api(args)) => throughput::run(args).await,
            Some(Mode::Watches(args)) => watches::run(args).await,
            Some(Mode::Failover(args)) => failover::run(args).await,
            Some(Mode::Coordination(args)) => coordination::run(args).await,
            Some(Mode::FloorServer(args)) => {
                floor::server::run(args).await.map_err(|error| error.to_string())
            }
            Some(Mode::InstantServer(args)) => {
                instant::run(args, server::DATA.value()).await.map_err(|error| error.to_string())
            }
            None => rounds(args).await.map(|results| print(&results)),
        }
    })
}

async fn rounds(args: &Args) -> Result<Results, String> {
    let mut systems: Vec<System> = args.binaries.iter().cloned().map(System::Eraft).collect();
    if !args.without_etcd {
        systems.insert(0, System::Etcd);
    }
    systems.extend((!args.without_floor).then_some(System::Floor));
    let names = systems.iter().map(|system| match system {
        System::Etcd => "etcd".to_owned(),
        System::Eraft(binary) => binary.name.clone(),
        System::Floor => FLOOR.to_owned(),
    });
    let mut results = Results::new(names.collect());
    for round in 0..args.rounds {
        // Every other round goes backwards, so that no system always has the warmer machine.
        let mut order: Vec<usize> = (0..systems.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for place in order {
            eprintln!("round {} of {}: {}", round + 1, args.rounds, results.names()[place]);
            match &systems[place] {
                System::Etcd => {
                    let cluster = Cluster::etcd(&args.data)?;
                    let leader = etcd_client::leader(&cluster.addresses).await?;
                    turn(args, place, &mut results, &cluster, || etcd_client::connect(leader)).await?;
                }
                System::Eraft(binary) => {
                    let cluster = Cluster::eraft(&binary.path, &args.serve, &args.data)?;
                    let connect = || std::future::ready(eraft_client::connect(&cluster.addresses));
                    turn(args, place, &mut results, &cluster, connect).await?;
                }
                System::Floor => {
                    let cluster = Cluster::floor(&args.data, args.value_bytes)?;
                    cluster.listening().await?;
                    let connect = || floor::connect(cluster.addresses[0], args.value_bytes);
                    turn(args, place, &mut results, &cluster, connect).await?;
                }
            }
        }
    }
    Ok(results)
}

/// Measures all loads on one system.
async fn turn<S: Store, F: Future<Output = Result<S, String>>>(
    args: &Args,
    place: usize,
    results: &mut Results,
    cluster: &Cluster,
    connect: impl Fn() -> F,
) -> Result<(), String> {
    let data = Data { keys: args.keys, value_bytes: args.value_bytes };
    fill(&connect().await?, data).await?;
    // The floor does not pipeline requests.
    let is_floor = results.names()[place] == FLOOR;
    for load in args.loads.iter().filter(|load| !is_floor || load.in_flight == 1) {
        let mut clients = Vec::new();
        for _ in 0..load.clients {
            clients.push(connect().await?);
        }
        for kind in &args.kinds {
            let seconds = Duration::from_secs_f64(args.seconds);
            let sample = measure(&clients, *load, *kind, data, seconds, cluster).await?;
            results.add(*kind, *load, place, sample);
        }
    }
    Ok(())
}
