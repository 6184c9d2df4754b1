//! A node votes at most once per term, and persists the vote before it responds (Raft, section 5.2 and figure 2). A
//! candidate's RequestVote counts as its vote for itself.

use std::collections::{BTreeMap, VecDeque};

use eraft_base::types::{NodeId, Term};
use eraft_raft::{Body, Effect, HardState, Input, WriteId};

use super::{Invariant, Kind, RAFT_VOTE_ONCE, Step, Violation};
use crate::statement;

/// Remembers, across restarts, the latest vote of each node that another node may have received.
#[derive(Default)]
pub struct VoteOnce {
    votes: BTreeMap<NodeId, (Term, NodeId)>,
    /// Votes whose write is in flight; a crash may undo them.
    waiting: BTreeMap<NodeId, VecDeque<(WriteId, Term, NodeId)>>,
    judged: u64,
}

impl VoteOnce {
    /// Counts the votes whose writes are durable.
    fn persisted(&mut self, step: &Step<'_>, through: WriteId) -> Result<(), Violation> {
        while let Some(waiting) = self.waiting.get_mut(&step.node)
            && let Some((write, term, candidate)) = waiting.front().copied()
            && write <= through
        {
            waiting.pop_front();
            self.vote(step, term, candidate)?;
        }
        Ok(())
    }

    /// Counts the vote that the node finds on its disk, since it may have been sent. A vote that is not on the disk was
    /// never sent.
    fn opened(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        self.waiting.remove(&step.node);
        if let Some(reopened) = step.me.reopened {
            self.judged += 1;
            if !reopened.hard_kept {
                let message = statement!(
                    "{node} restarts with {actual}, although it had persisted {expected}",
                    node = step.node,
                    actual = step.me.durable_hard,
                    expected = reopened.hard_durable
                );
                return Err(step.violation(RAFT_VOTE_ONCE, "a durable vote or term was lost", message));
            }
        }
        let hard = step.me.durable_hard;
        hard.vote.map_or(Ok(()), |candidate| self.vote(step, hard.term, candidate))
    }

    fn vote(&mut self, step: &Step<'_>, term: Term, candidate: NodeId) -> Result<(), Violation> {
        self.judged += 1;
        let (latest, voted) = *self.votes.get(&step.node).unwrap_or(&(Term(0), candidate));
        if term == latest && voted != candidate {
            let message = statement!(
                "{node} votes for {actual} in term {term}, although it has already voted for {expected} in that term",
                node = step.node,
                actual = candidate,
                term,
                expected = voted
            );
            return Err(step.violation(RAFT_VOTE_ONCE, "two votes in one term", message));
        }
        if term > latest {
            self.votes.insert(step.node, (term, candidate));
        }
        Ok(())
    }
}

impl Invariant for VoteOnce {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let (input, effects) = match step.kind {
            Kind::Opened { .. } => return self.opened(step),
            Kind::Stepped { input, effects, .. } => (input, effects),
            _ => return Ok(()),
        };
        if let Input::Persisted(id) = input {
            self.persisted(step, *id)?;
        }
        for effect in effects {
            let Effect::Send { to, message, after } = effect else { continue };
            let candidate = match message.body {
                Body::VoteReply { granted: true } => *to,
                Body::Vote { .. } => step.node,
                _ => continue,
            };
            let written = after.and_then(|id| step.me.write(id)).map(|write| write.hard);
            let durable = written.unwrap_or(step.me.durable_hard);
            if (durable.term, durable.vote) != (message.term, Some(candidate)) {
                let kind = if candidate == step.node { "RequestVote" } else { "its vote" };
                let text = statement!(
                    "{node} sends {kind} to {to} before persisting the vote: the message needs {expected}, but the disk has {actual}",
                    node = step.node,
                    to,
                    expected = HardState { term: message.term, vote: Some(candidate) },
                    actual = durable
                );
                return Err(step.violation(RAFT_VOTE_ONCE, "a vote left before it was durable", text));
            }
            match after {
                Some(id) if step.me.write(*id).is_some() => {
                    let waiting = self.waiting.entry(step.node).or_default();
                    waiting.push_back((*id, message.term, candidate));
                }
                _ => self.vote(step, message.term, candidate)?,
            }
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }

    fn forget(&mut self, node: NodeId) {
        self.votes.remove(&node);
        self.waiting.remove(&node);
    }
}
