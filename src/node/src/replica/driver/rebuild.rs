//! Discards and rebuilds a state without restarting the process, if it has diverged from the other replicas or leaves no disk
//! space for the snapshot that must replace it.
//!
//! The procedure is the same as for a restart with a corrupt state: an empty store replaces the state, and the Raft
//! core is reinitialized from disk. The log and the vote are kept, so the node continues to vote and acknowledge
//! entries. It reapplies its log from the start, or waits for a snapshot if the log has been compacted. The core
//! retains only what would survive a crash, so this is as safe as a crash, even on a leader.
//!
//! A state that differs without being corrupt may come from wrong entries, which would produce it again. Its log is therefore
//! compacted first, so that the new state comes from the majority. So is the log of an outdated state, which would otherwise
//! take the freed space again.

use super::Driver;
use super::timers::Alarm;
use crate::observe::Event as Observed;
use crate::replica::outcome::ReplicaError;
use crate::replica::space::{Remedy, Shortage};
use crate::replica::stores::pointer::Trust;
use eraft_base::mutants::mutate;
use eraft_base::types::Index;
use eraft_raft::{Input, Position, Raft, Timer};

impl Driver {
    /// Whether the state has diverged and no snapshot is being received. Such a snapshot would replace the state anyway,
    /// and it occupies the store that the rebuild needs.
    pub(super) fn needs_rebuild(&self) -> bool {
        mutate!(self.context.mutants, self.consistency.has_diverged() && self.snapshot_receiver.is_idle(),
            CompareDifferentStays => false)
    }

    async fn flush_state(&mut self) -> Result<Position, ReplicaError> {
        self.applier.flush_all().await?;
        let applied = self.applier.applied();
        self.context.observe(&Observed::Flushed { applied });
        Ok(applied)
    }

    /// Whether the state has another history than the group, and so may be the only copy of some writes.
    fn is_state_different(&self) -> bool {
        let is_different = match self.consistency.has_diverged() {
            true => self.consistency.is_intact(),
            false => self.spot_check.difference().is_some(),
        };
        is_different && self.applier.applied() != Position::default()
    }

    /// Keeps the state that a snapshot is about to replace, if it has another history than the group.
    pub(super) async fn keep_state_if_different(&mut self) -> Result<(), ReplicaError> {
        if self.is_state_different() {
            self.flush_state().await?;
            self.state_stores.keep_current(&self.context).await?;
        }
        Ok(())
    }

    async fn discard_applied_entries(&mut self) -> Result<(), ReplicaError> {
        // If the node crashes before its state is replaced, that state must reach the start of the log.
        let applied = self.flush_state().await?;
        if applied.index > self.raft.log().base().index {
            self.step(Input::Compact { through: applied.index });
        }
        self.execute_effects().await
    }

    /// Ends the stream of a snapshot that does not fit on the disk, and frees space for the next offer if that is safe.
    pub(super) async fn relieve_shortage(
        &mut self,
        shortage: Shortage,
        obsolete_stores: Vec<String>,
    ) -> Result<Remedy, ReplicaError> {
        self.snapshot_receiver.stream_abandoned(&mut self.timers, &self.context);
        let commit = self.raft.commit();
        let shortage = Shortage { is_state_different: self.is_state_different(), ..shortage };
        let remedy = mutate!(self.context.mutants, shortage.remedy(commit),
            RoomStateNeverDiscarded if shortage.is_due_to_state() => Remedy::AwaitSpace);
        let previous = self.peers.own_condition().shortage().replace(shortage);
        if previous.is_none_or(|previous| previous.remedy(commit) != remedy) {
            tracing::warn!(target: "eraft::node", node = %self.context.id, "{}", shortage.notice(remedy));
        }
        if matches!(remedy, Remedy::DeleteObsoleteStores | Remedy::DiscardState) {
            self.state_stores.delete_obsolete(obsolete_stores, &self.context);
        }
        if remedy == Remedy::DiscardState {
            self.context.observer.state_discarded(self.context.id, self.applier.applied());
            self.discard_applied_entries().await?;
            self.discard_state().await?;
        }
        Ok(remedy)
    }

    /// Replaces a state that has diverged.
    pub(super) async fn rebuild(&mut self) -> Result<(), ReplicaError> {
        if self.consistency.is_intact() {
            self.discard_applied_entries().await?;
            self.state_stores.keep_current(&self.context).await?;
        }
        self.discard_state().await
    }

    async fn discard_state(&mut self) -> Result<(), ReplicaError> {
        self.consistency.state_replaced(self.raft.is_leader(), &self.context);
        self.spot_check.reset();
        // The new core starts from the log in memory, so all of that log must be durable.
        while self.log_writer.has_pending_writes() {
            self.log_writer.submit(&self.context);
            if let Some(write) = self.log_writer.finish().await? {
                self.log_written(write);
            }
            self.execute_effects().await?;
        }
        self.applier.quiesce().await?;

        // The new core does not know the pending requests and would never answer them.
        self.proposals.abort();
        self.reads.abort();
        self.transfers.abort();
        self.members.abort();
        self.snapshot_sender.abort();

        // A complete log rebuilds the state without a snapshot. The pointer is then marked `Whole`, so that recovery
        // cannot return to the diverged state even if its store is not deleted.
        let log = self.raft.log().clone();
        let trust = if log.base().index == Index(0) { Trust::Whole } else { Trust::Rebuilding };
        let empty = self.state_stores.create_next(trust, &self.context).await?;
        self.applier.replace_state(empty, log.membership(), &mut self.timers)?;
        self.state_stores.retire_current(&self.context);
        self.snapshot_sender.release();
        self.timers.disarm(Alarm::DeletePartialSnapshot);

        self.timers.disarm(Alarm::Raft(Timer::Heartbeat));
        self.log_writer.reset_write_ids();
        let (config, hard, store) = (self.raft.config().clone(), self.raft.hard(), self.raft.store());
        self.raft = Raft::new(config, hard, log, self.applier.applied().index, &mut self.effects);
        self.raft.set_store(store);
        self.observe_opened();
        self.hasten_first_election();
        self.execute_effects().await
    }
}
