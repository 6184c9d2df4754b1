//! A group of three nodes whose admin ports tests can ask.

use std::process::Command;

use crate::admin::{get, sample};
use crate::support::{Said, Server, addresses, eraft, free_ports, run, serve, wait_until};

/// Long enough that the leader stays although the machine is busy. The first election takes as long.
const ELECTION_TIMEOUT: &str = "1s..2s";

pub struct Watched {
    nodes: Vec<Server>,
    cluster: String,
    /// The admin port of node 1. Those of the others follow.
    admin: u16,
    _directory: tempfile::TempDir,
}

impl Watched {
    /// Starts the nodes with these `flags`, and waits until one of them leads.
    pub fn start(flags: &[&str]) -> Self {
        let (directory, admin) = (tempfile::tempdir().unwrap(), free_ports(3));
        let cluster = addresses(free_ports(3), 3);
        let start = |id: u16| {
            let mut node = serve(id.into(), &cluster, directory.path());
            node.args(["--log-level", "off", "--election-timeout", ELECTION_TIMEOUT]);
            node.args(["--admin", &addresses(admin + id - 1, 1)]);
            Server::start(node.args(flags)).0
        };
        let nodes = (1..=3).map(start).collect();
        let group = Self { nodes, cluster, admin, _directory: directory };
        group.leader();
        group
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = eraft();
        command.args(arguments).env("ERAFT_CLUSTER", &self.cluster);
        command
    }

    pub fn run(&self, arguments: &[&str]) -> Said {
        run(&mut self.command(arguments))
    }

    /// The id of the leader, once there is one.
    pub fn leader(&self) -> u16 {
        wait_until(|| {
            let status = self.run(&["status", "-o", "json"]).json();
            status["leader"].as_u64().and_then(|id| id.try_into().ok()).ok_or(status)
        })
    }

    /// Sets the election timeout of node `id` to the range `time`. A leader without a majority, or without a member to take
    /// over, gives up after that time.
    pub fn gives_up_after(&self, id: u16, time: &str) {
        let at = self.cluster.split(',').nth(usize::from(id) - 1).expect("its address");
        let set = self.run(&["config", "set", "election-timeout", time, "--node", at]);
        assert_eq!(set.code, Some(0), "{set:?}");
    }

    /// The nodes besides `id`.
    pub fn others(id: u16) -> [u16; 2] {
        [id % 3 + 1, (id + 1) % 3 + 1]
    }

    pub fn node(&mut self, id: u16) -> &mut Server {
        &mut self.nodes[usize::from(id) - 1]
    }

    pub fn signal(&self, id: u16, signal: i32) {
        self.nodes[usize::from(id) - 1].signal(signal);
    }

    /// The status code and the body of `path` on the admin port of node `id`.
    pub fn get(&self, id: u16, path: &str) -> (u16, String) {
        get(self.admin + id - 1, path)
    }

    /// The value of a metric of node `id`. `name` includes its labels as they are written.
    pub fn metric(&self, id: u16, name: &str) -> f64 {
        sample(self.admin + id - 1, name).unwrap_or_else(|| panic!("n{id} has no {name}"))
    }

    /// As [`Watched::metric`]. What has not happened yet has no sample.
    pub fn count(&self, id: u16, name: &str) -> f64 {
        sample(self.admin + id - 1, name).unwrap_or_default()
    }

    /// The sum of a metric over all nodes.
    pub fn sum(&self, name: &str) -> f64 {
        (1..=3).map(|id| self.metric(id, name)).sum()
    }
}
