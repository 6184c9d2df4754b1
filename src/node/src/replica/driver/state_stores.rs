//! Manages the numbered state stores in the data directory, and the pointer file that names the current one.
//!
//! A snapshot or a rebuild creates the store with the next number. A corrupt store is retained until a snapshot has
//! arrived, because it is the only copy if no other member survives. It is deleted earlier if a leader sends the
//! snapshot while the disk is low on space, or if the snapshot does not fit beside it.
//!
//! An intact store that a repair replaces is kept until the operator deletes it, because the majority may be the side that has lost
//! writes. A snapshot that does not fit beside it waits.

use std::sync::Arc;

use super::context::Context;
use crate::replica::stores::findings;
use crate::replica::stores::pointer::{self, StatePointer, Trust};
use eraft_base::mutants::mutate;
use eraft_env::spawn;
use eraft_storage::names::STORES_DIRECTORY;
use eraft_storage::{StorageError, Store};

/// The state stores of one replica.
pub(super) struct StateStores {
    /// The number of the store that holds the state.
    current: u64,
    /// The name of the retained corrupt store.
    corrupt: Option<String>,
    /// The names of the intact stores that repairs have replaced.
    replaced: Vec<String>,
}

impl StateStores {
    pub fn new(current: u64, corrupt: Option<String>, replaced: Vec<String>) -> Self {
        Self { current, corrupt, replaced }
    }

    /// The number of the store that holds the state.
    pub fn current(&self) -> u64 {
        self.current
    }

    /// The name of the store into which a snapshot is received.
    pub fn next_name(&self) -> String {
        pointer::store_name(self.current + 1)
    }

    /// Durably makes the store `name` the current one. Returns the name of the previous store, for [`Self::retire`].
    pub async fn switch_to(&mut self, name: &str, context: &Context) -> Result<String, StorageError> {
        let previous = pointer::store_name(self.current);
        self.current = pointer::store_number(name).unwrap_or(self.current + 1);
        StatePointer::whole(self.current).write(&*context.volume).await?;
        Ok(previous)
    }

    /// Durably points to an empty next store and opens it. Call [`Self::retire_current`] once the state has switched.
    pub async fn create_next(&self, trust: Trust, context: &Context) -> Result<Arc<dyn Store>, StorageError> {
        let next = StatePointer { number: self.current + 1, trust };
        context.volume.remove(&next.store()).await?; // It may hold a partial snapshot.
        next.write(&*context.volume).await?;
        context.volume.open(&next.store()).await
    }

    /// Retires the current store and makes the next store the current one.
    pub fn retire_current(&mut self, context: &Context) {
        self.retire(pointer::store_name(self.current), context);
        self.current += 1;
    }

    /// Deletes the store of an earlier state, unless it is to be kept.
    pub fn retire(&self, store: String, context: &Context) {
        if !self.replaced.contains(&store) {
            delete(store, context);
        }
    }

    /// Durably records that the current store is to be kept after it has been replaced.
    pub async fn keep_current(&mut self, context: &Context) -> Result<(), StorageError> {
        mutate!(context.mutants, (), CompareIntactStateDeleted => return Ok(()));
        self.replaced.push(pointer::store_name(self.current));
        findings::write_replaced(&*context.volume, &self.replaced).await
    }

    /// Forgets the replaced stores that the operator has deleted.
    pub async fn forget_deleted(&mut self, context: &Context) {
        if !self.replaced.is_empty()
            && let Ok(stores) = context.volume.list().await
        {
            self.replaced.retain(|store| stores.contains(store));
        }
    }

    /// Records that the current store could not be read or has failed its checksum, so that the next start verifies it.
    pub async fn mark_suspect(&self, context: &Context) {
        let suspect = StatePointer { number: self.current, trust: Trust::Suspect };
        if let Err(error) = suspect.write(&*context.volume).await {
            tracing::warn!(
                target: "eraft::replica::driver::state_stores",
                %error,
                "the state store is not marked as suspect"
            );
        }
    }

    /// Deletes the corrupt store if the replica has a state again, or if an incoming snapshot `needs_space`.
    pub fn prune_corrupt(
        &mut self,
        lacks_state: bool,
        needs_space: impl FnOnce() -> bool,
        context: &Context,
    ) {
        if let Some(store) = self.corrupt.take_if(|_| !lacks_state || needs_space()) {
            tracing::info!(target: "eraft::node", node = %context.id, store, "deleting the corrupt state store");
            delete(store, context);
        }
    }

    /// Deletes `obsolete`, which are the stores of earlier states, including a corrupt one.
    pub fn delete_obsolete(&mut self, obsolete: Vec<String>, context: &Context) {
        self.corrupt.take_if(|corrupt| obsolete.contains(corrupt));
        obsolete.into_iter().for_each(|store| self.retire(store, context));
    }

    /// Tells operators where the replaced stores are.
    pub fn replaced_notice(&self) -> Option<String> {
        let paths: Vec<String> =
            self.replaced.iter().map(|store| format!("{STORES_DIRECTORY}/{store}")).collect();
        let first = self.replaced.first()?;
        Some(format!(
            "a repair has replaced this node's intact state, which may have writes that the group has lost. It is kept in {}. To \
             read it, stop the node and run `eraft data dump --store {first}` on its data directory. Delete it when you no longer need it",
            paths.join(" and ")
        ))
    }

    /// Tells operators where the corrupt store is.
    pub fn notice(&self) -> Option<String> {
        self.corrupt.as_ref().map(|store| {
            format!(
                "this node's state was corrupt and is kept in {STORES_DIRECTORY}/{store} until another member \
                 sends a snapshot; if no other member survives, stop this node and run `eraft data recover`, \
                 which checks whether the remaining data is usable"
            )
        })
    }
}

/// Deletes a store in a background task, because deleting many files is slow.
pub(super) fn delete(name: String, context: &Context) {
    let removal = context.volume.remove(&name);
    spawn(async move {
        // A snapshot stream may still hold the store open. In that case the next start deletes it.
        if let Err(error) = removal.await {
            tracing::debug!(
                target: "eraft::replica::driver::state_stores",
                name, %error,
                "cannot remove an unused store"
            );
        }
    });
}
