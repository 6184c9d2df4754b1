//! `ops.members` with `tool = true`: an operator runs `eraft member add`, `promote` or `remove`, until the faults end at the latest.
//!
//! The oracle admin.members checks each success when the command returns.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_env::random::Draw;
use eraft_ops::members::{self, ChangeOptions, Changed};
use eraft_ops::{Cluster, Error, Reporter};
use eraft_sim_cluster::world::Phase;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::ADMIN_MEMBERS;
use eraft_sim_pure::statement;
use futures_util::future::select;

use super::{Admin, ensure, while_operator};
use crate::members::{LEAVING_SHARE, REPLACING_SHARE, changing_group, may_leave};

impl Admin {
    pub fn start_member_command(self: &Arc<Self>, fault: &FaultEvent) {
        let (admin, mut draw) = (self.clone(), self.world.draws.draw(&fault.id, 1, 0));
        self.as_operator(Box::pin(async move {
            let Some(place) = changing_group(&admin.world, &mut draw) else { return };
            select(
                pin!(admin.world.phases.reached(Phase::Liveness)),
                pin!(admin.change_members(place, &mut draw)),
            )
            .await;
        }));
    }

    async fn change_members(&self, place: Place, draw: &mut Draw) -> Result<(), Error> {
        let (world, reporter, connection) = (&self.world, Reporter::default(), self.connect_to(place));
        let ctrlers =
            world.nodes_of(Place::Ctrlers).into_iter().map(|id| (id, places::address(id).to_string()));
        let options = ChangeOptions {
            // All nodes return after the faults, and with them the quorum, unless one has lost its data.
            force: world.voters_min() < 3 && draw.chance(0.3),
            ctrlers: Cluster::numbered(ctrlers.collect())
                .ok()
                .filter(|_| world.is_sharded() && draw.chance(0.3)),
        };
        let spare = world.nodes_of(place).into_iter().find(|node| !world.has_begun(*node));
        if let Some(spare) = spare.filter(|_| !draw.chance(LEAVING_SHARE)) {
            let address = places::address(spare).to_string();
            let (node, _) = members::add_learner(&connection, &address, &options, &reporter).await?;
            world.count(ActionKind::OpsMembers, true);
            // The machines of a run are named by numbers, and an addition that was undone has used one up.
            if node != spare {
                return members::remove(&connection, &[node], &options, &reporter).await.map(drop);
            }
            if !world.has_begun(node) {
                world.watcher.note("world", "members.added", &places::name(node));
                let known = world.voters(place).into_iter().chain([node]).map(|id| (id, places::address(id)));
                world.start_first(place, node, places::address(node), &known.collect());
            }
            let changed = match draw.chance(0.5) {
                true => members::add(&connection, &address, &options, &reporter).await?.1,
                false => members::promote(&connection, &[node], &options, &reporter).await?,
            };
            self.check_changed(place, "promote", node, &changed);
            if !draw.chance(REPLACING_SHARE) {
                return Ok(());
            }
        }
        // A command may retry for long, so removals take turns, or together they could leave too few voters.
        let Ok(_turn) = self.removal.try_lock() else { return Ok(()) };
        let voters = world.voters(place);
        let Some(node) = draw.pick(&voters).copied().filter(|id| may_leave(world, *id, voters.len())) else {
            return Ok(());
        };
        let changed = members::remove(&connection, &[node], &options, &reporter).await?;
        world.count(ActionKind::OpsMembers, true);
        self.check_changed(place, "remove", node, &changed);
        Ok(())
    }

    fn check_changed(&self, place: Place, command: &str, node: NodeId, changed: &Changed) {
        // An outsider may have answered for another group.
        if !self.had_other_history_at(place, Default::default()) {
            let checked = check_voters(&changed.voters, &self.world.watcher.voters_so_far(place));
            let activity = format!("runs `eraft member {command} {}`", places::name(node));
            self.world.verify(ADMIN_MEMBERS, checked.err().map(|what| while_operator(&activity, what)));
        }
    }
}

/// Checks that the voters which a command has `reported` are among those that the group has `committed` so far.
fn check_voters(reported: &[NodeId], committed: &[BTreeSet<NodeId>]) -> Result<(), Statement> {
    ensure(committed.iter().any(|voters| voters.iter().eq(reported)), || {
        statement!(
            "the command reports the voters {actual}, which the group has not committed",
            actual = reported.to_vec()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_voters_rejects_a_change_that_is_not_committed() {
        let committed = [[1, 2], [2, 3]].map(|voters| voters.map(NodeId).into());
        assert!(check_voters(&[1, 2].map(NodeId), &committed).is_ok());
        assert!(check_voters(&[1, 2, 3].map(NodeId), &committed).is_err());
    }
}
