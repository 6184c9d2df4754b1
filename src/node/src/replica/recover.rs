//! Forces a new single-member group from one replica after the majority of its group is permanently lost.
//!
//! This is unsafe: acknowledged entries may be missing on this replica, and unacknowledged entries in its log become
//! committed. It is therefore always an operator's decision and never automatic.

use super::driver::{self, Purpose};
use super::outcome::ReplicaError;
use eraft_base::types::{Index, NodeId, StoreId};
use eraft_raft::{Config, Entry, HardState, MemberRecord, Membership, Payload, Persist, Position, WriteId};
use eraft_storage::{StorageError, Volume};

/// The state from which a replica starts its new single-member group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The group's previous members, as far as this replica knows.
    pub before: Membership,
    /// The last entry of its log, which is treated as committed from now on.
    pub last: Position,
}

pub(crate) fn no_data() -> ReplicaError {
    ReplicaError::Inconsistent("the data directory holds no data to recover from".to_owned())
}

async fn open(volume: &dyn Volume, id: NodeId, purpose: Purpose) -> Result<driver::Opened, ReplicaError> {
    // Opening would create empty stores, and the node would no longer notice their loss.
    if volume.list().await?.is_empty() {
        return Err(no_data());
    }
    driver::open_survivor(volume, Config::new(id), purpose).await.map_err(unmodified)
}

/// Adds the remaining option to the report of a survivor's corruption.
pub(crate) fn unmodified(error: ReplicaError) -> ReplicaError {
    match error {
        ReplicaError::Storage(damage @ StorageError::Corrupt { .. }) => ReplicaError::Inconsistent(format!(
            "{damage}; the data was not modified, and `eraft data dump` prints its readable part"
        )),
        other => other,
    }
}

/// The members in the log of the stopped replica `id` in `volume`, and the last entry of that log.
#[cfg(not(madsim))]
pub(crate) async fn look(volume: &dyn Volume, id: NodeId) -> Result<(Membership, Position), ReplicaError> {
    let opened = open(volume, id, Purpose::Look).await?;
    Ok((opened.raft.membership().clone(), opened.raft.log().last()))
}

/// A stopped replica from which a group can be recovered.
pub(crate) struct Survivor {
    id: NodeId,
    opened: driver::Opened,
}

/// Opens the stopped replica `id` in `volume`. Returns an error if a group cannot be recovered from it.
pub(crate) async fn survivor(volume: &dyn Volume, id: NodeId) -> Result<Survivor, ReplicaError> {
    let opened = open(volume, id, Purpose::Recover).await?;
    if opened.is_blank() {
        return Err(no_data());
    }
    if opened.raft.lacks_state() {
        let reason = "its state was corrupt or was deleted to free disk space, and it is waiting for a snapshot from \
             another member, so a group cannot be recovered from it";
        return Err(ReplicaError::Inconsistent(reason.to_owned()));
    }
    Ok(Survivor { id, opened })
}

impl Survivor {
    /// Whether this replica is the only member already.
    pub(crate) fn is_alone(&self) -> bool {
        self.opened.raft.membership().members().len() < 2
    }

    /// The log entry from which the recovered group continues.
    pub(crate) fn alone_from(&self) -> Index {
        self.opened.raft.log().last().index.next()
    }

    /// Durably makes this replica the only member of its group, with the store ID `store`. All other members count as
    /// removed, and their IDs are never reused. `command` follows in the same write.
    pub(crate) async fn go_on_alone(
        self,
        store: StoreId,
        command: Option<Vec<u8>>,
    ) -> Result<Recovered, ReplicaError> {
        let Self { id, mut opened } = self;
        let (before, last) = (opened.raft.membership().clone(), opened.raft.log().last());
        let address = before.records.get(&id).map(|record| record.address.clone()).unwrap_or_default();
        let removed = before.members().into_iter().chain(before.removed.iter().copied());
        let alone = Membership {
            voters: [id].into(),
            records: [(id, MemberRecord { store, address })].into(),
            removed: removed.filter(|node| *node != id).collect(),
            ..Membership::default()
        };
        if before != alone || command.is_some() {
            let term = opened.raft.hard().term.next();
            let payloads =
                [Payload::Membership(alone)].into_iter().chain(command.map(|it| Payload::Command(it.into())));
            let append = (last.index.0 + 1..)
                .zip(payloads)
                .map(|(index, payload)| Entry { index: Index(index), term, payload })
                .collect();
            let hard = HardState { term, vote: Some(id) };
            let persist = Persist { id: WriteId(1), hard, base: None, truncate: None, append };
            opened.log_store.write(&[persist]).await?;
        }
        Ok(Recovered { before, last })
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::replica::stores::state::{APPLIED_KEY, Summary};
    use eraft_machine::StateDigest;
    use eraft_machine::view::Batch;
    use eraft_raft::bootstrap::Place;
    use eraft_storage::Store as _;
    use eraft_storage::memory::MemoryVolume;

    /// A look at the last survivor, also with `--dry-run`, deleted its state because something in that was damaged.
    #[tokio::test]
    async fn the_damaged_state_of_the_last_survivor_stays() {
        let (id, volume) = (NodeId(1), MemoryVolume::default());
        let membership = Membership::of([1, 2, 3].map(NodeId));
        let mut opened = driver::open(&volume, Config::new(id), &membership).await.expect("it is new");
        let place = Place { membership: membership.clone(), hard: HardState::default() };
        opened.join(place).await.expect("it writes");
        drop(opened);
        let content = StateDigest { keys: 2, ..StateDigest::default() };
        let mut batch = Batch::new();
        batch.put(APPLIED_KEY, Summary { content, ..Summary::empty(&membership) }.record().encode_to_vec());
        batch.put("k/a", "one of two");
        let state = volume.open_store("state.0").expect("it is closed");
        state.write(batch).await.expect("it writes");
        drop(state);
        volume.replace_file("state", b"state.0 suspect".to_vec()).await.expect("it writes");

        let looked = look(&volume, id).await.expect_err("one key is missing").to_string();
        assert!(looked.contains("checksum mismatch") && looked.contains("eraft data dump"), "{looked}");
        assert!(survivor(&volume, id).await.is_err());
        assert_eq!(volume.list().await, Ok(vec!["log".to_owned(), "state.0".to_owned()]));
    }
}
