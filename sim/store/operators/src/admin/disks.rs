//! Faults in which an operator changes the disk of one member: `ops.old_disk` restores an older copy of it, and
//! `ops.replace` declares it lost with `eraft member replace`.
//!
//! The Raft invariants stay enabled. The drill of the oracle admin.catch_up checks that the member catches up.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_ops::members::{ChangeOptions, Changed, replace};
use eraft_ops::{Error, Reporter};
use eraft_sim_cluster::world::{End, Phase};
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;
use eraft_sim_pure::timeline::OPERATOR_ACTION;
use futures_util::future::select;
use madsim::time::timeout;

use super::Admin;
use super::drill::Settled;
use super::{Order, REQUEST_TIMEOUT, ensure};

/// How long an operator waits for the other members to catch up with a stopped one.
const OTHERS_CATCH_UP_WITHIN: Duration = Duration::from_secs(1);
/// Whenever the commit index passes a multiple of this, the invariants forget the entries that all logs have compacted.
/// They could not check a copy that still has such entries.
const INVARIANTS_FORGET_EVERY: u64 = 1024;

impl Admin {
    /// Copies a member's data directory, and puts the copy back after the order's duration.
    pub(super) async fn restore_old_disk(self: Arc<Self>, order: Order) -> bool {
        let id = order.node;
        let may_restore = || {
            self.world.may_lose_data(id)
                && self.world.is_member(id)
                && !self.world.rotten.lock().contains(&id)
        };
        if !may_restore() {
            return false;
        }
        let (copy, copied_at) = (self.world.disk.copy(id), self.journal.latest(id).applied);
        let was_lost = self.is_lost(Place::of(id));
        let owner = format!("old disk {}", self.serial());
        if !self.sleep_during_faults(order.duration).await
            || !may_restore()
            || !self.world.stop(id, End::Power, Some(&owner))
        {
            return false;
        }
        let is_too_late = || self.world.is_up(id) || self.world.phases.now() != Phase::Safety;
        self.eventually(OTHERS_CATCH_UP_WITHIN, || is_too_late() || self.is_dispensable(id)).await;
        let last =
            self.world.nodes_of(Place::of(id)).into_iter().map(|node| self.world.log_of(node).1.1).max();
        let is_restored = !is_too_late()
            && may_restore()
            && self.is_dispensable(id)
            && last.unwrap_or_default() / INVARIANTS_FORGET_EVERY == copied_at / INVARIANTS_FORGET_EVERY;
        let is_foreign = is_restored && was_lost != self.is_lost(Place::of(id));
        if is_restored {
            self.world.watcher.note(&places::name(id), OPERATOR_ACTION, "gets the older copy of its disk");
            if is_foreign {
                self.world.mount_disk_of_lost_group(id, copy);
            } else {
                self.world.disk.restore(id, copy);
                self.world.watcher.disk_is_new(id);
            }
            self.world.rotten.lock().insert(id);
        }
        if self.world.phases.now() == Phase::Safety {
            self.world.start_owned(&owner);
        }
        if is_foreign {
            self.world.phases.reached(Phase::Liveness).await;
            self.world.correct(id);
        }
        is_restored
    }

    /// Whether the group stays safe if the stopped member `id` forgets its entries and votes. The manual warns that it
    /// does not in general. It does if every other member has durably stored an entry of the member's latest term, or of a
    /// later one, and a log that is at least as up to date.
    fn is_dispensable(&self, id: NodeId) -> bool {
        let (term, last) = self.world.log_of(id);
        let mut others = self.world.nodes_of(Place::of(id)).into_iter().filter(|node| *node != id);
        others.all(|node| !self.world.is_astray(node) && self.world.log_of(node).1 >= last.max((term.0, 0)))
    }

    /// Empties a member's disk and runs `eraft member replace`. The node starts again after the order's duration.
    pub(super) async fn replace_member_disk(self: Arc<Self>, order: Order) -> bool {
        let (id, owner) = (order.node, format!("replace {}", self.serial()));
        if !self.world.replace_disk(id, &owner) {
            return false;
        }
        let restart_at = self.world.time.elapsed() + order.duration;
        // The operator cancels the command when the node starts. Otherwise the command would also declare the new disk
        // lost, if a fault kept the node from responding.
        let starts = self.eventually(order.duration, || self.world.is_up(id));
        select(Box::pin(self.replace_member(id)), Box::pin(starts)).await;
        if self.sleep_during_faults(restart_at.saturating_sub(self.world.time.elapsed())).await {
            self.world.start_owned(&owner);
        }
        true
    }

    async fn replace_member(&self, id: NodeId) -> Result<(NodeId, Changed), Error> {
        let connection = self.connect_to(Place::of(id));
        replace(&connection, id, None, &ChangeOptions::default(), &Reporter::default()).await
    }

    /// Runs `eraft member replace` for a member that has caught up, which must complete without a change.
    pub(super) async fn replace_drill(&self, group: &Settled) -> Result<(), Statement> {
        let id = group.followers[0];
        let result = timeout(REQUEST_TIMEOUT, self.replace_member(id)).await.ok();
        let voters = self.world.nodes_of(Place::of(id));
        let is_unchanged =
            matches!(&result, Some(Ok((member, changed))) if *member == id && changed.voters == voters);
        ensure(is_unchanged, || {
            let outcome = match &result {
                None => "timed out".into(),
                Some(Err(error)) => statement!("failed: {error}"),
                Some(Ok((member, changed))) => statement!(
                    "resulted in the member {member} and the voters {actual}",
                    member,
                    actual = changed.voters
                ),
            };
            statement!(
                "`eraft member replace` must change nothing for the healthy member {id}, but it {outcome}",
                id,
                outcome
            )
        })
    }
}
