//! The fault `ops.compare`: an operator starts a consistency check of a group's replicas.
//!
//! The oracle admin.compare checks that every replica reports the checksum of its group's state at the marker entry, and
//! that only a corrupt replica reports corruption. Its drill corrupts one replica silently, which must then be repaired.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{Index, NodeId};
use eraft_proto::admin::compare_reply::Outcome;
use eraft_proto::admin::{CompareRequest, Compared};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::ADMIN_COMPARE;
use eraft_sim_pure::oracles::shards::DataKey;
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::Admin;
use super::drill::Settled;
use super::{CLUSTER_NAME, Order, ensure};

/// The time in which healthy replicas compute and exchange their checksums, besides an election timeout.
const COMPARED_WITHIN: Duration = Duration::from_millis(300);

impl Admin {
    pub(super) async fn compare_replicas(self: Arc<Self>, order: Order) -> bool {
        let has_begun = self.request_comparison(order.node).await.is_some();
        sleep(COMPARED_WITHIN).await;
        for id in self.world.nodes_of(Place::of(order.node)) {
            self.checked_checksum(id).await;
        }
        has_begun
    }

    /// Asks `node`, and then the leader that it names, for a consistency check. Returns the index of the marker entry.
    pub(super) async fn request_comparison(&self, mut node: NodeId) -> Option<u64> {
        for _ in 0..2 {
            let request = CompareRequest { cluster_id: CLUSTER_NAME.to_owned(), expected: None };
            match self.call(node, |mut node| async move { node.compare(request).await }).await.ok()?.outcome?
            {
                Outcome::Index(index) => return Some(index),
                Outcome::NotLeader(leader) if leader != 0 => node = NodeId(leader),
                Outcome::NotLeader(_) | Outcome::Refused(_) => return None,
            }
        }
        None
    }

    /// Returns the latest complete checksum of a node, after checking it against the journal.
    async fn checked_checksum(self: &Arc<Self>, id: NodeId) -> Option<Compared> {
        let compared = self.world.status(id).await?.compared.filter(|compared| !compared.under_way)?;
        if !Exemption::Outsiders.applies(self.is_outside(id)) {
            let expected = self.journal.applied(Place::of(id), compared.index);
            let may_be_corrupt = self.world.rotten.lock().contains(&id);
            let result =
                check_checksum(id, &compared, expected.map(|state| state.replica_hash), may_be_corrupt);
            self.world.verify(ADMIN_COMPARE, result.err());
        }
        Some(compared)
    }

    pub(super) async fn compare_drill(self: &Arc<Self>, group: &Settled) -> Result<(), Statement> {
        let (members, within) = (group.members(), COMPARED_WITHIN + self.election_timeout_max());
        let corrupted = self.corrupt_one(&members).await;
        let opened = |id: NodeId| self.journal.counts(id).opened;
        let opened_before = corrupted.map(opened);
        let index =
            self.request_comparison(group.followers[0]).await.ok_or("no consistency check could begin")?;
        sleep(within).await;
        if let Some(id) = corrupted {
            // The first request may have joined a periodic check that began before the corruption.
            if Some(opened(id)) == opened_before {
                self.request_comparison(group.followers[0]).await;
            }
            let is_rebuilt = self.eventually(10 * within, || Some(opened(id)) > opened_before).await;
            let message =
                || statement!("a bit flipped in the state of {id}, and no consistency check repaired it", id);
            self.world.verify(ADMIN_COMPARE, (!is_rebuilt).then(message));
        }
        for id in members.into_iter().filter(|id| !self.world.rotten.lock().contains(id)) {
            let reached = self.checked_checksum(id).await.map(|compared| compared.index);
            ensure(reached >= Some(index), || {
                statement!(
                    "{id} has no checksum for the consistency check at entry {index}",
                    id,
                    index = Index(index)
                )
            })?;
        }
        Ok(())
    }

    /// Silently flips a bit of a user's value on one member's disk, unless a member has lost data before.
    async fn corrupt_one(&self, members: &[NodeId]) -> Option<NodeId> {
        let id = *self.world.draws.draw("corrupted", 0, 0).pick(members)?;
        let applied = self.journal.latest(id).applied;
        let flush = Duration::from_millis(self.world.plan.configuration.cluster.apply_flush_ms);
        let is_flushed = || self.journal.latest(id).durable_applied >= applied;
        // After a loss of data, a shard group may still delete or replace keys.
        if !self.eventually(flush + COMPARED_WITHIN, is_flushed).await
            || members.iter().any(|member| self.world.rotten.lock().contains(member))
            || self.has_lost_a_group()
        {
            return None;
        }
        let name = self.world.state_store(id);
        let is_user = |key: &[u8]| DataKey::of(key).map_or(key, |data| data.key).starts_with(b"k/");
        let key = self.world.disk.durable(id, &name)?.keys().find(|key| is_user(key)).cloned()?;
        self.world.disk.turn_bit(id, &name, &key).then(|| {
            let stored = self.world.disk.durable(id, &name).unwrap_or_default();
            let user_key = &DataKey::of(&key).map_or(&key[..], |data| data.key)[b"k/".len()..];
            let flipped =
                format!("has a bit flipped on its disk, in the value of {}", user_key.escape_ascii());
            self.world.watcher.remark(&eraft_sim_plan::scenario::places::name(id), flipped);
            self.world.watcher.value_is_corrupt(user_key, &stored[&key]);
            self.world.rotten.lock().insert(id);
            self.world.watcher.state_is_bad(id);
            id
        })
    }
}

/// admin.compare: checks a node's checksum against `expected`, the hash of its group's state at the marker entry.
fn check_checksum(
    id: NodeId,
    compared: &Compared,
    expected: Option<u64>,
    may_be_corrupt: bool,
) -> Result<(), Statement> {
    let index = Index(compared.index);
    if compared.damaged || compared.given_up {
        return ensure(may_be_corrupt, || {
            statement!(
                "the consistency check at entry {index} found the intact state of {id} corrupt",
                index,
                id
            )
        });
    }
    ensure(Some(compared.hash) == expected, || {
        statement!(
            "{id} reports the checksum {actual} for the consistency check at entry {index}, but the hash \
             of the state at that entry is {expected}",
            id,
            actual = format!("{:016x}", compared.hash),
            index,
            expected = expected.map(|hash| format!("{hash:016x}"))
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_checksum_rejects_wrong_hashes_and_false_corruption() {
        let check = |hash, damaged, may_be_corrupt| {
            let compared = Compared { hash, damaged, ..Compared::default() };
            check_checksum(NodeId(1), &compared, Some(7), may_be_corrupt).is_ok()
        };
        assert!(check(7, false, false) && check(8, true, true));
        assert!(!check(8, false, true) && !check(7, true, false));
    }
}
