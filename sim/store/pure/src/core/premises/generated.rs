//! Gives generated inputs to a copy of a node, and shrinks and describes those that break a rule.

use std::collections::BTreeSet;

use eraft_base::types::{NodeId, Term};
use eraft_raft::{Effect, Input, Raft};

use super::shadow::Shadow;
use super::{Broken, Checked, PRE_VOTE};
use crate::core::quiet;
use crate::core::seeds::{PANIC, without_numbers};
use crate::diagnosis::Statement;
use crate::statement;
use crate::words;

/// An input that did not occur in the run.
#[derive(Clone)]
pub(super) enum Generated {
    Input(Input),
    /// Evidence that `leader`, the leader of `term`, is down.
    Suspicion {
        leader: NodeId,
        term: Term,
    },
}

impl Generated {
    fn describe(&self, node: NodeId) -> Statement {
        match self {
            Self::Input(input) => words::input(node, input),
            Self::Suspicion { leader, term } => {
                statement!(
                    "{node} suspects that {leader}, as the leader of term {term}, is down",
                    node,
                    leader,
                    term
                )
            }
        }
    }

    /// The other node that the input concerns.
    fn peer(&self) -> Option<NodeId> {
        match *self {
            Self::Suspicion { leader: peer, .. }
            | Self::Input(
                Input::Message { from: peer, .. }
                | Input::SnapshotOffered { from: peer, .. }
                | Input::SnapshotReceived { from: peer, .. }
                | Input::SnapshotSent { to: peer, .. }
                | Input::Transfer { to: peer, .. }
                | Input::Forgot { node: peer },
            ) => Some(peer),
            Self::Input(_) => None,
        }
    }
}

/// A copy of a node, with its shadow.
pub(super) struct Replica {
    pub shadow: Shadow,
    raft: Raft,
    effects: Vec<Effect>,
}

impl Replica {
    pub fn of(shadow: &Shadow, raft: &Raft) -> Self {
        Self { shadow: shadow.clone(), raft: raft.clone(), effects: Vec::new() }
    }

    pub fn take(&mut self, generated: &Generated) -> Checked {
        match generated {
            Generated::Input(input) => {
                self.effects.clear();
                self.raft.step(input.clone(), &mut self.effects);
                self.shadow.step(input, &self.effects, &self.raft)
            }
            Generated::Suspicion { leader, term } => {
                let (node, before) = (self.shadow.id, self.shadow.overview());
                self.suspect(*leader, *term).map_err(|mut broken| {
                    broken.evidence = self.shadow.evidence(before);
                    broken.after(node, &generated.describe(node))
                })
            }
        }
    }

    fn suspect(&mut self, leader: NodeId, term: Term) -> Checked {
        let is_accepted = self.raft.suspect_leader(leader, term);
        let applies = self.shadow.suspect(leader, term);
        require!(
            is_accepted == applies,
            PRE_VOTE,
            "evidence must count against exactly the node's own leader",
            "a follower must act on a suspicion exactly if it concerns its own leader in its current term",
            "{deed}",
            deed = if applies {
                "ignores the suspicion, but must give up its leader"
            } else {
                "acts on the suspicion, but must ignore it"
            }
        );
        Ok(())
    }
}

/// Runs `check`. A panic is a broken rule too, so that it is not mistaken for a panic in the run.
pub(super) fn caught(check: impl FnOnce() -> Checked) -> Checked {
    quiet::catch(check).unwrap_or_else(|message| {
        let deed = statement!("panics: {message}").rule("a node must not panic, whatever its peers send");
        Err(Broken::new(PANIC, without_numbers(&message), deed))
    })
}

/// Gives `inputs` to a new copy. Returns the first broken rule, and the number of inputs up to it.
fn replay(shadow: &Shadow, raft: &Raft, inputs: &[Generated]) -> Option<(Box<Broken>, usize)> {
    let mut copy = Replica::of(shadow, raft);
    for (at, input) in inputs.iter().enumerate() {
        // A disk cannot complete a write whose cause was removed.
        if matches!(input, Generated::Input(Input::Persisted(id)) if *id > copy.shadow.issued) {
            return None;
        }
        if let Err(broken) = caught(|| copy.take(input)) {
            return Some((broken, at + 1));
        }
    }
    None
}

/// Removes inputs until none can be removed without losing the violation of the same rule.
fn shrink(shadow: &Shadow, raft: &Raft, inputs: &mut Vec<Generated>, broken: &mut Box<Broken>) {
    let mut at = 0;
    while at < inputs.len() {
        let mut fewer = inputs.clone();
        fewer.remove(at);
        let is_same = |other: &Broken| {
            (other.oracle, &other.kind) == (broken.oracle, &broken.kind)
                && other.statement.diagnosis().rule == broken.statement.diagnosis().rule
        };
        match replay(shadow, raft, &fewer).filter(|(other, _)| is_same(other)) {
            Some((other, count)) => {
                fewer.truncate(count);
                *inputs = fewer;
                *broken = other;
                at = 0;
            }
            None => at += 1,
        }
    }
}

/// Describes the rule that a copy of the node `raft` broke at the last of `inputs`.
pub(super) fn explain(
    shadow: &Shadow,
    raft: &Raft,
    mut inputs: Vec<Generated>,
    mut broken: Box<Broken>,
) -> Box<Broken> {
    shrink(shadow, raft, &mut inputs, &mut broken);
    let node = shadow.id;
    if let Some(last) = inputs.last().filter(|_| broken.oracle == PANIC) {
        broken = broken.after(node, &last.describe(node));
    }
    broken.statement = statement!(
        "with generated inputs that did not occur in the run, a copy of {node} breaks a rule: {step}",
        node,
        step = broken.statement
    )
    .generated_inputs(inputs.iter().map(|input| input.describe(node).to_string()));

    // The state before a single input is the starting state.
    if inputs.len() == 1 && !broken.evidence.is_empty() {
        broken.evidence.remove(0);
    }
    broken.evidence.insert(0, format!("the copy starts as {node} is in the run: {}", shadow.overview()));
    let peers = inputs.iter().filter_map(Generated::peer);
    let outsiders: BTreeSet<NodeId> = peers.filter(|peer| !shadow.log.quorums.members.has(*peer)).collect();
    broken.evidence.extend(
        outsiders.iter().map(|peer| format!("{peer} is not a member of the group of {node} in the run")),
    );
    broken
}
