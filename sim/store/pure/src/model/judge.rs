//! Checks every state of a group against the safety properties in figure 3 of the Raft paper.
//!
//! The scheduler's invariants observe the protocol's individual actions, whereas this module compares disks
//! and logs after each step. Ghost state tracks what a single state does not show: the leader of each term,
//! the term in which each entry was committed, and the commit index that each read must observe.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Entry, Membership, Raft, RequestId, quorum};

use super::group::Group;
use super::shared::Shared;
use super::state::State;
use crate::core::node::Node;
use crate::invariants::adjacent_majorities;
use crate::invariants::chain::hash_entry;

/// Whether a state is free of one kind of violation.
type Holds = fn(&Group, &State) -> bool;

macro_rules! oracles {
    ($($id:literal)*) => {
        /// The properties checked in every state.
        pub const ORACLES: &[(&str, Holds)] =
            &[$(($id, |_, state| state.broken().is_none_or(|(oracle, _)| oracle != $id))),*];
    };
}

oracles! {
    "raft.election_safety"
    "raft.log_matching"
    "raft.leader_completeness"
    "raft.state_machine_safety"
    "raft.commit_current_term"
    "raft.ack_durable"
    "raft.quorum"
    "raft.adjacent_majorities"
    "raft.read_index"
    "sim.panic"
}

/// An entry that some node took for committed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Committed {
    entry: Entry,
    hash: u64,
    in_term: Term,
    /// The members by which it was counted.
    members: Shared<Membership>,
}

/// Ghost state: history that is tracked only for checking properties.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ghost {
    /// The oracles to check; empty means all.
    oracles: Vec<&'static str>,
    leaders: BTreeMap<Term, NodeId>,
    committed: Vec<Committed>,
    /// The pending reads, each with the commit index at its arrival.
    reads: BTreeMap<RequestId, Index>,
    reads_answered: u8,
    broken: Option<(&'static str, String)>,
}

impl Ghost {
    /// Creates the ghost state of a new group. Only `oracles` are checked, or all oracles if the list is
    /// empty.
    pub fn new(oracles: Vec<&'static str>) -> Self {
        Self { oracles, ..Self::default() }
    }

    /// The violation, if there is one.
    pub fn broken(&self) -> Option<(&'static str, &str)> {
        self.broken.as_ref().map(|(oracle, message)| (*oracle, message.as_str()))
    }

    /// Whether a client's command is committed.
    pub fn holds_a_command(&self) -> bool {
        let is_command = |entry: &Entry| matches!(entry.payload, eraft_raft::Payload::Command(_));
        self.committed.iter().any(|committed| is_command(&committed.entry))
    }

    /// Whether an entry was committed in a later term than its own.
    pub fn holds_an_inherited_entry(&self) -> bool {
        self.committed.iter().any(|committed| committed.entry.term < committed.in_term)
    }

    /// Reads that were answered.
    pub fn reads_answered(&self) -> u8 {
        self.reads_answered
    }

    /// Records a panic of the core as a violation.
    pub fn panicked(&mut self, message: String) {
        self.break_with("sim.panic", message);
    }

    /// Records the arrival of a read.
    pub fn read_asked(&mut self, request: RequestId) {
        self.reads.insert(request, Index(self.committed.len() as u64));
    }

    /// Checks that the read index `index` covers everything committed before the read arrived.
    pub fn read_answered(&mut self, request: RequestId, index: Index) {
        self.reads_answered += 1;
        if let Some(committed) = self.reads.remove(&request)
            && index < committed
        {
            let message = format!("a read is answered at {index}; {committed} was committed when it came");
            self.break_with("raft.read_index", message);
        }
    }

    fn break_with(&mut self, oracle: &'static str, message: String) {
        if self.oracles.is_empty() || self.oracles.contains(&oracle) {
            self.broken.get_or_insert((oracle, message));
        }
    }

    /// Checks the state after a step of node `at`, whose previous state is `before`. `has_vote` tells whether
    /// a node voted for it in a given term.
    pub fn judge(
        &mut self,
        nodes: &[Shared<Node>],
        at: usize,
        before: &Raft,
        has_vote: impl Fn(NodeId, Term) -> bool,
    ) {
        let Some(raft) = &nodes[at].raft else { return };
        self.elections(raft, before, has_vote);
        self.members(raft, before);
        self.commits(nodes, raft, before);
        self.disks(nodes, raft);
        self.logs(nodes, at);
    }

    fn elections(&mut self, raft: &Raft, before: &Raft, has_vote: impl Fn(NodeId, Term) -> bool) {
        let (id, term) = (raft.id(), raft.hard().term);
        if !raft.is_leader() {
            return;
        }
        let has_voted = |node| node == id || has_vote(node, term);
        if !before.is_leader() && !quorum::is_quorum(before.membership(), has_voted) {
            let message = format!("{id} leads term {term} without the votes of a quorum");
            self.break_with("raft.quorum", message);
        }
        let leader = *self.leaders.entry(term).or_insert(id);
        if leader != id {
            return self
                .break_with("raft.election_safety", format!("{id} leads term {term}, which {leader} led"));
        }
        self.completeness(raft);
    }

    /// Checks a membership that a leader has just appended.
    fn members(&mut self, raft: &Raft, before: &Raft) {
        let is_new = raft.log().membership_index() != before.log().membership_index();
        if raft.is_leader()
            && is_new
            && let Err((_, message)) = adjacent_majorities::judge(raft)
        {
            self.break_with("raft.adjacent_majorities", format!("{}: {message}", raft.id()));
        }
    }

    /// Checks that a leader holds what was committed in earlier terms.
    fn completeness(&mut self, raft: &Raft) {
        let lacks = |committed: &&Committed| {
            committed.in_term < raft.hard().term
                && raft.log().entry(committed.entry.index) != Some(&committed.entry)
        };
        if let Some(lost) = self.committed.iter().find(lacks) {
            let position = lost.entry.position();
            let message = format!(
                "{} leads term {} without {position:?}, which was committed in term {}",
                raft.id(),
                raft.hard().term,
                lost.in_term
            );
            self.break_with("raft.leader_completeness", message);
        }
    }

    fn commits(&mut self, nodes: &[Shared<Node>], raft: &Raft, before: &Raft) {
        let commit = raft.commit();
        if commit <= before.commit() {
            return;
        }
        let members = Shared::new(before.membership().clone());
        if raft.is_leader() && raft.log().term_at(commit) != Some(raft.hard().term) {
            let message = format!("{} commits entry {commit} of another leader by counting", raft.id());
            self.break_with("raft.commit_current_term", message);
        }
        for entry in raft.log().range(before.commit().next(), commit) {
            let known = self.committed.get(entry.index.0 as usize - 1);
            match known.map(|known| known.entry == *entry) {
                Some(true) => {}
                Some(false) => {
                    let message = format!("{} takes {entry:?} for committed; another one is", raft.id());
                    return self.break_with("raft.state_machine_safety", message);
                }
                None => {
                    let committed = Committed {
                        entry: entry.clone(),
                        hash: hash_entry(entry),
                        in_term: raft.hard().term,
                        members: members.clone(),
                    };
                    self.committed.push(committed);
                }
            }
        }
        for leader in nodes.iter().filter_map(|node| node.raft.as_ref()).filter(|raft| raft.is_leader()) {
            self.completeness(leader);
        }
    }

    /// Checks that committed entries stay on the disks of a quorum of the members that committed them, and that no node's
    /// state is ahead of its log.
    fn disks(&mut self, nodes: &[Shared<Node>], raft: &Raft) {
        let holds = |node: NodeId, committed: &Committed| {
            let disk = &nodes[node.0 as usize - 1].disk;
            disk.entry(committed.entry.index).is_some_and(|entry| hash_entry(entry) == committed.hash)
        };
        let lost = self
            .committed
            .iter()
            .find(|committed| !quorum::is_quorum(&committed.members, |node| holds(node, committed)));
        if let Some(lost) = lost {
            let message =
                format!("{:?} is committed, and not on the disks of a quorum", lost.entry.position());
            return self.break_with("raft.ack_durable", message);
        }
        let (applied, last) = (raft.applying(), nodes[raft.id().0 as usize - 1].disk.last().index);
        if applied > last {
            let message = format!("{} applies {applied}, and its disk ends at {last}", raft.id());
            self.break_with("raft.ack_durable", message);
        }
    }

    /// Checks that two logs with a common position are the same before it.
    fn logs(&mut self, nodes: &[Shared<Node>], at: usize) {
        let Some(ours) = nodes[at].raft.as_ref().map(Raft::log) else { return };
        for other in nodes.iter().filter_map(|node| node.raft.as_ref()) {
            let theirs = other.log();
            let shared = ours
                .range(ours.first_index(), ours.last().index)
                .filter(|entry| theirs.term_at(entry.index) == Some(entry.term))
                .last();
            let Some(shared) = shared else { continue };
            let same = |index| ours.entry(index) == theirs.entry(index);
            if let Some(index) = (1..=shared.index.0).map(Index).find(|index| !same(*index)) {
                let message = format!(
                    "{} and {} share {:?} and differ at {index}",
                    NodeId(at as u64 + 1),
                    other.id(),
                    shared.position()
                );
                return self.break_with("raft.log_matching", message);
            }
        }
    }
}
