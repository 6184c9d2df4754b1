//! The action `ops.upgrade`: the steps of docs/operate/UPGRADING.md, in a random order. A node of the previous release is this
//! code at the previous log version.
//!
//! The oracle admin.upgrade checks before each step that no group has left that version while a member could still need it. After the
//! faults, the operator upgrades the remaining nodes, and the upgrade must then finish.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_node::replica::LogVersion;
use eraft_ops::{Connection, ConnectionExt as _, Error, Reporter, upgrade};
use eraft_sim_cluster::world::End;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::ADMIN_UPGRADE;
use eraft_sim_pure::statement;
use eraft_sim_pure::timeline::OPERATOR_ACTION;
use madsim::time::sleep;

use super::{Admin, Order, ensure};

const NEW: u32 = LogVersion::CURRENT.0;
/// The share of the steps at an upgraded node that roll it back, and of the others that try to finish.
const ROLLBACK_SHARE: f64 = 0.3;
const FINISH_SHARE: f64 = 0.3;
/// A leader looks this often whether its group can finish the upgrade, and passes a hold on within this time.
const NOTICED_WITHIN: Duration = Duration::from_millis(600);
/// Without faults, a member learns of a hold or of its end within this time, even if it has to connect first.
const SPREADS_WITHIN: Duration = Duration::from_secs(10);
const FINISH_ATTEMPTS: usize = 5;

#[derive(Default)]
pub(super) struct State {
    /// Each running `eraft upgrade finish` holds a clone.
    finishing: Arc<()>,
    /// Whether that command has passed its checks, so that there is no way back.
    may_have_finished: Arc<AtomicBool>,
}

impl Admin {
    /// Upgrades the order's node or another one, rolls it back, or tries to finish.
    pub(super) async fn take_upgrade_step(self: Arc<Self>, mut order: Order) -> bool {
        let (world, State { finishing, may_have_finished }) = (&self.world, &self.upgrade);
        self.check_unfinished_groups();
        let mut old = world.node_ids();
        old.retain(|id| world.has_previous_release(*id) && self.can_change_release(*id));
        let may_roll_back = world.holds_upgrade()
            && Arc::strong_count(finishing) == 1
            && !may_have_finished.load(Ordering::Relaxed)
            && self.can_change_release(order.node);
        let (node, is_rollback) = match old.first() {
            _ if old.contains(&order.node) => (order.node, false),
            _ if may_roll_back && order.draw.chance(ROLLBACK_SHARE) => (order.node, true),
            Some(next) if !order.draw.chance(FINISH_SHARE) => (*next, false),
            _ => return self.run_finish(self.connect_to_cluster()).await.is_ok(),
        };
        let owner = format!("upgrade {}", self.serial());
        self.stop_and_install(node, is_rollback, &owner);
        if self.sleep_during_faults(order.duration).await {
            world.start_owned(&owner);
        }
        true
    }

    /// The procedure waits until a node has its group, and a hold is refused for the directory of one that has not.
    fn can_change_release(&self, id: NodeId) -> bool {
        self.world.is_member(id) && !self.is_outside(id)
    }

    fn stop_and_install(&self, id: NodeId, is_previous: bool, owner: &str) {
        let step =
            if is_previous { "is rolled back to the previous release" } else { "gets the new release" };
        self.world.watcher.note(&places::name(id), OPERATOR_ACTION, step);
        self.world.stop(id, End::Process, Some(owner));
        self.world.install(id, is_previous);
    }

    async fn run_finish(&self, connection: Connection) -> Result<(), Error> {
        let (_running, may_have_finished) =
            (self.upgrade.finishing.clone(), self.upgrade.may_have_finished.clone());
        let (stalls, world) = (self.stalls.clone(), self.world.clone());
        let connection = connection.before_action(move || {
            // The command changes nothing while no node has the new release.
            let has_new =
                world.node_ids().into_iter().any(|id| world.has_begun(id) && !world.has_previous_release(id));
            may_have_finished.fetch_or(has_new, Ordering::Relaxed);
            stalls.pass(&world)
        });
        let result = upgrade::finish(&connection, &Reporter::default()).await;
        self.world.watcher.note(
            "operator",
            OPERATOR_ACTION,
            &format!(
                "runs `eraft upgrade finish`: {}",
                result.as_ref().map_or_else(|error| &error.message[..], |_| "done")
            ),
        );
        result.map(drop)
    }

    /// The members of the group at `place` that run on their own disks.
    fn own_members(&self, place: Place) -> Vec<NodeId> {
        self.world.voters(place).into_iter().filter(|id| !self.is_outside(*id)).collect()
    }

    fn check_unfinished_groups(&self) {
        let is_held = self.world.holds_upgrade() && !self.upgrade.may_have_finished.load(Ordering::Relaxed);
        for (place, _) in self.world.places() {
            let members = self.own_members(place);
            let group = Group {
                place,
                finished: members.iter().copied().find(|id| self.world.identities_of(*id).log_version >= NEW),
                old: members.iter().copied().find(|id| self.world.has_previous_release(*id)),
                has_new_entries: self.journal.log_version(place) >= NEW,
            };
            self.world.verify(ADMIN_UPGRADE, group.check(is_held).err());
        }
    }

    /// Upgrades the remaining `healthy` nodes after the faults, and finishes the upgrade.
    pub async fn finish_upgrade(self: &Arc<Self>, healthy: &[NodeId]) {
        if !self.world.plans(ActionKind::OpsUpgrade) {
            return;
        }
        let (admin, healthy) = (self.clone(), healthy.to_vec());
        let _ = self.as_operator(Box::pin(async move { admin.upgrade_the_rest(&healthy).await })).await;
    }

    async fn upgrade_the_rest(&self, healthy: &[NodeId]) {
        let world = &self.world;
        self.check_unfinished_groups();
        let groups =
            Vec::from_iter(world.places().into_iter().map(|(place, _)| (place, self.own_members(place))));
        let is_whole = |(place, members): &(Place, Vec<NodeId>)| {
            *members == world.voters(*place)
                && members.iter().all(|id| healthy.contains(id) && !world.may_have_retired_disk(*id))
        };
        for id in world
            .node_ids()
            .into_iter()
            .filter(|id| world.has_previous_release(*id) && world.is_up(*id) && !self.is_outside(*id))
        {
            if self.eventually(SPREADS_WITHIN, || world.is_member(id)).await {
                self.stop_and_install(id, false, "upgrade");
                world.start(id);
            }
        }
        // A learner that is down or was never started keeps its group from finishing.
        let must_finish = world.plan.configuration.cluster.spares == 0 && groups.iter().all(is_whole);
        let members =
            Vec::from_iter(groups.iter().flat_map(|(_, members)| members.clone()).filter(|_| must_finish));
        if world.holds_upgrade() && !self.upgrade.may_have_finished.load(Ordering::Relaxed) {
            let lacks_hold = || members.iter().find(|id| world.record_of(**id).held_version < NEW);
            self.eventually(SPREADS_WITHIN, || lacks_hold().is_none()).await;
            world.verify(
                ADMIN_UPGRADE,
                lacks_hold().map(|id| {
                    statement!("{id} runs the new release, but has not stored the hold of its group", id)
                }),
            );
            sleep(NOTICED_WITHIN).await;
            self.check_unfinished_groups();
        }
        let unfinished = || members.iter().find(|id| world.identities_of(**id).log_version < NEW);
        let mut failure = None;
        if world.holds_upgrade() {
            // The controllers do not know the groups that have not joined.
            let shard_groups =
                groups.iter().map(|(place, _)| *place).filter(|place| matches!(place, Place::Group(_)));
            for place in [None].into_iter().chain(shard_groups.map(Some)) {
                for _ in 0..FINISH_ATTEMPTS {
                    let connection =
                        place.map_or_else(|| self.connect_to_cluster(), |place| self.connect_to(place));
                    let Err(error) = self.run_finish(connection).await else { break };
                    failure = Some(format!("; the last error was: {}", error.message));
                    sleep(self.election_timeout_max()).await;
                }
            }
        }
        self.eventually(SPREADS_WITHIN, || unfinished().is_none()).await;
        let failure = failure.unwrap_or_default();
        world.verify(
            ADMIN_UPGRADE,
            unfinished().map(|id| {
                statement!(
                    "{id} does not finish the upgrade, although all nodes run the new release{failure}",
                    id
                )
            }),
        );
        for id in &members {
            let holds = world.status(*id).await.is_some_and(|status| {
                status.holds_upgrade && status.identities.unwrap_or_default().log_version >= NEW
            });
            world.verify(
                ADMIN_UPGRADE,
                holds.then(|| statement!("{id} still holds the upgrade that its group has finished", id)),
            );
        }
    }
}

/// The signs of the log version that a group uses.
struct Group {
    place: Place,
    /// A member that has recorded the new version, and one that runs the previous release.
    finished: Option<NodeId>,
    old: Option<NodeId>,
    has_new_entries: bool,
}

impl Group {
    fn check(&self, is_held: bool) -> Result<(), Statement> {
        let why = match self.old {
            Some(old) => statement!("{old} runs the previous release", old),
            None if is_held => "the upgrade is held".into(),
            None => return Ok(()),
        };
        if let Some(node) = self.finished {
            return Err(statement!("{node} has recorded log version {NEW}, although {why}", node, why));
        }
        ensure(!self.has_new_entries, || {
            statement!(
                "{group} has applied an entry of log version {NEW}, although {why}",
                group = wording::group(self.place),
                why
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_may_use_the_new_version_only_without_a_hold_and_an_old_member() {
        let passes = |finished, has_new_entries, old, is_held| {
            Group { place: Place::Alone, finished, old, has_new_entries }.check(is_held).is_ok()
        };
        let node = Some(NodeId(1));
        assert!(passes(node, true, None, false) && passes(None, false, node, true));
        assert!(
            !passes(node, false, None, true)
                && !passes(node, false, node, false)
                && !passes(None, true, None, true)
        );
    }
}
