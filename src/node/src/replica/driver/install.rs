//! Snapshot handling in the driver: starts transfers and installs received states.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::super::options::ms;
use super::super::pointer::{self, StatePointer};
use super::super::snapshots::{self, SendError, Sending};
use super::compaction::SNAPSHOT_LOG_FACTOR;
use super::{Alarm, Driver, Event, ReplicaError};
use eraft_base::types::{Index, NodeId, Term};
use eraft_env::observe::Event as Observed;
use eraft_env::spawn;
use eraft_machine::StateMachine;
use eraft_raft::{Base, Input};
use eraft_storage::BoxFuture;

/// A snapshot that is being sent to another node.
pub(super) struct Outgoing {
    /// The entry up to which it holds the state.
    pub index: Index,
    /// Notified when the receiver reopens its stream to this node.
    pub reopened: Arc<Notify>,
    pub task: JoinHandle<()>,
}

impl<M: StateMachine> Driver<M> {
    pub(super) fn send_snapshot(&mut self, to: NodeId, term: Term) -> Result<(), ReplicaError> {
        if self.sending.contains_key(&to) {
            return Ok(());
        }
        let first_index = self.raft.log().first_index();
        let snapshot = match self.held.take() {
            // The receiver may already have part of the held snapshot, which stays useful while the log still continues
            // from it.
            Some(held) if held.summary.base.position.index.next() >= first_index => held,
            _ => Arc::new(self.state.snapshot()?),
        };
        self.held = Some(snapshot.clone());
        self.wheel.disarm(&Alarm::ReleaseSnapshot);
        let index = snapshot.summary.base.position.index;
        let reopened = Arc::<Notify>::default();
        let sending = Sending {
            to,
            term,
            snapshot,
            travelled: self.travelled.clone(),
            load: self.load.clone(),
            membership_state: self.membership_state.clone(),
            reopened: reopened.clone(),
        };
        let streaming: BoxFuture<Result<bool, SendError>> = Box::pin(snapshots::send(
            sending,
            self.identity.clone(),
            self.options.clone(),
            self.surroundings.clone(),
        ));
        let events = self.events.clone();
        let task = spawn(async move {
            let result = streaming.await;
            if let Err(error) = &result {
                tracing::debug!(%to, %error, "snapshot not delivered");
            }
            if let Some(events) = events.upgrade() {
                let _ = events.send(Event::SnapshotSent { to, index, result }).await;
            }
        });
        self.sending.insert(to, Outgoing { index, reopened, task });
        Ok(())
    }

    /// Tells the snapshots that are being sent how many requests have come, and by how many bytes the log may still grow.
    pub(super) fn tell_load(&self) {
        if !self.sending.is_empty() {
            let log_bytes_max = SNAPSHOT_LOG_FACTOR * self.options.log_bytes_max;
            let room_bytes = log_bytes_max.saturating_sub(self.raft.log().bytes());
            self.load.tell(self.next_request, room_bytes as u64);
        }
    }

    /// Handles the end of a stream. `result` says whether its receiver has installed the state at `index`.
    pub(super) fn snapshot_sent(&mut self, to: NodeId, index: Index, result: Result<bool, SendError>) {
        // What was sent may have been given up since, with the state that it was a part of.
        if self.sending.remove(&to).is_none() {
            return;
        }
        match &result {
            Err(SendError::Unreadable(error)) => self.failure = Some(error.clone().into()),
            // A receiver that has refused this snapshot will need a later one.
            Ok(_) if self.sending.is_empty() => self.held = None,
            Err(_) if self.sending.is_empty() => self.arm_hold(Alarm::ReleaseSnapshot),
            _ => {}
        }
        let installed = matches!(result, Ok(true)).then_some(index);
        self.step(Input::SnapshotSent { to, installed });
    }

    pub(super) fn release_snapshot(&mut self) {
        if self.sending.is_empty() {
            self.held = None;
        }
    }

    /// Keeps the received part of a snapshot for `snapshot_hold_ms`, because the sender may offer the same one again.
    pub(super) fn keep_leftover(&mut self) {
        self.arm_hold(Alarm::DropLeftover);
    }

    pub(super) fn drop_leftover(&mut self) {
        if self.receiving.is_none() && self.staged.is_none() {
            self.remove_store(pointer::store_name(self.state_number + 1));
        }
    }

    fn arm_hold(&mut self, alarm: Alarm) {
        let at = self.surroundings.clock.now().after(ms(self.options.snapshot_hold_ms));
        self.wheel.arm(alarm, at);
    }

    /// Removes a store in a task of its own, because that takes longer the more files there are.
    pub(super) fn remove_store(&self, name: String) {
        let removing = self.volume.remove(&name);
        spawn(async move {
            // A stream may still read a snapshot from this store and hold it open. Then the next start removes it.
            if let Err(error) = removing.await {
                tracing::debug!(name, %error, "cannot remove an unused store");
            }
        });
    }

    /// Switches to the staged state, durably. A crash before the switch leaves the old state. One after it leaves the
    /// new state and the old log, which the open-time rule resets.
    pub(super) async fn install(&mut self, base: Base) -> Result<(), ReplicaError> {
        let Some(staged) = self.staged.take().filter(|staged| staged.base == base) else {
            return Err(ReplicaError::Inconsistent(
                "cannot install a snapshot that was not received".to_owned(),
            ));
        };
        if let Some((_, flush)) = self.flushing.take() {
            flush.await?; // into the old store, which is about to go
        }
        let old = pointer::store_name(self.state_number);
        self.state_number = pointer::store_number(&staged.name).unwrap_or(self.state_number + 1);
        StatePointer::whole(self.state_number).write(&*self.volume).await?;
        self.state.replace(staged.store, &base.membership)?;
        self.state.set_apart(M::own_prefixes())?;
        if self.comparison.differs {
            self.give_up_state(); // the snapshot has done that
        } else {
            self.forget_sum(); // it is that of the state before
        }
        self.wheel.disarm(&Alarm::Flush);
        self.unapplied.clear();
        self.held = None;
        self.remove_store(old);
        let applied = self.state.now().base.position;
        let replica_hash = self.state.now().content.hash;
        self.observer.observe(self.identity.id, &Observed::SnapshotInstalled { applied, replica_hash });
        self.applied.notify_waiters();
        Ok(())
    }
}
