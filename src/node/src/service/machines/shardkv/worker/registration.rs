//! Registers the group's identity with the controllers, and reacts if they record another one.
//!
//! The leader claims the record only if one of the group's addresses in the config leads to this group. The record
//! therefore cannot be taken over by a copy of a data directory that was recovered elsewhere, or by a group of another
//! cluster with a wrong `--ctrlers`.

use futures_util::future::join_all;

use super::Worker;
use super::concerns::{Concerns, Topic};
use crate::service::Served as _;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::Which;
use eraft_client::internal::*;
use eraft_machine::shardkv::{ShardMachine, ShardQuery};
use eraft_machine::txn::version_at;
use eraft_proto::admin::Status;
use eraft_proto::ctrler::{Claim, Registration, Report};
use eraft_proto::fencing::Relation;
use eraft_proto::raft::{GroupIdentity, Identities};

/// The result of the last comparison with the controllers' record.
#[derive(Clone, Debug)]
pub(super) struct Checked {
    /// The latest config at that time.
    pub latest: ConfigNum,
    /// Set if the controllers have recorded another identity under this group's ID. Holds the advice for operators.
    pub conflict: Option<String>,
}

impl Worker {
    /// Compares this group's identity with the controllers' record, and updates whichever side is behind.
    pub(super) async fn register(&self) -> Result<Checked, String> {
        let own = self.handle.identities();
        let (mut registry, latest) = self.ctrlers.registry(own, &[self.group]).await?;
        let (group, controllers) = (own.of_group(), registry.controllers.unwrap_or_default());
        if controllers.id != 0 && self.claim(own, &registry.of(self.group)).await? {
            // The claim may have raised the version floor.
            (registry, _) = self.ctrlers.registry(own, &[self.group]).await?;
        }
        let registration = registry.of(self.group);
        self.fence_if_superseded(&registration);
        if own.cluster.is_some() && !registration.active {
            self.look_for_second_owner().await?;
        }
        let checked = registration.check(group);
        if checked.is_ok() && (own.cluster.is_some() || registration.current().is_some()) {
            self.join_cluster(own, controllers).await;
        }
        self.handle.set_registered(checked.is_ok());
        let conflict = checked.err().map(|recorded| explain(self.group, group, recorded));
        let concerns: Concerns = conflict.iter().map(|words| (Topic::Identity, words.clone())).collect();
        self.tell(|topic| *topic == Topic::Identity, concerns);
        if conflict.is_none() {
            self.exchange_version_floor(&registry).await?;
            if registration.current().is_some() {
                // A failure is repaired by the next comparison.
                let _ = self.report_addresses(&registration, latest).await;
            }
        }
        Ok(Checked { latest, conflict })
    }

    /// Asks the groups that the controllers list whether they serve this group's shards. The controllers record every group that holds
    /// any, unless they have lost its join.
    async fn look_for_second_owner(&self) -> Result<(), String> {
        let mut own = Status::default();
        ShardMachine::add_status(self.look(ShardQuery::Status).await?, &mut own);
        if own.shards.is_empty() {
            return Ok(());
        }
        let found = self.ctrlers.query_as(self.handle.identities(), Which::Latest).await.into_result()?;
        let others =
            found.config.iter().flat_map(|config| config.groups.keys()).filter(|group| **group != self.group);
        let check = async |group: GroupId| {
            let (registry, _) = self.ctrlers.registry(self.handle.identities(), &[group]).await?;
            for other in self.statuses_of(&registry.of(group)).await {
                self.handle.check_second_owner(&own, &other);
            }
            Ok(())
        };
        join_all(others.copied().map(check)).await.into_iter().collect()
    }

    /// Returns the statuses of the nodes that answer at the addresses in `record`, and serve as that group of this cluster.
    pub(super) async fn statuses_of(&self, record: &Registration) -> Vec<Status> {
        let cluster = self.handle.identities().of_cluster().id;
        let is_of_group = |status: &Status| {
            let theirs = status.identities.unwrap_or_default();
            (status.group, theirs.of_cluster().id) == (record.group, cluster)
                && record.check(theirs.of_group()).is_ok()
                && !status.is_fenced()
        };
        let answers = join_all(record.addresses.iter().map(|address| self.handle.status_at(address))).await;
        answers.into_iter().flatten().filter(is_of_group).collect()
    }

    pub(super) fn fence_if_superseded(&self, registration: &Registration) {
        self.handle.check_registration(registration.identity.unwrap_or_default());
    }

    /// Claims the record for this group if that is needed and allowed. Returns whether it has done so.
    async fn claim(&self, own: Identities, registration: &Registration) -> Result<bool, String> {
        let group = own.of_group();
        let is_current =
            |recorded: GroupIdentity| group.is_exactly(recorded) && group.epoch <= recorded.epoch;
        let is_allowed = |recorded| group.may_replace(recorded, registration.released || self.data_lost);
        let is_due = registration.active
            && group.id != 0
            && !registration.current().is_some_and(is_current)
            && registration.identity.is_none_or(is_allowed);
        // A rollback lists a group that has left at its addresses of that time, which it corrects once it has the record again.
        let is_returning = registration.identity.is_some_and(|recorded| group.is_exactly(recorded))
            && registration.addresses.iter().any(|address| registration.advertised.contains(address))
            && !self.may_be_old_copy(registration);
        if !is_due || !(is_returning || self.is_listed(group, &registration.addresses).await) {
            return Ok(false);
        }
        let claim = if self.data_lost { Claim::DataLost } else { Claim::Register };
        self.report(own, claim, version_at(self.surroundings.clock.wall_ms())).await?;
        Ok(true)
    }

    /// Sends the controllers a `claim` and a key `version` that the group has reached, without reporting any progress.
    pub(super) async fn report(&self, own: Identities, claim: Claim, version: u64) -> Result<(), String> {
        let (group, node, claim) = (self.group.0, self.node.0, claim.into());
        let report =
            Report { group, holds: true, sender: Some(own), claim, node, version, ..Report::default() };
        self.ctrlers.send_report(report).await.into_result()
    }

    /// Whether one of `addresses` leads to a member of `group`. True if the config has no addresses for it any more.
    async fn is_listed(&self, group: GroupIdentity, addresses: &[String]) -> bool {
        let own = self.handle.own_address();
        if addresses.is_empty() || addresses.contains(&own) {
            return true;
        }
        // The config may use other names for the members than they do, or list only the followers.
        let answers = join_all(addresses.iter().map(|address| self.handle.identity_at(address))).await;
        answers.into_iter().flatten().any(|found| found.is_exactly(group))
    }

    /// Replicates the identity of the `controllers`, if it is new. From then on the group follows no others.
    async fn join_cluster(&self, own: Identities, controllers: GroupIdentity) {
        let news = Identities { group: None, cluster: Some(controllers), log_version: 0 };
        if own.merged(news) != own {
            // A failure is repaired by the next comparison.
            self.handle
                .propose_identities(news, self.surroundings.clock.now().after(self.call_timeout()))
                .await;
        }
    }
}

/// Explains to operators why `group`, whose identity is `own`, moves no shards.
pub(super) fn explain(group: GroupId, own: GroupIdentity, recorded: GroupIdentity) -> String {
    let advice = match own.relation_to(recorded) {
        Relation::Later => format!(
            "the group was force-recovered, and the shard config lists none of its addresses; run `eraft \
             update {group}=HOST:PORT`, unless this is a drill"
        ),
        Relation::Conflicting => {
            "two survivors were recovered independently; stop one of the two groups and keep its data directories".to_owned()
        }
        Relation::Earlier => "a forced recovery has replaced this group; stop its nodes and keep their data directories".to_owned(),
        Relation::Same => "this node has not applied its group's ID yet".to_owned(),
        Relation::Foreign => format!(
            "check --gid, --ctrlers and the data directories; if the recorded group's data is gone permanently, start these \
             nodes with --data-lost and list them with `eraft update {group}=HOST:PORT`"
        ),
    };
    format!(
        "group {group} moves no shards, because its identity is {own} but the controllers record \
         {recorded}: {advice}"
    )
}
