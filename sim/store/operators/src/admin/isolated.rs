//! Starts a node on a machine of its own, which cannot reach the run's nodes.

use std::net::SocketAddr;
use std::sync::Arc;

use eraft_env::random::Draws;
use eraft_env::{BoxFuture, Env};
use eraft_machine::kv::KvMachine;
use eraft_node::observe::Observer;
use eraft_node::replica::{Handle, Identity};
use eraft_node::service::node::{Asked, Node, NodeOptions, serve_with};
use eraft_sim_cluster::world::faultless;
use eraft_storage::Volume;
use tokio::sync::oneshot;

use super::Admin;

/// An isolated node, which runs until its machine is killed.
pub(super) struct Isolated {
    pub address: SocketAddr,
    /// Receives the replica once the node listens. Fails if the node refuses to start.
    pub ready: oneshot::Receiver<Handle<KvMachine>>,
    pub machine: madsim::task::NodeId,
}

impl Admin {
    /// Starts the node `identity` at a new address. `volume` is called on the node's machine.
    pub(super) fn start_isolated(
        &self,
        mut identity: Identity,
        volume: impl FnOnce() -> Arc<dyn Volume> + Send + 'static,
        observer: Arc<dyn Observer>,
    ) -> Isolated {
        let [.., high, low] = self.serial().to_be_bytes();
        let address = SocketAddr::from(([10, 1, high, low], 7000));
        identity.nodes.insert(identity.id, address);
        let mut options = NodeOptions::new(identity);
        (options.replica.heartbeat_ms, options.replica.election_timeout_ms) = (20, (40, 40));
        // This also shortens the wait for claims.
        options.replica.reconnect_backoff_ms = (10, 10);
        let (surroundings, (opened, ready)) = (self.isolated_surroundings(), oneshot::channel());
        let machine =
            KvMachine::new(Default::default(), self.world.mutants).expect("the default limits are valid");
        let node: BoxFuture<()> = Box::pin(async move {
            let never: BoxFuture<()> = Box::pin(std::future::pending());
            let node = Node {
                machine,
                options,
                asked: Asked::default(),
                volume: volume(),
                surroundings,
                observer,
                ctrlers: None,
                ready: Some(opened),
            };
            let _ = serve_with(node, |_| None, never).await;
        });
        let machine = self.world.handle.create_node().name("isolated").ip(address.ip()).build();
        self.world.machines.lock().push(machine.id());
        machine.spawn(node);
        Isolated { address, ready, machine: machine.id() }
    }

    /// Returns the environment of an isolated node or of its client.
    pub(super) fn isolated_surroundings(&self) -> Env {
        let draws = Draws::new(self.world.seed, &format!("isolated {}", self.serial()));
        Env {
            link: faultless::link_for_clients(),
            clock: Default::default(),
            draws,
            buggify: Default::default(),
        }
    }
}
