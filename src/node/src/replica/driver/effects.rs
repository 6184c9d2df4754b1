//! Routes the Raft core's effects to the components, in the order in which the core returned them.

use super::applier::Progress;
use super::timers::Alarm;
use super::{Driver, fence};
use crate::observe::Event as Observed;
use crate::replica::event::StateStore;
use crate::replica::membership::fencing::adopt::identities_in;
use crate::replica::outcome::ReplicaError;
use crate::replica::stores::sum::MARK;
use eraft_base::mutants::mutate;
use eraft_base::types::{NodeId, Term};
use eraft_env::claims::Claim;
use eraft_raft::{Base, Effect, Entry, Message, Payload, Persist};

impl Driver {
    /// Executes all queued effects, then applies committed entries and serves reads within their time slices.
    pub(super) async fn execute_effects(&mut self) -> Result<(), ReplicaError> {
        while !self.effects.is_empty() {
            let effects = std::mem::take(&mut self.effects);
            mutate!(self.context.mutants, self.execute_in_order(effects).await,
                SnapshotLogResetFirst => mutated::install_after_log_reset(self, effects).await)?;
        }
        for (to, notice) in self.commit_notices.due(&self.raft) {
            self.send(to, notice);
        }
        if self.raft.log().last().index.0 > 0 {
            self.leadership.note_entry();
        }
        self.leadership.set(self.leader_term());
        self.transfers.update(&self.raft);
        self.prune_corrupt_store();
        self.apply_committed()?;
        self.reads.serve_ready(&mut self.applier, &mut self.timers, &self.context);
        Ok(self.applier.check_readable()?)
    }

    /// Executes `effects`. The disk writes that are awaited here must be durable before the next effect is executed.
    async fn execute_in_order(&mut self, effects: Vec<Effect>) -> Result<(), ReplicaError> {
        for effect in effects {
            match effect {
                Effect::Persist(persist) => {
                    if may_change_membership(&persist) {
                        self.peers.sync_membership(&self.raft);
                    }
                    self.log_writer.enqueue(persist);
                }
                Effect::Send { to, message, after } => {
                    let after = mutate!(self.context.mutants, after, DiskReplyBeforeSync => None);
                    if let Some(message) = self.log_writer.hold(to, message, after) {
                        self.send(to, message);
                    }
                }
                Effect::Apply(entries) => {
                    for learned in entries.iter().filter_map(identities_in) {
                        fence::learn_identities(learned, self.members.state(), &self.context).await?;
                    }
                    self.applier.enqueue(entries);
                }
                Effect::Proposed { id, position } => {
                    let leader_term = self.leader_term();
                    if let Some(reply) = self.proposals.assign(id, position, leader_term) {
                        self.transfers.report_unknown(reply, self.raft.leader());
                    }
                }
                Effect::ReadReady { id, index } => self.reads.confirm(id, index, &self.context),
                Effect::Refused { id, reason } => {
                    if let Some(reply) = self.proposals.take_rejected(id) {
                        self.transfers.reject(reply, reason);
                    } else if let Some(reply) = self.reads.take_rejected(id) {
                        self.transfers.reject(reply, reason);
                    } else {
                        self.transfers.transfer_rejected(id, reason);
                        self.members.change_decided(id, Err(reason));
                    }
                }
                Effect::Changing { id } => self.members.change_decided(id, Ok(())),
                Effect::TransferEnded { id, given_up } => self.transfers.transfer_ended(id, given_up),
                Effect::Arm(timer) => self.timers.arm_raft(timer, &self.context),
                Effect::Disarm(timer) => self.timers.disarm(Alarm::Raft(timer)),
                Effect::SendSnapshot { to, term } => self.send_snapshot(to, term)?,
                Effect::AcceptSnapshot { .. } => {
                    self.snapshot_receiver.accept_offer(self.state_store(), &mut self.timers);
                }
                Effect::RefuseSnapshot { .. } => self.snapshot_receiver.reject_offer(),
                Effect::InstallSnapshot { base } => self.install_snapshot(base).await?,
                Effect::Contradicted { .. } => {} // `step` has noted it
            }
        }
        Ok(())
    }

    fn state_store(&self) -> StateStore {
        let unflushed = self.raft.log().range(self.applier.flushed_index().next(), self.raft.commit());
        StateStore {
            number: self.state_stores.current(),
            content_bytes: self.applier.state().durable().content.bytes,
            unflushed_bytes: unflushed.map(Entry::bytes).sum::<usize>() as u64,
        }
    }

    /// The current term, if this node is the leader.
    fn leader_term(&self) -> Option<Term> {
        self.raft.is_leader().then(|| self.raft.hard().term)
    }

    /// Sends a message that does not wait for a log write.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        self.context.claim(Claim::MessageSent { to, message: &message });
        if self.members.log_regression().endangers_lost_entries(&message) {
            return;
        }
        self.commit_notices.record(to, &message);
        if !self.peers.would_drop(to, &message, &self.raft) && !self.spares_disk_of(to, &message) {
            mutate!(self.context.mutants, self.peers.send(to, message),
                AsyncDropIsDelivery => mutated::send_or_acknowledge(self, to, message));
        }
    }

    /// Whether `message` is withheld so that the disk of `to` does not fill up. A group that takes only deletes needs its members that
    /// are low on space in order to commit them.
    pub(super) fn spares_disk_of(&self, to: NodeId, message: &Message) -> bool {
        let is_needed = || self.capacity.full(&self.raft).is_some_and(|full| full.is_disk);
        mutate!(self.context.mutants, self.peers.would_exhaust(to, message, &self.raft) && !is_needed(),
            RoomExhaustedMemberFed => false)
    }

    pub(super) fn send_snapshot(&mut self, to: NodeId, term: Term) -> Result<(), ReplicaError> {
        if !self.snapshot_sender.is_sending_to(to) {
            match self.snapshot_sender.select(self.applier.state(), self.raft.log(), &mut self.timers) {
                Ok(snapshot) => {
                    self.snapshot_sender.start(to, term, snapshot, &self.peers, &self.inbox, &self.context);
                }
                // The core tries again after the follower's next heartbeat reply.
                Err(error) if eraft_storage::is_resource_error(&error) => {
                    tracing::warn!(target: "eraft::node", node = %self.context.id, %to, "cannot take a snapshot: {error}");
                    self.step(eraft_raft::Input::SnapshotSent { to, installed: None });
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Durably switches to the staged snapshot. A crash before the switch leaves the old state. A crash after it leaves
    /// the new state with the old log, which `open.rs` resets at the next start.
    async fn install_snapshot(&mut self, base: Base) -> Result<(), ReplicaError> {
        let staged = self.snapshot_receiver.take_staged(&base)?;
        self.keep_state_if_different().await?;
        self.applier.quiesce().await?;
        let previous = self.state_stores.switch_to(&staged.name, &self.context).await?;
        self.applier.replace_state(staged.store, &base.membership, &mut self.timers)?;
        self.consistency.state_replaced(self.raft.is_leader(), &self.context);
        self.contradictions.state_confirmed(base.position.index);
        self.snapshot_sender.release();
        mutate!(self.context.mutants, self.state_stores.retire(previous, &self.context),
            SnapshotOldStoreKept => drop(previous));
        let (applied, replica_hash) = (self.applier.applied(), self.applier.replica_hash());
        self.context.observe(&Observed::SnapshotInstalled { applied, replica_hash });
        self.applier.notify_waiters();
        Ok(())
    }

    pub(super) fn prune_corrupt_store(&mut self) {
        let needs_space = || self.snapshot_receiver.is_streaming() && self.capacity.low_space().is_some();
        self.state_stores.prune_corrupt(self.raft.lacks_state(), needs_space, &self.context);
    }

    fn apply_committed(&mut self) -> Result<(), ReplicaError> {
        if self.applier.begin_round(&self.context) {
            while let Some(entry) = self.applier.next_entry(&self.context) {
                if self.applier.is_next(&entry) {
                    self.apply(&entry)?;
                }
                self.applier.notify_waiters();
            }
        }
        self.applier.schedule_flush(&mut self.timers, &self.context);
        Ok(())
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), ReplicaError> {
        if matches!(entry.payload, Payload::Membership(_)) {
            self.peers.sync_membership(&self.raft);
        }
        let is_own = || self.proposals.is_waiting_for(entry.position());
        let span = self.apply_spans.start(entry, &self.context.surroundings.clock, is_own);
        let Progress::Applied(result) = self.applier.apply(entry, self.raft.log(), &self.context)? else {
            return Ok(());
        };
        drop(span);
        if matches!(&entry.payload, Payload::Command(command) if command == MARK) {
            self.consistency.marker_applied(entry.index, self.applier.state(), &self.inbox, &self.context)?;
        }
        self.proposals.complete(entry.position(), result, self.raft.leader(), || self.context.now());
        Ok(())
    }
}

/// Whether `persist` may add or remove a membership entry.
fn may_change_membership(persist: &Persist) -> bool {
    persist.truncate.is_some()
        || persist.base.is_some()
        || persist.append.iter().any(|entry| matches!(entry.payload, Payload::Membership(_)))
}

#[cfg(feature = "mutants")]
mod mutated {
    use super::{Driver, Effect, Message, NodeId, ReplicaError};
    use eraft_base::types::Index;
    use eraft_raft::{Body, Input};

    /// `snapshot.log_reset_first`: makes the log reset durable before the switch to the snapshot instead of after it.
    pub async fn install_after_log_reset(
        driver: &mut Driver,
        effects: Vec<Effect>,
    ) -> Result<(), ReplicaError> {
        let (mut installs, others): (Vec<_>, Vec<_>) =
            effects.into_iter().partition(|effect| matches!(effect, Effect::InstallSnapshot { .. }));
        driver.execute_in_order(others).await?;
        let Some(Effect::InstallSnapshot { base }) = installs.pop() else { return Ok(()) };
        if let Some(write) = driver.log_writer.finish().await? {
            driver.log_written(write);
        }
        driver.log_writer.submit(&driver.context);
        if let Some(write) = driver.log_writer.finish().await? {
            driver.log_written(write);
        }
        driver.install_snapshot(base).await
    }

    /// `async.drop_is_delivery`: if the peer's queue drops an AppendEntries request, tells the core that the peer has
    /// accepted it.
    pub fn send_or_acknowledge(driver: &mut Driver, to: NodeId, message: Message) -> bool {
        let matched = match &message.body {
            Body::Append { previous, entries, .. } => Some(Index(previous.index.0 + entries.len() as u64)),
            _ => None,
        };
        let term = message.term;
        let is_queued = driver.peers.send(to, message);
        if let Some(matched) = matched.filter(|_| !is_queued) {
            let message = Message { term, body: Body::AppendAccepted { matched } };
            driver.raft.step(Input::Message { from: to, message }, &mut driver.effects);
        }
        is_queued
    }
}
