//! Discards and rebuilds a state that has diverged from the other replicas, without restarting the process.
//!
//! The procedure is the same as for a restart with a corrupt state: an empty store replaces the state, and the Raft
//! core is reinitialized from disk. The log and the vote are kept, so the node continues to vote and acknowledge
//! entries. It reapplies its log from the start, or waits for a snapshot if the log has been compacted. The core
//! retains only what would survive a crash, so this is as safe as a crash, even on a leader.

use super::super::pointer::{self, StatePointer, Trust};
use super::{Alarm, Decision, Denial, Driver, Read, ReplicaError, TransferError};
use eraft_base::mutants::planted;
use eraft_base::types::Index;
use eraft_env::observe::Event as Observed;
use eraft_machine::StateMachine;
use eraft_raft::{Raft, Timer, WriteId};

impl<M: StateMachine> Driver<M> {
    /// Rebuilds the state if it was found to differ.
    pub(super) async fn rebuild_if_needed(&mut self) -> Result<(), ReplicaError> {
        // A snapshot that is being received takes the state's place anyway, and its store the next name.
        let receives = self.offer.is_some() || self.receiving.is_some() || self.staged.is_some();
        if !self.comparison.differs || receives {
            return Ok(());
        }
        planted!(self.raft.config().mutants, CompareDifferentStays => return Ok(()));
        self.give_up_state();
        // The log in memory has to be the one on the disk.
        while self.writing.is_some() || !self.persists.is_empty() {
            self.submit_writes();
            if let Some((id, writing)) = self.writing.take() {
                writing.await?;
                self.persisted(id);
            }
            self.execute().await?;
        }
        if let Some((_, flush)) = self.flushing.take() {
            flush.await?; // into the old store, which is about to go
        }
        self.answer_all();

        let old = pointer::store_name(self.state_number);
        // A complete log rebuilds the state without a snapshot. Then the pointer says `Whole`, so that the old state cannot
        // come back even if its store is not removed.
        let has_all = self.raft.log().base().index == Index(0);
        let trust = if has_all { Trust::Whole } else { Trust::Rebuilding };
        let next = StatePointer { number: self.state_number + 1, trust };
        self.volume.remove(&next.store()).await?; // it may hold a part of a snapshot
        next.write(&*self.volume).await?;
        let log = self.raft.log().clone();
        self.state.replace(self.volume.open(&next.store()).await?, log.membership())?;
        self.state.set_apart(M::own_prefixes())?;
        self.state_number = next.number;
        self.remove_store(old);

        for alarm in [Alarm::Flush, Alarm::DropLeftover, Alarm::Raft(Timer::Heartbeat)] {
            self.wheel.disarm(&alarm);
        }
        self.unapplied.clear();
        self.held = None;
        self.written = WriteId(0);
        let (config, hard, store) = (self.raft.config().clone(), self.raft.hard(), self.raft.store());
        let applied = self.state.now().base.position;
        self.raft = Raft::new(config, hard, log, applied.index, &mut self.effects);
        self.raft.set_store(store);
        let replica_hash = self.state.now().content.hash;
        let opened = Observed::Opened { raft: &self.raft, applied, replica_hash };
        self.observer.observe(self.identity.id, &opened);
        self.execute().await
    }

    /// Answers everything that waits for the core, which is about to forget it.
    fn answer_all(&mut self) {
        self.timed.deposed();
        let proposed = std::mem::take(&mut self.proposed).into_values().map(|(_, _, reply)| reply);
        let proposing = std::mem::take(&mut self.proposing).into_values().map(|(_, reply)| reply);
        for reply in proposed.chain(proposing) {
            reply.send(Decision::Unknown(None));
        }
        self.resume_reads();
        let reads = self.reads.drain(..).map(|(_, read)| read);
        for Read { reply, .. } in reads.chain(self.reading.drain(..).map(|(_, read)| read)) {
            reply.send(Decision::Refused(Denial::NotLeader(None)));
        }
        for reply in std::mem::take(&mut self.transferring).into_values().chain(self.transferred.drain(..)) {
            let _ = reply.send(Err(TransferError::NotLeader(None)));
        }
        self.handover.end(None);
        self.changing.clear(); // whether they have begun is not known
        for sending in std::mem::take(&mut self.sending).into_values() {
            sending.task.abort(); // what is sent is the state that is given up
        }
    }
}
