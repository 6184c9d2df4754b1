//! A replica's group identity, and the fencing of members that a forced recovery has left behind. [`eraft_proto::fencing`] has
//! the rules for comparing identities.
//!
//! - The node that bootstraps a group draws the group's ID. Joining nodes copy it before they write their first record.
//! - A group that an earlier version created agrees on an ID through its log (`adopt.rs`).
//! - Forced recovery gives the survivor a later epoch. The old members learn of it from a member that they have recorded
//!   (`peers/probe.rs`), or from the controllers. They then write a fence to disk and stop serving (`standby.rs`).
//!
//! The identity lives in a small file beside the stores (`file.rs`), so it is not part of the replicated state or its hash.

pub(crate) mod adopt;
pub(crate) mod file;

use std::sync::{Mutex, OnceLock, PoisonError};

use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::NodeId;
use eraft_proto::fencing::Relation;
use eraft_proto::raft::{GroupIdentity, GroupRecord, Hello, Identities};

/// The first log version whose members store identities and check them.
pub(crate) const LOG_VERSION_IDENTITIES: u32 = 2;

/// The identities of a running replica, and its fence. Only the driver changes the identities, after it has written them.
#[derive(Default)]
pub(crate) struct Fencing {
    identities: Mutex<Identities>,
    fenced_by: OnceLock<GroupIdentity>,
}

/// The reason why a peer is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("this node is fenced: group {0} has superseded its group")]
    Fenced(GroupIdentity),
    #[error("{from} belongs to group {theirs}, but this node belongs to group {own}")]
    OtherIdentity { from: NodeId, theirs: GroupIdentity, own: GroupIdentity },
    #[error("{0} runs an earlier version that does not check group identities; upgrade it")]
    EarlierVersion(NodeId),
    #[error("{0} runs an earlier version than the rest of its group, and cannot apply its log; upgrade it")]
    Downgraded(NodeId),
}

impl Fencing {
    /// Restores the identities and the fence from the record in the data directory.
    pub fn restore(&self, record: GroupRecord) {
        self.set(record.identities.unwrap_or_default());
        if let Some(by) = record.fenced_by {
            self.fence(by);
        }
    }

    /// The identities that are on disk.
    pub fn identities(&self) -> Identities {
        *self.identities.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes `identities`, which must be on disk.
    pub fn set(&self, identities: Identities) {
        *self.identities.lock().unwrap_or_else(PoisonError::into_inner) = identities;
    }

    /// Stops the replica from serving, because the epoch `by` has superseded its own.
    pub fn fence(&self, by: GroupIdentity) {
        let _ = self.fenced_by.set(by);
    }

    /// The epoch that has superseded this replica's, if it knows of one.
    pub fn fenced_by(&self) -> Option<GroupIdentity> {
        self.fenced_by.get().copied()
    }

    /// Rejects a peer that this node must not help to join or to run a group, whichever group the peer belongs to.
    pub fn check_version(&self, hello: &Hello) -> Result<(), Rejection> {
        if let Some(by) = self.fenced_by() {
            return Err(Rejection::Fenced(by));
        }
        // This keeps true that all members of a group with an ID understand identities in the log.
        if self.identities().of_group().id != 0 && hello.log_version < LOG_VERSION_IDENTITIES {
            return Err(Rejection::EarlierVersion(NodeId(hello.from)));
        }
        if hello.log_version < self.identities().log_version {
            return Err(Rejection::Downgraded(NodeId(hello.from)));
        }
        Ok(())
    }

    /// Rejects a peer of another group or of another epoch. `is_recorded` says that one of the two nodes has recorded the
    /// other's store ID, which is the only evidence while one of them has no group ID yet.
    pub fn check_peer(&self, hello: &Hello, is_recorded: bool, mutants: Mutants) -> Result<(), Rejection> {
        mutate!(mutants, (),
            FoundingOtherGroupHeard => return Ok(()),
            FencingPeerIdUnchecked => return Ok(()));
        self.check_version(hello)?;
        let (own, theirs) = (self.identities().group, hello.identities.unwrap_or_default().group);
        let is_same_branch =
            own.zip(theirs).is_none_or(|(own, theirs)| theirs.relation_to(own) == Relation::Same);
        let (own, theirs) = (own.unwrap_or_default(), theirs.unwrap_or_default());
        if is_same_branch && (own.id == theirs.id || is_recorded) {
            return Ok(());
        }
        Err(Rejection::OtherIdentity { from: NodeId(hello.from), theirs, own })
    }

    /// Returns the identities in the `hello` of an admitted peer, if they add to what this node knows.
    pub fn news_in(&self, hello: &Hello) -> Option<Identities> {
        let own = self.identities();
        hello.identities.filter(|theirs| own.merged(*theirs) != own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identities(id: u64, epoch: u64, nonce: u64) -> Identities {
        Identities { group: Some(GroupIdentity { id, epoch, nonce }), cluster: None, log_version: 0 }
    }

    fn check(own: Identities, theirs: Identities, is_recorded: bool) -> Result<(), Rejection> {
        let fencing = Fencing::default();
        fencing.set(own);
        let hello =
            Hello { identities: Some(theirs), log_version: LOG_VERSION_IDENTITIES, ..Hello::default() };
        fencing.check_peer(&hello, is_recorded, Mutants::default())
    }

    #[test]
    fn check_peer_rejects_another_group_and_another_epoch_even_with_a_recorded_store() {
        let own = identities(7, 1, 11);
        assert_eq!(check(own, own, false), Ok(()));
        assert_eq!(check(own, identities(7, 2, 11), false), Ok(()), "it was unfenced first");
        for other in [identities(8, 1, 11), identities(7, 0, 0), identities(7, 1, 12), identities(7, 2, 12)] {
            assert!(matches!(check(own, other, true), Err(Rejection::OtherIdentity { .. })), "{other:?}");
        }
    }

    #[test]
    fn check_peer_needs_a_recorded_store_while_only_one_side_has_an_id() {
        let (with, without) = (identities(7, 0, 0), Identities::default());
        for (own, theirs) in [(with, without), (without, with)] {
            assert!(check(own, theirs, true).is_ok() && check(own, theirs, false).is_err());
        }
        assert_eq!(check(without, without, false), Ok(()), "neither is upgraded completely");
    }

    #[test]
    fn check_version_rejects_an_earlier_version_once_the_group_has_an_id() {
        let (fencing, hello) = (Fencing::default(), Hello { from: 2, log_version: 1, ..Hello::default() });
        assert_eq!(fencing.check_version(&hello), Ok(()));
        fencing.set(identities(7, 0, 0));
        assert_eq!(fencing.check_version(&hello), Err(Rejection::EarlierVersion(NodeId(2))));
    }
}
