//! Checks every state of a group against the safety properties in figure 3 of the Raft paper.
//!
//! The scheduler's invariants observe the protocol's individual actions, whereas this module compares disks
//! and logs after each step. Ghost state tracks what a single state does not show: the leader of each term,
//! the term in which each entry was committed, and the commit index that each read must observe.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Entry, Membership, Raft, RequestId};

use super::group::Group;
use super::shared::Shared;
use super::state::State;
use crate::assumptions::{Decision, Quorums};
use crate::core::node::Node;
use crate::diagnosis::Statement;
use crate::oracles::adjacent_majorities;
use crate::oracles::chain::hash_entry;
use crate::statement;
use crate::words;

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
    broken: Option<(&'static str, Statement)>,
}

impl Ghost {
    /// Creates the ghost state of a new group. Only `oracles` are checked, or all oracles if the list is
    /// empty.
    pub fn new(oracles: Vec<&'static str>) -> Self {
        Self { oracles, ..Self::default() }
    }

    /// The violation, if there is one.
    pub fn broken(&self) -> Option<(&'static str, &str)> {
        self.broken.as_ref().map(|(oracle, statement)| (*oracle, statement.text()))
    }

    /// The statement of the violation, if there is one.
    pub fn statement(&self) -> Option<&Statement> {
        self.broken.as_ref().map(|(_, statement)| statement)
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
        self.break_with("sim.panic", message.into());
    }

    /// Records the arrival of a read.
    pub fn read_asked(&mut self, request: RequestId) {
        self.reads.insert(request, Index(self.committed.len() as u64));
    }

    /// Checks that the read index `index` covers everything committed before the read arrived.
    pub fn read_answered(&mut self, node: NodeId, request: RequestId, index: Index) {
        self.reads_answered += 1;
        if let Some(committed) = self.reads.remove(&request)
            && index < committed
        {
            let message = statement!(
                "{node} serves a read at index {actual}, although the entry at index {expected} was committed before the read arrived",
                node,
                actual = index,
                expected = committed
            );
            self.break_with("raft.read_index", message);
        }
    }

    fn break_with(&mut self, oracle: &'static str, message: Statement) {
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
        if !before.is_leader()
            && !Quorums::of(raft).suffice(Decision::Election, before.membership(), has_voted)
        {
            let message = statement!(
                "{id} becomes the leader of term {term} with only the votes of {voted} in that term, which are no majority of its {members}",
                id,
                term,
                voted =
                    Vec::from_iter(before.membership().members().into_iter().filter(|node| has_voted(*node))),
                members = words::sets(before.membership())
            );
            self.break_with("raft.quorum", message);
        }
        let leader = *self.leaders.entry(term).or_insert(id);
        if leader != id {
            let message = statement!(
                "{id} is the leader of term {term}, in which {leader} was already the leader",
                id,
                term,
                leader
            );
            return self.break_with("raft.election_safety", message);
        }
        self.completeness(raft);
    }

    /// Checks a membership that a leader has just appended.
    fn members(&mut self, raft: &Raft, before: &Raft) {
        let is_new = raft.log().membership_index() != before.log().membership_index();
        if raft.is_leader()
            && is_new
            && let Err((_, message)) = adjacent_majorities::diagnose(raft)
        {
            self.break_with("raft.adjacent_majorities", message);
        }
    }

    /// Checks that a leader holds what was committed in earlier terms.
    fn completeness(&mut self, raft: &Raft) {
        let lacks = |committed: &&Committed| {
            committed.in_term < raft.hard().term
                && raft.log().entry(committed.entry.index) != Some(&committed.entry)
        };
        if let Some(lost) = self.committed.iter().find(lacks) {
            let message = statement!(
                "{node} is the leader of term {term}, but its log lacks {expected}, which was committed in term {committed}",
                node = raft.id(),
                term = raft.hard().term,
                expected = lost.entry.position(),
                committed = lost.in_term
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
            let message = statement!(
                "leader {node} of term {expected} commits entry {commit} of term {actual} by counting its replicas, although it may do so only for entries of its own term",
                node = raft.id(),
                commit,
                expected = raft.hard().term,
                actual = raft.log().term_at(commit)
            );
            self.break_with("raft.commit_current_term", message);
        }
        for entry in raft.log().range(before.commit().next(), commit) {
            let known = self.committed.get(entry.index.0 as usize - 1);
            match known {
                Some(known) if known.entry == *entry => {}
                Some(known) => {
                    let message = statement!(
                        "{node} commits {actual}, although a different entry, {expected}, is already committed at that index",
                        node = raft.id(),
                        actual = entry.position(),
                        expected = known.entry.position()
                    );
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
        let lost = self.committed.iter().find(|committed| {
            !Quorums::of(raft).suffice(Decision::Commit, &committed.members, |node| holds(node, committed))
        });
        if let Some(lost) = lost {
            let message = statement!(
                "after a step of {node}, the committed {entry} is not on the disks of a majority of {members}; the disks that have it: {stored}",
                node = raft.id(),
                entry = lost.entry.position(),
                members = words::sets(&lost.members),
                stored = Vec::from_iter(lost.members.members().into_iter().filter(|node| holds(*node, lost)))
            );
            return self.break_with("raft.ack_durable", message);
        }
        let (applied, last) = (raft.applying(), nodes[raft.id().0 as usize - 1].disk.last().index);
        if applied > last {
            let message = statement!(
                "{node} applies entry {actual} before it is fsynced: the log on its disk ends at index {expected}",
                node = raft.id(),
                actual = applied,
                expected = last
            );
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
                let message = statement!(
                    "{node} and {other} both have {shared}, but their logs differ at index {index}, where {node} has an entry of term {actual} and {other} one of term {expected}",
                    node = NodeId(at as u64 + 1),
                    other = other.id(),
                    shared = shared.position(),
                    index,
                    actual = ours.term_at(index),
                    expected = theirs.term_at(index)
                );
                return self.break_with("raft.log_matching", message);
            }
        }
    }
}
