//! The bootstrap protocol, which creates a new group before any quorum exists.
//!
//! A node with an empty data directory may belong to a new group, or may be an existing member whose disk was
//! replaced. It cannot tell which from local state, and voting in the second case can lose acknowledged
//! writes. It therefore polls every node in its initial member list:
//!
//! - If any of them belongs to a group, no group is bootstrapped. The group's membership records a store ID
//!   (the ID of a data directory) for each member. A node joins if its store ID is recorded there, and
//!   otherwise stays out.
//! - If none belongs to a group and all have seen exactly the same store IDs, the node with the lowest ID
//!   bootstraps the group. It persists the initial membership, which the others discover on their next poll.
//!
//! # Why one list cannot bootstrap two groups
//!
//! A group needs a majority of the stores in its membership, and a store joins one group permanently. Two
//! groups from the same list could therefore both make progress only if one was bootstrapped while a majority
//! of the other already existed. But the bootstrapping node has heard from the current store of *every* node
//! that it belongs to no group and has seen the current stores of all the others. From then on, such a node
//! can join a group only through a store that it has seen, and none of those belonged to a group when it
//! replied. Three rules maintain this:
//!
//! - A node learns store IDs only from replies to its own requests, and has at most one request in flight per
//!   peer. A delayed reply from a replaced store therefore never overwrites a newer one.
//! - A membership is accepted only from the store that this node most recently saw at the replying node.
//! - A reply counts as agreement only if it lists exactly the store IDs that the bootstrapping node has seen.
//!
//! A subset of the list never bootstraps without the rest, because the last node to start may be the one that
//! holds the data. `sim/store/pure/src/model/founding.rs` model-checks this code exhaustively for small cases.

use std::collections::{BTreeMap, BTreeSet};

use super::effect::HardState;
use super::membership::{MemberRecord, Membership};
#[cfg(feature = "mutants")]
use super::mutated;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{NodeId, StoreId, Term};

/// The bootstrap status reported by an uninitialized node (one that belongs to no group).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct UninitializedNode {
    /// The node's store ID.
    pub store: StoreId,
    /// The node's initial member list, including itself.
    pub list: BTreeSet<NodeId>,
    /// The store ID that the node last saw at each node, including itself.
    pub met: BTreeMap<NodeId, StoreId>,
}

/// A node's reply to a bootstrap poll.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum BootstrapReply {
    /// The node is uninitialized.
    Uninitialized(UninitializedNode),
    /// The node is a member of a group.
    Member {
        /// The replying node's store ID.
        store: StoreId,
        /// The committed membership. An uncommitted one could still be truncated, so it must not admit a
        /// node.
        membership: Membership,
        /// The node's term, which is at least the term in which the membership was committed.
        term: Term,
    },
}

/// The initial state of a node that bootstraps or joins a group with an empty data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The group's membership.
    pub membership: Membership,
    /// The term and vote to start with, chosen so that the node cannot vote twice in a term.
    pub hard: HardState,
}

/// The reason a peer prevents this node from bootstrapping or joining a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Obstacle {
    /// The peer has not replied.
    Silent,
    /// The peer is reachable but rejects this node, for example because of its certificate. The peer may hold
    /// the group's data.
    Refuses,
    /// The peer was started with a different initial member list.
    OtherList,
    /// The peer's group has recorded a different store ID for this node.
    ReplacedDisk,
    /// The peer belongs to a group that does not include this node.
    NotMember,
}

/// The bootstrap state of an uninitialized node, including what it has learned from its peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Bootstrap {
    id: NodeId,
    /// The initial member list with addresses, including this node.
    list: BTreeMap<NodeId, String>,
    own: UninitializedNode,
    /// The uninitialized peers that have seen exactly the same store IDs as this node.
    agreed: BTreeSet<NodeId>,
    obstacles: BTreeMap<NodeId, Obstacle>,
    mutants: Mutants,
}

impl Bootstrap {
    /// Starts the bootstrap protocol for node `id`, whose empty data directory has the ID `store`. `list`
    /// holds the initial members and their addresses.
    pub fn new(id: NodeId, store: StoreId, list: BTreeMap<NodeId, String>, mutants: Mutants) -> Self {
        let own =
            UninitializedNode { store, list: list.keys().copied().collect(), met: [(id, store)].into() };
        let others = list.keys().filter(|node| **node != id);
        let obstacles = others.map(|node| (*node, Obstacle::Silent)).collect();
        Self { id, list, own, agreed: BTreeSet::new(), obstacles, mutants }
    }

    /// This node's ID.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The mutant enabled on this node, if any.
    pub fn mutants(&self) -> Mutants {
        self.mutants
    }

    /// This node's bootstrap status, sent with each poll and in reply to polls from peers.
    pub fn newcomer(&self) -> &UninitializedNode {
        &self.own
    }

    /// The peers to poll.
    pub fn others(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.own.list.iter().copied().filter(|node| *node != self.id)
    }

    /// The peers that block this node from bootstrapping or joining, with the reason for each. Excludes peers
    /// that have merely not yet seen all the others.
    pub fn obstacles(&self) -> &BTreeMap<NodeId, Obstacle> {
        &self.obstacles
    }

    /// The peers that have replied but have not yet seen the same store IDs as this node.
    pub fn undecided(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.others().filter(|node| !self.agreed.contains(node) && !self.obstacles.contains_key(node))
    }

    /// Whether this node has seen every peer's store ID. If so, a few more polls complete the protocol.
    pub fn has_met_all(&self) -> bool {
        self.own.met.len() == self.own.list.len()
    }

    /// Returns this node's initial state if it should bootstrap the group now: it has the lowest ID in the
    /// list and all peers agree. The caller must persist the state before any other node learns of the group.
    pub fn founds(&self) -> Option<Place> {
        let is_lowest = self.own.list.first() == Some(&self.id);
        let needed =
            mutate!(self.mutants, self.own.list.len(), FoundingByPart => self.own.list.len() / 2 + 1);
        if !is_lowest || self.agreed.len() + 1 < needed {
            return None;
        }
        let record = |(node, store): (&NodeId, &StoreId)| {
            let address = self.list.get(node).cloned().unwrap_or_default();
            (*node, MemberRecord { store: *store, address })
        };
        let membership = Membership::founded(self.own.met.iter().map(record).collect());
        Some(Place { membership, hard: HardState::default() })
    }

    /// Removes `nodes` from the initial member list, on an operator's assurance that they hold no data and
    /// will not start. Fails if any of them is this node, is reachable, or has reported that it belongs to a
    /// group.
    pub fn leave_out(&mut self, nodes: &BTreeSet<NodeId>) -> Result<(), String> {
        if nodes.contains(&self.id) {
            return Err(format!(
                "{} received this request, so it is running and cannot be excluded from the bootstrap",
                self.id
            ));
        }
        if let Some(node) = nodes.iter().find(|node| self.belongs_to_a_group(**node)) {
            return Err(format!(
                "{node} already belongs to a group and may hold the only copy of its data; if it is \
                 permanently gone, restart the other nodes first"
            ));
        }
        if let Some(node) = nodes.iter().find(|node| self.obstacles.get(node) == Some(&Obstacle::Refuses)) {
            return Err(format!(
                "{node} is running and may hold data, but rejects {}; run `eraft status` for the reason",
                self.id
            ));
        }
        let is_silent = |node: &NodeId| self.obstacles.get(node) == Some(&Obstacle::Silent);
        if let Some(node) = nodes.iter().find(|node| self.own.list.contains(node) && !is_silent(node)) {
            return Err(format!("{node} is reachable, so it cannot be excluded from the bootstrap"));
        }
        self.own.list.retain(|node| !nodes.contains(node));
        self.own.met.retain(|node, _| !nodes.contains(node));
        self.obstacles.retain(|node, _| !nodes.contains(node));
        // Earlier agreements refer to the longer list, so they no longer count.
        self.agreed.clear();
        Ok(())
    }

    fn belongs_to_a_group(&self, node: NodeId) -> bool {
        matches!(self.obstacles.get(&node), Some(Obstacle::ReplacedDisk | Obstacle::NotMember))
    }

    /// Records that `from` did not reply.
    pub fn silent(&mut self, from: NodeId) {
        self.unheard(from, Obstacle::Silent);
    }

    /// Records that `from` is reachable but rejected the poll. An operator cannot exclude such a node.
    pub fn refused(&mut self, from: NodeId) {
        self.unheard(from, Obstacle::Refuses);
    }

    fn unheard(&mut self, from: NodeId, obstacle: Obstacle) {
        if self.own.list.contains(&from) {
            self.agreed.remove(&from);
            // A member of a group holds its data even while it is unreachable.
            if !self.belongs_to_a_group(from) {
                self.obstacles.insert(from, obstacle);
            }
        }
    }

    /// Handles the reply of `from` to the latest poll. Returns this node's initial state if the reply admits
    /// it to a group. The caller must persist the state before the node participates in Raft.
    pub fn answered(&mut self, from: NodeId, standing: BootstrapReply) -> Option<Place> {
        if !self.own.list.contains(&from) {
            // A member that was added later has no part in the bootstrap, but it can report an admission.
            let BootstrapReply::Member { membership, term, .. } = standing else { return None };
            let is_admitted = membership.store_of(self.id) == Some(self.own.store);
            return is_admitted.then(|| Place { membership, hard: HardState::of_newcomer(self.id, term) });
        }
        let store = match &standing {
            BootstrapReply::Uninitialized(newcomer) => newcomer.store,
            BootstrapReply::Member { store, .. } => *store,
        };
        if self.own.met.insert(from, store) != Some(store) {
            // Earlier agreements refer to a different set of store IDs, so they no longer count.
            self.agreed.clear();
        }
        self.agreed.remove(&from);
        self.obstacles.remove(&from);
        match standing {
            BootstrapReply::Uninitialized(newcomer) if newcomer.list != self.own.list => {
                self.obstacles.insert(from, Obstacle::OtherList);
            }
            BootstrapReply::Uninitialized(newcomer) => {
                let agrees = mutate!(self.mutants, newcomer.met == self.own.met && self.has_met_all(),
                    FoundingByPart => true,
                    FoundingStoresNotCompared => true);
                if agrees {
                    self.agreed.insert(from);
                }
            }
            BootstrapReply::Member { membership, term, .. } => match membership.store_of(self.id) {
                Some(store) if store == self.own.store => {
                    return Some(Place { membership, hard: HardState::of_newcomer(self.id, term) });
                }
                None if !membership.members().contains(&self.id) => {
                    self.obstacles.insert(from, Obstacle::NotMember);
                }
                _ => {
                    mutate!(self.mutants, self.obstacles.insert(from, Obstacle::ReplacedDisk),
                        FoundingEmptyDiskVotes if membership.store_of(self.id).is_some() =>
                            return Some(mutated::rejoin_with_empty_disk(membership)));
                }
            },
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUNDER: NodeId = NodeId(1);

    fn founder_of(nodes: u64) -> Bootstrap {
        let list = (1..=nodes).map(|node| (NodeId(node), String::new())).collect();
        Bootstrap::new(FOUNDER, StoreId(1), list, Mutants::default())
    }

    /// The reply of an uninitialized node whose member list is `list` and that has seen the nodes `met`.
    fn empty(node: u64, list: &[u64], met: &[u64]) -> BootstrapReply {
        BootstrapReply::Uninitialized(UninitializedNode {
            store: StoreId(node),
            list: list.iter().copied().map(NodeId).collect(),
            met: met.iter().map(|node| (NodeId(*node), StoreId(*node))).collect(),
        })
    }

    /// Node 3 starts and then fails permanently, both before node 2 starts.
    #[test]
    fn a_node_that_answered_once_and_is_gone_can_be_left_out() {
        let (mut founding, gone) = (founder_of(3), BTreeSet::from([NodeId(3)]));
        founding.answered(NodeId(3), empty(3, &[1, 2, 3], &[1, 3]));
        assert!(founding.leave_out(&gone).unwrap_err().contains("n3 is reachable"));
        founding.silent(NodeId(3));
        founding.answered(NodeId(2), empty(2, &[1, 2, 3], &[1, 2, 3]));
        assert_eq!(
            (founding.leave_out(&gone), founding.leave_out(&gone)),
            (Ok(()), Ok(())),
            "it is run again"
        );
        assert_eq!(founding.founds(), None, "n2 has not been told yet");
        founding.answered(NodeId(2), empty(2, &[1, 2], &[1, 2]));
        let members = founding.founds().expect("both agree").membership.members();
        assert_eq!(members, [FOUNDER, NodeId(2)].into());
    }

    #[test]
    fn unlisted_member_can_report_an_admission_and_nothing_else() {
        let mut founding = founder_of(2);
        let mut answer = |own_store| {
            let record =
                |(id, store)| (NodeId(id), MemberRecord { store: StoreId(store), address: String::new() });
            let membership = Membership::founded([(1, own_store), (4, 4)].into_iter().map(record).collect());
            founding
                .answered(NodeId(4), BootstrapReply::Member { store: StoreId(4), membership, term: Term(1) })
        };
        assert!(answer(7).is_none() && answer(1).is_some());
        assert!(!founding.obstacles().contains_key(&NodeId(4)));
    }

    #[test]
    fn a_node_that_has_a_group_is_never_left_out() {
        let mut founding = founder_of(3);
        let record = |id| (NodeId(id), MemberRecord { store: StoreId(10 * id), address: String::new() });
        let membership = Membership::founded([1, 2, 3].into_iter().map(record).collect());
        let standing = BootstrapReply::Member { store: StoreId(30), membership, term: Term(1) };
        assert_eq!(founding.answered(NodeId(3), standing), None);
        founding.silent(NodeId(3));
        assert!(
            founding.leave_out(&[NodeId(3)].into()).unwrap_err().contains("n3 already belongs to a group")
        );
    }

    /// Otherwise a node with an empty disk and an invalid certificate could bootstrap a second group, because
    /// the members of the existing group reject its polls.
    #[test]
    fn a_node_that_refuses_to_answer_is_never_left_out() {
        let (mut founding, others) = (founder_of(3), BTreeSet::from([NodeId(2), NodeId(3)]));
        founding.refused(NodeId(2));
        assert!(founding.leave_out(&others).unwrap_err().starts_with("n2 is running"));
        founding.silent(NodeId(2));
        assert_eq!(founding.leave_out(&others), Ok(()), "it is gone by now");
    }

    #[test]
    fn a_node_that_does_not_reach_all_others_is_named() {
        let mut founding = founder_of(3);
        let undecided = |founding: &Bootstrap| founding.undecided().collect::<Vec<_>>();
        assert!(undecided(&founding).is_empty(), "nobody has answered");
        founding.answered(NodeId(3), empty(3, &[1, 2, 3], &[1, 2, 3]));
        founding.answered(NodeId(2), empty(2, &[1, 2, 3], &[1, 2]));
        founding.answered(NodeId(3), empty(3, &[1, 2, 3], &[1, 2, 3]));
        assert_eq!(undecided(&founding), [NodeId(2)]);
    }
}
