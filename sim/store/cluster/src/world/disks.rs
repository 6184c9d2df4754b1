//! The rules for faults that destroy data.

use eraft_base::types::NodeId;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::assumptions::Quorums;
use eraft_sim_pure::exemptions::Exemption;

use super::{End, Phase, World};

impl World {
    /// The number of voters that a change of members must leave, so that a group keeps its majority when a member loses data.
    pub fn voters_min(&self) -> usize {
        use ActionKind::{DiskBitrot, DiskReadError, DiskReplaced};
        if [DiskBitrot, DiskReadError, DiskReplaced].into_iter().any(|kind| self.plans(kind)) { 3 } else { 2 }
    }

    /// Whether node `id` may lose data. It must run on its own disk, and the quorums of its group must tolerate all losses of
    /// this run.
    pub fn may_lose_data(&self, id: NodeId) -> bool {
        let group = self.nodes_of(Place::of(id));
        // Operators remove no voter from a group of three if the plan destroys data.
        let fewest_voters = match self.first_members(Place::of(id)).len() {
            first if first < group.len() => first.min(3),
            all => all,
        };
        let rotten = self.rotten.lock();
        let is_lost = |node| node == id || rotten.contains(&node);
        let is_tolerated =
            Quorums::with_knob(self.mutants.knob()).tolerate_loss_among(&group, fewest_voters, is_lost);
        is_tolerated && !self.is_astray(id) && !self.is_recovered(Place::of(id))
    }

    /// Whether `id` has bootstrapped its group alone, so that its flags list no other member.
    pub fn is_sole_founder(&self, id: NodeId) -> bool {
        self.first_members(Place::of(id)) == [id]
    }

    /// Whether `id` bootstrapped its group alone, and the other voters can now commit without it. No other member of such a group
    /// loses data.
    fn has_outgrown_founder(&self, id: NodeId) -> bool {
        let voters = self.watcher.committed_voters(Place::of(id));
        // An operator may promote a learner that has connected, but has not stored anything yet.
        let has_spare_voter = voters.len() >= 3 && voters.iter().all(|voter| self.is_member(*voter));
        self.is_sole_founder(id) && voters.contains(&id) && has_spare_voter && !self.is_astray(id)
    }

    /// Delays the start of an empty node that lists only itself, for as long as a fault could make its group unreachable. The
    /// node would be indistinguishable from a new one.
    pub(super) async fn await_group_of_founder(&self) {
        use ActionKind::{DiskReplaced, OpsMembers, OpsTransfer};
        if self
            .plan
            .faults
            .iter()
            .any(|fault| !matches!(fault.kind(), DiskReplaced | OpsMembers | OpsTransfer))
        {
            Exemption::SoleFounder.apply();
            self.phases.reached(Phase::Liveness).await;
        }
    }

    /// Returns the name of a node's current state store, which its pointer file contains.
    pub fn state_store(&self, id: NodeId) -> String {
        let pointer = self.disk.file(id, "state").unwrap_or_else(|| b"state.0".to_vec());
        let text = String::from_utf8_lossy(&pointer).into_owned();
        text.split(' ').next().unwrap_or_default().to_owned()
    }

    /// Stops a node and empties its disk. The fault `owner` restarts it later. Returns false if the node is down, or if
    /// too many nodes have lost data already.
    pub fn replace_disk(&self, id: NodeId, owner: &str) -> bool {
        let replaced = (self.may_lose_data(id) || self.has_outgrown_founder(id))
            && self.stop(id, End::Power, Some(owner));
        if replaced {
            self.disk.replace(id);
            self.watcher.disk_is_new(id);
            self.rotten.lock().insert(id);
        }
        replaced
    }
}
