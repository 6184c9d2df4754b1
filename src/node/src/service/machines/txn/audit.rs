//! Finds the keys whose leases were lost, and deletes them.
//!
//! A lease's own shard normally has its keys deleted. After a forced recovery or a loss of data, that shard may know neither the
//! lease nor the shards that have its keys. The leader of each such shard therefore attaches its keys again whenever a group's
//! registered identity may have changed: when it starts to serve the shard, and when the registry changes.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::Worker;
use crate::service::DEADLINE_MS_MAX;
use eraft_base::limits::Limit;
use eraft_base::types::{GroupId, ShardId};
use eraft_client::internal::*;
use eraft_client::{Client, Error, Which};
use eraft_machine::txn::{leases_after, load_state};
use eraft_machine::view::Within;
use eraft_proto::ctrler::Registry;
use eraft_proto::txn::step::Kind;

/// The delay before an audit, and before an incomplete one is repeated. Short leases end before it, and so cost nothing.
const DELAY: Duration = Duration::from_secs(3);

/// The time that a shard has to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Worker {
    /// Audits `shard` for as long as this node serves it and it has leased keys.
    pub(super) async fn keep_auditing(&self, shard: ShardId, ctrlers: &Client) {
        let first_delay = Limit::AuditDelay.of_time(DELAY);
        loop {
            let audits = async {
                // The second audit sees the keys of transactions that were in flight during the first one.
                for delay in [first_delay, Duration::from_millis(DEADLINE_MS_MAX)] {
                    self.clock.sleep(delay).await;
                    while !self.audit(shard, ctrlers).await? {
                        self.clock.sleep(first_delay).await;
                    }
                }
                std::future::pending::<Option<()>>().await
            };
            tokio::select! {
                biased;
                () = ctrlers.epochs().changed() => {}
                _ = audits => return,
            }
        }
    }

    /// Returns whether the audit is complete, or `None` if this node serves no leased keys of `shard`.
    async fn audit(&self, shard: ShardId, ctrlers: &Client) -> Option<bool> {
        let (mut after, mut is_complete) = (0, true);
        loop {
            let (leases, asked) = (self.leases_after(shard, after).await?, ctrlers.epochs().all());
            let Some(last) = leases.last() else { return Some(is_complete) };
            after = *last;
            let (lost, all_answered) = self.store.reattach(shard, &leases, TIMEOUT).await;
            is_complete &= all_answered;
            if !lost.is_empty() {
                is_complete &=
                    self.is_registered(&asked, ctrlers).await && self.release(shard, lost).await.is_ok();
            }
        }
    }

    async fn release(&self, shard: ShardId, leases: Vec<u64>) -> Result<(), Error> {
        let (store, deadline) = (&self.store, self.clock.now().after(TIMEOUT));
        // A lease may only be due. It has to end before its keys are deleted.
        let revoke = |lease: u64| async move {
            store
                .step(store.shard_of(&lease.to_be_bytes(), deadline).await?, Kind::Revoke(lease), deadline)
                .await
        };
        try_join_all(leases.clone().into_iter().map(revoke)).await?;
        store.release_keys(Some(shard), leases, self.clock.now().after(TIMEOUT)).await
    }

    async fn leases_after(&self, shard: ShardId, after: u64) -> Option<Vec<u64>> {
        let machine = self.machine.clone();
        let read = self.handle.inspect(move |view| {
            let Ok((prefix, _)) = machine.locate(view, Some(shard))? else { return Ok(None) };
            let within = Within::new(view, &prefix);
            load_state(&within)?
                .filter(|state| state.leased_keys > 0)
                .map(|_| leases_after(&within, after))
                .transpose()
        });
        read.await?
    }

    /// Whether the controllers confirm that the groups which were `asked` are the registered ones. Replaced members do not know
    /// the leases that were granted or renewed since.
    async fn is_registered(&self, asked: &Registry, ctrlers: &Client) -> bool {
        let own = self.handle.identities();
        let found = ctrlers.query_as(own, Which::Latest).await.into_result();
        let Some(config) = found.ok().and_then(|found| found.config) else { return false };
        let groups: Vec<GroupId> = config.groups.keys().chain(config.left.keys()).copied().collect();
        let Ok((latest, _)) = ctrlers.registry(own, &groups).await else { return false };
        groups.into_iter().all(|group| latest.of(group).identity == asked.of(group).identity)
    }
}
