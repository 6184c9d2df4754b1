//! Only committed positions are installed, and there is never a gap between the state and the log (dissertation,
//! chapter 5).

use eraft_raft::{Effect, Position};

use super::{Invariant, Kind, RAFT_SNAPSHOT, Step, Violation};
use crate::statement;

/// Compares bases and installed snapshots with what is committed.
#[derive(Default)]
pub struct Snapshot {
    judged: u64,
}

impl Snapshot {
    fn committed(&mut self, step: &Step<'_>, position: Position, what: &str) -> Result<(), Violation> {
        let ledger = &step.facts.ledger;
        if position.index.0 == 0
            || (position.index <= ledger.before && ledger.committed.is_below(position.index))
        {
            return Ok(());
        }
        self.judged += 1;
        // An entry that this node itself has committed in the same step is no proof.
        let known = ledger.committed.get(position.index).filter(|_| position.index <= ledger.before);
        let committed = known.map(|committed| committed.link.term);
        if committed == Some(position.term) {
            return Ok(());
        }
        let message = match committed {
            Some(term) => statement!(
                "{node} {what} {actual}, but the committed entry at that index is {expected}",
                node = step.node,
                actual = position,
                expected = Position { term, ..position }
            ),
            None => {
                statement!("{node} {what} {position}, which is not committed", node = step.node, position)
            }
        };
        Err(step.violation(RAFT_SNAPSHOT, "a position that is not committed", message))
    }
}

impl Invariant for Snapshot {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let (raft, state) = match step.kind {
            Kind::Stepped { effects, raft, .. } => {
                for effect in effects {
                    match effect {
                        Effect::InstallSnapshot { base } => {
                            self.committed(step, base.position, "installs a snapshot that ends at")?;
                        }
                        Effect::Persist(persist) => {
                            if let Some(base) = &persist.base {
                                self.committed(step, base.position, "discards its log up to")?;
                            }
                        }
                        _ => {}
                    }
                }
                (raft, raft.applying())
            }
            Kind::Opened { raft, applied, .. } => (raft, applied.index),
            _ => return Ok(()),
        };
        let base = raft.log().base().index;
        if base > state && !(step.me.state_is_bad && raft.lacks_state()) {
            let durable = step.me.reopened.map_or(step.me.state, |reopened| reopened.state);
            if durable >= base {
                let message = statement!(
                    "{node} has discarded its state up to index {expected}, which no fault had damaged; look for a consistency check that has wrongly found a difference",
                    node = step.node,
                    expected = durable
                );
                return Err(step.violation(RAFT_SNAPSHOT, "a healthy state was discarded", message));
            }
            let message = statement!(
                "{node} has discarded its log up to index {actual}, but its state machine has reached only index {expected}",
                node = step.node,
                actual = base,
                expected = state
            );
            return Err(step.violation(RAFT_SNAPSHOT, "a gap between state and log", message));
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
