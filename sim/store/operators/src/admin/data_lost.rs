//! The fault `ops.data_lost`: all disks of a shard group are lost. Its nodes first start on empty disks, and later again
//! with `--data-lost`. At most one group is lost in a run.
//!
//! The oracle admin.data_lost checks that the group adopts no config before it has the flag. The client history gets one
//! deletion with an unknown outcome for each key that the group held. So `kv.linearizable` allows each of those keys to
//! vanish once, and allows no other loss. `sim.liveness` checks that every shard is served again.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{ConfigNum, GroupId, NodeId, ShardId};
use eraft_client::history::Operation;
use eraft_env::link::Party;
use eraft_env::timers::Clock;
use eraft_proto::shardkv::{Tenure, tenure::Stage};
use eraft_sim_cluster::world::End;
use eraft_sim_plan::scenario::ActionKind::{ClientGateway, ClientTransactions, OpsBackup, OpsOldDisk};
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::ADMIN_DATA_LOST;
use eraft_sim_pure::oracles::shards::is_deleting;
use eraft_sim_pure::statement;
use eraft_sim_pure::timeline::OPERATOR_ACTION;

use super::Admin;
use super::OPERATOR;

/// The loss of a group's disks.
#[derive(Clone, Debug)]
pub(super) struct Loss {
    group: GroupId,
    /// The ID of the fault.
    fault: String,
    /// The latest config at that time.
    config: u64,
    has_flag: bool,
    /// Whether the group had left and handed over all of its shards, as far as it knew. It may then restart as a new group.
    had_left: bool,
}

impl Admin {
    /// Whether node `id` is started with `--data-lost`.
    pub(super) fn has_data_lost_flag(&self, id: NodeId) -> bool {
        self.loss
            .lock()
            .as_ref()
            .is_some_and(|loss| loss.has_flag && Place::of(id) == Place::Group(loss.group))
    }

    pub(super) fn has_lost_a_group(&self) -> bool {
        self.loss.lock().is_some()
    }

    /// Whether the group at `place` has lost its disks.
    pub(super) fn is_lost(&self, place: Place) -> bool {
        self.loss.lock().as_ref().is_some_and(|loss| place == Place::Group(loss.group))
    }

    /// Restarts the group of the first node in `hit` on empty disks. Returns false if that is not possible now.
    pub fn lose_group(&self, fault: &str, hit: &[Party]) -> bool {
        let Some(first) = places::nodes(hit).next() else { return false };
        let (Place::Group(group), Some(config)) = (Place::of(first), self.world.watcher.latest_config())
        else {
            return false;
        };
        // The controllers can tell the empty group from the lost one only if they have recorded its identity.
        let is_registered =
            self.world.identities_of(first).of_group().id != 0 && self.world.knows_of_recovery(first);
        // The next owner keeps what it has copied, and a deletion cannot stand for the return of an old value.
        let known =
            self.world.watcher.shards().remove(&group).filter(|known| !known.has_changed_during_copy());
        // Only kv.linearizable can follow a shard of which the next owner may have copied some keys.
        let is_exact =
            [ClientGateway, ClientTransactions, OpsBackup].into_iter().any(|kind| self.world.plans(kind));
        let is_outgoing = |tenure: &Tenure| tenure.next.is_some() && !is_deleting(tenure);
        let known = known.filter(|known| !is_exact || !known.tenures.values().flatten().any(is_outgoing));
        let had_left = known.as_ref().is_some_and(|known| {
            known.tenures.values().flatten().all(is_deleting)
                && self
                    .world
                    .watcher
                    .config(known.adopted)
                    .is_some_and(|adopted| !adopted.groups.contains_key(&group))
        });
        let lost = known.and_then(|known| lost_shards(&known.tenures));
        let is_possible = is_registered && config.groups.contains_key(&group) && !self.has_lost_a_group();
        // An empty group trusts the first controllers that answer.
        let nodes = self.world.nodes_of(Place::Group(group));
        let has_outsider =
            nodes.iter().chain(&self.world.nodes_of(Place::Ctrlers)).any(|id| self.is_outside(*id));
        let Some(lost) = lost.filter(|_| is_possible && !has_outsider) else { return false };
        // The shard would restart from that copy, and not empty.
        if !lost.is_empty() && self.may_have_deleted_copy_besides(group) {
            return false;
        }

        for id in &nodes {
            self.world.stop(*id, End::Power, None);
            self.world.disk.replace(*id);
            self.world.watcher.note(&places::name(*id), OPERATOR_ACTION, "loses its disk");
            self.world.reinstate(*id);
        }
        *self.loss.lock() =
            Some(Loss { group, fault: fault.to_owned(), config: config.num.0, has_flag: false, had_left });
        self.journal.rewind(&self.world.watcher.shards_are_lost(group, &lost));
        self.world.note_lost_history(Place::Group(group));
        let writes = self.journal.writes().into_iter().filter(|write| lost.contains(&ShardId(write.shard)));
        for key in writes.map(|write| write.key).collect::<BTreeSet<_>>() {
            let deletion = Operation::Delete { key };
            let _ = self.world.history.invoke(OPERATOR, &deletion, Clock::default().wall_ns());
        }
        for id in nodes {
            self.world.start(id);
        }
        true
    }

    /// Whether a member of a group other than `lost` may still have a copy of a shard that its group has deleted.
    fn may_have_deleted_copy_besides(&self, lost: GroupId) -> bool {
        let views = self.world.watcher.views();
        let may_return_with_old_disk = self.world.has_hit(|kind| kind == OpsOldDisk);
        let mut others = self.world.places().into_iter().filter(|(place, _)| *place != Place::Group(lost));
        others.any(|(place, nodes)| {
            let Some(step) = self.world.watcher.last_migration_step(place) else { return false };
            let lags = |id: &NodeId| views.get(id).is_none_or(|view| view.applied < step);
            may_return_with_old_disk || nodes.iter().filter(|id| self.world.is_member(**id)).any(lags)
        })
    }

    /// Restarts the group that `fault` has emptied with `--data-lost`.
    pub fn declare_data_lost(&self, fault: &str) {
        let Some(loss) = self.loss.lock().clone().filter(|loss| loss.fault == fault) else { return };
        let group = loss.group;
        // The ID of a group that has left may be reused by a new group.
        let mut configs = (loss.config..).map_while(|num| self.world.watcher.config(ConfigNum(num)));
        let may_be_new = loss.had_left || configs.any(|config| !config.groups.contains_key(&group));
        if !Exemption::NewGroup.applies(may_be_new) && self.world.watcher.checks(ADMIN_DATA_LOST) {
            self.world.judged(ADMIN_DATA_LOST, 1);
            let adopted = self.world.watcher.shards().get(&group).map_or(0, |known| known.adopted.0);
            if let Err(message) = check_waited(adopted) {
                let group = self.world.group_with_leader(Place::Group(group));
                if self.world.watcher.checks(ADMIN_DATA_LOST) {
                    let message = statement!("{group} {message}", group, message);
                    self.world
                        .watcher
                        .report(eraft_sim_oracles::observer::wording::violation(ADMIN_DATA_LOST, message));
                }
            }
        }
        *self.loss.lock() = Some(Loss { has_flag: true, ..loss });
        for id in self.world.nodes_of(Place::Group(group)) {
            self.world.watcher.note(&places::name(id), OPERATOR_ACTION, "gets the flag --data-lost");
            if self.world.stop(id, End::Process, None) {
                self.world.start(id);
            }
        }
    }
}

/// Returns the shards whose keys may be lost together with a group that has these `tenures`. Returns `None` if another
/// group still holds an older copy of one of them, because a deletion cannot stand for the return of old values.
fn lost_shards(tenures: &BTreeMap<ShardId, Vec<Tenure>>) -> Option<BTreeSet<ShardId>> {
    let mut lost = BTreeSet::new();
    for (shard, tenures) in tenures {
        let has_data =
            |tenure: &&Tenure| !is_deleting(tenure) && !matches!(tenure.stage, Some(Stage::Pulling(_)));
        for tenure in tenures.iter().filter(has_data) {
            if !tenure.source_told {
                return None;
            }
            lost.insert(*shard);
        }
    }
    Some(lost)
}

/// admin.data_lost: checks the config that an emptied group has `adopted` without the flag.
fn check_waited(adopted: u64) -> Result<(), Statement> {
    super::ensure(adopted == 0, || {
        statement!(
            "lost its disks and adopted config {config}, although no operator has declared its data lost",
            config = ConfigNum(adopted)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_waited_rejects_a_group_that_starts_without_the_flag() {
        assert_eq!(check_waited(0), Ok(()));
        assert!(check_waited(1).is_err());
    }

    #[test]
    fn lost_shards_are_those_whose_only_copy_is_in_the_group() {
        let tenure =
            |stage, source_told| vec![Tenure { stage: Some(stage), source_told, ..Tenure::default() }];
        let (here, pulling) = (Stage::Here(Default::default()), Stage::Pulling(Default::default()));
        let mut tenures =
            BTreeMap::from([(ShardId(1), tenure(here.clone(), true)), (ShardId(2), tenure(pulling, false))]);
        assert_eq!(lost_shards(&tenures), Some([ShardId(1)].into()));
        tenures.insert(ShardId(3), tenure(here, false));
        assert_eq!(lost_shards(&tenures), None);
    }
}
