//! A node's membership state, shared by its services, its driver and group discovery.
//!
//! A node ID alone does not establish membership: the group also records the store ID of each member's data directory.
//! A node that connects with the same ID but a different directory is unrecognized (a `Stranger`), regardless of either
//! side's `--cluster`, until the group has recorded the new directory in place of the old one.
//!
//! The group also records each member's advertised address. The member itself is authoritative: if it is started with a
//! different address, the group records the new one.

mod notices;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::fencing::Fencing;
use super::rivals::{Claims, Copies, TurnedAway};
use super::strangers::{Stranger, Strangers};
use super::whereabouts::has_moved;
use crate::replica::identity::{Identity, Service};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::names::{one_dialable, written};
use eraft_env::timers::Moment;
use eraft_proto::raft as pb;
use eraft_raft::founding::{Founding, Newcomer, Standing};
use eraft_raft::{Log, MemberRecord, Membership, Raft};
use notices::has_come;

/// A node's view of its group; see the module documentation.
pub(crate) struct MembershipState {
    identity: Identity,
    /// Whether an operator adds this node to a group, so that it was not given the list of members.
    joins: bool,
    /// This node's data directory; 0 if it was opened without a record of that.
    store: StoreId,
    place: Mutex<Place>,
    /// The members of the group that this node heard of last while it had none; empty if it has heard of none.
    found: Mutex<Membership>,
    /// The data directories that other nodes named, as long as the group has no record of them.
    heard: Mutex<BTreeMap<NodeId, StoreId>>,
    strangers: Strangers,
    /// The latest version of the log that each other node can apply.
    log_versions: Mutex<BTreeMap<NodeId, u32>>,
    /// The members that others reach at another address than the recorded one, as they say themselves.
    moved: Mutex<BTreeMap<NodeId, String>>,
    /// The addresses that an operator has given to members. They override what the members advertise.
    assigned: Mutex<BTreeMap<NodeId, SocketAddr>>,
    /// The advertised addresses of members that were added after the end of this node's log.
    unlisted: Mutex<BTreeMap<NodeId, SocketAddr>>,
    /// The members that this node reaches where the group has recorded them, and not where it was told.
    elsewhere: Mutex<BTreeSet<NodeId>>,
    /// The name of this process.
    run: u64,
    /// The identities of the group and its cluster, and this member's fence.
    pub fencing: Fencing,
    /// Rejections by peers that see a second process on a copy of this data directory.
    pub turned_away: TurnedAway,
    /// The members that a second process has claimed to be.
    pub copies: Copies,
    pub claims: Claims,
    /// A node of another group that counts this node as a member.
    claimed_by: Mutex<Option<NodeId>>,
    /// The members of the cluster that this node left by forced recovery which have since contacted it.
    returned: Mutex<BTreeSet<NodeId>>,
    /// Notified when a question comes from a node that this node has not met yet.
    stirred: Notify,
    /// Notified when the members may have changed.
    pub changed: Notify,
    /// Set once the group has said that this node is not a member any more.
    removed: AtomicBool,
    /// The active mutant, if any. Zero-sized without the `mutants` feature.
    pub mutants: Mutants,
}

/// The end of the error that a removed node gets when it connects. Peers derive the error code from this text, so it
/// must not change.
const REMOVED: &str = "is no member of the group any more";

/// The state of a node's search for its group.
enum Place {
    Nowhere(Founding),
    /// The node is becoming a member. Its record is being written, and until that is durable the node answers no
    /// question about its group.
    Deciding,
    Group(Known),
}

/// What a member knows of its group.
struct Known {
    /// The members in force.
    members: Membership,
    /// The committed members, and a term no lower than that in which they were committed.
    committed: (Membership, Term),
}

/// The membership records that a group should have, and the member that is restarting with an empty disk, if any.
pub(crate) type Records = (BTreeMap<NodeId, MemberRecord>, Option<NodeId>);

impl MembershipState {
    /// A member of a group. `joins` says whether an operator has added it.
    pub fn member(identity: Identity, store: StoreId, raft: &Raft, joins: bool) -> Self {
        Self::at(identity, store, Place::Group(Known::of(raft)), joins, raft.config().mutants)
    }

    /// A node that has no group yet. `joins` says whether an operator adds it to one.
    pub fn uninitialized(identity: Identity, store: StoreId, founding: Founding, joins: bool) -> Self {
        let mutants = founding.mutants();
        Self::at(identity, store, Place::Nowhere(founding), joins, mutants)
    }

    fn at(identity: Identity, store: StoreId, place: Place, joins: bool, mutants: Mutants) -> Self {
        Self {
            identity,
            joins,
            store,
            place: Mutex::new(place),
            found: Mutex::default(),
            heard: Mutex::default(),
            strangers: Strangers::default(),
            log_versions: Mutex::default(),
            moved: Mutex::default(),
            assigned: Mutex::default(),
            unlisted: Mutex::default(),
            elsewhere: Mutex::default(),
            run: 0,
            fencing: Fencing::default(),
            turned_away: TurnedAway::default(),
            copies: Copies::default(),
            claims: Claims::default(),
            claimed_by: Mutex::default(),
            returned: Mutex::default(),
            stirred: Notify::new(),
            changed: Notify::new(),
            removed: AtomicBool::new(false),
            mutants,
        }
    }

    /// Sets the ID of this process to `run`.
    pub fn named(self, run: u64) -> Self {
        Self { run, ..self }
    }

    /// The store ID of this data directory and the ID of this process.
    pub fn names(&self) -> (StoreId, u64) {
        (self.store, self.run)
    }

    /// Whether an operator is adding this node to an existing group. Such a node never bootstraps a group.
    pub fn joins(&self) -> bool {
        self.joins
    }

    /// This node's advertised address.
    pub fn own_address(&self) -> String {
        let assigned = self.assigned().get(&self.id()).copied();
        assigned.or(self.identity.nodes.get(&self.id()).copied()).map(written).unwrap_or_default()
    }

    pub fn assigned(&self) -> MutexGuard<'_, BTreeMap<NodeId, SocketAddr>> {
        self.assigned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this node has joined or bootstrapped a group.
    pub fn is_initialized(&self) -> bool {
        matches!(*self.place(), Place::Group(_))
    }

    /// Whether this node's group is more than an empty node can have created alone.
    pub fn is_established(&self) -> bool {
        let Place::Group(Known { members, .. }) = &*self.place() else { return false };
        members.members().len() > 1 || !members.removed.is_empty() || self.identities().of_group().epoch > 0
    }

    /// The members in this node's log, if it commits entries alone.
    pub fn members_if_sole_voter(&self) -> Option<Membership> {
        let Place::Group(Known { members, .. }) = &*self.place() else { return None };
        (members.outgoing.is_empty() && members.voters.iter().eq([&self.id()])).then(|| members.clone())
    }

    /// Whether this node's configuration gives an address for `node`.
    pub fn was_told_of(&self, node: NodeId) -> bool {
        !self.joins && self.identity.nodes.contains_key(&node)
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.identity.id
    }

    fn place(&self) -> MutexGuard<'_, Place> {
        // A panic leaves nothing half done here, so the value can still be used.
        self.place.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first frame of a stream to `to`, which identifies the sender and the receiver.
    pub fn hello(&self, to: NodeId) -> pb::Hello {
        let known_store = self.store_of(to).0;
        let (store, run, address) = (self.store.0, self.run, self.own_address());
        let identities = Some(self.fencing.identities());
        pb::Hello { store, known_store, address, run, identities, ..self.identity.hello(to) }
    }

    /// The identities of this node's group and cluster. The controllers, or the only group, identify their cluster.
    pub fn identities(&self) -> pb::Identities {
        let stored = self.fencing.identities();
        match self.identity.service {
            Service::Shard(_) => stored,
            Service::Kv | Service::Ctrler => pb::Identities { cluster: stored.group, ..stored },
        }
    }

    /// Returns the recorded address of the sender of `hello`, if the sender now advertises a different one. Returns
    /// `None` if `hello` has no process ID (`run`), because the sender cannot then be distinguished from another
    /// process.
    pub fn left(&self, hello: &pb::Hello) -> Option<String> {
        let place = self.place();
        let Place::Group(known) = &*place else { return None };
        let record = known.members.records.get(&NodeId(hello.from))?;
        let has_left = hello.run != 0 && has_moved(record, StoreId(hello.store), &hello.address);
        has_left.then(|| record.address.clone())
    }

    /// The store ID that the group has recorded for `node`; 0 if none.
    pub fn store_of(&self, node: NodeId) -> StoreId {
        let place = self.place();
        let known = if let Place::Group(known) = &*place { known.members.store_of(node) } else { None };
        known.unwrap_or_default()
    }

    /// The address of `node`, from this node's configuration or from the group's record.
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        // A node that has joined got its list from the group, and the records may have changed since.
        let is_listed = self.was_told_of(node) || node == self.id();
        let recorded = || self.recorded_address_of(node).and_then(|address| one_dialable(&address));
        if let Some(&listed) = self.identity.nodes.get(&node) {
            let first = if is_listed { listed } else { recorded().unwrap_or(listed) };
            return Some(written(self.way_to(node, first)));
        }
        self.recorded_address_of(node)
    }

    fn recorded_address_of(&self, node: NodeId) -> Option<String> {
        let place = self.place();
        let Place::Group(known) = &*place else { return None };
        known.members.records.get(&node).map(|record| record.address.clone())
    }

    /// The address at which to try `node`: the configured address (`told`), or the latest known one if the configured
    /// one has failed.
    pub fn way_to(&self, node: NodeId, told: SocketAddr) -> SocketAddr {
        mutate!(self.mutants, (), FoundingOwnListOnly => return told);
        if !self.elsewhere().contains(&node) {
            return told;
        }
        if let Some(assigned) = self.assigned().get(&node) {
            return *assigned;
        }
        // A leader that has moved while this node was down sends the new record only after this node has responded.
        let advertised = self.moved.lock().unwrap_or_else(PoisonError::into_inner).get(&node).cloned();
        let latest = [advertised, self.recorded_address_of(node)].into_iter().flatten();
        latest.filter_map(|address| one_dialable(&address)).find(|address| *address != told).unwrap_or(told)
    }

    /// Records that `node` was unreachable at the address from [`Self::way_to`]. The next attempt uses its other
    /// address.
    pub fn missed(&self, node: NodeId) {
        let mut elsewhere = self.elsewhere();
        if !elsewhere.remove(&node) {
            elsewhere.insert(node);
        }
    }

    fn elsewhere(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.elsewhere.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The addresses of all members, for a client that knows this node alone.
    ///
    /// A node without a group returns the members of a group only if that group has removed it or has recorded it at
    /// its address. Any other group may be in the node's list by mistake, and clients must not be sent there.
    pub fn addresses(&self) -> Vec<String> {
        let of = |members: &Membership| {
            let records = members.records.values().map(|record| record.address.clone());
            records.filter(|address| !address.is_empty()).collect()
        };
        if let Place::Group(known) = &*self.place() {
            return of(&known.members);
        }
        let found = self.found();
        let is_recorded = found.records.get(&self.id()).is_some_and(|own| own.address == self.own_address());
        if is_recorded || found.has_lost(self.id()) { of(&found) } else { Vec::new() }
    }

    /// The members of the last group that this node discovered before it became a member.
    pub fn found(&self) -> MutexGuard<'_, Membership> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether `node` is a former member. IDs of former members are never reused.
    pub fn has_lost(&self, node: NodeId) -> bool {
        matches!(&*self.place(), Place::Group(known) if known.committed.0.has_lost(node))
    }

    /// Records that the group has reported this node's removal.
    pub fn removed(&self) {
        self.removed.store(true, Ordering::Relaxed);
    }

    /// Whether this node has left its group or is about to, according to its own log. The other members may know more. A node
    /// may also be removed before it has learned of its group.
    pub fn has_left(&self) -> bool {
        if let Place::Group(known) = &*self.place() {
            return self.is_removed()
                || self.fencing.fenced_by().is_some()
                || known.members.has_lost(self.id());
        }
        self.found().has_lost(self.id())
    }

    /// Whether the group has reported this node's removal.
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Like [`MembershipState::hello`], but the receiver rejects the stream unless it has the store ID that the group
    /// has recorded for `to`.
    pub fn hello_to_member(&self, to: NodeId) -> pb::Hello {
        pb::Hello { to_store: self.store_of(to).0, ..self.hello(to) }
    }

    /// Returns the node ID and store ID of the sender of `hello`, or an error if the sender must be rejected. Returns
    /// `None` while this node has no group, because it cannot process messages yet.
    pub fn admit(&self, hello: &pb::Hello) -> Result<Option<(NodeId, StoreId)>, String> {
        let from = self.identity.check_group(hello)?;
        if hello.to_store != 0 && hello.to_store != self.store.0 {
            return Err(format!(
                "{from} expects {} to have a different data directory (store ID mismatch)",
                self.identity.id
            ));
        }
        let place = self.place();
        let Place::Group(known) = &*place else { return Ok(None) };
        // A member that this node does not know yet may lead it, or need its vote: this node's log may end before the
        // entry that added that member. A node that knows this node's data directory belongs to the same group.
        let is_of_group = hello.known_store != 0 && hello.known_store == self.store.0;
        let is_recorded = hello.store != 0 && known.members.store_of(from) == Some(StoreId(hello.store));
        if let Err(rejection) = self.fencing.check_peer(hello, is_of_group || is_recorded, self.mutants) {
            if !is_of_group && hello.known_store != 0 {
                self.note_claim(from);
            }
            return Err(rejection.to_string());
        }
        if known.committed.0.has_lost(from) {
            // A node that gets this error counts as removed until it restarts. So a node of another group must not get it.
            let is_told = is_of_group || hello.known_store == 0;
            return Err(format!(
                "{from} {}",
                if is_told { REMOVED } else { "is not a member of this group" }
            ));
        }
        let is_known = known.members.members().contains(&from) || self.identity.nodes.contains_key(&from);
        // Of two members of a group, the one that is further in its log knows the other's data directory. If neither does,
        // the address of this node is in the list of another group by mistake, and the groups have the same name.
        let store = StoreId(hello.store);
        let record = known.members.records.get(&from);
        let is_other = record.is_none_or(|record| record.store != StoreId(0) && record.store != store);
        // A member may know no directory of this node because it began before directories were recorded. A sender that is no
        // member and knows none is of another group, which has added a node at this address and waits for it.
        let may_be_early = hello.known_store == 0 && known.members.members().contains(&from);
        let is_foreign = mutate!(self.mutants, !may_be_early && store != StoreId(0) && is_other,
            FoundingOtherGroupHeard => false);
        if !is_of_group && (!is_known || is_foreign) {
            if hello.known_store != 0 {
                self.note_claim(from);
            }
            return Err(format!("{from} is not a member of this group"));
        }
        if known.members.store_of(from).is_none() && store != StoreId(0) {
            self.heard.lock().unwrap_or_else(PoisonError::into_inner).insert(from, store);
        }
        let mut moved = self.moved.lock().unwrap_or_else(PoisonError::into_inner);
        if record.is_some_and(|record| has_moved(record, store, &hello.address)) {
            moved.insert(from, hello.address.clone());
        } else {
            moved.remove(&from);
        }
        match one_dialable(&hello.address).filter(|_| !is_known) {
            Some(address) => self.unlisted().insert(from, address),
            None => self.unlisted().remove(&from),
        };
        self.log_versions().insert(from, hello.log_version);
        Ok(Some((from, store)))
    }

    /// The address that `node` has advertised, if it is a member that this node's log does not list yet.
    pub fn unlisted_address_of(&self, node: NodeId) -> Option<SocketAddr> {
        let address = self.unlisted().get(&node).copied();
        address.filter(|_| self.recorded_address_of(node).is_none())
    }

    fn unlisted(&self) -> MutexGuard<'_, BTreeMap<NodeId, SocketAddr>> {
        self.unlisted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn log_versions(&self) -> MutexGuard<'_, BTreeMap<NodeId, u32>> {
        self.log_versions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether all members can apply entries of this log version. A member that has not contacted this node since
    /// startup may run any version from the one that the group has recorded.
    pub fn all_apply(&self, log_version: u32) -> bool {
        if mutate!(self.mutants, self.fencing.identities().log_version >= log_version, TxnNeedsEveryMember => false)
        {
            return true;
        }
        let place = self.place();
        let Place::Group(known) = &*place else { return false };
        let versions = self.log_versions();
        let applies = |node: &NodeId| {
            *node == self.identity.id || versions.get(node).is_some_and(|version| *version >= log_version)
        };
        known.members.members().iter().all(applies)
    }

    /// Whether some member has contacted this node with a version that cannot apply entries of this log version.
    pub fn knows_member_below(&self, log_version: u32) -> bool {
        let place = self.place();
        let Place::Group(known) = &*place else { return false };
        let versions = self.log_versions();
        known
            .members
            .members()
            .iter()
            .any(|node| versions.get(node).is_some_and(|version| *version < log_version))
    }

    /// Whether the group has recorded the store IDs of its members.
    pub fn has_records(&self) -> bool {
        matches!(&*self.place(), Place::Group(known) if !known.committed.0.records.is_empty())
    }

    /// Notes the version of a node with which this one may bootstrap a group.
    pub fn note_bootstrap_version(&self, hello: &pb::Hello) {
        if matches!(&*self.place(), Place::Nowhere(_)) {
            self.log_versions().insert(NodeId(hello.from), hello.log_version);
        }
    }

    /// The log version that all `members` of a group that this node bootstraps can apply. Returns `None` until each of
    /// them has contacted this process; their agreement alone may date from before its restart.
    pub fn common_log_version(&self, members: &Membership) -> Option<u32> {
        let versions = self.log_versions();
        let mut others = members.members().into_iter().filter(|node| *node != self.id());
        others.try_fold(crate::replica::LOG_VERSION, |common, node| Some(common.min(*versions.get(&node)?)))
    }

    /// Answers a discovery request received at `now`. `None` means that the sender should retry.
    pub fn answer(&self, from: NodeId, question: &Newcomer, address: &str, now: Moment) -> Option<Standing> {
        match &*self.place() {
            Place::Nowhere(founding) => {
                let own = founding.newcomer();
                if own.list.contains(&from) && own.met.get(&from) != Some(&question.store) {
                    self.stirred.notify_one();
                }
                Some(Standing::Newcomer(own.clone()))
            }
            Place::Deciding => None,
            Place::Group(Known { members, committed: (membership, term) }) => {
                let stranger = Stranger { store: question.store, address: address.to_owned() };
                let is_known = members.store_of(from) == Some(question.store);
                let may_come =
                    members.members().contains(&from) && stranger.may_be(members.records.get(&from));
                if may_come && !is_known && self.strangers.note(from, stranger, now) {
                    let node = self.identity.id;
                    tracing::warn!(target: "eraft::node", %node, "{}", has_come(from, membership));
                }
                Some(Standing::Member { store: self.store, membership: membership.clone(), term: *term })
            }
        }
    }

    /// The nodes that come `now` under a member's id with an empty data directory.
    fn strangers(&self, now: Moment) -> BTreeMap<NodeId, Stranger> {
        self.strangers.present(mutate!(self.mutants, now, FoundingStrangerKept => Moment::default()))
    }

    /// Returns the members whose recorded address is advertised `now` by a node with a different store ID. The member's own
    /// process has then most likely exited.
    pub fn displaced(&self, membership: &Membership, now: Moment) -> impl Iterator<Item = NodeId> {
        self.strangers(now).into_iter().filter_map(|(node, stranger)| {
            let record = membership.records.get(&node)?;
            (record.address == stranger.address && record.store != stranger.store).then_some(node)
        })
    }

    /// Resolves when a discovery request arrives from a node that this node has not reached yet.
    pub async fn stirred(&self) {
        self.stirred.notified().await;
    }

    /// Runs `step` on the bootstrap state. Returns `None` if discovery has finished.
    pub fn founding<T>(&self, step: impl FnOnce(&mut Founding) -> T) -> Option<T> {
        match &mut *self.place() {
            Place::Nowhere(founding) => Some(step(founding)),
            Place::Deciding | Place::Group(_) => None,
        }
    }

    /// Ends discovery because the node is becoming a member. From now on, the node never reports that it has no group.
    pub fn decide(&self) {
        *self.place() = Place::Deciding;
    }

    /// Updates the membership from the log of `raft`. Called after a membership change or when the commit index
    /// advances.
    pub fn belongs_as(&self, raft: &Raft) {
        *self.place() = Place::Group(Known::of(raft));
        self.changed.notify_waiters();
    }

    /// Returns the records that the group of `membership` should have, or `None` if they are up to date. There are
    /// three kinds of updates: unrecorded store IDs, once all members have reported theirs; the empty directory with
    /// which a member connects `now`, if its old directory `is_silent`; and the addresses of members that have moved.
    pub fn to_record(
        &self,
        membership: &Membership,
        now: Moment,
        is_silent: impl Fn(NodeId) -> bool,
    ) -> Option<Records> {
        let strangers = self.strangers(now);
        let mut moved = self.moved.lock().unwrap_or_else(PoisonError::into_inner).clone();
        moved.insert(self.id(), self.own_address());
        let new_address = |node: &NodeId, record: &MemberRecord| match self.assigned().get(node) {
            Some(assigned) => Some(written(*assigned)).filter(|address| *address != record.address),
            None => moved.get(node).filter(|address| has_moved(record, record.store, address)).cloned(),
        };
        let is_elsewhere = |(node, record)| new_address(node, record).is_some();
        let is_any_elsewhere = membership.records.iter().any(is_elsewhere);
        if strangers.is_empty() && !membership.records.is_empty() && !is_any_elsewhere {
            return None;
        }
        let heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut records, mut replaced) = (BTreeMap::new(), None);
        for node in membership.members() {
            let is_self = node == self.identity.id;
            let known = if is_self { Some(self.store) } else { heard.get(&node).copied() };
            let known = membership.store_of(node).or(known);
            // The member was added and has not come yet, so there is no old directory that might still be in use.
            let is_awaited = membership.store_of(node) == Some(StoreId(0));
            let stranger = strangers.get(&node).filter(|who| who.may_be(membership.records.get(&node)));
            let advertised = stranger.map(|who| who.address.as_str());
            let stranger = stranger.map(|who| who.store).filter(|store| known != Some(*store));
            let may_come = |node| !is_self && replaced.is_none() && (is_awaited || is_silent(node));
            let empty = stranger.filter(|_| may_come(node));
            let store = empty.or(known).filter(|store| *store != StoreId(0) || is_awaited)?;
            if empty.is_some() {
                replaced = Some(node);
            }
            let record = membership.records.get(&node);
            // This node's configuration may not list the member, or have another machine in its place. So the recorded
            // address takes precedence for a member that was added with it, or that advertises it.
            let told = self.identity.nodes.get(&node).copied().map(written);
            let added = record.map(|record| record.address.clone()).filter(|address| !address.is_empty());
            let is_confirmed = is_awaited || (advertised.is_some() && advertised == added.as_deref());
            let address = if is_confirmed { added.or(told) } else { told.or(added) };
            let known = record.filter(|record| record.store == store);
            let address = match known {
                Some(record) => new_address(&node, record).unwrap_or_else(|| record.address.clone()),
                None => address.unwrap_or_default(),
            };
            records.insert(node, MemberRecord { store, address });
        }
        (records != membership.records).then_some((records, replaced))
    }
}

/// Returns the latest membership of `log` that is known to be committed.
///
/// A restart resets `commit`, and only a leader raises it again. But the election may need the vote of a node that still waits for its
/// admission. A leader appends a membership only after the previous one is committed, so all but the last one are.
fn committed_membership(log: &Log, commit: Index) -> &Membership {
    let before_last = Index(log.membership_index().0.saturating_sub(1));
    log.membership_at(commit.max(before_last))
}

impl Known {
    fn of(raft: &Raft) -> Self {
        let committed = committed_membership(raft.log(), raft.commit()).clone();
        Self { members: raft.membership().clone(), committed: (committed, raft.hard().term) }
    }
}

#[cfg(test)]
#[path = "membership_state_tests.rs"]
mod tests;
