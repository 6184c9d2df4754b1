//! Sharded clusters, which `eraft up` runs with its defaults.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use eraft::client::Store;
use futures_util::future::try_join_all;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{Args, VALUE, connect, failed};
use crate::cluster::processor_time;
use crate::load::key;

pub const KEYS: u64 = 1_000;
/// Three controllers and two groups of three nodes.
const PORTS: u16 = 9;

pub struct Sharded {
    up: Child,
    port: u16,
    data: TempDir,
}

impl Sharded {
    /// Starts a new cluster, and writes all keys.
    pub async fn start(binary: &Path, args: &Args) -> Result<Self, String> {
        let data = tempfile::Builder::new().prefix("bench-etcd-").tempdir_in(&args.nodes.data);
        let data =
            data.map_err(|error| format!("creating a directory in {}: {error}", args.nodes.data.display()))?;
        // These ports are below the range from which outgoing connections get theirs.
        let is_free =
            |first: &u16| (*first..first + PORTS).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok());
        let port =
            (7_431..8_000).step_by(PORTS.into()).find(is_free).ok_or("the ports 7431 to 8000 are in use")?;
        let cluster = Self { up: up(binary, port, data.path())?, port, data };
        let store = cluster.store().await?;
        try_join_all((0..KEYS).map(|number| store.put(key(number), VALUE))).await.map_err(failed)?;
        store.close().await;
        Ok(cluster)
    }

    pub fn controllers(&self) -> [SocketAddr; 3] {
        [0, 1, 2].map(|nth| ([127, 0, 0, 1], self.port + nth).into())
    }

    pub async fn store(&self) -> Result<Store, String> {
        Ok(connect(&self.controllers(), 1).await?.remove(0))
    }

    /// Restarts all nodes with `binary`, on the same data.
    pub fn upgrade(&mut self, binary: &Path) -> Result<(), String> {
        self.stop();
        self.up = up(binary, self.port, self.data.path())?;
        Ok(())
    }

    /// The total CPU time that all nodes have used so far.
    pub fn processor_time(&self) -> Result<Duration, String> {
        let failed = |error| format!("listing the nodes of process {}: {error}", self.up.id());
        let mut nodes = String::new();
        for thread in fs::read_dir(format!("/proc/{}/task", self.up.id())).map_err(failed)? {
            nodes += &fs::read_to_string(thread.map_err(failed)?.path().join("children")).map_err(failed)?;
        }
        nodes.split_whitespace().map(processor_time).sum()
    }

    fn stop(&mut self) {
        if let Ok(None) = self.up.try_wait() {
            let _ = kill_process(Pid::from_child(&self.up), Signal::TERM);
            let _ = self.up.wait();
        }
    }
}

impl Drop for Sharded {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs `eraft up`, and waits until the cluster is ready.
fn up(binary: &Path, port: u16, data: &Path) -> Result<Child, String> {
    let mut command = Command::new(binary);
    command.args(["up", "-o", "json", "--port-base", &port.to_string(), "--data"]).arg(data.join("cluster"));
    let log = data.join("up.log");
    let up = File::create(&log).and_then(|log| command.stdout(Stdio::piped()).stderr(log).spawn());
    let mut up = up.map_err(|error| format!("starting {}: {error}", binary.display()))?;
    match up.stdout.as_mut().and_then(|output| BufReader::new(output).lines().next()) {
        Some(_) => Ok(up),
        None => {
            let _ = up.wait();
            Err(format!(
                "`{} up` has exited: {}",
                binary.display(),
                fs::read_to_string(log).unwrap_or_default()
            ))
        }
    }
}
