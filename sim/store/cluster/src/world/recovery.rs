//! The fault `ops.recover`: a whole group loses power, an operator forces a new group from one member, and the other
//! members come back later. At most one group is recovered in a run.
//!
//! The operator picks the member with the most up-to-date log, which has every committed entry, or one that lags. The oracles are
//! told exactly which entries are lost then. The old members return once the rest of the
//! cluster has learned of the new epoch. They may be unable to reach the survivor or the controllers, and one of them may have been recovered
//! as well (the *rival*).

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{Index, NodeId, Position, Term};
use eraft_env::link::{Channel, Party};
use eraft_node::replica::APPLIED_KEY;
use eraft_proto::ctrler::{Registration, Registry};
use eraft_proto::raft::{AppliedState, Entry, GroupIdentity, GroupRecord, HardState, Identities};
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::oracles::{FENCING_FOREIGN, FENCING_SUPERSEDED};
use eraft_sim_pure::outcome::Hit;
use eraft_sim_pure::statement;
use eraft_sim_pure::timeline::OPERATOR_ACTION;
use madsim::time::sleep;
use prost::Message;

use super::outsiders::Outsider;
use super::{End, World};

/// The cluster name that a recovered group gets.
pub(crate) const RECOVERED_NAME: &str = "simulated~2";
/// The interval at which conditions are polled.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// Without faults, an old member is fenced within this time plus `FENCED_WITHIN_TIMEOUTS` election timeouts.
const FENCED_WITHIN: Duration = Duration::from_secs(8);
const FENCED_WITHIN_TIMEOUTS: u32 = 20;
/// Without faults, a survivor adopts a config, or reports why it cannot, within this time.
const REPORTS_WITHIN: Duration = Duration::from_secs(3);
/// The share of recoveries whose old members cannot reach the survivor until the end of the run.
const PARTITIONED_SHARE: f64 = 0.5;
/// The share of the recoveries of shard groups whose old members cannot reach the controllers either.
const UNFENCED_SHARE: f64 = 0.4;
/// The share of recoveries in which a second member is recovered independently.
const RIVAL_SHARE: f64 = 0.4;

/// The share of recoveries from a member that has been down, and the longest time for which it has been.
const LAGGING_SHARE: f64 = 0.6;
const LAG_MS_MAX: u64 = 1_000;

/// The forced recovery of a run.
#[derive(Clone, Debug)]
pub(crate) struct Recovery {
    survivor: NodeId,
    rival: Option<NodeId>,
    /// The survivor and the rival, until their data directories are recovered.
    pending: Vec<NodeId>,
    /// The highest term of any member when the group lost power.
    last_term: Term,
    has_returned: bool,
    /// Whether the survivor is started with `--data-lost`.
    has_lost_data: bool,
    hidden: Hidden,
}

/// The nodes that old members cannot connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hidden {
    Nobody,
    Survivor,
    /// Nobody can fence the old members of a shard group, but they reach all other groups.
    SurvivorAndCtrlers,
    Everybody,
}

impl World {
    fn recovery(&self) -> Option<Recovery> {
        self.recovery.lock().clone()
    }

    fn change_recovery(&self, change: impl FnOnce(&mut Recovery)) {
        if let Some(recovery) = &mut *self.recovery.lock() {
            change(recovery);
        }
    }

    /// Whether the group at `place` has been recovered.
    pub fn is_recovered(&self, place: Place) -> bool {
        self.recovery.lock().as_ref().is_some_and(|recovery| Place::of(recovery.survivor) == place)
    }

    /// Whether `id` runs as the only member of a recovered group.
    pub(crate) fn is_survivor(&self, id: NodeId) -> bool {
        self.recovery().is_some_and(|recovery| id == recovery.survivor || Some(id) == recovery.rival)
    }

    /// Whether the data directory of `id` has to be recovered before the node starts.
    pub(crate) fn awaits_recovery(&self, id: NodeId) -> bool {
        self.recovery().is_some_and(|recovery| recovery.pending.contains(&id))
    }

    /// Notes that the data directory of `id` has been recovered.
    pub(crate) fn note_recovered(&self, id: NodeId) {
        self.change_recovery(|recovery| recovery.pending.retain(|node| *node != id));
    }

    /// Returns the role of `id` if a recovery has left it behind.
    pub(crate) fn superseded(&self, id: NodeId) -> Option<Outsider> {
        let Recovery { survivor, last_term, .. } = self.recovery()?;
        (Place::of(id) == Place::of(survivor) && id != survivor).then_some(Outsider::Superseded { last_term })
    }

    /// Whether old members are partitioned from `node` on `channel`.
    pub(crate) fn is_hidden_from_old_members(&self, node: NodeId, channel: Channel) -> bool {
        self.recovery().is_some_and(|recovery| match recovery.hidden {
            Hidden::Nobody => false,
            Hidden::SurvivorAndCtrlers if Place::of(node) == Place::Ctrlers => true,
            // A client numbers the nodes of a group by their places in its list, so only peers name the survivor.
            Hidden::Survivor | Hidden::SurvivorAndCtrlers => {
                node == recovery.survivor && channel != Channel::Client
            }
            Hidden::Everybody => true,
        })
    }

    /// The identity file of `id`, read from its disk.
    pub fn record_of(&self, id: NodeId) -> GroupRecord {
        self.record_in(id, "group")
    }

    fn record_in<M: Message + Default>(&self, id: NodeId, file: &str) -> M {
        let file = self.disk.file(id, file).unwrap_or_default();
        let record = file.split_last_chunk::<8>().map(|(record, _checksum)| record).unwrap_or_default();
        M::decode(record).unwrap_or_default()
    }

    /// The identities on the disk of `id`.
    pub fn identities_of(&self, id: NodeId) -> Identities {
        self.record_of(id).identities.unwrap_or_default()
    }

    /// The term of `id`, and the term and index of its last entry, read from its disk.
    pub fn log_of(&self, id: NodeId) -> (Term, (u64, u64)) {
        let log = self.disk.durable(id, "log").unwrap_or_default();
        let hard =
            log.get(&b"h"[..]).and_then(|record| HardState::decode(record.clone()).ok()).unwrap_or_default();
        let entry = log.iter().rfind(|(key, _)| key.starts_with(b"e"));
        let entry = entry.and_then(|(_, entry)| Entry::decode(entry.clone()).ok());
        let base = hard.base.unwrap_or_default();
        (Term(hard.term), entry.map_or((base.term, base.index), |entry| (entry.term, entry.index)))
    }

    /// Whether all nodes know their group's ID and their cluster's, and `place` has a member to spare and intact disks.
    fn may_recover(&self, place: Place) -> bool {
        let members = self.nodes_of(place);
        let is_identified = |id: NodeId| {
            let Identities { group, cluster, .. } = self.identities_of(id);
            let needs_cluster = matches!(Place::of(id), Place::Group(_));
            !self.is_astray(id)
                && group.is_some_and(|group| group.id != 0)
                && (cluster.is_some() || !needs_cluster)
        };
        self.recovery().is_none()
            && members.len() > 1
            && members.iter().all(|id| self.is_member(*id) && !self.rotten.lock().contains(id))
            && self.node_ids().into_iter().all(is_identified)
    }

    /// Sometimes stops a member and lets the others advance, before it recovers their group.
    pub async fn recover_after_lag(self: &Arc<Self>, fault: &FaultEvent, hit: &[Party]) {
        let mut draw = self.draws.draw(&fault.id, 2, 0);
        // Controllers that lag need a manual repair, and scripts and API clients expect every write to stay.
        let lagging = places::nodes(hit).next().filter(|id| {
            Place::of(*id) != Place::Ctrlers
                && fault.is_random()
                && self.plan.steps.is_empty()
                && self.api_limits().is_none()
                && self.may_recover(Place::of(*id))
                && draw.chance(LAGGING_SHARE)
        });
        if let Some(id) = lagging {
            self.stop(id, End::Power, Some(&fault.id));
            sleep(Duration::from_millis(draw.below(LAG_MS_MAX))).await;
        }
        self.recover_from(fault, hit, lagging);
    }

    /// Tells the oracles that the entries which the stopped member `id` lacks are lost. Returns false if they cannot follow that.
    fn lose_entries_after(&self, id: NodeId) -> bool {
        let state = self.disk.durable(id, &self.state_store(id)).unwrap_or_default();
        let applied =
            state.get(APPLIED_KEY).and_then(|record| AppliedState::decode(record.clone()).ok()?.applied);
        let (term, index) = self.log_of(id).1.max(applied.map_or((0, 0), |it| (it.term, it.index)));
        let kept = Position { index: Index(index), term: Term(term) };
        let Some(loss) = self.watcher.entries_are_lost(Place::of(id), kept) else { return false };
        self.watcher.note("world", "lost", &format!("the entries of {} after {index}", loss.place));
        self.supervisor().inspect(|supervisor| supervisor.entries_are_lost(&loss));
        true
    }

    /// Recovers the group of the first node in `hit`, and lets its old members return later.
    pub fn recover(self: &Arc<Self>, fault: &FaultEvent, hit: &[Party]) {
        self.recover_from(fault, hit, None);
    }

    fn recover_from(self: &Arc<Self>, fault: &FaultEvent, hit: &[Party], lagging: Option<NodeId>) {
        let Some(place) = places::nodes(hit).next().map(Place::of).filter(|place| self.may_recover(*place))
        else {
            return;
        };
        let mut old = self.nodes_of(place);
        for id in &old {
            self.stop(*id, End::Power, None);
        }
        let lagging = lagging.filter(|id| self.lose_entries_after(*id));
        old.sort_by_key(|id| (Some(*id) == lagging, self.log_of(*id).1));
        self.note_lost_history(place);
        let last_term = old.iter().map(|id| self.log_of(*id).0).max().unwrap_or_default();
        let survivor = old.pop().expect("the group has several members");
        let mut draw = self.draws.draw(&fault.id, 1, 0);
        let hidden = if draw.chance(PARTITIONED_SHARE) { Hidden::Survivor } else { Hidden::Nobody };
        let rival = draw.pick(&old).copied().filter(|_| draw.chance(RIVAL_SHARE));
        let is_unfenced = matches!(place, Place::Group(_)) && draw.chance(UNFENCED_SHARE);
        let hidden = if is_unfenced { Hidden::SurvivorAndCtrlers } else { hidden };
        let pending: Vec<NodeId> = [survivor].into_iter().chain(rival).collect();
        let parties: Vec<String> = pending.iter().copied().map(places::name).collect();
        for name in &parties {
            self.watcher.note(name, OPERATOR_ACTION, "is force-recovered as the only member of its group");
        }
        let at_ms = u64::try_from(self.time.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.hits.lock().push(Hit { fault: places::SURVIVORS.to_owned(), at_ms, parties });
        *self.recovery.lock() = Some(Recovery {
            survivor,
            rival,
            pending,
            last_term,
            has_returned: false,
            has_lost_data: false,
            hidden,
        });
        self.watcher.recovered(survivor);
        self.watcher.note("world", "recovered", &places::name(survivor));
        self.count(ActionKind::OpsRecover, true);
        old.iter().for_each(|id| self.retire(*id));
        self.start(survivor);

        let (world, away) = (self.clone(), Duration::from_millis(fault.duration_ms.unwrap_or_default()));
        self.spawn(async move {
            sleep(away).await;
            while !world.knows_of_recovery(survivor) {
                sleep(POLL_EVERY).await;
            }
            world.change_recovery(|recovery| recovery.has_returned = true);
            for id in old {
                world.reinstate(id);
                world.start(id);
            }
        });
    }

    /// Performs the manual's step for a survivor that has missed its group's join: if its status reports that it cannot follow the
    /// controllers, and it holds no shards, restarts it with `--data-lost`. Called once the faults have ended.
    pub async fn finish_recovery(self: &Arc<Self>) {
        let Some(Recovery { survivor, .. }) = self.recovery() else { return };
        let Place::Group(group) = Place::of(survivor) else { return };
        let is_empty_and_behind = || {
            let known = self.watcher.shards().remove(&group).unwrap_or_default();
            let is_behind = self.watcher.latest_config().is_some_and(|latest| known.adopted < latest.num);
            is_behind && known.tenures.values().all(Vec::is_empty)
        };
        if !is_empty_and_behind() {
            return;
        }
        sleep(REPORTS_WITHIN).await;
        let has_notice =
            self.status(survivor).await.is_some_and(|status| status.migration_notice().is_some());
        if has_notice && is_empty_and_behind() {
            self.watcher.note(&places::name(survivor), OPERATOR_ACTION, "gets the flag --data-lost");
            self.watcher.configs_are_replayed(group);
            self.change_recovery(|recovery| recovery.has_lost_data = true);
            self.stop(survivor, End::Process, None);
            self.start(survivor);
        }
    }

    /// Whether `id` is a survivor that is started with `--data-lost`.
    pub(crate) fn survives_without_data(&self, id: NodeId) -> bool {
        self.recovery().is_some_and(|recovery| recovery.has_lost_data && id == recovery.survivor)
    }

    /// Whether the rest of the cluster has durably learned of the epoch of `survivor`.
    pub fn knows_of_recovery(&self, survivor: NodeId) -> bool {
        let is_new = |identity: Option<GroupIdentity>| identity == self.identities_of(survivor).group;
        if self.awaits_recovery(survivor) {
            return false;
        }
        match Place::of(survivor) {
            Place::Alone => true,
            Place::Ctrlers => {
                let mut of_groups = self.node_ids().into_iter().filter(|id| Place::of(*id) != Place::Ctrlers);
                of_groups.all(|id| is_new(self.identities_of(id).cluster))
            }
            Place::Group(_) => {
                self.nodes_of(Place::Ctrlers).into_iter().any(|id| self.has_stored_epoch_of(id, survivor))
            }
        }
    }

    /// Whether the disk of `id` has the present identity of `member`'s shard group.
    pub fn has_stored_epoch_of(&self, id: NodeId, member: NodeId) -> bool {
        let Place::Group(group) = Place::of(member) else { return false };
        let record = if Place::of(id) == Place::Ctrlers {
            let key = [b"i/", &group.0.to_be_bytes()[..]].concat();
            let state = self.disk.durable(id, &self.state_store(id)).unwrap_or_default();
            state
                .get(&key[..])
                .and_then(|record| Registration::decode(record.clone()).ok())
                .unwrap_or_default()
        } else {
            self.record_in::<Registry>(id, "epochs").of(group)
        };
        record.identity == self.identities_of(member).group
    }

    /// Whether `id` belongs to the cluster and has heard of the recovery, so that it can recognize the replaced members.
    pub(crate) fn can_reject_old_members(&self, id: NodeId) -> bool {
        self.superseded(id).is_none()
            && self.recovery().is_some_and(|it| self.has_stored_epoch_of(id, it.survivor))
    }

    /// Whether a group has been recovered, and the rest of the cluster has not learned of it yet.
    pub fn has_unannounced_recovery(&self) -> bool {
        self.recovery().is_some_and(|recovery| !self.knows_of_recovery(recovery.survivor))
    }

    /// Checks that no node of the cluster has been fenced, unless a forced recovery has superseded it.
    pub fn check_nobody_is_fenced(self: &Arc<Self>) {
        for id in self.node_ids().into_iter().filter(|id| self.superseded(*id).is_none()) {
            if let Some(by) = self.record_of(id).fenced_by {
                let message = statement!(
                    "{id} was fenced by {by}, although no forced recovery has superseded its group",
                    id
                );
                self.verify(FENCING_FOREIGN, Some(message));
            }
        }
    }

    /// Checks, after the faults have ended, that the old members stop serving and stay fenced after a restart.
    pub async fn check_old_members(self: &Arc<Self>) {
        let Some(Recovery { survivor, rival, hidden, .. }) =
            self.recovery().filter(|recovery| recovery.has_returned)
        else {
            return;
        };
        let mut old = self.nodes_of(Place::of(survivor));
        old.retain(|id| *id != survivor && Some(*id) != rival);
        let election_timeout = Duration::from_millis(self.plan.configuration.cluster.election_timeout_ms);
        let within = FENCED_WITHIN + FENCED_WITHIN_TIMEOUTS * election_timeout;

        // The controllers alone must stop a majority of them.
        let has_majority = 2 * old.len() > self.nodes_of(Place::of(survivor)).len();
        if hidden != Hidden::Nobody && has_majority && matches!(Place::of(survivor), Place::Group(_)) {
            self.change_recovery(|recovery| recovery.hidden = Hidden::Survivor);
            self.expect_fenced(&old, within, "can reach the controllers").await;
        }
        self.change_recovery(|recovery| recovery.hidden = Hidden::Nobody);
        self.expect_fenced(&old, within, "can reach the survivor").await;

        self.change_recovery(|recovery| recovery.hidden = Hidden::Everybody);
        for id in &old {
            self.stop(*id, End::Power, None);
            self.start(*id);
        }
        self.expect_fenced(&old, within, "was fenced before its restart").await;
    }

    /// Waits until all of `nodes` report that they are fenced. `why` says why they have to.
    async fn expect_fenced(self: &Arc<Self>, nodes: &[NodeId], within: Duration, why: &str) {
        let deadline = self.time.elapsed() + within;
        for id in nodes.iter().copied() {
            let is_fenced = async || self.status(id).await.is_some_and(|status| status.fenced_by.is_some());
            while !is_fenced().await && self.time.elapsed() < deadline {
                sleep(POLL_EVERY).await;
            }
            let violation = || {
                statement!(
                    "{id} is not fenced, although a forced recovery has replaced its group and it {why}",
                    id
                )
            };
            self.verify(FENCING_SUPERSEDED, (!is_fenced().await).then(violation));
        }
    }
}
