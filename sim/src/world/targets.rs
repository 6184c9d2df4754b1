//! Resolves a fault's target to nodes or clients when the fault fires.

use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_sim_cluster::net::Partition;
use eraft_sim_plan::scenario::{Present, Shape, Target};

use crate::world::Simulation;

impl Simulation {
    /// The parties that `target` stands for at this moment; `there` is the node on which the fault's trigger happened.
    pub(super) fn resolve(&self, target: &Target, there: Option<NodeId>, draw: &mut Draw) -> Vec<Party> {
        let present = Present {
            places: self.world.places(),
            clients: self.world.client_parties(),
            leader_of: &|nodes| self.world.leader_of(nodes),
            is_up: &|node| self.world.is_up(node),
            there,
        };
        target.resolve(&present, draw)
    }

    /// The cuts that `shape` makes round `hit`.
    pub(super) fn cuts(&self, shape: Shape, clients: bool, hit: &[Party], draw: &mut Draw) -> Vec<Partition> {
        let clients = if clients { self.world.client_parties() } else { Vec::new() };
        Partition::round(shape, hit, self.world.node_parties(), clients, draw)
    }
}
