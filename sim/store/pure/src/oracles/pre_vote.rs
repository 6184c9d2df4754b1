//! A node increments its own term only after winning a pre-vote (dissertation, section 9.6), or when its leader
//! transfers leadership to it (3.10). Without this rule, a partitioned node would rejoin with a higher term and depose
//! a healthy leader.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::NodeId;
use eraft_raft::{Body, Input, Timer};

use super::{Invariant, Kind, RAFT_PRE_VOTE, Step, Violation};
use crate::assumptions::{Decision, Quorums};
use crate::statement;

const RULE: &str = "a node must increment its term only after it has won a pre-vote, or received TimeoutNow in its current term";

/// Remembers the members that would vote for each node in the next term.
#[derive(Default)]
pub struct PreVote {
    promised: BTreeMap<NodeId, BTreeSet<NodeId>>,
    judged: u64,
}

impl Invariant for PreVote {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let (input, raft) = match step.kind {
            Kind::Stepped { input, raft, .. } => (input, raft),
            Kind::Opened { .. } => {
                self.promised.remove(&step.node);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let before = step.me.before.term;
        match input {
            Input::Timeout(Timer::Election) => {
                self.promised.insert(step.node, BTreeSet::new());
            }
            Input::Message { from, message }
                if message.body == (Body::PreVoteReply { granted: true })
                    && message.term == before.next() =>
            {
                self.promised.entry(step.node).or_default().insert(*from);
            }
            _ => {}
        }
        let (term, vote) = (raft.hard().term, raft.hard().vote);
        let is_wanted = matches!(input, Input::Message { message, .. }
            if message.body == Body::TimeoutNow && message.term.next() == term);
        if term <= before || vote != Some(step.node) {
            return Ok(());
        }
        self.judged += 1;
        let promised = self.promised.remove(&step.node).unwrap_or_default();
        if !is_wanted
            && !Quorums::of(raft).suffice(Decision::Election, raft.membership(), |node| {
                node == step.node || promised.contains(&node)
            })
        {
            let message = statement!(
                "{node} increments its term to {term} and sends RequestVote without having won a pre-vote; the nodes that granted one: {promised}",
                node = step.node,
                term,
                promised
            );
            return Err(step.violation(
                RAFT_PRE_VOTE,
                "a term was raised without the consent of a quorum",
                message.rule(RULE).premise(),
            ));
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
