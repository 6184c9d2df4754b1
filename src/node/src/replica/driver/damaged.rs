//! Retains a corrupt state store after an empty one has replaced it.
//!
//! The store is kept until a snapshot has arrived, because it is the only copy if no other member survives. If the disk
//! is low on space, it is deleted as soon as a leader starts sending the snapshot.

use super::Driver;
use eraft_machine::StateMachine;
use eraft_storage::names::STORES_DIRECTORY;

impl<M: StateMachine> Driver<M> {
    /// Deletes the damaged state once it is of no use any more, or in the way.
    pub(super) fn drop_damaged(&mut self) {
        if self.damaged.is_none() {
            return;
        }
        let has_no_room = self.condition.told().is_some_and(|told| !told.no_room.is_empty());
        let is_in_the_way = has_no_room && self.receiving.is_some();
        if self.raft.lacks_state() && !is_in_the_way {
            return;
        }
        if let Some(store) = self.damaged.take() {
            tracing::info!(target: "eraft::node", node = %self.identity.id, store, "deleting the corrupt state store");
            self.remove_store(store);
        }
    }

    /// Tells operators where the damaged state is.
    pub(super) fn damage(&self) -> Option<String> {
        self.damaged.as_ref().map(|store| {
            format!(
                "this node's state was corrupt and is kept in {STORES_DIRECTORY}/{store} until another member \
                 sends a snapshot; if no other member survives, stop this node and run `eraft data recover`, \
                 which checks whether the remaining data is usable"
            )
        })
    }
}
