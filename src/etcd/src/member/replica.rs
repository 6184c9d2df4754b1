//! Connects the pure state machine to the node, and keeps what the member learns from its own replica.

use std::any::Any;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::budget;
use super::leases::Timers;
use super::watches::{Hub, LargeRevision};
use crate::config::Tuning;
use crate::error::Result;
use crate::mvcc::{self, Applied, Reply};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{Index, NodeId, Position, ShardId};
use eraft_machine::StateMachine;
use eraft_machine::view::{Batch, View, ViewError};
use eraft_node::observe::{Event, Observer};
use eraft_node::service::{Action, Refusal, Served};
use eraft_proto::admin::Status;
use eraft_proto::kv::{done, request};

/// An entry may read as much as this many small reads in the event loop, which is enough for a sweep.
const READS_PER_SMALL_ENTRY: usize = 4;

/// The leader that a replica follows, or is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<NodeId>,
}

/// Wakes the background tasks, which would otherwise poll in an idle cluster. Each keeps a wake-up for a task that is busy.
#[derive(Default)]
pub struct WorkSignals {
    pub lease: Notify,
    pub compaction: Notify,
    pub learner: Notify,
    pub note: Notify,
}

/// The state that the replica's event loop shares with request handlers.
pub struct Local {
    /// Identifies this process's commands.
    pub origin: u64,
    /// The proposals that wait for their reply, by sequence number.
    pub waiting: Mutex<BTreeMap<u64, oneshot::Sender<Result<Reply>>>>,
    pub watches: Mutex<Hub>,
    pub leases: Mutex<Timers>,
    pub work: WorkSignals,
    small_entry_bytes: usize,
    /// The effects of an entry that was applied to a copy. They are announced once the state has them.
    large_entry: Mutex<Option<(Applied, LargeRevision)>>,
    leadership: Mutex<Leadership>,
    leadership_changed: Notify,
    pub leader_changes: AtomicU64,
    /// The applied index. It falls if the state is rebuilt.
    pub applied: AtomicU64,
    pub highest_applied: AtomicU64,
    /// The number of times that the state was replaced, so that entries were skipped or repeated.
    pub replacements: AtomicU64,
    #[cfg(feature = "mutants")]
    has_applied: std::sync::atomic::AtomicBool,
}

impl Local {
    pub fn new(origin: u64, tuning: Tuning) -> Self {
        Self {
            origin,
            waiting: Mutex::default(),
            watches: Mutex::new(Hub::new(tuning.watch_queue_bytes)),
            leases: Mutex::default(),
            work: WorkSignals::default(),
            small_entry_bytes: tuning.small_read_bytes.saturating_mul(READS_PER_SMALL_ENTRY),
            large_entry: Mutex::default(),
            leadership: Mutex::default(),
            leadership_changed: Notify::new(),
            leader_changes: AtomicU64::default(),
            applied: AtomicU64::default(),
            highest_applied: AtomicU64::default(),
            replacements: AtomicU64::default(),
            #[cfg(feature = "mutants")]
            has_applied: Default::default(),
        }
    }

    pub fn leadership(&self) -> Leadership {
        *self.leadership.lock()
    }

    /// Waits until `select` returns a value for the current leadership.
    pub async fn leadership_when<T>(&self, select: impl Fn(Leadership) -> Option<T>) -> T {
        loop {
            let changed = pin!(self.leadership_changed.notified());
            match select(self.leadership()) {
                Some(selected) => return selected,
                None => changed.await,
            }
        }
    }

    /// Waits until a leader is known whose term is later than `term`. Returns the leader and its term.
    pub async fn leader_after(&self, term: u64) -> (NodeId, u64) {
        self.leadership_when(|now| (now.term > term).then_some((now.leader?, now.term))).await
    }

    fn execute(
        &self,
        view: &dyn View,
        at: Position,
        entry: &[u8],
    ) -> std::result::Result<Applied, ViewError> {
        mutate!(Mutants::of_process(), mvcc::apply(view, at, entry, self.origin),
            EtcdRevisionFromLiveKeys if !self.has_applied.swap(true, Relaxed) =>
                mvcc::apply_with_guessed_revision(view, at, entry, self.origin))
    }

    /// Tells the proposer and the background tasks of an entry. Their next reads run in the event loop too, so they see its batch.
    fn announce(&self, applied: &mut Applied) {
        if let Some((id, lease)) = applied.lease {
            self.leases.lock().set(id, lease);
            self.work.lease.notify_one();
        }
        if applied.after.sweep.is_some() {
            self.work.compaction.notify_one();
        }
        if applied.changes_note {
            self.work.note.notify_one();
        }
        if let Some((sequence, reply)) = applied.reply.take()
            && let Some(proposer) = self.waiting.lock().remove(&sequence)
        {
            let _ = proposer.send(reply);
        }
    }

    fn set_applied(&self, index: Index) {
        self.applied.store(index.0, Relaxed);
        self.highest_applied.fetch_max(index.0, Relaxed);
    }
}

impl Observer for Local {
    fn observe(&self, _: NodeId, event: &Event<'_>) {
        match event {
            Event::Stepped { raft, .. } => {
                if !raft.membership().learners.is_empty() {
                    self.work.learner.notify_one();
                }
                let now = Leadership { term: raft.hard().term.0, leader: raft.leader() };
                if std::mem::replace(&mut *self.leadership.lock(), now) != now {
                    if now.leader.is_some() {
                        self.leader_changes.fetch_add(1, Relaxed);
                        self.leases.lock().restart_in(now.term);
                    }
                    self.leadership_changed.notify_waiters();
                }
            }
            Event::Applied { entry, .. } => {
                if let Some((mut applied, events)) = self.large_entry.lock().take() {
                    self.watches.lock().publish_large(events, &applied);
                    self.announce(&mut applied);
                }
                self.set_applied(entry.index);
            }
            Event::Opened { applied, .. } | Event::SnapshotInstalled { applied, .. } => {
                // The replica has waited for a large entry to end, and discarded its batch.
                self.large_entry.lock().take();
                self.work.note.notify_one();
                self.replacements.fetch_add(1, Relaxed);
                self.set_applied(applied.index);
                self.watches.lock().state_replaced();
                *self.leases.lock() = Timers::default();
            }
            _ => {}
        }
    }
}

/// A function that runs on the applied state, in the replica's event loop.
pub type Query = Arc<dyn Fn(&dyn View) -> Box<dyn Any + Send> + Send + Sync>;

/// The state machine as the node sees it.
#[derive(Clone)]
pub struct Machine(pub Arc<Local>);

impl StateMachine for Machine {
    type Reply = ();
    type Query = Option<Query>;
    /// `None` while the state is older than one that this process has shown.
    type Answer = Option<Box<dyn Any + Send>>;

    fn apply(
        &self,
        view: &dyn View,
        at: Position,
        entry: &[u8],
    ) -> std::result::Result<(Batch, ()), ViewError> {
        let mut applied = self.0.execute(view, at, entry)?;
        let batch = std::mem::take(&mut applied.batch);
        let events = LargeRevision::new(&self.0.watches, view, &applied);
        // Freeing these later would delay the event loop.
        applied.changes = Vec::new();
        *self.0.large_entry.lock() = Some((applied, events));
        Ok((batch, ()))
    }

    fn apply_if_small(
        &self,
        view: &dyn View,
        at: Position,
        entry: &[u8],
    ) -> std::result::Result<Option<(Batch, ())>, ViewError> {
        let local = &self.0;
        let attempt = budget::within(view, local.small_entry_bytes, |view| local.execute(view, at, entry));
        let Some(mut applied) = attempt.transpose()? else { return Ok(None) };
        if !local.watches.lock().publish_if_small(view, &applied) {
            return Ok(None);
        }
        local.announce(&mut applied);
        Ok(Some((applied.batch, ())))
    }

    fn read(&self, view: &dyn View, query: &Option<Query>) -> std::result::Result<Self::Answer, ViewError> {
        let is_current = self.0.applied.load(Relaxed) == self.0.highest_applied.load(Relaxed);
        Ok(query.as_ref().filter(|_| is_current).map(|query| query(view)))
    }

    fn is_write_once(key: &[u8]) -> bool {
        // That mutant repeats revisions. Its users should notice, not the checksum.
        mutate!(Mutants::of_process(), mvcc::layout::is_write_once(key), EtcdRevisionFromLiveKeys => false)
    }
}

fn not_served() -> Refusal {
    Refusal::not_served("this is the peer port of eraft-etcd; use an etcd client and a client URL")
}

impl Served for Machine {
    fn take(&self, _: request::Operation, _: Option<ShardId>) -> Action<Option<Query>> {
        Action::Refused(not_served())
    }

    fn told((): ()) -> std::result::Result<done::Result, Refusal> {
        Err(not_served())
    }

    fn answered(_: Self::Answer, _: Index) -> std::result::Result<(done::Result, u64), Refusal> {
        Err(not_served())
    }

    fn status_query() -> Option<Query> {
        None
    }

    fn add_status(_: Self::Answer, _: &mut Status) {}
}
