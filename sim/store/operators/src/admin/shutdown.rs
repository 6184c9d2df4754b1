//! The fault `ops.shutdown`: a graceful shutdown, as after SIGTERM.
//!
//! The oracle admin.shutdown checks that the leadership transfer respects its timeout, and that the node has flushed
//! everything that it applied. Its drill checks that a leader has a successor before it exits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{Index, NodeId};
use eraft_node::replica::APPLIED_KEY;
use eraft_proto::raft::AppliedState;
use eraft_sim_cluster::world::End;
use eraft_sim_oracles::observer::wording;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::ADMIN_SHUTDOWN;
use eraft_sim_pure::statement;
use prost::Message as _;

use super::Admin;
use super::drill::Settled;
use super::{Order, ensure};

/// The values of the setting `drain` that faults choose from, in milliseconds. The drill uses the last.
const TRANSFER_TIMEOUTS_MS: [u64; 4] = [5, 100, 1_000, 5_000];
/// The time for which a node may keep redirecting clients after a transfer.
const REDIRECTS_FOR_MAX: Duration = Duration::from_millis(150);
/// A process that is still flushing after this time is killed.
const FLUSH_MAX: Duration = Duration::from_secs(15);
/// The time in which a healthy disk completes the final writes.
const HEALTHY_FLUSH_MAX: Duration = Duration::from_secs(1);

impl Admin {
    /// Shuts a node down, and starts it again after the order's duration.
    pub(super) async fn shut_down_for_a_while(self: Arc<Self>, mut order: Order) -> bool {
        let within = order.draw.pick(&TRANSFER_TIMEOUTS_MS).copied().unwrap_or_default();
        let owner = format!("shutdown {}", self.serial());
        let has_exited = self.shut_down(order.node, Duration::from_millis(within), &owner).await;
        if self.sleep_during_faults(order.duration).await {
            self.world.start_owned(&owner);
        }
        has_exited
    }

    /// Kills the processes that are still shutting down when the fault phase ends, so that the heal phase restarts them.
    pub fn end_shutdowns(&self) {
        for id in self.world.node_ids() {
            if self.process(id).is_some_and(|process| process.is_stopping.load(Ordering::Relaxed)) {
                self.world.stop(id, End::Process, None);
            }
        }
    }

    /// Takes the steps of `RunningNode::shutdown`. Returns whether the node exited gracefully.
    async fn shut_down(self: &Arc<Self>, id: NodeId, within: Duration, owner: &str) -> bool {
        let (Some(process), Some(replica)) = (self.process(id), self.any_replica(id)) else { return false };
        if process.is_stopping.swap(true, Ordering::Relaxed) {
            return false;
        }
        process.watch.drains();
        let begun = self.world.time.elapsed();
        if self.world.while_powered(id, replica.prepare_to_stop(within)).await.is_none() {
            return false;
        }
        let took = self.world.time.elapsed() - begun;
        let is_in_time = ensure(took <= within + REDIRECTS_FOR_MAX, || {
            statement!(
                "{id} began to stop {actual} after the request to shut down, but its leadership transfer \
                 timeout is {expected}",
                id,
                actual = wording::ms(took),
                expected = wording::ms(within)
            )
        });
        self.world.verify(ADMIN_SHUTDOWN, is_in_time.err());

        process.stop.notify_one();
        let has_exited = || process.has_exited.load(Ordering::Relaxed);
        self.eventually(FLUSH_MAX, || has_exited() || !self.is_running(&process)).await;
        if !self.is_running(&process) {
            return false;
        }
        if has_exited()
            && self.world.outsider(id).is_none()
            && !self.world.is_astray(id)
            && self.world.is_member(id)
        {
            let store = self.world.disk.durable(id, &self.world.state_store(id)).unwrap_or_default();
            let has_opened = self.journal.counts(id).opened > process.opened_before;
            let applied = if has_opened { self.journal.latest(id).applied } else { 0 };
            self.world.verify(ADMIN_SHUTDOWN, check_flushed(id, &store, applied).err());
        }
        self.world.stop(id, End::Process, Some(owner));
        has_exited()
    }

    pub(super) async fn shutdown_drill(self: &Arc<Self>, group: &Settled) -> Result<(), Statement> {
        let node = group.leader;
        let begun = self.world.time.elapsed();
        let within = Duration::from_millis(TRANSFER_TIMEOUTS_MS[TRANSFER_TIMEOUTS_MS.len() - 1]);
        let has_exited = self.shut_down(group.leader, within, "drill").await;
        let (took, successor) = (self.world.time.elapsed() - begun, self.world.leader_of(&group.followers));
        self.world.start(group.leader);
        ensure(has_exited, || statement!("{node} did not complete its graceful shutdown", node))?;
        ensure(successor.is_some(), || {
            statement!("the leader {node} shut down without transferring leadership", node)
        })?;
        let bound = self.election_timeout_max() + REDIRECTS_FOR_MAX + HEALTHY_FLUSH_MAX;
        ensure(took <= bound, || {
            statement!(
                "the graceful shutdown of {node} took {actual}, more than {expected}",
                node,
                actual = wording::ms(took),
                expected = wording::ms(bound)
            )
        })
    }
}

/// Checks that the state `store` of a node that exited gracefully has every entry up to `applied`.
fn check_flushed(id: NodeId, store: &BTreeMap<Bytes, Bytes>, applied: u64) -> Result<(), Statement> {
    let record = store.get(APPLIED_KEY).and_then(|record| AppliedState::decode(record.clone()).ok());
    let durable = record.and_then(|record| record.applied).unwrap_or_default().index;
    ensure(durable >= applied, || {
        statement!(
            "{id} had applied entry {expected} at its graceful shutdown, but has flushed its state only \
             up to entry {actual}",
            id,
            expected = Index(applied),
            actual = Index(durable)
        )
    })
}

#[cfg(test)]
mod tests {
    use eraft_proto::raft::Position;

    use super::*;

    #[test]
    fn check_flushed_finds_applied_entries_that_are_not_on_disk() {
        let record =
            AppliedState { applied: Some(Position { index: 7, term: 1 }), ..AppliedState::default() };
        let store = BTreeMap::from([(Bytes::from_static(APPLIED_KEY), record.encode_to_vec().into())]);
        assert_eq!(check_flushed(NodeId(1), &store, 7), Ok(()));
        assert!(check_flushed(NodeId(1), &store, 8).is_err());
        assert!(check_flushed(NodeId(1), &BTreeMap::new(), 1).is_err());
    }
}
