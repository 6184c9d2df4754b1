//! Starts, monitors and stops the child processes of `up`.

use std::fmt;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures_util::future::select_all;
use serde::Serialize;
use tokio::process::{Child, Command};

use super::layout::{AdminPorts, Name, RaftGroup};
use super::resize::Order;
use crate::cli::common::client::surroundings;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::command_line;
use crate::cli::node::serve::node_directory;
use eraft_base::types::GroupId;
use eraft_node::replica::Service;
use eraft_storage::leveldb::private;

/// A node that has not stopped within this time is killed.
const STOP_MAX: Duration = Duration::from_secs(10);

/// The part at the end of a log that is searched for its last lines.
const LOG_TAIL_BYTES: u64 = 4096;
/// The number of last lines that are shown.
const LOG_TAIL_LINES: usize = 5;

/// The nodes, group by group, in the order in which they were started.
pub(super) struct Children {
    nodes: Vec<Node>,
    program: PathBuf,
    data: PathBuf,
    cluster_id: String,
    /// The controllers that the nodes of the other groups are told.
    ctrlers: String,
    admin: Option<AdminPorts>,
    /// Whether shard nodes are started with `--data-lost`.
    data_lost: bool,
}

struct Node {
    name: Name,
    address: SocketAddr,
    admin: Option<SocketAddr>,
    log: PathBuf,
    /// The command that starts the node again, for a user who needs it.
    command: String,
    /// The process; `None` once it has ended.
    child: Option<Child>,
}

/// A node whose process has exited.
pub(super) struct Ended {
    name: Name,
    status: Result<ExitStatus, String>,
    /// Whether `up` has asked it to stop.
    asked: bool,
    log: PathBuf,
    last_lines: Vec<String>,
    command: String,
}

/// The fields of a node in JSON output.
#[derive(Serialize)]
pub(super) struct Listed<'a> {
    service: &'static str,
    group: Option<GroupId>,
    id: u64,
    address: String,
    /// Its admin port, if `--admin-port-base` gives it one.
    #[serde(skip_serializing_if = "Option::is_none")]
    admin: Option<String>,
    pid: Option<u32>,
    log: &'a Path,
}

impl Children {
    /// Starts one process for each node. If one cannot be started, those before it end with this process.
    pub(super) fn start(
        groups: &[RaftGroup],
        data: &Path,
        cluster_id: &str,
        admin: Option<AdminPorts>,
        data_lost: bool,
    ) -> Result<Self, Failure> {
        let program = std::env::current_exe().map_err(|error| {
            Failure::new(Code::Internal, format!("cannot locate the eraft executable: {error}"))
        })?;
        let ctrlers = groups.iter().find(|group| group.service == Service::Ctrler);
        let ctrlers = ctrlers.map(|group| group.cluster().to_string()).unwrap_or_default();
        let (data, cluster_id) = (data.to_owned(), cluster_id.to_owned());
        let mut children = Self { nodes: Vec::new(), program, data, cluster_id, ctrlers, admin, data_lost };
        for group in groups {
            let cluster = group.cluster().to_string();
            for (id, address) in &group.nodes {
                children.add(Name { service: group.service, id: *id }, *address, &cluster)?;
            }
        }
        Ok(children)
    }

    /// Starts one more node. `cluster` has the nodes of its group.
    fn add(&mut self, name: Name, address: SocketAddr, cluster: &str) -> Result<(), Failure> {
        let mut command = Command::new(&self.program);
        // The variables would make all nodes listen on one address, or join another group.
        // Each node has a log of its own.
        for name in ["ERAFT_LISTEN", "ERAFT_JOIN", "ERAFT_ADMIN", "ERAFT_LOG_FILE"] {
            command.env_remove(name);
        }
        // They are for commands, and the nodes of this machine need no TLS.
        for name in ["ERAFT_TLS_CA", "ERAFT_TLS_CERT", "ERAFT_TLS_KEY"] {
            command.env_remove(name);
        }
        command.arg("serve").args(match name.service {
            Service::Kv => vec!["kv".to_owned()],
            Service::Ctrler => vec!["ctrler".to_owned()],
            Service::Shard(gid) => {
                ["shard", "--gid", &gid.to_string(), "--ctrlers", &self.ctrlers].map(str::to_owned).into()
            }
        });
        command.args(["--id", &name.id.0.to_string(), "--cluster", cluster]);
        command.args(["--default-cluster", "--cluster-id", &self.cluster_id, "--db"]).arg(&self.data);
        if self.data_lost && matches!(name.service, Service::Shard(_)) {
            command.arg("--data-lost");
        }
        let admin = self.admin.and_then(|admin| admin.of(address));
        if let Some(admin) = admin {
            command.args(["--admin", &admin.to_string()]);
        }
        // The log lies beside the node's directory, because only the node writes into that.
        let log = node_directory(&self.data, name.service, name.id).with_extension("log");
        let node = Node::start(name, (address, admin), log, command)?;
        // The nodes of a group stand together, because they are stopped together.
        let place = self.nodes.iter().rposition(|node| node.name.service == name.service);
        self.nodes.insert(place.map_or(self.nodes.len(), |place| place + 1), node);
        Ok(())
    }

    /// Starts or stops a node while the cluster runs. Returns how the node ended, if it was stopped.
    pub(super) async fn obey(&mut self, order: Order) -> Result<Option<Ended>, Failure> {
        match order {
            Order::Start { name, address, cluster } => self.add(name, address, &cluster).map(|()| None),
            Order::Stop(name) => {
                let Some(place) = self.nodes.iter().position(|node| node.name == name) else {
                    return Ok(None);
                };
                let ended = self.nodes[place].stop().await;
                self.nodes.remove(place);
                Ok(ended)
            }
        }
    }

    /// The number of running nodes.
    pub(super) fn running(&self) -> usize {
        self.nodes.iter().filter(|node| node.child.is_some()).count()
    }

    /// The paths of the logs.
    pub(super) fn logs(&self) -> String {
        let logs: Vec<_> = self.nodes.iter().map(|node| node.log.display().to_string()).collect();
        logs.join(", ")
    }

    pub(super) fn list(&self) -> impl Iterator<Item = Listed<'_>> {
        self.nodes.iter().map(|node| {
            let (service, group) = match node.name.service {
                Service::Kv => ("kv", None),
                Service::Ctrler => ("ctrler", None),
                Service::Shard(group) => ("shard", Some(group)),
            };
            let (id, address) = (node.name.id.0, node.address.to_string());
            Listed {
                service,
                group,
                id,
                address,
                admin: node.admin.map(|admin| admin.to_string()),
                pid: node.child.as_ref().and_then(Child::id),
                log: &node.log,
            }
        })
    }

    /// Waits until a node exits unexpectedly; never returns if none is running. Cancel-safe.
    pub(super) async fn next_end(&mut self) -> Ended {
        let waiting = self.nodes.iter_mut().filter_map(|node| {
            let child = node.child.as_mut()?;
            let name = node.name;
            Some(Box::pin(async move { (name, child.wait().await) }))
        });
        let waiting: Vec<_> = waiting.collect();
        if waiting.is_empty() {
            return std::future::pending().await;
        }
        let ((name, status), ..) = select_all(waiting).await;
        let node = self.nodes.iter_mut().find(|node| node.name == name).expect("only members are waited for");
        node.ended(status.map_err(|error| error.to_string()), false)
    }

    /// Stops the nodes one after the other, so that the rest can still elect a leader and answer. Begins with the group
    /// that was started last, so the controllers stop last.
    pub(super) async fn stop_in_order(&mut self) -> Vec<Ended> {
        let mut all = Vec::new();
        for group in self.nodes.chunk_by_mut(|a, b| a.name.service == b.name.service).rev() {
            for node in group {
                all.extend(node.stop().await);
            }
        }
        all
    }
}

impl Node {
    /// Starts the node that listens on the first address, with its admin port on the second one.
    fn start(
        name: Name,
        (address, admin): (SocketAddr, Option<SocketAddr>),
        log: PathBuf,
        mut command: Command,
    ) -> Result<Self, Failure> {
        let failed =
            |what: String, error: std::io::Error| Failure::new(Code::Unhealthy, format!("{what}: {error}"));
        if let Some(directory) = log.parent() {
            private::create_directories(directory)
                .map_err(|error| failed(format!("cannot create directory {}", directory.display()), error))?;
        }
        let open = || -> std::io::Result<(File, File)> {
            let file = private::options().create(true).append(true).open(&log)?;
            Ok((file.try_clone()?, file))
        };
        let (stdout, stderr) =
            open().map_err(|error| failed(format!("cannot open {}", log.display()), error))?;
        let shown = shown(&command);
        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).process_group(0).kill_on_drop(true);
        end_with_parent(&mut command);
        let child = command.spawn().map_err(|error| failed(format!("cannot start {shown}"), error))?;
        Ok(Self { name, address, admin, log, command: shown, child: Some(child) })
    }

    /// Stops the node, if it runs.
    async fn stop(&mut self) -> Option<Ended> {
        let child = self.child.as_mut()?;
        terminate(child);
        let status = match surroundings() {
            Ok(around) => around.clock.timeout(STOP_MAX, child.wait()).await,
            Err(_) => None,
        };
        let status = match status {
            Some(status) => status.map_err(|error| error.to_string()),
            None => match child.kill().await {
                Ok(()) => Err(format!("killed because it did not stop within {} s", STOP_MAX.as_secs())),
                Err(error) => Err(format!("could not be killed: {error}")),
            },
        };
        Some(self.ended(status, true))
    }

    fn ended(&mut self, status: Result<ExitStatus, String>, asked: bool) -> Ended {
        self.child = None;
        let last_lines = last_lines(&self.log).unwrap_or_default();
        let (log, command) = (self.log.clone(), self.command.clone());
        Ended { name: self.name, status, asked, log, last_lines, command }
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.name;
        match &self.status {
            Ok(status) if self.asked && status.success() => return write!(f, "{node} stopped"),
            Ok(status) => write!(f, "{node} exited: {status}")?,
            Err(reason) => write!(f, "{node}: {reason}")?,
        }
        write!(f, "; last lines of {}:", self.log.display())?;
        for line in &self.last_lines {
            write!(f, "\n  {line}")?;
        }
        if !self.asked {
            write!(f, "\nThe cluster continues without {node}. To restart it, run: {}", self.command)?;
        }
        Ok(())
    }
}

fn shown(command: &Command) -> String {
    let command = command.as_std();
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    command_line(words.iter().map(|word| &**word))
}

/// Asks the child to stop. If it has ended already, its id is not used again before it is waited for.
fn terminate(child: &Child) {
    if let Some(pid) = child.id().and_then(|pid| libc::pid_t::try_from(pid).ok()) {
        // SAFETY: kill has no preconditions; `pid` is our own child, not waited for yet.
        unsafe { libc::kill(pid, libc::SIGTERM) };
    }
}

/// Makes the kernel stop the child when this process exits, even if it is killed. The signal is sent when the *thread*
/// that started the child exits; that is the main thread, which runs the command.
#[cfg(target_os = "linux")]
fn end_with_parent(command: &mut Command) {
    // SAFETY: between fork and exec only prctl is called, which is async-signal-safe.
    unsafe {
        command.pre_exec(|| {
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM) == 0 {
                Ok(())
            } else {
                Err(std::io::Error::last_os_error())
            }
        });
    }
}

#[cfg(not(target_os = "linux"))]
fn end_with_parent(_: &mut Command) {}

/// Returns the last lines of a log.
fn last_lines(path: &Path) -> std::io::Result<Vec<String>> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut tail = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut tail)?;
    let tail = String::from_utf8_lossy(&tail);
    let lines: Vec<String> = tail.lines().map(str::to_owned).collect();
    Ok(lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].to_vec())
}
