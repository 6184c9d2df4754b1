//! Keeps the group's addresses in the controllers' config current.
//!
//! An operator may list a group at other addresses than its members advertise, such as those of proxies. A joined group therefore changes
//! only a list that has one of its present or former addresses. The controllers remember the former ones.
//!
//! A group's only voter has no peer that could tell its move from the start of an old copy of its directory. Sending clients to such a
//! copy would lose writes, so an operator must confirm that move.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;

use super::Worker;
use super::concerns::{Concerns, Topic};
use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, NodeId};
use eraft_client::internal::*;
use eraft_env::timers::Moment;
use eraft_proto::admin::{MemberStatus, Status};
use eraft_proto::ctrler::{Advertise, Group, Registration};
use eraft_proto::fencing::Relation;
use eraft_proto::status::MemberRole;

/// What a leader has found out about the config's list.
#[derive(Default)]
pub(super) struct Listing {
    outdated_since: Option<Moment>,
    /// The listed addresses at which a voter has answered that advertises another one. Each is a proxy, or the original of which this
    /// node is a copy, and stays listed even if it stops answering.
    aliases: BTreeSet<String>,
}

/// Whether the config follows the group's addresses, and lacks one of the `current` ones.
fn is_outdated(record: &Registration, current: &[String]) -> bool {
    let is_own = |address| current.contains(address) || record.advertised.contains(address);
    record.addresses.iter().any(is_own) && current.iter().any(|address| !record.addresses.contains(address))
}

impl Worker {
    /// Reports the voters' addresses if the controllers' `record`, as of config `latest`, has others.
    pub(super) async fn report_addresses(
        &self,
        record: &Registration,
        latest: ConfigNum,
    ) -> Result<(), String> {
        mutate!(self.handle.mutants(), (), MembersAddressesNotReported => return Ok(()));
        let status = self.handle.status().await.ok_or("the replica has stopped")?;
        let mut voters = status.members.clone();
        voters.retain(|member| member.is_any(&[MemberRole::Voter, MemberRole::Joining]));
        let addresses: Vec<String> = voters.iter().map(|member| member.address.clone()).collect();
        // Controllers that have lost configs would give the update the number of a lost one.
        let updates = self.needs_update(record, latest, &voters, &addresses).await?
            && self.follower().await?.adopted() <= latest;
        let node_address = self.handle.own_address();
        let may_be_old_copy = self.may_be_old_copy(record);
        if may_be_old_copy && updates {
            let concerns = Concerns::from([(Topic::Copy, self.ask_for_confirmation(record))]);
            self.tell(|topic| *topic == Topic::Copy, concerns);
        } else {
            self.check_for_copy(record, &status).await;
        }
        if may_be_old_copy {
            return Ok(());
        }
        let is_advertised = addresses.iter().all(|address| record.advertised.contains(address));
        let is_reporter = record.reporter == self.node.0 && record.reporter_address == node_address;
        if !updates && is_advertised && (is_reporter || voters.len() > 1) {
            return Ok(());
        }
        let advertise = Advertise {
            group: Some(Group { group: self.group.0, addresses }),
            sender: Some(self.handle.identities()),
            node: self.node.0,
            node_address,
            config: updates.then_some(latest.0),
        };
        self.ctrlers.advertise(advertise).await.into_result()
    }

    /// Whether this node is its group's only voter, and neither the config nor its log connects it to the last reporter in `record`.
    pub(super) fn may_be_old_copy(&self, record: &Registration) -> bool {
        let Some(members) = self.handle.members_if_sole_voter() else { return false };
        let address = self.handle.own_address();
        let reporter = NodeId(record.reporter);
        let is_reporter = reporter == self.node && record.reporter_address == address;
        let is_successor = members.has_lost(reporter) || members.learners.contains(&reporter);
        record.reporter != 0 && !is_reporter && !is_successor && !record.addresses.contains(&address)
    }

    fn ask_for_confirmation(&self, record: &Registration) -> String {
        let listed = record.addresses.join(",");
        let group = self.group.0;
        let address = self.handle.own_address();
        format!(
            "clients look for group {group} at {listed}; if this node has moved and is not an old copy, run `eraft update \
             {group}={address}`, or `eraft join {group}={address}` if the group has left"
        )
    }

    /// Whether config `latest` should list the group at its `current` addresses, unless the listed ones turn out to be aliases.
    async fn is_listed_wrongly(
        &self,
        record: &Registration,
        latest: ConfigNum,
        current: &[String],
    ) -> Result<bool, String> {
        let has_none = !record.addresses.iter().any(|address| current.contains(address));
        if !has_none && !is_outdated(record, current) {
            return Ok(false);
        }
        // Controllers that have lost configs must first get those again, so the group has to be exactly at their latest one.
        let Some(config) = self.follower().await?.config.filter(|config| config.num == latest) else {
            return Ok(false);
        };
        // A group that has left needs a new config only if its successors cannot find it at all. No operator can update its list.
        let is_joined = config.groups.contains_key(&self.group);
        Ok(if is_joined {
            is_outdated(record, current)
        } else {
            has_none && config.left.contains_key(&self.group)
        })
    }

    /// Warns if a listed address leads to another process with this node's store ID. The copies of a whole group have no common peer.
    async fn check_for_copy(&self, record: &Registration, own: &Status) {
        let aliases = self.listing.lock().await.aliases.clone();
        let mut concerns = Concerns::new();
        for address in record.addresses.iter().filter(|address| aliases.contains(*address)) {
            if let Some(other) = self.handle.status_at(address).await
                && other.store == own.store
                && other.run != own.run
            {
                let words = format!(
                    "clients are sent to {address}, which runs on a copy of this node's data directory; stop one of the two, and if this \
                     one has the right data, run `eraft update {}={}`",
                    self.group.0,
                    self.handle.own_address()
                );
                concerns.insert(Topic::Copy, words);
            }
        }
        self.tell(|topic| *topic == Topic::Copy, concerns);
    }

    async fn needs_update(
        &self,
        record: &Registration,
        latest: ConfigNum,
        voters: &[MemberStatus],
        addresses: &[String],
    ) -> Result<bool, String> {
        let mut listing = self.listing.lock().await;
        if !self.is_listed_wrongly(record, latest, addresses).await?
            || record.addresses.iter().any(|address| listing.aliases.contains(address))
        {
            listing.outdated_since = None;
            return Ok(false);
        }
        // `eraft member` updates the config itself as soon as its change is complete.
        let now = self.surroundings.clock.now();
        if now.since(*listing.outdated_since.get_or_insert(now))
            < Duration::from_millis(self.options.config_poll_ms / 2)
        {
            return Ok(false);
        }
        let dropped = record.addresses.iter().filter(|address| !addresses.contains(address));
        let probes = dropped.map(|address| async move {
            self.is_alias(address, record, voters).await.then(|| address.clone())
        });
        listing.aliases = join_all(probes).await.into_iter().flatten().collect();
        Ok(listing.aliases.is_empty())
    }

    /// Whether a listed `address` that no voter advertises has to stay in the config, because it leads to one of `voters` or a copy.
    async fn is_alias(&self, address: &String, record: &Registration, voters: &[MemberStatus]) -> bool {
        let Some(there) = self.handle.status_at(address).await else { return false };
        let (own, theirs) = (self.handle.identities(), there.identities.unwrap_or_default());
        // The groups of a clone keep their IDs.
        let is_own_group = theirs.of_group().is_exactly(own.of_group())
            && theirs.of_cluster().relation_to(own.of_cluster()) != Relation::Foreign;
        let Some(voter) = voters.iter().find(|voter| is_own_group && voter.id == there.node_id) else {
            return false;
        };
        // A voter that has given up an address may still answer there, until its machine loses that address too.
        let is_given_up = record.advertised.contains(address)
            && self.handle.status_at(&voter.address).await.is_some_and(|now| now.run == there.run);
        mutate!(self.handle.mutants(), !is_given_up, CopiesOldAddressIsProxy => true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_outdated_leaves_a_list_of_foreign_addresses_alone() {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (listed, advertised, current, expected) in [
            ("a b", "a b", "b a", false),
            ("a", "", "a b", true),
            ("a", "a", "b", true),
            ("a b", "a b", "a", false),
            ("proxy", "a", "b", false),
        ] {
            let record =
                Registration { addresses: list(listed), advertised: list(advertised), ..Default::default() };
            assert_eq!(is_outdated(&record, &list(current)), expected, "{record:?} {current}");
        }
    }
}
