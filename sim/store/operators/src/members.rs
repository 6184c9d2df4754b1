//! Online membership changes, as an operator would make them: a spare node is added as a learner, catches up, and is
//! promoted to voter, possibly replacing another member in the same step.
//!
//! An operator may be interrupted at any point, and several may work concurrently. A change that the group rejects with
//! a reason is not a violation.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{GroupId, NodeId};
use eraft_env::random::Draw;
use eraft_node::replica::members::Change;
use eraft_proto::admin::Status;
use eraft_sim_cluster::world::World;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::statement;

use super::Operators;

/// The time after which an operator gives up on a new member that cannot vote yet, and leaves it as it is.
const PATIENCE: Duration = Duration::from_secs(5);
/// The time between two looks at the new member's progress.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A new member gets a vote when it lacks no more entries than this.
const BEHIND_MAX: u64 = 20;
/// The share of new members that take the place of another one.
pub(crate) const REPLACING_SHARE: f64 = 0.5;
/// The share of operators that add a member and do nothing further.
const INTERRUPTED_SHARE: f64 = 0.1;
/// The share of changes that only remove a member, while there is a spare machine.
pub(crate) const LEAVING_SHARE: f64 = 0.3;
/// The share of changes of which the operator does not tell the controllers.
const UNANNOUNCED_SHARE: f64 = 0.5;

impl Operators {
    /// Makes one planned change. It counts as delivered once the group has begun it.
    pub async fn change_members(self: &Arc<Self>, fault: &FaultEvent) {
        let mut draw = self.world.draws.draw(&fault.id, 1, 0);
        let Some(place) = changing_group(&self.world, &mut draw) else { return };
        self.change_members_of(place, &mut draw).await;
        if let Place::Group(group) = place
            && !draw.chance(UNANNOUNCED_SHARE)
        {
            self.relocate(group).await;
        }
    }

    async fn change_members_of(self: &Arc<Self>, place: Place, draw: &mut Draw) {
        let Some((leader, status)) = self.leading(place).await else { return };
        let spare = self.world.nodes_of(place).into_iter().find(|node| !self.world.has_begun(*node));
        let Some(spare) = spare.filter(|_| !draw.chance(LEAVING_SHARE)) else {
            let remove = self.any_voter(&status, draw).into_iter().collect();
            self.begin_change(leader, Change { remove, ..Change::default() }).await;
            return;
        };
        let add = Some(places::address(spare).to_string());
        let added = self.world.ask_for_members(leader, Change { add, ..Change::default() }).await;
        let Some(Ok(Some(node))) = added else { return };
        self.world.count(ActionKind::OpsMembers, true);
        if self.world.has_begun(node) {
            return; // another operator takes care of this member
        }
        // The machines of a run are named by numbers. If the addition of an earlier one was undone, the group gives the
        // new member another number than its machine has. Such a member is removed before its machine starts.
        if node != spare {
            self.begin_change(leader, Change { remove: [node].into(), ..Change::default() }).await;
            return;
        }
        self.world.watcher.note("world", "members.added", &places::name(node));
        let known = status
            .members
            .iter()
            .filter_map(|member| Some((NodeId(member.id), member.address.parse::<SocketAddr>().ok()?)));
        let known = known.chain([(node, places::address(node))]).collect();
        self.world.start_first(place, node, places::address(node), &known);
        if draw.chance(INTERRUPTED_SHARE) {
            return;
        }
        let begun = self.world.time.elapsed();
        while self.world.time.elapsed() - begun < PATIENCE {
            madsim::time::sleep(LOOK_EVERY).await;
            let Some((leader, status)) = self.leading(place).await else { continue };
            let member = status.members.iter().find(|member| member.id == node.0);
            let Some(member) = member.filter(|member| member.role == "learner") else { continue };
            if member.matched + BEHIND_MAX >= status.log_last {
                let leaves = draw.chance(REPLACING_SHARE).then(|| self.any_voter(&status, draw)).flatten();
                let (promote, remove) = (BTreeSet::from([node]), leaves.into_iter().collect());
                // A short log lets a member pass for caught up before it has connected, so the leader may refuse.
                if self.begin_change(leader, Change { promote, remove, ..Change::default() }).await {
                    return;
                }
            }
        }
    }

    /// Returns whether the group has begun `change`.
    async fn begin_change(&self, leader: NodeId, change: Change) -> bool {
        let stopped_before = self.world.stopped_nodes();
        let is_begun = matches!(self.world.ask_for_members(leader, change.clone()).await, Some(Ok(_)));
        self.world.count(ActionKind::OpsMembers, is_begun);
        if is_begun {
            let stopped = &stopped_before & &self.world.stopped_nodes();
            self.check_quorum(leader, &change, stopped.into_iter().map(|(id, _)| id).collect()).await;
        }
        is_begun
    }

    /// Checks that a `change` that has just begun can commit without the nodes that have been `stopped` since before its request.
    async fn check_quorum(&self, leader: NodeId, change: &Change, stopped: BTreeSet<NodeId>) {
        let Some(status) = self.world.status(leader).await else { return };
        let with_role = |role: &str| -> BTreeSet<NodeId> {
            status
                .members
                .iter()
                .filter(|member| member.role == role)
                .map(|member| NodeId(member.id))
                .collect()
        };
        let voters = &with_role("voter") | &with_role("joining");
        let is_in_progress = with_role("leaving") == change.remove && with_role("joining") == change.promote;
        if is_in_progress && *change != Change::default() && 2 * (&voters - &stopped).len() <= voters.len() {
            let message = statement!(
                "the leader {leader} accepted a membership change to the voters {voters}, which cannot \
                 form a majority because {stopped} had already stopped",
                leader,
                voters,
                stopped = &voters & &stopped
            );
            self.world.fail("sim.liveness", message);
        }
    }

    /// The leader of the group at `place` and its status, if there is a leader.
    async fn leading(&self, place: Place) -> Option<(NodeId, Status)> {
        let leader = self.world.leader_of(&self.world.nodes_of(place))?;
        Some((leader, self.world.status(leader).await?))
    }

    /// A voter that may leave, or `None` if too few would be left.
    fn any_voter(&self, status: &Status, draw: &mut Draw) -> Option<NodeId> {
        let voters = status.members.iter().filter(|member| member.role == "voter");
        let voters: Vec<NodeId> = voters.map(|member| NodeId(member.id)).collect();
        draw.pick(&voters).copied().filter(|id| may_leave(&self.world, *id, voters.len()))
    }
}

/// The group whose members are to change: the one that stands alone, or one that is joined. The controllers would not
/// take new addresses for a group that has left, although other groups may still have to pull its shards.
pub(crate) fn changing_group(world: &World, draw: &mut Draw) -> Option<Place> {
    // The shrinker may remove the spare nodes, and the oracles then assume a fixed membership.
    if world.plan.configuration.cluster.spares == 0 {
        return None;
    }
    if !world.is_sharded() {
        return Some(Place::Alone);
    }
    let joined: Vec<GroupId> = world.watcher.latest_config()?.groups.into_keys().collect();
    draw.pick(&joined).map(|group| Place::Group(*group))
}

/// Whether `id` may leave a group that has this many `voters`.
pub(crate) fn may_leave(world: &World, id: NodeId, voters: usize) -> bool {
    // A group does not contact a removed member. If that node lists only itself, an empty disk makes it bootstrap a new cluster.
    voters > world.voters_min() && !(world.plans(ActionKind::DiskReplaced) && world.is_sole_founder(id))
}
