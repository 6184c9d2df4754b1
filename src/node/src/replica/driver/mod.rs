//! The event loop that drives a Raft core. Each replica has one such task, which owns the core exclusively.
//!
//! - Events are drained and stepped in bounded batches. All their writes go to the log store as one fsynced batch while
//!   the next events are stepped (group commit). A message is sent once the write that it depends on is durable.
//! - Timers fire after events of the same instant, so that a heartbeat that has arrived resets the election timer
//!   before the timer is checked.
//! - A failed write stops the replica with that error, and nothing further is acknowledged.
//! - Every request gets a reply: a result, a rejection if it was definitely not executed, or otherwise *unknown*.

mod apply;
mod capacity;
mod catch_up;
mod compaction;
mod compare;
mod damaged;
mod effects;
mod events;
mod fence;
mod handover;
mod inbox;
mod install;
mod log_regression;
mod members;
mod open;
mod rebuild;
mod timed;
mod tuning;

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};

use super::Setup;
use super::condition::Condition;
use super::identity::Identity;
use super::leadership::Leadership;
use super::log_store::LogStore;
use super::membership_state::MembershipState;
use super::options::{Options, ms};
use super::pointer::{StatePointer, Trust};
use super::snapshots::{Load, Snapshot, Staged, Travelled};
use super::state::{State, Summary};
use super::transport::Transport;
use eraft_base::mutants::MutantId;
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::Surroundings;
use eraft_env::observe::{Event as Observed, Observer};
use eraft_env::random::Site;
use eraft_env::timers::{Moment, Wheel};
use eraft_machine::StateMachine;
use eraft_machine::view::ViewError;
use eraft_proto::raft::GroupIdentity;
use eraft_raft::{Effect, Entry, Message, Persist, Raft, RequestId, Timer, WriteId};
use eraft_storage::{BoxFuture, StorageError, Volume};

use handover::Handover;
pub(crate) use inbox::Recipient;
pub(super) use inbox::{Answer, Event, SnapshotOrder};
use inbox::{Changed, Offer, Read, Transferred};
pub use inbox::{Decision, Denial, ReplicaError, TransferError};
use install::Outgoing;
pub(super) use open::open;
pub(super) use open::open_survivor;
use timed::Timed;

/// The alarms that wake the driver, besides its inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Alarm {
    Raft(Timer),
    Flush,
    /// The held snapshot was not asked for again in time, so it is released.
    ReleaseSnapshot,
    /// The rest of a partly received snapshot was not offered in time, so the part is deleted.
    DropLeftover,
    /// Retry the reads that were blocked by client backpressure.
    Reads,
}

type Completion = Pin<Box<dyn Future<Output = Result<(), StorageError>> + Send>>;

/// The opened stores and the core, as a driver starts with them; made by `open`.
pub(super) struct Opened {
    pub raft: Raft,
    pub armed: Vec<Effect>,
    pub log_store: LogStore,
    pub state: State,
    pub state_number: u64,
    /// A part of a snapshot is stored beside the state.
    pub has_leftover: bool,
    /// The store of a damaged state that is kept until a snapshot has come.
    pub damaged: Option<String>,
}

/// What a driver shares with the handles on its replica.
pub(super) struct Shared<M: StateMachine> {
    /// The driver's inbox, for tasks that report back. It is weak so that they do not keep the replica running.
    pub events: mpsc::WeakSender<Event<M>>,
    pub membership_state: Arc<MembershipState>,
    pub travelled: Arc<Travelled>,
    pub condition: Arc<Condition>,
    /// Notified when entries were applied.
    pub applied: Arc<Notify>,
    pub leadership: Arc<Leadership>,
}

pub(super) struct Driver<M: StateMachine> {
    machine: M,
    identity: Identity,
    options: Options,
    surroundings: Surroundings,
    observer: Arc<dyn Observer>,
    volume: Arc<dyn Volume>,
    membership_state: Arc<MembershipState>,
    /// The time at which this leader last heard each member from its recorded data directory, since it leads.
    heard: BTreeMap<NodeId, Moment>,
    /// The same for data directories that the group has given up.
    outdated: BTreeMap<NodeId, Moment>,
    log_regression: log_regression::LogRegression,
    leads_since: Moment,
    /// What this node tells its peers of itself, and what they have told.
    condition: Arc<Condition>,
    conditions: BTreeMap<NodeId, (StoreId, eraft_proto::raft::Condition)>,
    comparison: compare::Comparison,
    catch_up: catch_up::CatchUp,
    /// The time at which this leader last had an empty data directory recorded for each member.
    let_in: BTreeMap<NodeId, Moment>,
    inbox: mpsc::Receiver<Event<M>>,
    /// The driver's inbox, for tasks that report back.
    events: mpsc::WeakSender<Event<M>>,
    transport: Transport,

    raft: Raft,
    effects: Vec<Effect>,
    log_store: LogStore,
    state: State,
    state_number: u64,
    /// The store of a damaged state that is kept until a snapshot has come.
    damaged: Option<String>,
    wheel: Wheel<Alarm>,
    election_draws: Site,

    /// Writes queued behind the one in flight.
    persists: Vec<Persist>,
    /// The write in flight, and the last ID that it makes durable.
    writing: Option<(WriteId, Completion)>,
    /// The start of that write, if an observer measures it.
    writing_since: Option<Moment>,
    /// The last write that is durable. Sends that name a later one wait.
    written: WriteId,
    compaction: Option<compaction::Compaction>,
    /// Sends that wait for a write, by id.
    waiting_sends: VecDeque<(WriteId, NodeId, Message)>,
    flushing: Option<(Summary, Completion)>,
    /// The start of that flush, if an observer measures it.
    flushing_since: Option<Moment>,
    /// Committed entries that are not applied yet, because the overlay is full or the loop iteration ran out of time.
    unapplied: VecDeque<Entry>,
    /// The time from which this turn of the loop applies nothing more; `None` if it has applied nothing yet.
    apply_until: Option<Moment>,
    /// The last turn had no time for the rest of those entries.
    has_more_to_apply: bool,
    /// Notified when entries were applied.
    applied: Arc<Notify>,
    leadership: Arc<Leadership>,

    next_request: u64,
    /// Proposals that the core does not have yet, in their order.
    admitted: Vec<(RequestId, Bytes)>,
    /// The waiters for the `admitted` proposals and for those handed to the core in this step, until the core names their
    /// index. Each has the time at which its proposal was taken.
    proposing: BTreeMap<RequestId, (Moment, Answer<M::Reply>)>,
    /// Proposals in the log, by index.
    proposed: BTreeMap<Index, (Term, Moment, Answer<M::Reply>)>,
    /// Reads handed to the core, in the order of their ids, until it says that they are ready.
    reading: VecDeque<(RequestId, Read<M>)>,
    /// Ready reads that wait until the state has reached their index. None has a lower one than those before it, but for those
    /// that were put off.
    reads: VecDeque<(Index, Read<M>)>,
    /// Ready reads whose clients have yet to take earlier answers.
    put_off: Vec<Read<M>>,
    /// The time from which this turn of the loop serves no more reads; `None` if it has served none yet.
    reads_until: Option<Moment>,
    /// Transfers of leadership that the core was asked for.
    transferring: BTreeMap<RequestId, Transferred>,
    timed: Timed,
    /// Changes of members that the core was asked for, with the id of the node to be added.
    changing: BTreeMap<RequestId, (Option<NodeId>, Changed)>,
    /// Transfers that are over and wait until the next leader is known.
    transferred: Vec<Transferred>,
    handover: Handover,

    /// A snapshot that the core is being asked about, and its sender's term.
    offer: Option<(Term, Offer)>,
    /// For the snapshot that is being received: the term of its sender, and a channel whose end tells the receiver that
    /// a later leader has offered another.
    receiving: Option<(Term, Option<oneshot::Sender<()>>)>,
    staged: Option<Staged>,
    /// For each follower that is being sent a snapshot: the index from which it will need the log, and a signal that it
    /// has reopened its stream.
    sending: BTreeMap<NodeId, Outgoing>,
    /// The snapshot that is being sent, or was when its stream failed. The next follower is offered the same one.
    held: Option<Arc<Snapshot>>,
    travelled: Arc<Travelled>,
    /// What this node tells the snapshots that it sends.
    load: Arc<Load>,
    failure: Option<ReplicaError>,
}

impl<M: StateMachine> Driver<M> {
    pub(super) fn new(
        setup: Setup<M>,
        shared: Shared<M>,
        inbox: mpsc::Receiver<Event<M>>,
        opened: Opened,
    ) -> Self {
        let Shared { events, membership_state, travelled, condition, applied, leadership } = shared;
        // The core got its configuration when it was opened.
        let Setup { machine, config: _, identity, options, surroundings, observer, volume } = setup;
        let transport = Transport::start(&identity, &membership_state, &condition, &options, &surroundings);
        let election_draws = surroundings.draws.site("election", identity.id.0);
        let mut wheel = Wheel::default();
        if opened.has_leftover {
            wheel.arm(Alarm::DropLeftover, surroundings.clock.now().after(ms(options.snapshot_hold_ms)));
        }
        Self {
            machine,
            identity,
            options,
            surroundings,
            observer,
            volume,
            membership_state,
            heard: BTreeMap::new(),
            outdated: BTreeMap::new(),
            log_regression: log_regression::LogRegression::default(),
            leads_since: Moment::default(),
            condition,
            conditions: BTreeMap::new(),
            comparison: compare::Comparison::default(),
            catch_up: catch_up::CatchUp::default(),
            let_in: BTreeMap::new(),
            inbox,
            events,
            transport,
            raft: opened.raft,
            effects: opened.armed,
            log_store: opened.log_store,
            state: opened.state,
            state_number: opened.state_number,
            damaged: opened.damaged,
            wheel,
            election_draws,
            persists: Vec::new(),
            writing: None,
            writing_since: None,
            written: WriteId(0),
            compaction: None,
            waiting_sends: VecDeque::new(),
            flushing: None,
            flushing_since: None,
            unapplied: VecDeque::new(),
            apply_until: None,
            has_more_to_apply: false,
            applied,
            leadership,
            next_request: 0,
            admitted: Vec::new(),
            proposing: BTreeMap::new(),
            proposed: BTreeMap::new(),
            reading: VecDeque::new(),
            reads: VecDeque::new(),
            put_off: Vec::new(),
            reads_until: None,
            transferring: BTreeMap::new(),
            timed: Timed::default(),
            changing: BTreeMap::new(),
            transferred: Vec::new(),
            handover: Handover::default(),
            offer: None,
            receiving: None,
            staged: None,
            sending: BTreeMap::new(),
            held: None,
            travelled,
            load: Arc::default(),
            failure: None,
        }
    }

    /// Runs until `shutdown` resolves, every handle is dropped, or something fails.
    pub(super) async fn run(mut self, shutdown: impl Future<Output = ()>) -> Result<(), ReplicaError> {
        let mut shutdown = std::pin::pin!(shutdown);
        let result = self.run_until(shutdown.as_mut()).await;
        // Mark the unreadable store as suspect, unless the state is being rebuilt: then the failed read was of the old store.
        if let Err(ReplicaError::View(_)) = &result
            && !self.raft.lacks_state()
        {
            let suspect = StatePointer { number: self.state_number, trust: Trust::Suspect };
            if let Err(error) = suspect.write(&*self.volume).await {
                tracing::warn!(%error, "the state store is not marked as suspect");
            }
        }
        let unhealthy = result.as_ref().err().map(ToString::to_string);
        let (observer, id) = (self.observer.clone(), self.identity.id);
        if let Ok(Some(by)) = result {
            self.stand_by(by, shutdown).await;
        }
        observer.observe(id, &Observed::Stopped { unhealthy: unhealthy.as_deref() });
        result.map(drop)
    }

    /// The loop. Returns the later epoch if it ends because this member is fenced.
    async fn run_until(
        &mut self,
        shutdown: impl Future<Output = ()>,
    ) -> Result<Option<GroupIdentity>, ReplicaError> {
        self.state.set_apart(M::own_prefixes())?;
        let mut shutdown = std::pin::pin!(shutdown);
        let mut alarm: Option<(Moment, BoxFuture<()>)> = None;
        let link = self.surroundings.link.clone();
        self.observer.observe(
            self.identity.id,
            &Observed::Opened {
                raft: &self.raft,
                applied: self.state.now().base.position,
                replica_hash: self.state.now().content.hash,
            },
        );
        let notice = self.membership_state.notice(self.surroundings.clock.now());
        if !notice.is_empty() {
            tracing::warn!(target: "eraft::node", node = %self.identity.id, "{notice}");
        }
        self.execute().await?;
        loop {
            if let Some(by) = self.membership_state.fencing.fenced_by() {
                self.persist_fence(by).await?;
                return self.stop().await.map(|()| Some(by));
            }
            self.submit_writes();
            self.submit_flush();
            self.tell_load();
            let due = self.wheel.next().expect("the election timer or the heartbeat is always armed");
            // A sleep that ends early costs one turn of the loop. A new sleep for each event would fill the simulator's
            // heap.
            if alarm.as_ref().is_none_or(|(at, _)| *at > due) {
                let clock = self.surroundings.clock.clone();
                alarm = Some((due, Box::pin(async move { clock.sleep_until(due).await })));
            }
            let (_, sleep) = alarm.as_mut().expect("just set");
            (self.apply_until, self.reads_until) = (None, None);
            let goes_on = self.has_more_to_apply || self.has_ready_reads();
            let event = tokio::select! {
                biased;
                () = &mut shutdown => return self.stop().await.map(|()| None),
                result = completion(&mut self.writing) => {
                    let id = self.writing.take().expect("it completed").0;
                    self.or_planted(result)?;
                    self.persisted(id);
                    self.go_on_compacting();
                    None
                }
                result = completion(&mut self.flushing) => {
                    let summary = self.flushing.take().expect("it completed").0;
                    self.or_planted(result).map_err(state_error)?;
                    self.flushed(summary)?;
                    None
                }
                event = self.inbox.recv() => match event {
                    Some(event) => Some(event),
                    None => return Ok(None),
                },
                () = sleep => {
                    alarm = None;
                    None
                }
                // The last turn had no time for all that it could have done.
                () = std::future::ready(()), if goes_on => None,
            };
            link.gate(self.identity.id).await;
            if self.membership_state.fencing.fenced_by().is_some() {
                if let Some(event) = event {
                    event.reject("this node is fenced", || self.status());
                }
                continue;
            }
            // Lets other tasks that are ready add their requests first: all share messages, a write and a sync.
            #[cfg(not(madsim))]
            if event.is_some() || goes_on {
                tokio::task::yield_now().await;
            }
            if let Some(event) = event {
                self.take(event).await?;
            }
            self.fire_timers().await?;
            self.propose();
            self.execute().await?;
            self.rebuild_if_needed().await?;
        }
    }

    /// Returns `result`, unless a planted bug changes it.
    fn or_planted(&self, result: Result<(), StorageError>) -> Result<(), StorageError> {
        let mutants = self.raft.config().mutants;
        match result {
            Err(StorageError::Full { .. }) if mutants.is(MutantId::DiskFullIsSuccess) => Ok(()),
            Err(_) if mutants.is(MutantId::AsyncPersistErrorIgnored) => Ok(()),
            result => result,
        }
    }

    /// Completes the write in flight and flushes the state, so that the next start has nothing to reapply. Events that
    /// arrive in the meantime are not processed.
    async fn stop(&mut self) -> Result<(), ReplicaError> {
        if self.writing.is_some() {
            completion(&mut self.writing).await?;
        }
        if let Some((summary, flush)) = self.flushing.take() {
            flush.await?;
            self.state.flushed(summary);
        }
        if self.state.needs_flush() {
            let (summary, flush) = self.state.flush();
            flush.await?;
            self.state.flushed(summary);
        }
        Ok(())
    }
}

/// Treats a state store that reports damage like one that cannot be read.
fn state_error(error: StorageError) -> ReplicaError {
    match error {
        StorageError::Corrupt { .. } => ViewError(error.to_string()).into(),
        other => other.into(),
    }
}

/// Waits for the work in progress and returns its result. Never resolves if there is none.
async fn completion<T>(work: &mut Option<(T, Completion)>) -> Result<(), StorageError> {
    match work {
        Some((_, future)) => future.await,
        None => std::future::pending().await,
    }
}

#[cfg(all(test, not(madsim)))]
mod gather_tests;
#[cfg(all(test, not(madsim)))]
mod open_tests;
#[cfg(all(test, not(madsim)))]
mod reads_tests;
#[cfg(all(test, not(madsim)))]
mod testing;
#[cfg(all(test, not(madsim)))]
mod tests;
#[cfg(all(test, not(madsim)))]
mod transfer_tests;
