//! Keeps a node that has restarted on an old copy of its directory from serving shards that its group has handed over since.
//!
//! The controllers know which config the group had reached, and their answer is one source of the node's
//! [`Confirmation`](eraft_machine::shardkv::Confirmation). They may have been restored too, so the other groups are asked as well. Those can
//! only show a later config: a group that knows of none may have missed it, or have been restored itself.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join3;
use futures_util::stream::FuturesUnordered;

use super::Worker;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::ConfigNum;
use eraft_client::internal::*;
use eraft_machine::ctrler::{Config, Past};
use eraft_machine::shardkv::{ShardState, Wait};
use eraft_proto::admin::Status;
use eraft_proto::status::NodeRole;

/// An ordinary restart has the controllers' answer within this time, so only a longer wait is reported.
pub(super) const LOGGED_AFTER: Duration = Duration::from_secs(2);

/// The pause between two calls of an unconfirmed node stops growing after this many failures, because its clients wait meanwhile.
const UNCONFIRMED_FAILURES_MAX: u32 = 2;

impl Worker {
    /// Finds out which config the group had reached before this process started.
    pub(super) async fn check_at_start(&self) {
        let of_groups = async {
            let Some(config) = self.ask_other_groups().await else { return };
            self.handed_over_in.store(config.0, Ordering::Relaxed);
            self.handle.update_gate(|gate| gate.confirmation.require(config));
        };
        join3(self.poll_ctrlers(), of_groups, self.log_wait()).await;
    }

    /// Asks the controllers until they have answered.
    async fn poll_ctrlers(&self) {
        // A node with an empty disk cannot recognize its controllers. It gets their ID with its group's state.
        if self.handle.identities().cluster.is_none() {
            self.await_first_config().await;
        }
        let (mut failures, mut is_logged) = (0u32, false);
        let started = self.surroundings.clock.now();
        while let Err(reason) = self.learn_handovers().await {
            failures = failures.saturating_add(1);
            let is_waiting = self.handle.shard_wait() == Some(Wait::Confirmation);
            if is_waiting && !is_logged && self.surroundings.clock.now().since(started) >= LOGGED_AFTER {
                is_logged = true;
                tracing::warn!(target: "eraft::node", node = %self.node, reason, "the controllers have not confirmed this node's shard config");
            }
            let counted = if is_waiting { failures.min(UNCONFIRMED_FAILURES_MAX) } else { failures };
            self.surroundings.clock.sleep(self.pause(counted)).await;
        }
    }

    async fn await_first_config(&self) {
        loop {
            let mut applied = std::pin::pin!(self.handle.applied());
            applied.as_mut().enable();
            if self.follower_from(ConfigNum(0)).await.config.is_some() {
                return;
            }
            // A snapshot changes the state without applying an entry.
            self.surroundings.clock.timeout(Duration::from_millis(self.options.look_ms.1), applied).await;
        }
    }

    /// Logs the beginning and the end of a wait that outlasts an ordinary restart.
    async fn log_wait(&self) {
        let clock = &self.surroundings.clock;
        while !self.handle.is_initialized() {
            clock.sleep(LOGGED_AFTER).await;
        }
        clock.sleep(LOGGED_AFTER).await;
        let mut logged = None;
        while let Some(wait) = self.handle.shard_wait().filter(|_| self.handle.fence_notice().is_none()) {
            if logged.replace(wait) != Some(wait) {
                tracing::warn!(target: "eraft::node", node = %self.node, "{}", self.handle.explain_wait(wait));
            }
            clock.sleep(Duration::from_secs(1)).await;
            mutate!(self.handle.mutants(), (),
                FencingServesUnconfirmed => self.handle.update_gate(|gate| gate.confirmation.confirm(ConfigNum(0))));
        }
        if logged.is_some() && self.handle.shard_wait().is_none() {
            tracing::info!(target: "eraft::node", node = %self.node, "this node's shard config is confirmed");
        }
    }

    /// The last config by which another group was found to serve a shard that this node had at its start, or 0.
    pub(super) fn handed_over_in(&self) -> ConfigNum {
        ConfigNum(self.handed_over_in.load(Ordering::Relaxed))
    }

    pub(super) async fn until_answered<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        ask: impl Fn() -> F,
    ) -> T {
        let mut failures = 0u32;
        loop {
            match ask().await {
                Ok(answer) => return answer,
                Err(_) => failures = failures.saturating_add(1),
            }
            self.surroundings.clock.sleep(self.pause(failures)).await;
        }
    }

    /// Asks the controllers whether the group was force-recovered while this node was down, so that a majority of old members
    /// never starts serving, which handovers have ended, and which config the group has reported. Their answer confirms the node.
    pub(super) async fn ask_ctrlers(&self) -> Result<(), String> {
        let (own, follower) = (self.handle.identities(), self.follower().await.ok());
        let (registry, latest) = self.ctrlers.registry_with_handovers(own, self.group).await?;
        if own.cluster.is_some() {
            self.fence_if_superseded(&registry.of(self.group));
        }
        let follower = follower.ok_or("this node's state is not readable yet")?;
        // Controllers that have lost a config of this group may have lost later ones too.
        follower.check_latest(latest)?;
        let mut reached = follower.adopted();
        if reached < latest {
            let (_, past) =
                self.ctrlers.next_config(reached, (self.group, own), false).await.into_result()?;
            if let Past::Lost(config) | Past::Left(config) = past {
                reached = config;
            }
        }
        self.handle.update_gate(|gate| {
            gate.learn(&registry.handovers);
            gate.confirmation.confirm(reached);
        });
        Ok(())
    }

    /// Returns a config that this node lacks, according to a node of another group.
    async fn ask_other_groups(&self) -> Option<ConfigNum> {
        let config = &self.follower_from(ConfigNum(0)).await.config?;
        let others = config.groups.iter().filter(|(group, _)| **group != self.group);
        let ask = |addresses| self.until_answered(move || self.ask_group(config, addresses));
        let mut answers: FuturesUnordered<_> =
            others.map(|(_, addresses)| ask(addresses.as_slice())).collect();
        while let Some(lacked) = answers.next().await {
            if lacked.is_some() {
                return lacked;
            }
        }
        None
    }

    /// Asks the group at `addresses` for a config after `config`. Any member can show one, but only a leader that has applied its commits
    /// can rule it out. The question ends with a later config, because that group may have been removed.
    async fn ask_group(&self, config: &Config, addresses: &[String]) -> Result<Option<ConfigNum>, ()> {
        let owned: Vec<u64> = config.shards_of(self.group).map(|shard| shard.0).collect();
        if owned.is_empty() || self.follower_from(ConfigNum(0)).await.adopted() > config.num {
            return Ok(None);
        }
        let cluster = self.handle.identities().of_cluster().id;
        let is_of_cluster = |other: &Status| other.identities.unwrap_or_default().of_cluster().id == cluster;
        let mut answers: FuturesUnordered<_> = addresses.iter().map(|it| self.handle.status_at(it)).collect();
        while let Some(answer) = answers.next().await {
            let Some(other) = answer.filter(is_of_cluster) else { continue };
            let lacked = last_handover(&owned, config.num, &other, self.handle.mutants());
            if lacked.is_some()
                || (other.is(NodeRole::Leader) && other.applied == other.commit && other.commit > 0)
            {
                return Ok(lacked);
            }
        }
        Err(())
    }
}

/// Returns the last config after `adopted` by which the node `other` serves one of the `owned` shards.
///
/// A group hands a shard over only after it has adopted the config that takes the shard away. A node that is merely behind its group
/// therefore gets that config from the log, without the controllers. A shard that is still being pulled proves nothing.
fn last_handover(owned: &[u64], adopted: ConfigNum, other: &Status, mutants: Mutants) -> Option<ConfigNum> {
    let taken =
        other.shards.iter().filter(|held| owned.contains(&held.shard) && ShardState::is_served(&held.state));
    let last = taken.map(|held| ConfigNum(held.epoch)).max();
    mutate!(mutants, last.filter(|epoch| *epoch > adopted), FencingNewOwnerIgnored => None)
}

#[cfg(all(test, feature = "mutants"))]
mod tests {
    use super::*;
    use eraft_base::mutants::MutantId;
    use eraft_proto::admin::ShardStatus;

    #[test]
    fn last_handover_counts_only_own_shards_that_are_served_by_a_later_config() {
        let lacked = |shard, state: ShardState, epoch, mutants| {
            let held = ShardStatus { shard, state: state.name().to_owned(), epoch, ..ShardStatus::default() };
            last_handover(&[1], ConfigNum(5), &Status { shards: vec![held], ..Status::default() }, mutants)
        };
        let correct = Mutants::default();
        assert_eq!(lacked(1, ShardState::Serving, 6, correct), Some(ConfigNum(6)));
        assert_eq!(lacked(2, ShardState::Serving, 6, correct), None);
        assert_eq!(lacked(1, ShardState::Pulling, 6, correct), None);
        assert_eq!(lacked(1, ShardState::Leaving, 4, correct), None);
        assert_eq!(lacked(1, ShardState::Serving, 6, Mutants::with(MutantId::FencingNewOwnerIgnored)), None);
    }
}
