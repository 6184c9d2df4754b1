//! The pure state machine that decides who belongs to a group. DESIGN_MEMBERSHIP.md lists its rules.
//!
//! A node ID alone does not establish membership: the group also records the store ID of each member's data directory, and the
//! address that the member advertises. [`MembershipCore::step`] compares what a node hears with these records.
//!
//! Only `step` changes the core, and [`inputs`] lists what it accepts. All other methods are queries.
//!
//! The core performs no I/O and reads no clock. A rule that needs another node's status returns [`Ask`], and is evaluated
//! again with the answer. Each decision therefore rests on the current state, whatever has changed during the request.

mod addresses;
mod admission;
mod claims;
mod copies;
mod decision;
mod discovery;
mod epochs;
pub(crate) mod inputs;
mod notices;
mod records;
mod rollback;
mod strangers;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use crate::replica::identity::{Identity, Service};
use addresses::AddressBook;
pub(crate) use claims::Claimant;
use copies::Rejected;

use crate::replica::log_version::LogVersion;
pub(crate) use decision::{Admission, Answers, Ask, Effect, Exit, Fence, Probe, Rejection, StreamEnd};
pub(crate) use discovery::{NewGroup, Reply};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::timers::Moment;
use eraft_proto::raft as pb;
use eraft_raft::bootstrap::Bootstrap;
use eraft_raft::{Log, Membership, Raft};
use inputs::Input;
pub(crate) use records::Records;
use strangers::Strangers;

/// What a node has stored and heard about its group.
#[cfg_attr(test, derive(Clone, PartialEq, Eq, Hash))]
pub(crate) struct MembershipCore {
    identity: Identity,
    /// Whether an operator adds this node to a group, so that it was not given the list of members.
    joins: bool,
    /// This node's data directory; 0 if it was opened without a record of that.
    store: StoreId,
    /// The ID of this process.
    run: u64,
    /// The identities of the group and its cluster that are on disk.
    identities: pb::Identities,
    /// The encoded [`Fence`].
    fenced_by: Option<pb::GroupIdentity>,
    /// The latest log version that this process can apply.
    supported: LogVersion,
    /// The log version whose upgrade this node holds or has held, or 0.
    held_version: LogVersion,
    /// The held version that is on disk.
    stored_hold: LogVersion,
    phase: Phase,
    addresses: AddressBook,

    /// The members of the group that this node heard of last while it had none; empty if it has heard of none.
    found: Membership,
    /// The data directories that other nodes named, as long as the group has no record of them.
    heard: BTreeMap<NodeId, StoreId>,
    strangers: Strangers,
    /// The latest version that each peer can apply, according to its last hello.
    log_versions: BTreeMap<NodeId, LogVersion>,
    /// The members that a second process has claimed to be, and when each original process last responded.
    originals_answered: BTreeMap<NodeId, Moment>,
    /// Rejections by peers that see a second process on a copy of this data directory.
    rejected: Rejected,
    /// The nodes that expect this member on another data directory.
    claimants: BTreeMap<NodeId, Claimant>,
    /// A node of another group that counts this node as a member.
    claimed_by: Option<NodeId>,
    /// The members of the cluster that this node left by forced recovery which have since contacted it.
    returned: BTreeSet<NodeId>,
    /// Set once the group has said that this node is not a member any more.
    is_removed: bool,

    effects: Vec<Effect>,
    mutants: Mutants,
}

/// The proof that an input is applied by [`MembershipCore::step`].
pub(crate) struct Step(());

/// The state of a node's search for its group.
#[cfg_attr(test, derive(Clone, PartialEq, Eq, Hash))]
enum Phase {
    Discovering(Bootstrap),
    /// The node is becoming a member. Its record is being written, and until that is durable the node answers no
    /// question about its group.
    Entering,
    Member(Known),
}

/// What a member knows of its group.
#[cfg_attr(test, derive(Clone, PartialEq, Eq, Hash))]
struct Known {
    /// The members in force.
    members: Membership,
    /// The committed members, and a term no lower than that in which they were committed.
    committed: (Membership, Term),
}

impl MembershipCore {
    /// A member of a group. `joins` says whether an operator has added it.
    pub fn member(identity: Identity, store: StoreId, raft: &Raft, joins: bool) -> Self {
        Self::at(identity, store, Phase::Member(Known::of(raft)), joins, raft.config().mutants)
    }

    /// A node that has no group yet. `joins` says whether an operator adds it to one.
    pub fn uninitialized(identity: Identity, store: StoreId, founding: Bootstrap, joins: bool) -> Self {
        let mutants = founding.mutants();
        Self::at(identity, store, Phase::Discovering(founding), joins, mutants)
    }

    fn at(identity: Identity, store: StoreId, phase: Phase, joins: bool, mutants: Mutants) -> Self {
        let addresses = match &phase {
            Phase::Member(known) => {
                mutate!(mutants, AddressBook::of_member(&identity, store, &known.members),
                CopiesFormerAddressesDialed => AddressBook::default())
            }
            Phase::Discovering(_) | Phase::Entering => AddressBook::default(),
        };
        Self {
            identity,
            joins,
            store,
            run: 0,
            identities: pb::Identities::default(),
            fenced_by: None,
            supported: LogVersion::CURRENT,
            held_version: LogVersion::default(),
            stored_hold: LogVersion::default(),
            phase,
            addresses,
            found: Membership::default(),
            heard: BTreeMap::new(),
            strangers: Strangers::default(),
            log_versions: BTreeMap::new(),
            originals_answered: BTreeMap::new(),
            rejected: Rejected::default(),
            claimants: BTreeMap::new(),
            claimed_by: None,
            returned: BTreeSet::new(),
            is_removed: false,
            effects: Vec::new(),
            mutants,
        }
    }

    /// Sets the ID of this process to `run`.
    pub fn with_run_id(self, run: u64) -> Self {
        Self { run, ..self }
    }

    /// Sets the latest log version that this process can apply.
    pub fn supporting(self, supported: LogVersion) -> Self {
        Self { supported, ..self }
    }

    /// Restores the identities, the fence and the hold from the `record` in the data directory.
    pub fn restored(self, record: pb::GroupRecord) -> Self {
        Self {
            identities: record.identities.unwrap_or_default(),
            fenced_by: record.fenced_by,
            held_version: LogVersion(record.held_version),
            stored_hold: LogVersion(record.held_version),
            ..self
        }
    }

    /// The record that the data directory of an unfenced node needs in order to have these `identities`.
    pub fn record_with(&self, identities: pb::Identities) -> pb::GroupRecord {
        let held_version = mutate!(self.mutants, self.held_version.0, UpgradeHoldNotDurable => 0);
        pb::GroupRecord { identities: Some(identities), fenced_by: None, held_version }
    }

    /// Decides on `input`. Also returns the other work that it causes.
    pub fn step<I: Input>(&mut self, input: I) -> (I::Decision, Vec<Effect>) {
        let decision = input.apply(self, Step(()));
        (decision, std::mem::take(&mut self.effects))
    }

    /// Records and returns the `fence` that a rule has demanded, if any. A node keeps its first fence.
    fn record_fence(&mut self, fence: Option<Fence>) -> Option<Fence> {
        self.fenced_by.get_or_insert(fence?.encode(self.identities.of_group()));
        fence
    }

    fn known(&self) -> Option<&Known> {
        if let Phase::Member(known) = &self.phase { Some(known) } else { None }
    }

    /// The members in force, if this node has a group.
    fn members(&self) -> Option<&Membership> {
        self.known().map(|known| &known.members)
    }

    /// This node's ID.
    pub fn id(&self) -> NodeId {
        self.identity.id
    }

    /// The store ID of this data directory.
    pub fn store_id(&self) -> StoreId {
        self.store
    }

    /// The ID of this process.
    pub fn run_id(&self) -> u64 {
        self.run
    }

    /// Whether an operator is adding this node to an existing group. Such a node never bootstraps a group.
    pub fn joins(&self) -> bool {
        self.joins
    }

    /// Whether this node has joined or bootstrapped a group.
    pub fn is_initialized(&self) -> bool {
        self.known().is_some()
    }

    /// The members in this node's log, if it commits entries alone.
    pub fn members_if_sole_voter(&self) -> Option<Membership> {
        let members = self.members()?;
        (members.outgoing.is_empty() && members.voters.iter().eq([&self.id()])).then(|| members.clone())
    }

    /// The store ID that the group has recorded for `node`; 0 if none.
    pub fn store_of(&self, node: NodeId) -> StoreId {
        self.members().and_then(|members| members.store_of(node)).unwrap_or_default()
    }

    /// Whether the group has recorded the store IDs of its members.
    pub fn has_records(&self) -> bool {
        self.known().is_some_and(|known| !known.committed.0.records.is_empty())
    }

    /// The first frame of a stream to `to`, which identifies the sender and the receiver.
    pub fn hello(&self, to: NodeId) -> pb::Hello {
        pb::Hello {
            store: self.store.0,
            known_store: self.store_of(to).0,
            address: self.own_address(),
            run: self.run,
            identities: Some(self.identities),
            held_version: self.held_version.0,
            log_version: self.supported.0,
            ..self.identity.hello(to)
        }
    }

    /// Like [`Self::hello`], but the receiver rejects the stream unless it has the store ID that the group has recorded for `to`.
    pub fn hello_to_member(&self, to: NodeId) -> pb::Hello {
        pb::Hello { to_store: self.store_of(to).0, ..self.hello(to) }
    }

    /// The identities of this node's group and cluster. The controllers, or the only group, identify their cluster.
    pub fn identities(&self) -> pb::Identities {
        match self.identity.service {
            Service::Shard(_) => self.identities,
            Service::Kv | Service::Ctrler => {
                pb::Identities { cluster: self.identities.group, ..self.identities }
            }
        }
    }

    /// The identities as they are on disk.
    pub fn stored_identities(&self) -> pb::Identities {
        self.identities
    }

    /// The encoded [`Fence`], if this node is fenced.
    pub fn fenced_by(&self) -> Option<pb::GroupIdentity> {
        self.fenced_by
    }

    /// Whether `node` is a former member. IDs of former members are never reused.
    pub fn has_lost(&self, node: NodeId) -> bool {
        self.known().is_some_and(|known| known.committed.0.has_lost(node))
    }

    /// Whether the group has reported this node's removal.
    pub fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Whether this node has left its group or is about to, according to its own log. The other members may know more. A node
    /// may also be removed before it has learned of its group.
    pub fn has_left(&self) -> bool {
        match self.members() {
            Some(members) => self.is_removed || self.fenced_by.is_some() || members.has_lost(self.id()),
            None => self.found.has_lost(self.id()),
        }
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
mod rules_tests;
#[cfg(test)]
mod tests;
