//! A linearizable read reflects every entry that any leader had committed before the read arrived (dissertation,
//! section 6.4). A follower may know of a commit sooner, but only leaders acknowledge writes.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId};
use eraft_raft::{Effect, Input, RequestId};

use super::{Invariant, Kind, RAFT_READ_INDEX, Step, Violation};
use crate::statement;

/// Remembers for each read what was committed when the read came in.
#[derive(Default)]
pub struct ReadIndex {
    reads: BTreeMap<(NodeId, RequestId), Index>,
    committed: Index,
    judged: u64,
}

impl Invariant for ReadIndex {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let (node, me, committed) = (step.node, step.me, self.committed);
        if me.now.leads || me.before.leads {
            self.committed = committed.max(me.now.commit);
        }
        let (input, effects) = match step.kind {
            Kind::Stepped { input, effects, .. } => (input, effects),
            Kind::Opened { .. } => {
                self.reads.retain(|(reader, _), _| *reader != node);
                return Ok(());
            }
            _ => return Ok(()),
        };
        if let Input::Read(id) = input {
            self.reads.insert((node, *id), committed);
        }
        for effect in effects {
            match effect {
                Effect::ReadReady { id, index } => {
                    let Some(committed) = self.reads.remove(&(node, *id)) else {
                        let message = statement!(
                            "{node} answers read {number}, which is not pending",
                            node,
                            number = id.0
                        );
                        return Err(step.violation(RAFT_READ_INDEX, "a read was answered twice", message));
                    };
                    self.judged += 1;
                    if *index < committed {
                        let message = statement!(
                            "{node} serves a linearizable read at index {actual} in term {term}, but entry {expected} was committed before the read arrived",
                            node,
                            actual = index,
                            term = step.me.now.term,
                            expected = committed
                        );
                        return Err(step.violation(RAFT_READ_INDEX, "a stale read", message));
                    }
                }
                Effect::Refused { id, .. } => {
                    self.reads.remove(&(node, *id));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
