//! Leader Completeness: an entry committed in one term is in the log of the leader of every later term (Raft, figure
//! 3).

use eraft_base::types::{Index, NodeId};
use eraft_raft::{HardState, Position, Raft};

use super::facts::NodeFacts;
use super::{Invariant, Kind, RAFT_LEADER_COMPLETENESS, Step, Violation};
use crate::assumptions::{Decision, Quorums};
use crate::statement;

/// Checks each leader when it is elected, and each entry that is committed while a leader of a later term exists.
#[derive(Default)]
pub struct LeaderCompleteness {
    judged: u64,
}

impl LeaderCompleteness {
    fn judge(
        &mut self,
        step: &Step<'_>,
        raft: &Raft,
        leader: NodeId,
        log: &NodeFacts,
        index: Index,
    ) -> Result<(), Violation> {
        let Some(committed) = step.facts.ledger.committed.get(index) else { return Ok(()) };
        if index < log.memory.base().index {
            return Ok(());
        }
        self.judged += 1;
        if log.memory.prefix_at(index) == Some(committed.link.prefix) {
            return Ok(());
        }
        let message = statement!(
            "{leader} is the leader of term {term}, but its log lacks {expected}, which was committed in term {committed_in}; its log ends at {actual}",
            leader,
            term = log.now.term,
            expected = Position { index, term: committed.link.term },
            committed_in = committed.in_term,
            actual = log.memory.last()
        );
        let vote = HardState { term: log.now.term, vote: Some(leader) };
        let evidence = quorums(step, raft, vote, index, committed.link.prefix);
        Err(step.violation(
            RAFT_LEADER_COMPLETENESS,
            "a leader lacks a committed entry",
            message.evidence(evidence),
        ))
    }
}

/// Names the two quorums that should have intersected: the nodes that have the entry at `index`, and those that have cast `vote`.
fn quorums(step: &Step<'_>, raft: &Raft, vote: HardState, index: Index, prefix: u64) -> [String; 2] {
    let mut holders = Vec::new();
    let mut electors = Vec::new();
    for (id, node) in &step.facts.nodes {
        if node.holds(index, prefix) {
            holders.push(*id);
        }
        if node.durable_hard == vote || node.pending.iter().any(|write| write.hard == vote) {
            electors.push(*id);
        }
    }
    let voters = raft.membership().voters.len();
    let size = |decision| format!("{} of {voters} voters", Quorums::of(raft).size(decision, voters));
    let commit = size(Decision::Commit);
    let election = size(Decision::Election);
    [
        statement!("The entry was persisted on {holders}; a commit is assumed to need {commit}.", holders),
        statement!(
            "The leader has the votes of {electors}; an election is assumed to need {election}.",
            electors
        ),
    ]
    .map(|sentence| sentence.to_string())
}

impl Invariant for LeaderCompleteness {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let me = step.me;
        let Kind::Stepped { raft, .. } = step.kind else { return Ok(()) };
        if me.now.leads && !me.led_throughout() {
            let index = step.facts.ledger.committed_before_term(me.now.term);
            self.judge(step, raft, step.node, me, index)?;
        }
        if step.facts.ledger.commit_max() > step.facts.ledger.before {
            for (node, log) in &step.facts.nodes {
                if log.now.leads && log.now.term > me.now.term {
                    self.judge(step, raft, *node, log, step.facts.ledger.commit_max())?;
                }
            }
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
