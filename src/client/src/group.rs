//! A client's view of one group's members, and its retry loop for operations on that group.
//!
//! Members are numbered by their position in the client's list, which equals their ID only if the list is complete and
//! in order. A redirect names the leader by ID and address, and the client follows it even if that address is not in
//! the list, so one address is enough to start. Error messages identify nodes by address, which is unambiguous.
//!
//! Membership can change, so a non-leader also returns the addresses of all members. The client falls back to them only
//! once its own list has failed: no listed node is reachable, or none has been leader for longer than an election
//! takes. It does not use them earlier, because nodes may reach each other at addresses that clients cannot.

mod attempts;
mod callee;
mod failover;
mod overdue;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::BoxFuture;

use super::Outcome;
use super::connection::Connection;
use crate::context::Context;
use crate::session::{Request, Router};
use eraft_base::addresses::ADDRESSES_MAX;
use eraft_base::mutants::mutate;
use eraft_base::types::{GroupId, NodeId};
use eraft_env::buggify::Point;
use eraft_env::names::one_dialable;
use eraft_env::timers::Moment;
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, reply, request};
use eraft_proto::raft::GroupIdentity;
use eraft_proto::txn::Form;

pub(super) use attempts::{Attempt, Attempts};

impl Request<'_> {
    /// Creates a request without a session, for a read-only or idempotent operation.
    pub(super) fn new(operation: request::Operation) -> Self {
        Self {
            operation,
            shard: None,
            session: None,
            parent: None,
            pauses: None,
            is_unanswered: None,
            extends_to: None,
        }
    }

    /// Whether only a leader serves the request. False if that is not certain.
    fn needs_leader(&self) -> bool {
        use request::Operation::{CloseSession, Execute, Get, OpenSession, Step};
        matches!(
            self.operation,
            OpenSession(_) | Execute(_) | CloseSession(_) | Step(_) | Get(pb::Get { stale: false, .. })
        )
    }

    /// Whether any replica may answer the request.
    fn is_stale_read(&self) -> bool {
        matches!(&self.operation, request::Operation::Get(get) if get.stale)
    }
}

/// The field with the milliseconds for which a node may deliberately delay its reply to `operation`.
fn wait_of(operation: &mut request::Operation) -> Option<&mut u64> {
    match operation {
        request::Operation::Changes(poll) => Some(&mut poll.wait_ms),
        request::Operation::Members(poll) => Some(&mut poll.wait_ms),
        request::Operation::Poll(poll) => Some(&mut poll.wait_ms),
        request::Operation::Step(step) => match &mut step.kind {
            Some(eraft_proto::txn::step::Kind::Acquire(acquire)) => Some(&mut acquire.wait_ms),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the request for `read` with values in the given `form`. Nodes of all versions understand the one for plain values.
pub(super) fn read_operation(form: Form, read: pb::lookup::Read) -> request::Operation {
    match (form, read) {
        (Form::Values, pb::lookup::Read::Get(get)) => request::Operation::Get(get),
        (Form::Values, pb::lookup::Read::Scan(scan)) => request::Operation::Scan(scan),
        (form, read) => request::Operation::Lookup(pb::Lookup {
            read: Some(read),
            form: form.into(),
            ..Default::default()
        }),
    }
}

type Connections = BTreeMap<NodeId, Arc<Connection>>;

/// Returns the member that is reached at `address`.
fn member_at(members: &Connections, address: SocketAddr) -> Option<NodeId> {
    let mut members = members.iter();
    members.find(|(_, connection)| connection.address() == address).map(|(node, _)| *node)
}

/// The known members of one group.
pub(super) struct Group {
    context: Arc<Context>,
    /// The members of the client's list, followed by those that other nodes have named.
    members: Mutex<Connections>,
    /// The last member of the list.
    last_listed: NodeId,
    /// The member to ask first: the last one that led, or one behind it if that did not answer since.
    first: AtomicU64,
    others: Mutex<Others>,
    /// Whether this is the group in the client's options, whose latest addresses the client's [`Cluster`] holds.
    is_configured: bool,
    /// The number of a shard group.
    id: Option<GroupId>,
    /// The identity of the controllers, if this is their group and the client has no host that knows it.
    controllers: Mutex<Option<GroupIdentity>>,
}

/// The members that only other nodes have named.
#[derive(Default)]
struct Others {
    /// Their addresses. The next one to try comes first.
    addresses: VecDeque<SocketAddr>,
    /// The number of signs against the client's list since a node in it has served a request.
    doubt: usize,
}

impl Others {
    /// Adds `addresses`. Other nodes may know fewer members or older ones, so no known address is dropped for that.
    fn add(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        for address in addresses.into_iter().take(OTHERS_MAX) {
            if !self.addresses.contains(&address) {
                self.addresses.push_front(address);
            }
        }
        self.addresses.truncate(OTHERS_MAX);
    }
}

/// The most addresses of other members that are kept. Beyond it the oldest are forgotten.
const OTHERS_MAX: usize = 2 * ADDRESSES_MAX;

/// What a node that cannot be reached, or has left the group, adds to `doubt`; the answer of a node that does not lead adds 1. An
/// election brings fewer of those than this, so that it alone never discredits the list.
const GONE: usize = 16;

/// The leader according to the node that was asked.
pub(super) struct Referral {
    leader: NodeId,
    /// The address by which the node knows the leader. Nodes of older versions do not send it.
    address: Option<SocketAddr>,
}

impl Referral {
    fn new(leader: u64, address: &str) -> Option<Self> {
        (leader != 0).then(|| Self { leader: NodeId(leader), address: one_dialable(address) })
    }
}

impl Group {
    /// Creates a group with these members. Connections are opened on first use.
    pub(super) fn new(context: Arc<Context>, members: &BTreeMap<NodeId, SocketAddr>) -> Self {
        let connection = |(node, address): (&NodeId, &SocketAddr)| {
            (*node, Arc::new(Connection::new(*node, *address, &context)))
        };
        let connections = members.iter().map(connection).collect();
        let last_listed = members.keys().last();
        let end = |node: Option<&NodeId>| node.copied().unwrap_or_default();
        let first = AtomicU64::new(end(members.keys().next()).0);
        let (members, others) = (Mutex::new(connections), Mutex::default());
        Self {
            context,
            members,
            last_listed: end(last_listed),
            first,
            others,
            is_configured: false,
            id: None,
            controllers: Mutex::default(),
        }
    }

    /// Creates the shard group `id`.
    pub(super) fn of_shards(
        context: Arc<Context>,
        id: GroupId,
        members: &BTreeMap<NodeId, SocketAddr>,
    ) -> Self {
        Self { id: Some(id), ..Self::new(context, members) }
    }

    /// Creates the group in the client's options.
    pub(super) fn configured(context: Arc<Context>) -> Self {
        Self { is_configured: true, ..Self::new(context.clone(), &context.options.nodes) }
    }

    pub(super) fn context(&self) -> &Context {
        &self.context
    }

    /// Makes the controllers refuse requests unless they have this `identity`, or have superseded it.
    pub(super) fn require_controllers(&self, identity: GroupIdentity) {
        *self.controllers() = Some(identity);
    }

    fn controllers(&self) -> MutexGuard<'_, Option<GroupIdentity>> {
        self.controllers.lock().expect("nothing panics while it holds the identity")
    }

    /// Returns the identities for a request to this group.
    fn route(&self) -> pb::Route {
        let route = self.context.cluster.route(self.id);
        if self.id.is_some() {
            return route;
        }
        let controllers = self.context.host().map_or_else(|| *self.controllers(), |host| host.controllers());
        // With `receiver_has_left`, a later epoch accepts the request too. The node may not have heard of that one yet.
        match controllers.filter(|controllers| controllers.epoch != 0) {
            Some(controllers) => pb::Route { receiver: Some(controllers), receiver_has_left: true, ..route },
            None => route,
        }
    }

    /// Whether the member to ask first is not in the client's list.
    pub(super) fn has_moved(&self) -> bool {
        self.first() > self.last_listed
    }

    /// Creates a connection to the member that the link hook knows as `node`.
    fn connect(&self, node: NodeId, address: SocketAddr) -> Arc<Connection> {
        Arc::new(Connection::new(node, address, &self.context))
    }

    /// The connection to `node`, if that is known. Another one takes its place if its task has ended.
    fn connection(&self, node: NodeId) -> Option<Arc<Connection>> {
        let mut members = self.lock();
        let connection = members.get_mut(&node)?;
        if connection.has_ended() {
            *connection = self.connect(connection.node(), connection.address());
        }
        Some(connection.clone())
    }

    /// The connections to all members but the one at `address`.
    fn connections_besides(&self, address: SocketAddr) -> Vec<Arc<Connection>> {
        self.lock().values().filter(|member| member.address() != address).cloned().collect()
    }

    /// The member to ask first.
    pub(super) fn first(&self) -> NodeId {
        NodeId(self.first.load(Ordering::Relaxed))
    }

    /// The member to ask first for `request`. A stale read goes to the client's own node if that is a member.
    pub(super) fn first_for(&self, request: &Request<'_>) -> NodeId {
        let host = self.context.host().filter(|_| request.is_stale_read());
        host.and_then(|host| member_at(&self.lock(), host.address())).unwrap_or_else(|| self.first())
    }

    /// The number of known members.
    pub(super) fn size(&self) -> usize {
        self.lock().len()
    }

    /// If `node` is the first member to try, moves that role to the member after it. If `node` is the leader, the other
    /// members redirect the client to it, and its response makes it the first member again.
    pub(super) fn turn(&self, node: NodeId) {
        let next = self.after(node);
        let _ = self.first.compare_exchange(node.0, next.0, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Like [`Self::turn`], for a member whose attempt was cancelled because it did not answer.
    pub(super) fn skip_silent(&self, node: NodeId) {
        self.others().doubt += GONE;
        let next = self.next(node);
        let _ = self.first.compare_exchange(node.0, next.0, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// The member after `node`, in a ring.
    fn after(&self, node: NodeId) -> NodeId {
        let members = self.lock();
        let mut following = members.range((std::ops::Bound::Excluded(node), std::ops::Bound::Unbounded));
        let next = following.next().or_else(|| members.iter().next());
        next.map_or(node, |(next, _)| *next)
    }

    /// The leader that `asked` has named, unless that is `asked` itself.
    fn referred(&self, asked: NodeId, referral: &Referral) -> Option<NodeId> {
        let Referral { leader, address } = *referral;
        let mut members = self.lock();
        if let Some(node) = address.and_then(|address| member_at(&members, address)) {
            return Some(node).filter(|node| *node != asked);
        }
        // The nodes may have other addresses for each other than clients do, so the leader's id decides too. The
        // exception is a list that has the node that refused at the leader's place: such a list is not in the order of
        // ids.
        if leader != asked && leader <= self.last_listed && members.contains_key(&leader) {
            return Some(leader);
        }
        self.reach(&mut members, address?, leader.0)
    }

    /// Returns the member at `address`. If it is not known, adds it behind the list; its id is `id`, or 0 if that is
    /// not known. Returns `None` if there are too many.
    fn reach(&self, members: &mut Connections, address: SocketAddr, id: u64) -> Option<NodeId> {
        if let Some(node) = member_at(members, address) {
            return Some(node);
        }
        let mut behind = (1..=ADDRESSES_MAX as u64).map(|place| NodeId(self.last_listed.0 + place));
        let free = behind.find(|node| !members.contains_key(node))?;
        let node = self.context.surroundings.link.node_at(address, id);
        members.insert(free, self.connect(node, address));
        Some(free)
    }

    /// Returns the member to try after `node`. The members of the list take turns. Once none of them can be reached,
    /// each of those that the group has named is tried, and then the list again.
    fn next(&self, node: NodeId) -> NodeId {
        let listed = self.lock().range(..=self.last_listed).count();
        let mut others = if self.is_out_of_reach() { self.latest_others() } else { self.others() };
        if others.doubt >= GONE * (listed + others.addresses.len()) {
            others.doubt = 0;
        } else if others.doubt >= GONE * listed
            && let Some(address) = others.addresses.pop_front()
        {
            others.addresses.push_back(address);
            others.doubt += GONE;
            if let Some(node) = self.reach(&mut self.lock(), address, 0) {
                return node;
            }
        }
        drop(others);
        self.after(node)
    }

    /// Adds the members that a node has sent with `refused`.
    fn learn(&self, refused: &pb::Refused) {
        mutate!(self.context.options.mutants, (), MembersClientKeepsList => return);
        self.others()
            .add(refused.members.iter().take(ADDRESSES_MAX).filter_map(|address| one_dialable(address)));
    }

    /// Like [`Self::others`], including the addresses that the client has learned in the background.
    fn latest_others(&self) -> MutexGuard<'_, Others> {
        let latest = if self.is_configured { self.context.cluster.addresses() } else { Vec::new() };
        let mut others = self.others();
        others.add(latest);
        others
    }

    /// Notes the answer of `node`, which speaks for or against the client's list.
    fn heard(&self, node: NodeId, outcome: Option<&reply::Outcome>) {
        match outcome {
            Some(reply::Outcome::Refused(refused)) if refused.not_member => self.forget(node),
            Some(reply::Outcome::Refused(refused)) if refused.reason() == RefusedReason::RefusedNotLeader => {
                self.others().doubt += 1;
            }
            _ => self.others().doubt = 0,
        }
    }

    /// Whether none of the nodes in the client's list is usable.
    pub(super) fn is_out_of_reach(&self) -> bool {
        self.others().doubt >= GONE * self.lock().range(..=self.last_listed).count()
    }

    /// Notes that `node` cannot be used. If it is not in the client's list, it is forgotten.
    fn forget(&self, node: NodeId) {
        if node <= self.last_listed {
            self.others().doubt += GONE;
        } else {
            self.lock().remove(&node);
        }
        self.turn(node);
    }

    fn lock(&self) -> MutexGuard<'_, Connections> {
        self.members.lock().expect("nothing panics while it holds the members")
    }

    fn others(&self) -> MutexGuard<'_, Others> {
        self.others.lock().expect("nothing panics while it holds them")
    }
}

impl Router for Group {
    async fn send(&self, request: &Request<'_>, deadline: Moment) -> Outcome<pb::Done> {
        self.start_sending(request, deadline).await
    }
}

impl Group {
    /// Boxed, so that the retry loop is compiled once and not in every crate that awaits it.
    #[inline(never)]
    fn start_sending<'a>(
        &'a self,
        request: &'a Request<'_>,
        deadline: Moment,
    ) -> BoxFuture<'a, Outcome<pb::Done>> {
        Box::pin(self.send_with_retries(request, deadline))
    }

    async fn send_with_retries(&self, request: &Request<'_>, deadline: Moment) -> Outcome<pb::Done> {
        let mut attempts = Attempts::new(&self.context, request, deadline);
        let mut node = self.first_for(request);
        if self.context.surroundings.buggify.forces(Point::ForgetfulClient) {
            node = self.after(node);
        }
        while attempts.has_time() {
            match attempts.at(self, node).await {
                Attempt::Ended(outcome) => return outcome,
                Attempt::Again(referral) => node = attempts.follow(self, node, referral).await,
                Attempt::Elsewhere(_) | Attempt::NotArrived | Attempt::OtherShard => {
                    return attempts.turned_down();
                }
            }
        }
        attempts.given_up()
    }
}
