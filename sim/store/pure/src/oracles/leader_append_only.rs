//! A leader never changes or removes an entry of its log (Raft, figure 3).

use eraft_raft::Effect;

use super::{Invariant, Kind, RAFT_LEADER_APPEND_ONLY, Step, Violation};
use crate::statement;

/// Looks at what a leader writes.
#[derive(Default)]
pub struct LeaderAppendOnly {
    judged: u64,
}

impl Invariant for LeaderAppendOnly {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let Kind::Stepped { effects, raft, .. } = step.kind else { return Ok(()) };
        if !step.me.led_throughout() {
            return Ok(());
        }
        for effect in effects {
            match effect {
                Effect::Persist(persist) => {
                    self.judged += 1;
                    if let Some(from) = persist.truncate {
                        let message = statement!(
                            "leader {node} truncates its own log from index {from} in term {term}",
                            node = step.node,
                            from,
                            term = step.me.now.term
                        );
                        return Err(step.violation(
                            RAFT_LEADER_APPEND_ONLY,
                            "a leader truncated its log",
                            message,
                        ));
                    }
                }
                Effect::InstallSnapshot { base } => {
                    let message = statement!(
                        "leader {node} replaces its state by a snapshot that ends at {last}",
                        node = step.node,
                        last = base.position
                    );
                    return Err(step.violation(
                        RAFT_LEADER_APPEND_ONLY,
                        "a leader installed a snapshot",
                        message,
                    ));
                }
                _ => {}
            }
        }
        step.check_written(RAFT_LEADER_APPEND_ONLY, raft)
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
