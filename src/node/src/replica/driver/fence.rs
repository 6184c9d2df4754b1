//! Writes the identity file for fencing. The driver is the only task of a running node that writes this file.

use super::context::Context;
use crate::replica::membership::core::inputs::RecordStored;
use crate::replica::membership::fencing::file;
use crate::replica::membership::membership_state::MembershipState;
use eraft_base::mutants::mutate;
use eraft_proto::raft::{GroupIdentity, GroupRecord, Identities};
use eraft_storage::{StorageError, Volume};

/// Durably merges `learned` into this node's identities, and stores a hold that the node has learned of.
pub(super) async fn learn_identities(
    learned: Identities,
    state: &MembershipState,
    context: &Context,
) -> Result<(), StorageError> {
    let own = state.stored_identities();
    let merged = own.merged(learned);
    if merged != own || state.has_unstored_hold() {
        let record = state.record_with(merged);
        file::write(&*context.volume, record).await?;
        state.step(RecordStored(record));
    }
    Ok(())
}

/// Durably records that the epoch `by` has fenced this node, unless an earlier run has already recorded a fence.
pub(super) async fn persist(by: GroupIdentity, context: &Context) -> Result<(), StorageError> {
    mutate!(context.mutants, write_once(by, &*context.volume).await, FencingNotDurable => Ok(()))
}

async fn write_once(by: GroupIdentity, volume: &dyn Volume) -> Result<(), StorageError> {
    let record = file::read(volume).await?;
    if record.fenced_by.is_none() {
        file::write(volume, GroupRecord { fenced_by: Some(by), ..record }).await?;
    }
    Ok(())
}
