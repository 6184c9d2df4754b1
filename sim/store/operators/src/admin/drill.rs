//! Repeats the plan's administrative operations after the faults have ended and the clients have finished.
//!
//! A drill requires its operation to succeed. The network still has its normal latency and loss, which can cause an
//! election at any time, so a drill is a violation only if all of its attempts fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_sim_cluster::world::is_led;
use eraft_sim_oracles::observer::NodeView;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{
    ADMIN_BACKUP, ADMIN_CATCH_UP, ADMIN_COMPARE, ADMIN_DRAIN, ADMIN_LOAD, ADMIN_SETTINGS, ADMIN_SHUTDOWN,
    ADMIN_STATUS,
};
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::Admin;
use super::{ensure, while_operator};

const ATTEMPTS: u64 = 3;
/// A leader avoids a member as its successor until that member's last few seconds with log writes were fast.
const SECONDS_TO_FORGET_SLOWNESS: u64 = 5;
/// Without faults, every member catches up within this time plus `CATCH_UP_TIMEOUTS` election timeouts.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(15);
const CATCH_UP_TIMEOUTS: u32 = 20;

/// The faults that have a drill, and its oracle, in the order in which the drills run.
const DRILLS: [(ActionKind, &str); 8] = [
    (ActionKind::OpsOldDisk, ADMIN_CATCH_UP),
    (ActionKind::OpsReplace, ADMIN_CATCH_UP),
    (ActionKind::OpsBackup, ADMIN_BACKUP),
    (ActionKind::OpsInspect, ADMIN_STATUS),
    (ActionKind::OpsSettings, ADMIN_SETTINGS),
    (ActionKind::OpsCompare, ADMIN_COMPARE),
    (ActionKind::OpsDrain, ADMIN_DRAIN),
    (ActionKind::OpsShutdown, ADMIN_SHUTDOWN),
];

/// A group in which every member has applied the leader's whole log.
pub(super) struct Settled {
    pub leader: NodeId,
    /// At least two.
    pub followers: Vec<NodeId>,
}

impl Settled {
    /// Returns the leader, followed by the followers.
    pub(super) fn members(&self) -> Vec<NodeId> {
        [&[self.leader], &self.followers[..]].concat()
    }
}

impl Admin {
    /// Runs the drills. `healthy` are the nodes that the heal phase has repaired.
    pub async fn run_drills(self: &Arc<Self>, healthy: &[NodeId]) {
        if !self.is_used {
            return;
        }
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            let _ = task.await;
        }
        let (admin, healthy) = (self.clone(), healthy.to_vec());
        let _ = self.as_operator(Box::pin(async move { admin.drill_all(&healthy).await })).await;
    }

    async fn drill_all(self: &Arc<Self>, healthy: &[NodeId]) {
        let is_intact = |id: &NodeId| {
            healthy.contains(id)
                && !self.world.has_bad_log(*id)
                && !self.is_outside(*id)
                && !self.world.may_have_retired_disk(*id)
        };
        let mut groups: Vec<Vec<NodeId>> = self.world.places().into_iter().map(|(_, nodes)| nodes).collect();
        groups.retain(|nodes| {
            self.world.plan.configuration.cluster.spares == 0
                && nodes.len() >= 3
                && nodes.iter().all(is_intact)
        });
        for id in self.world.node_ids() {
            self.end_drain(id);
        }
        if self.world.has_hit(ActionKind::is_degradation) {
            for _ in 0..SECONDS_TO_FORGET_SLOWNESS {
                for members in &groups {
                    self.request_comparison(members[0]).await;
                }
                sleep(Duration::from_secs(1)).await;
            }
        }
        if self.world.plans(ActionKind::OpsAutoscale) {
            self.autoscale_drill(healthy).await;
        }
        for (kind, oracle) in DRILLS {
            if !self.world.plans(kind) || !self.world.watcher.checks(oracle) {
                continue;
            }
            let chosen = match kind {
                ActionKind::OpsBackup => self.can_back_up().then(Vec::new).into_iter().collect(),
                ActionKind::OpsOldDisk | ActionKind::OpsReplace => groups.clone(),
                _ => self
                    .world
                    .draws
                    .draw("drill", kind as u64, 0)
                    .pick(&groups)
                    .cloned()
                    .into_iter()
                    .collect(),
            };
            for members in chosen {
                self.world.watcher.note("world", "drill", kind.id());
                let mut failure = None;
                for _ in 0..ATTEMPTS {
                    failure = self.drill(kind, &members).await.err();
                    if !Exemption::Attempts.applies(failure.is_some()) {
                        break;
                    }
                }
                self.world.verify(oracle, failure.map(after_faults));
            }
        }
        if self.world.plans(ActionKind::OpsAutoscale) && self.world.watcher.checks(ADMIN_LOAD) {
            self.load_drill().await;
        }
    }

    async fn drill(self: &Arc<Self>, kind: ActionKind, members: &[NodeId]) -> Result<(), Statement> {
        if kind == ActionKind::OpsBackup {
            return self.backup_drill().await;
        }
        // A leader notices that a member has lost entries only when it sends a new one.
        if self.world.plans(ActionKind::OpsOldDisk)
            && matches!(kind, ActionKind::OpsOldDisk | ActionKind::OpsReplace)
        {
            self.request_comparison(members[0]).await;
        }
        let group = self.settle_group(members).await?;
        match kind {
            ActionKind::OpsReplace => self.replace_drill(&group).await?,
            ActionKind::OpsInspect => self.status_drill(&group).await?,
            ActionKind::OpsSettings => self.settings_drill(&group).await?,
            ActionKind::OpsCompare => self.compare_drill(&group).await?,
            ActionKind::OpsDrain => self.drain_drill(&group).await?,
            ActionKind::OpsShutdown => self.shutdown_drill(&group).await?,
            _ => return Ok(()),
        }
        self.settle_group(members).await.map(drop)
    }

    /// Waits until `members` follow one leader and have applied its whole log.
    pub(super) async fn settle_group(&self, members: &[NodeId]) -> Result<Settled, Statement> {
        let look = || {
            let leader = self.world.leader_of(members).filter(|_| is_led(&self.world.watcher, members));
            let leader = leader.ok_or_else(|| statement!("{members} do not follow one leader", members))?;
            check_caught_up(&self.world.watcher.views(), leader, members)?;
            Ok(Settled { leader, followers: members.iter().copied().filter(|id| *id != leader).collect() })
        };
        let within = CATCH_UP_WITHIN + CATCH_UP_TIMEOUTS * self.election_timeout_max();
        self.eventually(within, || look().is_ok()).await;
        look()
    }
}

/// Describes the failure of all attempts at a drill. It concerns the operator unless `why` names a party.
fn after_faults(why: Statement) -> Statement {
    let has_party = why.diagnosis().parties().next().is_some();
    let why = if has_party { why } else { while_operator("repeats its operation", why) };
    statement!("after the faults had ended, {why}", why)
}

/// admin.catch_up: checks that all `members` have applied the whole log of `leader`.
fn check_caught_up(
    views: &BTreeMap<NodeId, NodeView>,
    leader: NodeId,
    members: &[NodeId],
) -> Result<(), Statement> {
    let view = |id: NodeId| views.get(&id).copied().unwrap_or_default();
    members.iter().try_for_each(|id| {
        let (applied, last) = (view(*id).applied, view(leader).last);
        ensure(applied >= last, || {
            statement!(
                "{id} does not catch up with its leader {leader}: it has applied entry {actual} of \
                 {expected}",
                id,
                leader,
                actual = applied,
                expected = last
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use eraft_base::types::Index;

    use super::*;

    #[test]
    fn check_caught_up_names_a_member_that_stays_behind() {
        let view =
            |applied| NodeView { applied: Index(applied), last: Index(applied), ..NodeView::default() };
        let members = [1, 2, 3].map(NodeId);
        let check = |third| {
            check_caught_up(&members.into_iter().zip([9, 9, third].map(view)).collect(), members[0], &members)
        };
        assert_eq!(check(9), Ok(()));
        assert_eq!(
            check(4).unwrap_err().text(),
            "n3 does not catch up with its leader n1: it has applied entry 4 of 9"
        );
    }
}
