//! The async runtime around the Raft core: the event loop, timers, peer streams and stores.
//!
//! A [`Replica`] is one member of a Raft group with its state machine. The same code runs on tokio with LevelDB and in
//! the simulator; [`Volume`] and [`Surroundings`] hide the differences.

mod claims;
mod condition;
mod copies;
mod driver;
pub(crate) mod entry_trace;
mod error_codes;
mod fencing;
mod identity;
#[cfg(not(madsim))]
#[doc(hidden)]
pub mod inspect;
mod joining;
mod leadership;
mod log_store;
pub mod members;
mod membership_state;
mod node_list;
mod options;
mod pointer;
mod read_cache;
pub(crate) mod recover;
mod round_trips;
mod service;
mod snapshots;
mod state;
mod strangers;
mod sum;
mod transport;
mod whereabouts;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, mpsc, oneshot};

// Re-exports under older paths, for users of the crate.
pub use condition::Full;
pub(crate) use condition::TxnMonitor;
pub(crate) use driver::Recipient;
pub use driver::{Decision, Denial, ReplicaError, TransferError};
pub use eraft_env::{Surroundings, frames, link, names, timers};
pub use eraft_proto::FORMAT_VERSION;
pub use eraft_raft::wire;
pub(crate) use fencing::file as group_file;
pub(crate) use identity::LOG_VERSION;
pub use identity::{Identity, RECOVERED, Service, cluster_name};
pub use leadership::Leadership;
#[doc(hidden)] // shared with the operations crate
pub use node_list::NodeList;
pub use options::{Options, Tuning};
pub use service::RaftService;
pub use state::APPLIED_KEY;
#[doc(hidden)]
pub use state::StateCopy;

use condition::Condition;
use driver::{Answer, Driver, Event, Opened, Shared};
use eraft_base::mutants::Mutants;
use eraft_base::types::{NodeId, StoreId};
use eraft_env::buggify::Point;
use eraft_env::observe::Observer;
use eraft_env::trace::Stages;
use eraft_machine::StateMachine;
use eraft_machine::view::{View, ViewError};
use eraft_proto::admin::Status;
use eraft_proto::fencing::Relation;
use eraft_proto::raft::{GroupIdentity, Identities};
use eraft_raft::founding::Founding;
use eraft_raft::{Config, Membership};
use eraft_storage::{StorageError, Volume};
use joining::JoiningNode;
use members::{Change, ChangeError};
use membership_state::MembershipState;
use round_trips::RoundTrips;
use timers::Moment;

/// The name of the store that holds the log.
pub(crate) const LOG_STORE: &str = "log";

/// Everything that a replica is opened with.
pub struct Setup<M: StateMachine> {
    /// The state machine that the entries are applied to.
    pub machine: M,
    /// The core's configuration; `config.id` and `identity.id` are the same node.
    pub config: Config,
    /// The node's id and group. A new group starts with all of `identity.nodes` as voters.
    pub identity: Identity,
    /// Timeouts and limits.
    pub options: Options,
    /// The clock, network and randomness that the replica uses.
    pub surroundings: Surroundings,
    /// Gets an event for each step of the replica.
    pub observer: Arc<dyn Observer>,
    /// The data directory.
    pub volume: Arc<dyn Volume>,
}

/// A replica that is open and ready to run.
pub struct Replica<M: StateMachine> {
    shared: Shared<M>,
    start: Start<M>,
    handle: Handle<M>,
}

/// The state in which a replica starts to run.
enum Start<M: StateMachine> {
    /// The replica is a member of its group.
    Member { setup: Setup<M>, opened: Opened, inbox: mpsc::Receiver<Event<M>> },
    /// The data directory is empty, so the replica first looks for its group.
    Joining(JoiningNode<M>),
}

impl<M: StateMachine> Replica<M> {
    /// Opens the stores in `setup.volume`, repairs what a crash may have left, and prepares to run.
    ///
    /// An empty volume is assumed to belong to a new group of all `setup.identity.nodes`. This is unsafe if it replaces
    /// a member's lost volume: the replica may vote twice in a term, and a majority may form that lacks acknowledged
    /// entries. [`Replica::open_or_found`] detects this case.
    pub async fn open(setup: Setup<M>) -> Result<Self, ReplicaError> {
        let members = Membership::of(setup.identity.nodes.keys().copied());
        let opened = driver::open(&*setup.volume, setup.config.clone(), &members).await?;
        Self::member(setup, StoreId(0), opened, false).await
    }

    /// Like [`Replica::open`], for a volume with the ID `store`. If the volume is empty, the running replica first asks
    /// all nodes of `setup.identity` which group they belong to. They bootstrap a new group only if none of them
    /// belongs to one.
    pub async fn open_or_found(setup: Setup<M>, store: StoreId) -> Result<Self, ReplicaError> {
        Self::open_newcomer(setup, store, false).await
    }

    /// Like [`Replica::open_or_found`], for a node that an operator is adding to a group. The node never bootstraps a
    /// group. `setup.identity.nodes` is used only for discovery, after which the group's records take precedence.
    pub(crate) async fn open_or_join(setup: Setup<M>, store: StoreId) -> Result<Self, ReplicaError> {
        Self::open_newcomer(setup, store, true).await
    }

    async fn open_newcomer(mut setup: Setup<M>, store: StoreId, joins: bool) -> Result<Self, ReplicaError> {
        let members = Membership::of(setup.identity.nodes.keys().copied());
        let mut opened = driver::open(&*setup.volume, setup.config.clone(), &members).await?;
        if !opened.is_blank() {
            if joins {
                let own = setup.identity.id;
                setup.identity.nodes.retain(|node, _| *node == own);
            }
            return Self::member(setup, store, opened, joins).await;
        }
        opened.raft.set_store(store);
        let (id, nodes) = (setup.identity.id, &setup.identity.nodes);
        let list = nodes.iter().map(|(node, address)| (*node, names::written(*address))).collect();
        let founding = Founding::new(id, store, list, setup.config.mutants);
        let membership_state = MembershipState::uninitialized(setup.identity.clone(), store, founding, joins);
        Ok(Self::new(setup, membership_state, |setup, membership_state, inbox| {
            Start::Joining(JoiningNode { setup, opened, membership_state, inbox, silence: BTreeMap::new() })
        }))
    }

    async fn member(
        mut setup: Setup<M>,
        store: StoreId,
        mut opened: Opened,
        joins: bool,
    ) -> Result<Self, ReplicaError> {
        opened.raft.set_store(store);
        let membership_state = MembershipState::member(setup.identity.clone(), store, &opened.raft, joins);
        membership_state.fencing.restore(group_file::read(&*setup.volume).await?);
        add_unlisted_members(&mut setup.identity, &opened);
        Ok(Self::new(setup, membership_state, |setup, _, inbox| Start::Member { setup, opened, inbox }))
    }

    fn new(
        setup: Setup<M>,
        membership_state: MembershipState,
        start: impl FnOnce(Setup<M>, Arc<MembershipState>, mpsc::Receiver<Event<M>>) -> Start<M>,
    ) -> Self {
        let run = setup.surroundings.draws.own_site("run", setup.identity.id.0).next().between(1, u64::MAX);
        let membership_state = Arc::new(membership_state.named(run));
        let (events, inbox) = mpsc::channel(setup.options.inbox_capacity);
        let context = Arc::new(service::Context {
            identity: setup.identity.clone(),
            membership_state: membership_state.clone(),
            options: setup.options.clone(),
            surroundings: setup.surroundings.clone(),
            volume: setup.volume.clone(),
            mutants: setup.config.mutants,
            travelled: Arc::default(),
            condition: Arc::new(Condition::new(RoundTrips::new(setup.identity.id, &setup.observer))),
        });
        let shared = Shared {
            events: events.downgrade(),
            membership_state: membership_state.clone(),
            travelled: context.travelled.clone(),
            condition: context.condition.clone(),
            applied: Arc::default(),
            leadership: Arc::default(),
        };
        let handle = Handle {
            events,
            context,
            applied: shared.applied.clone(),
            leadership: shared.leadership.clone(),
        };
        Self { shared, start: start(setup, membership_state, inbox), handle }
    }

    /// Returns a handle for other tasks. The replica stops when the last handle is dropped.
    pub fn handle(&self) -> Handle<M> {
        self.handle.clone()
    }

    /// Returns the time for which the node must listen before it runs, so that a group whose data it has lost can claim it. A node
    /// that lists other members asks those instead.
    pub(crate) fn grace_period(&self) -> Option<Duration> {
        let context = &self.handle.context;
        let bootstraps_alone = matches!(self.start, Start::Joining(_)) && context.identity.nodes.len() == 1;
        (bootstraps_alone && !context.volume.is_original()).then(|| claims::grace_period(&context.options))
    }

    /// Runs until `shutdown` resolves or something fails.
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<(), ReplicaError> {
        let Self { shared, start, handle } = self;
        drop(handle);
        let mut shutdown = std::pin::pin!(shutdown);
        let (setup, opened, inbox) = match start {
            Start::Member { setup, opened, inbox } => {
                // The group may have been recovered while this node was down. The answers come before an election does.
                let peers = setup.identity.nodes.iter().map(|(node, address)| (*node, *address));
                let membership_state = &shared.membership_state;
                for peer in peers.filter(|(node, _)| {
                    *node != membership_state.id() && membership_state.store_of(*node) != StoreId(0)
                }) {
                    fencing::probe::start(membership_state, &setup.surroundings, &setup.options, peer);
                }
                (setup, opened, inbox)
            }
            Start::Joining(mut node) => {
                if !node.enter(shutdown.as_mut()).await? {
                    return Ok(());
                }
                add_unlisted_members(&mut node.setup.identity, &node.opened);
                (node.setup, node.opened, node.inbox)
            }
        };
        Driver::new(setup, shared, inbox, opened).run(shutdown).await
    }
}

/// Adds the members that this node's configuration does not list, with their recorded addresses.
fn add_unlisted_members(identity: &mut Identity, opened: &Opened) {
    for (node, record) in &opened.raft.membership().records {
        if let Some(address) = names::one_dialable(&record.address) {
            identity.nodes.entry(*node).or_insert(address);
        }
    }
}

/// Sends requests to a running replica from other tasks.
pub struct Handle<M: StateMachine> {
    events: mpsc::Sender<Event<M>>,
    context: Arc<service::Context>,
    applied: Arc<Notify>,
    leadership: Arc<Leadership>,
}

impl<M: StateMachine> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Self {
            events: self.events.clone(),
            context: self.context.clone(),
            applied: self.applied.clone(),
            leadership: self.leadership.clone(),
        }
    }
}

impl<M: StateMachine> Handle<M> {
    /// Proposes `command`. It is rejected unless the driver accepts it before `deadline`, measured on this node's
    /// clock.
    pub async fn propose(&self, command: Bytes, deadline: Moment) -> Decision<M::Reply> {
        self.propose_timed(command, deadline).await.0
    }

    /// Like [`Handle::propose`]. Also returns the time at which the proposal reached each stage.
    pub(crate) async fn propose_timed(
        &self,
        command: Bytes,
        deadline: Moment,
    ) -> (Decision<M::Reply>, Stages) {
        let (told, decided) = oneshot::channel();
        self.propose_then(command, deadline, |decision, stages| drop(told.send((decision, stages))));
        decided.await.unwrap_or((Decision::Unknown(None), Stages::default()))
    }

    /// Like [`Handle::propose_timed`], but with a callback. The replica's loop calls `then` with the outcome, so it
    /// must return quickly. It is dropped if the replica stops.
    pub(crate) fn propose_then(
        &self,
        command: Bytes,
        deadline: Moment,
        then: impl FnOnce(Decision<M::Reply>, Stages) + Send + 'static,
    ) {
        self.submit(Answer::then(then), |reply| Event::Propose { command, deadline, reply });
    }

    /// Reads from the state. The read is linearizable unless `stale` is set, in which case it sees the locally applied
    /// state.
    pub async fn query(&self, query: M::Query, stale: bool, deadline: Moment) -> Decision<M::Answer> {
        let (told, decided) = oneshot::channel();
        let tell = |decision: Decision<M::Answer>, _: Stages| drop(told.send(decision));
        self.query_for(query, stale, deadline, tell);
        decided.await.unwrap_or(Decision::Refused(Denial::Unhealthy))
    }

    /// As [`Handle::query`], without waiting: the replica's loop gives the outcome to `recipient`.
    pub(crate) fn query_for(
        &self,
        query: M::Query,
        stale: bool,
        deadline: Moment,
        recipient: impl Recipient<M::Answer> + 'static,
    ) {
        self.submit(Answer::to(recipient), |reply| Event::Query { query, stale, deadline, reply });
    }

    /// Enqueues the proposal or query that `request` builds from `reply`. If the inbox is full or the replica has
    /// stopped, `reply` is rejected immediately.
    fn submit<T>(&self, reply: Answer<T>, request: impl FnOnce(Answer<T>) -> Event<M>) {
        if self.context.surroundings.buggify.forces(Point::FullInbox) {
            return reply.send(Decision::Refused(Denial::Overloaded));
        }
        match self.events.try_reserve() {
            Ok(room) => room.send(request(reply)),
            Err(error) => reply.send(Decision::Refused(denial(&error))),
        }
    }

    /// Transfers leadership to `to` and returns the new leader. That is almost always `to`, but an election decides.
    /// The transfer continues even if this future is dropped.
    pub async fn transfer(&self, to: NodeId) -> Result<NodeId, TransferError> {
        let (reply, transferred) = oneshot::channel();
        match self.events.try_send(Event::Transfer { to, reply }) {
            Ok(()) => transferred.await.unwrap_or(Err(TransferError::Stopped)),
            Err(mpsc::error::TrySendError::Full(_)) => Err(TransferError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(TransferError::NotLeader(None)),
        }
    }

    /// Starts a membership change. `Ok` means that the change has started or that nothing needs to change, and holds
    /// the ID of the node being added, if any. The change is complete when the status shows no member as joining or
    /// leaving. It may be abandoned if this node loses leadership before then.
    pub async fn change_members(&self, change: Change) -> Result<Option<NodeId>, ChangeError> {
        let (reply, changed) = oneshot::channel();
        match self.events.try_send(Event::Change { change, reply }) {
            Ok(()) => changed.await.unwrap_or(Err(ChangeError::Stopped)),
            Err(mpsc::error::TrySendError::Full(_)) => Err(ChangeError::Busy),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(ChangeError::NotLeader(None)),
        }
    }

    /// Starts a consistency check, in which all replicas hash their states at one entry in the background. Returns that
    /// entry's index; each replica reports its hash in its status.
    pub async fn compare(&self, deadline: Moment) -> Decision<()> {
        match self.propose(Bytes::from_static(sum::MARK), deadline).await {
            Decision::Done(_, index) => Decision::Done((), index),
            Decision::Refused(denial) => Decision::Refused(denial),
            Decision::Unknown(leader) => Decision::Unknown(leader),
        }
    }

    /// The address of the member `node`, as far as this replica knows it.
    #[doc(hidden)]
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        self.context.membership_state.address_of(node)
    }

    /// The addresses of the members, as far as this replica knows them.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.context.membership_state.addresses()
    }

    /// Resolves when [`Self::addresses`] may have changed after the returned future was enabled.
    pub(crate) fn members_changed(&self) -> Notified<'_> {
        self.context.membership_state.changed.notified()
    }

    /// Whether this replica has left its group, or is about to leave it.
    pub(crate) fn has_left(&self) -> bool {
        self.context.membership_state.has_left()
    }

    /// Whether the group has reported this replica's removal.
    #[doc(hidden)]
    pub fn is_removed(&self) -> bool {
        self.context.membership_state.is_removed()
    }

    /// Whether the replica has stopped and accepts no more requests.
    #[cfg(not(madsim))]
    pub(crate) fn has_stopped(&self) -> bool {
        self.events.is_closed()
    }

    /// This replica's advertised address.
    pub(crate) fn own_address(&self) -> String {
        self.context.membership_state.own_address()
    }

    /// Whether this replica has joined or bootstrapped a group.
    pub(crate) fn is_initialized(&self) -> bool {
        self.context.membership_state.is_initialized()
    }

    /// The identities of this replica's group and cluster.
    #[doc(hidden)]
    pub fn identities(&self) -> Identities {
        self.context.membership_state.identities()
    }

    /// Whether the group is known to have had a leader. Before that, it may be bootstrapped again with another ID.
    pub(crate) fn has_had_leader(&self) -> bool {
        self.leadership().has_seen_entry() || self.context.membership_state.fencing.fenced_by().is_some()
    }

    /// Whether this replica has bootstrapped a group by mistake, and was fenced by the group that it belongs to.
    pub(crate) fn is_second_cluster(&self) -> bool {
        let fenced_by = self.context.membership_state.fencing.fenced_by();
        fenced_by.is_some_and(|by| by.relation_to(self.identities().of_group()) == Relation::Foreign)
    }

    /// Asks the node at `address` for the identity of its group.
    pub(crate) async fn identity_at(&self, address: &str) -> Option<GroupIdentity> {
        self.status_at(address).await?.identities?.group
    }

    /// Asks the node at `address` for its status.
    pub(crate) async fn status_at(&self, address: &str) -> Option<eraft_proto::admin::Status> {
        let service::Context { identity, surroundings, options, .. } = &*self.context;
        let address = names::one_dialable(address)?;
        let (node, within) = (surroundings.link.node_at(address, 0), options::ms(options.connect_timeout_ms));
        copies::ask_status(surroundings, identity.id, node, address, within).await
    }

    /// Stops this replica from serving, durably, because the epoch `by` has superseded its own.
    pub(crate) fn fence(&self, by: GroupIdentity) {
        self.context.membership_state.fencing.fence(by);
        // If the inbox is full, the driver is awake anyway.
        let _ = self.events.try_send(Event::Fenced);
    }

    /// Explains why this replica does not serve, if it is fenced.
    pub(crate) fn fence_notice(&self) -> Option<String> {
        let by = self.context.membership_state.fencing.fenced_by()?;
        Some(fencing::standby::notice(self.identities().of_group(), by))
    }

    /// The mutant that this replica runs with.
    pub(crate) fn mutants(&self) -> Mutants {
        self.context.mutants
    }

    /// Whether all members can apply entries of this log version, so that such entries may be proposed.
    pub(crate) fn all_apply(&self, log_version: u32) -> bool {
        self.context.membership_state.all_apply(log_version)
    }

    /// Whether conditional writes and idempotency keys may be proposed.
    ///
    /// [`Self::all_apply`] alone would reject them whenever a member has been down since this node started. A group with an
    /// ID rejects nodes of all releases that lack them, so such a member needs no check.
    pub(crate) fn accepts_conditional_writes(&self) -> bool {
        const LOG_VERSION: u32 = 3;
        match self.identities().of_group().id {
            0 => self.all_apply(LOG_VERSION),
            _ => !self.context.membership_state.knows_member_below(LOG_VERSION),
        }
    }

    /// Resolves when entries are applied after the returned future was enabled.
    pub fn applied(&self) -> Notified<'_> {
        self.applied.notified()
    }

    /// Makes this replica tell its followers of each commit immediately while it leads, at the cost of an extra message.
    #[doc(hidden)]
    pub fn announce_commits(&self) {
        self.context.condition.announces_commits.store(true, Ordering::Relaxed);
    }

    /// Returns a handle that reports whether this replica is the leader, and when that changes.
    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// Reports why this node is low on disk space, or `None` if it has enough. Unless a majority of the voters has
    /// enough space, the leader rejects writes that grow the state.
    pub fn set_no_room(&self, why: Option<String>) {
        self.context.condition.tell(|told| told.no_room = why.unwrap_or_default());
    }

    /// Publishes the disk reserve in the status.
    #[cfg(not(madsim))]
    pub(crate) fn set_disk_reserve(&self, bytes: u64) {
        *self.context.condition.disk_reserve() = Some(bytes);
    }

    /// Reports whether clients can no longer connect to this node. If so, other nodes are preferred as targets of a
    /// leadership transfer.
    pub fn set_closed(&self, is_closed: bool) {
        self.context.condition.tell(|told| told.closed = is_closed);
    }

    /// Reports stalled leader work on this node, or an empty string if nothing is stalled. The text appears in the
    /// node's status.
    pub(crate) fn set_concern(&self, concern: String) {
        self.context.condition.set_concern(concern);
    }

    pub(crate) fn set_registered(&self, is_registered: bool) {
        *self.context.condition.is_registered.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(is_registered);
    }

    /// Whether this shard group may be a copy that was force-recovered beside the group that the controllers have recorded.
    pub(crate) fn may_be_a_copy(&self) -> bool {
        let is_registered =
            *self.context.condition.is_registered.lock().unwrap_or_else(PoisonError::into_inner);
        !is_registered.unwrap_or_else(|| self.identities().of_group().epoch == 0)
    }

    pub(crate) fn set_txn_monitor(&self, monitor: Arc<dyn TxnMonitor>) {
        self.context.condition.txn_monitor.get_or_init(|| monitor);
    }

    pub(crate) fn txn_monitor(&self) -> Option<&Arc<dyn TxnMonitor>> {
        self.context.condition.txn_monitor.get()
    }

    /// Records whether this replica may still be replaying old shard configs after a loss of data. Those configs assign it
    /// shards that it no longer has, so it must not serve clients.
    pub(crate) fn set_replaying(&self, is_replaying: bool) {
        self.context.condition.is_replaying.store(is_replaying, Ordering::Release);
    }

    /// See [`Self::set_replaying`].
    pub(crate) fn is_replaying(&self) -> bool {
        self.context.condition.is_replaying.load(Ordering::Acquire)
    }

    /// The reason why the group rejects writes that grow its state, if this replica is the leader and rejects them.
    pub fn full(&self) -> Option<Full> {
        self.leadership.term().and_then(|_| self.context.condition.full())
    }

    /// The replica's status; `None` if it has stopped.
    pub async fn status(&self) -> Option<Status> {
        let (reply, status) = oneshot::channel();
        self.events.send(Event::Status { reply }).await.ok()?;
        status.await.ok()
    }

    /// Applies a new tuning to the running replica, or returns the reason for rejecting it.
    pub async fn tune(&self, tuning: Tuning) -> Result<(), String> {
        let (reply, changed) = oneshot::channel();
        let stopped = || "the replica has stopped".to_owned();
        self.events.send(Event::Tuning { tuning, reply }).await.map_err(|_| stopped())?;
        changed.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Returns a point-in-time copy of the applied state, or `None` if the replica has stopped or is not a member yet.
    /// The copy is up to date if this replica has just answered a linearizable query.
    #[doc(hidden)]
    pub async fn copy_state(&self) -> Option<Result<StateCopy, StorageError>> {
        let (reply, copy) = oneshot::channel();
        self.events.send(Event::CopyState { reply }).await.ok()?;
        copy.await.ok()
    }

    /// Runs `read` on the applied state, in the replica's loop, so it must return quickly. Returns `None` if the replica does
    /// not run, or stops because the state is unreadable.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn View) -> Result<T, ViewError> + Send + 'static,
    ) -> Option<T> {
        let (reply, result) = oneshot::channel();
        self.events.send(Event::Inspect(Box::new(move |view| drop(reply.send(read(view)))))).await.ok()?;
        match result.await.ok()? {
            Ok(result) => Some(result),
            Err(error) => {
                self.report_unreadable(error).await;
                None
            }
        }
    }

    /// Stops the replica because a copy of its state could not be read. The next start verifies the whole state.
    #[doc(hidden)]
    pub async fn report_unreadable(&self, error: ViewError) {
        let _ = self.events.send(Event::Unreadable(error)).await;
    }

    /// The timeouts and limits that the replica was started with.
    pub fn options(&self) -> &Options {
        &self.context.options
    }

    /// The bytes that the data directory uses, as an estimate.
    pub async fn disk_bytes(&self) -> Result<u64, StorageError> {
        self.context.volume.bytes_used().await
    }

    /// The gRPC service for the peers.
    pub fn raft_service(&self) -> RaftService<M> {
        RaftService::new(self.clone())
    }
}

fn denial<T>(error: &mpsc::error::TrySendError<T>) -> Denial {
    match error {
        mpsc::error::TrySendError::Full(_) => Denial::Overloaded,
        mpsc::error::TrySendError::Closed(_) => Denial::Unhealthy,
    }
}
