//! A key-value group inside the test's process, whose nodes can be started and ended.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_client::{Client, ClientOptions};
use eraft_machine::kv::KvMachine;
use eraft_node::observe::NoObserver;
use eraft_node::replica::{Options, Service};
use eraft_node::service::node::{NodeError, NodeOptions, serve};
use eraft_proto::admin::Status;
use eraft_storage::Volume;
use tokio::runtime::Runtime;

use super::common::in_process::{Nodes, identity};
use super::common::{free_addresses, status_at, surroundings};
use super::volume::Watched;

/// Options under which the log holds less than a few keys: a state cannot be built from it, and a new follower cannot
/// do without a snapshot.
pub fn short_log() -> Options {
    Options {
        heartbeat_ms: 10,
        election_timeout_ms: (60, 120),
        apply_flush_ms: 10,
        log_bytes_max: 4 << 10,
        reconnect_backoff_ms: (5, 20),
        ..Options::default()
    }
}

/// A group of nodes on loopback.
pub struct Group {
    pub nodes: BTreeMap<NodeId, SocketAddr>,
    pub options: Options,
    running: Nodes,
    /// The runtime of clients and status requests.
    pub here: Runtime,
}

impl Group {
    pub fn new(count: u64, options: Options) -> Self {
        let here = Runtime::new().expect("a runtime");
        Self { nodes: free_addresses(count), options, running: Nodes::default(), here }
    }

    pub fn start(&mut self, id: u64, volume: &Watched) {
        self.start_on(id, Arc::new(volume.clone()));
    }

    pub fn start_on(&mut self, id: u64, volume: Arc<dyn Volume>) {
        let process = self.process(id, volume);
        self.running.start(id, |_| process);
    }

    /// The future that runs a node. It ends if the node cannot go on.
    pub fn process(
        &self,
        id: u64,
        volume: Arc<dyn Volume>,
    ) -> impl Future<Output = Result<(), NodeError>> + Send + use<> {
        let mut options = NodeOptions::new(identity(Service::Kv, id, &self.nodes));
        options.replica = self.options.clone();
        // The clock is created inside the runtime, because it starts a timer there.
        async move {
            let (here, observer) = (surroundings(), Arc::new(NoObserver));
            let end = std::future::pending();
            serve(KvMachine::default(), options, volume, here, observer, None, end).await
        }
    }

    /// Ends the node with all of its tasks, as a crash of its process does.
    pub fn end(&mut self, id: u64) {
        self.running.end(id);
    }

    /// The status of node `id`; `None` if it does not answer.
    pub fn status(&self, id: u64) -> Option<Status> {
        self.here.block_on(status_at(self.nodes[&NodeId(id)]))
    }

    pub fn client(&self) -> Client {
        let _inside = self.here.enter();
        Client::new(ClientOptions::new(self.nodes.clone()), surroundings(), None)
    }
}
