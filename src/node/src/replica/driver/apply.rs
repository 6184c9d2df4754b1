//! Applies committed entries, flushes the state, and serves reads.

use std::time::Duration;

use super::super::options::ms;
use super::super::state::Summary;
use super::super::sum::MARK;
use super::{Alarm, Decision, Denial, Driver, Read, ReplicaError};
use eraft_base::mutants::planted;
use eraft_base::types::Index;
use eraft_env::buggify::Point;
use eraft_env::observe::{Event as Observed, Measured};
use eraft_machine::StateMachine;
use eraft_proto::admin::Status;
use eraft_raft::{Entry, Payload};

/// One loop iteration applies entries for at most the heartbeat interval divided by this, and then serves reads for the
/// same time. Large values and uncached keys are slow to read. A leader that processed hundreds of them without a break
/// would miss heartbeats and be deposed.
const TURNS_PER_HEARTBEAT: u32 = 4;

/// A read whose client has yet to take earlier answers has its turn again after this time.
const PUT_OFF: Duration = Duration::from_millis(5);

impl<M: StateMachine> Driver<M> {
    /// Applies committed entries while the overlay has capacity, then serves the reads that waited for them, both
    /// within this iteration's time budget.
    pub(super) fn apply_some(&mut self) -> Result<(), ReplicaError> {
        let overlay_bytes_max = 2 * self.options.apply_overlay_bytes_max;
        let waits = !self.unapplied.is_empty() && self.surroundings.buggify.forces(Point::SlowApply);
        self.has_more_to_apply = false;
        while !waits && self.state.unflushed_bytes() < overlay_bytes_max && !self.unapplied.is_empty() {
            if !self.has_time_to_apply() {
                self.has_more_to_apply = true;
                break;
            }
            let entry = self.unapplied.pop_front().expect("there is a first one");
            self.apply(entry)?;
            self.applied.notify_waiters();
        }
        if self.state.needs_flush() && self.surroundings.buggify.forces(Point::EagerFlush) {
            self.start_flush();
        }
        if self.state.needs_flush() && !self.wheel.is_armed(&Alarm::Flush) {
            let now = self.surroundings.clock.now();
            self.wheel.arm(Alarm::Flush, now.after(ms(self.options.apply_flush_ms)));
        }
        while self.has_ready_reads() && self.has_time_for_read() {
            let (_, read) = self.reads.pop_front().expect("there is a first one");
            self.serve(read);
        }
        match self.failure.take() {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }

    /// Whether this turn of the loop may apply another entry. The first one may always be applied.
    fn has_time_to_apply(&mut self) -> bool {
        let now = self.surroundings.clock.now();
        let time = ms(self.options.heartbeat_ms) / TURNS_PER_HEARTBEAT;
        now < *self.apply_until.get_or_insert(now.after(time))
    }

    /// Whether applying cannot keep up with what is committed. Entries that only wait for the next turn of the loop do not
    /// count, unless there are at least as many as the inbox holds.
    pub(super) fn lags(&self) -> bool {
        let is_late = !self.has_more_to_apply || self.unapplied.len() >= self.options.inbox_capacity;
        is_late && !self.unapplied.is_empty()
    }

    /// Whether a read waits for nothing but its turn.
    pub(super) fn has_ready_reads(&self) -> bool {
        let applied = self.state.now().base.position.index;
        self.reads.front().is_some_and(|(index, ..)| *index <= applied)
    }

    /// Whether this turn of the loop may serve another read. The first one may always be served.
    fn has_time_for_read(&mut self) -> bool {
        let now = self.surroundings.clock.now();
        match self.reads_until {
            Some(until) => now < until && !self.surroundings.buggify.forces(Point::ShortBatch),
            None => {
                let time = ms(self.options.heartbeat_ms) / TURNS_PER_HEARTBEAT;
                self.reads_until = Some(now.after(time));
                true
            }
        }
    }

    pub(super) fn apply(&mut self, entry: Entry) -> Result<(), ReplicaError> {
        let position = entry.position();
        if position.index != self.state.now().base.position.index.next() {
            return Ok(()); // a snapshot already covers this entry
        }
        let (batch, reply) = match &entry.payload {
            Payload::Command(command) => {
                let (batch, reply) = self.machine.apply(&self.state, position, command)?;
                (batch, Some(reply))
            }
            Payload::Noop => Default::default(),
            Payload::Membership(_) => {
                self.follow_members(); // the change is committed
                Default::default()
            }
        };
        self.state.advance(position, self.raft.log().named_at(position.index), &batch)?;
        let replica_hash = self.state.now().content.hash;
        let applied = Observed::Applied { entry: &entry, batch: &batch, replica_hash };
        self.observer.observe(self.identity.id, &applied);
        self.state.write(batch);
        if matches!(&entry.payload, Payload::Command(command) if command == MARK) {
            self.sum_up(position.index)?;
        }
        if let Some((term, taken, waiter)) = self.proposed.remove(&position.index) {
            let stages = self.timed.applied(position.index, taken, self.surroundings.clock.now());
            // An entry of another term took the place of the proposal, so the proposal can never be committed. The
            // waiting client must not get the other entry's reply either (B21).
            let mut is_its_own = term == position.term;
            planted!(self.raft.config().mutants, KvReplyOfAnother => is_its_own = true);
            let decision = match reply {
                Some(reply) if is_its_own => Decision::Done(reply, position.index),
                _ => Decision::Refused(Denial::NotLeader(self.raft.leader())),
            };
            waiter.send_after(stages, decision);
        }
        Ok(())
    }

    /// Lets a read wait for its client, or refuses it if too many do.
    fn let_wait(&mut self, read: Read<M>) {
        if self.put_off.len() >= self.options.reads_max {
            return read.reply.send(Decision::Refused(Denial::Overloaded));
        }
        self.put_off.push(read);
        if !self.wheel.is_armed(&Alarm::Reads) {
            self.wheel.arm(Alarm::Reads, self.surroundings.clock.now().after(PUT_OFF));
        }
    }

    /// Gives the reads that were put off their turn again, behind those that are ready.
    pub(super) fn resume_reads(&mut self) {
        self.reads.extend(self.put_off.drain(..).map(|read| (Index(0), read)));
    }

    /// Serves a read from the current state, once its client has buffer space for the reply.
    pub(super) fn serve(&mut self, read: Read<M>) {
        if !read.reply.has_room() || self.surroundings.buggify.forces(Point::FullStream) {
            return self.let_wait(read);
        }
        let Read { query, reply, mut stages } = read;
        let applied = self.state.now().base.position;
        let read = self.machine.read(&self.state, &query);
        stages.applied = Some(self.surroundings.clock.now());
        match read {
            Ok(answer) => {
                self.observer.observe(self.identity.id, &Observed::ReadServed { applied });
                reply.send_after(stages, Decision::Done(answer, applied.index));
            }
            Err(error) => {
                self.failure = Some(error.into());
                reply.send(Decision::Refused(Denial::Unhealthy));
            }
        }
    }

    pub(super) fn submit_flush(&mut self) {
        if self.state.unflushed_bytes() >= self.options.apply_overlay_bytes_max {
            self.start_flush();
        }
    }

    pub(super) fn start_flush(&mut self) {
        if self.flushing.is_none() && self.state.needs_flush() {
            self.wheel.disarm(&Alarm::Flush);
            let (summary, write) = self.state.flush();
            self.flushing = Some((summary, write));
            self.flushing_since = self.observer.wants_times().then(|| self.surroundings.clock.now());
        }
    }

    pub(super) fn flushed(&mut self, summary: Summary) -> Result<(), ReplicaError> {
        let applied = summary.base.position;
        if let Some(since) = self.flushing_since.take() {
            let time = self.surroundings.clock.now().since(since);
            self.observer.took(self.identity.id, Measured::Flush, time);
        }
        if applied.index >= self.state.durable().base.position.index {
            self.state.flushed(summary);
        }
        self.observer.observe(self.identity.id, &Observed::Flushed { applied });
        self.compact();
        Ok(())
    }

    pub(super) fn status(&self) -> Status {
        let (now, log) = (self.state.now(), self.raft.log());
        let (store, run) = self.membership_state.names();
        Status {
            node_id: self.identity.id.0,
            cluster_id: self.identity.cluster_id.clone(),
            role: self.raft.role().name().to_owned(),
            term: self.raft.hard().term.0,
            leader: self.raft.leader().map_or(0, |node| node.0),
            commit: self.raft.commit().0,
            applied: now.base.position.index.0,
            durable_applied: self.state.durable().base.position.index.0,
            log_first: log.first_index().0,
            log_last: log.last().index.0,
            keys: self.state.user_keys(),
            bytes: now.content.bytes,
            replica_hash: now.content.hash,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            log_bytes: log.bytes() as u64,
            snapshot_sent_bytes: self.travelled.sent_bytes(),
            snapshot_received_bytes: self.travelled.received_bytes(),
            notice: self.notice(),
            full: self.full().map(|full| full.why).unwrap_or_default(),
            no_room: self.condition.told().unwrap_or_default().no_room,
            behind: self.behind(),
            quota_bytes: self.options.quota_bytes,
            compared: self.compared(),
            members: self.members(),
            store: store.0,
            run,
            identities: Some(self.membership_state.identities()),
            ..Status::default()
        }
    }
}
