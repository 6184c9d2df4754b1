//! Sharded clusters, which `eraft up` runs with its defaults.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use eraft_client::Store;
use eraft_launcher::{Up, free_ports};
use futures_util::future::try_join_all;
use tempfile::TempDir;

use super::{Args, VALUE, connect, failed};
use crate::cluster::processor_time;
use crate::load::key;

pub const KEYS: u64 = 1_000;
/// Three controllers and two groups of three nodes.
const PORTS: u16 = 9;

pub struct Sharded {
    up: Up,
    port: u16,
    data: TempDir,
}

impl Sharded {
    /// Starts a new cluster, and writes all keys.
    pub async fn start(binary: &Path, args: &Args) -> Result<Self, String> {
        let data = tempfile::Builder::new().prefix("bench-etcd-").tempdir_in(&args.nodes.data);
        let data =
            data.map_err(|error| format!("creating a directory in {}: {error}", args.nodes.data.display()))?;
        let port = free_ports(PORTS).map_err(|error| format!("finding free ports: {error}"))?;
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
        self.up.stop();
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
        nodes.split_whitespace().filter_map(|pid| pid.parse().ok()).map(processor_time).sum()
    }
}

/// Runs `eraft up`, and waits until the cluster is ready.
fn up(binary: &Path, port: u16, data: &Path) -> Result<Up, String> {
    Up::start(Command::new(binary), &[], port, data)
        .map_err(|error| format!("starting {}: {error}", binary.display()))
}
