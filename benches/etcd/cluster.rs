//! Three processes of a store on this machine, with new data, and the time that they take of its processors.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// The members of each cluster.
const MEMBERS: usize = 3;
/// A member that does not listen this long after its start has failed.
const START_MAX: Duration = Duration::from_secs(20);

pub struct Cluster {
    /// Where the members serve clients.
    pub addresses: Vec<SocketAddr>,
    processes: Vec<Child>,
    /// Data and logs, deleted at the end.
    directory: TempDir,
}

/// Returns addresses on which nobody listens.
fn free_addresses(count: usize) -> Result<Vec<SocketAddr>, String> {
    // All are held until the last one is known, so that they differ.
    let listeners: Result<Vec<_>, _> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    let addresses = listeners.and_then(|listeners| listeners.iter().map(TcpListener::local_addr).collect());
    addresses.map_err(|error| format!("finding free ports: {error}"))
}

impl Cluster {
    fn new(data: &Path) -> Result<Self, String> {
        let directory = tempfile::Builder::new().prefix("bench-etcd-").tempdir_in(data);
        let directory =
            directory.map_err(|error| format!("creating a directory in {}: {error}", data.display()))?;
        Ok(Self { addresses: free_addresses(MEMBERS)?, processes: Vec::new(), directory })
    }

    /// Starts etcd with its defaults.
    pub fn etcd(data: &Path) -> Result<Self, String> {
        Self::with_etcd_flags(Path::new("etcd"), data)
    }

    /// Starts `program`, which takes etcd's flags, with its defaults.
    pub fn with_etcd_flags(program: &Path, data: &Path) -> Result<Self, String> {
        let mut cluster = Self::new(data)?;
        let peers = free_addresses(MEMBERS)?;
        let members: Vec<_> = peers.iter().map(|peer| format!("{}=http://{peer}", peer.port())).collect();
        for (client, peer) in cluster.addresses.clone().into_iter().zip(peers) {
            let (client, name) = (format!("http://{client}"), peer.port().to_string());
            let peer = format!("http://{peer}");
            let folder = cluster.directory.path().join(&name);
            let mut command = Command::new(program);
            command.args(["--name", &name, "--initial-cluster", &members.join(",")]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.arg("--data-dir").arg(folder);
            cluster.start(command, &name)?;
        }
        Ok(cluster)
    }

    /// Starts nodes of this store with the binary at `path`, its defaults and `more` arguments.
    pub fn eraft(path: &Path, more: &[String], data: &Path) -> Result<Self, String> {
        let mut cluster = Self::new(data)?;
        let members: Vec<_> = cluster.addresses.iter().map(SocketAddr::to_string).collect();
        for id in 1..=MEMBERS {
            let mut command = Command::new(path);
            command.args(["serve", "kv", "--id", &id.to_string(), "--cluster", &members.join(",")]);
            command.arg("--db").arg(cluster.directory.path()).args(more);
            cluster.start(command, &id.to_string())?;
        }
        Ok(cluster)
    }

    /// Starts the processes of the floor, which are instances of this program. The first one is the leader.
    pub fn floor(data: &Path, value_bytes: usize) -> Result<Self, String> {
        let mut cluster = Self::new(data)?;
        let (program, addresses) =
            (std::env::current_exe().map_err(|error| error.to_string())?, cluster.addresses.clone());
        for (place, address) in addresses.iter().enumerate() {
            let mut command = Command::new(&program);
            command.args([
                "floor-server",
                &format!("--listen={address}"),
                &format!("--value-bytes={value_bytes}"),
            ]);
            command.arg("--log").arg(cluster.directory.path().join(place.to_string()));
            if place == 0 {
                command.args(addresses[1..].iter().map(|follower| format!("--follower={follower}")));
            }
            cluster.start(command, &place.to_string())?;
        }
        cluster.addresses.truncate(1);
        Ok(cluster)
    }

    /// Starts servers that answer immediately, which are instances of this program.
    pub fn instant(data: &Path) -> Result<Self, String> {
        let mut cluster = Self::new(data)?;
        for address in cluster.addresses.clone() {
            let mut command = Command::new(std::env::current_exe().map_err(|error| error.to_string())?);
            command.args(["instant-server", &address.to_string()]);
            cluster.start(command, &address.port().to_string())?;
        }
        Ok(cluster)
    }

    fn start(&mut self, mut command: Command, name: &str) -> Result<(), String> {
        let log = File::create(self.directory.path().join(format!("{name}.log")));
        let log = log.and_then(|log| Ok((log.try_clone()?, log))).map_err(|error| error.to_string())?;
        let program = command.get_program().to_owned();
        let process = command.stdout(log.0).stderr(log.1).spawn();
        self.processes.push(process.map_err(|error| format!("starting {}: {error}", program.display()))?);
        Ok(())
    }

    /// Waits until all members accept connections.
    pub async fn listening(&self) -> Result<(), String> {
        let start = Instant::now();
        for address in &self.addresses {
            while let Err(error) = tokio::net::TcpStream::connect(address).await {
                if start.elapsed() > START_MAX {
                    return Err(format!("the member at {address} did not start: {error}"));
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }

    /// Kills the member that serves clients at `address` with SIGKILL.
    pub fn kill(&mut self, address: SocketAddr) -> Result<(), String> {
        let mut members = self.addresses.iter().zip(&mut self.processes);
        let (_, process) =
            members.find(|(own, _)| **own == address).ok_or(format!("{address} is not a member"))?;
        process.kill().map_err(|error| format!("killing the member at {address}: {error}"))
    }

    /// The total resident memory of all members.
    pub fn resident_bytes(&self) -> Result<u64, String> {
        let of = |process: &Child| {
            let path = format!("/proc/{}/statm", process.id());
            let statm = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
            let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
            Ok(pages.ok_or(format!("{path}: unexpected format"))? * rustix::param::page_size() as u64)
        };
        self.processes.iter().map(of).sum()
    }

    /// The highest resident memory that any one member has had.
    pub fn peak_bytes(&self) -> Result<u64, String> {
        self.processes.iter().try_fold(0, |peak, process| {
            let path = format!("/proc/{}/status", process.id());
            let status = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
            let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
            let kib = kib.and_then(|kib| kib.parse::<u64>().ok()).ok_or(format!("{path}: no VmHWM"))?;
            Ok(peak.max(kib << 10))
        })
    }

    /// The total CPU time that all members have used so far.
    pub fn processor_time(&self) -> Result<Duration, String> {
        self.processes.iter().map(|process| processor_time(process.id().to_string())).sum()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The CPU time that `process` (a PID or `self`) has used so far, with a resolution of 10 ms.
pub fn processor_time(process: impl AsRef<OsStr>) -> Result<Duration, String> {
    let path = Path::new("/proc").join(process.as_ref()).join("stat");
    let stat = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    // The name in parentheses may hold spaces. User and system time are the 12th and 13th field after it.
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(2);
    let ticks: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}
