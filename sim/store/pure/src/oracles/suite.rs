//! Checks the invariants of Raft after every step of every node.
//!
//! The same suite checks the core alone (the random scheduler) and whole nodes (the simulation). Both supply the
//! events of [`eraft_events`]. Facts that several invariants need are kept once, in [`Facts`]; logs are
//! hash chains, so one step costs a bounded number of comparisons however long the logs are.

use eraft_base::types::{NodeId, Term};
use eraft_events::Event;
use eraft_raft::{Effect, Entry, Input, Position, Raft};

use super::facts::{Facts, NodeFacts};
use super::invariant::{Component, Invariants};
use super::{Invariant, Violation};
use crate::diagnosis::Statement;
use crate::statement;

/// The events that invariants check, a subset of [`Event`].
#[derive(Clone, Copy, Debug)]
pub enum Kind<'a> {
    /// The node was opened, for the first time or again.
    Opened {
        /// The core as recovered.
        raft: &'a Raft,
        /// The durable state's applied position.
        applied: Position,
        /// The hash of that state.
        replica_hash: u64,
    },
    /// The core took one input.
    Stepped {
        /// What came in.
        input: &'a Input,
        /// What came out.
        effects: &'a [Effect],
        /// The core afterwards.
        raft: &'a Raft,
    },
    /// The state machine applied an entry.
    Applied {
        /// The entry.
        entry: &'a Entry,
        /// The hash of the state afterwards.
        replica_hash: u64,
    },
    /// The state up to here is durable.
    Flushed {
        /// The last entry it covers.
        applied: Position,
    },
    /// A received snapshot became the state.
    SnapshotInstalled {
        /// What it covers.
        applied: Position,
        /// The hash of the state.
        replica_hash: u64,
    },
}

impl<'a> Kind<'a> {
    /// The part of `event` that invariants check, if any.
    pub fn of(event: &Event<'a>) -> Option<Self> {
        Some(match *event {
            Event::Opened { raft, applied, replica_hash } => Self::Opened { raft, applied, replica_hash },
            Event::Stepped { input, effects, raft } => Self::Stepped { input: input?, effects, raft },
            Event::Applied { entry, replica_hash, .. } => Self::Applied { entry, replica_hash },
            Event::Flushed { applied } => Self::Flushed { applied },
            Event::SnapshotInstalled { applied, replica_hash } => {
                Self::SnapshotInstalled { applied, replica_hash }
            }
            _ => return None,
        })
    }
}

/// One event, with the facts after it.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    /// The node on which it happened.
    pub node: NodeId,
    /// How often that node has been opened.
    pub incarnation: u64,
    /// The time in simulated nanoseconds, or the number of the step.
    pub at: u64,
    /// Whether `at` is a time.
    pub is_timed: bool,
    /// What happened.
    pub kind: Kind<'a>,
    /// The facts of that node.
    pub me: &'a NodeFacts,
    /// The facts of all nodes.
    pub facts: &'a Facts,
}

impl Step<'_> {
    /// A violation of `oracle`. `kind` is its fingerprint, which stored artifacts keep, so it must not be reworded.
    pub(crate) fn violation(&self, oracle: &'static str, kind: &str, statement: Statement) -> Violation {
        Violation::of_kind(oracle, kind, statement.about(self.node))
    }

    /// Whether the node has decided in this step that entries are committed: as a leader, or before any other node.
    pub(super) fn decides_commit(&self) -> bool {
        let is_first = self.facts.ledger.commit_max() > self.facts.ledger.before;
        matches!(self.kind, Kind::Stepped { .. }) && (is_first || self.me.has_counted())
    }

    /// Checks that the log in `raft` is the one that its writes describe.
    pub(super) fn check_written(&self, oracle: &'static str, raft: &Raft) -> Result<(), Violation> {
        let expected = self.me.memory.last();
        let actual = raft.log().last();
        if expected == actual {
            return Ok(());
        }
        let message = statement!(
            "the log of {node} ends at {actual} in memory, but its disk writes end at {expected}",
            node = self.node,
            actual,
            expected
        );
        Err(self.violation(oracle, "a log changed without a write", message))
    }
}

/// The invariants of one Raft group.
pub struct Suite {
    facts: Facts,
    invariants: Invariants,
    /// The IDs to which the suite is restricted, if it is.
    selected: Option<Vec<String>>,
}

impl Default for Suite {
    fn default() -> Self {
        Self { facts: Facts::default(), invariants: Invariants::of(Component::Raft), selected: None }
    }
}

impl Suite {
    /// A suite of the invariants with these ids; unknown ids are ignored.
    pub fn only(ids: &[&str]) -> Self {
        let selected = Some(ids.iter().map(|id| (*id).to_owned()).collect());
        let mut suite = Self { selected, ..Self::default() };
        suite.restrict(|id| ids.contains(&id));
        suite
    }

    /// Adds `invariant` after the others, unless [`Suite::only`] has left it out.
    pub(crate) fn extended(mut self, oracle: &'static str, invariant: impl Invariant + 'static) -> Self {
        if self.selected.as_ref().is_none_or(|ids| ids.iter().any(|id| id == oracle)) {
            self.invariants.0.push((oracle, Box::new(invariant)));
        }
        self
    }

    /// Removes the invariants whose IDs `is_checked` rejects.
    pub(crate) fn restrict(&mut self, is_checked: impl Fn(&str) -> bool) {
        self.invariants.0.retain(|(id, _)| is_checked(id));
    }

    /// Notes that the scenario has damaged the state of `node`, so that the node may give it up and begin again.
    pub fn state_is_bad(&mut self, node: NodeId) {
        self.facts.state_is_bad(node);
    }

    /// Notes that `node` comes back with an empty disk.
    pub fn disk_is_new(&mut self, node: NodeId) {
        self.facts.disk_is_new(node);
        self.invariants.0.iter_mut().for_each(|(_, invariant)| invariant.forget(node));
    }

    /// Notes a call of [`Raft::suspect_leader`] on `node`.
    pub fn leader_suspected(&mut self, node: NodeId, leader: NodeId, term: Term) {
        self.invariants
            .0
            .iter_mut()
            .for_each(|(_, invariant)| invariant.leader_suspected(node, leader, term));
    }

    /// Checks an event of a whole node; `at` is in simulated nanoseconds.
    pub fn observe(&mut self, node: NodeId, at: u64, event: &Event<'_>) -> Result<(), Violation> {
        Kind::of(event).map_or(Ok(()), |kind| self.judge(node, at, kind, true))
    }

    /// Checks one step of a core; `at` is its number.
    pub fn step(&mut self, node: NodeId, at: u64, kind: Kind<'_>) -> Result<(), Violation> {
        self.judge(node, at, kind, false)
    }

    fn judge(&mut self, node: NodeId, at: u64, kind: Kind<'_>, is_timed: bool) -> Result<(), Violation> {
        self.facts.update(node, &kind);
        let me = &self.facts.nodes[&node];
        let step = Step { node, incarnation: me.incarnation, at, is_timed, kind, me, facts: &self.facts };
        self.invariants.0.iter_mut().try_for_each(|(_, invariant)| invariant.step(&step))
    }

    /// How often each invariant compared something.
    pub fn judged(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.invariants.judged()
    }

    /// The facts about the nodes.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }
}
