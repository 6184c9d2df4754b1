//! The handle through which other tasks use a running replica.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, mpsc, oneshot};

use super::condition::{Full, PeerTraffic, TxnMonitor};
use super::context::Context;
use super::event::{Answer, Event, Recipient};
use super::leadership::Leadership;
use super::machine::{AnyAnswer, AnyMachine, AnyQuery, AnyReply};
use super::members::{Change, ChangeError};
use super::membership::core::Fence;
use super::membership::core::inputs::{AddressesAssigned, Registered, Unrecorded};
use super::membership::fencing::adopt::{PREFIX, draw};
use super::membership::status::ask_status;
use super::options::{self, Options, Tuning};
use super::outcome::{Decision, Denial, FinishError, TransferError};
use super::space::SpareSpace;
use super::standby;
use super::stores::state::StateCopy;
use super::stores::sum;
use super::unconfirmed;
use crate::replica::log_version::LogVersion;
use eraft_base::mutants::Mutants;
use eraft_base::types::NodeId;
use eraft_env::buggify::Point;
use eraft_env::names;
use eraft_env::timers::Moment;
use eraft_env::trace::Stages;
use eraft_machine::StateMachine;
use eraft_machine::shardkv::{HandoverGate, Wait};
use eraft_machine::view::{View, ViewError};
use eraft_proto::admin::Status;
use eraft_proto::raft::{GroupIdentity, Identities};
use eraft_storage::{StorageError, is_resource_error};

/// Sends requests to a running replica from other tasks.
pub struct Handle<M = AnyMachine> {
    pub(super) events: mpsc::Sender<Event>,
    pub(super) context: Arc<Context>,
    pub(super) applied: Arc<Notify>,
    pub(super) leadership: Arc<Leadership>,
    pub(super) machine: PhantomData<fn() -> M>,
}

impl<M> Clone for Handle<M> {
    fn clone(&self) -> Self {
        self.typed()
    }
}

impl<M: StateMachine> Handle<M> {
    /// Proposes `command`. It is rejected unless the driver accepts it before `deadline`, measured on this node's
    /// clock.
    pub async fn propose(&self, command: Bytes, deadline: Moment) -> Decision<M::Reply> {
        self.propose_timed(command, deadline).await.0.downcast()
    }

    /// Reads from the state. The read is linearizable unless `stale` is set, in which case it sees the locally applied
    /// state.
    pub async fn query(&self, query: M::Query, stale: bool, deadline: Moment) -> Decision<M::Answer> {
        self.query_erased(AnyQuery::new(query), stale, deadline).await.downcast()
    }
}

impl<M> Handle<M> {
    pub(crate) fn erased(&self) -> Handle {
        self.typed()
    }

    /// Returns a handle for the machine `T`, which must be the replica's.
    pub(crate) fn typed<T>(&self) -> Handle<T> {
        Handle {
            events: self.events.clone(),
            context: self.context.clone(),
            applied: self.applied.clone(),
            leadership: self.leadership.clone(),
            machine: PhantomData,
        }
    }

    /// Like [`Handle::propose`]. Also returns the time at which the proposal reached each stage.
    pub(crate) async fn propose_timed(
        &self,
        command: Bytes,
        deadline: Moment,
    ) -> (Decision<AnyReply>, Stages) {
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
        then: impl FnOnce(Decision<AnyReply>, Stages) + Send + 'static,
    ) {
        self.submit(Answer::then(then), |reply| Event::Propose { command, deadline, reply });
    }

    /// Like [`Handle::query`], for any machine.
    pub(crate) async fn query_erased(
        &self,
        query: AnyQuery,
        stale: bool,
        deadline: Moment,
    ) -> Decision<AnyAnswer> {
        let (told, decided) = oneshot::channel();
        let tell = |decision: Decision<AnyAnswer>, _: Stages| drop(told.send(decision));
        self.query_for(query, stale, deadline, tell);
        decided.await.unwrap_or(Decision::Refused(Denial::Unhealthy))
    }

    /// As [`Handle::query`], without waiting: the replica's loop gives the outcome to `recipient`.
    pub(crate) fn query_for(
        &self,
        query: AnyQuery,
        stale: bool,
        deadline: Moment,
        recipient: impl Recipient<AnyAnswer> + 'static,
    ) {
        self.submit(Answer::to(recipient), |reply| Event::Query { query, stale, deadline, reply });
    }

    /// Enqueues the proposal or query that `request` builds from `reply`. If the inbox is full or the replica has
    /// stopped, `reply` is rejected immediately.
    fn submit<T>(&self, reply: Answer<T>, request: impl FnOnce(Answer<T>) -> Event) {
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

    /// Returns why an operator should not make `node` the leader, if this leader knows a reason.
    pub async fn objection_to_leader(&self, node: NodeId) -> Option<&'static str> {
        let status = self.status().await.filter(|status| status.leader == status.node_id)?;
        let is_slow = status.members.iter().any(|member| member.id == node.0 && member.slow);
        is_slow.then_some("the target's disk or network is much slower than those of a majority, so it would hand over again")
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
        match self.propose_timed(Bytes::from_static(sum::MARK), deadline).await.0 {
            Decision::Done(_, index) => Decision::Done((), index),
            Decision::Refused(denial) => Decision::Refused(denial),
            Decision::Unknown(leader) => Decision::Unknown(leader),
        }
    }

    /// The address of the member `node`, as far as this replica knows it.
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        self.context.membership_state.address_of(node)
    }

    /// Replaces the addresses that override those which members advertise. The service must replicate them, because each leader records
    /// the ones that it knows.
    pub fn assign_addresses(&self, addresses: BTreeMap<NodeId, std::net::SocketAddr>) {
        self.context.membership_state.step(AddressesAssigned(addresses));
    }

    /// The Raft traffic with each peer since this replica has started.
    pub fn peer_traffic(&self) -> BTreeMap<NodeId, PeerTraffic> {
        self.context.condition.traffic().clone()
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
    pub fn identities(&self) -> Identities {
        self.context.membership_state.identities()
    }

    /// Whether the group is known to have had a leader. Before that, it may be bootstrapped again with another ID.
    pub(crate) fn has_had_leader(&self) -> bool {
        self.leadership().has_seen_entry() || self.context.membership_state.fenced_by().is_some()
    }

    /// Whether this replica has bootstrapped a group by mistake, and was fenced by the group that it belongs to.
    pub(crate) fn has_bootstrapped_by_mistake(&self) -> bool {
        let fence = self
            .context
            .membership_state
            .fenced_by()
            .map(|by| Fence::decode(self.identities().of_group(), by));
        matches!(fence, Some(Fence::SecondCluster(_)))
    }

    /// The group's members, if this replica is the only voter.
    pub(crate) fn members_if_sole_voter(&self) -> Option<eraft_raft::Membership> {
        self.context.membership_state.members_if_sole_voter()
    }

    /// Asks the node at `address` for the identity of its group.
    pub(crate) async fn identity_at(&self, address: &str) -> Option<GroupIdentity> {
        self.status_at(address).await?.identities?.group
    }

    /// Asks the node at `address` for its status.
    pub(crate) async fn status_at(&self, address: &str) -> Option<eraft_proto::admin::Status> {
        let Context { identity, surroundings, options, .. } = &*self.context;
        let address = names::one_dialable(address)?;
        let node = surroundings.link.node_at(address, 0);
        let within = options::ms(options.connect_timeout_ms);
        ask_status(surroundings, identity.id, node, address, within).await
    }

    /// Fences this replica if the identity that the controllers have `recorded` for its group has superseded its own.
    pub(crate) fn check_registration(&self, recorded: GroupIdentity) {
        self.wake_if_fenced(self.context.membership_state.step(Registered(recorded)));
    }

    /// Fences this replica, whose shard group the controllers do not record, if the node with the status `other` serves its shards.
    pub(crate) fn check_second_owner(&self, own: &Status, other: &Status) {
        self.wake_if_fenced(self.context.membership_state.step(Unrecorded { own, other }));
    }

    /// Makes the driver act on a fence without waiting for its next event.
    pub(super) fn wake_if_fenced(&self, fence: Option<Fence>) {
        if fence.is_some() {
            // If the inbox is full, the driver is awake anyway.
            let _ = self.events.try_send(Event::Fenced);
        }
    }

    /// Explains why this replica does not serve, if it is fenced.
    pub(crate) fn fence_notice(&self) -> Option<String> {
        let by = self.context.membership_state.fenced_by()?;
        Some(standby::notice(self.identities().of_group(), by))
    }

    /// The mutant that this replica runs with.
    pub(crate) fn mutants(&self) -> Mutants {
        self.context.mutants
    }

    /// Whether all members can apply entries of this log version, so that such entries may be proposed.
    pub(crate) fn all_apply(&self, log_version: LogVersion) -> bool {
        self.context.membership_state.all_apply(log_version)
    }

    /// Whether every other member has contacted this process.
    #[cfg(feature = "mutants")]
    pub(crate) fn has_heard_from_all(&self) -> bool {
        self.context.membership_state.members_without(LogVersion::BASELINE).is_empty()
    }

    /// Resolves when entries are applied after the returned future was enabled.
    pub fn applied(&self) -> Notified<'_> {
        self.applied.notified()
    }

    /// Makes this replica tell its followers of each commit immediately while it leads, at the cost of an extra message.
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
        self.context.condition.set_low_space(|low| low.reported = why);
    }

    /// Sets the free disk space below which this node is low on space.
    pub fn set_disk_reserve(&self, bytes: u64) {
        *self.context.condition.disk_reserve() = Some(bytes);
    }

    /// Sets the part of the disk reserve that a compaction may need, and whether half of the reserve of inodes is used.
    #[cfg(not(madsim))]
    pub(crate) fn set_disk_needs(&self, compaction_bytes: u64, lacks_inodes: bool) {
        use std::sync::atomic::Ordering::Relaxed;
        self.context.condition.compaction_bytes.store(compaction_bytes, Relaxed);
        self.context.condition.lacks_inodes.store(lacks_inodes, Relaxed);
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
        *self.context.condition.is_registered.lock() = Some(is_registered);
    }

    /// Whether this shard group may be a copy that was force-recovered beside the group that the controllers have recorded.
    pub(crate) fn may_be_a_copy(&self) -> bool {
        let is_registered = *self.context.condition.is_registered.lock();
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

    /// Records that this replica belongs to a shard group with controllers, so that its gate applies. Call this before it runs.
    pub(crate) fn follow_ctrlers(&self) {
        self.context.condition.follows_ctrlers.store(true, Ordering::Release);
    }

    /// See [`Self::follow_ctrlers`].
    pub(crate) fn follows_ctrlers(&self) -> bool {
        self.context.condition.follows_ctrlers()
    }

    /// Reads what this process knows about the configs and handovers of its shard group.
    pub(crate) fn with_gate<T>(&self, read: impl FnOnce(&HandoverGate) -> T) -> T {
        read(&self.context.condition.gate())
    }

    /// Updates what this process knows about the configs and handovers of its shard group.
    pub(crate) fn update_gate<T>(&self, change: impl FnOnce(&mut HandoverGate) -> T) -> T {
        self.context.condition.update_gate(change)
    }

    /// Shows the applied state to the gate. Returns `None` as [`Self::inspect`] does.
    pub(crate) async fn refresh_gate(&self) -> Option<()> {
        let condition = self.context.condition.clone();
        self.inspect(move |view| condition.update_gate(|gate| gate.observe(view))).await
    }

    /// Returns why this replica serves none of its shards.
    pub(crate) fn shard_wait(&self) -> Option<Wait> {
        self.context.condition.shard_wait(self.leadership.term().is_some())
    }

    /// Describes `wait` and its remedy.
    pub(crate) fn explain_wait(&self, wait: Wait) -> String {
        unconfirmed::explain(wait, &self.own_address())
    }

    /// The reason why the group rejects writes that grow its state, if this replica is the leader and rejects them.
    pub fn full(&self) -> Option<Full> {
        self.leadership.term().and_then(|_| self.context.condition.full())
    }

    /// Whether this node has less free disk space than its reserve.
    pub fn is_low_on_space(&self) -> bool {
        self.context.condition.told().is_some_and(|own| !own.no_room.is_empty())
    }

    /// On a leader, the group's disk space for migrating shards; `None` if no reachable voter has reported its own.
    pub(crate) fn spare_space(&self) -> Option<SpareSpace> {
        self.leadership.term().and_then(|_| *self.context.condition.spare_space())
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
                let _ = self.events.send(Event::Unreadable(error)).await;
                None
            }
        }
    }

    /// Stops the replica because a copy of its state could not be read. The next start verifies the whole state. After a shortage
    /// of file descriptors or memory the replica continues, and only the caller's operation fails.
    pub async fn report_unreadable(&self, error: ViewError) {
        if !is_resource_error(&error) {
            let _ = self.events.send(Event::Unreadable(error)).await;
        }
    }

    /// The timeouts and limits that the replica was started with.
    pub fn options(&self) -> &Options {
        &self.context.options
    }

    /// The bytes that the data directory uses, as an estimate.
    pub async fn disk_bytes(&self) -> Result<u64, StorageError> {
        self.context.volume.bytes_used().await
    }
}

fn denial<T>(error: &mpsc::error::TrySendError<T>) -> Denial {
    match error {
        mpsc::error::TrySendError::Full(_) => Denial::Overloaded,
        mpsc::error::TrySendError::Closed(_) => Denial::Unhealthy,
    }
}

/// The interval at which the leader checks whether all members are upgraded.
const CHECK_EVERY: Duration = Duration::from_millis(200);

impl<M> Handle<M> {
    /// Replicates `identities` to all members, which must all understand them. Returns whether the entry was applied.
    pub(crate) async fn propose_identities(&self, identities: Identities, deadline: Moment) -> bool {
        let command = Bytes::from([PREFIX, &identities.encode_to_vec()].concat());
        matches!(self.propose_timed(command, deadline).await.0, Decision::Done(..))
    }

    /// Whether this replica holds the upgrade of its group.
    pub(crate) fn holds_upgrade(&self) -> bool {
        self.context.membership_state.holds_upgrade()
    }

    /// The latest log version that this replica can apply.
    pub(crate) fn supported_version(&self) -> LogVersion {
        LogVersion::supported_by(&self.context.surroundings)
    }

    /// Records this release's log version for the group, which ends the holds of all members.
    pub(crate) async fn finish_upgrade(&self, deadline: Moment) -> Result<(), FinishError> {
        let supported = self.supported_version();
        if LogVersion(self.identities().log_version) >= supported {
            return Ok(());
        }
        if self.leadership.term().is_none() {
            return Err(FinishError::NotLeader);
        }
        if let Some(node) = self.context.membership_state.members_without(supported).first() {
            return Err(FinishError::NotUpgraded(*node));
        }
        let news = Identities { group: None, cluster: None, log_version: supported.0 };
        if self.propose_identities(news, deadline).await { Ok(()) } else { Err(FinishError::Uncommitted) }
    }

    /// Once this replica leads, gives the group an ID if it has none. Also records the log version, once all members are upgraded and none
    /// holds the upgrade.
    pub(crate) async fn adopt_identity(self) {
        let Context { membership_state, surroundings, .. } = &*self.context;
        let (identities, supported) = (draw(surroundings, membership_state.id()), self.supported_version());
        loop {
            self.leadership.begin().await;
            let own = self.identities();
            if own.of_group().id != 0 && LogVersion(own.log_version) >= supported {
                return;
            }
            let group = identities.group.filter(|_| own.of_group().id == 0);
            let log_version = if membership_state.may_upgrade_to(supported) { supported.0 } else { 0 };
            let news = Identities { group, cluster: None, log_version };
            // Members that have not applied the entry yet are recognized by their store IDs.
            if own.merged(news) != own && membership_state.has_records() {
                self.propose_identities(news, surroundings.clock.now().after(CHECK_EVERY)).await;
            }
            surroundings.clock.sleep(CHECK_EVERY).await;
        }
    }
}
