//! A Raft group that consists of the real node n1 and scripted peers.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_node::replica::{Identity, Service};
use eraft_proto::admin::{MemberStatus, Status};
use eraft_proto::raft::batch::Content;
use eraft_proto::raft::{self as pb, GroupIdentity, Identities};
use eraft_raft::{Body, Entry, MemberRecord, Membership, Payload, Position};

use super::node::{ID, Node, PROMPTLY_MS};
use crate::drills::rig::{Conduct, Peer, Rig};
use crate::drills::{Checked, same};

/// A store ID that no group has recorded.
pub(super) const OTHER_STORE: u64 = 77;
/// The term in which the scripted peer n2 leads.
pub(super) const TERM: Term = Term(2);
/// The error with which members reject a node that was removed.
pub(super) const REMOVED: &str = "n1 is no member of the group any more";

/// The store ID of the scripted peer `id`.
pub(super) fn store_of(id: u64) -> u64 {
    1_000 + id
}

/// Formats node IDs as the product's messages do: `n2, n3`.
pub(super) fn names(ids: impl IntoIterator<Item = u64>) -> String {
    ids.into_iter().map(|id| format!("n{id}")).collect::<Vec<_>>().join(", ")
}

pub(super) fn identities(group: Option<GroupIdentity>) -> Identities {
    Identities { group, cluster: None, log_version: 0 }
}

/// The identity of the group of the node that reported `status`.
pub(super) fn identity_in(status: &Status) -> Option<GroupIdentity> {
    status.identities?.group
}

pub(super) fn member_in(status: &Status, id: u64) -> MemberStatus {
    status.members.iter().find(|member| member.id == id).cloned().unwrap_or_default()
}

/// The response of a member of a group to a discovery request.
pub(super) fn belongs(id: u64, membership: &Membership, identity: Option<GroupIdentity>) -> pb::Belongs {
    let (membership, identities) = (Some(membership.into()), Some(identities(identity)));
    pb::Belongs { store: store_of(id), membership, term: 1, identities }
}

pub(super) struct Group {
    rig: Rig,
    pub node: Node,
    /// The membership that the node joins. After that, a drill may edit it and append it to the node's log.
    pub membership: Membership,
    pub identity: Option<GroupIdentity>,
    peers: BTreeMap<u64, Peer>,
    /// The last entry that [`Self::append`] has sent.
    pub last: Position,
}

impl Group {
    /// Creates a key-value group of the voters 1 to `size`. The node lists all of them, and is not started yet.
    pub fn new(rig: &Rig, size: u64) -> Self {
        Self::of_service(rig, size, Service::Kv)
    }

    pub fn of_service(rig: &Rig, size: u64, service: Service) -> Self {
        let node = Node::new(rig, service);
        let own = MemberRecord { store: StoreId(OTHER_STORE), address: node.address.to_string() };
        let mut group = Self {
            rig: rig.clone(),
            node,
            membership: Membership::founded([(ID, own)].into()),
            identity: Some(GroupIdentity { id: rig.between(100, 1 << 60), epoch: 1, nonce: 11 << 32 }),
            peers: BTreeMap::new(),
            last: Position::default(),
        };
        for id in 2..=size {
            group.add_peer(id);
            group.record(id, store_of(id));
            group.membership.voters.insert(NodeId(id));
            group.node.options.identity.nodes.insert(NodeId(id), rig.peer_address(id));
        }
        group
    }

    /// Starts a scripted peer, without making it a member.
    pub fn add_peer(&mut self, id: u64) {
        let identity = Identity { id: NodeId(id), ..self.node.options.identity.clone() };
        let (address, store) = (self.rig.peer_address(id), store_of(id));
        let hello = pb::Hello { store, address: address.to_string(), run: id, ..identity.hello(ID) };
        self.peers.insert(id, Peer::start(address, hello, self.node.address));
    }

    /// Adds a learner that the node lists.
    pub fn add_learner(&mut self, id: u64) {
        self.node.options.identity.nodes.insert(NodeId(id), self.rig.peer_address(id));
        self.add_peer(id);
        self.record(id, store_of(id));
        self.membership.learners.insert(NodeId(id));
    }

    /// Adds a learner that has never connected.
    pub fn add_awaited(&mut self, id: u64) {
        self.record(id, 0);
        self.membership.learners.insert(NodeId(id));
    }

    pub fn remove(&mut self, id: u64) {
        self.membership.voters.remove(&NodeId(id));
        self.membership.learners.remove(&NodeId(id));
        self.membership.records.remove(&NodeId(id));
        self.membership.removed.insert(NodeId(id));
    }

    /// Sets the store ID in the record of `id`.
    pub fn record(&mut self, id: u64, store: u64) {
        let address = if id == ID.0 { self.node.address } else { self.rig.peer_address(id) };
        self.membership
            .records
            .insert(NodeId(id), MemberRecord { store: StoreId(store), address: address.to_string() });
    }

    pub fn peer(&self, id: u64) -> &Peer {
        &self.peers[&id]
    }

    /// Returns the hello of a node `id` that runs on `store` at its usual address.
    pub fn hello(&self, id: u64, store: u64) -> pb::Hello {
        pb::Hello { from: id, store, address: self.rig.peer_address(id).to_string(), ..self.peer(2).hello() }
    }

    /// Gives all peers the same conduct.
    pub fn set_conduct(&self, conduct: Conduct) {
        self.peers.values().for_each(|peer| peer.set_conduct(conduct));
    }

    /// Makes all peers send their next messages on new streams.
    pub fn reconnect(&self) {
        self.peers.values().for_each(|peer| peer.reconnect(self.node.address));
    }

    /// Makes n2 respond to discovery requests with the membership, in which it records the sender's store ID.
    pub fn admit(&self) {
        let (membership, identity) = (self.membership.clone(), self.identity);
        self.peer(2).script().discovery = Some(Box::new(move |request| {
            let mut membership = membership.clone();
            membership.records.entry(ID).and_modify(|record| record.store = StoreId(request.store));
            Ok(Content::Belongs(belongs(2, &membership, identity)))
        }));
    }

    /// Starts the node, and lets it join the group through n2.
    pub async fn join(&mut self) -> Checked<Status> {
        let identity = self.identity;
        self.admit();
        self.node.start().await?;
        let status = self.node.until("a member", PROMPTLY_MS, |status| status.role != "waiting").await?;
        same("the identity of the joined group", identity_in(&status), identity)?;
        self.record(ID.0, status.store);
        for peer in self.peers.values() {
            let hello = &mut peer.script().hello;
            (hello.known_store, hello.identities) = (status.store, Some(identities(identity)));
        }
        Ok(status)
    }

    /// Makes n2 send `payloads` as the leader, with all but the last `uncommitted` entries of the log committed.
    pub async fn append(&mut self, payloads: Vec<Payload>, uncommitted: u64) -> Checked<Status> {
        let (previous, mut entries) = (self.last, Vec::new());
        for payload in payloads {
            self.last = Position { index: self.last.index.next(), term: TERM };
            entries.push(Entry { index: self.last.index, term: TERM, payload });
        }
        let (last, commit) = (self.last.index.0, self.last.index.0 - uncommitted);
        self.peer(2).send(TERM, vec![Body::Append { previous, entries, commit: Index(commit) }]);
        let has_arrived = |status: &Status| (status.log_last, status.applied) == (last, commit);
        self.node.until("the leader's entries", PROMPTLY_MS, has_arrived).await
    }

    /// Appends the current [`Self::membership`] to the node's log.
    pub async fn append_membership(&mut self, is_committed: bool) -> Checked<Status> {
        self.append(vec![Payload::Membership(self.membership.clone())], u64::from(!is_committed)).await
    }
}
