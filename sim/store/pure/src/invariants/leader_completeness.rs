//! Leader Completeness: an entry committed in one term is in the log of the leader of every later term (Raft, figure
//! 3).

use eraft_base::types::{Index, NodeId};
use eraft_raft::Position;

use super::facts::NodeFacts;
use super::{Check, Kind, Step};
use crate::diagnosis::Breach;
use crate::statement;

const ID: &str = "raft.leader_completeness";

/// Checks each leader when it is elected, and each entry that is committed while a leader of a later term exists.
#[derive(Default)]
pub struct LeaderCompleteness {
    judged: u64,
}

impl LeaderCompleteness {
    fn judge(
        &mut self,
        step: &Step<'_>,
        leader: NodeId,
        log: &NodeFacts,
        index: Index,
    ) -> Result<(), Breach> {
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
        Err(step.violation(ID, "a leader lacks a committed entry", message))
    }
}

impl Check for LeaderCompleteness {
    fn id(&self) -> &'static str {
        ID
    }

    fn step(&mut self, step: &Step<'_>) -> Result<(), Breach> {
        let me = step.me;
        if !matches!(step.kind, Kind::Stepped { .. }) {
            return Ok(());
        }
        if me.now.leads && !me.led_throughout() {
            let index = step.facts.ledger.committed_before_term(me.now.term);
            self.judge(step, step.node, me, index)?;
        }
        if step.facts.ledger.commit_max() > step.facts.ledger.before {
            for (node, log) in &step.facts.nodes {
                if log.now.leads && log.now.term > me.now.term {
                    self.judge(step, *node, log, step.facts.ledger.commit_max())?;
                }
            }
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
