//! The handle through which a server learns its place in the cluster, and reports to the oracles.

use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use eraft_testbed_os::kernel::{self, Host};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, mpsc};

use super::processes;
use super::reports::Report;
use super::shared::Shared;
use crate::plan::{NodeId, host_name};
use crate::rng::Rng;

/// One process of a node. Using it is optional: the service itself needs only `tokio` and `std`.
#[derive(Clone)]
pub struct Node {
    pub(crate) shared: Arc<Shared>,
    pub(crate) identity: Identity,
    actions: Arc<Mutex<mpsc::UnboundedReceiver<Action>>>,
}

/// The name of an action, and the node that it is about.
pub(crate) type Action = (String, NodeId);

/// What stays the same from one start of a node to its end.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub host: Host,
    pub restarts: u64,
    pub address: Ipv4Addr,
    data_dir: PathBuf,
}

impl Identity {
    pub fn new(host: Host, restarts: u64) -> Self {
        Self { host, restarts, address: kernel::address(host), data_dir: kernel::data_directory(host) }
    }
}

impl Node {
    /// Also returns the sender of its actions.
    pub(crate) fn new(shared: Arc<Shared>, identity: Identity) -> (Self, mpsc::UnboundedSender<Action>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self { shared, identity, actions: Arc::new(receiver.into()) }, sender)
    }

    pub(crate) fn report(&self, report: Report) -> u64 {
        processes::forward(report).unwrap_or_else(|report| report.apply(&self.shared, self.id()))
    }

    /// The node's ID.
    pub fn id(&self) -> NodeId {
        self.shared.nodes[self.identity.host]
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
        Rng(self.report(Report::Rng))
    }

    /// The number of times that the node has been started before.
    pub fn restarts(&self) -> u64 {
        self.identity.restarts
    }

    /// The node's own IP address, with a port.
    pub fn address(&self, port: u16) -> SocketAddr {
        (self.identity.address, port).into()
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
        self.identity.data_dir.clone()
    }

    /// Returns one of `values`, chosen for the whole run. Shrinking prefers the first value, so list the simplest one first.
    #[track_caller]
    pub fn setting<T: Debug>(&self, name: &str, values: impl IntoIterator<Item = T>) -> T {
        let mut values: Vec<T> = values.into_iter().collect();
        assert!(!values.is_empty(), "the setting `{name}` has no values; list at least one");
        let texts = values.iter().map(|value| format!("{value:?}")).collect();
        values.swap_remove(self.report(Report::Setting(name.to_owned(), texts)) as usize)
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
        self.report(Report::Decided(index, format!("{entry:?}")));
    }

    /// As [`Out::stored`](crate::Out::stored).
    pub fn stored<E: Debug>(&self, first: u64, entries: impl IntoIterator<Item = E>) {
        let entries = entries.into_iter().map(|entry| format!("{entry:?}")).collect();
        self.report(Report::Stored(first, entries));
    }

    /// As [`Out::stored_snapshot`](crate::Out::stored_snapshot).
    pub fn stored_snapshot(&self, last: u64) {
        self.report(Report::StoredSnapshot(last));
    }

    /// As [`Out::label`](crate::Out::label).
    pub fn label(&self, label: &str) {
        self.report(Report::Label(label.to_owned()));
    }

    /// As [`Out::show`](crate::Out::show).
    pub fn show(&self, field: &str, value: impl Debug) {
        // A message takes system calls, which must not depend on whether the run is drawn.
        if self.shared.wants_fields || processes::is_node() {
            self.report(Report::Show(field.to_owned(), format!("{value:?}")));
        }
    }

    /// Reports the state that [`converges_within`](crate::oracles::converges_within) compares. Call it after each change.
    pub fn state(&self, state: impl Debug) {
        self.report(Report::State(format!("{state:?}")));
    }

    /// Adds an event to the timeline.
    pub fn note(&self, text: &str) {
        self.report(Report::Note(text.to_owned()));
    }

    /// Fails the run in the name of one of your own invariants.
    pub fn violate(&self, invariant: &str, message: String) {
        self.report(Report::Violate(invariant.to_owned(), message));
    }
}
