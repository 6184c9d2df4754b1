//! The nodes of one group inside the test's process. Each has a runtime of its own, and all of its tasks end with that.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use eraft_base::types::NodeId;
use eraft_node::replica::{Identity, Service};
use eraft_node::service::node::NodeError;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::PATIENCE;

/// The ID of every cluster.
pub const CLUSTER_ID: &str = "test";

/// The identity of node `id` among `nodes`.
pub fn identity(service: Service, id: u64, nodes: &BTreeMap<NodeId, SocketAddr>) -> Identity {
    Identity { cluster_id: CLUSTER_ID.to_owned(), service, id: NodeId(id), nodes: nodes.clone() }
}

struct Running {
    runtime: Runtime,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// The running nodes, by their IDs.
#[derive(Default)]
pub struct Nodes(BTreeMap<u64, Running>);

impl Nodes {
    /// Runs the future that `serve` returns, which must shut down when its argument completes. It must create its clock when it is
    /// first polled, because a clock starts a timer in the current runtime.
    pub fn start<F>(&mut self, id: u64, serve: impl FnOnce(BoxFuture<'static, ()>) -> F)
    where
        F: Future<Output = Result<(), NodeError>> + Send + 'static,
    {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let (stop, stopped) = oneshot::channel();
        let node = serve(stopped.map(drop).boxed());
        let task =
            runtime.spawn(async move { node.await.unwrap_or_else(|error| panic!("n{id} ended: {error}")) });
        self.0.insert(id, Running { runtime, stop, task });
    }

    /// The IDs of the running nodes.
    pub fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    /// Ends the node with all of its tasks, as a crash of its process does.
    pub fn end(&mut self, id: u64) {
        let running = self.0.remove(&id).expect("it runs");
        // The sender lives until the runtime is gone, so the node does not begin a graceful shutdown.
        running.runtime.shutdown_timeout(PATIENCE);
    }

    /// Shuts all nodes down gracefully, so that everything they have applied is in their stores.
    pub fn stop_all(&mut self) {
        for Running { runtime, stop, task } in std::mem::take(&mut self.0).into_values() {
            stop.send(()).expect("it runs");
            runtime.block_on(task).expect("it shuts down gracefully");
            runtime.shutdown_timeout(PATIENCE);
        }
    }
}
