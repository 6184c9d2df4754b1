//! Brings the data directories of earlier releases up to date.
//!
//! Three more differences need no step of their own, because a new node has them too:
//!
//! - A directory without the file `group` has no identities yet. Its group agrees on them through its log.
//! - A file `ctrlers` without a history gets one from its other addresses.
//! - A log store is read only from its base on, which skips the compacted entries that could return under 0.1.6 and earlier.

use eraft_base::types::StoreId;
use eraft_proto::raft::Identity;
use eraft_storage::{StorageError, Store};

/// The store ID in an identity file. A directory of release 0.1.0 has none, and must be given one.
pub(crate) fn store_id(identity: &Identity) -> Option<StoreId> {
    (identity.store != 0).then_some(StoreId(identity.store))
}

/// Records that the `state` store has passed its checks. Returns whether it did so for the first time since release 0.1.6 or an earlier
/// one wrote it. Deleted keys may have returned in such a store, so the replica must compare it with its peers.
pub(super) fn finish_verification(state: &dyn Store) -> Result<bool, StorageError> {
    let is_first = state.needs_verification();
    if is_first {
        state.mark_verified()?;
    }
    Ok(is_first)
}
