//! The registered identity and recovery epoch of each shard group, as far as a client or a node has learned them.
//!
//! The controllers send them with every config and with the long poll for their members. A sender uses them to name the receiver
//! of each request, and a node to check the sender.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::controllers::Controllers;
use eraft_base::types::GroupId;
use eraft_proto::ctrler::{Registration, Registry};
use eraft_proto::fencing::Relation;

/// A copy of the controllers' registry.
#[derive(Default)]
pub struct Epochs {
    groups: Mutex<BTreeMap<GroupId, Registration>>,
    changed: Notify,
    /// The controllers from which the registry comes.
    pub controllers: Controllers,
}

impl Epochs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Registration>> {
        self.groups.lock()
    }

    /// The registration of `group`; an empty one if none is known.
    pub fn of(&self, group: GroupId) -> Registration {
        self.lock().get(&group).cloned().unwrap_or_default()
    }

    /// The known epochs of all groups.
    pub fn all(&self) -> Registry {
        Registry { groups: self.lock().values().cloned().collect(), ..Registry::default() }
    }

    /// The form in which replies carry the epochs.
    pub fn encoded(&self) -> Bytes {
        self.all().encode_to_vec().into()
    }

    /// Adds the records of `registry`. It may be a delayed answer, so no group returns to an epoch that was superseded.
    pub fn learn(&self, registry: Registry) {
        let mut groups = self.lock();
        for Registration { group, identity, released, .. } in registry.groups {
            let (Some(new), known) = (identity, groups.get(&GroupId(group))) else { continue };
            let is_superseded =
                known.and_then(|it| it.identity).is_some_and(|it| new.relation_to(it) == Relation::Earlier);
            let record = Registration { group, identity, released, ..Registration::default() };
            if !is_superseded && known != Some(&record) {
                groups.insert(GroupId(group), record);
                self.changed.notify_waiters();
            }
        }
    }

    pub(crate) fn learn_encoded(&self, epochs: &[u8]) {
        self.learn(Registry::decode(epochs).unwrap_or_default());
    }

    /// Resolves at the first change after this call.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::raft::GroupIdentity;

    #[test]
    fn epochs_follow_recoveries_and_ignore_delayed_answers() {
        let epochs = Epochs::default();
        // A recovery, a delayed answer, the undoing of the recovery, and a group whose data was lost.
        for (id, epoch, nonce, is_learned) in
            [(7, 1, 11, true), (7, 0, 0, false), (7, 2, 0, true), (8, 0, 0, true)]
        {
            let identity = Some(GroupIdentity { id, epoch, nonce });
            epochs.learn(Registry {
                groups: vec![Registration { group: 1, identity, ..Default::default() }],
                ..Default::default()
            });
            assert_eq!(epochs.of(GroupId(1)).identity == identity, is_learned, "{identity:?}");
        }
    }
}
