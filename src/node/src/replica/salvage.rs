//! Accepts a state that no longer matches its checksum, so that its node starts and the data can be saved.
//!
//! The checksum is a sum over all pairs, so it cannot tell which of them are wrong. This is therefore always an operator's decision.

use std::fmt;

use prost::Message as _;

use super::inspect::open_log;
use super::outcome::ReplicaError;
use super::stores::pointer::StatePointer;
use super::stores::state::{APPLIED_KEY, State, Summary};
use eraft_base::mutants::Mutants;
use eraft_base::types::NodeId;
use eraft_machine::view::{Batch, View, ViewError};
use eraft_raft::Membership;
use eraft_storage::Volume;

/// A record of the driver, like [`APPLIED_KEY`]. It marks a state whose checksum was replaced, and which therefore matches although
/// it is wrong.
const ACCEPTED_KEY: &[u8] = b"\0accepted";

/// Returns the keys of the records that contradict the rest of a state. Only its state machine can tell.
pub type FindStale = fn(&dyn View) -> Result<Vec<Vec<u8>>, ViewError>;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    #[error(
        "the node's group has the members {}, and the node fetches an intact state from the others when it starts; pass --force only \
         if none of them has one",
        .0.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
    )]
    HasPeers(Vec<NodeId>),
    #[error("the directory has no stores, so there is nothing to salvage; restore a backup")]
    Empty,
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

/// The result of [`salvage`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Salvaged {
    /// The keys, as stored, of the records that were unreadable or stale.
    pub deleted: Vec<Vec<u8>>,
    /// The number of remaining records.
    pub records: u64,
    /// Whether they are exactly those that the node has written.
    pub is_intact: bool,
}

impl fmt::Display for Salvaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for key in &self.deleted {
            writeln!(f, "deleted the unreadable or stale record {}", key.escape_ascii())?;
        }
        if self.is_intact {
            return write!(f, "OK: the state matches its checksum; start the node with its original flags");
        }
        write!(
            f,
            "OK: accepted a state with {} records that is not intact. It may have keys that were deleted, or lack keys. Start the node \
             with its original flags, save its data, and restore that into a new cluster",
            self.records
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
    // Opening would create an empty log, and the node would no longer notice the loss.
    if volume.list().await.map_err(ReplicaError::from)?.is_empty() {
        return Err(SalvageError::Empty);
    }
    let log = open_log(volume).await?.log;
    let members = Vec::from_iter(log.membership().members());
    if members.len() > 1 && !force {
        return Err(SalvageError::HasPeers(members));
    }
    Ok(accept_state(volume, log.membership(), find_stale).await?)
}

async fn accept_state(
    volume: &dyn Volume,
    members: &Membership,
    find_stale: FindStale,
) -> Result<Salvaged, ReplicaError> {
    let named = StatePointer::read(volume).await?;
    let fallback = named.fallback(&volume.list().await?);
    let store = volume.open(&fallback.unwrap_or(named).store()).await?;
    let state = State::open(store.clone(), members, Mutants::default())?;
    let delete = |keys: &[Vec<u8>]| {
        store.write(Batch { writes: keys.iter().map(|key| (key.clone(), None)).collect() })
    };

    // This fails on a corrupt table, before anything is changed.
    let unreadable = store.keys_without_values()?;
    delete(&unreadable).await?;
    let stale = find_stale(&*store)?;
    delete(&stale).await?;
    let content = state.stored_content()?;
    if content != state.durable().content {
        let mut batch = Batch::new();
        batch.put(APPLIED_KEY, Summary { content, ..state.durable().clone() }.record().encode_to_vec());
        batch.put(ACCEPTED_KEY, []);
        store.write(batch).await?;
    }
    if fallback.is_some() {
        named.fall_back(volume).await?;
    }
    let is_intact = store.get(ACCEPTED_KEY)?.is_none();
    Ok(Salvaged { deleted: [unreadable, stale].concat(), records: content.keys, is_intact })
}
