//! Resolves a fault's target to nodes or clients when the fault fires.

use eraft::env::link::Party;
use eraft::env::random::Draw;
use eraft::types::NodeId;

use super::World;
use crate::net::Partition;
use crate::observer::NodeView;
use crate::scenario::{Present, Shape, Target};

impl World {
    /// The parties that `target` stands for at this moment; `there` is the node on which the fault's trigger happened.
    pub(super) fn resolve(&self, target: &Target, there: Option<NodeId>, draw: &mut Draw) -> Vec<Party> {
        let present = Present {
            places: self.places(),
            clients: self.client_parties(),
            leader_of: &|nodes| self.leader_of(nodes),
            is_up: &|node| self.is_up(node),
            there,
        };
        target.resolve(&present, draw)
    }

    /// The leader of the latest term among `nodes`, which are a group.
    pub(crate) fn leader_of(&self, nodes: &[NodeId]) -> Option<NodeId> {
        let views = self.watcher.views();
        let is_leader = |id: &NodeId, view: &NodeView| view.is_up && view.is_leader && nodes.contains(id);
        let leaders = views.iter().filter(|(id, view)| is_leader(id, view));
        leaders.max_by_key(|(_, view)| view.term).map(|(id, _)| *id)
    }

    /// The cuts that `shape` makes round `hit`.
    pub(super) fn cuts(&self, shape: Shape, clients: bool, hit: &[Party], draw: &mut Draw) -> Vec<Partition> {
        let clients = if clients { self.client_parties() } else { Vec::new() };
        Partition::round(shape, hit, self.node_parties(), clients, draw)
    }
}
