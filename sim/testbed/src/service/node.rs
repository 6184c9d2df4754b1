//! The handle through which a server learns its place in the cluster, and reports to the oracles.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use eraft_testbed_os::kernel::{self, Host};
use tokio::sync::{Mutex, mpsc};

use super::shared::Shared;
use crate::plan::host_name;
use crate::{NodeId, Rng};

/// One process of a node. Using it is optional: the service itself needs only `tokio` and `std`.
#[derive(Clone)]
pub struct Node {
    pub(super) shared: Arc<Shared>,
    pub(super) host: Host,
    pub(super) restarts: u64,
    pub(super) actions: Arc<Mutex<mpsc::UnboundedReceiver<(String, NodeId)>>>,
}

impl Node {
    /// The node's ID.
    pub fn id(&self) -> NodeId {
        self.shared.nodes[self.host]
    }

    /// The initial members of the cluster. A spare node is not among them.
    pub fn members(&self) -> &[NodeId] {
        &self.shared.plan.members
    }

    /// The spare nodes.
    pub fn spares(&self) -> &[NodeId] {
        &self.shared.plan.spares
    }

    /// The node's name in timelines, which is also its host name: `n2`, or for a role `worker2`.
    pub fn name(&self) -> String {
        self.shared.plan.name(self.id())
    }

    /// The nodes with a [role](crate::Sim::role).
    pub fn with_role(&self, role: &str) -> Vec<NodeId> {
        self.shared.plan.with_role(role)
    }

    /// Returns a new generator. It depends on the seed, and differs for each node and each call.
    pub fn rng(&self) -> Rng {
        self.shared.observe(|observer| observer.generator(self.id()))
    }

    /// The number of times that the node has been started before.
    pub fn restarts(&self) -> u64 {
        self.restarts
    }

    /// The node's own IP address, with a port.
    pub fn address(&self, port: u16) -> SocketAddr {
        (kernel::address(self.host), port).into()
    }

    /// The host name of any node with a port, such as `n2:7000`. It resolves through the simulated DNS.
    pub fn endpoint(&self, node: NodeId, port: u16) -> String {
        format!("{}:{port}", host_name(node))
    }

    /// An empty directory at the first start, whose files survive crashes.
    ///
    /// Each node has its own file system, so `/data` is the same directory. This path differs for each process, which helps
    /// with libraries that keep paths in statics, such as LevelDB.
    pub fn data_dir(&self) -> PathBuf {
        kernel::data_directory(self.host)
    }

    /// Returns one of `values`, chosen for the whole run. Shrinking prefers the first value, so list the simplest one first.
    #[track_caller]
    pub fn setting<T: Debug>(&self, name: &str, values: impl IntoIterator<Item = T>) -> T {
        self.shared.setting(name, values)
    }

    /// Waits for one of the [`Sim::actions`](crate::Sim::actions). Returns its name, and a random node that it is about.
    pub async fn next_action(&self) -> (String, NodeId) {
        match self.actions.lock().await.recv().await {
            Some(action) => action,
            None => std::future::pending().await,
        }
    }

    /// As [`Out::decided`](crate::Out::decided).
    pub fn decided(&self, index: u64, entry: impl Debug) {
        let entry = format!("{entry:?}");
        self.shared.observe(|observer| observer.decided(self.id(), index, entry));
    }

    /// As [`Out::stored`](crate::Out::stored).
    pub fn stored<E: Debug>(&self, first: u64, entries: impl IntoIterator<Item = E>) {
        let entries = entries.into_iter().map(|entry| format!("{entry:?}")).collect();
        self.shared.observe(|observer| observer.stored(self.id(), first, entries));
    }

    /// As [`Out::stored_snapshot`](crate::Out::stored_snapshot).
    pub fn stored_snapshot(&self, last: u64) {
        self.shared.observe(|observer| observer.stored_snapshot(self.id(), last));
    }

    /// As [`Out::label`](crate::Out::label).
    pub fn label(&self, label: &str) {
        self.shared.observe(|observer| observer.label(self.id(), label));
    }

    /// As [`Out::show`](crate::Out::show).
    pub fn show(&self, field: &str, value: impl Debug) {
        if self.shared.wants_fields {
            let value = format!("{value:?}");
            self.shared.observe(|observer| observer.show(self.id(), field, &value));
        }
    }

    /// Reports the state that [`converges_within`](crate::oracles::converges_within) compares. Call it after each change.
    pub fn state(&self, state: impl Debug) {
        let state = format!("{state:?}");
        self.shared.observe(|observer| observer.state(self.id(), state));
    }

    /// Adds an event to the timeline.
    pub fn note(&self, text: &str) {
        self.shared.observe(|observer| observer.event(self.id(), "note", format_args!("{text}")));
    }

    /// Fails the run in the name of one of your own invariants.
    pub fn violate(&self, invariant: &str, message: String) {
        self.shared.observe(|observer| observer.violate(self.id(), invariant, "", message));
    }
}
