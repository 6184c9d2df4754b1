//! The fault `ops.other_cluster`: for a while a member's machine, and so its address, belongs to another cluster with the
//! same name and member IDs.
//!
//! The other cluster's operator then does one of two things. Either a member is added at the address of another node of
//! this cluster, so that a foreign leader sends it heartbeats. Or the foreign group is recovered, so that this cluster's
//! members find a later epoch at their peer's address.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_node::replica::members::Change;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::FaultEvent;
use madsim::time::sleep;

use super::mistakes::Mistake;
use super::{End, World};

/// The interval at which the other cluster's operator checks whether its node leads.
const POLL_EVERY: Duration = Duration::from_millis(50);

impl World {
    /// Whether the machine of `id` may be given to another cluster. Groups without an ID cannot tell the difference.
    pub(crate) fn may_serve_other_cluster(&self, id: NodeId) -> bool {
        let place = Place::of(id);
        self.nodes_of(place)
            .into_iter()
            .all(|node| self.identities_of(node).group.is_some_and(|group| group.id != 0))
    }

    /// Starts the operators of the foreign nodes among `hit`.
    pub fn operate_other_clusters(self: &Arc<Self>, fault: &FaultEvent, hit: &[Party]) {
        for id in places::nodes(hit).filter(|id| self.is_foreign(*id)) {
            let recovers = self.draws.draw(&fault.id, 1, id.0).chance(0.5);
            self.spawn(self.clone().operate_other_cluster(id, recovers));
        }
    }

    fn is_foreign(&self, id: NodeId) -> bool {
        self.mistake_of(id) == Some(Mistake::OtherCluster { is_recovered: false })
    }

    async fn operate_other_cluster(self: Arc<Self>, id: NodeId, recovers: bool) {
        // The foreign group gives its next member this ID.
        let next = NodeId(id.0 + 1);
        // A node with an empty disk would rightly join the group that adds it.
        let may_be_empty = [ActionKind::DiskReplaced, ActionKind::OpsReplace, ActionKind::OpsNoMount];
        let recovers = recovers
            || may_be_empty.into_iter().any(|kind| self.plans(kind))
            || !self.nodes_of(Place::of(id)).contains(&next);
        loop {
            sleep(POLL_EVERY).await;
            let leads = self.status(id).await.is_some_and(|status| status.role == "leader");
            if !self.is_foreign(id) {
                return;
            }
            if leads && recovers && self.stop(id, End::Process, None) {
                self.watcher.remark(&places::name(id), "is force-recovered in its foreign cluster");
                self.set_mistake(id, Some(Mistake::OtherCluster { is_recovered: true }));
                self.start(id);
                return;
            }
            let add = Change { add: Some(places::address(next).to_string()), ..Change::default() };
            // Until its first log record is durable, `next` is uninitialized and would rightly join the foreign group.
            let may_add = leads && !recovers && self.is_member(next);
            if may_add && matches!(self.ask_for_members(id, add).await, Some(Ok(_))) {
                return;
            }
        }
    }
}
