//! Selects a fault's targets when it fires, using the same rules as the simulator.

use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_sim_plan::partition::Partition;
use eraft_sim_plan::scenario::{Present, Shape, Target};
use futures_util::future::join_all;

use super::World;
use crate::cluster::status;

impl World {
    /// The clients and operators of the run.
    pub(super) fn client_parties(&self) -> Vec<Party> {
        self.plan.configuration.clients()
    }

    /// The leader of the latest term among `nodes`, which are a group.
    pub(super) async fn leader_of(&self, nodes: &[NodeId]) -> Option<NodeId> {
        status::leader(&status::of_all(self.cluster.layout(), nodes).await)
    }

    /// The parties that `target` stands for at this moment; `there` is the node on which the fault's trigger happened.
    pub(super) async fn resolve(
        &self,
        target: &Target,
        there: Option<NodeId>,
        draw: &mut Draw,
    ) -> Vec<Party> {
        let places: Vec<_> = self.cluster.layout().places().into_iter().collect();
        let mut asked = Vec::new();
        for (_, nodes) in places.iter().filter(|_| target.asks_who_leads()) {
            asked.push(self.leader_of(nodes));
        }
        let leaders: Vec<NodeId> = join_all(asked).await.into_iter().flatten().collect();
        let present = Present {
            places,
            clients: self.client_parties(),
            leader_of: &|nodes| leaders.iter().copied().find(|leader| nodes.contains(leader)),
            is_up: &|node| self.cluster.is_up(node),
            there,
        };
        target.resolve(&present, draw)
    }

    /// The cuts that `shape` makes round `hit`.
    pub(super) fn cuts(&self, shape: Shape, clients: bool, hit: &[Party], draw: &mut Draw) -> Vec<Partition> {
        let nodes = self.cluster.layout().nodes().keys().copied().map(Party::Node).collect();
        let clients = if clients { self.client_parties() } else { Vec::new() };
        Partition::round(shape, hit, nodes, clients, draw)
    }
}
