//! Only voters count toward a quorum. A leader is elected by a quorum of the members in its log, with votes from its
//! own term (Raft, section 5.2), and a non-voter's acknowledgement never commits an entry (dissertation, section
//! 4.2.1). During joint consensus, a quorum needs a majority of both the old and the new voters (section 4.3).
//! `ack_durable.rs` checks that committed entries are durable on a quorum.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Body, Effect, Input, Message, Raft};

use super::facts::members_before;
use super::{Invariant, Kind, RAFT_QUORUM, Step, Violation};
use crate::assumptions::{Decision, Quorums};
use crate::diagnosis::Statement;
use crate::statement;

/// What other nodes have told a node in one term.
#[derive(Default)]
struct Answers {
    term: Term,
    /// The nodes that voted for it.
    votes: BTreeSet<NodeId>,
    /// How much of its log each has acknowledged.
    acknowledged: BTreeMap<NodeId, Index>,
}

/// Remembers the votes and acknowledgements that each node has got.
#[derive(Default)]
pub struct Quorum {
    answers: BTreeMap<NodeId, Answers>,
    judged: u64,
}

impl Quorum {
    /// Notes an answer that `node` gets in `term`. What was said in another term does not count.
    fn hear(&mut self, node: NodeId, term: Term, from: NodeId, message: &Message) {
        let is_answer =
            matches!(message.body, Body::VoteReply { granted: true } | Body::AppendAccepted { .. });
        if !is_answer || message.term != term {
            return;
        }
        let answers = self.answers.entry(node).or_default();
        if answers.term != term {
            *answers = Answers { term, ..Answers::default() };
        }
        if let Body::AppendAccepted { matched } = message.body {
            let known = answers.acknowledged.entry(from).or_default();
            *known = matched.max(*known);
        } else {
            answers.votes.insert(from);
        }
    }

    fn judge(&mut self, step: &Step<'_>, effects: &[Effect], raft: &Raft) -> Result<(), Violation> {
        let (me, own_id) = (step.me, step.node);
        let is_elected = me.now.leads && !me.before.leads;
        if !is_elected && !me.has_counted() {
            return Ok(());
        }
        self.judged += 1;
        let members = members_before(raft, effects);
        let none = Answers::default();
        let answers = self.answers.get(&own_id).filter(|answers| answers.term == me.now.term);
        let Answers { votes, acknowledged, .. } = answers.unwrap_or(&none);
        let quorums = Quorums::of(raft);
        if is_elected
            && !quorums.suffice(Decision::Election, members, |node| node == own_id || votes.contains(&node))
        {
            let message = statement!(
                "{node} becomes the leader of term {term}{cause} without a majority of the voters {voters}; besides its own, it has received votes for that term from: {votes}",
                node = own_id,
                term = me.now.term,
                cause = deciding_vote(step),
                voters = super::adjacent_majorities::voters(members),
                votes
            );
            return Err(step.violation(RAFT_QUORUM, "a leader without the votes of a quorum", message));
        }
        let commit = me.now.commit;
        let has = |node| node == own_id || acknowledged.get(&node).is_some_and(|index| *index >= commit);
        let without_vote = acknowledged.keys().find(|node| has(**node) && !members.is_voter(**node));
        if let Some(node) = without_vote
            && me.has_counted()
            && !quorums.suffice(Decision::Commit, members, has)
        {
            let message = statement!(
                "leader {leader} commits entry {commit} by counting the acknowledgement of {node}, which is not a voter",
                leader = own_id,
                commit,
                node
            );
            return Err(step.violation(RAFT_QUORUM, "a node without a vote was counted", message));
        }
        Ok(())
    }
}

/// The vote that the node has just received, as part of a sentence. It is empty for any other input.
fn deciding_vote(step: &Step<'_>) -> Statement {
    match step.kind {
        Kind::Stepped { input: Input::Message { from, message }, .. }
            if message.body == (Body::VoteReply { granted: true }) =>
        {
            statement!(" on receiving the vote of {from} for term {term},", from, term = message.term)
        }
        _ => Statement::default(),
    }
}

impl Invariant for Quorum {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        match step.kind {
            Kind::Opened { .. } => {
                self.answers.remove(&step.node);
                Ok(())
            }
            Kind::Stepped { input, effects, raft } => {
                if let Input::Message { from, message } = input {
                    self.hear(step.node, step.me.now.term, *from, message);
                }
                self.judge(step, effects, raft)
            }
            _ => Ok(()),
        }
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
