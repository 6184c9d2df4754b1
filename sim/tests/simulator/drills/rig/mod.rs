//! The rig on which drills run real nodes. `replica`, `membership` and `runbooks` each add a thin layer to it.
//!
//! A drill gets a [`Rig`], adds a [`Machine`] for each node, and starts a [`Process`] on it with a [`Launch`]. The process has a
//! [`Disk`] and a [`Network`] without faults until the drill adds some, and a [`Recorder`] of its events. A scripted [`Peer`] stands in
//! for another node.

mod disk;
mod events;
mod machine;
mod network;
mod peer;
mod process;
pub(super) mod rpc;
mod waiting;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use parking_lot::Mutex;

use eraft_env::Env;
use eraft_env::buggify::{Buggify, Point, Switchboard};
use eraft_env::link::Party;
use eraft_env::random::{Draw, Draws};
use eraft_env::timers::Clock;
use eraft_node::replica::Identity;
use eraft_node::service::node::NodeOptions;

use crate::drills::{Checked, Choose as _, Lab};
pub(super) use disk::{Disk, Kind};
pub(super) use events::{Core, Events, Recorder};
pub(super) use machine::Machine;
pub(super) use network::Network;
pub(super) use peer::{Behavior, Conduct, Discovery, Outgoing, Peer, Received, Script, rejection_of};
pub(super) use process::{Launch, Parts, Process, Program};
pub(super) use waiting::{Pending, Polling, settle, until};

/// The address of the machine on which the drill and its scripted peers run.
const DRILL_IP: [u8; 4] = [10, 0, 0, 1];
const PORT: u16 = 7000;

/// The machines, random choices and switches of one run of a drill. Clones share them.
#[derive(Clone)]
pub(super) struct Rig {
    lab: Lab,
    draw: Arc<Mutex<Draw>>,
    machines: Arc<AtomicU16>,
    forced: Arc<Forced>,
}

impl Rig {
    /// Runs `drill` on a machine of its own.
    pub async fn run<F: Future<Output = Checked> + 'static>(
        lab: Lab,
        drill: impl FnOnce(Self) -> F + Send + 'static,
    ) -> Checked {
        let machine = lab.machine(DRILL_IP);
        let draw = Arc::new(Mutex::new(lab.draw()));
        let rig = Self { lab, draw, machines: Arc::default(), forced: Arc::default() };
        Lab::run_on(machine, move || drill(rig)).await
    }

    /// Adds a machine.
    pub fn machine(&self) -> Machine {
        let number = self.machines.fetch_add(1, Ordering::Relaxed) + 1;
        let [high, low] = number.to_be_bytes();
        let address = SocketAddr::from(([10, 1, high, low], PORT));
        Machine { id: self.lab.machine(address.ip()).id(), address }
    }

    /// The address of the scripted peer `number` on the drill's machine. Connections are refused unless that peer was started.
    pub fn peer_address(&self, number: u64) -> SocketAddr {
        SocketAddr::from((DRILL_IP, PORT + number as u16))
    }

    /// Returns the default options of a node, with the mutant of this run.
    pub fn options(&self, identity: Identity) -> NodeOptions {
        let mut options = NodeOptions::new(identity);
        options.raft.mutants = self.lab.mutants;
        options
    }

    /// Returns the environment for a new process or client, with a clock of its own and a network without faults.
    pub fn env(&self) -> Env {
        Env {
            link: Network::default().link(),
            clock: Clock::default(),
            draws: Draws::new(self.between(0, u64::MAX - 1), "rig"),
            // `Forced` ignores the party.
            buggify: Buggify::new(self.forced.clone(), Party::Client(0)),
        }
    }

    /// Makes a buggify point fire always or never, in every process. By default, no point fires.
    pub fn force(&self, point: Point, is_forced: bool) {
        let mut points = self.forced.0.lock();
        if is_forced {
            points.insert(point);
        } else {
            points.remove(&point);
        }
    }

    /// Samples a number in `low..=high`.
    pub fn between(&self, low: u64, high: u64) -> u64 {
        self.draw.lock().between(low, high)
    }

    pub fn chance(&self, probability: f64) -> bool {
        self.draw.lock().chance(probability)
    }

    /// Samples one of `items`, which must not be empty.
    pub fn pick<T: Clone>(&self, items: &[T]) -> T {
        self.draw.lock().one_of(items)
    }

    pub fn shuffle<T>(&self, items: &mut [T]) {
        self.draw.lock().shuffle(items);
    }
}

/// The buggify points that always fire.
#[derive(Default)]
struct Forced(Mutex<BTreeSet<Point>>);

impl Switchboard for Forced {
    fn forces(&self, _: Party, point: Point) -> bool {
        self.0.lock().contains(&point)
    }
}
