//! Three processes of a store on this machine, with new data, and the time that they take of its processors.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use eraft_launcher::{Member, Process, Service, free_ports, serve, usage};
use tempfile::TempDir;

/// The members of each cluster.
const MEMBERS: u16 = 3;
/// A member that does not listen this long after its start has failed.
const START_MAX: Duration = Duration::from_secs(20);

pub struct Cluster {
    /// Where the members serve clients.
    pub addresses: Vec<SocketAddr>,
    processes: Vec<Process>,
    /// Data and logs, deleted at the end.
    directory: TempDir,
}

/// Returns addresses on which nobody listens.
fn free_addresses(count: u16) -> Result<Vec<SocketAddr>, String> {
    let first = free_ports(count).map_err(|error| format!("finding free ports: {error}"))?;
    Ok((first..first + count).map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect())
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
        for id in 1..=u64::from(MEMBERS) {
            let member = Member::Listed { id, cluster: &members.join(",") };
            let mut command = serve(Command::new(path), Service::Kv, member, cluster.directory.path());
            command.args(more);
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

    fn start(&mut self, command: Command, name: &str) -> Result<(), String> {
        let program = command.get_program().to_owned();
        let process = Process::start(command, &self.directory.path().join(format!("{name}.log")));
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
        process
            .signal(rustix::process::Signal::KILL)
            .then_some(())
            .ok_or(format!("the member at {address} has already exited"))
    }

    fn measure<T>(&self, of: impl Fn(u32) -> io::Result<T>) -> Result<Vec<T>, String> {
        self.processes.iter().map(|process| of(process.id()).map_err(|error| error.to_string())).collect()
    }

    /// The total resident memory of all members.
    pub fn resident_bytes(&self) -> Result<u64, String> {
        Ok(self.measure(|pid| usage::memory_bytes(pid, "VmRSS"))?.into_iter().sum())
    }

    /// The highest resident memory that any one member has had.
    pub fn peak_bytes(&self) -> Result<u64, String> {
        Ok(self.measure(|pid| usage::memory_bytes(pid, "VmHWM"))?.into_iter().fold(0, u64::max))
    }

    /// The total CPU time that all members have used so far.
    pub fn processor_time(&self) -> Result<Duration, String> {
        Ok(self.measure(usage::processor_time)?.into_iter().sum())
    }
}

/// The CPU time that a process has used so far.
pub fn processor_time(pid: u32) -> Result<Duration, String> {
    usage::processor_time(pid).map_err(|error| error.to_string())
}
