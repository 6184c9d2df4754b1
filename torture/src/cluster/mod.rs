//! The processes of a cluster, and what may be done to them.

pub mod layout;
pub mod nobody;
pub mod process;
pub mod status;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use eraft::env::link::Party;
use eraft::mutants::Mutants;
use eraft::types::NodeId;
use eraft_sim::scenario::places::Place;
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

/// What the processes are started with.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The program.
    pub eraft: PathBuf,
    /// The directory for data and logs.
    pub home: PathBuf,
    /// Further arguments of every node.
    pub arguments: Vec<String>,
    /// Further variables of every node.
    pub variables: Vec<(String, String)>,
    /// The planted bug of the clients; nodes learn theirs from a variable.
    pub mutants: Mutants,
    /// The library by which disks fail and clocks go wrong, if a run needs it.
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
    /// Its disk has given it a reason to end by itself.
    may_fail: bool,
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
    /// Kills the process, and waits for its end. Returns false if there is none.
    fn kill(&mut self, owner: Option<&str>) -> bool {
        let Some(process) = self.process.take() else { return false };
        drop(process);
        self.owner = owner.map(str::to_owned);
        self.is_stopping = false;
        true
    }
}

/// The processes of a cluster. They end when the last clone is dropped.
#[derive(Clone)]
pub struct Cluster {
    setup: Arc<Setup>,
    layout: Arc<Layout>,
    slots: Arc<Mutex<BTreeMap<NodeId, Slot>>>,
    nobody: Arc<Nobody>,
}

impl Cluster {
    /// A cluster whose processes are not started yet.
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

    /// Where the nodes are.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// What the processes are started with.
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<NodeId, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The network between these nodes, with a proxy for each.
    pub fn network(&self, seed: u64, listeners: BTreeMap<NodeId, std::net::TcpListener>) -> io::Result<Net> {
        let slots = Arc::downgrade(&self.slots);
        let running = move || {
            let Some(slots) = slots.upgrade() else { return Vec::new() };
            let slots = slots.lock().unwrap_or_else(PoisonError::into_inner);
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

    /// The orders for the disk and the clocks of a node, if the run has the shim.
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

    /// From now on the node has a reason to end by itself.
    pub fn let_fail(&self, id: NodeId) {
        if let Some(slot) = self.slots().get_mut(&id) {
            slot.may_fail = true;
        }
    }

    /// Whether the node has a reason to end by itself.
    pub fn may_fail(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.may_fail)
    }

    /// Notes that a node loses data, if with it only a minority of its group has lost any. Otherwise returns false.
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

    /// Notes that a node was removed from its group. It runs on, as in the simulator: a client may have no other address.
    pub fn leave(&self, id: NodeId) {
        if let Some(slot) = self.slots().get_mut(&id) {
            slot.has_left = true;
        }
    }

    /// Notes that the data of a node is damaged, in its log or elsewhere.
    pub fn spoil(&self, id: NodeId, in_log: bool) {
        if let Some(slot) = self.slots().get_mut(&id) {
            (slot.is_rotten, slot.may_fail) = (true, true);
            slot.has_bad_log |= in_log;
        }
    }

    /// Whether the log of the node is damaged.
    pub fn has_bad_log(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.has_bad_log)
    }

    /// Whether the node has lost what it had on its disk.
    pub fn has_lost_data(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.has_lost_data)
    }

    /// The directory below which all nodes have their data.
    pub fn db(&self) -> PathBuf {
        self.setup.home.join("db")
    }

    /// The file with what a node says.
    pub fn log(&self, id: NodeId) -> PathBuf {
        self.setup.home.join("logs").join(self.layout.nodes()[&id].name()).with_extension("log")
    }

    fn command(&self, id: NodeId, joins: Option<&str>) -> Command {
        let node = &self.layout.nodes()[&id];
        let mut command = eraft(&self.setup.eraft);
        command.arg("serve");
        match node.place {
            Place::Alone => command.arg("kv"),
            Place::Ctrlers => command.arg("ctrler"),
            Place::Group(group) => command.args([
                "shard",
                "--gid",
                &group.to_string(),
                "--ctrlers",
                &self.layout.list(Place::Ctrlers),
            ]),
        };
        match joins {
            Some(members) => command.args(["--join", members]),
            None => {
                command.args(["--id", &node.number.to_string(), "--cluster", &self.layout.list(node.place)])
            }
        };
        command
            .args(["--listen", &node.listen.to_string(), "--db"])
            .arg(self.db_of(id))
            .args(&self.setup.arguments);
        command.envs(self.setup.variables.iter().map(|(name, value)| (name, value)));
        if let Some(shim) = &self.setup.shim {
            let disk = if joins.is_some() { self.db_of(id) } else { self.directory(id) };
            command.env("LD_PRELOAD", shim).env("ERAFT_TORTURE_DIR", disk);
            command.env("ERAFT_TORTURE_CONTROL", control_path(&self.setup.home, node));
        }
        command
    }

    /// Starts a node; false if it runs or does not come back.
    pub fn start(&self, id: NodeId) -> io::Result<bool> {
        let mut slots = self.slots();
        let Some(slot) = slots.get_mut(&id) else { return Ok(false) };
        if slot.process.is_some() || slot.is_retired || slot.is_idle {
            return Ok(false);
        }
        slot.owner = None;
        slot.process = Some(Process::start(self.command(id, slot.joins.as_deref()), &self.log(id))?);
        Ok(true)
    }

    /// Starts a spare machine, which `members` (a list of addresses) let into their group.
    pub fn join(&self, id: NodeId, members: &str) -> io::Result<bool> {
        if let Some(slot) = self.slots().get_mut(&id) {
            (slot.is_idle, slot.joins) = (false, Some(members.to_owned()));
        }
        self.start(id)
    }

    /// Kills all nodes for good.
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

    /// Starts the nodes that the fault `owner` has ended.
    pub fn start_owned(&self, owner: &str) -> io::Result<()> {
        let owned = |slot: &Slot| slot.owner.as_deref() == Some(owner);
        let owned: Vec<NodeId> =
            self.slots().iter().filter(|(_, slot)| owned(slot)).map(|(id, _)| *id).collect();
        owned.into_iter().try_for_each(|id| self.start(id).map(drop))
    }

    /// Kills a node with `kill -9`; `owner` will start it again, if there is one. Returns false if it does not run.
    pub fn kill(&self, id: NodeId, owner: Option<&str>) -> bool {
        self.slots().get_mut(&id).is_some_and(|slot| slot.kill(owner))
    }

    /// Kills nodes like [`Cluster::kill`], and then lets `change` have the directory and the orders of each. No node can be
    /// started before that is done. Returns how many were killed.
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

    /// Stops a node gracefully. Returns false if it does not run, or is being stopped: a second signal would end it at once.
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

    /// Lets a node stand still. Returns false if it does not run.
    pub fn pause(&self, id: NodeId) -> bool {
        self.slots().get_mut(&id).and_then(|slot| slot.process.as_mut()).is_some_and(Process::pause)
    }

    /// Lets a node go on.
    pub fn resume(&self, id: NodeId) {
        if let Some(process) = self.slots().get_mut(&id).and_then(|slot| slot.process.as_mut()) {
            process.resume();
        }
    }

    /// Leaves the node as it is.
    pub fn retire(&self, id: NodeId) {
        if let Some(slot) = self.slots().get_mut(&id) {
            slot.is_retired = true;
        }
    }

    /// Restarts the nodes that were to stay dead. A node whose data is damaged comes back with an empty disk: it may not have
    /// read that part yet, and would end much later, when no fault explains it.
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

    /// The spare machines, first those whose nodes were started to join a group.
    pub fn spares(&self) -> Vec<NodeId> {
        let slots = self.slots();
        let spares = slots.iter().filter(|(_, slot)| slot.is_idle || slot.joins.is_some() && !slot.has_left);
        let (idle, started): (Vec<_>, Vec<_>) = spares.partition(|(_, slot)| slot.is_idle);
        started.into_iter().chain(idle).map(|(id, _)| *id).collect()
    }

    /// Whether the node stays as it is.
    pub fn is_retired(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.is_retired)
    }

    /// Whether the node has a process.
    pub fn is_up(&self, id: NodeId) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.process.is_some())
    }

    /// Whether the node stands still.
    pub fn is_paused(&self, id: NodeId) -> bool {
        self.slots().get(&id).and_then(|slot| slot.process.as_ref()).is_some_and(Process::is_paused)
    }

    /// The nodes that have ended by themselves since the last call, and how. They count as down from now on.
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

    /// The last lines that a node has written.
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
