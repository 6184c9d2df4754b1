//! Starts, stops, kills and pauses the processes of a cluster.

pub mod layout;
pub mod nobody;
pub mod process;
pub mod status;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_launcher::{Member, Service, serve};
use eraft_sim_plan::scenario::places::Place;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use crate::net::Net;
use crate::shim::Control;
use layout::Layout;
use nobody::Nobody;
use process::{Process, eraft};

/// A node that was asked to stop and has not done so after this time is killed.
const STOP_MAX: Duration = Duration::from_secs(15);
/// The time between two looks at a process that is to end.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The settings with which node processes are started.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The path of the `eraft` binary.
    pub eraft: PathBuf,
    /// The directory for data and logs.
    pub home: PathBuf,
    /// Extra command-line arguments for every node.
    pub arguments: Vec<String>,
    /// Extra environment variables for every node.
    pub variables: Vec<(String, String)>,
    /// The mutant enabled in clients. Nodes read theirs from an environment variable.
    pub mutants: Mutants,
    /// The `LD_PRELOAD` library that injects disk and clock faults, if the run needs it.
    pub shim: Option<PathBuf>,
}

/// One node's process, or why it has none.
#[derive(Default)]
struct Slot {
    process: Option<Process>,
    /// The fault that has ended the process and will start it again.
    owner: Option<String>,
    /// It stays as it is.
    is_retired: bool,
    /// `Cluster::stop` has signalled the process and waits for its end.
    is_stopping: bool,
    /// A machine whose node has not begun yet.
    is_idle: bool,
    /// The addresses that the node was given to join a group, if it was added to one.
    joins: Option<String>,
    /// The orders for its disk and clocks.
    control: Option<Arc<Control>>,
    /// An injected disk fault allows the process to exit on its own.
    may_fail: bool,
    /// Its disk is full or returns errors now.
    has_failing_disk: bool,
    /// It has lost what it had on its disk, or a part of it.
    has_lost_data: bool,
    /// It belongs to no group any more.
    has_left: bool,
    /// A bit of its data has turned, and it may not have read it yet.
    is_rotten: bool,
    /// Its log is damaged, so it never works again once it has been read.
    has_bad_log: bool,
}

impl Slot {
    fn set_failing_disk(&mut self, is_failing: bool) {
        self.has_failing_disk = is_failing;
        self.may_fail |= is_failing;
    }

    /// Prepares for a new process, which a disk fault that has ended does not allow to exit.
    fn forget_past_disk_faults(&mut self) {
        self.may_fail = self.has_failing_disk || self.is_rotten;
    }

    /// Kills the process, and waits for its end. Returns false if there is none.
    fn kill(&mut self, owner: Option<&str>) -> bool {
        let Some(process) = self.process.take() else { return false };
        drop(process);
        self.owner = owner.map(str::to_owned);
        self.is_stopping = false;
        true
    }
}

/// The processes of a cluster. They are killed when the last clone is dropped.
#[derive(Clone)]
pub struct Cluster {
    setup: Arc<Setup>,
    layout: Arc<Layout>,
    slots: Arc<Mutex<BTreeMap<NodeId, Slot>>>,
    nobody: Arc<Nobody>,
}

impl Cluster {
    /// Creates a cluster without starting its processes.
    pub fn new(setup: Setup, layout: Layout) -> io::Result<Self> {
        std::fs::create_dir_all(setup.home.join("logs"))?;
        let mut slots = BTreeMap::new();
        for node in layout.nodes().values() {
            let control = setup.shim.as_ref().map(|_| Control::create(&control_path(&setup.home, node)));
            let control = control.transpose()?.map(Arc::new);
            slots.insert(node.id, Slot { is_idle: layout.is_spare(node.id), control, ..Slot::default() });
        }
        let (setup, layout, slots) = (Arc::new(setup), Arc::new(layout), Arc::new(Mutex::new(slots)));
        Ok(Self { setup, layout, slots, nobody: Arc::default() })
    }

    /// The nodes and their addresses.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The settings with which node processes are started.
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<NodeId, Slot>> {
        self.slots.lock()
    }

    /// Creates the network between these nodes, with one proxy per node.
    pub fn network(&self, seed: u64, listeners: BTreeMap<NodeId, std::net::TcpListener>) -> io::Result<Net> {
        let slots = Arc::downgrade(&self.slots);
        let running = move || {
            let Some(slots) = slots.upgrade() else { return Vec::new() };
            let slots = slots.lock();
            let running =
                slots.iter().filter_map(|(id, slot)| Some((Party::Node(*id), slot.process.as_ref()?.id())));
            running.collect()
        };
        let net = Net::new(seed, Arc::new(running));
        for (id, listener) in listeners {
            net.serve(id, listener, self.layout.nodes()[&id].listen)?;
        }
        Ok(net)
    }

    /// The addresses of groups that do not exist.
    pub fn nobody(&self) -> &Nobody {
        &self.nobody
    }

    /// The control file for a node's disk and clock faults, if the run uses the shim.
    pub fn control(&self, id: NodeId) -> Option<Arc<Control>> {
        self.slots().get(&id)?.control.clone()
    }

    /// The data directory of a node.
    pub fn directory(&self, id: NodeId) -> PathBuf {
        let directory = self.layout.nodes()[&id].directory(&self.db_of(id));
        if !self.layout.is_spare(id) {
            return directory;
        }
        // The group has given the node its number, and the directory is named by that.
        let given = directory.parent().and_then(|parent| std::fs::read_dir(parent).ok());
        let given =
            given.into_iter().flatten().flatten().map(|entry| entry.path()).find(|path| path.is_dir());
        given.unwrap_or(directory)
    }

    /// The directory that a node is given as `--db`. A joining node looks there for the data of an earlier join, so each
    /// spare machine has a directory of its own.
    fn db_of(&self, id: NodeId) -> PathBuf {
        match self.layout.is_spare(id) {
            true => self.db().join("spares").join(self.layout.nodes()[&id].name()),
            false => self.db(),
        }
    }

    /// Records that the node's disk fails from now on, so that its processes may exit on their own.
    pub fn let_fail(&self, id: NodeId) {
        if let Some(slot) = self.slots().get_mut(&id) {
            slot.set_failing_disk(true);
        }
    }

    /// Records that the node's disk works. Its running process may still exit because of an earlier error.
    pub(crate) fn disk_works(&self, id: NodeId) {
        if let Some(slot) = self.slots().get_mut(&id) {
            slot.set_failing_disk(false);
        }
    }

    /// Whether an injected fault allows the node to exit on its own.
    pub fn may_fail(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.may_fail)
    }

    /// Marks the node as having lost data and returns true, unless that would extend data loss beyond a
    /// minority of its group.
    pub fn may_lose_data(&self, id: NodeId) -> bool {
        let group = self.layout.of(self.layout.nodes()[&id].place);
        let mut slots = self.slots();
        let others = group.iter().filter(|other| **other != id && slots[other].has_lost_data).count();
        let may = others < (group.len() - 1) / 2;
        if let Some(slot) = slots.get_mut(&id).filter(|_| may) {
            slot.has_lost_data = true;
        }
        may
    }

    /// Records that a node was removed from its group. As in the simulator, it keeps running, because a
    /// client may know no other address.
    pub fn leave(&self, id: NodeId) {
        if let Some(slot) = self.slots().get_mut(&id) {
            slot.has_left = true;
        }
    }

    /// Records that a node's data is corrupt. `in_log` indicates whether the corruption is in its Raft log.
    pub fn spoil(&self, id: NodeId, in_log: bool) {
        if let Some(slot) = self.slots().get_mut(&id) {
            (slot.is_rotten, slot.may_fail) = (true, true);
            slot.has_bad_log |= in_log;
        }
    }

    /// Whether the node's Raft log is corrupt.
    pub fn has_bad_log(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.has_bad_log)
    }

    /// Whether the node has lost some or all of its data.
    pub fn has_lost_data(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.has_lost_data)
    }

    /// The parent directory of all nodes' data.
    pub fn db(&self) -> PathBuf {
        self.setup.home.join("db")
    }

    /// The node's log file.
    pub fn log(&self, id: NodeId) -> PathBuf {
        self.setup.home.join("logs").join(self.layout.nodes()[&id].name()).with_extension("log")
    }

    fn command(&self, id: NodeId, joins: Option<&str>) -> Command {
        let node = &self.layout.nodes()[&id];
        let ctrlers = self.layout.list(Place::Ctrlers);
        let service = match node.place {
            Place::Alone => Service::Kv,
            Place::Ctrlers => Service::Ctrler,
            Place::Group(group) => Service::Shard { group: group.0, ctrlers: &ctrlers },
        };
        let cluster = self.layout.list(node.place);
        let member = joins.map_or(Member::Listed { id: node.number, cluster: &cluster }, Member::Joining);
        let mut command = serve(eraft(&self.setup.eraft), service, member, &self.db_of(id));
        command.args(["--listen", &node.listen.to_string()]).args(&self.setup.arguments);
        command.envs(self.setup.variables.iter().map(|(name, value)| (name, value)));
        if let Some(shim) = &self.setup.shim {
            let disk = if joins.is_some() { self.db_of(id) } else { self.directory(id) };
            eraft_shim::inject_faults(&mut command, shim, &disk, &control_path(&self.setup.home, node));
        }
        command
    }

    /// Starts a node. Returns false if it is already running, is retired, or is a spare that has not joined.
    pub fn start(&self, id: NodeId) -> io::Result<bool> {
        let mut slots = self.slots();
        let Some(slot) = slots.get_mut(&id) else { return Ok(false) };
        if slot.process.is_some() || slot.is_retired || slot.is_idle {
            return Ok(false);
        }
        slot.owner = None;
        slot.forget_past_disk_faults();
        slot.process = Some(Process::start(self.command(id, slot.joins.as_deref()), &self.log(id))?);
        Ok(true)
    }

    /// Starts a spare node that joins the group of `members`, a list of addresses.
    pub fn join(&self, id: NodeId, members: &str) -> io::Result<bool> {
        if let Some(slot) = self.slots().get_mut(&id) {
            (slot.is_idle, slot.joins) = (false, Some(members.to_owned()));
        }
        self.start(id)
    }

    /// Kills all nodes and prevents them from restarting.
    pub fn end(&self) {
        for slot in self.slots().values_mut() {
            slot.is_retired = true;
            slot.kill(None);
        }
    }

    /// Starts all nodes.
    pub fn start_all(&self) -> io::Result<()> {
        self.layout.nodes().keys().try_for_each(|id| self.start(*id).map(drop))
    }

    /// Restarts the nodes that the fault `owner` killed.
    pub fn start_owned(&self, owner: &str) -> io::Result<()> {
        let owned = |slot: &Slot| slot.owner.as_deref() == Some(owner);
        let owned: Vec<NodeId> =
            self.slots().iter().filter(|(_, slot)| owned(slot)).map(|(id, _)| *id).collect();
        owned.into_iter().try_for_each(|id| self.start(id).map(drop))
    }

    /// Kills a node with SIGKILL. `owner` is the fault, if any, that will restart it. Returns false if the
    /// node is not running.
    pub fn kill(&self, id: NodeId, owner: Option<&str>) -> bool {
        self.slots().get_mut(&id).is_some_and(|slot| slot.kill(owner))
    }

    /// Kills nodes like [`Cluster::kill`], then calls `change` with the data directory and control file of
    /// each. No node can start until this returns. Returns the number of nodes killed.
    pub fn kill_and(
        &self,
        ids: impl Iterator<Item = NodeId>,
        owner: &str,
        mut change: impl FnMut(&Path, Option<&Control>) -> io::Result<()>,
    ) -> io::Result<usize> {
        let mut slots = self.slots();
        let mut killed = Vec::new();
        for id in ids {
            if slots.get_mut(&id).is_some_and(|slot| slot.kill(Some(owner))) {
                killed.push(id);
            }
        }
        for id in &killed {
            change(&self.directory(*id), slots[id].control.as_deref())?;
        }
        Ok(killed.len())
    }

    /// Shuts a node down gracefully. Returns false if it is not running or is already shutting down, since a
    /// second signal would make it exit immediately.
    pub async fn stop(&self, id: NodeId) -> bool {
        {
            let mut slots = self.slots();
            let Some(slot) = slots.get_mut(&id).filter(|slot| !slot.is_stopping) else { return false };
            slot.is_stopping = slot.process.as_mut().is_some_and(Process::terminate);
            if !slot.is_stopping {
                return false;
            }
        }
        let asked = Instant::now();
        while asked.elapsed() < STOP_MAX && !self.has_ended(id) {
            sleep(LOOK_EVERY).await;
        }
        self.kill(id, None)
    }

    fn has_ended(&self, id: NodeId) -> bool {
        self.slots()
            .get_mut(&id)
            .and_then(|slot| slot.process.as_mut())
            .is_none_or(|process| process.ended().is_some())
    }

    /// Pauses a node with SIGSTOP. Returns false if it is not running.
    pub fn pause(&self, id: NodeId) -> bool {
        self.slots().get_mut(&id).and_then(|slot| slot.process.as_mut()).is_some_and(Process::pause)
    }

    /// Resumes a paused node.
    pub fn resume(&self, id: NodeId) {
        if let Some(process) = self.slots().get_mut(&id).and_then(|slot| slot.process.as_mut()) {
            process.resume();
        }
    }

    /// Retires the node, so that it is not started again.
    pub fn retire(&self, id: NodeId) {
        if let Some(slot) = self.slots().get_mut(&id) {
            slot.is_retired = true;
        }
    }

    /// Restarts all nodes, including retired ones. A node with corrupt data restarts with an empty disk.
    /// Otherwise it might hit the corruption much later and exit when no fault explains it.
    pub fn revive(&self) -> io::Result<()> {
        let ids: Vec<NodeId> = self.layout.nodes().keys().copied().collect();
        for id in ids {
            if self.slots().get(&id).is_some_and(|slot| slot.is_rotten) {
                self.kill(id, None);
                let directory = self.directory(id);
                if directory.exists() {
                    std::fs::remove_dir_all(directory)?;
                }
            }
            if let Some(slot) = self.slots().get_mut(&id) {
                slot.is_retired = false;
                (slot.is_rotten, slot.has_bad_log) = (false, false);
                (slot.has_lost_data, slot.may_fail) = (false, false);
            }
            self.start(id)?;
        }
        Ok(())
    }

    /// The spare nodes, starting with those that were already started to join a group.
    pub fn spares(&self) -> Vec<NodeId> {
        let slots = self.slots();
        let spares = slots.iter().filter(|(_, slot)| slot.is_idle || slot.joins.is_some() && !slot.has_left);
        let (idle, started): (Vec<_>, Vec<_>) = spares.partition(|(_, slot)| slot.is_idle);
        started.into_iter().chain(idle).map(|(id, _)| *id).collect()
    }

    /// Whether the node is retired and will not be started again.
    pub fn is_retired(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.is_retired)
    }

    /// Whether the node has a process.
    pub fn is_up(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.process.is_some())
    }

    /// Whether the node is paused.
    pub fn is_paused(&self, id: NodeId) -> bool {
        self.slots().get(&id).and_then(|slot| slot.process.as_ref()).is_some_and(Process::is_paused)
    }

    /// Returns the nodes that have exited on their own since the last call, with their exit statuses. They
    /// count as down from then on.
    pub fn ended(&self) -> Vec<(NodeId, ExitStatus)> {
        let mut ended = Vec::new();
        for (id, slot) in self.slots().iter_mut().filter(|(_, slot)| !slot.is_stopping) {
            if let Some(status) = slot.process.as_mut().and_then(Process::ended) {
                slot.process = None;
                ended.push((*id, status));
            }
        }
        ended
    }

    /// The last `count` lines of a node's log file.
    pub fn last_lines(&self, id: NodeId, count: usize) -> Vec<String> {
        last_lines(&self.log(id), count)
    }
}

fn control_path(home: &Path, node: &layout::Node) -> PathBuf {
    home.join(node.name()).with_extension("control")
}

fn last_lines(path: &Path, count: usize) -> Vec<String> {
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text[text.len().saturating_sub(8 << 10)..]).into_owned();
    let lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines[lines.len().saturating_sub(count)..].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_excuses_only_the_processes_that_have_met_a_failing_disk() {
        let mut slot = Slot::default();
        slot.set_failing_disk(true);
        slot.forget_past_disk_faults();
        assert!(slot.may_fail, "the process has started during the fault");
        slot.set_failing_disk(false);
        assert!(slot.may_fail, "it may not have noticed the error yet");
        slot.forget_past_disk_faults();
        assert!(!slot.may_fail, "the next process has a working disk");
    }
}
