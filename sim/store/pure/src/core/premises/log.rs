//! The log that a node must have, and the quorums of its latest membership.

use std::collections::{BTreeSet, VecDeque};

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Base, Entry, Log, Membership, Payload, Position, WriteId};

/// More nodes than a simulated group has, together with the non-members that a probe invents.
const NODES_MAX: usize = 24;

/// A set of nodes. Every step builds several, so it does not allocate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Nodes {
    /// The IDs in ascending order, followed by zeros.
    ids: [u16; NODES_MAX],
    count: usize,
}

impl Nodes {
    pub fn of(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        nodes.into_iter().fold(Self::default(), Self::with)
    }

    pub fn with(mut self, node: NodeId) -> Self {
        let id = u16::try_from(node.0).expect("simulated nodes have small IDs");
        if let Err(place) = self.ids[..self.count].binary_search(&id) {
            self.ids.copy_within(place..self.count, place + 1);
            self.ids[place] = id;
            self.count += 1;
        }
        self
    }

    pub fn without(self, node: NodeId) -> Self {
        Self::of(self.iter().filter(|other| *other != node))
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.ids[..self.count].iter().any(|id| u64::from(*id) == node.0)
    }

    pub fn iter(self) -> impl Iterator<Item = NodeId> {
        (0..self.count).map(move |place| NodeId(self.ids[place].into()))
    }
}

/// The node sets of a membership.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Quorums {
    incoming: Nodes,
    outgoing: Nodes,
    /// The voters of both halves of a joint membership.
    pub voters: Nodes,
    /// The voters and learners.
    pub members: Nodes,
}

impl Quorums {
    pub fn of(membership: &Membership) -> Self {
        let nodes = |set: &BTreeSet<NodeId>| Nodes::of(set.iter().copied());
        let (incoming, outgoing) = (nodes(&membership.voters), nodes(&membership.outgoing));
        let voters = outgoing.iter().fold(incoming, Nodes::with);
        Self {
            incoming,
            outgoing,
            voters,
            members: membership.learners.iter().copied().fold(voters, Nodes::with),
        }
    }

    pub fn is_joint(&self) -> bool {
        self.outgoing.count > 0
    }

    /// Whether `nodes` include more than half of the voters, in both halves of a joint membership.
    pub fn is_quorum(&self, nodes: Nodes) -> bool {
        let has_majority =
            |half: Nodes| 2 * half.iter().filter(|voter| nodes.has(*voter)).count() > half.count;
        has_majority(self.incoming) && (!self.is_joint() || has_majority(self.outgoing))
    }
}

/// The change that one step must make to the log. The fields are those of [`eraft_raft::Persist`].
#[derive(Debug, Default)]
pub(super) struct LogWrite {
    pub base: Option<Base>,
    pub truncate: Option<Index>,
    pub append: Vec<Entry>,
}

/// A log in which each entry remembers the write that makes it durable.
#[derive(Clone)]
pub(super) struct ShadowLog {
    pub base: Position,
    pub last: Position,
    pub quorums: Quorums,
    /// The index of the latest membership entry, or of the base if there is none.
    pub membership_index: Index,
    base_membership: Membership,
    entries: VecDeque<(Entry, WriteId)>,
}

impl ShadowLog {
    /// Copies the entries of a log that was just read from disk.
    pub fn open(log: &Log) -> Self {
        let Base { position, membership } = log.base_with_membership();
        let entries = log.range(log.first_index(), log.last().index);
        let mut shadow = Self {
            base: position,
            last: position,
            quorums: Quorums::default(),
            membership_index: position.index,
            base_membership: membership,
            entries: entries.map(|entry| (entry.clone(), WriteId(0))).collect(),
        };
        shadow.refresh(true);
        shadow
    }

    fn slot(&self, index: Index) -> Option<&(Entry, WriteId)> {
        self.entries.get(index.0.checked_sub(self.base.index.0 + 1)? as usize)
    }

    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.slot(index).map(|(entry, _)| entry)
    }

    /// The entries after `index`.
    pub fn after(&self, index: Index) -> impl DoubleEndedIterator<Item = &Entry> {
        let skipped = (index.0.saturating_sub(self.base.index.0) as usize).min(self.entries.len());
        self.entries.range(skipped..).map(|(entry, _)| entry)
    }

    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            Some(self.base.term)
        } else {
            self.entry(index).map(|entry| entry.term)
        }
    }

    /// The write that makes the entry at `index` durable; zero if the entry is compacted or was read from disk.
    pub fn write_of(&self, index: Index) -> WriteId {
        self.slot(index).map_or(WriteId(0), |(_, write)| *write)
    }

    /// The last durable index, if the writes up to `completed` are durable.
    pub fn durable(&self, completed: WriteId) -> Index {
        let mut index = self.last.index;
        while self.write_of(index) > completed {
            index.0 -= 1;
        }
        index
    }

    /// The membership in effect at `index`, and the index that set it.
    pub fn membership_at(&self, index: Index) -> (Index, &Membership) {
        let latest = self.after(Index(0)).rev().find_map(|entry| match &entry.payload {
            Payload::Membership(membership) if entry.index <= index => Some((entry.index, membership)),
            _ => None,
        });
        latest.unwrap_or((self.base.index, &self.base_membership))
    }

    pub fn membership(&self) -> &Membership {
        self.membership_at(self.last.index).1
    }

    /// Applies `write`, which has the given ID. Returns whether the membership may have changed.
    pub fn apply(&mut self, write: LogWrite, id: WriteId) -> bool {
        let is_membership = |entry: &Entry| matches!(entry.payload, Payload::Membership(_));
        let reconfigures =
            write.base.is_some() || write.truncate.is_some() || write.append.iter().any(is_membership);
        if let Some(Base { position, membership }) = write.base {
            let is_held = self.term_at(position.index) == Some(position.term);
            self.base_membership =
                if is_held { self.membership_at(position.index).1.clone() } else { membership };
            self.entries.retain(|(entry, _)| entry.index > position.index);
            self.base = position;
        }
        if let Some(from) = write.truncate {
            self.entries.retain(|(entry, _)| entry.index < from);
        }
        self.entries.extend(write.append.into_iter().map(|entry| (entry, id)));
        self.refresh(reconfigures);
        reconfigures
    }

    fn refresh(&mut self, reconfigures: bool) {
        self.last = self.entries.back().map_or(self.base, |(entry, _)| entry.position());
        if reconfigures {
            let (index, membership) = self.membership_at(self.last.index);
            (self.membership_index, self.quorums) = (index, Quorums::of(membership));
        }
    }
}
