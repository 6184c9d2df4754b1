//! Group membership: voters and learners, with two sets of voters during a change (joint consensus,
//! dissertation section 4.3).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use eraft_base::types::{NodeId, StoreId};

/// The store ID and address recorded for a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MemberRecord {
    /// The ID of the member's data directory. A different directory under the same node ID does not count as
    /// this member, because it lacks the member's votes and acknowledged entries.
    pub store: StoreId,
    /// The member's advertised address when the record was written, as `HOST:PORT`.
    pub address: String,
}

/// The members of a group. While `outgoing` is not empty, decisions need a majority of `voters` *and* one of
/// `outgoing`.
#[derive(Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Membership {
    /// The voters; during a change, the incoming voters.
    pub voters: BTreeSet<NodeId>,
    /// The previous voters during joint consensus; otherwise empty.
    pub outgoing: BTreeSet<NodeId>,
    /// The non-voting members, which only replicate the log.
    pub learners: BTreeSet<NodeId>,
    /// The members' store IDs and addresses. In a group created by a version that did not record them, this
    /// is empty until the leader has learned them from all members.
    pub records: BTreeMap<NodeId, MemberRecord>,
    /// The nodes that have been or are being removed. Their IDs are never reused.
    pub removed: BTreeSet<NodeId>,
}

/// Leaves out `records` and `removed` where they are empty.
impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Membership");
        shown.field("voters", &self.voters).field("outgoing", &self.outgoing);
        shown.field("learners", &self.learners);
        if !self.records.is_empty() {
            shown.field("records", &self.records);
        }
        if !self.removed.is_empty() {
            shown.field("removed", &self.removed);
        }
        shown.finish()
    }
}

impl Membership {
    /// A group with these voters, without records.
    pub fn of(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self { voters: voters.into_iter().collect(), ..Self::default() }
    }

    /// The initial membership of a newly bootstrapped group, in which every member is a voter.
    pub fn founded(records: BTreeMap<NodeId, MemberRecord>) -> Self {
        Self { voters: records.keys().copied().collect(), records, ..Self::default() }
    }

    /// Returns the next membership in the transition to `to`: a joint membership if the voters differ,
    /// otherwise `to` itself.
    pub fn towards(&self, to: Membership) -> Membership {
        if self.voters == to.voters {
            return to;
        }
        let mut records = self.records.clone();
        records.extend(to.records);
        Membership { outgoing: self.voters.clone(), records, ..to }
    }

    /// The membership after leaving joint consensus.
    pub fn after_change(&self) -> Membership {
        let mut after = Membership { outgoing: BTreeSet::new(), ..self.clone() };
        let members = after.members();
        after.records.retain(|node, _| members.contains(node));
        after
    }

    /// Whether `node` is a former member whose removal is complete.
    pub fn has_lost(&self, node: NodeId) -> bool {
        self.removed.contains(&node) && !self.members().contains(&node)
    }

    /// The ID for a new member: one more than the highest ID ever assigned.
    pub fn next_id(&self) -> NodeId {
        let members = self.members();
        let last = members.iter().chain(&self.removed).max();
        NodeId(last.map_or(1, |node| node.0 + 1))
    }

    /// The store ID recorded for `node`, if any.
    pub fn store_of(&self, node: NodeId) -> Option<StoreId> {
        self.records.get(&node).map(|record| record.store)
    }

    /// Whether `store` is the data directory of member `node`. Also true if no store ID is recorded.
    pub fn is_member_at(&self, node: NodeId, store: StoreId) -> bool {
        self.store_of(node).is_none_or(|known| known == store)
    }

    /// Whether `node` is a voter in the incoming or the outgoing set.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// All voters and learners.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// The combined size of `voters`, `outgoing` and `learners`. A node in two sets counts twice.
    pub fn len(&self) -> usize {
        self.voters.len() + self.outgoing.len() + self.learners.len()
    }

    /// True if the group has no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
