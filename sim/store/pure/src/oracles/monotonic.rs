//! The term, commit index and applied index never decrease while a process runs. The term and the durable state do not
//! regress across restarts either (Raft, figure 2).

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId, Term};

use super::{Invariant, Kind, RAFT_MONOTONIC, Step, Violation};
use crate::statement;

/// Remembers the durable term and state of each node.
#[derive(Default)]
pub struct Monotonic {
    durable: BTreeMap<NodeId, (Term, Index)>,
    judged: u64,
}

impl Invariant for Monotonic {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let (before, now) = (step.me.before, step.me.now);
        match step.kind {
            Kind::Stepped { .. } => {
                self.judged += 1;
                for (what, from, to) in [
                    ("the term", before.term.0, now.term.0),
                    ("the commit index", before.commit.0, now.commit.0),
                    ("the applied index", before.applying.0, now.applying.0),
                ] {
                    if to < from {
                        let message = statement!(
                            "{what} of {node} decreases from {expected} to {actual}",
                            node = step.node,
                            expected = from,
                            actual = to
                        );
                        return Err(step.violation(RAFT_MONOTONIC, &format!("{what} went back"), message));
                    }
                }
                if now.applying > now.commit {
                    let message = statement!(
                        "{node} applies entry {actual}, although its commit index is {expected}",
                        node = step.node,
                        actual = now.applying,
                        expected = now.commit
                    );
                    return Err(step.violation(RAFT_MONOTONIC, "applied beyond the commit index", message));
                }
                let term = step.me.durable_hard.term;
                let durable = self.durable.entry(step.node).or_default();
                *durable = (durable.0.max(term), durable.1.max(step.me.state));
            }
            Kind::Flushed { .. } | Kind::SnapshotInstalled { .. } => {
                let durable = self.durable.entry(step.node).or_default();
                durable.1 = durable.1.max(step.me.state);
            }
            Kind::Opened { applied, .. } => {
                let durable = *self.durable.entry(step.node).or_default();
                let last = step.me.memory.last();
                if last.term > now.term {
                    let message = statement!(
                        "{node} restarts in term {term} with {last} in its log, so it has not persisted that term",
                        node = step.node,
                        term = now.term,
                        last
                    );
                    return Err(step.violation(
                        RAFT_MONOTONIC,
                        "the log is of a later term than its node",
                        message,
                    ));
                }
                self.judged += u64::from(step.incarnation > 1);
                if now.term < durable.0 {
                    let message = statement!(
                        "{node} restarts in term {actual}, although it had persisted term {expected}",
                        node = step.node,
                        actual = now.term,
                        expected = durable.0
                    );
                    return Err(step.violation(RAFT_MONOTONIC, "the term went back over a restart", message));
                }
                if applied.index < durable.1 && !step.me.state_is_bad {
                    let message = statement!(
                        "{node} restarts with its state machine at index {actual}, although it had persisted the state at index {expected}",
                        node = step.node,
                        actual = applied.index,
                        expected = durable.1
                    );
                    return Err(step.violation(
                        RAFT_MONOTONIC,
                        "the state went back over a restart",
                        message,
                    ));
                }
            }
            Kind::Applied { .. } => {}
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }

    fn forget(&mut self, node: NodeId) {
        self.durable.remove(&node);
    }
}
