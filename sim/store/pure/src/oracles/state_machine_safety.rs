//! No two nodes commit or apply different entries at one index (Raft, figure 3), and the same entries lead to the
//! same state.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId};
use eraft_raft::Position;

use super::chain::{Table, hash_entry};
use super::{Invariant, Kind, RAFT_STATE_MACHINE_SAFETY, Step, Violation};
use crate::statement;

/// States remembered at most; a node that lags further behind is compared by its entries alone.
const STATES_MAX: u64 = 1 << 16;

/// Compares the entries that a node commits and applies with those of the other nodes.
#[derive(Default)]
pub struct StateMachineSafety {
    applied: BTreeMap<NodeId, Index>,
    /// The hash after each entry, and the first node that reached it.
    states: Table<(u64, NodeId)>,
    judged: u64,
}

impl StateMachineSafety {
    fn state(&mut self, step: &Step<'_>, index: Index, hash: u64) -> Result<(), Violation> {
        if let Some(&(known, first)) = self.states.get(index) {
            self.judged += 1;
            if known != hash {
                let message = statement!(
                    "the state of {node} after entry {index} differs from the state that {first} had at that entry: its hash is {actual} instead of {expected}",
                    node = step.node,
                    first,
                    index,
                    actual = format!("{hash:016x}"),
                    expected = format!("{known:016x}")
                );
                return Err(step.violation(
                    RAFT_STATE_MACHINE_SAFETY,
                    "two states at one index differ",
                    message,
                ));
            }
        } else if index == self.states.last().next() {
            self.states.push((hash, step.node));
            self.states.forget_below(Index(index.0.saturating_sub(STATES_MAX)));
        } else if index > self.states.last() {
            self.states.restart_at(index);
            self.states.push((hash, step.node));
        }
        Ok(())
    }
}

impl Invariant for StateMachineSafety {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        match step.kind {
            Kind::Opened { applied, .. } => {
                self.applied.insert(step.node, applied.index);
            }
            Kind::Stepped { .. } => {
                self.judged += u64::from(step.me.now.commit > step.me.before.commit);
            }
            Kind::Applied { entry, replica_hash } => {
                let last = self.applied.entry(step.node).or_default();
                if entry.index != last.next() {
                    let message = statement!(
                        "{node} applies entry {actual} when entry {expected} is next",
                        node = step.node,
                        actual = entry.index,
                        expected = last.next()
                    );
                    return Err(step.violation(
                        RAFT_STATE_MACHINE_SAFETY,
                        "entries applied out of order",
                        message,
                    ));
                }
                *last = entry.index;
                match step.facts.ledger.committed.get(entry.index) {
                    Some(committed) if committed.link.entry == hash_entry(entry) => self.judged += 1,
                    Some(committed) => {
                        let message = statement!(
                            "{node} applies {actual}, which differs from the committed {expected}",
                            node = step.node,
                            actual = entry.position(),
                            expected = Position { index: entry.index, term: committed.link.term }
                        );
                        return Err(step.violation(
                            RAFT_STATE_MACHINE_SAFETY,
                            "two nodes applied different entries",
                            message,
                        ));
                    }
                    None if step.facts.ledger.committed.is_below(entry.index) => {}
                    None => {
                        let message = statement!(
                            "{node} applies {entry}, which no node has committed",
                            node = step.node,
                            entry = entry.position()
                        );
                        return Err(step.violation(
                            RAFT_STATE_MACHINE_SAFETY,
                            "an uncommitted entry was applied",
                            message,
                        ));
                    }
                }
                self.state(step, entry.index, replica_hash)?;
            }
            Kind::SnapshotInstalled { applied, replica_hash } => {
                self.applied.insert(step.node, applied.index);
                self.state(step, applied.index, replica_hash)?;
            }
            Kind::Flushed { .. } => {}
        }
        if let Some(conflict) = step.facts.ledger.conflict {
            let message = statement!(
                "{node} commits {actual}, but a different log has already been committed up to {expected}",
                node = step.node,
                actual = Position { index: conflict.index, term: conflict.ours },
                expected = Position { index: conflict.index, term: conflict.committed }
            );
            return Err(step.violation(
                RAFT_STATE_MACHINE_SAFETY,
                "two nodes committed different entries",
                message,
            ));
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }

    fn forget(&mut self, node: NodeId) {
        self.applied.remove(&node);
    }
}
