//! Nodes as processes on loopback, which can be killed and started again.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_client::history::Recorder;
use eraft_client::{Client, ClientOptions};
use eraft_launcher::{Member, Process, Service, serve, without_settings};
use eraft_proto::admin::Status;
use rustix::process::Signal;
use tempfile::TempDir;

use super::common::{free_addresses, status_at, surroundings, wait_for};
use super::records::{self, Record};
use super::shim;

/// The deadline of clients' operations. It is longer than a restart of all nodes.
const DEADLINE_MS: u64 = 60_000;

/// A cluster in a directory of its own. Its processes end when it is dropped.
pub struct Cluster {
    /// This comes first, so that the processes end before their directory is removed.
    running: BTreeMap<u64, Process>,
    home: TempDir,
    pub nodes: BTreeMap<NodeId, SocketAddr>,
    /// The nodes that new clients are told of.
    pub told: BTreeMap<NodeId, SocketAddr>,
    /// Further arguments of every node.
    arguments: Vec<&'static str>,
    /// Whether nodes run with the shim.
    is_recorded: bool,
    /// The number of times that each node was started.
    starts: BTreeMap<u64, u64>,
    /// For each node that joined a group: the member that it asked. A node that founded a group by itself has its own
    /// id here. The other nodes are started with the whole list.
    joined: BTreeMap<u64, u64>,
}

impl Cluster {
    pub fn new(count: u64, is_recorded: bool, arguments: &[&'static str]) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory");
        let nodes = free_addresses(count);
        for node in nodes.keys() {
            fs::create_dir(home.path().join(format!("disk{}", node.0))).expect("a directory");
        }
        Self {
            home,
            told: nodes.clone(),
            nodes,
            arguments: arguments.to_vec(),
            is_recorded,
            running: BTreeMap::new(),
            starts: BTreeMap::new(),
            joined: BTreeMap::new(),
        }
    }

    /// The address of node `id`.
    pub fn address(&self, id: u64) -> String {
        self.nodes[&NodeId(id)].to_string()
    }

    /// Starts node `id` as a group of its own.
    pub fn found(&mut self, id: u64) {
        self.joined.insert(id, id);
        self.start_again(id);
    }

    /// Starts node `id` with only the address of `through`, so that it joins the group of that node.
    pub fn join(&mut self, id: u64, through: u64) {
        self.joined.insert(id, through);
        self.start_again(id);
    }

    /// Starts node `id` as before.
    pub fn start_again(&mut self, id: u64) {
        self.start(id, &shim::Orders::default());
    }

    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().map(|node| node.0).collect()
    }

    /// The disk of node `id`. The node creates everything below this directory.
    pub fn disk(&self, id: u64) -> PathBuf {
        self.home.path().join(format!("disk{id}"))
    }

    /// The data directory of node `id`.
    pub fn directory(&self, id: u64) -> PathBuf {
        self.disk(id).join("db").join(format!("n{id}"))
    }

    /// The shim's records of the last process of node `id`.
    pub fn shim_log(&self, id: u64) -> PathBuf {
        self.file_of_last_start(id, "records")
    }

    pub fn records(&self, id: u64) -> Vec<Record> {
        records::read(&self.shim_log(id))
    }

    fn file_of_last_start(&self, id: u64, extension: &str) -> PathBuf {
        let start = self.starts.get(&id).copied().unwrap_or(0);
        self.home.path().join(format!("n{id}.{start}.{extension}"))
    }

    /// The text that the last process of node `id` wrote to standard error and standard output.
    pub fn stderr(&self, id: u64) -> String {
        Process::output(&self.file_of_last_start(id, "log"))
    }

    /// Starts node `id` without waiting for it.
    pub fn start(&mut self, id: u64, orders: &shim::Orders) {
        let program = Path::new(env!("CARGO_BIN_EXE_eraft"));
        assert!(!self.running.contains_key(&id), "n{id} runs");
        *self.starts.entry(id).or_default() += 1;
        let all = self.address_list();
        let through = self.joined.get(&id).map(|through| (*through, self.address(*through)));
        let member = match &through {
            None => Member::Listed { id, cluster: &all },
            Some((through, own)) if *through == id => Member::Listed { id: 1, cluster: own },
            Some((_, other)) => Member::Joining(other),
        };
        let mut command =
            serve(without_settings(Command::new(program)), Service::Kv, member, &self.disk(id).join("db"));
        command.args(&self.arguments);
        if self.is_recorded {
            shim::load(&mut command, &self.disk(id), &self.shim_log(id), orders);
        }
        let process = Process::start(command, &self.file_of_last_start(id, "log"));
        self.running.insert(id, process.expect("the binary starts"));
    }

    fn address_list(&self) -> String {
        Vec::from_iter(self.nodes.values().map(ToString::to_string)).join(",")
    }

    pub fn start_all(&mut self) {
        for id in self.ids() {
            self.start(id, &shim::Orders::default());
        }
    }

    /// Waits until node `id` listens. Returns its exit status if it ends before.
    pub fn listens(&mut self, id: u64) -> Result<(), ExitStatus> {
        wait_for("a node listens or ends", || {
            // The status is read first: if the node has ended, its whole output is there.
            let ended = self.ended(id);
            let listens = self.stderr(id).contains("listens on");
            if listens { Some(Ok(())) } else { ended.map(Err) }
        })
    }

    pub fn all_listen(&mut self) {
        for id in self.ids() {
            let listens = self.listens(id);
            assert!(listens.is_ok(), "n{id} ended: {listens:?}: {}", self.stderr(id));
        }
    }

    /// The exit status of node `id`, if it has ended.
    pub fn ended(&mut self, id: u64) -> Option<ExitStatus> {
        let status = self.running.get_mut(&id)?.ended();
        if status.is_some() {
            self.running.remove(&id);
        }
        status
    }

    /// Kills all nodes with `kill -9`, as nearly at the same time as possible.
    pub fn kill_all(&mut self) {
        for process in self.running.values_mut() {
            process.signal(Signal::KILL);
        }
        for (id, mut process) in std::mem::take(&mut self.running) {
            let status = process.wait().expect("a child");
            assert_eq!(status.code(), None, "n{id} ended by itself: {}", self.stderr(id));
        }
    }

    /// Kills one node.
    pub fn kill(&mut self, id: u64) {
        self.running.remove(&id).expect("it runs").kill();
    }

    /// Stops node `id` in order.
    pub fn stop(&mut self, id: u64) {
        self.running.get_mut(&id).expect("it runs").terminate();
        let status = wait_for("a node stops", || self.ended(id));
        assert!(status.success(), "{status}: {}", self.stderr(id));
    }

    /// Creates a client that is told of the nodes in `told`; without a change these are all.
    pub fn client(&self, recorder: Option<Arc<Recorder>>) -> Client {
        let mut options = ClientOptions::new(self.told.clone());
        options.deadline_ms = DEADLINE_MS;
        Client::new(options, surroundings(), recorder)
    }

    /// The process of node `id`, which runs.
    pub fn pid(&self, id: u64) -> u32 {
        self.running.get(&id).expect("it runs").id()
    }

    /// The status of node `id`, including what `eraft status` leaves out; `None` if the node does not answer.
    pub async fn status_of(&self, id: u64) -> Option<Status> {
        status_at(self.nodes[&NodeId(id)]).await
    }

    /// The status of all nodes; `None` if none answers.
    fn status(&self) -> Option<serde_json::Value> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_eraft"));
        command.args(["status", "-o", "json", "--cluster", &self.address_list()]);
        serde_json::from_slice(&command.output().expect("the binary starts").stdout).ok()
    }

    /// Returns the leader according to its own status. Waits until there is one.
    pub fn leader(&self) -> u64 {
        wait_for("a leader", || {
            let status = self.status()?;
            let leads =
                |node: &&serde_json::Value| node["role"] == "leader" && node["id"] == status["leader"];
            status["nodes"].as_array()?.iter().find(leads)?["id"].as_u64()
        })
    }

    /// Waits until all nodes have applied the same entries, and checks that their states are equal.
    pub fn assert_agreement(&self) {
        let states = wait_for("all nodes have applied the same", || {
            let status = self.status()?;
            let state =
                |node: &serde_json::Value| Some((node["applied"].as_u64()?, node["replica_hash"].clone()));
            let states: Vec<_> = status["nodes"].as_array()?.iter().map(state).collect::<Option<_>>()?;
            states.iter().all(|(applied, _)| *applied == states[0].0).then_some(states)
        });
        assert!(states.iter().all(|state| *state == states[0]), "applied and hash differ: {states:?}");
    }
}

/// The newest log of the log store of the node with this data directory.
pub fn newest_log(directory: &Path) -> PathBuf {
    let store = directory.join("stores/log");
    let entries = fs::read_dir(&store).unwrap_or_else(|error| panic!("{}: {error}", store.display()));
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.filter(|path| path.extension().is_some_and(|end| end == "log")).max().expect("a log")
}
