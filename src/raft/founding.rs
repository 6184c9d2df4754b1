//! How a new group is founded. This is the one decision for which there is no majority yet.
//!
//! A node with an empty data directory may be the first of a new group, or a member whose disk was replaced. It cannot
//! tell by itself, and a vote given in error can lose acknowledged writes. So it asks all nodes of its list where they
//! belong:
//!
//! - If one of them belongs to a group, nothing is founded. The group's record names a data directory for each member:
//!   a node whose directory is named there joins, every other node stays outside.
//! - If none does, and all have met exactly the same data directories, the node with the lowest id founds the group: it
//!   writes the record, and the others find it when they ask again.
//!
//! # Why two groups cannot be founded from one list
//!
//! A group needs a majority of the directories in its record, and a directory joins one group for good. So two groups
//! of one list could only both work if one was founded while a majority of another existed already. The founder has
//! heard from *every* node, each with its present directory, that it belongs to no group and has met the present
//! directories of all others. From then on such a node can join a group only through a directory that it has met, and
//! none of those belonged to a group when it answered. Three rules keep that true:
//!
//! - What a node has met comes only from answers to its own questions, and it asks each node one question at a time. So
//!   a late answer from a directory that is gone never takes the place of a newer one.
//! - A group's record is only taken from the directory that this node met last at the answering node.
//! - An answer counts only if it names exactly the directories that the founder has met.
//!
//! Some nodes of a list never found a group without the rest: the third of three nodes may start last and have the
//! data. `sim/src/model/founding.rs` enumerates the small cases with this code.

use std::collections::{BTreeMap, BTreeSet};

use super::effect::HardState;
use super::membership::{MemberRecord, Membership};
use crate::mutants::{Mutants, planted};
use crate::types::{NodeId, StoreId, Term};

/// The answer of a node that belongs to no group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Newcomer {
    /// Its data directory.
    pub store: StoreId,
    /// The nodes with which it was told to found a group, itself included.
    pub list: BTreeSet<NodeId>,
    /// The data directory that it last saw at each node, its own included.
    pub met: BTreeMap<NodeId, StoreId>,
}

/// The answer of a node that is asked which group it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Standing {
    /// It belongs to no group.
    Newcomer(Newcomer),
    /// It belongs to the group of these members.
    Member {
        /// The answering node's data directory.
        store: StoreId,
        /// The committed members. A record that may still be truncated admits no node.
        membership: Membership,
        /// Its term, which is no lower than that in which the record was committed.
        term: Term,
    },
}

/// What a node with an empty data directory starts from when it joins or founds a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The members of its group.
    pub membership: Membership,
    /// The term and vote to start with, chosen so that the node cannot vote twice in a term.
    pub hard: HardState,
}

/// The reason why one other node keeps this one from founding or joining a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Obstacle {
    /// The other node has not answered.
    Silent,
    /// The other node is there and refuses to answer, for instance because of this node's certificate. It may have the data.
    Refuses,
    /// The other node was told another list of nodes.
    OtherList,
    /// The other node belongs to a group that knows this node's id with another data directory.
    ReplacedDisk,
    /// The other node belongs to a group without this node.
    NotMember,
}

/// A node that has no group yet, and what it has learned from the others.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Founding {
    id: NodeId,
    /// The nodes with which a group may be founded, this one included, and their addresses.
    list: BTreeMap<NodeId, String>,
    own: Newcomer,
    /// The nodes that belong to no group and have met exactly the directories that this node has met.
    agreed: BTreeSet<NodeId>,
    obstacles: BTreeMap<NodeId, Obstacle>,
    mutants: Mutants,
}

impl Founding {
    /// Starts node `id` with the empty data directory `store`; `list` has the nodes of the future group and their
    /// addresses.
    pub fn new(id: NodeId, store: StoreId, list: BTreeMap<NodeId, String>, mutants: Mutants) -> Self {
        let own = Newcomer { store, list: list.keys().copied().collect(), met: [(id, store)].into() };
        let others = list.keys().filter(|node| **node != id);
        let obstacles = others.map(|node| (*node, Obstacle::Silent)).collect();
        Self { id, list, own, agreed: BTreeSet::new(), obstacles, mutants }
    }

    /// This node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The planted bug of this node, if it has one.
    pub(crate) fn mutants(&self) -> Mutants {
        self.mutants
    }

    /// This node's description of itself. It is sent with each question and as the answer to the questions of others.
    pub fn newcomer(&self) -> &Newcomer {
        &self.own
    }

    /// The nodes that this one asks.
    pub fn others(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.own.list.iter().copied().filter(|node| *node != self.id)
    }

    /// The nodes that keep this one from a group, and why. A node that merely has to meet more of the others is not
    /// listed.
    pub fn obstacles(&self) -> &BTreeMap<NodeId, Obstacle> {
        &self.obstacles
    }

    /// The nodes that have to meet more of the others.
    pub fn undecided(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.others().filter(|node| !self.agreed.contains(node) && !self.obstacles.contains_key(node))
    }

    /// Whether this node has met every other one, so that a few more questions settle the rest.
    pub fn has_met_all(&self) -> bool {
        self.own.met.len() == self.own.list.len()
    }

    /// Returns this node's place in the group that it founds, or `None` if it is not the lowest of the list or not all
    /// nodes agree yet. The place has to be durable before any other node hears of the group.
    pub fn founds(&self) -> Option<Place> {
        let is_lowest = self.own.list.first() == Some(&self.id);
        let mut needed = self.own.list.len();
        planted!(self.mutants, FoundingByPart => needed = needed / 2 + 1);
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

    /// Takes `nodes` off the list, because an operator says that they have no data and will not start. Returns an error
    /// if one of them is this node, answers, or has said that it belongs to a group.
    pub fn leave_out(&mut self, nodes: &BTreeSet<NodeId>) -> Result<(), String> {
        if nodes.contains(&self.id) {
            return Err(format!("{} is there itself", self.id));
        }
        if let Some(node) = nodes.iter().find(|node| self.belongs_to_a_group(**node)) {
            return Err(format!(
                "{node} belongs to a group, and may be the only one that has its data; if it is gone for good, start the other \
                 nodes again first"
            ));
        }
        if let Some(node) = nodes.iter().find(|node| self.obstacles.get(node) == Some(&Obstacle::Refuses)) {
            return Err(format!(
                "{node} is there, and may have the data, but refuses {}; `eraft status` says why",
                self.id
            ));
        }
        let is_silent = |node: &NodeId| self.obstacles.get(node) == Some(&Obstacle::Silent);
        if let Some(node) = nodes.iter().find(|node| self.own.list.contains(node) && !is_silent(node)) {
            return Err(format!("{node} answers, so it cannot be left out"));
        }
        self.own.list.retain(|node| !nodes.contains(node));
        self.own.met.retain(|node, _| !nodes.contains(node));
        self.obstacles.retain(|node, _| !nodes.contains(node));
        // The others agreed to the longer list.
        self.agreed.clear();
        Ok(())
    }

    fn belongs_to_a_group(&self, node: NodeId) -> bool {
        matches!(self.obstacles.get(&node), Some(Obstacle::ReplacedDisk | Obstacle::NotMember))
    }

    /// Notes that `from` did not answer.
    pub fn silent(&mut self, from: NodeId) {
        self.unheard(from, Obstacle::Silent);
    }

    /// Notes that `from` is there and refuses to answer. An operator cannot leave it out.
    pub fn refused(&mut self, from: NodeId) {
        self.unheard(from, Obstacle::Refuses);
    }

    fn unheard(&mut self, from: NodeId, obstacle: Obstacle) {
        if self.own.list.contains(&from) {
            self.agreed.remove(&from);
            // A node that belongs to a group has its data, also while it does not answer.
            if !self.belongs_to_a_group(from) {
                self.obstacles.insert(from, obstacle);
            }
        }
    }

    /// Takes the answer of `from` to the latest question. Returns this node's place in its group if the answer names
    /// it; the place has to be durable before the node takes part.
    pub fn answered(&mut self, from: NodeId, standing: Standing) -> Option<Place> {
        if !self.own.list.contains(&from) {
            return None;
        }
        let store = match &standing {
            Standing::Newcomer(newcomer) => newcomer.store,
            Standing::Member { store, .. } => *store,
        };
        if self.own.met.insert(from, store) != Some(store) {
            // The others agreed to another set of directories.
            self.agreed.clear();
        }
        self.agreed.remove(&from);
        self.obstacles.remove(&from);
        match standing {
            Standing::Newcomer(newcomer) if newcomer.list != self.own.list => {
                self.obstacles.insert(from, Obstacle::OtherList);
            }
            Standing::Newcomer(newcomer) => {
                let mut agrees = newcomer.met == self.own.met && self.has_met_all();
                planted!(self.mutants, FoundingByPart => agrees = true);
                planted!(self.mutants, FoundingStoresNotCompared => agrees = true);
                if agrees {
                    self.agreed.insert(from);
                }
            }
            Standing::Member { membership, term, .. } => match membership.store_of(self.id) {
                Some(store) if store == self.own.store => {
                    return Some(Place { membership, hard: HardState::of_newcomer(self.id, term) });
                }
                None if !membership.members().contains(&self.id) => {
                    self.obstacles.insert(from, Obstacle::NotMember);
                }
                other => {
                    planted!(self.mutants, FoundingEmptyDiskVotes => if other.is_some() {
                        return Some(Place { membership, hard: HardState::default() });
                    });
                    self.obstacles.insert(from, Obstacle::ReplacedDisk);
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

    fn founder_of(nodes: u64) -> Founding {
        let list = (1..=nodes).map(|node| (NodeId(node), String::new())).collect();
        Founding::new(FOUNDER, StoreId(1), list, Mutants::default())
    }

    /// The answer of an empty node that has met the nodes `met` of the list `list`.
    fn empty(node: u64, list: &[u64], met: &[u64]) -> Standing {
        Standing::Newcomer(Newcomer {
            store: StoreId(node),
            list: list.iter().copied().map(NodeId).collect(),
            met: met.iter().map(|node| (NodeId(*node), StoreId(*node))).collect(),
        })
    }

    /// The third node came while the second was still missing, and broke before that one came.
    #[test]
    fn a_node_that_answered_once_and_is_gone_can_be_left_out() {
        let (mut founding, gone) = (founder_of(3), BTreeSet::from([NodeId(3)]));
        founding.answered(NodeId(3), empty(3, &[1, 2, 3], &[1, 3]));
        assert!(founding.leave_out(&gone).unwrap_err().contains("n3 answers"));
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
    fn a_node_that_has_a_group_is_never_left_out() {
        let mut founding = founder_of(3);
        let record = |id| (NodeId(id), MemberRecord { store: StoreId(10 * id), address: String::new() });
        let membership = Membership::founded([1, 2, 3].into_iter().map(record).collect());
        let standing = Standing::Member { store: StoreId(30), membership, term: Term(1) };
        assert_eq!(founding.answered(NodeId(3), standing), None);
        founding.silent(NodeId(3));
        assert!(founding.leave_out(&[NodeId(3)].into()).unwrap_err().contains("n3 belongs to a group"));
    }

    /// A node with an empty disk and a wrong certificate once founded a second group, because those of the first one would not
    /// speak to it.
    #[test]
    fn a_node_that_refuses_to_answer_is_never_left_out() {
        let (mut founding, others) = (founder_of(3), BTreeSet::from([NodeId(2), NodeId(3)]));
        founding.refused(NodeId(2));
        assert!(founding.leave_out(&others).unwrap_err().starts_with("n2 is there"));
        founding.silent(NodeId(2));
        assert_eq!(founding.leave_out(&others), Ok(()), "it is gone by now");
    }

    #[test]
    fn a_node_that_does_not_reach_all_others_is_named() {
        let mut founding = founder_of(3);
        let undecided = |founding: &Founding| founding.undecided().collect::<Vec<_>>();
        assert!(undecided(&founding).is_empty(), "nobody has answered");
        founding.answered(NodeId(3), empty(3, &[1, 2, 3], &[1, 2, 3]));
        founding.answered(NodeId(2), empty(2, &[1, 2, 3], &[1, 2]));
        founding.answered(NodeId(3), empty(3, &[1, 2, 3], &[1, 2, 3]));
        assert_eq!(undecided(&founding), [NodeId(2)]);
    }
}
