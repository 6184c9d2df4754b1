//! Accepts a state that no longer matches its checksum, so that its node starts and the data can be saved.
//!
//! The checksum is a sum over all pairs, so it cannot tell which of them are wrong. This is therefore always an operator's decision.

use std::fmt;

use prost::Message as _;

use super::outcome::ReplicaError;
use super::stores::log_store::{LOG_STORE, LogStore};
use super::stores::pointer::{self, StatePointer};
use super::stores::state::{APPLIED_KEY, State, Summary};
use eraft_base::mutants::Mutants;
use eraft_machine::Content;
use eraft_machine::view::{Batch, View, ViewError};
use eraft_raft::Membership;
use eraft_storage::Volume;

/// Returns the keys of the records that contradict the rest of a state. Only its state machine can tell.
pub type FindStale = fn(&dyn View) -> Result<Vec<Vec<u8>>, ViewError>;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    #[error(
        "this node has other members, and fetches their state when it starts; pass --force only if none of them has an intact state"
    )]
    HasPeers,
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

/// The result of [`salvage`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Salvaged {
    /// The keys, as stored, of the records that were unreadable or stale.
    pub deleted: Vec<Vec<u8>>,
    /// The checksum that the state had recorded.
    pub expected: Content,
    /// The checksum of the remaining records.
    pub kept: Content,
}

impl fmt::Display for Salvaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for key in &self.deleted {
            writeln!(f, "deleted the unreadable or stale record {}", key.escape_ascii())?;
        }
        if self.kept == self.expected {
            return write!(f, "OK: the state matches its checksum; start the node with its original flags");
        }
        write!(
            f,
            "OK: accepted a state with {} records, whose checksum listed {}. It may have keys that were deleted, or lack keys. Start the \
             node with its original flags, save its data, and restore that into a new cluster",
            self.kept.keys, self.expected.keys
        )
    }
}

/// Deletes the unreadable and stale records of the stopped replica in `volume`, and stores the checksum of the others. A replica
/// with other members is refused unless `force` is set. If the call is interrupted, call it again.
pub async fn salvage(
    volume: &dyn Volume,
    force: bool,
    find_stale: FindStale,
) -> Result<Salvaged, SalvageError> {
    let members = members(volume).await?;
    if members.members().len() > 1 && !force {
        return Err(SalvageError::HasPeers);
    }
    Ok(accept_state(volume, &members, find_stale).await?)
}

async fn members(volume: &dyn Volume) -> Result<Membership, ReplicaError> {
    // Opening would create an empty log, and the node would no longer notice the loss.
    if !volume.list().await?.iter().any(|store| store == LOG_STORE) {
        return Err(ReplicaError::Inconsistent("the Raft log is missing; restore a backup".to_owned()));
    }
    let (_, _, log) = LogStore::open(volume.open(LOG_STORE).await?, &Membership::default())?;
    Ok(log.membership().clone())
}

async fn accept_state(
    volume: &dyn Volume,
    members: &Membership,
    find_stale: FindStale,
) -> Result<Salvaged, ReplicaError> {
    let named = StatePointer::read(volume).await?;
    let set_aside = named.damaged(&volume.list().await?);
    let store = volume.open(&set_aside.clone().unwrap_or_else(|| named.store())).await?;
    let state = State::open(store.clone(), members, Mutants::default())?;
    let delete = |keys: &[Vec<u8>]| {
        store.write(Batch { writes: keys.iter().map(|key| (key.clone(), None)).collect() })
    };

    // This fails on a corrupt table, before anything is changed.
    let unreadable = store.keys_without_values()?;
    delete(&unreadable).await?;
    let stale = find_stale(&*store)?;
    delete(&stale).await?;
    let (expected, kept) = (state.durable().content, state.stored_content()?);
    if kept != expected {
        let mut batch = Batch::new();
        batch.put(APPLIED_KEY, Summary { content: kept, ..state.durable().clone() }.record().encode_to_vec());
        store.write(batch).await?;
    }
    if set_aside.is_some() {
        // This store may hold a partial snapshot, and the restored pointer would not account for it.
        volume.remove(&pointer::store_name(named.number + 1)).await?;
        StatePointer::whole(named.number - 1).write(volume).await?;
    }
    Ok(Salvaged { deleted: [unreadable, stale].concat(), expected, kept })
}
