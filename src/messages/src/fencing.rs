//! The rules for comparing group identities.
//!
//! Names, member IDs and addresses are often equal in two clusters, so none of them identifies a group. Each group has
//! a random ID and a *recovery epoch*, which forced recovery increases. A cluster is identified by its controller group,
//! or by its only group.
//!
//! An epoch is a counter and a random nonce. The nonce names a branch of the group's history: every forced recovery
//! draws a new one, so two recoveries from different survivors never compare as equal. The counter orders branches.
//! Undoing a fence raises the counter and keeps the nonce, so the members of that branch still accept each other while
//! their counters differ.
//!
//! An ID of 0 means that the group has none yet, because it was created by an earlier version.

use std::cmp::Ordering;
use std::fmt;

use eraft_base::types::GroupId;

use crate::ctrler::{Registration, Registry};
use crate::raft::{GroupIdentity, Identities};

/// Separates the cluster name from a number in the name of a group that was force-recovered after losing its majority:
/// `CLUSTER~2`. Peers compare the whole name, which excludes the lost members. Everyone else compares only the cluster
/// name, so that controllers and groups still find each other.
pub const RECOVERED: char = '~';

/// The start of the name of every cluster of eraft-etcd. It keeps `eraft serve` off the data.
pub const ETCD_CLUSTER_PREFIX: &str = "etcd:";

/// The name of the cluster that the group named `cluster_id` belongs to. Only a numeric suffix is stripped: `prod~a`
/// and `prod~b` are different clusters.
pub fn cluster_name(cluster_id: &str) -> &str {
    let is_number = |ending: &str| !ending.is_empty() && ending.bytes().all(|byte| byte.is_ascii_digit());
    let recovered = cluster_id.rsplit_once(RECOVERED).filter(|(_, ending)| is_number(ending));
    recovered.map_or(cluster_id, |(cluster, _)| cluster)
}

/// Returns an error unless `wanted` is empty, or is the name or the ID of the cluster of a node that has `name` and `identity`.
pub fn check_cluster_name(wanted: &str, name: &str, identity: GroupIdentity) -> Result<(), String> {
    if wanted.is_empty() || cluster_name(wanted) == cluster_name(name) || identity.has_id(wanted) {
        return Ok(());
    }
    Err(format!("cluster mismatch: this node belongs to cluster {name:?}, not {wanted:?}"))
}

/// The error for a node of the cluster with the ID `found`, whose caller belongs to the cluster `wanted`.
pub fn cluster_mismatch(found: u64, wanted: u64) -> String {
    format!(
        "cluster mismatch: this node belongs to cluster {found:016x}, not {wanted:016x}: the address names another cluster, or the \
         cluster has lost its data; if it was replaced on purpose, restart its clients and gateways"
    )
}

/// How one group identity relates to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The same branch of the same group, as far as both IDs are known.
    Same,
    /// A branch that the other one has superseded.
    Earlier,
    /// A branch that supersedes the other one.
    Later,
    /// Another branch with the same counter: two survivors were recovered independently.
    Conflicting,
    /// A different group.
    Foreign,
}

impl GroupIdentity {
    /// Returns how `self` relates to `other`.
    pub fn relation_to(self, other: Self) -> Relation {
        if self.id != 0 && other.id != 0 && self.id != other.id {
            return Relation::Foreign;
        }
        self.epoch_relation_to(other)
    }

    /// As [`Self::relation_to`], for two identities that are known to descend from the same group.
    pub fn epoch_relation_to(self, other: Self) -> Relation {
        match self.epoch.cmp(&other.epoch) {
            _ if self.nonce == other.nonce => Relation::Same,
            Ordering::Less => Relation::Earlier,
            Ordering::Greater => Relation::Later,
            Ordering::Equal => Relation::Conflicting,
        }
    }

    /// Whether `self` has the same ID as `other`, and is on the same branch.
    pub fn is_exactly(self, other: Self) -> bool {
        (self.id, self.nonce) == (other.id, other.nonce)
    }

    /// Whether `self` is the branch `expected`, or has superseded it.
    pub fn satisfies(self, expected: Self) -> bool {
        matches!(self.relation_to(expected), Relation::Same | Relation::Later)
    }

    /// Whether the controllers may record `self` in place of `recorded`. A different group may do so only if the record
    /// `is_vacant`: its group has left, or an operator has declared its data lost.
    pub fn may_replace(self, recorded: Self, is_vacant: bool) -> bool {
        self.satisfies(recorded) || (is_vacant && self.relation_to(recorded) == Relation::Foreign)
    }

    /// Whether `text` is this group's ID.
    pub fn has_id(self, text: &str) -> bool {
        self.id != 0 && text.eq_ignore_ascii_case(&self.id_text())
    }

    /// The group ID as operators see and type it.
    pub fn id_text(self) -> String {
        format!("{:016x}", self.id)
    }
}

/// Formats as `5f0c2d9e81b7a340 at epoch 0`, or with the start of the nonce as `5f0c2d9e81b7a340 at epoch 1.9c1d2e3f`.
impl fmt::Display for GroupIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            0 => write!(f, "(no ID) at epoch {}", self.epoch)?,
            _ => write!(f, "{} at epoch {}", self.id_text(), self.epoch)?,
        }
        match self.nonce {
            0 => Ok(()),
            nonce => write!(f, ".{:08x}", nonce >> 32),
        }
    }
}

impl Identities {
    /// The identity of the node's own group.
    pub fn of_group(self) -> GroupIdentity {
        self.group.unwrap_or_default()
    }

    /// The identity of the group that identifies the node's cluster.
    pub fn of_cluster(self) -> GroupIdentity {
        self.cluster.unwrap_or_default()
    }

    /// Returns `self` updated with `news`, which comes from the group's log or from another member. An ID never changes
    /// once it is set, and a counter never decreases. The group's own branch does not change either, except on a node
    /// that has no identity yet.
    pub fn merged(self, news: Self) -> Self {
        let group = match (self.group, news.group) {
            (Some(own), Some(new)) if own.nonce == new.nonce => {
                Some(GroupIdentity { id: first_set(own.id, new.id), epoch: own.epoch.max(new.epoch), ..own })
            }
            (Some(own), Some(new)) => Some(GroupIdentity { id: first_set(own.id, new.id), ..own }),
            (own, new) => own.or(new),
        };
        let cluster = match (self.cluster, news.cluster) {
            (Some(own), Some(new)) if own.id == new.id && new.epoch > own.epoch => Some(new),
            (own, new) => own.or(new),
        };
        Self { group, cluster, log_version: self.log_version.max(news.log_version) }
    }
}

fn first_set(own: u64, new: u64) -> u64 {
    if own == 0 { new } else { own }
}

impl Registry {
    /// The registration of `group`; an empty one if the controllers have none.
    pub fn of(&self, group: GroupId) -> Registration {
        self.groups.iter().find(|registration| registration.group == group.0).cloned().unwrap_or_default()
    }
}

impl Registration {
    /// The identity that must take part in a handover. `None` for a released record, because the group ID may now
    /// belong to a new group that runs an earlier version and cannot register its identity.
    pub fn current(&self) -> Option<GroupIdentity> {
        self.identity.filter(|_| !self.released)
    }

    /// Returns the recorded identity as an error, unless `sender` may act for the group.
    pub fn check(&self, sender: GroupIdentity) -> Result<(), GroupIdentity> {
        let rejects = |recorded: &GroupIdentity| match self.released {
            true => sender.id == recorded.id && !sender.satisfies(*recorded),
            false => !sender.is_exactly(*recorded),
        };
        self.identity.filter(rejects).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(id: u64, epoch: u64, nonce: u64) -> GroupIdentity {
        GroupIdentity { id, epoch, nonce }
    }

    fn of_group(group: GroupIdentity) -> Identities {
        Identities { group: Some(group), cluster: None, log_version: 0 }
    }

    #[test]
    fn relation_orders_branches_by_counter_and_tells_equal_counters_apart() {
        let (original, recovered, rival) = (identity(7, 0, 0), identity(7, 1, 11), identity(7, 1, 12));
        assert_eq!(recovered.relation_to(original), Relation::Later);
        assert_eq!(original.relation_to(recovered), Relation::Earlier);
        assert_eq!(rival.relation_to(recovered), Relation::Conflicting);
        assert_eq!(identity(8, 1, 11).relation_to(recovered), Relation::Foreign);
        assert_eq!(identity(0, 0, 0).relation_to(recovered), Relation::Earlier, "from before IDs");
    }

    #[test]
    fn relation_treats_an_unfenced_member_as_its_own_branch_and_above_the_drill() {
        let (original, drill, unfenced) = (identity(7, 0, 0), identity(7, 1, 11), identity(7, 2, 0));
        assert_eq!(unfenced.relation_to(original), Relation::Same);
        assert_eq!(unfenced.relation_to(drill), Relation::Later);
    }

    #[test]
    fn merged_keeps_the_first_id_and_the_own_branch() {
        let own = of_group(identity(0, 1, 11));
        let with_id = own.merged(of_group(identity(7, 0, 0)));
        assert_eq!(with_id, of_group(identity(7, 1, 11)));
        assert_eq!(with_id.merged(of_group(identity(8, 5, 12))), with_id);
        assert_eq!(with_id.merged(of_group(identity(7, 3, 11))), of_group(identity(7, 3, 11)));
        assert_eq!(Identities::default().merged(with_id), with_id);
    }

    #[test]
    fn merged_follows_the_controllers_only_to_a_later_epoch_of_the_same_cluster() {
        let following = |cluster| Identities { group: None, cluster: Some(cluster), log_version: 0 };
        let own = following(identity(3, 1, 11));
        for ignored in [identity(4, 2, 12), identity(3, 1, 12), identity(3, 0, 0)] {
            assert_eq!(own.merged(following(ignored)), own);
        }
        assert_eq!(own.merged(following(identity(3, 2, 12))), following(identity(3, 2, 12)));
    }

    #[test]
    fn may_replace_needs_a_later_epoch_or_a_vacant_record() {
        let recorded = identity(7, 1, 11);
        assert!(identity(7, 2, 12).may_replace(recorded, false));
        assert!(
            !identity(7, 1, 12).may_replace(recorded, true) && !identity(7, 0, 0).may_replace(recorded, true)
        );
        assert!(
            !identity(8, 2, 12).may_replace(recorded, false) && identity(8, 0, 0).may_replace(recorded, true)
        );
    }
}
