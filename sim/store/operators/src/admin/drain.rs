//! The fault `ops.drain`: an operator takes a node out of service and returns it later.
//!
//! The drill of the oracle admin.drain checks that a drained node gives up leadership for as long as it is drained, and
//! only that long, and that it prefers a successor that clients can connect to.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_ops::members::{drain, transfer_leadership, undrain};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;
use madsim::time::{sleep, timeout};

use super::Admin;
use super::drill::Settled;
use super::{Order, ensure};

/// A drained node notices within this time that it has been elected.
const NOTICES_WITHIN: Duration = Duration::from_millis(1_100);
/// A leader whose certificate has expired hands over between these two times.
const EXPIRED_HANDOVER: (Duration, Duration) = (Duration::from_secs(9), Duration::from_secs(14));
/// The fraction of drills that let a certificate expire, which takes much simulated time.
const EXPIRY_FRACTION: f64 = 0.15;

impl Admin {
    pub(super) async fn drain_for_a_while(self: Arc<Self>, order: Order) -> bool {
        let connection = self.connect_to(Place::of(order.node));
        let is_drained = drain(&connection, order.node).await.is_ok();
        if !self.sleep_during_faults(order.duration).await || undrain(&connection, order.node).await.is_err()
        {
            self.end_drain(order.node);
        }
        is_drained
    }

    /// Returns a node to service without a request that could fail.
    pub(super) fn end_drain(&self, id: NodeId) {
        if let Some(process) = self.process(id) {
            let _ = process.watch.drained_by_operator(false);
        }
    }

    pub(super) async fn drain_drill(&self, group: &Settled) -> Result<(), Statement> {
        let mut result = self.drain_leader(group).await;
        if result.is_ok() && self.world.draws.draw("certificate", 0, 0).chance(EXPIRY_FRACTION) {
            result = self.expire_certificate(group).await;
        }
        for id in group.members() {
            self.end_drain(id);
            self.any_replica(id).inspect(|replica| replica.mark_closed(false));
        }
        result
    }

    async fn drain_leader(&self, group: &Settled) -> Result<(), Statement> {
        let node = group.leader;
        let members = group.members();
        let connection = self.connect_to(Place::of(node));
        let failed =
            |error: eraft_ops::Error| statement!("an operation on the leader {node} failed: {error}", node);
        let mut draw = self.world.draws.draw("closed", 0, 0);
        let closed = *draw.pick(&group.followers).expect("the group has followers");
        self.any_replica(closed).inspect(|replica| replica.mark_closed(true));
        sleep(self.election_timeout_max()).await;
        drain(&connection, node).await.map_err(failed)?;
        check_successor(node, closed, self.world.leader_of(&members))?;

        self.settle_group(&members).await?;
        transfer_leadership(&connection, node).await.map_err(failed)?;
        let is_replaced = || self.world.leader_of(&members).is_some_and(|leader| leader != node);
        self.eventually(NOTICES_WITHIN + self.election_timeout_max(), is_replaced).await;
        check_successor(node, closed, self.world.leader_of(&members))?;

        undrain(&connection, node).await.map_err(failed)?;
        self.settle_group(&members).await?;
        let has_moved = transfer_leadership(&connection, node).await.map_err(failed)?;
        sleep(NOTICES_WITHIN).await;
        let has_moved_again = transfer_leadership(&connection, node).await.map_err(failed)?;
        ensure(has_moved && !has_moved_again && self.world.leader_of(&members) == Some(node), || {
            statement!("{node} was returned to service and given the leadership, but did not keep it", node)
        })
    }

    async fn expire_certificate(&self, group: &Settled) -> Result<(), Statement> {
        let node = group.leader;
        let members = group.members();
        let replica = self.any_replica(group.leader).ok_or_else(|| statement!("{node} is down", node))?;
        let (mut expired, (early, late)) = (replica.run_with_expired_certificate(), EXPIRED_HANDOVER);
        let _ = timeout(early, &mut expired).await;
        let has_waited = self.world.leader_of(&members) == Some(group.leader);
        let _ = timeout(late - early, &mut expired).await;
        ensure(has_waited && self.world.leader_of(&group.followers).is_some(), || {
            statement!(
                "the certificate of {node} expired, and it did not transfer leadership between {early} \
                 and {late} later",
                node,
                early = wording::ms(early),
                late = wording::ms(late)
            )
        })
    }
}

/// Checks the leader that follows the drained node. Clients cannot connect to the member `closed`.
fn check_successor(drained: NodeId, closed: NodeId, leader: Option<NodeId>) -> Result<(), Statement> {
    ensure(leader.is_some_and(|leader| leader != drained), || {
        statement!("{drained} is drained, but no other member has taken over as leader", drained)
    })?;
    ensure(leader != Some(closed), || {
        statement!(
            "{drained} is drained and transferred leadership to {closed}, which clients cannot connect to",
            drained,
            closed
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_successor_accepts_only_another_member_that_is_open() {
        let check = |leader: Option<u64>| check_successor(NodeId(1), NodeId(2), leader.map(NodeId)).is_ok();
        assert_eq!([None, Some(1), Some(2), Some(3)].map(check), [false, false, false, true]);
    }
}
