//! Applies committed entries to the state machine, and flushes the applied state in the background.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use tokio::sync::Notify;

use super::context::Context;
use super::in_flight::InFlight;
use super::timers::{Alarm, Timers};
use crate::observe::{Event as Observed, Measured};
use crate::replica::machine::{AnyAnswer, AnyQuery, AnyReply, DynMachine};
use crate::replica::options::{Options, ms};
use crate::replica::outcome::ReplicaError;
use crate::replica::stores::large_batch::{LargeBatch, in_background};
use crate::replica::stores::state::{State, Summary};
use eraft_base::types::Index;
use eraft_env::buggify::Point;
use eraft_env::timers::Moment;
use eraft_machine::view::{Batch, ViewError};
use eraft_raft::{Entry, Log, Membership, Payload, Position, Raft};
use eraft_storage::{BoxFuture, StorageError, Store};

/// The time that a large entry takes in a simulation.
const SIMULATED_LARGE_ENTRY: Duration = Duration::from_millis(5);

/// One write of the overlay to the state store.
pub(super) struct Flush {
    summary: Summary,
    started: Option<Moment>,
}

/// The result of an entry that was applied to a copy of the state.
pub(super) struct LargeEntry {
    batch: Batch,
    prepared: LargeBatch,
    reply: AnyReply,
}

/// Background work that has ended.
pub(super) enum Completion {
    Flush(Flush, Result<(), StorageError>),
    Entry(Result<LargeEntry, ViewError>),
}

/// The result of [`Applier::apply`].
pub(super) enum Progress {
    /// Holds the state machine's reply if the entry is a command.
    Applied(Option<AnyReply>),
    /// The entry ends with a [`Completion::Entry`].
    InBackground,
}

/// The state machine, its state, and the committed entries that have yet to be applied.
pub(super) struct Applier {
    machine: Arc<dyn DynMachine>,
    state: State,
    flush: InFlight<Flush>,
    /// The committed entries that wait because the overlay is full or the time slice has ended.
    backlog: VecDeque<Entry>,
    /// Applies the first entry of the backlog on another thread. The state does not change meanwhile.
    large_entry: Option<BoxFuture<Result<LargeEntry, ViewError>>>,
    /// The end of this loop iteration's time slice, or `None` if the iteration has not applied an entry yet.
    slice_end: Option<Moment>,
    ran_out_of_time: bool,
    waiters: Arc<Notify>,
    /// A failed read of the state that has not stopped the replica yet.
    read_error: Option<ViewError>,
}

impl Applier {
    pub fn new(machine: Arc<dyn DynMachine>, state: State, waiters: Arc<Notify>) -> Self {
        Self {
            machine,
            state,
            flush: InFlight::default(),
            backlog: VecDeque::new(),
            large_entry: None,
            slice_end: None,
            ran_out_of_time: false,
            waiters,
            read_error: None,
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// The last applied entry.
    pub fn applied(&self) -> Position {
        self.state.now().base.position
    }

    /// The last applied index that would survive a crash.
    pub fn flushed_index(&self) -> Index {
        self.state.durable().base.position.index
    }

    pub fn replica_hash(&self) -> u64 {
        self.state.now().content.hash
    }

    /// Asserts that the state, in memory and on disk, continues into the log of `raft`. A restart or a snapshot relies on that.
    pub fn assert_matches(&self, raft: &Raft) {
        if raft.lacks_state() {
            return;
        }
        let handed_over = self.backlog.back().map_or(self.applied().index, |entry| entry.index);
        assert_eq!(handed_over, raft.applying(), "the state machine misses committed entries");
        for base in [&self.state.now().base, &self.state.durable().base] {
            let Position { index, term } = base.position;
            assert_eq!(
                raft.log().term_at(index),
                Some(term),
                "the log does not have the state's entry {index}"
            );
            // An empty state has the latest membership of the log that it was opened with.
            if index != Index(0) {
                assert_eq!(
                    &base.membership,
                    raft.log().membership_at(index),
                    "the state at entry {index} has the wrong members"
                );
            }
        }
    }

    /// Counts the state machine's internal keys, which the status and the quota exclude. Must be called for each newly opened state.
    pub fn count_internal_keys(&mut self) -> Result<(), ViewError> {
        self.state.classify_keys(&*self.machine)
    }

    pub fn query(&self, query: &AnyQuery) -> Result<AnyAnswer, ViewError> {
        self.machine.read(&self.state, query)
    }

    /// Records that the state or a copy of it could not be read, so that [`Self::check_readable`] fails.
    pub fn report_unreadable(&mut self, error: ViewError) {
        self.read_error = Some(error);
    }

    pub fn check_readable(&mut self) -> Result<(), ViewError> {
        self.read_error.take().map_or(Ok(()), Err)
    }

    pub fn enqueue(&mut self, committed: Vec<Entry>) {
        self.backlog.extend(committed);
    }

    /// Whether applying cannot keep up with commits. Entries that only wait for the next time slice or for a large entry are
    /// ignored, unless there are at least as many as the inbox holds.
    pub fn is_overloaded(&self, options: &Options) -> bool {
        let is_working = self.ran_out_of_time || self.large_entry.is_some();
        !self.backlog.is_empty() && (!is_working || self.backlog.len() >= options.inbox_capacity)
    }

    /// Whether the last round stopped at the end of its time slice, so that the loop must continue without sleeping.
    pub fn ran_out_of_time(&self) -> bool {
        self.ran_out_of_time
    }

    /// Grants a new time slice.
    pub fn begin_iteration(&mut self) {
        self.slice_end = None;
    }

    /// Starts a round of [`Self::next_entry`] calls. Returns false if the round is to be skipped.
    pub fn begin_round(&mut self, context: &Context) -> bool {
        self.ran_out_of_time = false;
        !self.backlog.is_empty() && !context.forces(Point::SlowApply)
    }

    /// Removes the next committed entry, unless the overlay is full or the time slice has ended. The slice starts with
    /// the first entry of a loop iteration.
    pub fn next_entry(&mut self, context: &Context) -> Option<Entry> {
        if self.backlog.is_empty()
            || self.large_entry.is_some()
            || self.state.unflushed_bytes() >= 2 * context.options.apply_overlay_bytes_max
        {
            return None;
        }
        let now = context.now();
        let is_cut_short = self.slice_end.is_some() && context.forces(Point::ShortSlice);
        if is_cut_short || now >= *self.slice_end.get_or_insert(now.after(context.time_slice())) {
            self.ran_out_of_time = true;
            return None;
        }
        self.backlog.pop_front()
    }

    /// Whether `entry` directly follows the applied state. Otherwise an installed snapshot already covers it.
    pub fn is_next(&self, entry: &Entry) -> bool {
        entry.index == self.applied().index.next()
    }

    /// Applies the [next](Self::is_next) entry, or starts to.
    pub fn apply(&mut self, entry: &Entry, log: &Log, context: &Context) -> Result<Progress, ReplicaError> {
        let position = entry.position();
        self.state.begin_entry();
        let (batch, reply) = match &entry.payload {
            Payload::Command(command) => {
                let small = match context.forces(Point::LargeEntry) {
                    true => None,
                    false => self.machine.apply_if_small(&self.state, position, command)?,
                };
                let Some((batch, reply)) = small else {
                    self.state.abandon_entry();
                    self.start_large_entry(position, command.clone(), context)?;
                    self.backlog.push_front(entry.clone());
                    return Ok(Progress::InBackground);
                };
                (batch, Some(reply))
            }
            Payload::Noop | Payload::Membership(_) => Default::default(),
        };
        self.state.advance(position, log.named_at(position.index), &batch)?;
        context.observe(&Observed::Applied { entry, batch: &batch, replica_hash: self.replica_hash() });
        self.state.write(batch);
        Ok(Progress::Applied(reply))
    }

    fn start_large_entry(
        &mut self,
        position: Position,
        command: Bytes,
        context: &Context,
    ) -> Result<(), StorageError> {
        let machine = self.machine.clone();
        let copy = self.state.copy()?;
        let applying = in_background(move || {
            let (batch, reply) = machine.apply(&copy, position, &command)?;
            let prepared = LargeBatch::new(&copy, &batch, machine.is_own())?;
            Ok(LargeEntry { batch, prepared, reply })
        });
        // Computation takes no simulated time, so without a delay no other event could come in between.
        let delay = cfg!(madsim).then(|| context.surroundings.clock.sleep(SIMULATED_LARGE_ENTRY));
        let applying = Box::pin(async move {
            OptionFuture::from(delay).await;
            applying.await
        });
        self.large_entry = Some(context.surroundings.buggify.park_after(applying, Point::ParkLargeEntry));
        Ok(())
    }

    /// Adds the writes of `large` to the state. Returns the entry's position and reply.
    pub fn finish_large_entry(
        &mut self,
        large: LargeEntry,
        log: &Log,
        context: &Context,
    ) -> (Position, AnyReply) {
        let LargeEntry { batch, prepared, reply } = large;
        let entry = self.backlog.pop_front().expect("the entry has stayed in the backlog");
        self.state.write_large(entry.position(), log.named_at(entry.index), prepared);
        context.observe(&Observed::Applied {
            entry: &entry,
            batch: &batch,
            replica_hash: self.replica_hash(),
        });
        drop(in_background(move || drop(batch)));
        self.notify_waiters();
        (entry.position(), reply)
    }

    /// Waits until the other thread has released its copy of the state, and discards its result.
    async fn abandon_large_entry(&mut self) {
        if let Some(applying) = self.large_entry.take() {
            drop(applying.await);
        }
    }

    /// Wakes the tasks that wait for the applied index to advance.
    pub fn notify_waiters(&self) {
        self.waiters.notify_waiters();
    }

    /// Arms the flush timer if applied entries are not durable.
    pub fn schedule_flush(&mut self, timers: &mut Timers, context: &Context) {
        if self.state.needs_flush() && context.forces(Point::EagerFlush) {
            self.start_flush(timers, context);
        }
        if self.state.needs_flush() {
            timers.ensure_armed(Alarm::Flush, ms(context.options.apply_flush_ms), context);
        }
    }

    /// Starts a flush ahead of the timer if the overlay has reached its size limit.
    pub fn flush_if_full(&mut self, timers: &mut Timers, context: &Context) {
        if self.state.unflushed_bytes() >= context.options.apply_overlay_bytes_max {
            self.start_flush(timers, context);
        }
    }

    /// Starts a flush, unless one is in flight or there is nothing to write.
    pub fn start_flush(&mut self, timers: &mut Timers, context: &Context) {
        if self.flush.is_idle() && self.state.needs_flush() {
            timers.disarm(Alarm::Flush);
            let (summary, write) = self.state.flush();
            let write = context.surroundings.buggify.park_after(write, Point::ParkStateFlushed);
            self.flush.start(Flush { summary, started: context.start_timing() }, write);
        }
    }

    /// Waits for the flush or the large entry in flight. Never resolves if there is neither. Cancel safe.
    pub async fn completed(&mut self) -> Completion {
        let large_entry = async {
            let Some(applying) = &mut self.large_entry else { return std::future::pending().await };
            let result = applying.await;
            self.large_entry = None;
            result
        };
        tokio::select! {
            biased;
            (flush, result) = self.flush.completed() => Completion::Flush(flush, result),
            result = large_entry => Completion::Entry(result),
        }
    }

    /// Records that `flush` has succeeded.
    pub fn mark_flushed(&mut self, flush: Flush, context: &Context) {
        let applied = flush.summary.base.position;
        context.finish_timing(Measured::Flush, flush.started);
        if applied.index >= self.flushed_index() {
            self.state.flushed(flush.summary);
        }
        context.observe(&Observed::Flushed { applied });
    }

    /// Makes all applied entries durable, for a graceful shutdown.
    pub async fn flush_all(&mut self) -> Result<(), StorageError> {
        self.abandon_large_entry().await;
        if let Some(flush) = self.flush.finish().await? {
            self.state.flushed(flush.summary);
        }
        if self.state.needs_flush() {
            let (summary, write) = self.state.flush();
            write.await?;
            self.state.flushed(summary);
        }
        Ok(())
    }

    /// Waits until no background work uses the current store. Must precede [`Self::replace_state`].
    pub async fn quiesce(&mut self) -> Result<(), StorageError> {
        self.abandon_large_entry().await;
        self.flush.finish().await.map(drop)
    }

    /// Switches to the state in `store` and discards the overlay and the backlog.
    pub fn replace_state(
        &mut self,
        store: Arc<dyn Store>,
        membership: &Membership,
        timers: &mut Timers,
    ) -> Result<(), ReplicaError> {
        assert!(self.flush.is_idle(), "a flush to the previous store is in flight");
        self.state.replace(store, membership)?;
        self.count_internal_keys()?;
        timers.disarm(Alarm::Flush);
        self.backlog.clear();
        Ok(())
    }
}

#[cfg(feature = "mutants")]
pub(super) mod mutated {
    use super::{AnyReply, Applier, Position};
    use crate::replica::event::Answer;
    use crate::replica::outcome::Decision;

    /// `kv.reply_before_log`: computes the result of `command` now, and reports it in place of the real result.
    pub fn reply_before_log(
        applier: &Applier,
        at: Position,
        command: &[u8],
        reply: Answer<AnyReply>,
    ) -> Answer<AnyReply> {
        let Ok((_, early)) = applier.machine.apply(&applier.state, at, command) else { return reply };
        Answer::then(move |decision, stages| {
            let decision = match decision {
                Decision::Done(_, index) => Decision::Done(early, index),
                other => other,
            };
            reply.send_after(stages, decision);
        })
    }
}
