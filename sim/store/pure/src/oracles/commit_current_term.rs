//! A node commits by counting replicas only for entries of its own term (Raft, section 5.4.2 and figure 8).

use super::{Invariant, RAFT_COMMIT_CURRENT_TERM, Step, Violation};
use crate::statement;

/// Checks each step in which a leader's commit index moves, including the step that elects it, or another node commits first.
#[derive(Default)]
pub struct CommitCurrentTerm {
    judged: u64,
}

impl Invariant for CommitCurrentTerm {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let me = step.me;
        if !step.decides_commit() {
            return Ok(());
        }
        self.judged += 1;
        let term = me.memory.term_at(me.now.commit);
        if term != Some(me.now.term) {
            let message = statement!(
                "{node}, {role} of term {expected}, commits entry {index} of term {actual} by counting replicas. A node may do that only for entries of its own term",
                role = if me.has_counted() { "the leader" } else { "a follower" },
                node = step.node,
                expected = me.now.term,
                index = me.now.commit,
                actual = term
            );
            return Err(step.violation(
                RAFT_COMMIT_CURRENT_TERM,
                "an entry of an earlier term was committed by counting",
                message,
            ));
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
