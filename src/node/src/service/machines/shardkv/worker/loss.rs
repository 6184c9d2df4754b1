//! Repairs the effects of a loss of data: keeps key versions rising, and freezes or deletes the copies of shards that no group will pull.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Failed, Worker};
use eraft_base::types::{GroupId, ShardId};
use eraft_client::internal::*;
use eraft_machine::shardkv::{ShardState, Versions, disposable_copies, leaving_copies};
use eraft_machine::txn::version_to_report;
use eraft_proto::admin::Status;
use eraft_proto::ctrler::{Claim, Registry};
use eraft_proto::shardkv as pb;
use eraft_proto::shardkv::command;
use eraft_proto::status::NodeRole;

/// What becomes of a copy that its next owner will never pull.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Its keys may be needed for a manual repair.
    Frozen,
    Deleted,
}

impl Worker {
    async fn versions(&self) -> Result<Versions, String> {
        self.handle.inspect(Versions::of).await.ok_or_else(|| "the replica has stopped".to_owned())
    }

    /// Adopts the controllers' version floor, if it is higher than the group's. Returns the group's versions if it had to read them.
    pub(super) async fn adopt_version_floor(&self, registry: &Registry) -> Result<Option<Versions>, Failed> {
        let floor = registry.version_floor();
        if floor == 0 {
            return Ok(None);
        }
        let versions = self.versions().await?;
        if floor > versions.floor {
            self.propose(command::Operation::VersionFloor(floor)).await?;
        }
        Ok(Some(versions))
    }

    /// Adopts the controllers' version floor, and raises it if the group's versions are ahead of it and of the clock.
    pub(super) async fn exchange_version_floor(&self, registry: &Registry) -> Result<(), Failed> {
        let floor = registry.version_floor();
        let versions = match self.adopt_version_floor(registry).await? {
            Some(versions) => versions,
            None => self.versions().await?,
        };
        if let Some(version) = version_to_report(versions.highest, floor, self.surroundings.clock.wall_ms()) {
            // A failure is repaired by the next comparison.
            let _ = self.report(self.handle.identities(), Claim::None, version).await;
        }
        Ok(())
    }

    /// Stops serving the copies whose next owners already have the shards, and deletes the disposable ones. Never returns.
    ///
    /// It polls even if the group knows of no loss, because a group on old disks cannot know. A poll reads one small record per shard.
    /// The first one is immediate, because writes to such a copy are lost.
    pub(super) async fn delete_obsolete_copies(&self) {
        let data_lost = self.data_lost;
        loop {
            let copies = self
                .handle
                .inspect(move |view| Ok((disposable_copies(view, data_lost)?, leaving_copies(view)?)));
            let (disposable, leaving) = copies.await.unwrap_or_default();
            let kept =
                leaving.iter().filter(|copy| !disposable.contains(copy)).map(|copy| (*copy, Fate::Frozen));
            let mut by_owner: BTreeMap<GroupId, Vec<(pb::Confirm, Fate)>> = BTreeMap::new();
            for (copy, fate) in disposable.iter().map(|copy| (*copy, Fate::Deleted)).chain(kept) {
                by_owner.entry(GroupId(copy.by.unwrap_or_default().group)).or_default().push((copy, fate));
            }
            // The next round repeats what has failed.
            join_all(by_owner.into_iter().map(|(owner, copies)| self.end_received(owner, copies))).await;
            self.surroundings.clock.sleep(Duration::from_millis(self.options.config_poll_ms.max(100))).await;
        }
    }

    /// Ends the handover of those `copies` that their next `owner` has received.
    async fn end_received(&self, owner: GroupId, copies: Vec<(pb::Confirm, Fate)>) -> Result<(), Failed> {
        let own = self.handle.identities();
        let (registry, latest) = self.ctrlers.registry(own, &[self.group, owner]).await?;
        // A replaced group must change nothing.
        if registry.of(self.group).check(own.of_group()).is_err() {
            return Ok(());
        }
        let record = registry.of(owner);
        let statuses = self.statuses_of(&record).await;
        for (copy, fate) in copies {
            // A group is inactive once it has left and has handed over all of its shards.
            let has_left = !record.active && copy.by.unwrap_or_default().epoch <= latest.0;
            // A copy with keys is served until the owner can serve in its place.
            let mut witnesses =
                statuses.iter().filter(|status| fate == Fate::Deleted || status.is(NodeRole::Leader));
            if has_left || witnesses.any(|status| has_received(status, &copy)) {
                let pb::Confirm { shard, epoch, by } = copy;
                self.propose(command::Operation::Freeze(pb::Freeze { shard, epoch, by })).await?;
                if fate == Fate::Frozen {
                    continue;
                }
                self.propose(command::Operation::Confirm(copy)).await?;
                tracing::info!(
                    target: "eraft::node", node = %self.node, shard = %ShardId(copy.shard), %owner,
                    "deleting an old copy of a shard that its next owner already has"
                );
            }
        }
        Ok(())
    }
}

/// Whether the `status` of any member of the next owner shows that its group needs nothing more from `copy`.
fn has_received(status: &Status, copy: &pb::Confirm) -> bool {
    let since = copy.by.unwrap_or_default().epoch;
    let mut tenures = status.shards.iter().filter(|held| held.shard == copy.shard && held.epoch >= since);
    status.config >= since && tenures.all(|held| held.state != ShardState::Pulling.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::admin::ShardStatus;

    #[test]
    fn has_received_requires_the_config_and_no_pull_since() {
        let copy = pb::Confirm { shard: 1, epoch: 2, by: Some(pb::TenureId { group: 9, epoch: 5 }) };
        for (config, (shard, epoch, state), expected) in [
            (5, (1, 5, "Serving"), true),
            (8, (2, 5, "Pulling"), true),
            (4, (2, 1, "Serving"), false),
            (5, (1, 5, "Pulling"), false),
            (8, (1, 7, "Pulling"), false),
        ] {
            let held = ShardStatus { shard, epoch, state: state.to_owned(), ..ShardStatus::default() };
            let status = Status { config, shards: vec![held], ..Status::default() };
            assert_eq!(has_received(&status, &copy), expected, "{status:?}");
        }
    }
}
