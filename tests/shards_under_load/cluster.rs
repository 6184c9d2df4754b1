//! A sharded cluster that `eraft up` has started, with a third group beside it. All of their nodes can be killed.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use eraft_launcher::{Member, Process, Service, Up, address_list, serve};
use serde_json::Value;
use tempfile::TempDir;

use super::common::{free_ports, wait_for, wait_until};

/// The number of nodes in each group, and of controllers.
const REPLICAS: u16 = 3;

/// The bytes that a group fetches from others per second. The limit makes moves take long enough to interrupt them.
pub const PULL_BYTES_PER_SECOND: usize = 4 << 20;

/// A node, by the arguments that it is started with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    service: String,
    group: u64,
    id: u64,
}

pub struct Cluster {
    /// The nodes that this test has started. The processes come first, so that they end before their directory is removed.
    others: Vec<(Node, Process)>,
    _up: Up,
    home: TempDir,
    port: u16,
    /// The nodes in the output of `up`.
    nodes: Vec<Value>,
    /// The number of the latest config.
    config: u64,
}

impl Cluster {
    /// Starts two groups and three controllers, and waits until they serve.
    pub fn start() -> Self {
        let home = tempfile::tempdir().expect("a temporary directory");
        let port = free_ports(4 * REPLICAS);
        let begun = Instant::now();
        let up = Up::start(eraft(), &[], port, home.path()).expect("the cluster starts");
        let ready: Value = serde_json::from_str(&up.ready).expect("JSON");
        println!("ready after {:?}", begun.elapsed());
        let nodes = ready["nodes"].as_array().expect("nodes").clone();
        Self { home, port, _up: up, nodes, others: Vec::new(), config: 1 }
    }

    /// A directory that is removed with the cluster.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    pub fn ctrlers(&self) -> String {
        address_list(self.port, REPLICAS)
    }

    /// The group with its addresses, as `GID=A,B,C`.
    pub fn group(&self, group: u64) -> String {
        format!("{group}={}", self.addresses_of(group))
    }

    fn addresses_of(&self, group: u64) -> String {
        address_list(self.port + REPLICAS * (1 + (group - 100) as u16), REPLICAS)
    }

    pub fn start_group(&mut self, group: u64) {
        for id in 1..=u64::from(REPLICAS) {
            self.restart(Node { service: "shard".to_owned(), group, id });
        }
    }

    /// Starts a node.
    pub fn restart(&mut self, node: Node) {
        let ctrlers = self.ctrlers();
        let (service, cluster) = match node.group {
            0 => (Service::Ctrler, self.ctrlers()),
            group => (Service::Shard { group, ctrlers: &ctrlers }, self.addresses_of(group)),
        };
        let command = serve(eraft(), service, Member::Listed { id: node.id, cluster: &cluster }, self.home());
        let log = self.home().join(format!("again-{}-{}.log", node.group, node.id));
        self.others.push((node, Process::start(command, &log).expect("the binary starts")));
    }

    /// Runs a command to the controllers, which must make the next config.
    pub fn change(&mut self, arguments: &[&str]) {
        let said = self.run(arguments);
        self.expect_next_config(said["config"].as_u64().expect("a config number"));
    }

    /// Checks that a change has created the next config.
    #[track_caller]
    pub fn expect_next_config(&mut self, num: u64) {
        self.config += 1;
        assert_eq!(num, self.config);
    }

    fn run(&self, arguments: &[&str]) -> Value {
        let mut command = eraft();
        command.args(arguments).args(["-o", "json", "--timeout", "20s", "--ctrlers", &self.ctrlers()]);
        let output = command.output().expect("the binary starts");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {said}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    /// The shards that a group has in the latest config.
    pub fn shards_of(&self, group: u64) -> Vec<u64> {
        let config = self.run(&["query"]);
        let groups = config["groups"].as_array().expect("groups");
        let shards = groups.iter().find(|at| at["group"] == group).expect("the group")["shards"].clone();
        shards.as_array().expect("shards").iter().filter_map(Value::as_u64).collect()
    }

    /// Checks how many shards each group has in the latest config.
    pub fn expect_shards(&self, expected: &[(u64, usize)]) {
        for (group, shards) in expected {
            assert_eq!(self.shards_of(*group).len(), *shards, "group {group}");
        }
    }

    fn leaders(&self) -> Vec<Value> {
        let status = self.run(&["status"]);
        let nodes = status["nodes"].as_array().expect("nodes");
        nodes.iter().filter(|node| node["role"] == "leader").cloned().collect()
    }

    /// Waits until every group serves the shards that it has in the latest config, and no group keeps data of others.
    pub fn settles(&self) {
        let begun = Instant::now();
        let config = self.run(&["query"]);
        let groups = config["groups"].as_array().expect("groups");
        wait_until(|| {
            let leaders = self.leaders();
            let settled = groups.iter().all(|group| {
                leaders.iter().any(|leader| {
                    let shards = leader["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
                    let serving = shards.iter().filter(|shard| shard["state"] == "Serving");
                    let serving: Vec<&Value> = serving.map(|shard| &shard["shard"]).collect();
                    let owned: Vec<&Value> = group["shards"].as_array().expect("shards").iter().collect();
                    leader["group"] == group["group"]
                        && leader["config"].as_u64() >= Some(self.config)
                        && shards.len() == serving.len()
                        && serving == owned
                })
            });
            if settled { Ok(()) } else { Err(leaders) }
        });
        println!("config {} settled after {:?}", self.config, begun.elapsed());
    }

    /// Waits until no node of a group that left has data of any shard.
    pub fn has_nothing(&self, group: u64) {
        wait_until(|| {
            let status = self.run(&["status"]);
            let nodes = status["nodes"].as_array().expect("nodes");
            let members: Vec<_> = nodes.iter().filter(|node| node["group"] == group).collect();
            let is_empty = |node: &&Value| node["shards"].as_array().is_some_and(Vec::is_empty);
            let empty = members.iter().filter(|node| is_empty(node)).count();
            if empty == usize::from(REPLICAS) { Ok(()) } else { Err(status) }
        });
    }

    /// Returns the leader of a group. Waits until there is one.
    pub fn leader_of(&self, group: u64) -> Node {
        self.leader("shard", group)
    }

    /// Returns the controller that leads. Waits until there is one.
    pub fn leader_of_ctrlers(&self) -> Node {
        self.leader("ctrler", 0)
    }

    fn leader(&self, service: &str, group: u64) -> Node {
        let node = |id| Node { service: service.to_owned(), group, id };
        wait_for(&format!("{service} {group} has a leader"), || {
            let leaders = self.leaders();
            let leaders = leaders.iter().filter(|leader| node(0).is_mate(leader));
            let leader = leaders.max_by_key(|leader| leader["term"].as_u64())?;
            Some(node(leader["id"].as_u64().expect("an id")))
        })
    }

    /// Kills a node with `kill -9`.
    pub fn kill(&mut self, node: &Node) {
        println!("kill -9 of {node:?}");
        if let Some(place) = self.others.iter().position(|(other, _)| other == node) {
            return self.others.remove(place).1.kill();
        }
        let listed = self.nodes.iter().find(|other| node.is_mate(other) && other["id"] == node.id);
        let pid = listed.and_then(|node| node["pid"].as_u64()).expect("a process of `up`");
        // SAFETY: kill has no preconditions; each process of `up` is killed once, since it is not started again there.
        assert_eq!(unsafe { libc::kill(pid as i32, libc::SIGKILL) }, 0);
        self.nodes.retain(|node| node["pid"] != pid);
    }

    /// Waits until the replicas of each group have applied the same entries, and checks that their states are equal.
    pub fn replicas_agree(&self) {
        wait_until(|| {
            let status = self.run(&["status"]);
            let nodes = status["nodes"].as_array().expect("nodes");
            assert!(nodes.iter().all(|node| node["online"] == true), "{status:#}");
            let mut groups: BTreeMap<String, Vec<[&Value; 2]>> = BTreeMap::new();
            for node in nodes {
                let group = format!("{} {}", node["service"], node["group"]);
                groups.entry(group).or_default().push([&node["applied"], &node["replica_hash"]]);
            }
            if groups.values().all(|states| states.iter().all(|[applied, _]| *applied == states[0][0])) {
                assert!(
                    groups.values().all(|states| states.iter().all(|state| *state == states[0])),
                    "{status:#}"
                );
                return Ok(());
            }
            Err(status)
        });
    }
}

impl Node {
    /// Whether `node` belongs to the same Raft group.
    fn is_mate(&self, node: &Value) -> bool {
        node["service"] == self.service[..] && node["group"].as_u64().unwrap_or_default() == self.group
    }
}

/// The binary, with a bound that lets moves last.
pub fn eraft() -> Command {
    let mut command = super::common::eraft();
    command.env("ERAFT_PULL_BYTES_PER_SECOND_MAX", PULL_BYTES_PER_SECOND.to_string());
    command
}
