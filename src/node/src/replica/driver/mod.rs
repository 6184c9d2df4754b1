//! The event loop that drives a Raft core. Each replica has one such task, which owns the core exclusively.
//!
//! - Events are drained and stepped in bounded batches. All their writes go to the log store as one fsynced batch while
//!   the next events are stepped (group commit). A message is sent once the write that it depends on is durable.
//! - Timers fire after events of the same instant, so that a heartbeat that has arrived resets the election timer
//!   before the timer is checked.
//! - A failed write stops the replica with that error, and nothing further is acknowledged.
//! - Every request gets a reply: a result, a rejection if it was definitely not executed, or otherwise *unknown*.
//!
//! The state of each concern belongs to a component, such as [`Proposals`] or [`LogWriter`]. Components never step the
//! core and do not know the [`Driver`], which only connects them: `events.rs` routes inputs to the core, `effects.rs`
//! routes its outputs, `rebuild.rs` resets the components, `slowness.rs` reacts to slow disks and links, and
//! `status.rs` collects the components' status.

mod applier;
mod capacity;
mod catch_up;
mod commit_notices;
mod compaction;
mod consistency;
mod context;
mod contradiction;
mod disk_space;
mod effects;
mod election_backoff;
mod events;
mod failover;
mod fence;
mod gauge;
mod hold;
mod in_flight;
mod inbox;
mod latencies;
mod liveness;
mod log_regression;
mod log_writer;
mod members;
mod open;
mod peers;
mod proposals;
mod quorum_check;
mod reads;
mod rebuild;
mod shard_config;
mod slow_members;
mod slowness;
mod snapshot_receiver;
mod snapshot_sender;
mod spot_check;
mod stage_times;
mod state_stores;
mod status;
mod timers;
mod transfers;

use std::future::Future;
use std::sync::Arc;

use tokio::sync::{Notify, mpsc};

use super::condition::Condition;
use super::context::Travelled;
use super::entry_trace::ApplySpans;
use super::event::Event;
use super::leadership::Leadership;
use super::membership::membership_state::MembershipState;
use super::outcome::ReplicaError;
use super::setup::Setup;
use super::standby;
use crate::observe::Event as Observed;
use crate::replica::machine::AnyReply;
use applier::{Applier, Completion};
use capacity::Capacity;
use catch_up::CatchUp;
use commit_notices::CommitNotices;
use compaction::Compactor;
use consistency::ConsistencyCheck;
use context::Context;
use contradiction::Contradictions;
use disk_space::DiskSpace;
use eraft_base::mutants::mutate;
use eraft_env::timers::Moment;
use eraft_machine::view::ViewError;
use eraft_proto::admin::Status;
use eraft_proto::admin::notice::Cause;
use eraft_proto::raft::GroupIdentity;
use eraft_raft::{Effect, Raft};
use eraft_storage::{BoxFuture, StorageError, is_resource_error};
use failover::Failover;
use inbox::{Inbox, RequestIds};
use latencies::Latencies;
use log_regression::LogRegression;
use log_writer::LogWriter;
use members::Members;
use peers::Peers;
use proposals::Proposals;
use reads::Reads;
use shard_config::ShardConfig;
use slow_members::Pause;
use snapshot_receiver::SnapshotReceiver;
use snapshot_sender::SnapshotSender;
use spot_check::SpotCheck;
use state_stores::StateStores;
use timers::Timers;
use transfers::Transfers;

pub(super) use open::{Opened, Purpose, open, open_survivor};
#[cfg(not(madsim))]
pub(super) use open::{is_ahead_of, lost_entries_error};

/// The state that a driver shares with the handles of its replica.
pub(super) struct Shared {
    /// The driver's inbox, for tasks that report back. It is weak so that they do not keep the replica running.
    pub events: mpsc::WeakSender<Event>,
    pub membership_state: Arc<MembershipState>,
    pub travelled: Arc<Travelled>,
    pub condition: Arc<Condition>,
    /// Notified when entries were applied.
    pub applied: Arc<Notify>,
    pub leadership: Arc<Leadership>,
}

/// The Raft core of one replica and the components around it.
// Dropping a component wakes the tasks that wait on its channels, so the order of the fields affects simulation digests.
pub(super) struct Driver {
    context: Context,
    inbox: Inbox,
    timers: Timers,
    peers: Peers,

    raft: Raft,
    /// The effects that the core has returned and the driver has not executed yet.
    effects: Vec<Effect>,
    request_ids: RequestIds,
    leadership: Arc<Leadership>,

    log_writer: LogWriter,
    compactor: Compactor,
    applier: Applier,
    state_stores: StateStores,

    proposals: Proposals<AnyReply>,
    reads: Reads,
    members: Members,
    transfers: Transfers,
    failover: Failover,
    latencies: Latencies,
    handover_pause: Pause,
    next_hold_announcement: Moment,
    snapshot_receiver: SnapshotReceiver,
    snapshot_sender: SnapshotSender,

    consistency: ConsistencyCheck,
    spot_check: SpotCheck,
    contradictions: Contradictions,
    capacity: Capacity,
    disk_space: DiskSpace,
    commit_notices: CommitNotices,
    shard_config: ShardConfig,
    catch_up: CatchUp,
    apply_spans: ApplySpans,
}

impl Driver {
    pub(super) fn new(setup: Setup, shared: Shared, inbox: mpsc::Receiver<Event>, opened: Opened) -> Self {
        let Shared { events, membership_state, travelled, condition, applied, leadership } = shared;
        // The core got its configuration when it was opened.
        let Setup { machine, config: _, identity, options, surroundings, observer, volume } = setup;
        let mutants = opened.raft.config().mutants;
        let context = Context { id: identity.id, options, surroundings, observer, volume, mutants };
        let apply_spans = ApplySpans::new(identity.service, opened.raft.log().last());
        let peers = Peers::start(identity, membership_state.clone(), condition.clone(), &context);
        let mut timers = Timers::new(&context);
        if opened.has_partial_snapshot {
            snapshot_receiver::keep_partial(&mut timers, &context);
        }
        let mut driver = Self {
            context,
            inbox: Inbox::new(inbox, events),
            timers,
            peers,
            raft: opened.raft,
            effects: opened.effects,
            request_ids: RequestIds::default(),
            leadership,
            log_writer: LogWriter::new(opened.log_store),
            compactor: Compactor::default(),
            applier: Applier::new(machine.0, opened.state, applied),
            state_stores: StateStores::new(opened.state_number, opened.corrupt_store, opened.replaced_stores),
            proposals: Proposals::new(mutants),
            reads: Reads::default(),
            members: Members::new(membership_state, LogRegression::new(opened.lost)),
            transfers: Transfers::default(),
            failover: Failover::new(),
            latencies: Latencies::default(),
            handover_pause: Pause::default(),
            next_hold_announcement: Moment::default(),
            snapshot_receiver: SnapshotReceiver::default(),
            snapshot_sender: SnapshotSender::new(travelled),
            consistency: ConsistencyCheck::new(condition.clone(), opened.is_upgraded),
            spot_check: SpotCheck::new(condition.clone()),
            contradictions: Contradictions::new(condition.clone(), opened.contradicted),
            capacity: Capacity::new(condition.clone()),
            disk_space: DiskSpace::new(condition.clone()),
            commit_notices: CommitNotices::new(condition.clone()),
            shard_config: ShardConfig::new(condition.clone()),
            catch_up: CatchUp::new(condition),
            apply_spans,
        };
        driver.publish_contradiction();
        driver
    }

    /// Runs until `shutdown` resolves, every handle is dropped, or something fails.
    pub(super) async fn run(mut self, shutdown: impl Future<Output = ()>) -> Result<(), ReplicaError> {
        let mut shutdown = std::pin::pin!(shutdown);
        let result = self.run_loop(shutdown.as_mut()).await;
        // While the state is being rebuilt, a failed read concerns the old store and not the current one.
        if let Err(ReplicaError::View(error)) = &result
            && !is_resource_error(error)
            && !self.raft.lacks_state()
        {
            self.state_stores.mark_suspect(&self.context).await;
        }
        let unhealthy = result.as_ref().err().map(ToString::to_string);
        let (observer, id) = (self.context.observer.clone(), self.context.id);
        if let Ok(Some(by)) = result {
            self.stand_by(by, shutdown).await;
        }
        observer.observe(id, &Observed::Stopped { unhealthy: unhealthy.as_deref() });
        result.map(drop)
    }

    /// Runs the event loop. If the loop ends because this member is fenced, returns the epoch that superseded it.
    async fn run_loop(
        &mut self,
        shutdown: impl Future<Output = ()>,
    ) -> Result<Option<GroupIdentity>, ReplicaError> {
        self.applier.count_internal_keys()?;
        let mut shutdown = std::pin::pin!(shutdown);
        let mut wake_up: Option<(Moment, BoxFuture<()>)> = None;
        let link = self.context.surroundings.link.clone();
        self.observe_opened();
        // Every shard node starts unconfirmed. Its worker logs that if it lasts.
        for notice in self.notices().into_iter().filter(|notice| notice.cause() != Cause::Unconfirmed) {
            tracing::warn!(target: "eraft::node", node = %self.context.id, "{}", notice.text);
        }
        if self.members.state().fenced_by().is_none() {
            self.hasten_first_election();
        }
        self.execute_effects().await?;
        loop {
            if let Some(by) = self.members.state().fenced_by() {
                self.leadership.set(None);
                fence::persist(by, &self.context).await?;
                return self.stop().await.map(|()| Some(by));
            }
            // A mutant must be detected by the oracles.
            if cfg!(debug_assertions) && !self.context.mutants.is_any() {
                self.applier.assert_matches(&self.raft);
            }
            self.log_writer.submit(&self.context);
            self.shard_config.watch(&self.applier, &self.raft)?;
            self.applier.flush_if_full(&mut self.timers, &self.context);
            self.snapshot_sender.report_load(
                self.request_ids.issued(),
                self.raft.log(),
                &self.context.options,
            );
            let due = self.timers.next_deadline().expect("the election or heartbeat timer is always armed");
            // The sleep is replaced only by an earlier one. Waking too early costs one iteration, whereas a new sleep
            // for each event would fill the simulator's timer heap.
            if wake_up.as_ref().is_none_or(|(at, _)| *at > due) {
                let clock = self.context.surroundings.clock.clone();
                wake_up = Some((due, Box::pin(async move { clock.sleep_until(due).await })));
            }
            let (_, sleep) = wake_up.as_mut().expect("just set");
            self.applier.begin_iteration();
            self.reads.begin_iteration();
            let has_backlog =
                self.applier.ran_out_of_time() || self.reads.has_ready(self.applier.applied().index);
            let event = tokio::select! {
                biased;
                () = &mut shutdown => return self.stop().await.map(|()| None),
                (write, result) = self.log_writer.completed() => {
                    self.check_write(result)?;
                    self.log_written(write);
                    self.continue_compaction();
                    None
                }
                completion = self.applier.completed() => {
                    self.finish_background_work(completion)?;
                    None
                }
                event = self.inbox.recv() => match event {
                    Some(event) => Some(event),
                    None => return Ok(None),
                },
                () = sleep => {
                    wake_up = None;
                    None
                }
                () = std::future::ready(()), if has_backlog => None,
            };
            link.gate(self.context.id).await;
            if self.members.state().fenced_by().is_some() {
                if let Some(event) = event {
                    event.reject("this node is fenced", || self.status());
                }
                continue;
            }
            // Other runnable tasks enqueue their requests first, so that all share the messages, the write and the fsync.
            #[cfg(not(madsim))]
            if event.is_some() || has_backlog {
                tokio::task::yield_now().await;
            }
            if let Some(event) = event {
                self.handle_batch(event).await?;
            }
            self.fire_timers().await?;
            self.watch_latencies();
            self.announce_hold(false);
            self.release_requests();
            self.propose_queued();
            self.watch_disk_space();
            self.execute_effects().await?;
            self.compare_with_leader().await?;
            if self.needs_rebuild() {
                self.rebuild().await?;
            }
        }
    }

    fn finish_background_work(&mut self, completion: Completion) -> Result<(), ReplicaError> {
        match completion {
            Completion::Flush(flush, result) => {
                self.check_write(result).map_err(state_error)?;
                self.applier.mark_flushed(flush, &self.context);
                self.start_compaction();
            }
            Completion::Entry(large) => {
                let (position, reply) =
                    self.applier.finish_large_entry(large?, self.raft.log(), &self.context);
                self.proposals.complete(position, Some(reply), self.raft.leader(), || self.context.now());
            }
        }
        Ok(())
    }

    /// Passes on the result of a log write or a state flush. Every error is fatal.
    fn check_write(&self, result: Result<(), StorageError>) -> Result<(), StorageError> {
        mutate!(self.context.mutants, result,
            DiskFullIsSuccess => if matches!(result, Err(StorageError::Full { .. })) { Ok(()) } else { result },
            AsyncPersistErrorIgnored => Ok(()))
    }

    fn observe_opened(&self) {
        let (applied, replica_hash) = (self.applier.applied(), self.applier.replica_hash());
        self.context.observe(&Observed::Opened { raft: &self.raft, applied, replica_hash });
    }

    /// Completes the log write in flight and flushes the state, so that the next start has nothing to reapply. Events
    /// that arrive in the meantime are not processed.
    async fn stop(&mut self) -> Result<(), ReplicaError> {
        self.log_writer.finish().await?;
        Ok(self.applier.flush_all().await?)
    }

    /// Closes the stores and the peer streams, and from then on only reports the fence. Requests in flight end with an
    /// unknown outcome.
    async fn stand_by(self, by: GroupIdentity, shutdown: impl Future<Output = ()>) {
        let notice = standby::notice(self.members.state().stored_identities().of_group(), by);
        tracing::error!(target: "eraft::node", node = %self.context.id, "{notice}");
        let role = standby::FENCED.to_owned();
        let (notices, fenced_by) = (Vec::new(), Some(by));
        let last =
            Status { role, leader: 0, notice, notices, fenced_by, unconfirmed: false, ..self.status() };
        // The block drops the rest of the driver.
        let inbox = { self }.inbox.into_receiver();
        standby::stand_by(inbox, last, shutdown).await;
    }
}

/// Converts a flush error. Corruption is handled like a failed read, so that the store is verified at the next start.
fn state_error(error: StorageError) -> ReplicaError {
    match error {
        StorageError::Corrupt { .. } => ViewError(error.to_string()).into(),
        other => other.into(),
    }
}

#[cfg(all(test, not(madsim)))]
mod gather_tests;
#[cfg(all(test, not(madsim)))]
mod open_tests;
#[cfg(all(test, not(madsim)))]
mod reads_tests;
#[cfg(all(test, not(madsim)))]
mod repair_tests;
#[cfg(all(test, not(madsim)))]
mod shortage_tests;
#[cfg(all(test, not(madsim)))]
mod space_tests;
#[cfg(all(test, not(madsim)))]
mod testing;
#[cfg(all(test, not(madsim)))]
mod tests;
#[cfg(all(test, not(madsim)))]
mod transfer_tests;
